//! Hooks in a node's leave, at which a higher layer can hand the state over or save it.
//!
//! `rendezvous` uses them. Invariant: after the first hook the node serves no new client, and at
//! the last one it answers nothing.

use std::fmt;
use std::time::Duration;

use async_trait::async_trait;

use super::Node;

/// Sees to it that the state outlives a node that leaves.
#[async_trait]
pub(crate) trait Succession: fmt::Debug + Send + Sync {
    /// Is called when a leave begins, while the node still serves and others can join through it;
    /// more than once when [`Node::hand_over`] comes before [`Node::leave`]. Must end in bounded
    /// time. Tells whether this is the last node, so that it has no peer to say goodbye to.
    async fn settle(&self, node: &Node) -> bool;

    /// Is called when the node has given away what it could, just before it stops. `is_relieved` tells whether others have taken
    /// over. Must end in bounded time.
    async fn part(&self, is_relieved: bool);

    /// Is called when the node has stopped. Must end in bounded time.
    async fn conclude(&self, node: &Node);
}

impl Node {
    /// Has `succession` called when this node leaves. The first one stays.
    pub(crate) fn succeed_by(&self, succession: impl Succession + 'static) {
        // Only the module that has started the node does this, once.
        let _first = self.0.succession.set(Box::new(succession));
    }

    /// Waits until the other processes of this host that took part have left, so that this node has all that they answered.
    pub(crate) async fn outlast(&self, most: Duration) {
        self.0.consensus.outlast(most).await;
    }

    pub(super) async fn settle(&self) -> bool {
        match self.0.succession.get() {
            Some(succession) => succession.settle(self).await,
            None => false,
        }
    }

    pub(super) async fn part(&self) {
        if let Some(succession) = self.0.succession.get() {
            succession.part(self.0.consensus.is_relieved()).await;
        }
    }

    pub(super) async fn conclude(&self) {
        if let Some(succession) = self.0.succession.get() {
            succession.conclude(self).await;
        }
    }
}
