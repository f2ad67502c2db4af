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

/// Requests that wait for a responder.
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

/// A request that waits.
#[derive(Debug)]
pub(super) struct QueuedRequest {
    pub(super) payload: Bytes,
    /// What it weighs against the limits.
    pub(super) size: u64,
    pub(super) origin: Origin,
}

/// Where the reply goes.
#[derive(Clone, Debug)]
pub(super) enum Origin {
    /// To a caller on this node.
    Local { id: u64 },
    /// To a peer, on the way back of the stream that the request came by.
    Peer { outbox: Arc<Outbox>, id: u64 },
}

impl Inbox {
    pub(super) fn new(channel: Bytes) -> Self {
        Self { channel, backlog: Mutex::default(), notify: Notify::new() }
    }

    /// Appends a request.
    pub(super) fn push(&self, queued: QueuedRequest) {
        self.backlog.lock().requests.push_back(queued);
        self.notify.notify_one();
    }

    /// Takes the oldest request if there is one, and tells whether more may come.
    fn try_take(&self) -> (Option<QueuedRequest>, bool) {
        let mut backlog = self.backlog.lock();
        let queued = backlog.requests.pop_front();
        let (has_more, is_closed) = (!backlog.requests.is_empty(), backlog.is_closed);
        drop(backlog);
        if has_more || is_closed {
            // Several tasks may wait for requests of one responder, and several arrivals wake one of them only.
            self.notify.notify_one();
        }
        (queued, is_closed)
    }

    /// Waits for a request; none when the queue is closed.
    ///
    /// # Cancel safety
    /// Safe: a request is taken only when it is returned.
    pub(super) async fn take(&self) -> Option<QueuedRequest> {
        loop {
            match self.try_take() {
                (None, false) => self.notify.notified().await,
                (queued, _) => return queued,
            }
        }
    }

    /// Takes no more requests, and gives back those that wait.
    pub(super) fn close(&self) -> VecDeque<QueuedRequest> {
        let mut backlog = self.backlog.lock();
        backlog.is_closed = true;
        let queued = std::mem::take(&mut backlog.requests);
        drop(backlog);
        self.notify.notify_one();
        queued
    }
}
