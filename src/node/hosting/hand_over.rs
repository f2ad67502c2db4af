//! The program's part in a hand-over through the store; see docs/internals/hand-over.md.

use tokio::sync::watch;

pub use crate::cluster::{ServerState, Stance};
use crate::node::Node;

impl Node {
    /// Watches for hand-overs. From now on, each waits up to 15 s for [`Node::hand_over_ready`].
    #[doc(hidden)]
    #[must_use]
    pub fn accept_hand_overs(&self) -> watch::Receiver<Stance> {
        self.0.consensus.accept_hand_overs()
    }

    /// Reports that the program has saved its rooms and closed its sockets.
    #[doc(hidden)]
    pub fn hand_over_ready(&self) {
        self.0.consensus.end_preparation();
    }

    /// Reports the state of the program's server. Call this at each change, and every 2 s.
    #[doc(hidden)]
    pub fn report_server(&self, state: ServerState) {
        self.0.consensus.record_server(state);
    }

    /// Reports that a new player has arrived, which shows that the platform sends its traffic here.
    #[doc(hidden)]
    pub fn note_visitor(&self) {
        self.0.consensus.record_visitor();
    }
}
