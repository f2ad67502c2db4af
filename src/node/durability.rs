//! The public API for waiting until writes would survive the loss of a machine.

use futures_util::FutureExt;

use super::{DurableError, Node};

impl Node {
    /// Waits until all that this node has seen committed would survive the loss of its machine.
    ///
    /// It returns at once without a store, or if no machine has a majority of the votes. Otherwise
    /// it waits for an upload, which starts at once and is shared by concurrent callers. It does not
    /// report writes that a recovery has lost before the call.
    ///
    /// # Errors
    /// Fails if an upload takes 5 s, and from then on at once until the store has caught up. Also
    /// fails after 12 s without a leader, or if other nodes take over meanwhile.
    ///
    /// # Cancel safety
    /// This method is cancel safe.
    pub async fn durable(&self) -> Result<(), DurableError> {
        self.consensus().await_durable(self.consensus().serving_formation()).boxed().await
    }

    /// Like [`Node::durable`], but goes on waiting for up to two minutes while the store is only slow.
    ///
    /// # Errors
    /// Fails like [`Node::durable`] if the leader's uploads fail.
    #[doc(hidden)]
    pub async fn await_slow_upload(&self) -> Result<(), DurableError> {
        self.consensus().await_slow_upload(self.consensus().serving_formation()).boxed().await
    }

    /// Returns `true` if [`Node::durable`] would depend on the store now. On a light node, this is
    /// an estimate.
    #[doc(hidden)]
    #[must_use]
    pub fn needs_upload(&self) -> bool {
        self.consensus().needs_upload()
    }
}
