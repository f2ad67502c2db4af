//! The table of this node's outgoing connections: one per peer, shared by all callers.
//!
//! `dial.rs` fills it. A dial to a dead node never delays one to another node at the same address.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use quorate_base::ids::NodeId;
use quorate_base::ordered::OrdMap;
use tokio::sync::watch;
use tokio::time::Instant;

use super::close::{self, REFUSED, STALLED, SUPERSEDED};
use super::datagrams::DatagramSender;
use super::health::Health;
use super::mesh::HelloStream;
use super::{Capabilities, DialError, Peer, Remote};

/// Once the table has this many addresses, adding another first prunes the unused ones.
const SWEEP_THRESHOLD: usize = 64;
/// Initial delay between the starts of two dials, before jitter. Doubles with each failure.
const BACKOFF_MIN: Duration = Duration::from_millis(20);
/// Bootstrap relies on this: a new process must be dialled within two seconds.
const BACKOFF_MAX: Duration = Duration::from_secs(1);
/// A busy peer counts as this many failures, which delays the next dial by 160 to 320 ms.
const BUSY_ATTEMPTS: u32 = 4;
/// How long failures are remembered.
const BACKOFF_TTL: Duration = Duration::from_secs(30);

/// An outgoing connection that has completed the hello exchange.
#[derive(Debug)]
pub(super) struct Link {
    pub(super) connection: quinn::Connection,
    pub(super) health: Arc<Health>,
    /// The connection's first stream, until the dialling task takes it to exchange changes of role.
    pub(super) hello: Mutex<Option<HelloStream>>,
    pub(super) remote: Remote,
    /// The peer's capabilities at the time of the hello.
    pub(super) capabilities: Capabilities,
    pub(super) datagrams: Arc<DatagramSender>,
}

#[derive(Clone, Debug)]
pub struct LinkInfo {
    pub remote: Remote,
    pub capabilities: Capabilities,
    pub round_trip: Duration,
    /// The current path MTU in bytes.
    pub packet_max: u16,
}

#[derive(Clone, Copy, Debug)]
pub struct RoundTrips {
    pub shortest: Duration,
    pub smoothed: Duration,
    /// Whether CPU overload at either end may have inflated these times.
    pub is_loaded: bool,
}

impl Link {
    pub(super) fn info(&self) -> LinkInfo {
        let round_trip = self.connection.min_rtt();
        let packet_max = self.connection.stats().path.current_mtu;
        LinkInfo {
            remote: self.remote.clone(),
            capabilities: self.capabilities.clone(),
            round_trip,
            packet_max,
        }
    }

    pub(super) fn is_up(&self) -> bool {
        !self.health.is_suspended() && self.is_open()
    }

    pub(super) fn is_open(&self) -> bool {
        self.connection.close_reason().is_none()
    }

    pub(super) fn matches(&self, peer: &Peer) -> bool {
        peer.id.is_none_or(|id| id == self.remote.id)
    }
}

pub(super) enum Entry {
    Up(Arc<Link>),
    Dialling(watch::Receiver<DialOutcome>),
    /// The caller must dial at the given time, and then call [`Links::finish_dial`].
    Vacant(watch::Sender<DialOutcome>, Instant),
}

/// Retry state for one peer, cleared when a link comes up.
#[derive(Clone, Copy, Debug)]
struct Backoff {
    attempts: u32,
    next_start: Instant,
}

impl Backoff {
    /// Counts a dial at `start`, and schedules the next one.
    fn advance(&mut self, start: Instant, local: NodeId) {
        let delay = BACKOFF_MIN.saturating_mul(2_u32.saturating_pow(self.attempts));
        // Node ids are random, so nodes that fail together retry at different times.
        let [jitter, ..] = local.as_u64().rotate_right(self.attempts).to_le_bytes();
        self.next_start = start + delay.min(BACKOFF_MAX) * (256 + u32::from(jitter)) / 512;
        self.attempts = self.attempts.saturating_add(1);
    }
}

pub(super) type DialOutcome = Option<Result<Arc<Link>, DialError>>;

#[derive(Debug, Default)]
struct AddressState {
    link: Option<Arc<Link>>,
    /// Dials in progress, by expected node. `None` accepts any node at the address.
    dials: OrdMap<Option<NodeId>, watch::Receiver<DialOutcome>>,
    backoffs: OrdMap<Option<NodeId>, Backoff>,
}

impl AddressState {
    fn open_link(&self) -> Option<&Arc<Link>> {
        self.link.as_ref().filter(|link| link.is_open())
    }

    /// Stores a new link. Returns the link to use.
    fn insert(&mut self, link: Arc<Link>) -> Arc<Link> {
        self.backoffs.retain(|id, _| id.is_some_and(|id| id != link.remote.id));
        match self.open_link() {
            Some(existing) if !existing.is_up() => existing.connection.close(SUPERSEDED, b""),
            // Two dials reached the same node. Keep the first connection.
            Some(existing) if existing.remote.id == link.remote.id => {
                link.connection.close(SUPERSEDED, b"another dial was quicker");
                return Arc::clone(existing);
            }
            Some(_) | None => {}
        }
        Arc::clone(self.link.insert(link))
    }

