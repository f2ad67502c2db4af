//! This node's outgoing connections: one per peer, dialled when first needed, and shared by all
//! callers.
//!
//! ```text
//! (nothing) ──open──► Dialling ──hello answered──► Up ──connection ends, next open──► Dialling …
//!                        └──failed──► (nothing)
//! ```
//!
//! At most one dial runs per node and address. All waiting callers get its outcome, and none can
//! cancel it. A dial to a dead node never blocks a dial to another node at the same address.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::watch;

use super::close::{self, REFUSED, STALLED, SUPERSEDED};
use super::frame::{FrameReceiver, FrameSender};
use super::liveness::{Dialler, quic_timeouts};
use super::notice::Kind;
use super::pace::Pacer;
use super::{Capabilities, Class, Config, Error, Peer, Remote, Shared, hello};
use crate::ids::NodeId;

/// Table size from which closed connections are pruned before an address is added.
const SWEEP_THRESHOLD: usize = 64;
/// How long a throttled dial may hold its permits, since its peer may be dead.
const DIAL_PERMIT_TIMEOUT: Duration = Duration::from_millis(500);

/// Returns the limit on concurrent dials for publish streams. When a large fleet starts at once,
/// each node must finish this many handshakes within `handshake_timeout`.
pub(super) fn dials_max(config: &Config) -> usize {
    (config.handshakes_max / 16).clamp(1, 1_024)
}

/// An outgoing connection that has completed the hello exchange.
#[derive(Debug)]
pub(super) struct Link {
    pub(super) connection: quinn::Connection,
    pub(super) remote: Remote,
    /// The negotiated protocol version.
    pub(super) version: u16,
    /// The peer's capabilities at the time of the hello.
    capabilities: Capabilities,
    pub(super) pacer: Mutex<Pacer>,
    /// Free space of the datagram send buffer when it is empty.
    pub(super) datagram_capacity: usize,
}

/// The peer and path properties of an established link.
#[derive(Clone, Debug)]
pub(crate) struct LinkInfo {
    pub(crate) remote: Remote,
    pub(crate) capabilities: Capabilities,
    pub(crate) round_trip: Duration,
    /// The current path MTU in bytes.
    pub(crate) packet_max: u16,
}

impl Link {
    pub(super) fn info(&self) -> LinkInfo {
        let (round_trip, packet_max) =
            (self.connection.min_rtt(), self.connection.stats().path.current_mtu);
        LinkInfo {
            remote: self.remote.clone(),
            capabilities: self.capabilities.clone(),
            round_trip,
            packet_max,
        }
    }

    fn is_up(&self) -> bool {
        self.connection.close_reason().is_none()
    }

    fn matches(&self, peer: &Peer) -> bool {
        peer.id.is_none_or(|id| id == self.remote.id)
    }
}

type DialOutcome = Option<Result<Arc<Link>, Error>>;

#[derive(Debug, Default)]
struct AddressState {
    link: Option<Arc<Link>>,
    /// Dials in progress, by expected node. `None` accepts any node at the address.
    dials: BTreeMap<Option<NodeId>, watch::Receiver<DialOutcome>>,
}

impl AddressState {
    fn open_link(&self) -> Option<&Arc<Link>> {
        self.link.as_ref().filter(|link| link.is_up())
    }
}

/// The table of links by address.
#[derive(Debug, Default)]
pub(super) struct Links(Mutex<BTreeMap<SocketAddr, AddressState>>);

impl Links {
    pub(super) fn open_links(&self) -> Vec<Arc<Link>> {
        self.0.lock().values().filter_map(AddressState::open_link).cloned().collect()
    }

    /// Closes all links, so that their next use redials. Returns the number closed.
    pub(super) fn close_all(&self) -> usize {
        let links = self.open_links();
        links.iter().for_each(|link| link.connection.close(STALLED, b""));
        links.len()
    }

    /// Closes the links whose peers conflict with this node's new capabilities.
    pub(super) fn close_conflicting(&self, name: &str, caps: &Capabilities) {
        for link in self.open_links() {
            if let Some(reason) =
                Capabilities::conflict((name, caps), (&link.remote.name, &link.capabilities))
            {
                link.connection.close(REFUSED, close::truncate(&reason));
            }
        }
    }

