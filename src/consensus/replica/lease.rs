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
//! requests bypasses this promise, so a leader that hands over takes no further lease.

use std::time::Duration;

use parking_lot::Mutex;

use super::raft::Vote;

/// A node uses this part of what others promise: it is safe while no clock runs five times as fast as another.
const SAFETY_DIVISOR: u32 = 5;

/// What a leader notes before it asks the voters, and before it looks at what it stands on.
#[derive(Clone, Copy, Debug)]
pub(crate) struct LeaseStamp {
    /// By the steady clock.
    pub(crate) at: Duration,
    /// See `LogStore::footing`.
    pub(crate) version: u64,
}

/// A lease that was taken.
#[derive(Clone, Copy, Debug)]
pub(crate) struct GrantedLease {
    version: u64,
    /// What was committed by then.
    pub(crate) committed: u64,
    renew_at: Duration,
    until: Duration,
}

impl GrantedLease {
    /// Tells whether it holds, and has held since it was taken.
    pub(crate) fn is_valid(&self, now: LeaseStamp) -> bool {
        now.at < self.until && now.version == self.version
    }
}

#[derive(Debug, Default)]
struct Inner {
    current: Option<GrantedLease>,
    /// The leadership in which this node has called for another leader.
    renounced: Option<Vote>,
}

/// The lease of this node, if it leads.
#[derive(Debug, Default)]
pub(crate) struct Lease(Mutex<Inner>);

impl Lease {
    /// Takes a lease for a part of what a majority has promised.
    pub(crate) fn acquire(
        &self,
        start: LeaseStamp,
        vote: Vote,
        committed: u64,
        promised: Duration,
    ) {
        let LeaseStamp { at, version } = start;
        let time = promised / SAFETY_DIVISOR;
        let (renew_at, until) = (at.saturating_add(time / 2), at.saturating_add(time));
        let mut lease = self.0.lock();
        let is_later = lease.current.is_none_or(|it| it.version != version || it.until < until);
        if is_later && lease.renounced != Some(vote) {
            lease.current = Some(GrantedLease { version, committed, renew_at, until });
        }
    }

    /// The lease that was taken last, which may be over.
    pub(crate) fn last(&self) -> Option<GrantedLease> {
        self.0.lock().current
    }

    /// Tells, once for each lease, that the voters should be asked again before it is over.
    pub(crate) fn take_renewal(&self, now: Duration) -> bool {
        let mut lease = self.0.lock();
        let due = lease.current.as_mut().filter(|it| it.renew_at <= now && now < it.until);
        // It is not due again.
        due.map(|it| it.renew_at = it.until).is_some()
    }

    /// Gives up the lease, and any other under this vote.
    pub(crate) fn renounce(&self, vote: Option<Vote>) {
        *self.0.lock() = Inner { current: None, renounced: vote };
    }
}
