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
const PART: u32 = 5;

/// What a leader notes before it asks the voters, and before it looks at what it stands on.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Begun {
    /// By the steady clock.
    pub(crate) at: Duration,
    /// See `LogStore::footing`.
    pub(crate) footing: u64,
}

/// A lease that was taken.
#[derive(Clone, Copy, Debug)]
pub(crate) struct GrantedLease {
    footing: u64,
    /// What was committed by then.
    pub(crate) committed: u64,
    renew_at: Duration,
    until: Duration,
}

impl GrantedLease {
    /// Tells whether it holds, and has held since it was taken.
    pub(crate) fn holds(&self, now: Begun) -> bool {
        now.at < self.until && now.footing == self.footing
    }
}

#[derive(Debug, Default)]
struct Inner {
    held: Option<GrantedLease>,
    /// The leadership in which this node has called for another leader.
    renounced: Option<Vote>,
}

/// The lease of this node, if it leads.
#[derive(Debug, Default)]
pub(crate) struct Lease(Mutex<Inner>);

impl Lease {
    /// Takes a lease for a part of what a majority has promised.
    pub(crate) fn take(&self, begun: Begun, vote: Vote, committed: u64, promised: Duration) {
        let Begun { at, footing } = begun;
        let time = promised / PART;
        let (renew_at, until) = (at.saturating_add(time / 2), at.saturating_add(time));
        let mut lease = self.0.lock();
        let is_later = lease.held.is_none_or(|held| held.footing != footing || held.until < until);
        if is_later && lease.renounced != Some(vote) {
            lease.held = Some(GrantedLease { footing, committed, renew_at, until });
        }
    }

    /// The lease that was taken last, which may be over.
    pub(crate) fn last(&self) -> Option<GrantedLease> {
        self.0.lock().held
    }

    /// Tells, once for each lease, that the voters should be asked again before it is over.
    pub(crate) fn is_due(&self, now: Duration) -> bool {
        let mut lease = self.0.lock();
        let due = lease.held.as_mut().filter(|held| held.renew_at <= now && now < held.until);
        // It is not due again.
        due.map(|held| held.renew_at = held.until).is_some()
    }

    /// Gives up the lease, and any other under this vote.
    pub(crate) fn renounce(&self, vote: Option<Vote>) {
        *self.0.lock() = Inner { held: None, renounced: vote };
    }
}
