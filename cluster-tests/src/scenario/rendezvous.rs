//! Starts, kills and restarts processes that discover each other on one machine.
//!
//! A round passes only if all live processes form a single cluster and see the same state.

use std::fmt;
use std::path::PathBuf;
use std::process::{Command, ExitCode};
use std::time::Duration;

use clap::Args;
use serde_json::Value;
use tempfile::TempDir;
use tokio::time::{Instant, sleep};

use crate::harness::failure::{Failure, Outcome};
use crate::harness::figures;
use crate::harness::process::{
    FORM_DEADLINE, Node, NodeOptions, Process, Signal, binary, wait_for,
};
use crate::harness::reply::Reply;

/// Command-line arguments.
#[derive(Debug, Args)]
pub struct RendezvousArgs {
    /// How many rounds of each kind
    #[arg(long, default_value_t = 5)]
    rounds: usize,
    /// How many processes start at the same moment
    #[arg(long, default_value_t = 8)]
    processes: usize,
}

/// The result of one round.
#[derive(Debug, Clone)]
pub struct Round {
    summary: String,
    /// Time until the last process was ready.
    ready: Duration,
}

impl fmt::Display for Round {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}, one cluster after {}", self.summary, figures::text(self.ready))
    }
}

/// Runs all rounds and prints their results.
///
/// # Errors
/// Fails if the harness itself fails.
pub async fn run(args: &RendezvousArgs) -> Outcome<ExitCode> {
    let count = args.processes.max(2);
    let mut failed = 0;
    let rounds = figures::rounds("started at once", args.rounds, async |number| {
        start_and_restart(count, number).await
    })
    .await;
    rounds.figure(&format!("until {count} processes that start at once are ready"), |round| {
        Some(round.ready)
    });
    failed += rounds.failed;
    let rounds = figures::rounds("the first one killed", args.rounds, async |number| {
        first_killed(count, number).await
    })
    .await;
    rounds.figure("until those are ready who joined through one that was killed", |round| {
        Some(round.ready)
    });
    failed += rounds.failed;
    let rounds = figures::rounds("one of two killed", args.rounds, async |number| {
        kill_one_of_two(number).await
    })
    .await;
    rounds.figure("until a third process is ready beside the survivor", |round| Some(round.ready));
    Ok(figures::exit_code(failed + rounds.failed))
}

/// Processes that share a private rendezvous folder.
struct LocalCluster {
    program: PathBuf,
    folder: TempDir,
    started: usize,
    nodes: Vec<Node>,
}

impl LocalCluster {
    fn new() -> Outcome<Self> {
        let folder = tempfile::tempdir()?;
        Ok(Self { program: binary()?, folder, started: 0, nodes: Vec::new() })
    }

    /// Starts a process without waiting for it.
    fn spawn(&mut self) -> Outcome<Process> {
        self.started += 1;
        let options = NodeOptions {
            name: format!("p{}", self.started),
            extra_args: ["--rendezvous", "game"].map(Into::into).to_vec(),
            ..NodeOptions::default()
        };
        let mut command = Command::new(&self.program);
        command.args(options.arguments()).current_dir(self.folder.path());
        command.env("QUORATE_RENDEZVOUS", self.folder.path().join("meeting"));
        Process::start(&options.name, command, self.folder.path())
    }

    /// Starts `count` processes at once and returns the time until all are ready.
    async fn start(&mut self, count: usize) -> Outcome<Duration> {
        let start = Instant::now();
        let processes: Vec<_> = (0..count).map(|_| self.spawn()).collect::<Outcome<_>>()?;
        self.await_ready(processes).await?;
        Ok(start.elapsed())
    }

    async fn await_ready(&mut self, processes: Vec<Process>) -> Outcome {
        for process in processes {
            self.nodes.push(Node::ready(process, FORM_DEADLINE).await?);
        }
        Ok(())
    }

    async fn write_marker(&self) -> Outcome {
        let Some(node) = self.nodes.first() else { return Err(Failure::new("no node")) };
        node.client().await?.ask("SET kept yes").await?;
        Ok(())
    }

    /// Checks that every process reads the key set by [`Self::write_marker`].
    async fn check_marker(&self) -> Outcome {
        for node in &self.nodes {
            let value = node.client().await?.ask("GET kept").await?;
            if value != Reply::Bulk(b"yes".to_vec()) {
                return Err(self.with_logs(Failure::new(format!("what was written is {value}"))));
            }
        }
        Ok(())
    }

    fn kill(&mut self, index: usize) -> Outcome {
        self.nodes.remove(index).process.signal(Signal::Kill)
    }

