//! Hooks that let a higher layer hand over or save the state while a node leaves.
//!
//! Invariant: the node serves no new client after the first hook, and has stopped by the last.

use std::fmt;
use std::time::Duration;

use futures_util::future::BoxFuture;

use super::{LeaveStep, Node};

/// Preserves the state when a node leaves. Every method must complete in bounded time.
pub(crate) trait LeaveHook: fmt::Debug + Send + Sync {
    /// Called while the node still serves and accepts joins. Runs twice if [`Node::hand_over`]
    /// precedes [`Node::leave`]. Returns `true` if this is the last node.
    fn before_leave<'a>(&'a self, node: &'a Node) -> BoxFuture<'a, bool>;

    /// Called after the hand-over. `is_relieved` is `true` if other nodes have taken over.
    fn before_stop(&self, is_relieved: bool) -> BoxFuture<'_, ()>;

    /// Called when consensus has stopped. A node that fails calls this without the other hooks.
    fn after_stop<'a>(&'a self, node: &'a Node) -> BoxFuture<'a, ()>;
}

impl Node {
    /// Installs the leave hook. Later calls have no effect.
    pub(crate) fn set_leave_hook(&self, hook: impl LeaveHook + 'static) {
        let _already_set = self.0.leave_hook.set(Box::new(hook));
    }

    /// Waits until this host's other nodes have left, so that this node has all their writes.
    pub(crate) async fn wait_until_last(&self, max_wait: Duration) {
        self.0.consensus.outlast(max_wait).await;
    }

    pub(super) async fn before_leave(&self) -> bool {
        self.await_leave_delays(&[LeaveStep::Rooms]).await;
        if !self.has_peers() {
            // No room is left that could take their last inputs.
            self.end_seats();
        }
        self.await_leave_delays(&[LeaveStep::Seats]).await;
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

    /// Runs the last hook, and then closes the files that it may have needed.
    pub(super) async fn after_stop(&self) {
        if let Some(hook) = self.0.leave_hook.get() {
            hook.after_stop(self).await;
        }
        self.0.consensus.close_files();
    }
}
