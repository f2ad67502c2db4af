//! Admits incoming connections, and accepts their streams.
//!
//! ```text
//! datagrams ─► address validated? ─no─► retry            (costs the sender a round trip, this node no memory)
//!                  └─yes─► handshake slot free? ─no─► refused
//!                               └─► TLS ─► hello ─► streams, each with its header first ─► Incoming, datagrams
//! ```
//!
//! Invariant: an unauthenticated connection holds one handshake slot, for no longer than the
//! handshake timeout (which grows while this node is overloaded).

use std::collections::VecDeque;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use quorate_base::ids::NodeId;
use quorate_base::ordered::{OrdMap, OrdSet};
use tokio::sync::mpsc;
use tokio::time::Instant;

use super::close::{self, MALFORMED, REFUSED, STALLED, SUPERSEDED};
use super::datagrams::DatagramSender;
use super::frame::FrameReceiver;
use super::health::{Breaker, Health};
use super::mesh::HelloStream;
use super::monitor::Dialler;
use super::notice::Kind;
use super::stream::{self, StreamHeader};
use super::{Class, Config, Error, Inbound, Remote, Shared, hello};

/// How long duplicates of a dial's first packet are ignored.
const REPEAT_WINDOW: Duration = Duration::from_millis(100);
const RECENT_DIALS_MAX: usize = 4_096;

/// The dials that were answered with a retry within [`REPEAT_WINDOW`].
#[derive(Default)]
struct RecentDials {
    ids: OrdSet<quinn::ConnectionId>,
    by_age: VecDeque<(quinn::ConnectionId, Instant)>,
}

impl RecentDials {
    /// Returns `false` for a duplicate.
    fn insert(&mut self, id: quinn::ConnectionId) -> bool {
        while let Some((oldest, at)) = self.by_age.front()
            && (at.elapsed() >= REPEAT_WINDOW || self.ids.len() >= RECENT_DIALS_MAX)
        {
            self.ids.remove(oldest);
            self.by_age.pop_front();
        }
        let is_new = self.ids.insert(id);
        self.by_age.extend(is_new.then(|| (id, Instant::now())));
        is_new
    }
}

#[derive(Debug, Default)]
struct HandshakeCounts {
    total: usize,
    by_ip: OrdMap<IpAddr, usize>,
}

#[derive(Debug, Default)]
pub(super) struct HandshakeGate(Mutex<HandshakeCounts>);

/// A permit for one handshake, released on drop.
struct HandshakeSlot {
    gate: Arc<HandshakeGate>,
    ip: IpAddr,
}

impl HandshakeGate {
    fn try_acquire(self: &Arc<Self>, ip: IpAddr, config: &Config) -> Option<HandshakeSlot> {
        let mut counts = self.0.lock();
        let ip_count = counts.by_ip.get(&ip).copied().unwrap_or(0);
        if counts.total >= config.handshakes_max || ip_count >= config.handshakes_per_ip_max {
            return None;
        }
        counts.total += 1;
        counts.by_ip.insert(ip, ip_count + 1);
        drop(counts);
        Some(HandshakeSlot { gate: Arc::clone(self), ip })
    }
}

impl Drop for HandshakeSlot {
    fn drop(&mut self) {
        let mut counts = self.gate.0.lock();
        counts.total = counts.total.saturating_sub(1);
        let ip_count = counts.by_ip.get(&self.ip).copied().unwrap_or(0);
        if ip_count > 1 {
            counts.by_ip.insert(self.ip, ip_count - 1);
        } else {
            counts.by_ip.remove(&self.ip);
        }
    }
}

#[derive(Clone, Debug)]
struct InboundLink {
    connection: quinn::Connection,
    health: Arc<Health>,
    datagrams: Arc<DatagramSender>,
}

impl InboundLink {
    fn is_up(&self) -> bool {
        self.connection.close_reason().is_none() && !self.health.is_suspended()
    }
}

/// The incoming connections of each peer, oldest first.
#[derive(Debug, Default)]
pub(super) struct InboundConnections(Mutex<OrdMap<NodeId, (Remote, Vec<InboundLink>)>>);

/// A connection's entry in [`InboundConnections`], removed on drop.
struct Registration {
    inbound: Arc<InboundConnections>,
    id: NodeId,
    link: InboundLink,
}

impl InboundConnections {
    /// Adds a connection and closes the oldest of the same node when it has too many.
    fn add(
        self: &Arc<Self>,
        remote: &Remote,
        link: InboundLink,
        config: &Config,
    ) -> Result<Registration, String> {
        let id = remote.id;
        let mut peers = self.0.lock();
        if peers.len() >= config.nodes_max && !peers.contains_key(&id) {
            return Err(format!(
                "{} nodes are connected, the limit is {}",
                peers.len(),
                config.nodes_max
            ));
        }
        let (stored, connections) = peers.entry(id).or_insert_with(|| (remote.clone(), Vec::new()));
        stored.clone_from(remote);
        connections.push(link.clone());
        let surplus = connections.len().saturating_sub(config.connections_per_node_max.max(1));
        connections.drain(..surplus).for_each(|oldest| oldest.connection.close(SUPERSEDED, b""));
        Ok(Registration { inbound: Arc::clone(self), id, link })
    }

