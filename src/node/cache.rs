//! Background tasks for caching: read reports, eviction, and staleness checks for tracking clients.
//!
//! Invariant: within [`STALENESS_MAX`] of a write's reply, this node has applied the write or told
//! its clients to flush their caches.

use std::time::Duration;

use tokio::time::{Instant, sleep, sleep_until, timeout_at};

use super::Node;
use crate::base::time::beat;
use crate::cluster::Tracker;
use crate::data::command::{ClusterCommand, Command, Operation, Request};

const REPORT_INTERVAL: Duration = Duration::from_millis(100);
const POLICY_POLL_INTERVAL: Duration = Duration::from_secs(1);

/// How often a node with caching clients confirms that it is up to date.
const CONFIRM_INTERVAL: Duration = Duration::from_millis(250);
const STALENESS_MAX: Duration = Duration::from_millis(1500);

impl Node {
    /// Registers a caching client. The caller must keep this node a replica, with a `CopyGuard`,
    /// for as long as the tracker lives.
    pub(crate) fn track(&self) -> Tracker {
        let (tracker, is_first) = self.consensus().trackers().open();
        if is_first {
            self.spawn("client caches", watch_staleness(self.clone()));
        }
        tracker
    }
}

/// Flushes the clients' caches whenever this node loses the leader or falls behind.
async fn watch_staleness(node: Node) {
    let consensus = node.consensus();
    let mut fresh_at = Instant::now();
    while consensus.trackers().keep_watching() {
        let started = Instant::now();
        let deadline = fresh_at + STALENESS_MAX;
        if let Ok(Ok(_)) = timeout_at(deadline, consensus.confirm_read_by(deadline)).await {
            fresh_at = started;
            // A client that tracks by prefix hears of listings without reading them.
            node.request_counts();
        } else {
            // After the flush, clients can cache only reads confirmed after this instant.
            fresh_at = Instant::now();
            consensus.trackers().mark_cut_off();
            tracing::debug!("no contact with the leader; told clients to drop their caches");
        }
        sleep_until(started + CONFIRM_INTERVAL).await;
    }
}

/// Reports this node's reads and, on the leader, evicts keys above the size limit.
pub(super) async fn run(node: Node) {
    let consensus = node.consensus();
    while node.life().is_running() {
        node.request_counts_for_notifications();
        // A gateway reports the reads of its light nodes as its own.
        if consensus.is_light() || !consensus.is_eviction_enabled() {
            beat::next(POLICY_POLL_INTERVAL).await;
            continue;
        }
        let keys = consensus.take_unreported();
        if !keys.is_empty() {
            let report = Operation::new(0, Command::Cluster(ClusterCommand::Used(keys)));
            // No retry: a key that is still in use appears in a later report.
            if let Err(error) = consensus.submit(vec![Request::One(report)]).await {
                tracing::debug!(%error, "a report of reads was lost");
            }
        }
        let is_evicting = consensus.evict_beyond_limit().await;
        if is_evicting { sleep(REPORT_INTERVAL / 20) } else { beat::next(REPORT_INTERVAL) }.await;
    }
}
