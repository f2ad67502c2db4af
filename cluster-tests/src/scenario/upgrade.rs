//! Rolling upgrade from the last release, rollback and settings changes, under checked load.
//!
//! No command may fail, and the history must be linearizable. `.ci/released` builds the release.

use std::path::PathBuf;
use std::time::Duration;

use quorate_data::command::Level;
use serde_json::Value;

use crate::harness::failure::{Outcome, ensure};
use crate::harness::figures::figure;
use crate::harness::process::{Cluster, Discovery, Settings, status, wait_for};
use crate::jepsen::{Plan, Run, Style};

const CLIENTS: usize = 6;
/// How many operations must succeed after each step.
const OPERATIONS_PER_STEP: u64 = 300;
const STEP_TIMEOUT: Duration = Duration::from_secs(60);
/// Three voters and an observer.
const SLOTS: [usize; 4] = [1, 2, 3, 4];
/// Enough nodes for some to become light.
const URL_SLOTS: [usize; 12] = [1, 2, 3, 4, 5, 6, 7, 8, 9, 10, 11, 12];
/// Three voters and two spares.
const REPLICAS: usize = 5;

/// Where a fleet keeps its state.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
enum Kind {
    Memory,
    DataFolders,
    OneMachine,
    /// Twelve machines with one URL, most of which are light nodes
    Url,
}

/// Command-line arguments.
#[derive(Debug, Clone, clap::Args)]
pub struct UpgradeArgs {
    /// The program of the last release
    #[arg(long, value_name = "PROGRAM")]
    from: PathBuf,
    /// Only these kinds of fleet
    #[arg(
        long,
        value_enum,
        value_delimiter = ',',
        default_value = "memory,data-folders,one-machine"
    )]
    only: Vec<Kind>,
}

/// Runs the scenario and prints a line for each kind of fleet.
///
/// # Errors
/// Fails if a command fails, a write is lost, or a step has the wrong result.
pub async fn run(args: &UpgradeArgs) -> Outcome {
    let released = args.from.canonicalize()?;
    for kind in args.only.iter().copied() {
        let mut plan = Plan::new("upgrade", kind.slots().len(), kind.settings())?;
        for slot in kind.slots() {
            plan.cluster.options_mut(*slot).program =
                Some((released.clone(), vec!["serve".into()]));
        }
        let steps = plan.with_clients(CLIENTS, Style::Strict).play(async |run| {
            Fleet { kind, run, released: released.clone(), released_level: 0 }.all_steps().await
        });
        let count = steps.await.map_err(|it| it.during(format!("{kind:?}")))?;
        figure(format!("upgrade of {kind:?}: {count} commands, none failed, linearizable"));
    }
    Ok(())
}

impl Kind {
    fn slots(self) -> &'static [usize] {
        if self == Self::Url { &URL_SLOTS } else { &SLOTS }
    }

    fn settings(self) -> Settings {
        match self {
            Self::Memory => Settings::default(),
            Self::DataFolders => Settings { durable: true, ..Settings::default() },
            Self::OneMachine => {
                Settings { discovery: Discovery::Rendezvous, ..Settings::default() }
            }
            Self::Url => Settings {
                config: "[node]\nhost = \"machine-{slot}\"\n".to_owned(),
                discovery: Discovery::Url,
                are_apart: true,
                ..Settings::default()
            },
        }
    }
}

struct Fleet<'a> {
    kind: Kind,
    run: &'a mut Run,
    released: PathBuf,
    /// The feature level of a cluster that the released program has started.
    released_level: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Program {
    Old,
    New,
}

