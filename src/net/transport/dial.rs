//! Dials peers, limiting concurrent handshakes so that they do not overload a busy fleet.
//!
//! At most one dial runs per node and address. All waiting callers get its outcome, and none can
//! cancel it. A handshake that completes after they time out still yields a link.

use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use futures_util::FutureExt;
use parking_lot::Mutex;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, watch};
use tokio::time::{Instant, sleep, sleep_until, timeout};

use super::close::{self, REFUSED};
use super::datagrams::DatagramSender;
use super::links::{DialOutcome, Entry, Link};
use super::load::SMALL_FLEET;
use super::mesh::{HelloStream, close_when_unused};
use super::monitor::Dialler;
use super::notice::Kind;
use super::{
    Capabilities, Class, Config, DialError, DialErrorKind, Error, Peer, Remote, Shared, hello,
};

/// How long an unanswered dial holds its slot, since its peer may be dead.
const SLOT_TIMEOUT: Duration = Duration::from_millis(500);
/// Replaces [`SLOT_TIMEOUT`] if the previous dial to the peer failed.
const RETRY_SLOT_TIMEOUT: Duration = Duration::from_millis(100);
/// The pause between two pub/sub or gossip dials in a large fleet. It is multiplied by
/// `Load::pressure`, which grows with CPU overload.
const MESH_SPACING: Duration = Duration::from_millis(150);
const MESH_SPACING_MAX: Duration = Duration::from_secs(1);
/// How long a handshake may take once the peer has answered, as a multiple of `handshake_timeout`.
const LATE_FACTOR: u32 = 4;

/// Limits the number of concurrent dials.
#[derive(Debug)]
pub(super) struct DialSlots {
    /// Slots for pub/sub and gossip dials. Votes and log traffic must not queue behind those.
    mesh: Arc<Semaphore>,
    mesh_max: u16,
    /// Held by the dial that is next in line for `mesh`.
    next: tokio::sync::Mutex<()>,
    /// For peers with a suspended link: one slot for pub/sub and gossip, and one for all other
    /// traffic.
    mesh_redial: Arc<Semaphore>,
    redial: Arc<Semaphore>,
}

/// A permit, and how long an unanswered dial may hold it.
type Slot = (OwnedSemaphorePermit, Duration);

impl DialSlots {
    pub(super) fn new(config: &Config) -> Self {
        // When a fleet starts, each node must finish this many dials within `handshake_timeout`.
        let mesh_max = u16::try_from(config.handshakes_max / 16).unwrap_or(u16::MAX).max(1);
        let [mesh, mesh_redial, redial] =
            [mesh_max.into(), 1, 1].map(|count| Arc::new(Semaphore::new(count)));
        Self { mesh, mesh_max, next: tokio::sync::Mutex::default(), mesh_redial, redial }
    }
}

/// Returns the link to `peer` for traffic of `class`, dialling if there is none.
pub(super) async fn link(
    shared: &Arc<Shared>,
    peer: &Peer,
    class: Class,
) -> Result<Arc<Link>, DialError> {
    if let Some(link) = shared.links.get(peer) {
        link.health.record_use();
        // The link may have been closed as idle just before `record_use`.
        if link.is_open() {
            return Ok(link);
        }
    }
    let link = tokio::select! {
        biased;
        link = link_up(shared, peer) => Ok(link),
        outcome = dial_in_turn(shared, peer, class).boxed() => outcome,
    };
    link.inspect(|link| link.health.record_use())
}

async fn link_up(shared: &Shared, peer: &Peer) -> Arc<Link> {
    loop {
        let notified = shared.liveness.link_up.notified();
        if let Some(link) = shared.links.get(peer) {
            return link;
        }
        notified.await;
    }
}