    /// Checks that exactly these processes form one cluster, and that all of them see a write.
    async fn check_converged(&self) -> Outcome {
        let checked = wait_for("one cluster", FORM_DEADLINE, || async {
            let mut formations = Vec::new();
            for node in &self.nodes {
                let status = node.status().await?;
                let get = |path: &str| status.pointer(path).cloned().unwrap_or(Value::Null);
                if get("/node/state") != "ready" || get("/sessions") != self.nodes.len() {
                    return Err(Failure::new(format!("not one cluster yet: {status}")));
                }
                formations.push(get("/cluster/formation"));
            }
            formations.dedup();
            if formations.len() == 1 && formations.iter().all(Value::is_string) {
                return Ok(());
            }
            Err(Failure::new(format!("several clusters: {formations:?}")))
        });
        checked.await.map_err(|failure| self.with_logs(failure))?;
        let Some((first, others)) = self.nodes.split_first() else { return Ok(()) };
        let written = self.started.to_string();
        first.client().await?.ask(&format!("SET written {written}")).await?;
        for node in others {
            let read = node.client().await?.ask("GET written").await?;
            if read != Reply::Bulk(written.clone().into_bytes()) {
                return Err(Failure::new(format!("{written} was written, and {read} is read")));
            }
        }
        Ok(())
    }

    /// Waits until every process knows of `count` voters.
    async fn await_voters(&self, count: usize) -> Outcome {
        wait_for("the voters", FORM_DEADLINE, || async {
            for node in &self.nodes {
                let status = node.status().await?;
                let voters = status.pointer("/voters").and_then(Value::as_array).map(Vec::len);
                if voters != Some(count) {
                    return Err(Failure::new(format!("{voters:?} voters instead of {count}")));
                }
            }
            Ok(())
        })
        .await
    }

    fn with_logs(&self, failure: Failure) -> Failure {
        let logs: Vec<String> = self.nodes.iter().map(|node| node.process.log_tail()).collect();
        Failure::new(format!("{failure}\n{}", logs.join("\n")))
    }
}

/// Starts all processes at once, then kills and replaces first some and then all of them.
///
/// # Errors
/// Fails if the processes do not form one cluster after each step, or lose a write.
pub async fn start_and_restart(count: usize, number: usize) -> Outcome<Round> {
    let mut cluster = LocalCluster::new()?;
    let ready = cluster.start(count).await?;
    cluster.check_converged().await?;
    // Less than half, with or without the one that formed the cluster.
    let victims = number % (count / 2).max(1);
    for _ in 0..victims {
        let index = number % cluster.nodes.len();
        cluster.kill(index)?;
    }
    cluster.start(victims).await?;
    cluster.check_converged().await?;
    cluster.write_marker().await?;
    while !cluster.nodes.is_empty() {
        cluster.kill(0)?;
    }
    cluster.start(count).await?;
    cluster.check_converged().await?;
    cluster.check_marker().await?;
    let summary = format!("{count} at once, {victims} killed and started again, then all");
    Ok(Round { summary, ready })
}

/// Kills the first process while the others are joining through it.
///
/// # Errors
/// Fails if the others do not form one cluster.
pub async fn first_killed(count: usize, number: usize) -> Outcome<Round> {
    let mut cluster = LocalCluster::new()?;
    cluster.start(1).await?;
    let start = Instant::now();
    let others: Vec<_> = (1..count).map(|_| cluster.spawn()).collect::<Outcome<_>>()?;
    let pause = Duration::from_millis(100) * u32::try_from(number % 10).unwrap_or_default();
    sleep(pause).await;
    cluster.kill(0)?;
    cluster.await_ready(others).await?;
    let ready = start.elapsed();
    cluster.check_converged().await?;
    Ok(Round {
        summary: format!("killed {} after {count} others began", figures::text(pause)),
        ready,
    })
}

/// Kills one of two processes. The survivor must keep the data and accept a third process.
///
/// # Errors
/// Fails if the data is lost or the processes do not form one cluster.
pub async fn kill_one_of_two(number: usize) -> Outcome<Round> {
    let mut cluster = LocalCluster::new()?;
    cluster.start(2).await?;
    cluster.check_converged().await?;
    // Until both are voters, an acknowledged write may exist on one process only.
    cluster.await_voters(2).await?;
    cluster.write_marker().await?;
    cluster.kill(number % 2)?;
    let ready = cluster.start(1).await?;
    cluster.check_converged().await?;
    cluster.check_marker().await?;
    let summary = if number.is_multiple_of(2) { "the first killed" } else { "the second killed" };
    Ok(Round { summary: summary.to_owned(), ready })
}
