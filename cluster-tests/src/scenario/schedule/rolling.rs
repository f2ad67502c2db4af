//! A rolling restart: each node leaves gracefully and is replaced by a new process.
//!
//! Invariant: no reply is an error. A connection may end before the leaving node has read a
//! command; that command has no effect.

use std::time::Duration;

use tokio::time::{Instant, sleep};

use super::{SETTLE_TIMEOUT, Timing, deploys, on_cluster, run_round};
use crate::harness::failure::Outcome;
use crate::harness::figures::{self, text};
use crate::harness::load::{Style, Writers};
use crate::harness::process::{Group, Plan};
use crate::harness::rng::Rng;

/// Command-line arguments.
#[derive(Debug, Clone, clap::Args)]
pub struct RollingArgs {
    /// How many nodes there are, each of which is restarted once
    #[arg(long, default_value_t = 5)]
    nodes: usize,
    /// Number of clients, each with one write in flight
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
    let (mut rng, voters) = (Rng::new(args.rng_seed), args.nodes.min(3));
    figures::note(format!("seed {}", rng.rng_seed()));
    if let Some(megabytes) = args.megabytes {
        let round = deploys::run(args.nodes, megabytes, args.writers, &mut rng).await?;
        figures::figure(format!("deploys with {megabytes} MB: {round}"));
        figures::spread("write delay in the deploys", round.waits());
        round.check_no_errors()?;
        return round.check_max_wait(Duration::from_millis(args.delay_max));
    }
    let mut group = Group::new(Plan { durable: args.disk, ..Plan::default() })?;
    on_cluster(&mut group, [args.nodes, voters], async |group| {
        let writers = Writers::moving(Style::Planned, args.writers, &group.endpoints(), &mut rng);
        let round = run_round(group, writers, Timing::seconds(1.0, 1.0), async |group| {
            for slot in group.slots() {
                let start = Instant::now();
                group.leave(&[slot]).await?;
                group.start(&[slot]).await?;
                group.settle(voters, SETTLE_TIMEOUT).await?;
                figures::note(format!("n{slot} was replaced in {}", text(start.elapsed())));
                sleep(Duration::from_millis(500)).await;
            }
            Ok(group.slots())
        });
        let round = round.await?;
        figures::figure(format!("rolling restart: {round}"));
        figures::spread("write delay in a rolling restart", round.waits());
        round.check_no_errors()?;
        round.check_max_wait(Duration::from_millis(args.delay_max))
    })
    .await
}
