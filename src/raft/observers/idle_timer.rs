//! Pauses the engine's timers while the leader is healthy, and sends idle heartbeats.
//!
//! A healthy leader sends fewer heartbeats than its engine would. A follower that wakes from a stall
//! starts no election before this task has judged its load. A leader without a quorum pauses its
//! heartbeats from time to time. Invariant: the timers resume after one missed heartbeat, long before
//! a follower may start an election.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::Instant;

use super::shared::Observers;
use crate::raft::config::Timing;
use crate::raft::replica::elections::{self, Hold};

/// Returns the heartbeat interval used while a majority replies in time.
pub(super) fn period(timing: &Timing) -> Duration {
    timing.heartbeat.saturating_mul(2).min(timing.election_min / 2).max(timing.heartbeat)
}

/// Returns `true` if a leader that has had no quorum for `age` must send no heartbeat.
///
/// A follower that hears its leader refuses to vote, so a leader that reaches only a minority could
/// prevent every election. It therefore alternates between silence and heartbeats. The engine can do
/// that too, but would also hold back entries, and start each snapshot in transit again.
fn is_quiet(timing: &Timing, age: Duration) -> bool {
    // Long enough for a follower's promise to expire, and for an election.
    let phase = timing.election_max.saturating_mul(3).as_nanos().max(1);
    age.checked_sub(timing.election_max).is_some_and(|it| (it.as_nanos() / phase).is_multiple_of(2))
}

/// Toggles the engine's timers and triggers heartbeats, until the node is dropped.
pub(crate) async fn run(shared: Arc<Observers>) {
    let mut beats = shared.replica.ticker(period);
    let mut leader_since = None;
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
        leader_since = is_leader.then(|| leader_since.unwrap_or_else(Instant::now));
        let is_quiet = leader_since.is_some_and(|since| {
            is_quiet(&replica.timing(), shared.freshness().0.min(since.elapsed()))
        });
        // The tick is only the leader's timer for heartbeats. Each use of its switch wakes the engine.
        let needs_tick = is_timed && !is_quiet;
        if raft.runtime_config().is_tick_enabled() != needs_tick {
            raft.runtime_config().tick(needs_tick);
        }
        // A leader stands for election only when its leadership transfer has failed.
        elections::hold(&raft, Hold::Leader, !is_leader && !is_timed);
        // `tasks::failed` reports a stopped engine.
        if is_leader && !is_quiet {
            let _stopped = raft.trigger().heartbeat().await;
        } else if !is_leader && is_timed {
            // The engine forgets an election that became due during a very short hold.
            let _stopped = raft.trigger().tick().await;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_leader_without_a_quorum_alternates_between_silence_and_heartbeats() {
        let millis = Duration::from_millis;
        let timing = Timing { election_max: millis(400), ..Timing::default() };
        let quiet =
            [0, 399, 400, 1_599, 1_600, 2_799, 2_800].map(|it| is_quiet(&timing, millis(it)));
        assert_eq!(quiet, [false, false, true, true, false, false, true]);
    }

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
