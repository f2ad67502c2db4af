//! Routes client commands to either Redis or the cluster, and pauses them during a switchover.
//!
//! Invariant: while a `PauseGuard` exists, no client command is in flight on either side.

use std::sync::Arc;

use tokio::sync::{OwnedRwLockReadGuard, OwnedRwLockWriteGuard, RwLock, watch};

#[derive(Debug, Default)]
struct Side {
    is_redis: bool,
    /// Incremented each time the switch is opened to a side.
    generation: u64,
}

#[derive(Debug)]
pub(super) struct Switch {
    side: Arc<RwLock<Side>>,
    pause_requested: watch::Sender<bool>,
}

/// A permit to run commands on the current side, which cannot change while the permit is held.
#[derive(Debug)]
pub(crate) struct RoutePermit {
    side: OwnedRwLockReadGuard<Side>,
    pause_requested: watch::Receiver<bool>,
}

/// Blocks all client commands until dropped.
#[derive(Debug)]
pub(super) struct PauseGuard(OwnedRwLockWriteGuard<Side>);

impl Switch {
    pub(super) fn new() -> (Self, PauseGuard) {
        let side = Arc::<RwLock<Side>>::default();
        let guard = Arc::clone(&side).try_write_owned().expect("the lock is new");
        (Self { side, pause_requested: watch::Sender::new(false) }, PauseGuard(guard))
    }

    pub(super) async fn permit(&self) -> RoutePermit {
        let side = Arc::clone(&self.side).read_owned().await;
        RoutePermit { side, pause_requested: self.pause_requested.subscribe() }
    }

    /// Pauses commands and waits until all permits are released. Cancel safety: safe.
    pub(super) async fn pause(&self) -> PauseGuard {
        struct ResetOnDrop<'a>(&'a watch::Sender<bool>);
        impl Drop for ResetOnDrop<'_> {
            fn drop(&mut self) {
                self.0.send_replace(false);
            }
        }
        self.pause_requested.send_replace(true);
        let _reset = ResetOnDrop(&self.pause_requested);
        PauseGuard(Arc::clone(&self.side).write_owned().await)
    }
}

impl PauseGuard {
    pub(super) fn open_to_redis(mut self) {
        *self.0 = Side { is_redis: true, generation: self.0.generation.saturating_add(1) };
    }

    pub(super) fn open_to_cluster(mut self) {
        *self.0 = Side { is_redis: false, generation: self.0.generation.saturating_add(1) };
    }
}

impl RoutePermit {
    pub(crate) fn is_redis(&self) -> bool {
        self.side.is_redis
    }

    pub(super) fn generation(&self) -> u64 {
        self.side.generation
    }

    /// Resolves when a pause is requested. A blocked client must then release its permit and block
    /// again with a new one.
    pub(crate) fn recalled(&self) -> impl Future<Output = ()> + Send + use<> {
        let mut requested = self.pause_requested.clone();
        async move { drop(requested.wait_for(|requested| *requested).await) }
    }
}
