//! Ends a node of a test as the death of its process would, while the process runs on.

use futures_util::future::BoxFuture;

use super::Node;

impl Node {
    /// Fails the node at once, and returns a future that stops its tasks. Nothing is handed over.
    ///
    /// Take the node off the network first, or its peers see the links close.
    pub(crate) fn kill(self) -> BoxFuture<'static, ()> {
        self.fail("the test has killed this node");
        // The links close in the background, because that waits for peers which no longer answer.
        Box::pin(async move { self.0.consensus.abort().await })
    }
}
