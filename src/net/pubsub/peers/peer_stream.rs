//! The outgoing peer stream to one peer, which reconnects until the peer is unlinked.
//!
//! ```text
//! link ──► Dialling ──hello sent──► Up ──broken──► pause ──► Dialling …          unlink or stop: end
//! ```
//!
//! One task writes the peer's outbox. Invariants: there is one QUIC stream and one writer at a
//! time, so messages arrive in order; a new stream repeats the unconfirmed messages, and the peer
//! skips those it has.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use quorate_base::ids::{FormationId, GroupId, NodeId};
use quorate_base::task::when_woken;
use tokio::task::JoinHandle;
use tokio::time::{Instant, timeout};

use super::arrivals::Gap;
use super::outbox::Outbox;
use super::wire::{self, Control, Frame, Hello, Repeat};
use crate::pubsub::hub::{Hub, State};
use crate::pubsub::interest::Event;
use crate::pubsub::interest::actions::{self, ProtocolError};
use crate::pubsub::{datagram, requests};
use crate::transport::{self, Class, FrameReceiver, FrameSender, Peer, Purpose, Transport};

/// The purpose of all peer streams. Messages belong to no Raft group or formation.
pub(crate) const PURPOSE: Purpose =
    Purpose { class: Class::Publish, group: GroupId(0), formation: FormationId::NONE };

/// How long to redial a peer that requested a stream but is not known to be a member.
const UNCONFIRMED_TIMEOUT: Duration = Duration::from_secs(10);
/// How long a finished peer stream waits until its peer has received everything.
pub(crate) const FINISH_TIMEOUT: Duration = Duration::from_secs(1);

/// The transport and identity with which this node reaches its peers.
#[derive(Debug)]
pub(crate) struct Links {
    pub(crate) transport: Transport,
    pub(crate) node: NodeId,
    pub(crate) generation: u64,
}

#[derive(Debug)]
pub(crate) struct PeerStream {
    pub(crate) outbox: Arc<Outbox>,
    pub(crate) address: SocketAddr,
    pub(crate) is_up: bool,
    /// Whether a query to the peer timed out and the peer has not replied since.
    pub(crate) is_silent: bool,
    /// Whether the peer's process is known to be dead, even if the link still looks up.
    is_dead: bool,
    /// Whether the peer is a known member, rather than having only requested the stream.
    pub(crate) is_confirmed: bool,
    /// Number of QUIC streams opened so far.
    pub(crate) streams: u64,
    /// How many messages were not sent because no subscriber at the peer listens.
    pub(crate) withheld: u64,
    /// The id of the current or most recent QUIC stream.
    pub(crate) attempt: u64,
    pub(crate) number: u64,
    /// See [`Repeat::origin`].
    pub(super) origin: u64,
    /// The log position in the last [`Control::Behind`], which the peer must deliver before later
    /// frames.
    log_fence: u64,
    /// Counters of the unreliable messages sent to the peer.
    pub(crate) datagrams: Arc<datagram::SendCounters>,
    pub(crate) tracker: datagram::SequenceTracker,
    task: Option<JoinHandle<()>>,
}

impl PeerStream {
    /// Makes the peer deliver the log's messages up to `position` before any later frame.
    pub(crate) fn fence_after(&mut self, position: u64) {
        if self.log_fence != position && self.outbox.push_control(&Control::Behind { position }) {
            self.log_fence = position;
        }
    }

    /// Sends the [`Control::ReplyTo`] for the next message, if the stream is up.
    pub(crate) fn send_reply_to(&self, reply_to: &Bytes) {
        if self.is_up {
            // If the hint is dropped, the reply is simply broadcast.
            let _full = self.outbox.push_frame(reply_to.clone());
        }
    }

    pub(crate) fn finish(&self) {
        self.outbox.finish();
    }

    pub(crate) const fn is_responsive(&self) -> bool {
        self.is_up && !self.is_silent && !self.is_dead
    }

    /// Returns `true` if the peer is dead, or its stream has ended and is not back.
    pub(crate) const fn is_broken(&self) -> bool {
        self.is_dead || (!self.is_up && self.streams > 0)
    }

    /// Returns `true` if the peer may be alive, and would take repeated messages.
    pub(super) fn may_resume(&self) -> bool {
        !self.is_dead && self.outbox.has_history()
    }