    pub(super) fn count(&self) -> usize {
        let peers = self.0.lock();
        peers.values().flat_map(|(_, connections)| connections).filter(|it| it.is_up()).count()
    }

    /// Returns each wanted peer with the source address of its newest connection.
    pub(super) fn callers(&self, is_wanted: impl Fn(&Remote) -> bool) -> Vec<(Remote, SocketAddr)> {
        let with_source = |(remote, connections): &(Remote, Vec<InboundLink>)| {
            let open = connections.last().filter(|it| is_wanted(remote) && it.is_up())?;
            Some((remote.clone(), open.connection.remote_address()))
        };
        self.0.lock().values().filter_map(with_source).collect()
    }

    /// Returns the datagram sender of the newest connection that `peer` has dialled, among those
    /// that close when idle (`mesh.rs`).
    pub(super) fn datagram_sender(&self, peer: NodeId) -> Option<Arc<DatagramSender>> {
        let peers = self.0.lock();
        let link = peers.get(&peer)?.1.iter().rfind(|it| it.health.is_on_demand() && it.is_up())?;
        Some(Arc::clone(&link.datagrams))
    }

    /// Closes all connections and returns their number.
    pub(super) fn close_all(&self) -> usize {
        let peers = self.0.lock();
        let connections = peers.values().flat_map(|(_, connections)| connections);
        connections.map(|link| link.connection.close(STALLED, b"")).count()
    }
}

impl Drop for Registration {
    fn drop(&mut self) {
        let mut peers = self.inbound.0.lock();
        if let Some((_, connections)) = peers.get_mut(&self.id) {
            connections.retain(|other| !Arc::ptr_eq(&other.health, &self.link.health));
            if connections.is_empty() {
                peers.remove(&self.id);
            }
        }
    }
}

pub(super) async fn run(
    shared: Arc<Shared>,
    endpoint: quinn::Endpoint,
    inbox: mpsc::Sender<Inbound>,
) {
    // Nodes that this one dials itself, such as the other voters, have slots of their own. A crowd
    // of starting nodes cannot lock them out.
    let [known, unknown] = [(); 2].map(|()| Arc::new(HandshakeGate::default()));
    let mut recent = RecentDials::default();
    while let Some(incoming) = endpoint.accept().await {
        // A stateless retry proves the source address before a handshake slot is spent on it.
        if !incoming.remote_address_validated() {
            // A dialler that has given up answers each retry with a close, which looks like a new
            // dial and would trigger another retry. Ignoring duplicates breaks the loop.
            if !recent.insert(incoming.orig_dst_cid()) {
                incoming.ignore();
                continue;
            }
            if let Err(error) = incoming.retry() {
                error.into_incoming().ignore();
            }
            continue;
        }
        let address = incoming.remote_address();
        let gate = if shared.links.contains(address) { &known } else { &unknown };
        match gate.try_acquire(address.ip(), &shared.config) {
            Some(slot) => {
                shared.owner.task("incoming link").spawn(handle_connection(
                    Arc::clone(&shared),
                    incoming,
                    slot,
                    inbox.clone(),
                ));
                // Start one handshake per scheduler turn, so a burst cannot delay heartbeats.
                tokio::task::yield_now().await;
            }
            None => incoming.refuse(),
        }
    }
}

async fn handle_connection(
    shared: Arc<Shared>,
    incoming: quinn::Incoming,
    slot: HandshakeSlot,
    inbox: mpsc::Sender<Inbound>,
) {
    let address = incoming.remote_address();
    let admitted = admit(&shared, incoming, address);
    let limit = shared.stretched(shared.config.handshake_timeout);
    let admitted = tokio::time::timeout(limit, admitted).await;
    drop(slot);
    let Ok(Some((registration, mut stream, remote))) = admitted else { return };
    let InboundLink { connection, health, .. } = &registration.link;
    let roles = stream.track_roles(&shared, remote.id, connection, health, Dialler::Peer);
    tokio::select! {
        biased;
        () = roles => {}
        () = serve(&shared, &registration.link, &remote, &inbox) => {}
    }
}

/// Performs the TLS handshake and the hello. On failure, logs the reason and returns `None`.
async fn admit(
    shared: &Shared,
    incoming: quinn::Incoming,
    address: SocketAddr,
) -> Option<(Registration, HelloStream, Remote)> {
    let connection = match incoming.accept() {
        Ok(connecting) => connecting.await,
        Err(error) => Err(error),
    };
    let connection = match connection {
        Ok(connection) => connection,
        Err(error) => {
            let error = close::connection_error(&error, address);
            if let Error::Refused { reason, .. } = &error {
                shared.warnings.warn(address, Kind::Handshake, reason);
            } else {
                tracing::debug!(%address, "handshake failed: {error}");
            }
            return None;
        }
    };
    match receive_hello(shared, &connection, address).await {
        Ok(admitted) => admitted,
        Err(Error::Refused { reason, .. }) => {
            connection.close(REFUSED, close::truncate(&reason));
            shared.warnings.warn(address, Kind::Hello, &reason);
            None
        }
        Err(error) => {
            connection.close(MALFORMED, b"");
            tracing::debug!(%address, "no hello: {error}");
            None
        }
    }
}

