//! A program that hangs while its node runs on, such as JavaScript in an endless loop.
//!
//! Owns since when it hangs, and whether its bound state is hidden. Does not detect the hang: the program's watchdog does.
//! Invariant: the node itself keeps a session, so it votes and serves its ports as before.

use parking_lot::Mutex;
use tokio::time::{Instant, timeout};

use super::{Event, Node};
use crate::command::settings::Setting;

/// Since when the program hangs.
pub(super) type StalledSince = Mutex<Option<Instant>>;

impl Node {
    /// Reports that the program has not run since `since`. A watchdog calls this repeatedly, until [`Node::resume_program`].
    ///
    /// While another node is in the cluster, the effect is that of a stalled process: claims end, and what [`Node::bound`] has
    /// written is hidden. The program must have no write under way, and must begin none until it has resumed.
    pub fn stall_program(&self, since: Instant) {
        *self.0.stalled_since.lock() = Some(since);
        let consensus = self.consensus();
        let has_peers = consensus.sessions().borrow().values().any(|peer| peer.node != self.0.id);
        if has_peers && consensus.hide_bound() {
            let time = since.elapsed();
            tracing::warn!(?time, "the program hangs: its rooms and bound state are hidden");
        }
    }

    /// Reports that the program runs again. Waits until its bound state is restored, for `cluster.session_timeout` at most.
    ///
    /// # Cancel safety
    /// Safe: the state is restored anyway.
    pub async fn resume_program(&self) {
        *self.0.stalled_since.lock() = None;
        let mut events = self.events();
        if !self.consensus().show_bound() {
            return;
        }
        let restored = async {
            while !matches!(events.next().await, None | Some(Event::SessionRenewed { .. })) {}
        };
        // Without a leader it takes longer. Later writes still come after it.
        let _timed_out = timeout(self.settings().duration(Setting::SessionTimeout), restored).await;
    }

    /// For how many milliseconds the program has been hanging.
    pub(super) fn stalled_ms(&self) -> Option<u64> {
        let time = self.0.stalled_since.lock().map(|since| since.elapsed())?;
        Some(u64::try_from(time.as_millis()).unwrap_or(u64::MAX))
    }
}
