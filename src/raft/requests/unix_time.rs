//! The leader's task that corrects the replicated Unix time, which absolute deadlines follow.
//!
//! The leader trusts its wall clock while it is close to the time in the log. Otherwise it asks the
//! voters for theirs, so that a clock that is hours off expires no key early. Invariant: a change
//! of the wall clock is logged before any entry stamped after that change.
//!
//! The leader compares the two times at each batch, at each read, and every `POLL_INTERVAL`. It
//! ignores a difference of up to 5 ms, and corrects one of up to 1 s by itself. For a larger one,
//! it logs the time that most voters have, and refuses writes until a majority has told it, each
//! within a second. So absolute deadlines assume that most voters have the right time.
//!
//! If Unix time is set forward, the keys whose absolute deadline it passes expire at once, as in
//! Redis. If it is set back, no expired key returns.

use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt;
use futures_util::future::join_all;
use quorate_base::ids::NodeId;
use quorate_base::time::{DRIFT_TOLERANCE, Timestamp, UnixOffset, beat, timeouts};
use quorate_data::command::Action;
use tokio::time::{Instant, timeout};

use super::shared::Requests;
use crate::replica::cluster_time::{CLOCK_TOLERANCE, Drift};
use crate::replica::wire::{Answer, Call};

/// Interval at which an idle leader checks its wall clock.
const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// Ask the voters periodically even if the clock matches the log, since both may be wrong.
const POLLS_PER_SURVEY: u32 = 50;
/// Timeout for a voter's reply, on top of the round-trip time.
const CALL_TIMEOUT: Duration = Duration::from_millis(200);
/// A slower reply says too little about a voter's clock. After a failed survey, the next one waits
/// this long, because voters that are slow enough to miss the first can still commit.
const ROUND_TRIP_MAX: Duration = CLOCK_TOLERANCE;
/// A leader repeats a failed survey at each poll, so an older failure belongs to an earlier jump.
const FAILURE_AGE_MAX: Duration = timeouts::SILENCE_TIMEOUT;
/// How long a caller waits for the time update to be applied.
const PROPOSE_TIMEOUT: Duration = Duration::from_millis(500);

/// Checks the wall clock while this node leads, until the node is dropped.
pub async fn run(shared: Arc<Requests>) {
    let mut count = 0u32;
    loop {
        // A leader also checks its clock before each write.
        beat::next(if count > 0 { POLL_INTERVAL } else { timeouts::REVIEW_INTERVAL }).await;
        if !shared.replica.is_leader() {
            count = 0;
            continue;
        }
        count = count.wrapping_add(1);
        if count.is_multiple_of(POLLS_PER_SURVEY) {
            shared.compare_clocks().await;
        } else {
            shared.sync_unix_time().await;
        }
    }
}

/// Returns the offset that most clocks agree on. `logged` has half a vote; `local` wins ties.
///
/// The silent ones among the `voters` may be those that are right. So the result is not ahead of
/// both the log and the latest time that a majority of all voters has reached.
fn majority_offset(
    local: UnixOffset,
    logged: Option<UnixOffset>,
    others: &[UnixOffset],
    voters: usize,
) -> UnixOffset {
    let agree = |one: UnixOffset, other: UnixOffset| one.distance(other) <= CLOCK_TOLERANCE;
    let weight = |one: UnixOffset| {
        let clocks = std::iter::once(&local).chain(others).filter(|other| agree(one, **other));
        clocks
            .count()
            .saturating_mul(2)
            .saturating_add(usize::from(logged.is_some_and(|logged| agree(one, logged))))
    };
    let mut best = (local, weight(local));
    for one in logged.into_iter().chain(others.iter().copied()) {
        if weight(one) > best.1 {
            best = (one, weight(one));
        }
    }
    let clocks = std::iter::once(&local).chain(others).copied();
    let is_reached = |one: &UnixOffset| clocks.clone().filter(|it| it >= one).count() > voters / 2;
    let ceiling = clocks.clone().filter(is_reached).max().max(logged);
    ceiling.filter(|it| *it < best.0 && !agree(*it, best.0)).unwrap_or(best.0)
}

impl Requests {
    /// On the leader, logs a new Unix time offset if the wall clock has changed. Cheap otherwise.
    /// Returns `false` if the time is in doubt, because too few voters have told theirs.
    pub async fn sync_unix_time(&self) -> bool {
        if self.replica.state.time.drift() == Drift::None || !self.replica.is_leader() {
            return true;
        }
        // Concurrent callers wait here, so they share one update and are stamped after it.
        let asked_at = Instant::now();
        let mut failed_at = self.replica.state.time.update_lock.lock().await;
        match self.replica.state.time.drift() {
            Drift::None => {}
            Drift::Small(offset) => self.propose_unix_time(offset).boxed().await,
            Drift::Large(_) if failed_at.is_some_and(|at| at > asked_at) => return false,
            Drift::Large(local) => {
                let is_retry = failed_at.is_some_and(|at| at.elapsed() < FAILURE_AGE_MAX);
                let patience = if is_retry { ROUND_TRIP_MAX } else { CALL_TIMEOUT };
                let is_agreed = self.agree_on_unix_time(local, patience).boxed().await;
                if !is_agreed && !is_retry {
                    tracing::warn!(
                        "this leader's wall clock has jumped, so it refuses writes until most voters tell their time"
                    );
                }
                *failed_at = (!is_agreed).then(Instant::now);
                return is_agreed;
            }
        }
        true
    }

    async fn compare_clocks(&self) {
        let _guard = self.replica.state.time.update_lock.lock().await;
        if let Some(local) = self.replica.state.time.wall_offset() {
            self.agree_on_unix_time(local, CALL_TIMEOUT).await;
        }
    }

