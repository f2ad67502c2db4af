//! Callbacks that run while a node shuts down, so that a higher layer can hand the data to another
//! process or save it to a file.
//!
//! Invariant: the node serves no new client after the first hook, and has stopped by the last.

use std::fmt;

use futures_util::future::BoxFuture;

use crate::node::Node;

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
