//! The connected clients, for CLIENT LIST, CLIENT KILL and CLIENT UNBLOCK.
//!
//! Enforces the client limit. Invariant: a client is listed exactly as long as its task holds the
//! [`Registration`].

use std::future::poll_fn;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::Poll;

use bytes::Bytes;
use futures_util::task::AtomicWaker;
use parking_lot::Mutex;
use quorate_base::ordered::OrdMap;
use quorate_cluster::Inbox;
use quorate_data::command::users::DEFAULT;
use quorate_data::resp::Version;
use quorate_net::pubsub::{Meter, QueueReport};
use tokio::sync::oneshot;
use tokio::time::Instant;

use super::closing::Closing;
use super::socket::Address;
use crate::node::Interrupt;

#[derive(Debug)]
pub(super) struct Registry {
    clients_max: usize,
    inner: Mutex<Inner>,
}

#[derive(Debug, Default)]
struct Inner {
    clients: OrdMap<u64, Arc<ClientHandle>>,
}

/// Lets other connections inspect, kill or unblock a client.
#[derive(Debug)]
pub(super) struct ClientHandle {
    pub(super) id: u64,
    pub(super) address: Address,
    pub(super) local_address: Address,
    connected_at: Instant,
    info: Mutex<ClientInfo>,
    is_killed: AtomicBool,
    kill: AtomicWaker,
    pub(super) closing: Closing,
    unblock_tx: Mutex<Option<oneshot::Sender<Interrupt>>>,
    /// Invalidations that other connections redirect to this one.
    pub(super) invalidations: Inbox,
}

/// The mutable fields of a CLIENT LIST entry.
#[derive(Clone, Debug)]
pub(super) struct ClientInfo {
    pub(super) name: String,
    pub(super) user: Bytes,
    pub(super) library_name: String,
    pub(super) library_version: String,
    pub(super) last_seen: Instant,
    pub(super) last_command: &'static str,
    pub(super) database: u8,
    pub(super) channels: usize,
    pub(super) patterns: usize,
    pub(super) sharded: usize,
    /// Statistics of the message queue, once the client has subscribed.
    pub(super) meter: Option<Meter>,
    /// Number of commands in the open transaction, if any.
    pub(super) queued: Option<usize>,
    pub(super) version: Version,
    pub(super) is_exempt_from_eviction: bool,
    /// With tracking: the connection that gets the invalidations, or 0 for this one.
    pub(super) redirect: Option<u64>,
}

/// A registry entry, removed on drop.
#[derive(Debug)]
pub(super) struct Registration {
    registry: Arc<Registry>,
    pub(super) handle: Arc<ClientHandle>,
}

impl Registry {
    pub(super) fn new(clients_max: usize) -> Arc<Self> {
        Arc::new(Self { clients_max, inner: Mutex::default() })
    }

    /// Registers a client. Returns `None` if the client limit is reached.
    pub(super) fn register(
        self: &Arc<Self>,
        id: u64,
        address: Address,
        local_address: Address,
    ) -> Option<Registration> {
        let mut inner = self.inner.lock();
        if inner.clients.len() >= self.clients_max {
            return None;
        }
        let now = Instant::now();
        let handle = Arc::new(ClientHandle {
            id,
            address,
            local_address,
            connected_at: now,
            info: Mutex::new(ClientInfo::new(now)),
            is_killed: AtomicBool::new(false),
            kill: AtomicWaker::new(),
            closing: Closing::default(),
            unblock_tx: Mutex::new(None),
            invalidations: Inbox::default(),
        });
        inner.clients.insert(handle.id, Arc::clone(&handle));
        Some(Registration { registry: Arc::clone(self), handle })
    }

    pub(super) fn find(&self, id: u64) -> Option<Arc<ClientHandle>> {
        self.inner.lock().clients.get(&id).filter(|handle| !handle.is_killed()).cloned()
    }

    /// Tells all connections that the port closes.
    pub(super) fn close_all(&self) {
        for handle in self.inner.lock().clients.values() {
            handle.closing.begin();
            handle.kill();
        }
    }

    /// Returns `true` if no connection will send anything more.
    pub(super) fn have_all_answered(&self) -> bool {
        self.inner.lock().clients.values().all(|handle| handle.closing.has_answered())
    }

    /// All connections that have not been killed, in the order of their ids.
    pub(super) fn all(&self) -> Vec<Arc<ClientHandle>> {
        self.inner.lock().clients.values().filter(|handle| !handle.is_killed()).cloned().collect()
    }
}

