//! Pauses the engine's timers while the leader is healthy, and sends idle heartbeats.
//!
//! A healthy leader sends fewer heartbeats than its engine would. A follower that wakes from a stall
//! starts no election before this task has judged its load. Invariant: the timers resume after one
//! missed heartbeat, long before a follower may start an election.

use std::sync::Arc;
use std::time::Duration;

use super::shared::Observers;
use crate::consensus::config::Timing;
use crate::consensus::replica::elections::{self, Hold};

/// Returns the heartbeat interval used while a majority replies in time.
pub(super) fn period(timing: &Timing) -> Duration {
    timing.heartbeat.saturating_mul(2).min(timing.election_min / 2).max(timing.heartbeat)
}

/// Toggles the engine's timers and triggers heartbeats, until the node is dropped.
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
        let is_timed = !is_patient && !is_bystander && (is_missed || !shared.has_live_leader());
        // The tick is only the leader's timer for heartbeats. Each use of its switch wakes the engine.
        if raft.runtime_config().is_tick_enabled() != is_timed {
            raft.runtime_config().tick(is_timed);
        }
        // A leader stands for election only when its leadership transfer has failed.
        elections::hold(&raft, Hold::Leader, !is_leader && !is_timed);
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
