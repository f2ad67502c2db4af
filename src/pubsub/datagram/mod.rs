//! Unreliable messages: one QUIC datagram each, for data that the next message replaces.
//!
//! ```text
//! publish_unreliable ──► local subscribers
//!           └──► numbered per peer ──► datagram (lossy) ──► drop if stale ──► peer's subscribers
//! ```
//!
//! Nothing is sent again, and losses are only counted. Invariant: for one publisher and channel, no
//! older message is delivered after a newer one.

mod track;
mod wire;

use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use bytes::Bytes;

pub(super) use self::track::SequenceTracker;
use self::wire::Source;
pub use self::wire::UNRELIABLE_MAX;
use super::hub::{Hub, State};
use super::peers::peer_stream::PeerStream;
use super::subscribers::deliver::MessageRef;
use super::{Error, Kind};
use crate::transport::{Class, Datagram, Datagrams, Peer};

/// Maximum number of datagrams processed per lock acquisition.
const BATCH_MAX: usize = 64;

#[derive(Debug, Default)]
pub(super) struct SendCounters {
    /// The next sequence number.
    next: AtomicU64,
    unsent: AtomicU64,
}

/// Counters of the unreliable messages between this node and one peer.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct UnreliableReport {
    /// Messages handed to the transport for the peer.
    pub sent: u64,
    /// Messages not sent because the link was down or congested.
    pub unsent: u64,
    /// Messages received from the peer and passed on to any matching subscribers.
    pub received: u64,
    /// Messages from the peer that have not arrived so far.
    pub missing: u64,
    /// Messages dropped because a newer one for the same channel had already arrived.
    pub stale: u64,
    /// Messages from the peer that could not be decoded.
    pub malformed: u64,
}

impl UnreliableReport {
    pub(super) fn of(peer_stream: &PeerStream) -> Self {
        let SendCounters { next, unsent } = &*peer_stream.datagrams;
        let unsent = unsent.load(Ordering::Relaxed);
        let counts = peer_stream.tracker.counts;
        Self {
            sent: next.load(Ordering::Relaxed).saturating_sub(unsent),
            unsent,
            received: counts.received,
            missing: counts.missing,
            stale: counts.stale,
            malformed: counts.malformed,
        }
    }
}

struct Target {
    peer: Peer,
    peer_stream: u64,
    counters: Arc<SendCounters>,
}

impl Hub {
    /// Publishes an unreliable message and returns the number of local subscriptions reached.
    pub(super) fn publish_unreliable(
        &self,
        kind: Kind,
        channel: &[u8],
        payload: Bytes,
    ) -> Result<u64, Error> {
        let size = channel.len().saturating_add(payload.len());
        if size > UNRELIABLE_MAX {
            return Err(Error::DatagramTooLarge { size, limit: UNRELIABLE_MAX });
        }
        self.check(channel, &payload)?;
        let mut state = self.state();
        if state.is_stopped {
            return Err(Error::Closed);
        }
        let position = self.positions.written();
        state.traffic.unreliable += 1;
        let targets = state.targets(kind, channel);
        let post = MessageRef { channel, payload: &payload, position };
        let reached = state.deliver(kind, post);
        drop(state);
        let Some(links) = &self.links else { return Ok(reached) };
        for Target { peer, peer_stream, counters } in targets {
            let source = Source { generation: links.generation, peer_stream };
            let number = counters.next.fetch_add(1, Ordering::Relaxed);
            let body = wire::encode(source, number, position, kind, channel, &payload);
            if let Err(error) = links.transport.datagram(&peer, Class::Publish, body) {
                counters.unsent.fetch_add(1, Ordering::Relaxed);
                tracing::trace!(address = %peer.address, "unreliable message: {error}");
            }
        }
        Ok(reached)
    }

    pub(super) async fn receive(self: Arc<Self>, mut inbox: Datagrams) {
        let mut stopped = pin!(self.stopped());
        let mut batch = Vec::new();
        loop {
            let count = tokio::select! {
                biased;
                () = &mut stopped => return,
                count = inbox.receive(&mut batch, BATCH_MAX) => count,
            };
            if count == 0 {
                return;
            }
            let mut state = self.state();
            batch.drain(..).for_each(|datagram| state.receive_unreliable(datagram));
        }
    }
}

impl State {
    fn targets(&mut self, kind: Kind, channel: &[u8]) -> Vec<Target> {
        let pruners = self.interest.pruners(kind, channel);
        let is_pruner = |id: &crate::ids::NodeId| pruners.binary_search(id).is_ok();
        for (_, peer_stream) in self.peer_streams.iter_mut().filter(|(id, _)| is_pruner(id)) {
            peer_stream.withheld += 1;
        }
        let target = |(id, peer_stream): (&crate::ids::NodeId, &PeerStream)| Target {
            peer: Peer { id: Some(*id), address: peer_stream.address },
            peer_stream: peer_stream.number,
            counters: Arc::clone(&peer_stream.datagrams),
        };
        self.peer_streams.iter().filter(|(id, _)| !is_pruner(id)).map(target).collect()
    }

    fn receive_unreliable(&mut self, datagram: Datagram) {
        let Datagram { remote, class, body } = datagram;
        // Without a peer stream there is no state to order the sender's messages by.
        let Some(peer_stream) = self.peer_streams.get_mut(&remote.id) else { return };
        let message = Some(body).filter(|_| class == Class::Publish).and_then(wire::decode);
        let Some(message) = message else {
            peer_stream.tracker.counts.malformed += 1;
            return;
        };
        if peer_stream.tracker.accept(&message) {
            let wire::UnreliableMessage { kind, channel, payload, position, .. } = message;
            let post = MessageRef { channel: &channel, payload: &payload, position };
            if self.deliver(kind, post) == 0 {
                let mut names = Vec::new();
                self.on_unwanted(remote.id, (kind, &channel), false, &mut names);
                self.prune(remote.id, names);
            }
        }
    }
}
