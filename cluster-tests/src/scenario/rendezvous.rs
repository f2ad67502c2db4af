//! Starts, kills and restarts processes that discover each other on one machine.
//!
//! A round passes only if all live processes form a single cluster and see the same state.

use std::fmt;
use std::process::ExitCode;
use std::time::Duration;

use clap::Args;
use serde_json::Value;
use tokio::time::{Instant, sleep};

use crate::harness::failure::{Outcome, ensure};
use crate::harness::figures;
use crate::harness::process::{Cluster, Discovery, FORM_DEADLINE, Settings, wait_for};
use crate::harness::reply::Reply;
use crate::jepsen::{Plan, Run};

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

fn plan(count: usize) -> Outcome<Plan> {
    let settings = Settings { discovery: Discovery::Rendezvous, ..Settings::default() };
    Plan::new("rendezvous", count, settings)
}

/// Sets `key` at the first process.
async fn write(cluster: &Cluster, key: &str) -> Outcome {
    let reply =
        cluster.node(cluster.slots()[0])?.client().await?.ask(&format!("SET {key} 1")).await?;
    ensure(reply.error_text().is_none(), || reply.to_string())
}

/// Checks that every process reads what [`write`] has set.
async fn read_everywhere(cluster: &Cluster, key: &str) -> Outcome {
    for node in cluster.nodes() {
        let value = node.client().await?.ask(&format!("GET {key}")).await?;
        ensure(value == Reply::Bulk(b"1".to_vec()), || format!("{key} was set, and is {value}"))?;
    }
    Ok(())
}

/// Checks that exactly the running processes form one cluster, and that all of them see a write.
async fn check_converged(cluster: &Cluster) -> Outcome {
    let slots = cluster.slots();
    wait_for("one cluster", FORM_DEADLINE, || async {
        let mut formations = Vec::new();
        for node in cluster.nodes() {
            let status = node.status().await?;
            let is_whole = status["node"]["state"] == "ready" && status["sessions"] == slots.len();
            ensure(is_whole, || format!("not one cluster yet: {status}"))?;
            formations.push(status["cluster"]["formation"].clone());
        }
        formations.dedup();
        let is_one = matches!(&formations[..], [Value::String(_)]);
        ensure(is_one, || format!("several clusters: {formations:?}"))
    })
    .await?;
    let key = format!("before-{}", cluster.new_slots(1)[0]);
    write(cluster, &key).await?;
    read_everywhere(cluster, &key).await
}

/// Starts all processes at once, then kills and replaces first some and then all of them.
///
/// # Errors
/// Fails if the processes do not form one cluster after each step, or lose a write.
pub async fn start_and_restart(count: usize, number: usize) -> Outcome<Round> {
    let steps = async |run: &mut Run| {
        let cluster = run.cluster();
        check_converged(cluster).await?;
        // Less than half, with or without the one that formed the cluster.
        let victims = number % (count / 2).max(1);
        for _ in 0..victims {
            let slots = cluster.slots();
            cluster.kill(slots[number % slots.len()]).await?;
        }
        cluster.start_nodes(&cluster.new_slots(victims)).await?;
        check_converged(cluster).await?;
        write(cluster, "kept").await?;
        cluster.kill_all(&cluster.slots()).await?;
        cluster.start_nodes(&cluster.new_slots(count)).await?;
        check_converged(cluster).await?;
        read_everywhere(cluster, "kept").await?;
        let summary = format!("{count} at once, {victims} killed and started again, then all");
        Ok(Round { summary, ready: run.ready_after })
    };
    plan(count)?.play(steps).await
}

/// Kills the first process while the others are joining through it.
///
/// # Errors
/// Fails if the others do not form one cluster.
pub async fn first_killed(count: usize, number: usize) -> Outcome<Round> {
    let steps = async |run: &mut Run| {
        let cluster = run.cluster();
        let start = Instant::now();
        let others: Vec<_> = (2..=count).map(|slot| cluster.spawn(slot)).collect::<Outcome<_>>()?;
        let pause = Duration::from_millis(100) * u32::try_from(number % 10).unwrap_or_default();
        sleep(pause).await;
        cluster.kill(1).await?;
        for (slot, process) in (2..).zip(others) {
            cluster.adopt(slot, process).await?;
        }
        let ready = start.elapsed();
        check_converged(cluster).await?;
        let summary = format!("killed {} after {count} others began", figures::text(pause));
        Ok(Round { summary, ready })
    };
    plan(1)?.play(steps).await
}

/// Kills one of two processes. The survivor must keep the data and accept a third process.
///
/// # Errors
/// Fails if the data is lost or the processes do not form one cluster.
pub async fn kill_one_of_two(number: usize) -> Outcome<Round> {
    let steps = async |run: &mut Run| {
        let cluster = run.cluster();
        check_converged(cluster).await?;
        write(cluster, "kept").await?;
        let victim = number % 2 + 1;
        cluster.kill(victim).await?;
        let start = Instant::now();
        cluster.start_nodes(&[3]).await?;
        let ready = start.elapsed();
        check_converged(cluster).await?;
        read_everywhere(cluster, "kept").await?;
        Ok(Round { summary: format!("n{victim} killed"), ready })
    };
    plan(2)?.play(steps).await
}
