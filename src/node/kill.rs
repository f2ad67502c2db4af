//! Ends a node of a test as the death of its process would, while the process runs on.

use futures_util::future::BoxFuture;

use super::Node;

impl Node {
    /// Fails the node at once, and returns a future that stops its tasks. Nothing is handed over.
    ///
    /// Take the node off the network first, or its peers see the links close.
    pub(crate) fn kill(self) -> BoxFuture<'static, ()> {
        self.fail("the test has killed this node");
        self.0.membership.stop();
        Box::pin(async move {
            self.0.consensus.stop().await;
            // These two wait for peers, which no longer answer.
            crate::task::spawn(async move {
                tokio::join!(self.0.pubsub.stop(), self.0.transport.close("killed"));
            });
        })
    }
}
