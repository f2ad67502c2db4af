//! A responder, and a request as the responder receives it.
//!
//! Dropping a responder stops it, and dropping a request declines it. Invariant: every request is
//! answered at most once, and its sender always learns how it ended.

use std::fmt;
use std::sync::Arc;

use bytes::Bytes;

use super::frame::Refusal;
use super::inbox::{Inbox, Origin, QueuedRequest};
use super::pending::{Event, ResponderSite};
use super::responders::ResponderId;
use crate::pubsub::Error;
use crate::pubsub::hub::Hub;
use crate::pubsub::light::wire::Topic;

/// Receives the requests for one channel. On drop, queued requests go to another responder if there
/// is one. Requests already received can still be answered.
pub struct Responder {
    hub: Arc<Hub>,
    id: ResponderId,
    inbox: Arc<Inbox>,
}

impl Responder {
    pub(super) const fn new(hub: Arc<Hub>, id: ResponderId, inbox: Arc<Inbox>) -> Self {
        Self { hub, id, inbox }
    }

    /// Returns the channel that this responder serves.
    #[must_use]
    pub fn channel(&self) -> &Bytes {
        &self.inbox.channel
    }

    /// Waits until requests from other nodes can find this responder. Takes one round trip on a
    /// light node, and otherwise completes immediately.
    ///
    /// # Cancel safety
    /// This method is cancel safe.
    pub async fn in_effect(&self) {
        self.hub.sync().await;
    }

    /// Waits for the next request, or returns `None` once the node has stopped. To handle requests
    /// concurrently, call this again before replying.
    ///
    /// # Cancel safety
    /// This method is cancel safe: cancelling it loses no request.
    pub async fn next(&self) -> Option<Request> {
        let QueuedRequest { payload, size, origin } = self.inbox.take().await?;
        let handle = ReplyHandle { hub: Arc::clone(&self.hub), responder: self.id, size, origin };
        Some(Request { channel: self.inbox.channel.clone(), payload, handle: Some(handle) })
    }
}

impl fmt::Debug for Responder {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Responder").field("id", &self.id).finish_non_exhaustive()
    }
}

impl Drop for Responder {
    fn drop(&mut self) {
        let mut state = self.hub.state();
        state.requests.responders.close(self.id);
        state.requests.inboxes.remove(&self.id);
        state.on_topic_changed(Topic::Requests(self.inbox.channel.clone()));
        for QueuedRequest { payload, origin, .. } in self.inbox.close() {
            // Offer the request to another local responder.
            if let Some(refusal) = state.dispatch(&self.inbox.channel, payload, origin.clone()) {
                state.reject(origin, refusal);
            }
        }
    }
}

/// A received request. Dropping it without replying declines it.
pub struct Request {
    channel: Bytes,
    payload: Bytes,
    handle: Option<ReplyHandle>,
}

/// A single-use handle for answering a request.
struct ReplyHandle {
    hub: Arc<Hub>,
    responder: ResponderId,
    size: u64,
    origin: Origin,
}

impl Request {
    /// Returns the channel that the request was sent to.
    #[must_use]
    pub const fn channel(&self) -> &Bytes {
        &self.channel
    }

    /// Returns the request's body.
    #[must_use]
    pub const fn payload(&self) -> &Bytes {
        &self.payload
    }

    /// Sends the reply. Succeeds even if the requester is gone or has stopped waiting.
    ///
    /// # Errors
    /// [`Error::MessageTooLarge`] if the reply exceeds `message_max`. The requester gets an error
    /// too.
    pub fn reply(mut self, payload: Bytes) -> Result<(), Error> {
        let Some(handle) = self.handle.take() else { return Ok(()) };
        let size = payload.len() as u64;
        let limit = handle.hub.config.message_max.as_u64();
        if size > limit {
            handle.answer(Err(Refusal::TooLarge { size, limit }));
            return Err(Error::MessageTooLarge { size, limit });
        }
        handle.answer(Ok(payload));
        Ok(())
    }
}

impl ReplyHandle {
    fn answer(self, answer: Result<Bytes, Refusal>) {
        let mut state = self.hub.state();
        state.requests.responders.release(self.responder, self.size);
        match (self.origin, answer) {
            (Origin::Local { id }, Ok(payload)) => {
                state.update_requests(Event::Replied { site: ResponderSite::Local, id, payload });
            }
            (Origin::Peer { outbox, id }, Ok(payload)) => {
                // Release the lock first: encoding copies the reply, which may be large.
                drop(state);
                super::reply(&outbox, id, &payload);
            }
            (origin, Err(refusal)) => state.reject(origin, refusal),
        }
    }
}

impl fmt::Debug for Request {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { channel, payload, .. } = self;
        f.debug_struct("Request").field("channel", channel).field("size", &payload.len()).finish()
    }
}

impl Drop for Request {
    fn drop(&mut self) {
        if let Some(handle) = self.handle.take() {
            handle.answer(Err(Refusal::Declined));
        }
    }
}
