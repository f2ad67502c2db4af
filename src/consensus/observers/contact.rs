//! When this node last heard from a leader.
//!
//! Keeps two times: when a leader last contacted this node directly, and when a leader last had a
//! quorum. Invariant: the second time never moves back.

use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

use crate::consensus::replica::raft::Vote;

/// For how long a leader's word holds that it has no quorum. It repeats that twice a second.
const QUORUM_LOSS_TTL: Duration = Duration::from_secs(2);
/// An older sign of a leader is as good as none.
const AGE_MAX: Duration = Duration::from_secs(3600);

/// The last signs of a leader.
#[derive(Debug)]
pub(crate) struct LeaderContact {
    /// When a leader last spoke to this node itself.
    last_direct: Mutex<Instant>,
    /// When this node last had a leader with a quorum.
    last_quorum: Mutex<Option<Instant>>,
    /// The leader that has said that it has no quorum, and when.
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
    /// Notes whether the leader under this vote has lost its quorum.
    pub(crate) fn set_quorum_lost(&self, vote: Vote, is_lost: bool) {
        *self.quorum_loss.lock() = is_lost.then(|| (vote, Instant::now()));
    }

    /// Notes that a leader has spoken to this node. One without a quorum does not count.
    pub(crate) fn record_direct(&self, vote: impl FnOnce() -> Option<Vote>) {
        let loss = self.quorum_loss.lock().filter(|(_, at)| at.elapsed() < QUORUM_LOSS_TTL);
        if loss.is_some_and(|(leader, _)| Some(leader) == vote()) {
            return;
        }
        *self.last_direct.lock() = Instant::now();
        self.renew();
    }

    /// Notes that there is a leader with a quorum.
    pub(crate) fn renew(&self) {
        *self.last_quorum.lock() = Some(Instant::now());
    }

    /// Notes that a leader with a quorum was there so long ago.
    pub(crate) fn record_indirect(&self, age: Duration) {
        let at = Instant::now().checked_sub(age).filter(|_| age < AGE_MAX);
        let mut last = self.last_quorum.lock();
        *last = (*last).max(at);
    }

    /// How long ago a leader last spoke to this node.
    pub(crate) fn silence(&self) -> Duration {
        self.last_direct.lock().elapsed()
    }

    /// When this node last had a leader with a quorum.
    pub(crate) fn last_quorum(&self) -> Option<Instant> {
        *self.last_quorum.lock()
    }
}