async fn dial_in_turn(
    shared: &Arc<Shared>,
    peer: &Peer,
    class: Class,
) -> Result<Arc<Link>, DialError> {
    let slots = &shared.dial_slots;
    let is_mesh = class == Class::Gossip || class == Class::Publish && shared.is_in_mesh();
    if let Some(link) = shared.links.suspended(peer) {
        // A node has few links that it opens only when needed (`mesh.rs`), so it can afford to
        // redial them all at once.
        if link.health.is_on_demand() && shared.load().slowdown() == 1 {
            return join_dial(shared, peer, None).await;
        }
        link.health.is_awaited.fetch_or(!is_mesh, Ordering::Relaxed);
        // The connection will probably resume without a handshake. It cannot if a NAT has changed
        // this node's address, so also redial suspended peers, one at a time.
        let limit = shared.stretched(shared.config.idle_timeout);
        let redial = async {
            let slot = Arc::clone(if is_mesh { &slots.mesh_redial } else { &slots.redial });
            let slot = slot.acquire_owned().await.ok().map(|permit| (permit, limit));
            // Do not redial while connections are resuming or this node is overloaded.
            if shared.load().is_recovering() || shared.load().slowdown() > 1 {
                drop(slot);
                return std::future::pending().await;
            }
            join_dial(shared, peer, slot).await
        };
        tokio::select! {
            biased;
            _ = link.connection.closed() => {}
            outcome = timeout(limit, redial) => {
                return outcome.unwrap_or_else(|_| Err(no_answer(peer, limit)));
            }
        }
    }
    // Gossip usually skips the queue: it dials few peers per round, and must reach a new process
    // before that process bootstraps its own cluster.
    let has_failed = shared.links.has_failed(peer);
    if !is_mesh || class == Class::Gossip && (has_failed || shared.load().slowdown() == 1) {
        return join_dial(shared, peer, None).await;
    }
    let turn = slots.next.lock().await;
    let pressure = shared.load().pressure();
    if class == Class::Publish && pressure > 0 && !has_failed && shared.links.len() > SMALL_FLEET {
        // Without this pause, handshakes use up a machine's CPU when many nodes start at once.
        sleep((MESH_SPACING * pressure).min(MESH_SPACING_MAX)).await;
    }
    // A busy node takes more permits per dial: concurrent handshakes would delay its heartbeats.
    let permits = match shared.load() {
        load if load.slowdown() > 1 => slots.mesh_max,
        load if load.is_busy() => slots.mesh_max.div_ceil(2),
        _ => 1,
    };
    let permit = Arc::clone(&slots.mesh).acquire_many_owned(permits.into()).await.ok();
    drop(turn);
    let limit = if has_failed { RETRY_SLOT_TIMEOUT } else { SLOT_TIMEOUT };
    join_dial(shared, peer, permit.map(|permit| (permit, shared.stretched(limit)))).await
}

/// Waits for the dial to `peer` that is in progress, or starts one.
async fn join_dial(
    shared: &Arc<Shared>,
    peer: &Peer,
    slot: Option<Slot>,
) -> Result<Arc<Link>, DialError> {
    let mut outcome = match shared.links.entry(peer, shared.identity.node) {
        Entry::Up(link) => return Ok(link),
        Entry::Dialling(outcome) => {
            drop(slot);
            outcome
        }
        Entry::Vacant(outcome_tx, start) => {
            let outcome = outcome_tx.subscribe();
            shared.owner.task("outgoing link").spawn(dial(
                Arc::clone(shared),
                *peer,
                start,
                slot,
                outcome_tx,
            ));
            outcome
        }
    };
    let result = outcome.wait_for(Option::is_some).await.ok().and_then(|it| it.clone());
    let link = result.unwrap_or_else(|| Err(Error::closed("this node is stopping").into()))?;
    if link.matches(peer) {
        return Ok(link);
    }
    // This caller shared a dial that accepted any node, and it reached a different one.
    let reason = format!("another node was expected, node {} is here", link.remote.id);
    Err(Error::Refused { address: peer.address, reason }.into())
}

fn no_answer(peer: &Peer, limit: Duration) -> DialError {
    let reason = format!("no answer within {} ms", limit.as_millis());
    Error::Unreachable { address: peer.address, reason }.into()
}

/// Dials at `start` and wakes all waiters, then maintains the link.
async fn dial(
    shared: Arc<Shared>,
    peer: Peer,
    start: Instant,
    mut slot: Option<Slot>,
    outcome_tx: watch::Sender<DialOutcome>,
) {
    if start > Instant::now() {
        // Free the slot during the backoff, so that other dials need not wait.
        slot = None;
        sleep_until(start).await;
    }
    let is_answered = AtomicBool::new(false);
    let mut attempt = pin!(connect(&shared, &peer, &is_answered));
    let (result, is_late) = tokio::select! {
        biased;
        result = &mut attempt => (result, false),
        limit = deadline(&shared, slot, &is_answered) => (Err(no_answer(&peer, limit)), true),
    };
    let kind = result.as_ref().err().map(|it| it.kind);
    if kind == Some(DialErrorKind::ThisNode) {
        tracing::debug!(address = %peer.address, "this address is this node's own");
    } else if let Err(DialError { error: Error::Refused { reason, .. }, .. }) = &result {
        shared.warnings.warn(peer.address, Kind::Dial, reason);
    }
    if kind == Some(DialErrorKind::Busy) && !shared.is_in_mesh() {
        shared.links.record_busy(&peer, shared.identity.node);
    }
    let mut dialled = result.as_ref().ok().cloned();
    outcome_tx.send_replace(Some(shared.links.finish_dial(&peer, result)));
    if is_late && let Ok(link) = attempt.await {
        dialled = Some(Arc::clone(&link));
        shared.links.insert(peer.address, link);
    }
    let Some(link) = dialled.filter(|link| link.is_up()) else { return };
    shared.liveness.link_up.notify_waiters();
    maintain(&shared, &link).await;
}