    /// Returns `false`, and keeps the time in the log, unless a majority of the voters tells theirs.
    async fn agree_on_unix_time(&self, local: UnixOffset, patience: Duration) -> bool {
        let others = self.clocks_of_voters(patience).await;
        let logged = self.replica.state.with(quorate_data::keyspace::Keyspace::offset);
        let voters = self.replica.voters().len();
        if logged.is_some() && others.len() < voters / 2 {
            return false;
        }
        let agreed = majority_offset(local, logged, &others, voters);
        if self.replica.state.time.record_skew(local, agreed) {
            let off = local.distance(agreed);
            tracing::warn!(
                ?off,
                "how far the wall clock of this leader is from that of most voters"
            );
        }
        if logged.is_none_or(|logged| logged.distance(agreed) > DRIFT_TOLERANCE) {
            self.propose_unix_time(agreed).await;
        }
        true
    }

    async fn propose_unix_time(&self, offset: UnixOffset) {
        tracing::debug!(offset = offset.as_millis(), "telling the log of Unix time");
        // Times out without a majority. The next check retries.
        let _late = timeout(PROPOSE_TIMEOUT, self.propose(Action::SetUnixTime { offset })).await;
    }

    /// Returns the wall clock offsets of the other voters that reply.
    async fn clocks_of_voters(&self, patience: Duration) -> Vec<UnixOffset> {
        let others = self.replica.voters().into_iter().filter(|id| *id != self.replica.node);
        join_all(others.map(|id| self.clock_of(id, patience))).await.into_iter().flatten().collect()
    }

    async fn clock_of(&self, voter: NodeId, patience: Duration) -> Option<UnixOffset> {
        let peer = self.replica.links.peer(voter, &self.observers.placement_of(voter)?);
        let sent_at = self.replica.state.time.now();
        let links = &self.replica.links;
        let limit = self.replica.stretched(patience) + links.peers.round_trip(voter);
        let reply = links.call(&peer, &Call::Clock, limit.min(ROUND_TRIP_MAX)).await.ok()?;
        let Answer::Clock { unix } = reply else { return None };
        offset_of_reply(unix, sent_at, self.replica.state.time.now())
    }
}

/// Returns the offset of a voter's clock, which it has read at some time during a call. The result
/// is off by at most half of [`CLOCK_TOLERANCE`].
fn offset_of_reply(unix: Timestamp, sent: Timestamp, received: Timestamp) -> Option<UnixOffset> {
    let round_trip = received.since(sent);
    let halfway = sent.saturating_add(round_trip / 2);
    (round_trip <= ROUND_TRIP_MAX).then(|| UnixOffset::between(unix, halfway))
}

#[cfg(test)]
mod tests {
    use super::*;

    const HOUR: i64 = 3_600_000;

    #[track_caller]
    fn check(local: i64, logged: Option<i64>, others: &[i64], expected: i64) {
        let others: Vec<_> = others.iter().copied().map(UnixOffset::from_millis).collect();
        let logged = logged.map(UnixOffset::from_millis);
        let actual =
            majority_offset(UnixOffset::from_millis(local), logged, &others, others.len() + 1);
        assert_eq!(actual, UnixOffset::from_millis(expected));
    }

    #[test]
    fn a_sole_voter_trusts_its_clock() {
        check(HOUR, None, &[], HOUR);
        check(HOUR, Some(0), &[], HOUR);
    }

    #[test]
    fn a_leader_that_is_hours_off_yields_to_the_others() {
        check(8 * HOUR, Some(0), &[3, -4], 0);
        check(8 * HOUR, Some(0), &[3], 0);
        check(8 * HOUR, Some(8 * HOUR), &[3, -4], 3);
        check(8 * HOUR, None, &[3, -4], 3);
    }

    #[test]
    fn a_slow_reply_of_a_right_clock_never_lets_a_wrong_leader_win() {
        let [right, wrong] = [0, HOUR].map(UnixOffset::from_millis);
        let mut counted = 0;
        for round_trip in (0..16_000).step_by(100) {
            for read_at in [0, round_trip] {
                let [unix, sent, received] = [read_at, 0, round_trip].map(Timestamp::from_millis);
                let Some(voter) = offset_of_reply(unix, sent, received) else { continue };
                assert_eq!(
                    majority_offset(wrong, Some(right), &[voter], 3),
                    right,
                    "{round_trip} ms"
                );
                counted += 1;
            }
        }
        assert_eq!(counted, 22, "a reply within a second counts");
    }

    #[test]
    fn a_minority_never_sets_the_time_forward_whoever_answers() {
        let times = [0, 1_150, HOUR, 2 * HOUR].map(UnixOffset::from_millis);
        let [right, nearly_right, ..] = times;
        // Three of five voters are right, so at least one of any three is.
        for local in times {
            for second in times {
                for third in [right, nearly_right] {
                    for logged in [0, -24 * HOUR].map(UnixOffset::from_millis) {
                        let agreed = majority_offset(local, Some(logged), &[second, third], 5);
                        assert!((right..=nearly_right).contains(&agreed), "{local:?} {second:?}");
                    }
                }
            }
        }
    }

    #[test]
    fn a_correction_that_all_machines_make_counts_at_once() {
        check(-HOUR, Some(0), &[4 - HOUR, 2 - HOUR], -HOUR);
        check(-HOUR, Some(0), &[4 - HOUR, 0], -HOUR);
        check(-HOUR, Some(0), &[4 - HOUR], -HOUR);
    }

    #[test]
    fn the_log_breaks_a_tie_between_two_clocks() {
        check(HOUR, Some(HOUR), &[0], HOUR);
        check(HOUR, Some(0), &[0], 0);
        check(HOUR, Some(5 * HOUR), &[0], HOUR);
    }
}
