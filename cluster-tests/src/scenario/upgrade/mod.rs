//! Rolling upgrade from the last release, rollback and settings changes, under checked load.
//!
//! No command may fail, and the history must be linearizable. `.ci/released` builds the release.

mod load;

use std::path::PathBuf;
use std::time::Duration;

use quorate::command::Level;
use serde_json::Value;

use self::load::Load;
use crate::harness::failure::{Failure, Outcome, ensure};
use crate::harness::figures::figure;
use crate::harness::process::status;
use crate::harness::process::{Group, Plan, wait_for};
use crate::harness::rng::Rng;

const STEP_TIMEOUT: Duration = Duration::from_secs(60);
/// Three voters and an observer.
const SLOTS: [usize; 4] = [1, 2, 3, 4];
/// Enough nodes for some to become light.
const URL_SLOTS: [usize; 12] = [1, 2, 3, 4, 5, 6, 7, 8, 9, 10, 11, 12];
/// Three voters and two spares.
const REPLICAS: usize = 5;
const NEW_COMMAND: &str = "QUORATE.SET key_max 32KiB";

/// Where a fleet keeps its state.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
enum Kind {
    Memory,
    DataFolders,
    OneMachine,
    /// Twelve machines with one URL, which get light nodes in the end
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
    for kind in args.only.iter().copied() {
        let group = Group::new(Plan { durable: kind == Kind::DataFolders, ..Plan::default() })?;
        let (released, rng) = (args.from.canonicalize()?, Rng::new(None));
        let mut fleet = Fleet { kind, group, released, released_level: 0, rng, load: Load::new() };
        let result = fleet.all_steps().await.map_err(|it| it.during(format!("{kind:?}")));
        let count = fleet.group.with_logs(result)?;
        figure(format!("upgrade of {kind:?}: {count} commands, none failed, linearizable"));
    }
    Ok(())
}