    pub(crate) const fn take_task(&mut self) -> Option<JoinHandle<()>> {
        self.task.take()
    }
}

impl Hub {
    /// Starts a peer stream or updates its address. Returns `None` if this node is standalone, has
    /// stopped or is `peer` itself.
    pub(crate) fn link(
        self: &Arc<Self>,
        peer: NodeId,
        address: SocketAddr,
        is_confirmed: bool,
    ) -> Option<Arc<Outbox>> {
        self.link_locked(&mut self.state(), peer, address, is_confirmed)
    }

    /// Like [`Hub::link`], for a caller that holds the lock.
    pub(crate) fn link_locked(
        self: &Arc<Self>,
        state: &mut State,
        peer: NodeId,
        address: SocketAddr,
        is_confirmed: bool,
    ) -> Option<Arc<Outbox>> {
        let links = self.links.as_ref()?;
        if state.is_stopped || peer == links.node {
            return None;
        }
        if let Some(peer_stream) = state.peer_streams.get_mut(&peer) {
            peer_stream.address = address;
            peer_stream.is_confirmed |= is_confirmed;
            return Some(Arc::clone(&peer_stream.outbox));
        }
        // Start at 1 if anything was published before, so that the peer sees a gap.
        let first = u64::from(state.has_earlier_messages());
        let limit = self.config.outbox_max.as_u64();
        let kept = state.absent.take(peer, address);
        let number = state.next_number();
        let (origin, outbox) = kept.unwrap_or_else(|| (number, Outbox::starting_at(first, limit)));
        let outbox = Arc::new(outbox);
        let task =
            self.task("outgoing messages").spawn(run(Arc::clone(self), peer, Arc::clone(&outbox)));
        let peer_stream = PeerStream {
            outbox: Arc::clone(&outbox),
            address,
            is_up: false,
            log_fence: 0,
            is_silent: false,
            is_dead: false,
            is_confirmed,
            streams: 0,
            withheld: 0,
            attempt: 0,
            number,
            origin,
            datagrams: Arc::default(),
            tracker: datagram::SequenceTracker::default(),
            task: Some(task),
        };
        state.peer_streams.insert(peer, peer_stream);
        state.update_requests(requests::Event::Linked(peer));
        state.notify_change();
        Some(outbox)
    }

    pub(crate) fn unlink(&self, peer: NodeId) {
        self.state().unlink(peer);
    }
}

impl State {
    pub(crate) fn unlink(&mut self, peer: NodeId) {
        if let Some(peer_stream) = self.peer_streams.remove(&peer) {
            peer_stream.outbox.discard();
            let was_replica = peer_stream.is_confirmed || self.fleet.is_light(peer);
            if was_replica && self.arrivals.get(peer).is_none() {
                // The peer's stream never arrived here, so any messages it published were lost.
                self.report_gap(peer, Some(Gap::UNKNOWN));
            }
            self.on_unlinked(peer);
        }
        self.forget(peer);
    }

    /// Unlinks a peer that needs no more messages. It gets the queued ones, and sees no loss.
    pub(crate) fn unlink_cleanly(&mut self, peer: NodeId) {
        if let Some(peer_stream) = self.peer_streams.remove(&peer) {
            peer_stream.finish();
            self.on_unlinked(peer);
        }
        self.forget(peer);
    }

    fn on_unlinked(&mut self, peer: NodeId) {
        self.find_detached();
        self.update_interest(Event::PeerReset(peer));
        self.abandon_queries(peer);
        self.update_requests(requests::Event::Unlinked(peer));
    }

    /// Marks a peer as dead without waiting for its link to time out.
    pub(crate) fn mark_dead(&mut self, peer: NodeId) {
        if let Some(peer_stream) = self.peer_streams.get_mut(&peer) {
            peer_stream.is_dead = true;
        }
        self.absent.remove(peer);
        self.uplink.on_death(peer);
        self.on_light_node_gone(peer);
        self.abandon_queries(peer);
        self.update_requests(requests::Event::Unlinked(peer));
    }

    /// Marks peers that timed out. Queries do not wait for them until they reply again.
    pub(crate) fn mark_silent(&mut self, peers: &BTreeSet<NodeId>) {
        for peer in peers {
            if let Some(peer_stream) = self.peer_streams.get_mut(peer) {
                peer_stream.is_silent = true;
            }
        }
    }