impl Fleet<'_> {
    fn cluster(&self) -> &Cluster {
        &self.run.env.cluster
    }

    async fn await_progress(&self) -> Outcome {
        self.run.await_operations(OPERATIONS_PER_STEP).await
    }

    async fn all_steps(&mut self) -> Outcome<u64> {
        self.await_progress().await?;
        // A new cluster raises its feature level after a delay.
        wait_for("the level of the release", STEP_TIMEOUT, || async {
            let reply = self.call(1, "QUORATE.UPGRADE").await?;
            ensure(self.level().await? >= u64::from(Level::V0_5.number()), || reply.clone())
        })
        .await?;
        self.released_level = self.level().await?;
        self.replace_each(Program::New).await.map_err(|it| it.during("the upgrade"))?;
        self.replace_each(Program::Old).await.map_err(|it| it.during("the rollback"))?;
        if matches!(self.kind, Kind::DataFolders | Kind::OneMachine) {
            // On one machine, a leave saves the state and a kill leaves journals. Each version must
            // read both as written by the other.
            let (old, new) = (Program::Old, Program::New);
            for (program, is_kill) in [(new, true), (old, true), (new, false), (old, false)] {
                let paused = self.stop_all(is_kill).await?;
                self.start_all(program, paused)
                    .await
                    .map_err(|it| it.during(format!("{program:?} after a stop")))?;
            }
        }
        self.replace_each(Program::New).await.map_err(|it| it.during("the second upgrade"))?;
        self.expect_status("/cluster/level", &self.released_level.into()).await?;
        if self.kind == Kind::Url {
            self.raise_level().await.map_err(|it| it.during("the rise of the level"))?;
        } else {
            self.reconfigure_and_roll_back().await?;
        }
        Ok(self.run.journal().counts().ok)
    }

    async fn reconfigure_and_roll_back(&mut self) -> Outcome {
        self.reconfigure().await.map_err(|it| it.during("changes of settings"))?;
        if self.level().await? == self.released_level {
            self.replace(4, Program::Old).await.map_err(|it| it.during("the last rollback"))?;
            self.expect_status("/cluster/settings/value_max", &"1.0 MiB".into()).await?;
            self.replace(4, Program::New).await?;
            wait_for("the newest level", STEP_TIMEOUT, || async {
                let reply = self.call(4, "QUORATE.UPGRADE").await?;
                ensure(!reply.contains("ERR"), || reply.clone())
            })
            .await?;
            self.expect_status("/cluster/level", &Level::NEWEST.number().into()).await?;
        }
        if self.level().await? > self.released_level {
            self.try_late_rollback()
                .await
                .map_err(|it| it.during("the rollback after the rise"))?;
        }
        Ok(())
    }

    /// Raises the level, after which most nodes must still be light. Then restarts each once more.
    async fn raise_level(&mut self) -> Outcome {
        wait_for("the newest level", STEP_TIMEOUT, || async {
            let reply = self.call(1, "QUORATE.UPGRADE").await?;
            ensure(self.level().await? == u64::from(Level::NEWEST.number()), || reply.clone())
        })
        .await?;
        self.await_light_nodes().await?;
        self.await_progress().await?;
        for slot in URL_SLOTS {
            self.replace(slot, Program::New).await?;
        }
        self.await_light_nodes().await
    }

    async fn await_light_nodes(&self) -> Outcome {
        wait_for("light nodes", STEP_TIMEOUT, || async {
            let view = self.cluster().view().await;
            let replicas = view.statuses.iter().filter(|node| node.has_copy).count();
            ensure(view.ready() == URL_SLOTS.len() && replicas == REPLICAS, || format!("{view:?}"))
        })
        .await
    }

    fn set_program(&mut self, slot: usize, program: Program) {
        let old = (self.released.clone(), vec!["serve".to_owned()]);
        self.run.cluster().options_mut(slot).program = (program == Program::Old).then_some(old);
    }

    /// Stops all nodes. The clients are paused until the result is given to [`Fleet::start_all`].
    async fn stop_all(&mut self, is_kill: bool) -> Outcome<impl Send + use<>> {
        let paused = self.run.pause_clients().await;
        if is_kill || self.kind == Kind::DataFolders {
            self.run.cluster().kill_all(&SLOTS).await?;
        } else {
            self.run.cluster().leave(&SLOTS).await?;
        }
        Ok(paused)
    }

    async fn start_all(&mut self, program: Program, paused: impl Send) -> Outcome {
        SLOTS.into_iter().for_each(|slot| self.set_program(slot, program));
        self.run.cluster().start_nodes(&SLOTS).await?;
        self.run.cluster().settle(3, STEP_TIMEOUT).await?;
        drop(paused);
        self.await_progress().await
    }

    /// Starts a node that must be refused, waits until it logs `words`, and kills it.
    async fn expect_refusal(&mut self, slot: usize, words: &str) -> Outcome {
        let process = self.run.cluster().spawn(slot)?;
        wait_for(words, STEP_TIMEOUT, || async {
            ensure(process.log().contains(words), || process.log_tail())
        })
        .await
    }

    async fn replace(&mut self, slot: usize, program: Program) -> Outcome {
        self.run.cluster().leave(&[slot]).await?;
        self.set_program(slot, program);
        self.run.cluster().start_nodes(&[slot]).await?;
        self.run.cluster().settle(3, STEP_TIMEOUT).await?;
        self.await_progress().await
    }

    async fn replace_each(&mut self, program: Program) -> Outcome {
        for &slot in self.kind.slots() {
            self.replace(slot, program).await?;
        }
        Ok(())
    }

    async fn call(&self, slot: usize, line: &str) -> Outcome<String> {
        let mut client = self.cluster().endpoint(slot)?.open().await?;
        Ok(client.ask(line).await?.to_string())
    }

    /// Returns the highest feature level reported.
    async fn level(&self) -> Outcome<u64> {
        let mut level = 0;
        for node in self.cluster().open() {
            let reported =
                status(node.http).await?.pointer("/cluster/level").and_then(Value::as_u64);
            level = level.max(reported.unwrap_or_default());
        }
        Ok(level)
    }

    /// Waits until each node shows a value in its status.
    async fn expect_status(&self, pointer: &str, value: &Value) -> Outcome {
        for node in self.cluster().open() {
            wait_for(pointer, STEP_TIMEOUT, || async {
                let actual = status(node.http).await?.pointer(pointer).cloned();
                ensure(actual.as_ref() == Some(value), || format!("n{} has {actual:?}", node.slot))
            })
            .await?;
        }
        Ok(())
    }

    /// Changes settings by a command, and then by a new configuration.
    async fn reconfigure(&mut self) -> Outcome {
        for (name, value, voters) in [
            ("heartbeat_interval", "100ms", 3),
            ("voters_target", "1", 1),
            ("value_max", "1.0 MiB", 1),
            ("heartbeat_interval", "60ms", 1),
            ("voters_target", "3", 3),
        ] {
            let line = format!("QUORATE.SET {name} {}", value.replace(' ', ""));
            wait_for(&line, STEP_TIMEOUT, || async {
                let reply = self.call(2, &line).await?;
                ensure(reply == "OK", || reply.clone())
            })
            .await?;
            self.expect_status(&format!("/cluster/settings/{name}"), &value.into()).await?;
            self.run.cluster().settle(voters, STEP_TIMEOUT).await?;
            self.await_progress().await?;
        }
        let reply = self.call(4, "SETRANGE large 1048576 x").await?;
        ensure(reply.contains("limit 1048576"), || reply.clone())?;
        self.run.cluster().settings.config = "[cluster]\nheartbeat_interval = \"80ms\"\n".into();
        for slot in SLOTS {
            self.expect_status("/cluster/settings/heartbeat_interval", &"60ms".into()).await?;
            self.replace(slot, Program::New).await?;
        }
        self.expect_status("/cluster/settings/heartbeat_interval", &"80ms".into()).await?;
        self.expect_status("/cluster/settings/value_max", &"1.0 MiB".into()).await?;
        self.await_progress().await
    }

    /// Checks that once the level has risen, the old version refuses to serve and loses no data.
    async fn try_late_rollback(&mut self) -> Outcome {
        self.run.cluster().leave(&[4]).await?;
        self.set_program(4, Program::Old);
        let durable = self.kind == Kind::DataFolders;
        self.expect_refusal(4, if durable { "feature level" } else { "n4 is too old" }).await?;
        self.await_progress().await?;
        self.set_program(4, Program::New);
        self.run.cluster().start_nodes(&[4]).await?;
        if self.kind == Kind::OneMachine {
            // A kill leaves journals, and a leave a saved state.
            for is_kill in [true, false] {
                let paused = self.stop_all(is_kill).await?;
                self.set_program(1, Program::Old);
                self.expect_refusal(1, "supports levels up to").await?;
                self.start_all(Program::New, paused).await?;
            }
        }
        Ok(())
    }
}