    fn prune_backoffs(&mut self) {
        self.backoffs.retain(|_, backoff| backoff.next_start.elapsed() < BACKOFF_TTL);
    }
}

#[derive(Debug, Default)]
pub(super) struct Links(Mutex<OrdMap<SocketAddr, AddressState>>);

impl Links {
    pub(super) fn up_links(&self) -> Vec<Arc<Link>> {
        self.open_links().into_iter().filter(|link| !link.health.is_suspended()).collect()
    }

    fn open_links(&self) -> Vec<Arc<Link>> {
        self.0.lock().values().filter_map(AddressState::open_link).cloned().collect()
    }

    /// Closes all links, so that their next use redials. Returns the number closed.
    pub(super) fn close_all(&self) -> usize {
        let links = self.open_links();
        links.iter().for_each(|link| link.connection.close(STALLED, b""));
        links.len()
    }

    pub(super) fn close_conflicting(&self, name: &str, caps: &Capabilities) {
        for link in self.open_links() {
            if let Some(reason) =
                Capabilities::conflict((name, caps), (&link.remote.name, &link.capabilities))
            {
                link.connection.close(REFUSED, close::truncate(&reason));
            }
        }
    }

    /// Looks up the link or dial to `peer`, or registers a new dial. `local` seeds the jitter.
    pub(super) fn entry(&self, peer: &Peer, local: NodeId) -> Entry {
        let mut table = self.0.lock();
        if !table.contains_key(&peer.address) && table.len() >= SWEEP_THRESHOLD {
            table.retain(|_, entry| {
                entry.prune_backoffs();
                entry.open_link().is_some() || !entry.dials.is_empty() || !entry.backoffs.is_empty()
            });
        }
        let entry = table.entry(peer.address).or_default();
        if let Some(link) = entry.link.as_ref().filter(|link| link.is_up() && link.matches(peer)) {
            return Entry::Up(Arc::clone(link));
        }
        if let Some(outcome) = entry.dials.get(&peer.id).or_else(|| entry.dials.get(&None)) {
            return Entry::Dialling(outcome.clone());
        }
        entry.prune_backoffs();
        let now = Instant::now();
        let backoff =
            entry.backoffs.entry(peer.id).or_insert(Backoff { attempts: 0, next_start: now });
        let start = backoff.next_start.max(now);
        backoff.advance(start, local);
        let (outcome_tx, outcome) = watch::channel(None);
        entry.dials.insert(peer.id, outcome);
        Entry::Vacant(outcome_tx, start)
    }

    /// Skips the quick retries to a peer that has too many handshakes under way.
    pub(super) fn record_busy(&self, peer: &Peer, local: NodeId) {
        let mut table = self.0.lock();
        let backoff = table.get_mut(&peer.address).and_then(|it| it.backoffs.get_mut(&peer.id));
        if let Some(backoff) = backoff.filter(|it| it.attempts <= BUSY_ATTEMPTS) {
            backoff.attempts = BUSY_ATTEMPTS;
            backoff.advance(Instant::now(), local);
        }
    }

    /// Returns `true` if `address` is linked or was recently dialled.
    pub(super) fn contains(&self, address: SocketAddr) -> bool {
        self.0.lock().contains_key(&address)
    }

    /// Stores the outcome of a dial. Returns the link to use.
    pub(super) fn finish_dial(
        &self,
        peer: &Peer,
        result: Result<Arc<Link>, DialError>,
    ) -> Result<Arc<Link>, DialError> {
        let mut table = self.0.lock();
        let entry = table.entry(peer.address).or_default();
        entry.dials.remove(&peer.id);
        result.map(|link| entry.insert(link))
    }

    /// Stores a link whose dial has already been reported as failed.
    pub(super) fn insert(&self, address: SocketAddr, link: Arc<Link>) {
        self.0.lock().entry(address).or_default().insert(link);
    }

    /// Returns the number of addresses that are linked or were recently dialled.
    pub(super) fn len(&self) -> usize {
        self.0.lock().len()
    }

    /// Returns `true` if `peer` was recently dialled without success.
    pub(super) fn has_failed(&self, peer: &Peer) -> bool {
        self.0.lock().get(&peer.address).is_some_and(|it| it.backoffs.contains_key(&peer.id))
    }

    pub(super) fn get(&self, peer: &Peer) -> Option<Arc<Link>> {
        self.open_link(peer).filter(|link| !link.health.is_suspended())
    }

    pub(super) fn suspended(&self, peer: &Peer) -> Option<Arc<Link>> {
        self.open_link(peer).filter(|link| link.health.is_suspended())
    }

    fn open_link(&self, peer: &Peer) -> Option<Arc<Link>> {
        let table = self.0.lock();
        table.get(&peer.address)?.open_link().filter(|link| link.matches(peer)).cloned()
    }
}