    /// Stores the outcome of a dial. Returns the link to use.
    fn finish_dial(
        &self,
        peer: &Peer,
        result: Result<Arc<Link>, Error>,
    ) -> Result<Arc<Link>, Error> {
        let mut table = self.0.lock();
        let entry = table.entry(peer.address).or_default();
        entry.dials.remove(&peer.id);
        result.map(|link| match entry.open_link() {
            // Two dials reached the same node. Keep the first connection.
            Some(existing) if existing.remote.id == link.remote.id => {
                link.connection.close(SUPERSEDED, b"another dial was quicker");
                Arc::clone(existing)
            }
            Some(_) | None => Arc::clone(entry.link.insert(link)),
        })
    }

    /// Returns `true` if `address` has not been dialled recently.
    fn is_new(&self, address: SocketAddr) -> bool {
        !self.0.lock().contains_key(&address)
    }

    /// Returns the link to a peer, if it is up.
    pub(super) fn get(&self, peer: &Peer) -> Option<Arc<Link>> {
        let table = self.0.lock();
        table.get(&peer.address)?.open_link().filter(|link| link.matches(peer)).cloned()
    }
}

/// Returns the link to `peer`, dialling it if there is none.
pub(super) async fn link(shared: &Arc<Shared>, peer: &Peer) -> Result<Arc<Link>, Error> {
    let mut outcome = match shared.links_entry(peer) {
        Entry::Ready(link) => return Ok(link),
        Entry::Wait(outcome) => outcome,
    };
    let result = match outcome.wait_for(Option::is_some).await {
        Ok(outcome) => outcome.clone(),
        Err(_) => None,
    };
    let link = result.unwrap_or_else(|| Err(Error::closed("this node is stopping")))?;
    if link.matches(peer) {
        return Ok(link);
    }
    // This caller shared a dial that accepted any node, and it reached a different one.
    let reason = format!("another node was expected, node {} is here", link.remote.id);
    Err(Error::Refused { address: peer.address, reason })
}

/// Like [`link`], but limits concurrent dials to new addresses, to two while starved of CPU.
pub(super) async fn link_throttled(shared: &Arc<Shared>, peer: &Peer) -> Result<Arc<Link>, Error> {
    if shared.links.is_new(peer.address) {
        let guard = shared.next_dial.lock().await;
        // When starved, more concurrent handshakes would finish no sooner and delay heartbeats.
        let permits = if shared.is_starved.load(Ordering::Relaxed) {
            dials_max(&shared.config) / 2
        } else {
            1
        };
        let _permit = shared.dials.acquire_many(u32::try_from(permits).unwrap_or(1).max(1)).await;
        drop(guard);
        if let Ok(outcome) = tokio::time::timeout(DIAL_PERMIT_TIMEOUT, link(shared, peer)).await {
            return outcome;
        }
    }
    // After a timeout above, this rejoins the same dial without holding permits.
    link(shared, peer).await
}

enum Entry {
    Ready(Arc<Link>),
    Wait(watch::Receiver<DialOutcome>),
}

impl Shared {
    fn links_entry(self: &Arc<Self>, peer: &Peer) -> Entry {
        let mut table = self.links.0.lock();
        if !table.contains_key(&peer.address) && table.len() >= SWEEP_THRESHOLD {
            table.retain(|_, entry| entry.open_link().is_some() || !entry.dials.is_empty());
        }
        let entry = table.entry(peer.address).or_default();
        if let Some(link) = entry.open_link().filter(|link| link.matches(peer)) {
            return Entry::Ready(Arc::clone(link));
        }
        if let Some(outcome) = entry.dials.get(&peer.id).or_else(|| entry.dials.get(&None)) {
            return Entry::Wait(outcome.clone());
        }
        let (outcome_tx, outcome) = watch::channel(None);
        entry.dials.insert(peer.id, outcome.clone());
        drop(table);
        tokio::spawn(dial(Arc::clone(self), *peer, outcome_tx));
        Entry::Wait(outcome)
    }
}

