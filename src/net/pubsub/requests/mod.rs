//! Request/reply: each request goes to one responder somewhere in the cluster.
//!
//! ```text
//! request ──► pending ─► peer stream ──► responders ──► inbox ──► Responder::next
//!                ▲                                                       │
//!                └────── return path of that stream ◄─────────── Request::reply
//! ```
//!
//! `pending`, `responders` and `routes` make the decisions without I/O, and this file executes
//! them. Invariant: if an error says that a request reached no responder, it never reaches one
//! later.
//!
//! A request travels on the peer stream, and its reply returns on the same stream, so whatever ends
//! the stream also ends the request. A node finds a responder as follows:
//!
//! 1. It tries its own responders, then the node that answered last, and then asks all peers.
//! 2. The request goes to the first peer that has a responder. A peer without one says so, and the
//!    search continues.
//! 3. The request fails with "no responders" only after this node and all linked peers have said
//!    so.
//!
//! The end of a responder's process is noticed within 25 ms on the same host, by its lock file. On
//! other hosts it is noticed when its session or its link ends.

mod error;
pub(super) mod frame;
mod inbox;
mod pending;
mod relay;
mod responder;
mod responders;
mod routes;
#[cfg(test)]
mod tests;

use std::collections::VecDeque;
use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use quorate_base::ids::NodeId;
use quorate_base::ordered::OrdMap;
use tokio::sync::oneshot;
use tokio::time::{Instant, sleep, timeout};

pub use self::error::{RequestError, Unit};
use self::frame::Refusal;
use self::inbox::{Inbox, Origin, QueuedRequest};
pub(super) use self::pending::Event;
use self::pending::{Action, PendingRequests, ResponderSite};
use self::relay::Relay;
pub use self::responder::{Request, Responder};
use self::responders::{Choice, ResponderId, Responders};
use super::hub::{Hub, State};
use super::light::calls::PendingCall;
use super::light::wire::{Call, Topic};
use super::peers::outbox::Outbox;
use super::peers::wire::Control;
use super::subscribers::deliver::detach;
use super::{Config, Error};

/// Per-request overhead counted against a responder's byte limit.
const OVERHEAD: u64 = 256;
/// Bytes of the queue back to the requester that replies must leave free for control frames.
const CONTROL_RESERVE: u64 = 256 * 1024;
/// Pause before a request looks for a responder again, in a fleet with light nodes.
const RETRY_INTERVAL: Duration = Duration::from_millis(25);
/// The pause doubles up to this value while a light node has no gateway.
const RETRY_INTERVAL_MAX: Duration = Duration::from_millis(400);

pub(super) struct Requests {
    pub(super) relay: Relay,
    pending: PendingRequests,
    responders: Responders,
    calls: OrdMap<u64, oneshot::Sender<Result<Bytes, RequestError>>>,
    inboxes: OrdMap<ResponderId, Arc<Inbox>>,
}

impl Requests {
    pub(super) fn new(config: &Config) -> Self {
        Self {
            relay: Relay::new(config),
            pending: PendingRequests::new(pending::Limits::of(config)),
            responders: Responders::new(responders::Limits::of(config)),
            calls: OrdMap::new(),
            inboxes: OrdMap::new(),
        }
    }

    pub(super) fn has_responder(&self, channel: &[u8]) -> bool {
        self.responders.has(channel)
    }

    /// Returns the channels that have a responder on this node.
    pub(super) fn channels(&self) -> impl Iterator<Item = &Bytes> {
        self.responders.channels()
    }

    /// Returns the number of pending requests and the number of responders.
    pub(super) fn counts(&self) -> (usize, usize) {
        (self.pending.len(), self.responders.len())
    }
}

impl fmt::Debug for Requests {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (pending, responders) = self.counts();
        f.debug_struct("Requests")
            .field("pending", &pending)
            .field("responders", &responders)
            .finish()
    }
}

/// The caller's handle to a request in flight, which is cancelled on drop.
struct RequestHandle {
    hub: Arc<Hub>,
    id: u64,
    reply: oneshot::Receiver<Result<Bytes, RequestError>>,
}

impl RequestHandle {
    /// Returns the timeout error, or the result if it has just arrived.
    fn give_up(&mut self, waited: Duration) -> Result<Bytes, RequestError> {
        let mut state = self.hub.state();
        let was_sent = state.requests.pending.was_sent(self.id).unwrap_or(true);
        // Cancel under the same lock, or the request could still be sent after this check.
        if state.requests.calls.remove(&self.id).is_some() {
            state.update_requests(Event::Cancelled { id: self.id });
        }
        drop(state);
        // The reply may have arrived between the timeout and taking the lock.
        self.reply.try_recv().unwrap_or(Err(RequestError::Timeout { waited, was_sent }))
    }
}

