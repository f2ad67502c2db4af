//! Pauses the engine's timer while a leader is heard, and sends the heartbeats of an idle cluster.
//!
//! openraft checks its timers five times per heartbeat interval, which would be most of an idle
//! node's work. Invariant: the timer resumes after one missed heartbeat, long before a follower may
//! start an election.

use std::sync::Arc;
use std::time::Duration;

use super::shared::Observers;
use crate::consensus::config::Timing;

/// The time between two heartbeats while a majority answers each.
pub(super) fn period(timing: &Timing) -> Duration {
    timing.heartbeat.saturating_mul(2).min(timing.election_min / 2).max(timing.heartbeat)
}

/// Runs until the node is dropped.
pub(crate) async fn run(shared: Arc<Observers>) {
    let mut beats = shared.replica.ticker(period);
    loop {
        beats.tick().await;
        let period = period(&shared.replica.timing());
        let is_leader = shared.replica.is_leader();
        // An observer hears of beats late, and has no timer that could be due.
        let is_missed =
            (is_leader || shared.replica.votes()) && shared.freshness().0 > period * 3 / 2;
        let raft = shared.replica.raft();
        raft.runtime_config().tick(is_missed || !shared.has_live_leader());
        if is_leader {
            // A stopped engine is reported where it stops.
            let _stopped = raft.trigger().heartbeat().await;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn two_idle_heartbeats_fit_into_the_shortest_election_timeout() {
        let millis = Duration::from_millis;
        for (heartbeat, election, expected) in
            [(50, 200, 100), (50, 150, 75), (50, 100, 50), (5, 200, 10)]
        {
            let (heartbeat, election_min) = (millis(heartbeat), millis(election));
            let timing = Timing { heartbeat, election_min, ..Timing::default() };
            assert_eq!(period(&timing), millis(expected));
        }
    }
}