/// Dials, records the outcome and wakes all waiters, then reads probes until the link closes.
async fn dial(shared: Arc<Shared>, peer: Peer, outcome_tx: watch::Sender<DialOutcome>) {
    let limit = shared.config.handshake_timeout;
    let result = match tokio::time::timeout(limit, connect(&shared, &peer)).await {
        Ok(result) => result.map(Arc::new),
        Err(_) => {
            let reason = format!("no answer within {} ms", limit.as_millis());
            Err(Error::Unreachable { address: peer.address, reason })
        }
    };
    if let Err(Error::Refused { reason, .. }) = &result {
        shared.warnings.warn(peer.address, Kind::Dial, reason);
    }
    let dialled = result.as_ref().ok().cloned();
    outcome_tx.send_replace(Some(shared.links.finish_dial(&peer, result)));
    let Some(link) =
        dialled.filter(|link| link.is_up() && link.version >= hello::CAPABILITIES_SINCE)
    else {
        return;
    };
    shared.liveness.add(link.remote.id, &link.connection, Dialler::Local);
    // A peer that has not dialled back sends its probes on this connection.
    while let Ok(datagram) = link.connection.read_datagram().await {
        shared.liveness.receive(&datagram);
    }
}

/// Establishes a connection and performs the hello exchange.
async fn connect(shared: &Shared, peer: &Peer) -> Result<Link, Error> {
    let address = peer.address;
    if address == shared.advertised {
        let reason = "it is the address of this node itself".to_owned();
        return Err(Error::Unreachable { address, reason });
    }
    let unreachable = |reason: String| Error::Unreachable { address, reason };
    let connecting =
        shared.endpoint.connect_with(shared.certificates.client(), address, &shared.name);
    let mut connecting = connecting.map_err(|e| unreachable(e.to_string()))?;
    // QUIC's own idle timeout is too long. A handshake error is reported again below.
    let limit = shared.config.idle_timeout;
    if tokio::time::timeout(limit, connecting.handshake_data()).await.is_err() {
        // Let the attempt time out. If closed now, it would answer each retry from a late peer with
        // a close, which triggers another retry.
        tokio::spawn(tokio::time::timeout(quic_timeouts(&shared.config).1, connecting));
        return Err(unreachable(format!("no answer within {} ms", limit.as_millis())));
    }
    let connection = connecting.await.map_err(|e| close::dial_error(&e, address))?;
    match exchange_hello(shared, &connection, address, peer.id).await {
        Ok((remote, version, capabilities)) => {
            let (pacer, datagram_capacity) =
                (Mutex::default(), connection.datagram_send_buffer_space());
            Ok(Link { connection, remote, version, capabilities, pacer, datagram_capacity })
        }
        Err(Error::Closed { reason }) => Err(unreachable(reason)),
        Err(error) => {
            if let Error::Refused { reason, .. } = &error {
                connection.close(REFUSED, close::truncate(reason));
            }
            Err(error)
        }
    }
}

async fn exchange_hello(
    shared: &Shared,
    connection: &quinn::Connection,
    address: SocketAddr,
    expected: Option<NodeId>,
) -> Result<(Remote, u16, Capabilities), Error> {
    let (stream, recv) =
        connection.open_bi().await.map_err(|e| close::connection_error(&e, address))?;
    let mut sender = FrameSender::new(stream, address, Class::Control, hello::SIZE_MAX);
    let mut receiver = FrameReceiver::new(recv, address, Class::Control, hello::SIZE_MAX);
    let sent = shared.capabilities.borrow().clone();
    sender.send(hello::hello(&shared.identity, &sent, shared.advertised, expected)).await?;
    sender.finish();
    let reply = receiver.receive().await?.ok_or(Error::Malformed { what: "hello answer" })?;
    let refused = |reason| Error::Refused { address, reason };
    let (remote, version, caps) = hello::parse_welcome(&reply, &sent, expected).map_err(refused)?;
    // Read the capabilities again: they may have changed during the exchange.
    let current = shared.capabilities.borrow().clone();
    match Capabilities::conflict((&shared.identity.name, &current), (&remote.name, &caps)) {
        Some(reason) => Err(refused(reason)),
        None => Ok((remote, version, caps)),
    }
}
