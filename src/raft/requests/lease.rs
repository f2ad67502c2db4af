//! Reads on the leader's lease.
//!
//! Confirms a read by the lease, renews the lease, and computes a voter's promise. `replica::lease`
//! explains why no such read is stale.
//!
//! ```text
//! read ─┬─► valid lease ─► answer locally; renew the lease once half of it has elapsed
//!       └─► no lease ────► ask the voters; their replies start a new lease
//! ```

use std::time::Duration;

use openraft::{Instant as _, RaftState};
use quorate_base::time::Timestamp;
use tokio::time::timeout;

use super::shared::Requests;
use crate::replica::lease::GrantedLease;
use crate::replica::raft::Types;
use crate::replica::restart::PROMISE_MAX;
use crate::replica::wire::Answer;

/// Timeout for querying the engine's last leader contact. On timeout, nothing is promised.
const ENGINE_TIMEOUT: Duration = Duration::from_millis(5);
/// How long a read waits for this node to apply the commit index that it has sent to others.
const APPLY_TIMEOUT: Duration = Duration::from_millis(100);

impl Requests {
    /// Returns `true` if `lease` has been valid ever since it was granted.
    fn is_lease_valid(&self, lease: &GrantedLease) -> bool {
        lease.is_valid(self.replica.lease_stamp()) && !self.replica.yield_promise.is_active()
    }

    fn valid_lease(&self) -> Option<GrantedLease> {
        self.replica.lease.last().filter(|lease| self.is_lease_valid(lease))
    }

    /// Returns the read index, if this node has a valid lease. Renews the lease in the background
    /// once half of it has elapsed.
    pub(super) fn index_by_lease(&self) -> Option<u64> {
        let lease = self.replica.lease.last()?;
        // The engine records a commit before it applies the entry. Other nodes can only have
        // acknowledged up to the commit index that this node has sent or delegated.
        let index = lease.committed.max(self.replica.log.committed_index());
        let index = index.max(self.replica.links.committed());
        // Check last: a lease that is still valid was valid when the index was read.
        if !self.is_lease_valid(&lease) {
            return None;
        }
        if self.replica.lease.take_renewal(self.replica.clock.elapsed()) {
            self.read_indexes.renew();
        }
        Some(index)
    }

    /// Returns the time of a read on the lease, and the index that this node must have applied.
    fn read_point(&self) -> Option<(Timestamp, u64)> {
        // Read the time first, so that the index covers every TTL extension committed by then.
        let at = self.replica.state.stamp();
        let index = self.index_by_lease().filter(|_| self.replica.may_serve())?;
        Some((at, index))
    }

    /// Confirms a read locally if this node has a valid lease. Returns the leader's time.
    pub async fn confirm_by_lease(&self) -> Option<Timestamp> {
        self.valid_lease()?;
        self.sync_unix_time().await;
        let (at, index) = self.read_point()?;
        if self.replica.state.applied_index() < index {
            let mut applied = self.replica.state.applied();
            let reached = applied.wait_for(|applied| *applied >= index);
            timeout(APPLY_TIMEOUT, reached).await.ok()?.ok()?;
        }
        Some(at)
    }

    /// Like [`Self::confirm_by_lease`], but returns `None` where that would wait.
    pub fn try_confirm(&self) -> Option<Timestamp> {
        self.valid_lease().filter(|_| self.replica.state.time.is_settled())?;
        let (at, index) = self.read_point()?;
        (self.replica.state.applied_index() >= index).then_some(at)
    }

    /// Returns this node's last vote, and how long it promises to grant no other.
    pub async fn report_vote(&self) -> Answer {
        // Record the promise first, so that it survives a concurrent engine restart.
        self.replica.gate.promise();
        let vote = self.given_vote();
        let longest = self.replica.engines.timing().election_max;
        let query = |state: &RaftState<Types>| (*state.vote_ref(), state.vote_last_modified());
        let contact =
            match timeout(ENGINE_TIMEOUT, self.replica.raft().with_raft_state(query)).await {
                Ok(Ok((current, at))) if current.committed && vote == Some(current) => at,
                _ => None,
            };
        // A new engine stamps its vote while it loads it, before it refuses any candidate. So only
        // a time after the start counts.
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
