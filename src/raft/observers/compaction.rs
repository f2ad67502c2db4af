//! Log compaction: decides on every node when to take a snapshot and how much of the log to purge.
//!
//! Entries that another node still needs are kept until the log reaches twice its limit, or
//! exceeds a higher [`snapshot_threshold`] by that limit. For a connected node they are kept up to
//! [`retained_max`]. Other entries covered by a snapshot are purged at the next check, so the log is
//! bounded however fast it grows.

use std::time::Duration;

use quorate_base::ids::NodeId;
use tokio::time::Instant;

use super::shared::Observers;
use crate::replica::shared::Replica;

/// Lower bound of [`retained_max`]. This much can be in flight to a healthy node.
const RETAINED_BYTES_MIN: usize = 8 << 20;
/// The [`tail_size`] of a small state, unless the limit is lower.
const TAIL_BYTES_MIN: usize = 4 << 20;
/// The most by which a large state lets a durable log exceed its limit before a snapshot.
const DURABLE_FACTOR_MAX: usize = 4;
const WARN_INTERVAL: Duration = Duration::from_secs(60);

#[derive(Debug, Default)]
pub(crate) struct Compaction {
    last_warning: Option<Instant>,
}

/// Returns the size of the log at which a snapshot is due. One in memory is cheap. One on disk
/// writes the whole state, so the log may first grow as large as that.
fn snapshot_threshold(replica: &Replica, limit: usize) -> usize {
    if replica.log.is_durable() {
        state_size(replica).clamp(limit / 3, limit.saturating_mul(DURABLE_FACTOR_MAX))
    } else {
        tail_size(replica, limit).saturating_mul(4) / 3
    }
}

/// Returns how much of the log every node keeps, in case it becomes the leader of a follower that
/// lags. More than the size of the state would take longer to send than a snapshot.
fn tail_size(replica: &Replica, limit: usize) -> usize {
    state_size(replica).max(TAIL_BYTES_MIN).min(limit / 4)
}

/// Returns how large the log may grow to keep entries for a connected node. Scales with the state:
/// purging the entries written during a snapshot transfer would force another transfer.
fn retained_max(replica: &Replica) -> usize {
    RETAINED_BYTES_MIN.max(state_size(replica))
}

fn state_size(replica: &Replica) -> usize {
    usize::try_from(replica.state.with(|keyspace| keyspace.usage().used)).unwrap_or(usize::MAX)
}

impl Compaction {
    /// Snapshots and purges a large log, except for its [`tail_size`].
    pub(crate) async fn trim_log(&mut self, shared: &Observers) {
        let replica = &*shared.replica;
        replica.state.feeds.trim_excerpts(replica.log.purged().map_or(0, |id| id.index()));
        let limit =
            usize::try_from(replica.config.snapshot_log_bytes.as_u64()).unwrap_or(usize::MAX);
        let size = replica.log.size().1;
        let threshold = snapshot_threshold(replica, limit);
        if size <= threshold {
            return;
        }
        let Some(mut purge_to) = replica.log.index_before_last(tail_size(replica, limit)) else {
            return;
        };
        let members = shared.match_indexes();
        let snapshot_index = replica.snapshot_index();
        let kept_max = limit.max(threshold).saturating_add(limit);
        let linked = replica.links.transport.linked();
        let members =
            members.into_iter().filter(|(id, _)| size <= kept_max || linked.borrow().contains(id));
        let observers =
            shared.followers.next_indexes().into_iter().map(|next| (None, next.saturating_sub(1)));
        let needs: Vec<_> = members.map(|(id, index)| (Some(id), index)).chain(observers).collect();
        // Once the log is full, stop retaining entries for nodes that need more than half of it.
        let retained = kept_max.max(retained_max(replica));
        let cutoff =
            if size > retained { replica.log.index_before_last(retained / 2) } else { None };
        // A store, if there is one, counts as a follower. It reports its own lag.
        let stored = *replica.state.permit.stored_index.lock();
        if let Some(index) = stored
            && stored >= cutoff.max(replica.log.purged().map(|id| id.index()))
        {
            purge_to = purge_to.min(index);
        }
        for (node, index) in needs {
            if Some(index) >= cutoff {
                purge_to = purge_to.min(index);
            } else if index < snapshot_index {
                self.warn(node, size);
            }
        }
        // `tasks::failed` reports a stopped engine.
        let _stopped = replica.raft().trigger().purge_log(purge_to.min(snapshot_index)).await;
        replica.links.announce_purge(purge_to.min(snapshot_index));
        // Only entries in a snapshot can be purged. A later check purges the rest.
        if snapshot_index < purge_to {
            let _stopped = replica.raft().trigger().snapshot().await;
        }
    }

    fn warn(&mut self, node: Option<NodeId>, log_bytes: usize) {
        if self.last_warning.is_none_or(|at| at.elapsed() >= WARN_INTERVAL) {
            self.last_warning = Some(Instant::now());
            tracing::warn!(
                node = node.map(tracing::field::display),
                log_bytes,
                "a node lags by more than the log may hold, and gets a snapshot; if this repeats, \
                 that node or its link is too slow, or consensus.snapshot_log_bytes is too low"
            );
        }
    }
}
