//! Per-connection health: set by `liveness`, and checked by the connection's streams.
//!
//! A silent connection is suspended rather than closed. Its streams fail as if it were closed, but
//! it carries new ones as soon as the peer answers, without another handshake.

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use quorate_base::time::beat;
use tokio::sync::{Notify, watch};

use super::Error;

/// Interval between checks for unused streams and connections outside the mesh, which consists of
/// the lasting links between replicas.
const IDLE_INTERVAL: Duration = Duration::from_secs(4);

#[derive(Debug, Default)]
pub(super) struct Health {
    is_suspended: AtomicBool,
    suspensions: AtomicU64,
    on_suspend: Notify,
    /// Set when votes or log traffic wait for this suspended connection, to probe it more often.
    pub(super) is_awaited: AtomicBool,
    /// Whether CPU overload at either end has inflated the round-trip time.
    pub(super) is_loaded: AtomicBool,
    /// Whether either end is outside the mesh. The connection then closes when it is unused.
    is_on_demand: watch::Sender<bool>,
    /// Each half of a stream holds a clone.
    streams: Arc<()>,
    /// Whether the connection has had no use since the last check.
    is_unused: Mutex<bool>,
}

impl Health {
    pub(super) fn is_on_demand(&self) -> bool {
        *self.is_on_demand.borrow()
    }

    /// Returns `true` if the value has changed.
    pub(super) fn set_on_demand(&self, value: bool) -> bool {
        self.is_on_demand.send_if_modified(|it| std::mem::replace(it, value) != value)
    }

    /// Records a use. A connection that is still open afterwards survives the next check.
    pub(super) fn record_use(&self) {
        *self.is_unused.lock() = false;
    }

    /// Calls `close` if there has been neither a stream nor another use since the previous call.
    pub(super) fn close_if_unused(&self, close: impl FnOnce()) {
        let mut is_unused = self.is_unused.lock();
        let is_empty = Arc::strong_count(&self.streams) == 1;
        if std::mem::replace(&mut *is_unused, is_empty) && is_empty {
            close();
        }
    }

    pub(super) fn idle_timer(self: &Arc<Self>) -> IdleTimer {
        IdleTimer(Arc::clone(self))
    }

    pub(super) fn is_suspended(&self) -> bool {
        self.is_suspended.load(Ordering::SeqCst)
    }

    /// Fails all streams that are open now.
    pub(super) fn suspend(&self) {
        self.is_suspended.store(true, Ordering::SeqCst);
        self.suspensions.fetch_add(1, Ordering::SeqCst);
        self.on_suspend.notify_waiters();
    }

    pub(super) fn resume(&self) {
        self.is_suspended.store(false, Ordering::SeqCst);
        self.is_awaited.store(false, Ordering::Relaxed);
    }

    pub(super) fn breaker(self: &Arc<Self>, address: SocketAddr) -> Breaker {
        let suspensions = self.suspensions.load(Ordering::SeqCst);
        Breaker {
            health: Arc::clone(self),
            suspensions,
            address,
            _stream: Arc::clone(&self.streams),
        }
    }
}

/// Tells the owner of a reusable stream when to check whether it still needs the stream.
#[derive(Debug)]
pub(crate) struct IdleTimer(Arc<Health>);

impl IdleTimer {
    /// Waits for the next check. There is one every 4 s, and none while both ends are in the mesh.
    pub(crate) async fn tick(&self) {
        let mut is_on_demand = self.0.is_on_demand.subscribe();
        // Cannot fail, because `self` owns the sender.
        while is_on_demand.wait_for(|it| *it).await.is_ok() {
            beat::next(IDLE_INTERVAL).await;
            if self.0.is_on_demand() {
                return;
            }
        }
    }
}

/// Permanently fails one stream at the next suspension of its connection.
#[derive(Clone, Debug)]
pub(super) struct Breaker {
    health: Arc<Health>,
    suspensions: u64,
    pub(super) address: SocketAddr,
    _stream: Arc<()>,
}

impl Breaker {
    pub(super) fn idle_timer(&self) -> IdleTimer {
        self.health.idle_timer()
    }

    /// Runs `io`, unless the stream has failed or fails meanwhile.
    pub(super) async fn guard<T>(&self, io: impl Future<Output = T>) -> Result<T, Error> {
        // Register before the check, so that a concurrent suspension is not missed.
        let suspended = self.health.on_suspend.notified();
        if self.health.suspensions.load(Ordering::SeqCst) == self.suspensions {
            tokio::select! {
                biased;
                output = io => return Ok(output),
                () = suspended => {}
            }
        }
        Err(Error::closed(format!("{} does not answer", self.address)))
    }
}
