//! Notices from consensus to the node: what happened to its sessions, and which state was removed
//! with other owners.
//!
//! The queue is bounded. Invariant: sending never waits; dropped notices are counted, and the count
//! precedes the next notice that fits.

use tokio::sync::mpsc;
use tokio::sync::mpsc::error::TrySendError;

use crate::ids::{NodeId, SessionId};
use crate::keyspace::{Owner, Taken};

/// How many notices may wait.
const QUEUE_MAX: usize = 1024;

/// Something that the node must know.
#[derive(Debug)]
pub enum Notice {
    /// This node's session is gone; another is being opened.
    SessionLost {
        /// Which.
        session: SessionId,
    },
    /// Another session is open, and what the lost one had bound is back except where another write
    /// had taken its place.
    SessionRenewed {
        /// The one that was lost.
        old: SessionId,
        /// The one that is open.
        new: SessionId,
        /// How many pieces are back.
        restored: usize,
        /// Those that are not.
        lost: Vec<Taken>,
    },
    /// Bound state went with its owner.
    Taken {
        /// The session that ended and its node; none when only a client of it did.
        ended: Option<(SessionId, NodeId)>,
        /// Whether the node is this one.
        is_own: bool,
        /// What went.
        taken: Vec<(Owner, Vec<Taken>)>,
    },
    /// So many notices before this one did not fit.
    Missed {
        /// How many.
        count: u64,
    },
}

/// Where notices are put.
#[derive(Debug)]
pub(crate) struct NoticeSender {
    sender: mpsc::Sender<Notice>,
    missed: u64,
}

/// Makes the way up.
pub(crate) fn channel() -> (NoticeSender, mpsc::Receiver<Notice>) {
    let (sender, inbox) = mpsc::channel(QUEUE_MAX);
    (NoticeSender { sender, missed: 0 }, inbox)
}

impl NoticeSender {
    /// Puts a notice, if there is space.
    pub(crate) fn put(&mut self, notice: Notice) {
        if self.missed > 0 {
            match self.sender.try_send(Notice::Missed { count: self.missed }) {
                Ok(()) => self.missed = 0,
                // The receiver is gone.
                Err(TrySendError::Closed(_)) => return,
                Err(TrySendError::Full(_)) => {}
            }
        }
        if let Err(TrySendError::Full(_)) = self.sender.try_send(notice) {
            self.missed = self.missed.saturating_add(1);
        }
    }
}
