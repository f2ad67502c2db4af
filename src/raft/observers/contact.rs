//! When this node last heard from a leader.
//!
//! Keeps two times: when a leader last contacted this node directly, and when a leader last had a
//! quorum. Invariant: the second time never moves back.

use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

use crate::replica::raft::Vote;

/// How long a leader's report of a lost quorum is valid. It is repeated twice a second.
const QUORUM_LOSS_TTL: Duration = Duration::from_secs(2);
/// Contact with a leader that is older than this is ignored.
const AGE_MAX: Duration = Duration::from_secs(3600);

#[derive(Debug)]
pub struct LeaderContact {
    last_direct: Mutex<Instant>,
    /// When this node last had a leader with a quorum.
    last_quorum: Mutex<Option<Instant>>,
    /// The vote of a leader that reported losing its quorum, and the time of the report.
    quorum_loss: Mutex<Option<(Vote, Instant)>>,
}

impl Default for LeaderContact {
    fn default() -> Self {
        Self {
            last_direct: Mutex::new(Instant::now()),
            last_quorum: Mutex::default(),
            quorum_loss: Mutex::default(),
        }
    }
}

impl LeaderContact {
    pub fn set_quorum_lost(&self, vote: Vote, is_lost: bool) {
        *self.quorum_loss.lock() = is_lost.then(|| (vote, Instant::now()));
    }

    /// Records a message from a leader, unless that leader has lost its quorum.
    pub fn record_direct(&self, vote: impl FnOnce() -> Option<Vote>) {
        let loss = self.quorum_loss.lock().filter(|(_, at)| at.elapsed() < QUORUM_LOSS_TTL);
        if loss.is_some_and(|(leader, _)| Some(leader) == vote()) {
            return;
        }
        *self.last_direct.lock() = Instant::now();
        self.renew();
    }

    /// Records that a leader has a quorum now.
    pub fn renew(&self) {
        let mut last = self.last_quorum.lock();
        // Read under the lock, or another thread could store a later time in between.
        let now = Some(Instant::now());
        debug_assert!(*last <= now, "the time of the last quorum must not move back");
        *last = now;
    }

    /// Records that a leader had a quorum `age` ago.
    pub fn record_indirect(&self, age: Duration) {
        let at = Instant::now().checked_sub(age).filter(|_| age < AGE_MAX);
        let mut last = self.last_quorum.lock();
        *last = (*last).max(at);
    }

    pub(crate) fn silence(&self) -> Duration {
        self.last_direct.lock().elapsed()
    }

    pub fn last_quorum(&self) -> Option<Instant> {
        *self.last_quorum.lock()
    }
}
