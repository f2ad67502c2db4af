//! Handles a program that hangs while its node keeps running, such as JavaScript in an endless
//! loop.
//!
//! The program's watchdog detects the hang. Invariant: the node keeps a session, so it still votes
//! and serves its ports.

use parking_lot::Mutex;
use tokio::time::{Instant, timeout};

use super::{Event, Node};
use crate::data::command::settings::Setting;

pub(super) type StalledSince = Mutex<Option<Instant>>;

impl Node {
    /// Shows in the status that the program has not run since `since`, until
    /// [`Node::resume_program`]. Unlike [`Node::stall_program`], this takes nothing from it.
    #[doc(hidden)]
    pub fn report_blocked_program(&self, since: Instant) {
        if self.0.stalled_since.lock().replace(since).is_none() {
            self.0.history.mark_changed();
        }
    }

    /// Reports that the program has not run since `since`. A watchdog calls this repeatedly, until
    /// [`Node::resume_program`].
    ///
    /// If the cluster has another node, this acts like a stalled process: claims end, and data
    /// written through [`Node::bound`] is hidden. The program must have no write in flight, and
    /// must start none until it resumes.
    #[doc(hidden)]
    pub fn stall_program(&self, since: Instant) {
        self.report_blocked_program(since);
        let consensus = self.consensus();
        let has_peers = self.has_peers();
        if has_peers {
            self.0.deferred.set_hidden(true);
        }
        if has_peers && consensus.hide_bound() {
            let time = since.elapsed();
            tracing::warn!(?time, "the program hangs: its rooms and bound state are hidden");
        }
    }

    /// Reports that the program is running again, and waits up to `cluster.session_timeout` for its
    /// bound state to be restored.
    ///
    /// # Cancel safety
    /// This method is cancel safe: the state is restored regardless.
    #[doc(hidden)]
    pub async fn resume_program(&self) {
        let since = self.0.stalled_since.lock().take();
        if let Some(since) = since {
            self.record_stall(since.elapsed());
        }
        let mut events = self.events();
        let was_hidden = self.consensus().show_bound();
        self.0.deferred.set_hidden(false);
        if !was_hidden {
            return;
        }
        let restored = async {
            while !matches!(events.next().await, None | Some(Event::SessionRenewed { .. })) {}
        };
        // Without a leader this times out, but later writes are still ordered after the restore.
        let _timed_out = timeout(self.settings().duration(Setting::SessionTimeout), restored).await;
    }

    pub(super) fn stalled_ms(&self) -> Option<u64> {
        let time = self.0.stalled_since.lock().map(|since| since.elapsed())?;
        Some(u64::try_from(time.as_millis()).unwrap_or(u64::MAX))
    }
}
