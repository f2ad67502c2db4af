//! Read leases: for a while after a majority has confirmed its votes, the leader answers reads
//! without asking again.
//!
//! Computes the length of a lease. `requests::read_index` asks the voters, and `requests::lease`
//! uses the lease. Invariant: while a lease holds, no other node can lead.
//!
//! Why: a voter votes for no other node for `election_max` after it last heard from its leader.
//! openraft enforces that, and `restart` does so after a restart. With its vote, a voter reports
//! how much of that time is left. The leader counts from before it asked, and uses a fifth of the
//! time, because clocks may run at different rates. Only an election that the leader itself
//! requests bypasses this promise, so a leader that hands over takes no further lease. A leader that
//! stands for election again has changed its vote, which ends its lease.
//!
//! A promise lasts at most 400 ms (`restart::PROMISE_MAX`), so a lease typically lasts about 70 ms.
//! During that time the leader confirms its own reads and those of other nodes, which saves every
//! voter a wake-up for each read. While reads go on, it renews the lease in the background.
//!
//! A lease rests on an assumption about clocks: no machine's clock runs five times as fast as
//! another's, and the leader's machine is not paused together with its clock, as a virtual machine
//! can be. Otherwise the leader can serve stale reads for the rest of its lease.
//! `consensus.leader_lease = false` removes the assumption, and adds a round trip to each read.
//!
//! Followers hold no leases, so each of their reads costs a round trip to the leader. Writes would
//! have to wait for a follower's lease, which would therefore have to be short. With such short
//! leases, a virtual machine that paused for 50 ms gave stale reads.

use std::collections::BTreeSet;
use std::time::Duration;

use parking_lot::Mutex;
use quorate_base::ids::NodeId;

use super::raft::Vote;

/// A lease lasts a fifth of the promised time, so clock rates may differ by a factor of five.
const SAFETY_DIVISOR: u32 = 5;

/// The time and lease version, captured before the leader reads its role or asks the voters.
#[derive(Clone, Copy, Debug)]
pub(crate) struct LeaseStamp {
    /// The monotonic clock.
    pub(crate) at: Duration,
    /// See `LogStore::lease_version`.
    pub(crate) version: u64,
}

#[derive(Clone, Copy, Debug)]
pub(crate) struct GrantedLease {
    version: u64,
    /// The commit index when the lease was granted.
    pub(crate) committed: u64,
    renew_at: Duration,
    until: Duration,
}

impl GrantedLease {
    pub(crate) fn is_valid(&self, now: LeaseStamp) -> bool {
        now.at < self.until && now.version == self.version
    }
}

#[derive(Debug, Default)]
struct Inner {
    current: Option<GrantedLease>,
    /// The vote under which this node started a leadership transfer. It allows no more leases.
    renounced: Option<Vote>,
    last_majority: BTreeSet<NodeId>,
}

#[derive(Debug, Default)]
pub struct Lease(Mutex<Inner>);

impl Lease {
    /// Acquires a lease for a fraction of the time that a majority has promised.
    pub(crate) fn acquire(
        &self,
        start: LeaseStamp,
        vote: Vote,
        committed: u64,
        promised: Duration,
    ) {
        let LeaseStamp { at, version } = start;
        let time = promised / SAFETY_DIVISOR;
        let renew_at = at.saturating_add(time / 2);
        let until = at.saturating_add(time);
        let mut lease = self.0.lock();
        let is_later = lease.current.is_none_or(|it| it.version != version || it.until < until);
        // Replies may arrive after a transfer has started, and must not revive the lease.
        if is_later && lease.renounced != Some(vote) {
            lease.current = Some(GrantedLease { version, committed, renew_at, until });
        }
    }

    /// Returns the latest lease, which may have expired.
    pub(crate) fn last(&self) -> Option<GrantedLease> {
        self.0.lock().current
    }

    /// Returns `true` once per lease, when half of it has elapsed.
    pub(crate) fn take_renewal(&self, now: Duration) -> bool {
        let mut lease = self.0.lock();
        let due = lease.current.as_mut().filter(|it| it.renew_at <= now && now < it.until);
        // Moving `renew_at` to the end prevents a second renewal.
        due.map(|it| it.renew_at = it.until).is_some()
    }

    /// Returns the voters that confirmed this leader last. It only decides whom to ask first.
    pub fn last_majority(&self) -> BTreeSet<NodeId> {
        self.0.lock().last_majority.clone()
    }

    pub(crate) fn set_last_majority(&self, voters: BTreeSet<NodeId>) {
        self.0.lock().last_majority = voters;
    }

    /// Drops the lease, and refuses new ones under `vote`.
    pub fn renounce(&self, vote: Option<Vote>) {
        *self.0.lock() = Inner { renounced: vote, ..Inner::default() };
    }

    /// Returns `true` if [`Self::renounce`] was last called with `vote`.
    pub(crate) fn is_renounced(&self, vote: Option<Vote>) -> bool {
        self.0.lock().renounced == vote
    }
}
