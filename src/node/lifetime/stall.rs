//! Handles a program that hangs while its node keeps running, such as JavaScript in an endless
//! loop. Its rooms are hidden and its locks released, so that other processes can take over.
//!
//! The program's watchdog detects the hang. Invariant: the node stays a member of the cluster, so
//! it still votes and serves its ports.
//!
//! The node takes a new session without its bound state, because without any session it could
//! neither serve nor report the trouble. Writes that are under way then fail with `UNKNOWN`. The
//! watchdog costs two wake-ups a second, and a loop that keeps making calls counts as running.

use std::sync::Arc;

use parking_lot::Mutex;
use quorate_cluster::Consensus;
use quorate_data::command::settings::Setting;
use tokio::time::{Instant, timeout};

use crate::node::Event;
use crate::node::events::EventBus;
use crate::node::game_rooms::deferred::DeferredCounts;
use crate::node::handles::Handles;
use crate::node::overview::Recorder;
use crate::node::peers::members::Members;

/// Tracks whether the program is stalled, and hides its data meanwhile.
pub(in crate::node) struct Stalls {
    /// Since when the program has not run.
    since: Mutex<Option<Instant>>,
    consensus: Consensus,
    members: Members,
    counts: Arc<DeferredCounts>,
    events: Arc<EventBus>,
    recorder: Arc<Recorder>,
}

impl Stalls {
    pub(in crate::node) fn new(
        handles: &Handles,
        counts: &Arc<DeferredCounts>,
        events: &Arc<EventBus>,
        recorder: &Arc<Recorder>,
    ) -> Self {
        Self {
            since: Mutex::default(),
            consensus: handles.consensus.clone(),
            members: handles.members.clone(),
            counts: Arc::clone(counts),
            events: Arc::clone(events),
            recorder: Arc::clone(recorder),
        }
    }

    /// See [`Node::report_blocked_program`](crate::node::Node::report_blocked_program).
    pub(in crate::node) fn report(&self, since: Instant) {
        if self.since.lock().replace(since).is_none() {
            self.recorder.history().mark_changed();
        }
    }

    /// See [`Node::stall_program`](crate::node::Node::stall_program).
    pub(in crate::node) fn stall(&self, since: Instant) {
        self.report(since);
        let consensus = &self.consensus;
        let has_peers = self.members.has_peers();
        if has_peers {
            self.counts.set_hidden(true);
        }
        if has_peers && consensus.hide_bound() {
            let time = since.elapsed();
            tracing::warn!(?time, "the program hangs: its rooms and bound state are hidden");
        }
    }

    /// See [`Node::resume_program`](crate::node::Node::resume_program).
    pub(in crate::node) async fn resume(&self) {
        let since = self.since.lock().take();
        if let Some(since) = since {
            self.recorder.record_stall(since.elapsed());
        }
        let mut events = self.events.subscribe();
        let was_hidden = self.consensus.show_bound();
        self.counts.set_hidden(false);
        if !was_hidden {
            return;
        }
        let restored = async {
            while !matches!(events.next().await, None | Some(Event::SessionRenewed { .. })) {}
        };
        // Without a leader this times out, but later writes are still ordered after the restore.
        let _timed_out =
            timeout(self.consensus.settings().duration(Setting::SessionTimeout), restored).await;
    }

    pub(in crate::node) fn stalled_ms(&self) -> Option<u64> {
        let time = self.since.lock().map(|since| since.elapsed())?;
        Some(u64::try_from(time.as_millis()).unwrap_or(u64::MAX))
    }
}
