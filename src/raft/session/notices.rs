//! Notices to the node about its sessions and about removed bound state.
//!
//! The queue is bounded. Invariant: sending never waits; dropped notices are counted, and the count
//! precedes the next notice that fits.

use quorate_base::ids::{NodeId, SessionId};
use quorate_data::keyspace::{Owner, Taken};
use tokio::sync::mpsc;
use tokio::sync::mpsc::error::TrySendError;

const QUEUE_MAX: usize = 1024;

/// An event that consensus reports to the node.
#[derive(Debug)]
pub enum Notice {
    /// This node's session is gone; another is being opened.
    SessionLost {
        /// The lost session.
        session: SessionId,
    },
    /// A new session is open. Bound state is restored, except where another write replaced it.
    SessionRenewed {
        /// The lost session.
        old: SessionId,
        /// The new session.
        new: SessionId,
        /// Number of items restored.
        restored: usize,
        /// The items that could not be restored.
        lost: Vec<Taken>,
    },
    /// Bound state was removed because its owner ended.
    Taken {
        /// The session that ended and its node, or `None` if only a client ended.
        ended: Option<(SessionId, NodeId)>,
        /// Whether the session was this node's.
        is_own: bool,
        /// The removed items, by owner.
        taken: Vec<(Owner, Vec<Taken>)>,
    },
    /// Earlier notices were dropped because the queue was full.
    Missed {
        /// Number of dropped notices.
        count: u64,
    },
}

#[derive(Debug)]
pub struct NoticeSender {
    sender: mpsc::Sender<Notice>,
    missed: u64,
}

pub fn channel() -> (NoticeSender, mpsc::Receiver<Notice>) {
    let (sender, inbox) = mpsc::channel(QUEUE_MAX);
    (NoticeSender { sender, missed: 0 }, inbox)
}

impl NoticeSender {
    pub(crate) fn put(&mut self, notice: Notice) {
        if self.missed > 0 {
            match self.sender.try_send(Notice::Missed { count: self.missed }) {
                Ok(()) => self.missed = 0,
                Err(TrySendError::Closed(_)) => return,
                // Drop this notice too. If the queue drained now, it would overtake the count.
                Err(TrySendError::Full(_)) => {
                    self.missed = self.missed.saturating_add(1);
                    return;
                }
            }
        }
        if let Err(TrySendError::Full(_)) = self.sender.try_send(notice) {
            self.missed = self.missed.saturating_add(1);
        }
    }
}