struct Fleet {
    kind: Kind,
    group: Group,
    released: PathBuf,
    /// The feature level of a cluster that the released program has started.
    released_level: u64,
    rng: Rng,
    load: Load,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Program {
    Old,
    New,
}

impl Fleet {
    async fn all_steps(&mut self) -> Outcome<u64> {
        if self.kind == Kind::OneMachine {
            self.group.use_rendezvous();
        }
        if self.kind == Kind::Url {
            self.use_url()?;
        }
        self.start_all(Program::Old).await?;
        // A new cluster raises its feature level after a delay. Release 0.2.0 lacks this command.
        wait_for("the level of the release", STEP_TIMEOUT, || async {
            let reply = self.call(1, "QUORATE.UPGRADE").await?;
            ensure(reply.contains("unknown command") || self.level().await? > 2, || reply.clone())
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
                self.stop_all(is_kill).await?;
                self.start_all(program)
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
        self.load.pause().await?;
        self.load.read_all(&self.group.open()).await?;
        self.load.check_history()
    }

    async fn reconfigure_and_roll_back(&mut self) -> Outcome {
        self.reconfigure().await.map_err(|it| it.during("changes of settings"))?;
        if self.level().await? == self.released_level {
            ensure(self.released_level > 2, || {
                "shared settings did not raise the level".to_owned()
            })?;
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

    fn slots(&self) -> &'static [usize] {
        if self.kind == Kind::Url { &URL_SLOTS } else { &SLOTS }
    }

    /// Gives each node the URL, and a host name and a folder of its own.
    fn use_url(&mut self) -> Outcome {
        self.group.configure("[node]\nhost = \"machine-{slot}\"\n");
        for slot in URL_SLOTS {
            let folder = self.group.folder().join(format!("machine-{slot}")).display().to_string();
            self.group.overrides_mut(slot).environment.insert("QUORATE_RENDEZVOUS".into(), folder);
        }
        self.group.use_url(&URL_SLOTS[..3])
    }

    /// Raises the level, after which most nodes must become light. Then restarts each once more.
    async fn raise_level(&mut self) -> Outcome {
        // A fleet of release 0.4.0 has its light nodes already.
        if self.released_level < 4 {
            self.expect_status("/node/copy", &true.into()).await?;
        }
        wait_for("level 5", STEP_TIMEOUT, || async {
            let reply = self.call(1, "QUORATE.UPGRADE").await?;
            ensure(self.level().await? >= 5, || reply.clone())
        })
        .await?;
        self.await_light_nodes().await?;
        self.load.await_progress().await?;
        for slot in URL_SLOTS {
            self.replace(slot, Program::New).await?;
        }
        self.await_light_nodes().await
    }

    async fn await_light_nodes(&self) -> Outcome {
        wait_for("light nodes", STEP_TIMEOUT, || async {
            let view = self.group.view().await;
            let replicas = view.statuses.iter().filter(|node| node.has_copy).count();
            ensure(view.ready() == URL_SLOTS.len() && replicas == REPLICAS, || format!("{view:?}"))
        })
        .await
    }

    fn set_program(&mut self, slot: usize, program: Program) {
        let old = (self.released.clone(), "serve".to_owned());
        self.group.overrides_mut(slot).program = (program == Program::Old).then_some(old);
    }

    async fn start_all(&mut self, program: Program) -> Outcome {
        self.slots().iter().for_each(|slot| self.set_program(*slot, program));
        self.group.start(self.slots()).await?;
        self.group.settle(3, STEP_TIMEOUT).await?;
        self.load.read_all(&self.group.open()).await?;
        self.load.resume(&self.group.endpoints(), &mut self.rng);
        self.load.await_progress().await
    }

    async fn stop_all(&mut self, is_kill: bool) -> Outcome {
        self.load.pause().await?;
        if is_kill || self.kind == Kind::DataFolders {
            return self.group.kill_all(&SLOTS).await;
        }
        self.group.leave(&SLOTS).await.map(drop)
    }

    async fn replace(&mut self, slot: usize, program: Program) -> Outcome {
        self.group.leave(&[slot]).await?;
        self.set_program(slot, program);
        self.group.start(&[slot]).await?;
        self.group.settle(3, STEP_TIMEOUT).await?;
        self.load.await_progress().await
    }

    /// Replaces each node. While release 0.2.0 is present, new nodes must reject a level 3 command
    /// and name an old node.
    async fn replace_each(&mut self, program: Program) -> Outcome {
        for &slot in self.slots() {
            self.replace(slot, program).await?;
            if self.released_level > 2 || self.kind == Kind::Url {
                continue;
            }
            let is_new = |other: &usize| (*other <= slot) == (program == Program::New);
            let Some(old) = SLOTS.into_iter().find(|other| !is_new(other)) else { continue };
            for new in SLOTS.into_iter().filter(is_new) {
                let expected = format!("n{old} is too old (quorate 0.2.0)");
                // Retry, because a node caches a refusal for a second.
                wait_for(&expected, STEP_TIMEOUT, || async {
                    let reply = self.call(new, NEW_COMMAND).await?;
                    ensure(reply.contains(&expected), || format!("n{new} answered {reply}"))
                })
                .await?;
            }
        }
        Ok(())
    }

    async fn call(&self, slot: usize, line: &str) -> Outcome<String> {
        let node = self.group.open().into_iter().find(|node| node.slot == slot);
        let mut client = node.ok_or_else(|| Failure::new("no such node"))?.open().await?;
        Ok(client.ask(line).await?.to_string())
    }

    /// Returns the highest feature level reported. Release 0.2.0 reports none and has level 2.
    async fn level(&self) -> Outcome<u64> {
        let mut level = 2;
        for node in self.group.open() {
            let reported =
                status(node.http).await?.pointer("/cluster/level").and_then(Value::as_u64);
            level = level.max(reported.unwrap_or_default());
        }
        Ok(level)
    }

    /// Waits until each node shows a value in its status.
    async fn expect_status(&self, pointer: &str, value: &Value) -> Outcome {
        for node in self.group.open() {
            wait_for(pointer, STEP_TIMEOUT, || async {
                let actual = status(node.http).await?.pointer(pointer).cloned();
                ensure(actual.as_ref() == Some(value), || format!("n{} has {actual:?}", node.slot))
            })
            .await?;
        }
        Ok(())
    }

    /// Changes settings by a command, which raises the level, and then by a new configuration.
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
            self.group.settle(voters, STEP_TIMEOUT).await?;
            self.load.await_progress().await?;
        }
        let reply = self.call(4, "SETRANGE large 1048576 x").await?;
        ensure(reply.contains("limit 1048576"), || reply.clone())?;
        self.group.configure("[cluster]\nheartbeat_interval = \"80ms\"\n");
        for slot in SLOTS {
            self.expect_status("/cluster/settings/heartbeat_interval", &"60ms".into()).await?;
            self.replace(slot, Program::New).await?;
        }
        self.expect_status("/cluster/settings/heartbeat_interval", &"80ms".into()).await?;
        self.expect_status("/cluster/settings/value_max", &"1.0 MiB".into()).await?;
        self.load.await_progress().await
    }

    /// Checks that once the level has risen, the old version refuses to serve and loses no data.
    async fn try_late_rollback(&mut self) -> Outcome {
        self.group.leave(&[4]).await?;
        self.set_program(4, Program::Old);
        let (unknown, unloadable) = match self.released_level {
            2 => ("that this version does not know", "cannot be loaded"),
            _ => ("feature level", "supports levels up to"),
        };
        let durable = self.kind == Kind::DataFolders;
        self.group.expect_refusal(4, if durable { unknown } else { "n4 is too old" }).await?;
        self.load.await_progress().await?;
        self.set_program(4, Program::New);
        self.group.start(&[4]).await?;
        if self.kind == Kind::OneMachine {
            // A kill leaves journals, and a leave a saved state.
            for is_kill in [true, false] {
                self.stop_all(is_kill).await?;
                self.set_program(1, Program::Old);
                self.group.expect_refusal(1, unloadable).await?;
                self.start_all(Program::New).await?;
            }
        }
        Ok(())
    }
}
