//! Log compaction: decides on every node when to take a snapshot and how much of the log to purge.
//!
//! Invariant: entries that a lagging follower or voter needs after the snapshot it is receiving are
//! kept, unless the log grows to twice its limit. Other entries covered by a snapshot are purged at
//! the next check, so the log is bounded however fast it grows.

use super::shared::Observers;

/// When the log has grown large, takes a snapshot, then forgets all of the log but the last quarter for followers that
/// lag a little. A snapshot that stays in memory costs but a moment, and is taken at a third of that size.
pub(crate) async fn trim_log(shared: &Observers) {
    let most =
        usize::try_from(shared.replica.config.snapshot_log_bytes.as_u64()).unwrap_or(usize::MAX);
    let size = shared.replica.log.size().1;
    if size <= if shared.replica.log.is_durable() { most } else { most / 3 } {
        return;
    }
    let Some(mut purge_to) = shared.replica.log.index_before_last(most / 4) else {
        return;
    };
    // Who is being fed a snapshot needs what comes behind it, but not for ever.
    if size <= most.saturating_mul(2) {
        let fed = shared.followers.needed().map(|needed| needed.saturating_sub(1));
        purge_to = [fed, shared.replicated()].into_iter().flatten().fold(purge_to, u64::min);
    }
    // A stopped engine is reported where it stops.
    let taken = shared.replica.snapshot_index();
    let _stopped = shared.replica.raft().trigger().purge_log(purge_to.min(taken)).await;
    if taken < purge_to {
        let _stopped = shared.replica.raft().trigger().snapshot().await;
    }
}
