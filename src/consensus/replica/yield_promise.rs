//! This node's promise to follow another incarnation, after the majority of its own has died.
//!
//! While the promise holds, the node neither votes nor confirms anything in its own incarnation.
//! Invariant: a node makes no second promise until the first is void.

use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

use crate::host::{Evidence, Host};
use crate::ids::{FormationId, NodeId};

/// How long a promise holds without the new incarnation.
const PROMISE_TTL: Duration = Duration::from_secs(3);

#[derive(Clone, Copy, Debug)]
struct Promise {
    to: NodeId,
    next: FormationId,
    at: Instant,
}

/// What this node has promised.
#[derive(Debug, Default)]
pub(crate) struct YieldPromise(Mutex<Option<Promise>>);

impl YieldPromise {
    /// Tells whether this node has promised not to go on in its incarnation.
    pub(crate) fn is_active(&self) -> bool {
        self.0.lock().is_some()
    }

    /// The incarnation that this node has promised `to` a node to follow.
    pub(crate) fn promised_to(&self, to: NodeId) -> Option<FormationId> {
        self.0.lock().filter(|promise| promise.to == to).map(|promise| promise.next)
    }

    /// Tells whether this node has promised to follow `next`.
    pub(crate) fn is_for(&self, next: FormationId) -> bool {
        self.0.lock().is_some_and(|promise| promise.next == next)
    }

    /// Whom this node waits for because it has promised to. A promise is void when its taker is dead, or too slow.
    pub(crate) fn holder(&self, host: &Host) -> Option<NodeId> {
        let mut promise = self.0.lock();
        *promise = promise.filter(|promise| {
            let is_dead = matches!(host.evidence(promise.to), Evidence::Dead { .. });
            promise.at.elapsed() < PROMISE_TTL && !is_dead
        });
        promise.map(|promise| promise.to)
    }

    /// Promises to follow `next`, or tells whom another promise was given to.
    pub(crate) fn promise(&self, host: &Host, to: NodeId, next: FormationId) -> Result<(), NodeId> {
        if let Some(holder) = self.holder(host).filter(|holder| *holder != to) {
            return Err(holder);
        }
        *self.0.lock() = Some(Promise { to, next, at: Instant::now() });
        Ok(())
    }

    /// Forgets the promise: the incarnation it was given in is over.
    pub(crate) fn clear(&self) {
        *self.0.lock() = None;
    }
}
