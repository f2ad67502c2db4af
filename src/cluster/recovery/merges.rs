//! Holds the state of a cluster that this node has left at the end of a split, until
//! `node/fleet/merge.rs` has merged it into the cluster that the node has joined.

use std::sync::Arc;

use parking_lot::Mutex;
use quorate_base::ids::FormationId;
use quorate_data::keyspace::Keyspace;
use quorate_raft::replica::history::History;
use quorate_raft::replica::record::Record;

/// The state of a former formation, to be merged into the current cluster.
#[derive(Debug)]
pub struct DivergedState {
    pub formation: FormationId,
    pub applied: u64,
    /// The last revision that both clusters share.
    pub since: u64,
    /// Whether the differences are only saved instead of merged.
    pub is_replaced: bool,
    pub keyspace: Keyspace,
    /// Keeps the journals of this state until the merge has ended.
    pub _guard: Arc<()>,
}

#[derive(Debug, Default)]
pub(crate) struct Merges {
    diverged: Mutex<Vec<DivergedState>>,
    /// Cloned into each [`DivergedState`], so that its count shows the unfinished merges.
    guard: Arc<()>,
}

impl Merges {
    /// Queues `keyspace`, the state that `copy` describes, for a merge into `winner`.
    pub(crate) fn queue_merge(&self, copy: &Record, keyspace: Keyspace, winner: &History) {
        let since = copy.history.diverged_at(winner);
        let state = DivergedState {
            formation: copy.formation(),
            applied: copy.position.index,
            since: since.unwrap_or(0),
            is_replaced: since.is_none(),
            keyspace,
            _guard: Arc::clone(&self.guard),
        };
        self.diverged.lock().push(state);
    }

    pub(crate) fn take_diverged(&self) -> Option<DivergedState> {
        self.diverged.lock().pop()
    }

    /// Returns `true` while a diverged state is queued, or was taken and is not dropped yet.
    pub(crate) fn is_merging(&self) -> bool {
        Arc::strong_count(&self.guard) > 1
    }
}
