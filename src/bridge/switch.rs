//! The switch that sends clients' commands to one side, and the lock under which it changes.
//!
//! Invariant: while the switch is held, no client's command is in flight on either side.

use std::sync::Arc;

use tokio::sync::{OwnedRwLockReadGuard, OwnedRwLockWriteGuard, RwLock, watch};

#[derive(Debug, Default)]
struct Side {
    is_redis: bool,
    /// How often it was turned.
    turns: u64,
}

/// The switch between Redis and the cluster.
#[derive(Debug)]
pub(super) struct Switch {
    side: Arc<RwLock<Side>>,
    is_wanted: watch::Sender<bool>,
}

/// Lets commands run on one side. The side stays while this lives.
#[derive(Debug)]
pub(crate) struct Pass {
    side: OwnedRwLockReadGuard<Side>,
    is_wanted: watch::Receiver<bool>,
}

/// Keeps all commands waiting while it lives.
#[derive(Debug)]
pub(super) struct PauseGuard(OwnedRwLockWriteGuard<Side>);

impl Switch {
    /// Makes a switch that is held.
    pub(super) fn new() -> (Self, PauseGuard) {
        let side = Arc::<RwLock<Side>>::default();
        let held = Arc::clone(&side).try_write_owned().expect("the lock is new");
        (Self { side, is_wanted: watch::Sender::new(false) }, PauseGuard(held))
    }

    pub(super) async fn pass(&self) -> Pass {
        let side = Arc::clone(&self.side).read_owned().await;
        Pass { side, is_wanted: self.is_wanted.subscribe() }
    }

    /// Waits until all passes are back. Cancel safety: safe.
    pub(super) async fn hold(&self) -> PauseGuard {
        struct Wanted<'a>(&'a watch::Sender<bool>);
        impl Drop for Wanted<'_> {
            fn drop(&mut self) {
                self.0.send_replace(false);
            }
        }
        self.is_wanted.send_replace(true);
        let _wanted = Wanted(&self.is_wanted);
        PauseGuard(Arc::clone(&self.side).write_owned().await)
    }
}

impl PauseGuard {
    pub(super) fn open_to_redis(mut self) {
        *self.0 = Side { is_redis: true, turns: self.0.turns.saturating_add(1) };
    }

    pub(super) fn open_to_cluster(mut self) {
        *self.0 = Side { is_redis: false, turns: self.0.turns.saturating_add(1) };
    }
}

impl Pass {
    pub(crate) fn is_redis(&self) -> bool {
        self.side.is_redis
    }

    pub(super) fn turns(&self) -> u64 {
        self.side.turns
    }

    /// Waits until the pass is wanted back. A blocked client then ends its wait, and begins it again with the next pass.
    pub(crate) fn recalled(&self) -> impl Future<Output = ()> + Send + use<> {
        let mut is_wanted = self.is_wanted.clone();
        async move { drop(is_wanted.wait_for(|is_wanted| *is_wanted).await) }
    }
}
