//! Pauses the engine's timers while the leader is healthy, and sends idle heartbeats.
//!
//! The engine's timers are off while a leader is heard. A healthy leader then sends fewer
//! heartbeats than its engine would, and fewer still while it is not short of CPU time: a quarter
//! as many with the default settings. A follower that wakes from a stall starts no election before
//! this task has judged its load, so an overloaded follower can delay its election. The price is
//! that a stall of an idle leader can cause an election three heartbeats sooner.
//!
//! A leader without a quorum pauses its heartbeats from time to time, so that its followers can
//! vote; see `is_quiet`. It still sends entries, and those that get through delay the election.
//!
//! Invariant: the timers resume after one missed heartbeat, long before a follower may start an
//! election.

use std::future::pending;
use std::sync::Arc;
use std::time::Duration;

use openraft::async_runtime::watch::WatchReceiver;
use quorate_base::time::{beat, timeouts};
use tokio::time::Instant;

use super::shared::Observers;
use crate::config::Timing;
use crate::replica::elections::{self, Hold};

/// Returns the heartbeat interval used while a majority replies in time.
pub(super) fn period(timing: &Timing) -> Duration {
    // A follower counts its leader as alive for `election_max`, which must cover a lost heartbeat.
    // Longer intervals gain little, and other modules expect an answer within a second.
    let check = check_period(timing);
    let may_double = check * 4 <= timing.election_max && check * 2 <= timeouts::REST_INTERVAL;
    if may_double { check * 2 } else { check }
}

/// Returns how often a leader looks at the replies. If it is late, it also sends heartbeats so often.
pub(super) fn check_period(timing: &Timing) -> Duration {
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

/// Waits for the check between two heartbeats. A node that may rest skips it, but a leader only if a
/// majority has answered by then.
async fn next_check(shared: &Observers, may_rest: bool, unanswered_since: Option<Instant>) {
    let rest = async {
        if let Some(sent_at) = unanswered_since {
            let mut metrics = shared.replica.raft().metrics();
            while sent_at.elapsed() < shared.freshness().0 {
                metrics.changed().await.ok()?;
            }
        }
        Some(())
    };
    tokio::select! {
        biased;
        Some(()) = rest, if may_rest => pending().await,
        () = beat::next(check_period(&shared.replica.timing())) => {}
    }
}

/// Toggles the engine's timers and triggers heartbeats, until the node is dropped.
pub async fn run(shared: Arc<Observers>) {
    let mut beats = shared.replica.ticker(period);
    let mut leader_since: Option<Instant> = None;
    // When the leader sent the first heartbeat that a majority has not answered.
    let mut unanswered_since: Option<Instant> = None;
    let mut may_rest = false;
    loop {
        let is_beat = tokio::select! {
            biased;
            () = beats.tick() => true,
            () = next_check(&shared, may_rest, unanswered_since) => false,
        };
        let timing = shared.replica.timing();
        let (period, check_period) = (period(&timing), check_period(&timing));
        let is_leader = shared.replica.is_leader();
        let age = shared.freshness().0;
        unanswered_since = unanswered_since.filter(|at| is_leader && at.elapsed() < age);
        // Observers learn of heartbeats late, and have no election timer to resume.
        let is_missed = (is_leader || shared.replica.votes()) && age > period + check_period / 2;
        let raft = shared.replica.raft();
        // An overloaded follower delays its election: heartbeats may be unread in its socket.
        let timeout = timing.election_max;
        let is_patient =
            !is_leader && shared.contact.silence() + timeout < shared.replica.stretched(timeout);
        // The many observers of a large fleet must not all get busy when the leader is late.
        let replica = &shared.replica;
        let is_bystander = !is_leader
            && replica.pace() > 1
            && replica.membership().get_node(&replica.node).is_none();
        let is_timed = !is_patient && !is_bystander && (is_missed || !shared.has_live_leader());
        leader_since = is_leader.then(|| leader_since.unwrap_or_else(Instant::now));
        let is_late = is_leader && replica.links.transport.load().pressure() > 0;
        may_rest = !is_late && !is_missed && shared.has_live_leader();
        // The leader's own pause between two heartbeats is not the followers' silence.
        let silence = unanswered_since.map_or(Duration::ZERO, |at| at.elapsed()) + check_period;
        let is_quiet = leader_since
            .is_some_and(|since| is_quiet(&timing, age.min(silence).min(since.elapsed())));
        let is_due = is_beat || is_late || is_missed || unanswered_since.is_some();
        // The tick is only the leader's timer for heartbeats. Each use of its switch wakes the engine.
        let needs_tick = is_timed && !is_quiet;
        if raft.runtime_config().is_tick_enabled() != needs_tick {
            raft.runtime_config().tick(needs_tick);
        }
        // A leader stands for election only when its leadership transfer has failed.
        elections::hold(&raft, Hold::Leader, !is_leader && !is_timed);
        // `tasks::failed` reports a stopped engine.
        if is_leader && !is_quiet && is_due {
            unanswered_since.get_or_insert_with(Instant::now);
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
    fn two_idle_heartbeats_fit_into_the_longest_election_timeout() {
        let millis = Duration::from_millis;
        for (times, expected) in [
            ([50, 200, 400], [100, 200]),
            ([50, 200, 300], [100, 100]),
            ([50, 150, 400], [75, 150]),
            ([200, 400, 600], [200, 200]),
            ([300, 1_500, 3_000], [600, 600]),
            ([5, 200, 400], [10, 20]),
        ] {
            let [heartbeat, election_min, election_max] = times.map(millis);
            let timing = Timing { heartbeat, election_min, election_max, ..Timing::default() };
            assert_eq!([check_period(&timing), period(&timing)], expected.map(millis));
        }
    }
}
