//! Chooses the state with which a survivor continues: its own, or a newer one from a dead process's
//! journal.
//!
//! The recorder reads the files. Invariant: a survivor gives up its log only for a journal with a
//! committed entry that the log lacks.

use std::sync::Arc;

use openraft::EntryPayload;
use openraft::entry::RaftEntry;
use openraft::storage::RaftLogReader;

use super::rebase::Basis;
use super::shared::Survival;
use crate::consensus::replica::raft::{LogEntry, foreign_id};
use crate::consensus::replica::recorder::{Inherited, Reach};
use crate::ids::NodeId;
use crate::keyspace::Keyspace;

impl Basis {
    /// A state that stands at `index` of a log which `node` does not have.
    pub(crate) fn given(node: NodeId, index: u64, keyspace: Keyspace) -> Self {
        Self::Given { last: foreign_id(node, index), keyspace: Box::new(keyspace) }
    }
}

/// Gives the newest state that this node can get, and its epoch. An error says what keeps it from knowing that.
pub(super) async fn newest(shared: &Survival) -> Result<(Basis, u64), String> {
    let (epoch, applied) =
        (shared.replica.links.formation().epoch, shared.replica.state.applied_index());
    let Some(recorder) = shared.replica.state.recorder.get() else {
        return Ok((Basis::Own, epoch));
    };
    let rest =
        applied.saturating_add(1)..shared.replica.log.last_index().max(applied).saturating_add(1);
    let rest = shared.replica.log.clone().try_get_log_entries(rest).await;
    let rest = rest.map_err(|error| error.to_string())?;
    let payload = |entry: &LogEntry| match &entry.payload {
        EntryPayload::Normal(proposal) => Some(Arc::clone(&proposal.0)),
        EntryPayload::Blank | EntryPayload::Membership(_) => None,
    };
    let unapplied = rest.iter().map(|entry| (entry.index(), payload(entry))).collect();
    let limits = shared.replica.state.limits();
    Ok(match recorder.inherit(Reach { epoch, applied, limits, unapplied }).await? {
        Some(Inherited { epoch, index, keyspace }) => {
            tracing::warn!(
                epoch,
                index,
                applied,
                "continuing with the journal of a dead process, which is ahead of this node"
            );
            (Basis::given(shared.replica.node, index, keyspace), epoch)
        }
        None => (Basis::Own, epoch),
    })
}
