//! Hides what this node has bound, while its program hangs.
//!
//! Owns when that is worth a new session. The end of the old session removes the state on all nodes, whichever release they run.
//! `session/lost_bindings.rs` keeps it meanwhile. Invariant: a session that holds nothing is not replaced.

use super::Consensus;

impl Consensus {
    /// Replaces the session, and restores only what clients have bound. Tells whether this call began that.
    pub(crate) fn hide_bound(&self) -> bool {
        let Some(session) = self.session() else { return false };
        let has_bound = self.shared.replica.state.with(|keyspace| {
            keyspace.bound_counts().contains_key(&session)
                || keyspace.claims().owned_by(session).next().is_some()
        });
        has_bound && self.shared.replica.state.pending.hide_bound()
    }

    /// Restores what was hidden, before any later write. Tells whether anything was.
    pub(crate) fn show_bound(&self) -> bool {
        self.shared.replica.state.pending.show_bound()
    }
}
