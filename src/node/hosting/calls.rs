//! The calls through which a game server cooperates with a deploy: it answers the health check,
//! reports when it has started, and saves its rooms when a new container takes over.
//!
//! Where the old and the new container cannot reach each other, the state passes through the
//! *store*, a bucket or folder that both can read; see `src/cluster/store/hand_over.rs`.

use std::future::pending;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use quorate_cluster::{ServerState, Stance};
use quorate_disk::object_store::Error;
use tokio::sync::watch;
use tokio::time::sleep;

use super::{Health, StartStage};
use crate::node::Node;
use crate::node::status::State;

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
        self.0.game_server.report(state);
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

    /// Returns the answer to a health check, for a server that routes `/__ready` itself. A halt of
    /// less than 5 s, as in an election, does not fail the check.
    #[must_use]
    pub fn health(&self) -> Health {
        if self.game_server().is_out_of_service() && !self.life().is_leaving() {
            return Health::REPLACED;
        }
        let state = self.node_status().state;
        if state == State::Ready && self.is_game_starting() {
            return Health::STARTING;
        }
        self.0.readiness.judge(state)
    }

    /// Returns `true` until a game that holds its node back may open its port.
    pub(crate) fn is_game_starting(&self) -> bool {
        self.0.start.is_game_starting()
    }

    /// Lets a node that is held back become ready, because its game cannot start without that.
    #[doc(hidden)]
    pub fn need_cluster(&self) {
        self.0.start.advance(StartStage::Calling);
    }

    /// Reports that the game could serve at once. Returns when its port may open, because the node
    /// is ready and has had time to get its vote, or because it has ended.
    #[doc(hidden)]
    pub fn finish_start(&self) -> BoxFuture<'_, ()> {
        self.0.start.finish(self.fleet())
    }

    /// Leaves, but goes out of service if the rooms have not all moved within `time`.
    pub(crate) async fn leave_within(&self, time: Duration) {
        let hurry = async {
            sleep(time).await;
            self.0.game_server.hurry().await;
            pending::<()>().await;
        };
        tokio::select! {
            biased;
            () = self.leave() => {}
            () = hurry => {}
        }
    }
}
