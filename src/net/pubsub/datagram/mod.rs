//! Unreliable messages: one QUIC datagram each, for data that the next message replaces.
//!
//! ```text
//! publish_unreliable ──► local subscribers
//!           └──► numbered per peer ──► datagram (lossy) ──► drop if stale ──► peer's subscribers
//! ```
//!
//! Nothing is sent again, and losses are only counted. Invariant: for one publisher and channel, no
//! older message is delivered after a newer one.
//!
//! A datagram goes to each node that may have subscribers. Datagrams are numbered separately from
//! the messages of the peer stream. Gateways pass them on to and from light nodes, and the
//! publisher's own number keeps them in order on any path. QUIC sends datagrams before stream data,
//! so `transport/pace.rs` keeps them from occupying a link for more than 50 ms.

mod track;
mod wire;

use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use bytes::Bytes;
use quorate_base::ids::NodeId;

pub(super) use self::track::SequenceTracker;
pub use self::wire::UNRELIABLE_MAX;
use self::wire::{Flow, Hop, Source, UnreliableMessage};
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
    pub(super) fn of(sent: &SendCounters, tracker: &SequenceTracker) -> Self {
        let SendCounters { next, unsent } = sent;
        let unsent = unsent.load(Ordering::Relaxed);
        let counts = tracker.counts;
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

pub(super) struct Target {
    pub(super) peer: Peer,
    pub(super) peer_stream: u64,
    pub(super) counters: Arc<SendCounters>,
}

type Targets = Vec<(Hop, Target)>;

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
        let key = (state.node, state.generation, kind == Kind::Sharded, channel);
        let id = BuildHasherDefault::<DefaultHasher>::default().hash_one(key);
        let node = state.node;
        let number = state.traffic.unreliable;
        let gateway = state.gateway_target();
        let flow = Some(Flow { id, number, hop: Hop::Peer });
        // Mark the message as seen, because it may come back during a change of gateway.
        state.intake.seen.check_flow(id, number);
        let targets = match gateway {
            Some(gateway) => vec![(Hop::Gateway, gateway)],
            None => state.next_hops(Hop::Gateway, node, kind, channel),
        };
        let post = MessageRef { channel, payload: &payload, position };
        let reached = state.deliver(kind, post);
        drop(state);
        self.send_unreliable(targets, flow, kind, post);
        Ok(reached)
    }

    fn send_unreliable(
        &self,
        targets: Targets,
        flow: Option<Flow>,
        kind: Kind,
        post: MessageRef<'_>,
    ) {
        let Some(links) = &self.links else { return };
        let MessageRef { channel, payload, position } = post;
        for (hop, Target { peer, peer_stream, counters }) in targets {
            let flow = flow.map(|flow| Flow { hop, ..flow });
            let source = Source { generation: links.generation, peer_stream };
            let number = counters.next.fetch_add(1, Ordering::Relaxed);
            let body = wire::encode(source, number, flow, position, kind, channel, payload);
            if let Err(error) = links.transport.datagram(&peer, Class::Publish, body) {
                counters.unsent.fetch_add(1, Ordering::Relaxed);
                tracing::trace!(address = %peer.address, "unreliable message: {error}");
            }
        }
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
            let relayed: Vec<_> =
                batch.drain(..).filter_map(|it| state.receive_unreliable(it)).collect();
            drop(state);
            for (targets, message) in relayed {
                let UnreliableMessage { flow, kind, channel, payload, position, .. } = message;
                let post = MessageRef { channel: &channel, payload: &payload, position };
                self.send_unreliable(targets, flow, kind, post);
            }
        }
    }
}

impl State {
    fn targets(&mut self, kind: Kind, channel: &[u8]) -> Vec<Target> {
        let pruners = self.interest.pruners(kind, channel);
        let is_pruner = |id: &NodeId| pruners.binary_search(id).is_ok();
        for (_, peer_stream) in self.peer_streams.iter_mut().filter(|(id, _)| is_pruner(id)) {
            peer_stream.withheld += 1;
        }
        let target = |(id, peer_stream): (&NodeId, &PeerStream)| Target {
            peer: Peer { id: Some(*id), address: peer_stream.address },
            peer_stream: peer_stream.number,
            counters: Arc::clone(&peer_stream.datagrams),
        };
        self.peer_streams.iter().filter(|(id, _)| !is_pruner(id)).map(target).collect()
    }

    /// Returns the next targets of a message received from `sender` by `hop`.
    fn next_hops(&mut self, hop: Hop, sender: NodeId, kind: Kind, channel: &[u8]) -> Targets {
        let peers = match hop {
            Hop::Gateway => self.targets(kind, channel),
            Hop::Peer => Vec::new(),
            Hop::LightNode => return Vec::new(),
        };
        let light = self.downlinks.datagram_targets(kind, channel, sender);
        let peers = peers.into_iter().map(|target| (Hop::Peer, target));
        peers.chain(light.into_iter().map(|target| (Hop::LightNode, target))).collect()
    }

    /// Delivers a datagram. Returns its message if a gateway must pass it on.
    fn receive_unreliable(&mut self, datagram: Datagram) -> Option<(Targets, UnreliableMessage)> {
        let Datagram { remote, class, body } = datagram;
        let message = (class == Class::Publish).then_some(body).and_then(wire::decode);
        let Some(message) = message else {
            self.peer_streams.get_mut(&remote.id)?.tracker.counts.malformed += 1;
            return None;
        };
        let UnreliableMessage { flow, kind, ref channel, ref payload, position, .. } = message;
        let hop = flow.map_or(Hop::Peer, |flow| flow.hop);
        let is_in_order = match hop {
            // Without a peer stream there is no state to order the sender's messages by.
            Hop::Peer => self.peer_streams.get_mut(&remote.id)?.tracker.accept(&message),
            Hop::LightNode if self.gateway() == Some(remote.id) => {
                self.uplink.tracker.accept(&message)
            }
            Hop::LightNode | Hop::Gateway => true,
        };
        if !is_in_order {
            return None;
        }
        let is_new = flow.is_none_or(|flow| self.intake.seen.check_flow(flow.id, flow.number));
        let post = MessageRef { channel, payload, position };
        if is_new && self.deliver(kind, post) == 0 && hop == Hop::Peer {
            let mut names = Vec::new();
            self.on_unwanted(remote.id, (kind, channel), false, &mut names);
            self.prune(remote.id, names);
        }
        let targets = self.next_hops(hop, remote.id, kind, channel);
        (!targets.is_empty()).then_some((targets, message))
    }
}
