//! The runner shared by the scenarios that write, disturb the cluster and read back.
//!
//! A round passes only if every surviving node accepts writes again and has all acknowledged ones.
//! Each scenario adds its own checks.

mod deploys;
pub mod failover;
pub mod fleet;
mod gap_stats;
pub mod leaves;
pub mod rolling;
pub mod survivor;
mod voters;

use std::fmt;
use std::time::Duration;

use tokio::time::{Instant, sleep};

use crate::harness::failure::{Failure, Outcome, ensure};
use crate::harness::figures::text;
use crate::harness::load::{self, Record, Writers};
use crate::harness::process::{Group, Plan, wait_for};

/// Timeout for a cluster to reach its target number of voters.
const SETTLE_TIMEOUT: Duration = Duration::from_secs(60);
const IDS_PER_ROUND: usize = 10_000;

#[derive(Debug, Clone, Copy)]
struct Timing {
    /// How long the load runs before the disturbance.
    before: Duration,
    /// How long the load runs after all nodes accept writes again.
    after: Duration,
    /// Writes acknowledged within this time before the disturbance may be lost.
    loss_window: Option<Duration>,
}

impl Timing {
    fn seconds(before: f64, after: f64) -> Self {
        let [before, after] = [before, after].map(Duration::from_secs_f64);
        Self { before, after, loss_window: None }
    }
}

/// The result of one round.
#[derive(Debug)]
pub struct Round {
    /// The record of each writer.
    pub records: Vec<Record>,
    /// The nodes that were disturbed.
    victims: Vec<usize>,
    /// The longest gap between acknowledged writes on an undisturbed node, from the disturbance on.
    gap: Option<Duration>,
    /// Number of writes lost within the loss window.
    lost: usize,
    /// When the load ended.
    ended: Instant,
}

impl Round {
    fn gap(&self) -> Outcome<Duration> {
        self.gap.ok_or_else(|| Failure::new("a node acknowledged no write around the fault"))
    }

    /// Returns how long each writer waited from one acknowledged write to the next, or to the end.
    fn waits(&self) -> Vec<Duration> {
        let waits_of = |record: &Record| {
            let next = record.times.iter().skip(1).chain([&self.ended]);
            record.times.iter().zip(next).map(|(from, to)| *to - *from).collect::<Vec<_>>()
        };
        self.records.iter().flat_map(waits_of).collect()
    }

    /// Fails if a writer got an error, or no reply in time.
    fn check_no_errors(&self) -> Outcome {
        let first = self.records.iter().find_map(|record| record.error.as_ref());
        first.map_or(Ok(()), |error| Err(Failure::new(format!("a write failed: {error}"))))
    }

    /// Fails if a writer waited longer than `limit`.
    fn check_max_wait(&self, limit: Duration) -> Outcome {
        let longest = self.waits().into_iter().max().unwrap_or_default();
        ensure(longest <= limit, || format!("a client waited {longest:?}; the limit is {limit:?}"))
    }
}

impl fmt::Display for Round {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if let Some(gap) = self.gap {
            write!(f, "nodes {:?} hit, write gap {}, ", self.victims, text(gap))?;
        }
        write!(f, "{}, {} lost", load::summary(&self.records), self.lost)
    }
}

/// Starts a cluster in slots `1..=nodes` and runs `rounds` on it. Keeps the logs on failure.
async fn on_cluster<T>(
    group: &mut Group,
    [nodes, voters]: [usize; 2],
    rounds: impl AsyncFnOnce(&mut Group) -> Outcome<T>,
) -> Outcome<T> {
    let run = async {
        group.start(&(1..=nodes).collect::<Vec<_>>()).await?;
        group.settle(voters, SETTLE_TIMEOUT).await?;
        wait_for("every node to know the voters", SETTLE_TIMEOUT, || async {
            let view = group.view().await;
            let informed = view.statuses.iter().filter(|node| node.voters.len() == voters);
            ensure(informed.count() == nodes, || format!("{view:?}"))
        })
        .await?;
        rounds(group).await
    };
    let outcome = run.await;
    group.with_logs(outcome)
}

/// Prepares nodes on loopback with this configuration.
fn group(config: &str) -> Outcome<Group> {
    Group::new(Plan { config: config.to_owned(), ..Plan::default() })
}

/// Runs one round under load. `disturb` returns the nodes whose write gaps are ignored.
async fn run_round(
    group: &mut Group,
    writers: Writers,
    timing: Timing,
    disturb: impl AsyncFnOnce(&mut Group) -> Outcome<Vec<usize>>,
) -> Outcome<Round> {
    writers.wait_until_served().await?;
    sleep(timing.before).await;
    let start = Instant::now();
    let victims = disturb(group).await?;
    load::recover(&group.open()).await?;
    sleep(timing.after).await;
    let ended = Instant::now();
    let records = writers.finish().await;
    group.ensure_running()?;
    let window = timing.loss_window.map(|window| start - window..start);
    let lost = load::check(&group.open(), &records, window).await?;
    let others = group.slots().into_iter().filter(|slot| !victims.contains(slot));
    let gaps: Option<Vec<Duration>> = others.map(|slot| load::gap(&records, slot, start)).collect();
    let gap = gaps.and_then(|gaps| gaps.into_iter().max());
    Ok(Round { records, victims, gap, lost, ended })
}

/// Returns `true` if the node in `slot` acknowledged a write during `time`.
fn acked_during(round: &Round, slot: usize, time: &std::ops::Range<Instant>) -> bool {
    let records = round.records.iter().filter(|record| record.slot == slot);
    records.flat_map(|record| &record.times).any(|at| time.contains(at))
}
