//! Starts, stops and kills nodes while the rounds run.
//!
//! Voter kills are spaced so that each is replaced before the next: this tests messages, not the
//! loss of a majority.

use std::time::Duration;

use tokio::time::{Instant, sleep};

use crate::harness::failure::{Failure, Outcome};
use crate::harness::figures;
use crate::harness::process::Cluster;
use crate::harness::rng::Rng;

/// Makes the cluster replace dead voters quickly.
pub(super) const CONFIG: &str = "[cluster]\nvoter_replace_after = \"3s\"\n";
const EVENT_INTERVAL: (Duration, Duration) =
    (Duration::from_millis(700), Duration::from_millis(2_500));
const VOTER_KILL_INTERVAL: Duration = Duration::from_secs(9);
/// Time within which at least one join and one kill must happen.
const COVERAGE_TIMEOUT: Duration = Duration::from_secs(60);
/// How far the fleet may deviate from its initial size.
const SIZE_SLACK: usize = 2;

#[derive(Debug, Default)]
pub(super) struct FleetEvents {
    pub(super) joins: usize,
    pub(super) leaves: usize,
    pub(super) kills: usize,
}

impl FleetEvents {
    const fn has_join_and_kill(&self) -> bool {
        self.joins > 0 && self.kills > 0
    }

    fn coverage_failure(&self) -> Failure {
        let Self { joins, kills, .. } = self;
        let seconds = COVERAGE_TIMEOUT.as_secs();
        Failure::new(format!("{joins} joined and {kills} were killed in {seconds} s"))
    }
}

/// Varies the fleet around `nodes` until `is_done`, and at least until one interval after the first
/// join and kill.
///
/// # Errors
/// Fails if no join and kill happen in time, or a node misbehaves.
pub(super) async fn run(
    cluster: &mut Cluster,
    nodes: usize,
    is_done: impl Fn() -> bool,
    mut rng: Rng,
) -> Outcome<FleetEvents> {
    let mut events = FleetEvents::default();
    let start = Instant::now();
    let mut next_voter = Instant::now() + VOTER_KILL_INTERVAL / 3;
    loop {
        sleep(rng.between(EVENT_INTERVAL.0, EVENT_INTERVAL.1)).await;
        cluster.ensure_running()?;
        if events.has_join_and_kill() && is_done() {
            return Ok(events);
        }
        if !events.has_join_and_kill() && start.elapsed() > COVERAGE_TIMEOUT {
            return Err(events.coverage_failure());
        }
        let live = cluster.slots().len();
        let view = cluster.view().await;
        let voters: Vec<String> =
            view.leader().map(|leader| leader.voters.clone()).unwrap_or_default();
        let open = cluster.open();
        let non_voting: Vec<usize> =
            open.iter().filter(|node| !voters.contains(&node.id)).map(|node| node.slot).collect();
        let voting: Vec<usize> =
            open.iter().map(|node| node.slot).filter(|slot| !non_voting.contains(slot)).collect();
        let is_voter_due = Instant::now() > next_voter && live > 3 && voters.len() == 3;
        // Force a join and then a kill before choosing randomly, so that short runs cover both.
        let wants_growth = live <= nodes.saturating_sub(SIZE_SLACK) || rng.below(2) == 0;
        let grow = live < nodes + SIZE_SLACK
            && if events.has_join_and_kill() { wants_growth } else { events.joins == 0 };
        let text = if grow {
            // Sometimes start two at once, which must also discover each other.
            let count = 1 + usize::from(rng.below(3) == 0);
            let slots = cluster.new_slots(count);
            cluster.start_nodes(&slots).await?;
            events.joins += count;
            format!("started {slots:?}")
        } else if live <= 3 {
            continue;
        } else {
            let candidates = if is_voter_due { voting } else { non_voting };
            let Some(slot) = rng.pick(&candidates) else { continue };
            if is_voter_due {
                next_voter = Instant::now() + VOTER_KILL_INTERVAL;
            }
            let role = if is_voter_due { " (a voter)" } else { "" };
            if events.kills == 0 || rng.below(3) > 0 {
                cluster.kill(slot).await?;
                events.kills += 1;
                format!("killed n{slot}{role}")
            } else {
                cluster.leave(&[slot]).await?;
                events.leaves += 1;
                format!("n{slot} left{role}")
            }
        };
        figures::note(format!(
            "{:6.1} s  {:2} live  {text}",
            start.elapsed().as_secs_f64(),
            cluster.slots().len()
        ));
    }
}
