//! Reads on the leader's lease.
//!
//! Confirms a read by the lease, renews the lease, and computes a voter's promise. `replica::lease`
//! explains why no such read is stale.
//!
//! ```text
//! a read ──► the lease holds ──► answered from this node's state; in its second half the voters are asked again
//!        └─► it does not ──────► the voters are asked, and with their answers another lease begins
//! ```

use std::time::Duration;

use openraft::{Instant as _, RaftState};
use tokio::time::timeout;

use super::shared::Requests;
use crate::consensus::replica::lease::GrantedLease;
use crate::consensus::replica::raft::Types;
use crate::consensus::replica::restart::PROMISE_MAX;
use crate::consensus::replica::wire::Answer;
use crate::time::Timestamp;

/// How long the engine may take to tell of its leader's last word; one that takes longer promises nothing.
const ENGINE_TIMEOUT: Duration = Duration::from_millis(5);
/// How long a read waits until this node has applied what it has told others is committed.
const APPLY_TIMEOUT: Duration = Duration::from_millis(100);

impl Requests {
    /// Tells whether a lease holds, and has held since it was taken.
    pub(super) fn is_lease_valid(&self, lease: &GrantedLease) -> bool {
        lease.is_valid(self.replica.lease_stamp()) && !self.replica.yield_promise.is_active()
    }

    /// The lease of this node, if it has one that holds.
    pub(super) fn valid_lease(&self) -> Option<GrantedLease> {
        self.replica.lease.last().filter(|lease| self.is_lease_valid(lease))
    }

    /// Has the voters asked again in time, for reads that go on.
    pub(super) fn renew_lease(&self) {
        if self.replica.lease.take_renewal(self.replica.clock.elapsed()) {
            self.read_indexes.renew();
        }
    }

    /// Confirms a read of this node's state at once, if it has a lease. Gives the leader's clock.
    pub(crate) async fn confirm_by_lease(&self) -> Option<Timestamp> {
        self.valid_lease()?;
        self.sync_unix_time().await;
        // Before the index, which then knows of all that was put off by then.
        let at = self.replica.state.stamp();
        let lease = self.replica.lease.last()?;
        // What this node has answered itself is in its state. Others have answered only what it had told them is committed.
        let index = lease.committed.max(self.replica.links.committed());
        // Behind the index: a lease that holds by now held when the index was read.
        if !self.is_lease_valid(&lease) {
            return None;
        }
        self.renew_lease();
        if self.replica.state.applied_index() < index {
            let index = self.visible_index(index).await?;
            let mut applied = self.replica.state.applied();
            let reached = applied.wait_for(|applied| *applied >= index);
            timeout(APPLY_TIMEOUT, reached).await.ok()?.ok()?;
        }
        Some(at)
    }

    /// Tells the last vote that this node gave, and for how long it surely gives no other.
    pub(crate) async fn report_vote(&self) -> Answer {
        // Before the look at the engine: the next engine keeps whatever this one promises.
        self.replica.gate.promise();
        let (vote, longest) = (self.given_vote(), self.replica.engines.timing().election_max);
        let query = |state: &RaftState<Types>| (*state.vote_ref(), state.vote_last_modified());
        let contact =
            match timeout(ENGINE_TIMEOUT, self.replica.raft().with_raft_state(query)).await {
                Ok(Ok((current, at))) if current.committed && vote == Some(current) => at,
                _ => None,
            };
        // A new engine gives its start as the time of its vote, but holds to no leader until it has heard one.
        let age = self.replica.engines.age();
        let since =
            contact.map(|at| at.elapsed()).filter(|since| *since < age).unwrap_or(Duration::MAX);
        Answer::GivenVote {
            vote,
            holds_for: longest
                .min(self.replica.engines.timing().election_max)
                .min(PROMISE_MAX)
                .saturating_sub(since),
        }
    }
}