    /// Stops waiting for `peer` in all pending counts and queries.
    fn abandon_queries(&mut self, peer: NodeId) {
        self.counts.remove_peer(peer);
        self.queries.remove_peer(peer);
    }

    /// Returns the peer stream that owns `outbox`, unless it has been replaced.
    fn peer_stream(&mut self, peer: NodeId, outbox: &Arc<Outbox>) -> Option<&mut PeerStream> {
        self.peer_streams
            .get_mut(&peer)
            .filter(|peer_stream| Arc::ptr_eq(&peer_stream.outbox, outbox))
    }

    /// Marks the peer stream as connected and returns the first frames to send.
    fn on_connected(
        &mut self,
        peer: NodeId,
        outbox: &Arc<Outbox>,
        generation: u64,
    ) -> Option<Vec<Bytes>> {
        let attempt = self.next_number();
        let peer_stream = self.peer_stream(peer, outbox)?;
        peer_stream.attempt = attempt;
        peer_stream.is_up = true;
        peer_stream.is_silent = false;
        peer_stream.is_dead = false;
        peer_stream.streams += 1;
        let hello = Hello {
            generation,
            attempt,
            peer_stream: peer_stream.number,
            next: outbox.start_stream(),
        };
        let repeat = Repeat { origin: peer_stream.origin, first: outbox.rewind() };
        let mut frames = vec![wire::control(&Control::Resume { hello, repeat })];
        // The `Behind` frames between the repeated messages were not kept.
        if self.logged_position > 0 && repeat.first < hello.next {
            frames.push(wire::control(&Control::Behind { position: self.logged_position }));
        }
        self.update_interest(Event::PeerReset(peer));
        self.update_requests(requests::Event::Up { peer, attempt });
        self.repeat_served(outbox);
        Some(frames)
    }

    /// Marks the peer stream as disconnected since `since`. Returns `true` to redial.
    fn on_disconnected(&mut self, peer: NodeId, outbox: &Arc<Outbox>, since: Instant) -> bool {
        let Some(peer_stream) = self.peer_stream(peer, outbox) else { return false };
        peer_stream.is_up = false;
        // The last `Behind` frame may have been lost with the stream.
        peer_stream.log_fence = 0;
        let is_expired = !peer_stream.is_confirmed && since.elapsed() >= UNCONFIRMED_TIMEOUT;
        if is_expired {
            self.unlink(peer);
        } else {
            // New messages are queued for the next stream, which must start with all channels, even
            // those that the peer had opted out of.
            self.update_interest(Event::PeerReset(peer));
            self.abandon_queries(peer);
            self.update_requests(requests::Event::Down(peer));
        }
        !is_expired && outbox.is_open()
    }
}

/// Drives a peer stream, reconnecting with exponential backoff.
async fn run(hub: Arc<Hub>, peer: NodeId, outbox: Arc<Outbox>) {
    let mut backoff = hub.config.redial_min;
    let mut last_up = Instant::now();
    loop {
        let opened = Instant::now();
        let result = tokio::select! {
            biased;
            result = run_stream(&hub, peer, &outbox) => result,
            () = when_woken(outbox.discarded()) => return,
        };
        match result {
            Ok(()) => return,
            Err(StreamError { was_up, reason }) => {
                tracing::debug!(%peer, was_up, "peer stream broke: {reason}");
                if was_up {
                    last_up = Instant::now();
                    // Reset the backoff only after a stable connection, so a flapping peer still
                    // backs off.
                    if opened.elapsed() > hub.config.redial_max {
                        backoff = hub.config.redial_min;
                    }
                }
            }
        }
        if !hub.state().on_disconnected(peer, &outbox, last_up) {
            return;
        }
        tokio::select! {
            biased;
            () = tokio::time::sleep(backoff) => {}
            () = outbox.ended() => return,
        }
        backoff = backoff.saturating_mul(2).min(hub.config.redial_max);
    }
}

struct StreamError {
    was_up: bool,
    reason: transport::Error,
}

