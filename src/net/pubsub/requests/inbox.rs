//! The queue of one responder.
//!
//! `responders.rs` enforces its limits when it chooses a responder. Invariant: a pushed request is
//! taken once, or returned when the queue closes.

use std::collections::VecDeque;
use std::sync::Arc;

use bytes::Bytes;
use parking_lot::Mutex;
use tokio::sync::Notify;

use crate::pubsub::peers::outbox::Outbox;

#[derive(Debug)]
pub(super) struct Inbox {
    pub(super) channel: Bytes,
    backlog: Mutex<Backlog>,
    notify: Notify,
}

#[derive(Debug, Default)]
struct Backlog {
    requests: VecDeque<QueuedRequest>,
    is_closed: bool,
}

#[derive(Debug)]
pub(super) struct QueuedRequest {
    pub(super) payload: Bytes,
    /// The size counted against the responder's limit.
    pub(super) size: u64,
    pub(super) origin: Origin,
}

/// The sender of a request, to which the reply goes.
#[derive(Clone, Debug)]
pub(super) enum Origin {
    Local {
        id: u64,
    },
    /// A peer, reached through the return path of the stream that carried the request.
    Peer {
        outbox: Arc<Outbox>,
        id: u64,
    },
}

impl Inbox {
    pub(super) fn new(channel: Bytes) -> Self {
        Self { channel, backlog: Mutex::default(), notify: Notify::new() }
    }

    pub(super) fn push(&self, queued: QueuedRequest) {
        self.backlog.lock().requests.push_back(queued);
        self.notify.notify_one();
    }

    /// Pops the oldest request, if any, and also returns whether the queue is closed.
    fn try_take(&self) -> (Option<QueuedRequest>, bool) {
        let mut backlog = self.backlog.lock();
        let queued = backlog.requests.pop_front();
        let has_more = !backlog.requests.is_empty();
        let is_closed = backlog.is_closed;
        drop(backlog);
        if has_more || is_closed {
            // Pass the wakeup on: several tasks may wait, and notifications coalesce.
            self.notify.notify_one();
        }
        (queued, is_closed)
    }

    /// Waits for a request. Returns `None` once the queue is closed.
    ///
    /// # Cancel safety
    /// This method is cancel safe: cancelling it loses no request.
    pub(super) async fn take(&self) -> Option<QueuedRequest> {
        loop {
            match self.try_take() {
                (None, false) => self.notify.notified().await,
                (queued, _) => return queued,
            }
        }
    }

    /// Closes the queue and returns the requests still in it.
    pub(super) fn close(&self) -> VecDeque<QueuedRequest> {
        let mut backlog = self.backlog.lock();
        backlog.is_closed = true;
        let queued = std::mem::take(&mut backlog.requests);
        drop(backlog);
        self.notify.notify_one();
        queued
    }
}
