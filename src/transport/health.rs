//! Per-connection health: set by `liveness`, and checked by the connection's streams.
//!
//! A silent connection is suspended rather than closed. Its streams fail as if it were closed, but
//! it carries new ones as soon as the peer answers, without another handshake.

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use tokio::sync::Notify;

use super::Error;

#[derive(Debug, Default)]
pub(super) struct Health {
    is_suspended: AtomicBool,
    suspensions: AtomicU64,
    on_suspend: Notify,
    /// Set when votes or log traffic wait for this suspended connection, to probe it more often.
    pub(super) is_awaited: AtomicBool,
    /// Whether CPU overload at either end has inflated the round-trip time.
    pub(super) is_loaded: AtomicBool,
}

impl Health {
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
        Breaker { health: Arc::clone(self), suspensions, address }
    }
}

/// Permanently fails one stream at the next suspension of its connection.
#[derive(Clone, Debug)]
pub(super) struct Breaker {
    health: Arc<Health>,
    suspensions: u64,
    pub(super) address: SocketAddr,
}

impl Breaker {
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