/// Opens and drives one QUIC stream. Returns `Ok` when there is nothing more to send.
async fn run_stream(hub: &Arc<Hub>, peer: NodeId, outbox: &Arc<Outbox>) -> Result<(), StreamError> {
    let dial_error = |reason| StreamError { was_up: false, reason };
    let Some(links) = &hub.links else { return Ok(()) };
    let Some(address) =
        hub.state().peer_stream(peer, outbox).map(|peer_stream| peer_stream.address)
    else {
        return Ok(());
    };
    let target = Peer { id: Some(peer), address };
    let (mut sender, mut receiver, _) =
        links.transport.open(&target, PURPOSE).await.map_err(dial_error)?;
    let Some(opening) = hub.state().on_connected(peer, outbox, links.generation) else {
        return Ok(());
    };
    let result = tokio::select! {
        biased;
        result = when_woken(write(&mut sender, opening, outbox)) => result,
        reason = when_woken(read(&mut receiver, hub, peer, outbox)) => Err(reason),
    };
    result.map_err(|reason| StreamError { was_up: true, reason })
}

async fn write(
    sender: &mut FrameSender,
    mut opening: Vec<Bytes>,
    outbox: &Outbox,
) -> Result<(), transport::Error> {
    sender.send_all(&mut opening).await?;
    while let Some(mut frames) = outbox.take().await {
        sender.send_all(&mut frames).await?;
    }
    if outbox.is_discarded() {
        // Do not finish the stream: a clean end would signal that no messages were lost.
        return Ok(());
    }
    sender.finish();
    let _timed_out = timeout(FINISH_TIMEOUT, sender.stopped()).await;
    Ok(())
}

async fn read(
    receiver: &mut FrameReceiver,
    hub: &Hub,
    peer: NodeId,
    outbox: &Arc<Outbox>,
) -> transport::Error {
    loop {
        let frame = match receiver.receive().await {
            Ok(Some(frame)) => frame,
            Ok(None) => {
                return transport::Error::Malformed { what: "end of a peer stream's answers" };
            }
            Err(error) => return error,
        };
        let result = match wire::decode(frame) {
            Ok(Frame::Control(control)) => hub.handle_control(peer, outbox, control),
            Ok(Frame::Reply(reply)) => {
                hub.state().on_reply(peer, reply);
                Ok(())
            }
            Ok(Frame::Message(_) | Frame::Request(_)) => Err(ProtocolError::UnexpectedFrame),
            Err(error) => {
                tracing::warn!(%peer, "broke the peer stream: {error}");
                return transport::Error::Malformed { what: "answer on a peer stream" };
            }
        };
        if let Err(fault) = result {
            tracing::warn!(%peer, "broke the peer stream: {fault}");
            return transport::Error::Malformed { what: "answer on a peer stream" };
        }
    }
}

impl Hub {
    fn handle_control(
        &self,
        peer: NodeId,
        outbox: &Arc<Outbox>,
        control: Control,
    ) -> Result<(), ProtocolError> {
        let limit = self.config.name_limit();
        let mut state = self.state();
        let Some(peer_stream) = state.peer_stream(peer, outbox) else { return Ok(()) };
        peer_stream.is_silent = false;
        match control {
            Control::Counts(counts) => state.add_counts(peer, &counts),
            Control::Answer { id, answer, is_last } => {
                state.queries.add_answer(id, peer, is_last, |answers| answers.push(answer));
            }
            Control::Prune { names } => {
                actions::check_names(&names, limit)?;
                state.update_interest(Event::Pruned { peer, names });
            }
            Control::Graft { id, names } => {
                actions::check_names(&names, limit)?;
                let actions =
                    state.interest.handle(Event::GraftRequested { peer, id, names: &names });
                state.execute(actions)?;
            }
            Control::SeekReply { id, has_responder } => {
                state.update_requests(requests::Event::SeekReply { peer, id, has_responder });
            }
            Control::Refused { id, refusal } => state.on_refusal(peer, id, refusal),
            Control::Received { next } => outbox.confirm(next),
            Control::Retired
            | Control::Resume { .. }
            | Control::Run { .. }
            | Control::Attach { .. }
            | Control::Attached { .. }
            | Control::Grafted { .. }
            | Control::Query { .. }
            | Control::Behind { .. }
            | Control::ReplyTo { .. }
            | Control::Serves { .. }
            | Control::Detached { .. }
            | Control::Lost { .. }
            | Control::Seek { .. } => return Err(ProtocolError::UnexpectedFrame),
        }
        Ok(())
    }
}
