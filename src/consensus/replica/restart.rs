//! Keeps a node out of elections for a while when its engine restarts on an existing log.
//!
//! Invariant: the node votes for no candidate, including itself, until every lease that it has
//! promised to a leader is over.

use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

use super::engine::Raft;

/// The longest time for which a voter promises to elect no other leader. It does not depend on the settings, which may change while a
/// promise holds.
pub(crate) const PROMISE_MAX: Duration = Duration::from_millis(400);

/// Until when this node takes part in no election.
///
/// A follower holds to a leader for a while after its last word, and the leader's lease counts on that. A new engine has forgotten
/// that word. Without this, the node could help to elect another leader while the old one still answers reads.
#[derive(Debug)]
pub(crate) struct VoteGate(Mutex<Deadlines>);

#[derive(Clone, Copy, Debug)]
struct Deadlines {
    closed_until: Instant,
    promised_until: Instant,
}

impl VoteGate {
    /// Closed for as long as the process before this one may have promised.
    pub(crate) fn new(promised: Duration) -> Self {
        let until = Instant::now() + promised;
        Self(Mutex::new(Deadlines { closed_until: until, promised_until: until }))
    }

    /// Tells whether this node may vote.
    pub(crate) fn is_open(&self) -> bool {
        Instant::now() >= self.0.lock().closed_until
    }

    /// Notes that a promise is about to be given.
    pub(crate) fn promise(&self) {
        let mut deadlines = self.0.lock();
        deadlines.promised_until = deadlines.promised_until.max(Instant::now() + PROMISE_MAX);
    }

    /// Closes until all promises are over, and gives that time. To be called when the engine has stopped.
    pub(crate) fn close(&self) -> Instant {
        let mut deadlines = self.0.lock();
        deadlines.closed_until = deadlines.promised_until;
        deadlines.closed_until
    }

    /// Keeps a new engine from standing for election while the gate is closed.
    pub(crate) fn delay_elections(&self, raft: Raft) {
        if self.is_open() {
            return;
        }
        raft.runtime_config().elect(false);
        let until = self.0.lock().closed_until;
        tokio::spawn(async move {
            tokio::time::sleep_until(until).await;
            raft.runtime_config().elect(true);
        });
    }
}
