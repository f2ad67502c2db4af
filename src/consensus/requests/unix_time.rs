//! The leader's task that corrects the replicated Unix time, which absolute deadlines follow.
//!
//! The leader's wall clock counts while it is close to the time in the log. Otherwise the leader
//! asks the voters for theirs, so that a leader whose clock is hours off expires no key early.
//! Invariant: an entry stamped after a wall clock was set comes after the entry that reports the
//! change.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use tokio::time::timeout;

use super::shared::Requests;
use crate::command::Action;
use crate::consensus::replica::cluster_time::{AGREED, News};
use crate::consensus::replica::wire::{Answer, Call};
use crate::ids::NodeId;
use crate::time::{UNNOTICED, UnixOffset, beat};

/// How often a leader looks at its wall clock when nothing is asked of it.
const LOOK: Duration = Duration::from_millis(100);
/// After how many looks it asks the voters though its clock agrees with the log: both may be wrong.
const LOOKS_PER_QUESTION: u32 = 100;
/// How long a voter may take to tell its time.
const ANSWER_MAX: Duration = Duration::from_millis(200);
/// How long the entry may take before the caller goes on without it.
const ENTRY_MAX: Duration = Duration::from_millis(500);

/// The task that looks at the clock while this node leads. Runs until the node is dropped.
pub(crate) async fn run(shared: Arc<Requests>) {
    let mut looks = beat::every(LOOK);
    let mut count = 0u32;
    loop {
        looks.tick().await;
        if !shared.replica.is_leader() {
            count = 0;
            continue;
        }
        count = count.wrapping_add(1);
        if count.is_multiple_of(LOOKS_PER_QUESTION) {
            shared.compare_clocks().await;
        } else {
            shared.settle_unix_time().await;
        }
    }
}

/// Chooses among what wall clocks say: that which most agree with. What the log says counts as half a clock, and the leader's is
/// taken before the others' where as many agree.
fn chosen(own: UnixOffset, held: Option<UnixOffset>, others: &[UnixOffset]) -> UnixOffset {
    let agree = |one: UnixOffset, other: UnixOffset| one.distance(other) <= AGREED;
    let weight = |one: UnixOffset| {
        let clocks = std::iter::once(&own).chain(others).filter(|other| agree(one, **other));
        clocks
            .count()
            .saturating_mul(2)
            .saturating_add(usize::from(held.is_some_and(|held| agree(one, held))))
    };
    let mut best = (own, weight(own));
    for one in held.into_iter().chain(others.iter().copied()) {
        if weight(one) > best.1 {
            best = (one, weight(one));
        }
    }
    best.0
}

impl Requests {
    /// Sees to it that the log has Unix time as the wall clock has it now, if this node leads. Costs a look at the clocks, and
    /// an entry when one was set.
    pub(crate) async fn settle_unix_time(&self) {
        if self.replica.state.time.news() == News::None || !self.replica.is_leader() {
            return;
        }
        // One for all who see it, so that whatever waits here is stamped behind the entry.
        let _turn = self.replica.state.time.turn.lock().await;
        match self.replica.state.time.news() {
            News::None => {}
            News::Moved(offset) => self.tell_unix_time(offset).await,
            News::Doubtful(own) => self.agree_on_unix_time(own).await,
        }
    }

    /// Asks the voters whether this leader's wall clock is right.
    async fn compare_clocks(&self) {
        let _turn = self.replica.state.time.turn.lock().await;
        if let Some(own) = self.replica.state.time.measured() {
            self.agree_on_unix_time(own).await;
        }
    }

    async fn agree_on_unix_time(&self, own: UnixOffset) {
        let others = self.clocks_of_voters().await;
        let held = self.replica.state.with(crate::keyspace::Keyspace::offset);
        let agreed = chosen(own, held, &others);
        if self.replica.state.time.agree(own, agreed) {
            let off = own.distance(agreed);
            tracing::warn!(
                ?off,
                "how far the wall clock of this leader is from that of most voters"
            );
        }
        if held.is_none_or(|held| held.distance(agreed) > UNNOTICED) {
            self.tell_unix_time(agreed).await;
        }
    }

    async fn tell_unix_time(&self, offset: UnixOffset) {
        tracing::debug!(offset = offset.as_millis(), "telling the log of Unix time");
        // Without a majority there is none; the next look tries again.
        let _late = timeout(ENTRY_MAX, self.propose(Action::SetUnixTime { offset })).await;
    }

    /// What the wall clocks of the other voters say against the cluster's time, as far as they answer.
    async fn clocks_of_voters(&self) -> Vec<UnixOffset> {
        let others = self.replica.voters().into_iter().filter(|id| *id != self.replica.node);
        join_all(others.map(|id| self.clock_of(id))).await.into_iter().flatten().collect()
    }

    async fn clock_of(&self, voter: NodeId) -> Option<UnixOffset> {
        let peer = self.replica.links.peer(voter, &self.observers.placement_of(voter)?);
        let asked = self.replica.state.time.now();
        let told = self
            .replica
            .links
            .call(&peer, &Call::Clock, ANSWER_MAX + self.replica.links.peers.round_trip(voter))
            .await
            .ok()?;
        let Answer::Clock { unix } = told else { return None };
        let passed = self.replica.state.time.now().since(asked);
        Some(UnixOffset::between(unix, asked.saturating_add(passed / 2)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const HOUR: i64 = 3_600_000;

    #[track_caller]
    fn check(own: i64, held: Option<i64>, others: &[i64], expected: i64) {
        let others: Vec<_> = others.iter().copied().map(UnixOffset::from_millis).collect();
        let held = held.map(UnixOffset::from_millis);
        let found = chosen(UnixOffset::from_millis(own), held, &others);
        assert_eq!(found, UnixOffset::from_millis(expected));
    }

    #[test]
    fn a_clock_alone_is_right() {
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
    fn a_correction_that_all_machines_make_counts_at_once() {
        check(-HOUR, Some(0), &[4 - HOUR, 2 - HOUR], -HOUR);
        check(-HOUR, Some(0), &[4 - HOUR, 0], -HOUR);
        check(-HOUR, Some(0), &[4 - HOUR], -HOUR);
    }

    #[test]
    fn of_two_clocks_the_log_decides() {
        check(HOUR, Some(HOUR), &[0], HOUR);
        check(HOUR, Some(0), &[0], 0);
        check(HOUR, Some(5 * HOUR), &[0], HOUR);
    }
}
