//! Holds this node's promise to follow a survivor that restarts the cluster, after the majority has
//! died.
//!
//! While the promise holds, the node neither votes nor confirms reads in the old Raft group, and
//! makes no promise to another node.

use std::time::Duration;

use parking_lot::Mutex;
use quorate_base::ids::{FormationId, NodeId};
use quorate_disk::locks::{Evidence, Host};
use tokio::time::Instant;

/// A promise expires after this time if the new formation has not started.
const PROMISE_TTL: Duration = Duration::from_secs(3);

#[derive(Clone, Copy, Debug)]
struct Promise {
    to: NodeId,
    next: FormationId,
    at: Instant,
}

#[derive(Debug, Default)]
pub struct YieldPromise(Mutex<Option<Promise>>);

impl YieldPromise {
    /// Returns `true` if a promise is stored. An expired one counts until [`Self::current`] runs.
    pub fn is_active(&self) -> bool {
        self.0.lock().is_some()
    }

    /// Returns the node to which the promise was made, and its formation. Clears the promise if it
    /// has expired or that node has died.
    pub fn current(&self, host: &Host) -> Option<(NodeId, FormationId)> {
        let mut promise = self.0.lock();
        *promise = promise.filter(|promise| {
            let is_dead = matches!(host.evidence(promise.to), Evidence::Dead { .. });
            promise.at.elapsed() < PROMISE_TTL && !is_dead
        });
        promise.map(|promise| (promise.to, promise.next))
    }

    /// Promises node `to` to follow `next`. No other node may have the promise.
    pub fn set(&self, to: NodeId, next: FormationId) {
        *self.0.lock() = Some(Promise { to, next, at: Instant::now() });
    }

    pub fn clear(&self) {
        *self.0.lock() = None;
    }
}
