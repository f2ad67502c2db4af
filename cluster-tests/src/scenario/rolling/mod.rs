//! A rolling restart: each node leaves gracefully and is replaced by a new process.
//!
//! Invariant: no reply is an error. A connection may end before the leaving node has read a
//! command; that command has no effect.

mod deploys;

use std::time::Duration;

use tokio::time::{Instant, sleep};

use crate::harness::failure::{Outcome, ensure};
use crate::harness::figures::{self, text};
use crate::harness::process::{Cluster, Settings};
use crate::jepsen::{Plan, SETTLE_DEADLINE, Style};

/// Command-line arguments.
#[derive(Debug, Clone, clap::Args)]
pub struct RollingArgs {
    /// How many nodes there are, each of which is restarted once
    #[arg(long, default_value_t = 5)]
    nodes: usize,
    /// Number of clients, each with up to 260 operations a second
    #[arg(long, default_value_t = 20)]
    writers: usize,
    /// Keep the state on disk, so that each node restarts with the same identity
    #[arg(long)]
    disk: bool,
    /// Fill a fleet of containers with this much state, and also deploy blue/green and scale to
    /// three nodes and back
    #[arg(long, conflicts_with = "disk")]
    megabytes: Option<usize>,
    /// Seed of the random number generator
    #[arg(long)]
    rng_seed: Option<u64>,
    /// The worst write delay above which the run fails
    #[arg(long, default_value_t = 20_000, value_name = "MILLISECONDS")]
    delay_max: u64,
}

/// Restarts each node once.
///
/// # Errors
/// Fails if a write is rejected, is lost, or takes effect without a reply.
pub async fn run(args: &RollingArgs) -> Outcome {
    let settings = match args.megabytes {
        Some(_) => deploys::settings(),
        None => Settings { durable: args.disk, ..Settings::default() },
    };
    let plan = Plan::new("rolling", args.nodes, settings)?.with_seed(args.rng_seed);
    figures::note(format!("seed {}", plan.setup.rng_seed));
    let steps = plan.with_clients(args.writers, Style::Strict).play(async |run| {
        run.await_operations(300).await?;
        let since = run.journal().now();
        match args.megabytes {
            Some(megabytes) => {
                run.disturb("deploys", async |it| deploys::run(it, megabytes).await).await?
            }
            None => run.disturb("rolling restart", restart_each).await?,
        }
        run.await_operations(300).await?;
        figures::figure(format!("rolling: {} operations", run.journal().counts().ok));
        let timings = run.journal().timings();
        figures::spread("delay of an operation", timings.latencies());
        let (longest, limit) = (timings.longest_wait(since), Duration::from_millis(args.delay_max));
        ensure(longest <= limit, || format!("a client waited {longest:?}; the limit is {limit:?}"))
    });
    steps.await
}

async fn restart_each(cluster: &mut Cluster) -> Outcome {
    let slots = cluster.slots();
    for slot in slots.iter().copied() {
        let start = Instant::now();
        cluster.leave(&[slot]).await?;
        cluster.start_nodes(&[slot]).await?;
        cluster.settle(slots.len().min(3), SETTLE_DEADLINE).await?;
        figures::note(format!("n{slot} was replaced in {}", text(start.elapsed())));
        sleep(Duration::from_millis(500)).await;
    }
    Ok(())
}