impl Drop for Registration {
    fn drop(&mut self) {
        self.registry.inner.lock().clients.remove(&self.handle.id);
    }
}

impl ClientInfo {
    const fn new(now: Instant) -> Self {
        Self {
            name: String::new(),
            user: DEFAULT,
            library_name: String::new(),
            library_version: String::new(),
            last_seen: now,
            last_command: "NULL",
            database: 0,
            channels: 0,
            patterns: 0,
            sharded: 0,
            meter: None,
            queued: None,
            version: Version::Resp2,
            is_exempt_from_eviction: false,
            redirect: None,
        }
    }

    pub(super) const fn is_subscribed(&self) -> bool {
        self.channels > 0 || self.patterns > 0 || self.sharded > 0
    }
}

impl ClientHandle {
    pub(super) fn update(&self, update: impl FnOnce(&mut ClientInfo)) {
        update(&mut self.info.lock());
    }

    pub(super) fn info(&self) -> ClientInfo {
        self.info.lock().clone()
    }

    pub(super) fn kill(&self) {
        self.is_killed.store(true, Ordering::Release);
        self.kill.wake();
    }

    /// Waits until this connection is killed. Only its own task waits.
    pub(super) fn killed(&self) -> impl Future<Output = ()> {
        poll_fn(|context| {
            self.kill.register(context.waker());
            if self.is_killed() { Poll::Ready(()) } else { Poll::Pending }
        })
    }

    pub(super) fn is_killed(&self) -> bool {
        self.is_killed.load(Ordering::Acquire)
    }

    /// Marks the client as blocked. The returned receiver fires when the wait is interrupted.
    pub(super) fn begin_wait(&self) -> oneshot::Receiver<Interrupt> {
        let (wake_tx, wake_rx) = oneshot::channel();
        *self.unblock_tx.lock() = Some(wake_tx);
        wake_rx
    }

    pub(super) fn end_wait(&self) {
        *self.unblock_tx.lock() = None;
    }

    /// Unblocks the client. Returns `false` if it was not blocked.
    pub(super) fn unblock(&self, reason: Interrupt) -> bool {
        let wake = self.unblock_tx.lock().take();
        wake.is_some_and(|wake| wake.send(reason).is_ok())
    }

    pub(super) fn is_blocked(&self) -> bool {
        self.unblock_tx.lock().is_some()
    }

    /// Formats the CLIENT LIST line, without a newline. Unsupported fields are zero. `oll` and
    /// `omem` describe a subscriber's queue; `lost`, an extension, counts its lost messages.
    pub(super) fn info_line(&self) -> String {
        let info = self.info();
        let mut flags = String::new();
        for (is_set, flag) in [
            (info.is_subscribed(), 'P'),
            (info.queued.is_some(), 'x'),
            (self.is_blocked(), 'b'),
            (matches!(self.address, Address::Unix(_)), 'U'),
            (info.redirect.is_some(), 't'),
            (info.is_exempt_from_eviction, 'e'),
        ] {
            if is_set {
                flags.push(flag);
            }
        }
        if flags.is_empty() {
            flags.push('N');
        }
        let queue = info.meter.as_ref().map_or_else(QueueReport::default, Meter::read);
        let redirect = info.redirect.map_or(-1, i128::from);
        let multi = info.queued.map_or(-1, |count| i64::try_from(count).unwrap_or(i64::MAX));
        format!(
            "id={} addr={} laddr={} fd=0 name={} age={} idle={} flags={flags} db={} sub={} psub={} ssub={} \
             multi={multi} watch=0 qbuf=0 qbuf-free=0 argv-mem=0 multi-mem=0 rbs=0 rbp=0 obl=0 oll={} omem={} tot-mem=0 \
             events=r cmd={} user={} redir={redirect} resp={} lib-name={} lib-ver={} lost={}",
            self.id,
            self.address,
            self.local_address,
            info.name,
            self.connected_at.elapsed().as_secs(),
            info.last_seen.elapsed().as_secs(),
            info.database,
            info.channels,
            info.patterns,
            info.sharded,
            queue.queued,
            queue.queued_bytes,
            info.last_command,
            String::from_utf8_lossy(&info.user),
            if info.version == Version::Resp3 { 3 } else { 2 },
            info.library_name,
            info.library_version,
            queue.counters.lost_slow.saturating_add(queue.counters.lost_link),
        )
    }
}