impl Drop for RequestHandle {
    fn drop(&mut self) {
        let mut state = self.hub.state();
        if state.requests.calls.remove(&self.id).is_some() {
            state.update_requests(Event::Cancelled { id: self.id });
        }
    }
}

/// One search for a responder.
enum Attempt {
    Direct(RequestHandle),
    Gateway(PendingCall),
}

impl Hub {
    pub(super) async fn request(
        self: &Arc<Self>,
        channel: &[u8],
        payload: Bytes,
        limit: Duration,
    ) -> Result<Bytes, RequestError> {
        let started = Instant::now();
        let mut pause = RETRY_INTERVAL;
        let left = || limit.saturating_sub(started.elapsed());
        loop {
            let was_complete = self.state().fleet.is_complete();
            let result = match self.call(channel, &payload, left())? {
                Attempt::Direct(mut handle) => match timeout(left(), &mut handle.reply).await {
                    Ok(Ok(result)) => result,
                    Ok(Err(_)) | Err(_) => handle.give_up(limit),
                },
                Attempt::Gateway(call) => match call.reply(left()).await {
                    Some(Err(RequestError::Timeout { was_sent, .. })) => {
                        return Err(RequestError::Timeout { waited: limit, was_sent });
                    }
                    Some(result) => return result,
                    None => continue,
                },
            };
            if result != Err(RequestError::NoResponders) {
                return result;
            }
            let (may_be_new, is_complete) = {
                let state = self.state();
                let has_light_nodes = state.fleet.has_light_nodes() || !state.intake.is_direct();
                (
                    has_light_nodes && pause == RETRY_INTERVAL,
                    was_complete && state.fleet.is_complete(),
                )
            };
            // A light node may have a responder that its gateway does not know of yet.
            if is_complete && (!may_be_new || left() <= pause) {
                return result;
            }
            sleep(pause.min(left())).await;
            if left().is_zero() {
                return Err(RequestError::Timeout { waited: limit, was_sent: false });
            }
            pause = pause.saturating_mul(2).min(RETRY_INTERVAL_MAX);
        }
    }

    fn call(
        self: &Arc<Self>,
        channel: &[u8],
        payload: &Bytes,
        timeout: Duration,
    ) -> Result<Attempt, RequestError> {
        let size = channel.len() as u64;
        let limit = self.config.name_limit();
        if size > limit {
            return Err(RequestError::NameTooLong { size, limit });
        }
        let size = size.saturating_add(payload.len() as u64);
        let limit = self.config.message_max.as_u64();
        if size > limit {
            return Err(RequestError::TooLarge { size, limit });
        }
        let (done, reply) = oneshot::channel();
        let channel = Bytes::copy_from_slice(channel);
        let payload = detach(payload);
        let mut state = self.state();
        if state.is_stopped {
            return Err(RequestError::Closed { was_sent: false });
        }
        if !state.intake.is_direct() && !state.requests.has_responder(&channel) {
            let request = Call::Request { channel, payload, timeout };
            return self.request_up(&mut state, request).map(Attempt::Gateway);
        }
        if let Some(refusal) = state.requests.pending.check_limits(size) {
            return Err(refusal);
        }
        let id = state.next_number();
        state.requests.calls.insert(id, done);
        state.update_requests(Event::Asked { id, channel, payload });
        drop(state);
        Ok(Attempt::Direct(RequestHandle { hub: Arc::clone(self), id, reply }))
    }

    pub(super) fn respond(self: &Arc<Self>, channel: &[u8]) -> Result<Responder, Error> {
        let mut state = self.state();
        if state.is_stopped {
            return Err(Error::Closed);
        }
        let id = state.requests.responders.open(channel)?;
        let inbox = Arc::new(Inbox::new(Bytes::copy_from_slice(channel)));
        state.requests.inboxes.insert(id, Arc::clone(&inbox));
        state.on_topic_changed(Topic::Requests(inbox.channel.clone()));
        drop(state);
        Ok(Responder::new(Arc::clone(self), id, inbox))
    }
}

impl State {
    /// Feeds an event to the pending requests and executes all resulting actions.
    pub(super) fn update_requests(&mut self, event: Event) {
        let mut actions = VecDeque::from(self.requests.pending.handle(event));
        while let Some(action) = actions.pop_front() {
            if let Some(event) = self.execute_action(action) {
                actions.extend(self.requests.pending.handle(event));
            }
        }
    }

