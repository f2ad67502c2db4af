//! Keeps a node out of elections for a while when its engine restarts on an existing log.
//!
//! Invariant: the node votes for no candidate, including itself, until every lease that it has
//! promised to a leader is over.
//!
//! The engine reads its election timeouts only when it starts, so new timeouts restart it, which
//! costs the cluster one change of leader. The new engine may have other timeouts than the one that
//! made a promise. A voter therefore never promises more than `PROMISE_MAX`, whatever the settings
//! are.

use std::time::Duration;

use parking_lot::Mutex;
use quorate_base::task;
use tokio::time::Instant;

use super::elections::{self, Hold};
use super::engine::Raft;

/// Maximum duration of a voter's promise to elect no other leader. Independent of the settings,
/// which may change while a promise holds.
pub const PROMISE_MAX: Duration = Duration::from_millis(400);

/// Keeps this node out of elections until its lease promises have expired.
///
/// A lease relies on followers refusing to vote for a while after the last heartbeat. A new engine
/// waits only for its own election timeout, which may be shorter than the promise, and could help
/// elect a second leader during the lease.
#[derive(Debug)]
pub struct VoteGate(Mutex<Deadlines>);

#[derive(Clone, Copy, Debug)]
struct Deadlines {
    closed_until: Instant,
    promised_until: Instant,
}

impl VoteGate {
    /// Creates a gate that opens after `promised`, to honour the previous process's promises.
    pub fn new(promised: Duration) -> Self {
        let until = Instant::now() + promised;
        Self(Mutex::new(Deadlines { closed_until: until, promised_until: until }))
    }

    pub fn is_open(&self) -> bool {
        Instant::now() >= self.0.lock().closed_until
    }

    /// Records a promise. Call this before sending it.
    pub(crate) fn promise(&self) {
        let mut deadlines = self.0.lock();
        deadlines.promised_until = deadlines.promised_until.max(Instant::now() + PROMISE_MAX);
    }

    /// Closes the gate until all promises expire, and returns that instant. Stop the engine first.
    pub fn close(&self) -> Instant {
        let mut deadlines = self.0.lock();
        debug_assert!(
            deadlines.closed_until <= deadlines.promised_until,
            "a restart must not shorten an earlier promise"
        );
        deadlines.closed_until = deadlines.promised_until;
        deadlines.closed_until
    }

    /// Keeps a new engine from standing for election while the gate is closed.
    pub fn delay_elections(&self, raft: Raft, owner: &task::Owner) {
        if self.is_open() {
            return;
        }
        elections::hold(&raft, Hold::Promise, true);
        let until = self.0.lock().closed_until;
        owner.task("election delay").spawn(async move {
            tokio::time::sleep_until(until).await;
            elections::hold(&raft, Hold::Promise, false);
        });
    }
}
