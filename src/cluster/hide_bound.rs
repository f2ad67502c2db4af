//! Hides a process's entries, such as its room listings, from the cluster while its program hangs,
//! and restores them afterwards.
//!
//! These entries are *bound state*: data that the cluster deletes when its owner's session ends. So
//! ending the session removes them on all nodes, whichever release they run.
//! `session/lost_bindings.rs` keeps a copy meanwhile. A session with nothing bound stays open.

use super::Consensus;

impl Consensus {
    /// Replaces the session, restoring only state bound to clients. Returns `true` if this call
    /// started the replacement.
    pub fn hide_bound(&self) -> bool {
        let Some(session) = self.session() else { return false };
        let mirrored = self
            .shared
            .replica
            .with_mirror(|it| it.excerpt.bound_len() > 0 || !it.excerpt.claims.is_empty());
        let has_bound = mirrored.unwrap_or_else(|| {
            self.with_state(|keyspace| {
                keyspace.bound_counts().contains_key(&session)
                    || keyspace.claims().owned_by(session).next().is_some()
            })
        });
        has_bound && self.shared.replica.state.pending.hide_bound()
    }

    /// Restores the hidden state before any later write. Returns `true` if it was hidden.
    pub fn show_bound(&self) -> bool {
        self.shared.replica.state.pending.show_bound()
    }
}