/// Receives datagrams, and the peer's changes of role (`mesh.rs`), until the link closes.
async fn maintain(shared: &Shared, link: &Link) {
    let Link { connection, health, remote, .. } = link;
    let Some(mut hello) = link.hello.lock().take() else { return };
    let datagrams = async {
        let sender = Arc::new(remote.clone());
        while let Ok(datagram) = connection.read_datagram().await {
            if !shared.liveness.receive(remote.id, &datagram) {
                shared.datagrams.receive(&sender, &datagram);
            }
        }
    };
    tokio::select! {
        biased;
        () = hello.track_roles(shared, remote.id, connection, health, Dialler::Local) => {}
        () = datagrams => {}
        () = close_when_unused(connection, health) => {}
    }
}

/// Sleeps until the dial times out, and returns the timeout. Frees `slot` early if the peer has not
/// answered.
async fn deadline(shared: &Shared, mut slot: Option<Slot>, is_answered: &AtomicBool) -> Duration {
    let start = Instant::now();
    let limit = shared.stretched(shared.config.handshake_timeout);
    // Not scaled by load: QUIC retransmits with backoff, so a fresh dial connects sooner.
    let answer_limit = shared.config.idle_timeout.min(limit);
    if let Some(slot_limit) = slot.as_ref().map(|(_, limit)| *limit) {
        sleep_until(start + slot_limit.min(answer_limit)).await;
        drop(slot.take_if(|_| !is_answered.load(Ordering::Relaxed)));
    }
    sleep_until(start + answer_limit).await;
    if !is_answered.load(Ordering::Relaxed) {
        return answer_limit;
    }
    sleep_until(start + limit).await;
    limit
}

async fn connect(
    shared: &Shared,
    peer: &Peer,
    is_answered: &AtomicBool,
) -> Result<Arc<Link>, DialError> {
    let address = peer.address;
    let unreachable = |reason: String| DialError::from(Error::Unreachable { address, reason });
    if address == shared.advertised {
        return Err(unreachable("it is the address of this node itself".to_owned()));
    }
    let connecting =
        shared.port.endpoint.connect_with(shared.certificates.client(), address, &shared.name);
    let mut connecting = connecting.map_err(|e| unreachable(e.to_string()))?;
    let limit = shared.config.handshake_timeout.saturating_mul(shared.load().slowdown().min(2));
    // A handshake error is reported again below.
    tokio::select! {
        biased;
        _ = link_up(shared, peer) => return Err(unreachable("another link is up".to_owned())),
        answer = timeout(limit, connecting.handshake_data()) => if answer.is_err() {
            return Err(no_answer(peer, limit));
        },
    }
    is_answered.store(true, Ordering::Relaxed);
    let finish = async {
        let connection = connecting.await.map_err(|e| close::dial_error(&e, address))?;
        match exchange_hello(shared, &connection, peer).await {
            Ok((hello, remote, capabilities)) => Ok(Arc::new(Link {
                datagrams: DatagramSender::new(&connection),
                connection,
                health: Arc::default(),
                hello: Mutex::new(Some(hello)),
                remote,
                capabilities,
            })),
            Err(DialError { error, .. }) if close::is_self_dial(&connection) => {
                Err(DialError { error, kind: DialErrorKind::ThisNode })
            }
            Err(DialError { error: Error::Closed { reason }, .. }) => Err(unreachable(reason)),
            Err(failure) => {
                if let Error::Refused { reason, .. } = &failure.error {
                    connection.close(REFUSED, close::truncate(reason));
                }
                Err(failure)
            }
        }
    };
    let limit = limit.saturating_mul(LATE_FACTOR);
    timeout(limit, finish).await.unwrap_or_else(|_| Err(no_answer(peer, limit)))
}

async fn exchange_hello(
    shared: &Shared,
    connection: &quinn::Connection,
    peer: &Peer,
) -> Result<(HelloStream, Remote, Capabilities), DialError> {
    let Peer { id: expected, address } = *peer;
    let halves = connection.open_bi().await.map_err(|e| close::connection_error(&e, address))?;
    let mut stream = HelloStream::new(halves, address);
    let sent = shared.capabilities.borrow().clone();
    stream.send(shared, hello::hello(&shared.identity, &sent, shared.advertised, expected)).await?;
    let reply = stream.receive("hello answer").await?;
    let refused = |reason| Error::Refused { address, reason };
    if hello::is_old_welcome(&reply) {
        shared.warnings.note_old_peer(address);
    }
    let (remote, caps) = hello::parse_welcome(&reply, expected).map_err(refused)?;
    // Read the capabilities again: they may have changed during the exchange.
    let current = shared.capabilities.borrow().clone();
    let kind =
        current.store_conflict(&caps).map_or(DialErrorKind::Other, |_| DialErrorKind::OtherStore);
    match Capabilities::conflict((&shared.identity.name, &current), (&remote.name, &caps)) {
        Some(reason) => Err(DialError { error: refused(reason), kind }),
        None => Ok((stream, remote, caps)),
    }
}