    fn execute_action(&mut self, action: Action) -> Option<Event> {
        match action {
            Action::Dispatch { id, channel, payload } => {
                let refusal = self.dispatch(&channel, payload, Origin::Local { id })?;
                Some(Event::Refused { site: ResponderSite::Local, id, refusal })
            }
            Action::Seek { peer, id, channel } => {
                if let Some(peer_stream) = self.peer_streams.get(&peer) {
                    // When the outbox is full, the peer counts as one that does not answer.
                    let _full = peer_stream.outbox.push_control(&Control::Seek { id, channel });
                }
                None
            }
            Action::Send { peer, attempt, id, channel, payload } => {
                let outbox = &self.peer_streams.get(&peer)?.outbox;
                let frame = frame::request(attempt, id, &channel, &payload);
                if outbox.push_frame(frame) {
                    return None;
                }
                let waiting = outbox.stats().bytes;
                let limit = outbox.limit();
                Some(Event::LinkFull { peer, id, waiting, limit })
            }
            Action::End { id, result } => {
                if let Some(done) = self.requests.calls.remove(&id) {
                    // The caller may have been cancelled.
                    let _cancelled = done.send(result);
                }
                None
            }
        }
    }

    /// Queues a request for a responder here, or else on one of this node's light nodes. Returns a
    /// refusal if none can take it.
    fn dispatch(&mut self, channel: &[u8], payload: Bytes, origin: Origin) -> Option<Refusal> {
        let size = OVERHEAD + (channel.len() + payload.len()) as u64;
        let requests = &mut self.requests;
        match requests.responders.choose(channel, size) {
            Choice::Chosen(id) => {
                let inbox = requests.inboxes.get(&id)?;
                inbox.push(QueuedRequest { payload, size, origin });
                None
            }
            Choice::Busy { waiting, limit, unit } => {
                let is_bytes = unit == Unit::Bytes;
                Some(Refusal::Busy { waiting, limit, is_bytes })
            }
            Choice::NoResponder => self.relay(channel, &payload, origin),
        }
    }

    fn reject(&mut self, origin: Origin, refusal: Refusal) {
        match origin {
            Origin::Local { id } => {
                self.update_requests(Event::Refused { site: ResponderSite::Local, id, refusal })
            }
            Origin::Peer { outbox, id } => refuse(&outbox, id, refusal),
        }
    }

    /// Returns `true` if peers should send the requests for `channel` to this node.
    pub(super) fn can_respond(&self, channel: &[u8]) -> bool {
        (self.requests.has_responder(channel) && self.answers_for_itself())
            || self.requests.relay.responders.has(channel)
    }

    /// Handles a peer's request. `outbox` is the return path of the stream it arrived on.
    pub(super) fn on_request(&mut self, request: frame::Request, outbox: &Arc<Outbox>) {
        if self.can_respond(&request.channel) {
            self.accept_request(request, outbox);
        } else {
            refuse(outbox, request.id, Refusal::NoResponder);
        }
    }

    /// Dispatches a request from a peer or from the gateway, whose answer goes to `outbox`.
    pub(super) fn accept_request(&mut self, request: frame::Request, outbox: &Arc<Outbox>) {
        let frame::Request { id, channel, payload, .. } = request;
        let payload = detach(&payload);
        let origin = Origin::Peer { outbox: Arc::clone(outbox), id };
        if let Some(refusal) = self.dispatch(&channel, payload, origin) {
            refuse(outbox, id, refusal);
        }
    }

    pub(super) fn on_reply(&mut self, peer: NodeId, reply: frame::Reply) {
        let frame::Reply { id, payload } = reply;
        let payload = detach(&payload);
        self.update_requests(Event::Replied { site: ResponderSite::Peer(peer), id, payload });
    }

    pub(super) fn on_refusal(&mut self, peer: NodeId, id: u64, refusal: Refusal) {
        self.update_requests(Event::Refused { site: ResponderSite::Peer(peer), id, refusal });
    }

    pub(super) fn stop_requests(&mut self) {
        self.update_requests(Event::Stopped);
        for (responder, inbox) in std::mem::take(&mut self.requests.inboxes) {
            self.requests.responders.close(responder);
            for queued in inbox.close() {
                self.reject(queued.origin, Refusal::NoResponder);
            }
        }
    }
}

/// Sends a refusal. If it does not fit, breaks the stream so that the peer notices the loss.
fn refuse(outbox: &Outbox, id: u64, refusal: Refusal) {
    if !outbox.push_control(&Control::Refused { id, refusal }) {
        outbox.discard();
    }
}

/// Sends a reply on the return path, or a refusal if the reply does not fit.
fn reply(outbox: &Outbox, id: u64, payload: &[u8]) {
    let size = payload.len() as u64;
    let space = outbox.limit().saturating_sub(outbox.stats().bytes).saturating_sub(CONTROL_RESERVE);
    if size > space || !outbox.push_frame(frame::reply(id, payload)) {
        refuse(outbox, id, Refusal::TooLarge { size, limit: space });
    }
}
