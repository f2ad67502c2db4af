//! The program's own dealings with the store, mostly its part in a hand-over; see docs/internals/hand-over.md.

use bytes::Bytes;
use tokio::sync::watch;

pub use crate::cluster::{ServerState, Stance};
use crate::disk::object_store::Error;
use crate::node::Node;

impl Node {
    /// Watches for hand-overs. From now on, each waits up to 15 s for [`Node::hand_over_ready`].
    #[doc(hidden)]
    #[must_use]
    pub fn accept_hand_overs(&self) -> watch::Receiver<Stance> {
        self.consensus().accept_hand_overs()
    }

    /// Reports that the program has saved its rooms and closed its sockets.
    #[doc(hidden)]
    pub fn hand_over_ready(&self) {
        self.consensus().end_preparation();
    }

    /// Reports the state of the program's server. Call this at each change, and every 2 s.
    #[doc(hidden)]
    pub fn report_server(&self, state: ServerState) {
        self.0.service.report(state);
    }

    /// Returns what [`Node::write_cache`] has last stored, in this or an earlier process.
    ///
    /// # Errors
    /// Fails if the store does.
    #[doc(hidden)]
    pub async fn read_cache(&self) -> Result<Option<Bytes>, Error> {
        Box::pin(self.consensus().read_cache()).await
    }

    /// Keeps data for the game's next start in the fleet's store, if it has one.
    ///
    /// # Errors
    /// Fails if the store does, or if `contents` exceed the size of an object.
    #[doc(hidden)]
    pub async fn write_cache(&self, contents: &[u8]) -> Result<(), Error> {
        Box::pin(self.consensus().write_cache(contents)).await
    }

    /// Reports that a new player has arrived, which shows that the platform sends its traffic here.
    #[doc(hidden)]
    pub fn note_visitor(&self) {
        self.consensus().record_visitor();
    }
}
