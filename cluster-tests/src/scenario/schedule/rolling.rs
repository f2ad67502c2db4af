//! A rolling restart: each node leaves on purpose, and a new process takes its place.
//!
//! Invariant: no reply is an error. A connection may end before the leaving node has read a command; that command has no effect.

use std::time::Duration;

use tokio::time::{Instant, sleep};

use super::{SETTLE_DEADLINE, Timing, on_cluster, play};
use crate::harness::chance::Chance;
use crate::harness::failure::Outcome;
use crate::harness::figures::{self, text};
use crate::harness::load::{Style, Writers};
use crate::harness::process::{Group, Plan};

/// The command line.
#[derive(Debug, Clone, clap::Args)]
pub struct Line {
    /// How many nodes there are, each of which is restarted once
    #[arg(long, default_value_t = 5)]
    nodes: usize,
    /// How many clients write, one command after the other
    #[arg(long, default_value_t = 20)]
    writers: usize,
    /// Keep the state on disk, so that each node comes back as the same one
    #[arg(long)]
    disk: bool,
    /// The seed of what is left to chance
    #[arg(long)]
    rng_seed: Option<u64>,
    /// The worst write delay above which the run fails
    #[arg(long, default_value_t = 20_000, value_name = "MILLISECONDS")]
    delay_max: u64,
}

/// Restarts each node once.
///
/// # Errors
/// When a write fails, is lost, or takes effect without a reply.
pub async fn run(line: &Line) -> Outcome {
    let (mut chance, voters) = (Chance::new(line.rng_seed), line.nodes.min(3));
    figures::note(format!("seed {}", chance.rng_seed()));
    let mut group = Group::new(Plan { durable: line.disk, ..Plan::default() })?;
    on_cluster(&mut group, [line.nodes, voters], async |group| {
        let writers =
            Writers::moving(Style::Planned, line.writers, &group.endpoints(), &mut chance);
        let round = play(group, writers, Timing::seconds(1.0, 1.0), async |group| {
            for slot in group.slots() {
                let begun = Instant::now();
                group.leave(&[slot]).await?;
                group.start(&[slot]).await?;
                group.settle(voters, SETTLE_DEADLINE).await?;
                figures::note(format!("n{slot} was replaced in {}", text(begun.elapsed())));
                sleep(Duration::from_millis(500)).await;
            }
            Ok(group.slots())
        });
        let round = round.await?;
        figures::figure(format!("rolling restart: {round}"));
        figures::spread("write delay in a rolling restart", round.waits());
        round.has_no_errors()?;
        round.waits_at_most(Duration::from_millis(line.delay_max))
    })
    .await
}
