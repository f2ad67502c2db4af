//! The background tasks that let the cluster be used as a cache.
//!
//! One task reports which keys this node has read, so that the leader can evict the unused ones
//! when memory is full. The other serves Redis clients that cache values themselves
//! (`CLIENT TRACKING`): a node that loses its leader would miss invalidations, so it tells them to
//! flush.
//!
//! Invariant: within [`STALENESS_MAX`] of a write's reply, this node has applied the write or told
//! its clients to flush their caches.

use std::sync::Arc;
use std::time::Duration;

use quorate_base::task;
use quorate_base::time::beat;
use quorate_cluster::{Consensus, Tracker};
use quorate_data::command::{ClusterCommand, Command, Operation, Request};
use tokio::time::{Instant, sleep, sleep_until, timeout_at};

use crate::node::game_rooms::deferred::DeferredCounts;
use crate::node::handles::Handles;
use crate::node::lifetime::life_watch::LifeWatch;

const REPORT_INTERVAL: Duration = Duration::from_millis(100);
const POLICY_POLL_INTERVAL: Duration = Duration::from_secs(1);

/// How often a node with caching clients confirms that it is up to date.
const CONFIRM_INTERVAL: Duration = Duration::from_millis(250);
const STALENESS_MAX: Duration = Duration::from_millis(1500);

/// Keeps the caches of this node's clients valid, and evicts keys. Cheap to clone.
#[derive(Clone)]
pub(crate) struct Caching {
    consensus: Consensus,
    life: LifeWatch,
    tasks: task::Owner,
    counts: Arc<DeferredCounts>,
}

impl Caching {
    pub(in crate::node) fn new(handles: &Handles, counts: &Arc<DeferredCounts>) -> Self {
        Self {
            consensus: handles.consensus.clone(),
            life: handles.life.clone(),
            tasks: handles.transport.task_owner().clone(),
            counts: Arc::clone(counts),
        }
    }

    /// Registers a caching client. The caller must keep this node a replica, with a `CopyGuard`,
    /// for as long as the tracker lives.
    pub(crate) fn track(&self) -> Tracker {
        let (tracker, is_first) = self.consensus.trackers().open();
        if is_first {
            self.tasks.task("client caches").spawn(self.clone().watch_staleness());
        }
        tracker
    }

    /// Flushes the clients' caches whenever this node loses the leader or falls behind.
    async fn watch_staleness(self) {
        let consensus = &self.consensus;
        let mut fresh_at = Instant::now();
        while consensus.trackers().keep_watching() {
            let started = Instant::now();
            let deadline = fresh_at + STALENESS_MAX;
            if let Ok(Ok(_)) = timeout_at(deadline, consensus.confirm_read_by(deadline)).await {
                fresh_at = started;
                // A client that tracks by prefix hears of listings without reading them.
                self.counts.request_counts();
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
    pub(in crate::node) async fn run(self) {
        let consensus = &self.consensus;
        while self.life.is_running() {
            self.counts.request_counts_for_notifications();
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
            if is_evicting { sleep(REPORT_INTERVAL / 20) } else { beat::next(REPORT_INTERVAL) }
                .await;
        }
    }
}
