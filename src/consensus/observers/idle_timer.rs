//! Pauses the engine's timer while the leader is healthy, and sends idle heartbeats.
//!
//! openraft checks its timers five times per heartbeat interval, which would be most of an idle
//! node's work. Invariant: the timer resumes after one missed heartbeat, long before a follower may
//! start an election.

use std::sync::Arc;
use std::time::Duration;

use super::shared::Observers;
use crate::consensus::config::Timing;

/// Returns the heartbeat interval used while a majority replies in time.
pub(super) fn period(timing: &Timing) -> Duration {
    timing.heartbeat.saturating_mul(2).min(timing.election_min / 2).max(timing.heartbeat)
}

/// Toggles the engine's timer and triggers heartbeats, until the node is dropped.
pub(crate) async fn run(shared: Arc<Observers>) {
    let mut beats = shared.replica.ticker(period);
    loop {
        beats.tick().await;
        let period = period(&shared.replica.timing());
        let is_leader = shared.replica.is_leader();
        // Observers learn of heartbeats late, and have no election timer to resume.
        let is_missed =
            (is_leader || shared.replica.votes()) && shared.freshness().0 > period * 3 / 2;
        let raft = shared.replica.raft();
        // An overloaded follower delays its election: heartbeats may be unread in its socket.
        let timeout = shared.replica.timing().election_max;
        let is_patient =
            !is_leader && shared.contact.silence() + timeout < shared.replica.stretched(timeout);
        // The many observers of a large fleet must not all get busy when the leader is late.
        let replica = &shared.replica;
        let is_bystander = !is_leader
            && replica.pace() > 1
            && replica.membership().get_node(&replica.node).is_none();
        raft.runtime_config()
            .tick(!is_patient && !is_bystander && (is_missed || !shared.has_live_leader()));
        if is_leader {
            // `tasks::failed` reports a stopped engine.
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
            let heartbeat = millis(heartbeat);
            let election_min = millis(election);
            let timing = Timing { heartbeat, election_min, ..Timing::default() };
            assert_eq!(period(&timing), millis(expected));
        }
    }
}