/// Returns `None` if this node has dialled itself, which is normal if it is one of its own seeds.
async fn receive_hello(
    shared: &Shared,
    connection: &quinn::Connection,
    address: SocketAddr,
) -> Result<Option<(Registration, HelloStream, Remote)>, Error> {
    let refused = |reason| Error::Refused { address, reason };
    let halves = connection.accept_bi().await.map_err(|e| close::connection_error(&e, address))?;
    let datagrams = DatagramSender::new(connection);
    let link = InboundLink { connection: connection.clone(), health: Arc::default(), datagrams };
    let mut stream = HelloStream::new(halves, address);
    let hello = stream.receive("hello").await?;
    let caps = shared.capabilities.borrow().clone();
    if hello::is_old_hello(&hello) {
        shared.warnings.note_old_peer(address);
    }
    let (remote, version) = hello::validate(&shared.identity, &hello).map_err(refused)?;
    if remote.id == shared.identity.node {
        connection.close(close::SELF_DIAL, b"both ends are the same node");
        return Ok(None);
    }
    let registration = shared.inbound.add(&remote, link, &shared.config).map_err(refused)?;
    stream
        .send(shared, hello::welcome(&shared.identity, &caps, shared.advertised, version))
        .await?;
    Ok(Some((registration, stream, remote)))
}

/// Dispatches a connection's streams and datagrams until it closes.
async fn serve(
    shared: &Arc<Shared>,
    InboundLink { connection, health, .. }: &InboundLink,
    remote: &Remote,
    inbox: &mpsc::Sender<Inbound>,
) {
    let sender = Arc::new(remote.clone());
    loop {
        let opened = tokio::select! {
            biased;
            opened = connection.accept_bi() => opened,
            datagram = connection.read_datagram() => match datagram {
                Ok(datagram) => {
                    if !shared.liveness.receive(remote.id, &datagram) {
                        shared.datagrams.receive(&sender, &datagram);
                    }
                    continue;
                }
                Err(error) => Err(error),
            },
        };
        match opened {
            Ok((stream, recv)) => {
                let acceptor = StreamAcceptor {
                    shared: Arc::clone(shared),
                    connection: connection.clone(),
                    breaker: health.breaker(connection.remote_address()),
                    remote: remote.clone(),
                    inbox: inbox.clone(),
                };
                shared.owner.task("stream header").spawn(acceptor.run(stream, recv));
            }
            Err(error) => {
                let address = connection.remote_address();
                if let Error::Refused { reason, .. } = close::connection_error(&error, address) {
                    shared.warnings.warn(address, Kind::Hello, &reason);
                }
                tracing::debug!(node = %remote.id, name = %remote.name, "incoming link ended: {error}");
                return;
            }
        }
    }
}

struct StreamAcceptor {
    shared: Arc<Shared>,
    connection: quinn::Connection,
    breaker: Breaker,
    remote: Remote,
    inbox: mpsc::Sender<Inbound>,
}

impl StreamAcceptor {
    /// Reads a stream's header and queues the stream. `streams_max` bounds these tasks.
    async fn run(self, stream: quinn::SendStream, recv: quinn::RecvStream) {
        let limit = self.shared.config.handshake_timeout;
        let address = self.breaker.address;
        let mut receiver = FrameReceiver::new(
            recv,
            self.breaker.clone(),
            Class::Control,
            stream::HEADER_BYTES_MAX,
        );
        let header = match tokio::time::timeout(limit, receiver.receive()).await {
            Ok(Ok(Some(frame))) => StreamHeader::decode(&frame),
            Ok(Err(Error::Closed { .. })) | Err(_) => return,
            Ok(Ok(None) | Err(_)) => Err(Error::Malformed { what: "first frame of a stream" }),
        };
        let header = match header {
            Ok(header) => header,
            Err(error) => {
                self.connection.close(MALFORMED, close::truncate(&error.to_string()));
                self.shared.warnings.warn(address, Kind::Malformed, &error.to_string());
                return;
            }
        };
        let (sender, receiver) =
            header.into_halves(&self.shared.config, stream, receiver, self.breaker);
        let inbound = Inbound {
            remote: self.remote,
            purpose: header.purpose,
            is_calls: header.is_calls,
            sender,
            receiver,
        };
        // If the receiver is gone, dropping the stream notifies the peer.
        let _stopped = self.inbox.send(inbound).await;
    }
}
