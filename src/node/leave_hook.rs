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
pub(crate) trait LeaveHook: fmt::Debug + Send + Sync {
    /// Is called when a leave begins, while the node still serves and others can join through it;
    /// more than once when [`Node::hand_over`] comes before [`Node::leave`]. Must end in bounded
    /// time. Tells whether this is the last node, so that it has no peer to say goodbye to.
    async fn before_leave(&self, node: &Node) -> bool;

    /// Is called when the node has given away what it could, just before it stops. `is_relieved` tells whether others have taken
    /// over. Must end in bounded time.
    async fn before_stop(&self, is_relieved: bool);

    /// Is called when the node has stopped. Must end in bounded time.
    async fn after_stop(&self, node: &Node);
}

impl Node {
    /// Has `succession` called when this node leaves. The first one stays.
    pub(crate) fn set_leave_hook(&self, hook: impl LeaveHook + 'static) {
        // Only the module that has started the node does this, once.
        let _already_set = self.0.leave_hook.set(Box::new(hook));
    }

    /// Waits until the other processes of this host that took part have left, so that this node has all that they answered.
    pub(crate) async fn wait_until_last(&self, max_wait: Duration) {
        self.0.consensus.outlast(max_wait).await;
    }

    pub(super) async fn before_leave(&self) -> bool {
        match self.0.leave_hook.get() {
            Some(hook) => hook.before_leave(self).await,
            None => false,
        }
    }

    pub(super) async fn before_stop(&self) {
        if let Some(hook) = self.0.leave_hook.get() {
            hook.before_stop(self.0.consensus.is_relieved()).await;
        }
    }

    pub(super) async fn after_stop(&self) {
        if let Some(hook) = self.0.leave_hook.get() {
            hook.after_stop(self).await;
        }
    }
}
