//! The methods through which the node records and looks up deletions that have failed, as during an
//! outage.
//!
//! The node needs them to remove values that belong to its session later, instead of restoring
//! them; see `session/failed_removals.rs`.

use quorate_base::ids::SessionId;
use quorate_data::command::Request;
use quorate_raft::session::pending::PendingWrites;

use super::{BoundItem, Consensus};

impl Consensus {
    pub fn pending_writes(&self) -> &PendingWrites {
        &self.shared.replica.state.pending
    }

    /// Records the removals among `requests`, which have failed before they were submitted.
    pub fn record_failed(&self, requests: &[Request]) {
        let pending = self.pending_writes();
        pending.record_failed(pending.next_number(), requests);
    }

    /// Returns this node's session and all its bound values, if it is open in the local state.
    pub fn owned_values(&self) -> Option<(SessionId, Vec<BoundItem>)> {
        let session = self.session()?;
        let mirrored = self.shared.replica.with_mirror(|it| {
            (it.excerpt.session.as_ref()?.0 == session).then(|| it.excerpt.bound())
        });
        let owners = mirrored.unwrap_or_else(|| {
            self.with_state(|it| it.sessions().contains_key(&session).then(|| it.bound_by(session)))
        })?;
        let mut values = Vec::new();
        for (owner, items) in owners {
            values.extend(items.into_iter().map(|item| (owner.client, item)));
        }
        Some((session, values))
    }
}
