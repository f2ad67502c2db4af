//! Spares a cluster that has restarted from the object store the upload of a new snapshot.
//!
//! The store has a snapshot and the log entries after it (a *chain*). The node that restarts the
//! cluster changes the loaded state outside the Raft log: it ends the dead sessions, and records
//! the new lease. It makes these changes by applying ordinary entries, which are kept here, and
//! appended to the chain before those of the new log.
//!
//! To make that possible, the node loads the chain even if a journal on its machine ends with the
//! same entry. If ending one session would serve a blocked command of another dead session, it ends
//! all sessions at once instead. That cannot be expressed as entries, so a new snapshot is then
//! due.
//!
//! Invariant: replaying the chain with these entries gives exactly the state that the new Raft log
//! begins with.

use quorate_data::command::{Action, Entry};
use quorate_data::keyspace::Keyspace;
use quorate_raft::replica::record::Record;

use super::head::Chain;

/// The entries between a copy and the log of the formation that continues it.
#[derive(Clone, Debug)]
pub(crate) struct RecoveryEdits {
    copy: Record,
    pub(super) entries: Vec<Entry>,
}

impl RecoveryEdits {
    pub(crate) fn after(copy: &Record) -> Self {
        Self { copy: copy.clone(), entries: Vec::new() }
    }

    /// Applies `action`. Returns `true` if that has served a blocked command.
    pub(crate) fn apply(&mut self, keyspace: &mut Keyspace, action: Action) -> bool {
        let entry = Entry { at: keyspace.now(), action };
        let outcome = keyspace.apply(self.copy.position.index, &entry);
        self.entries.push(entry);
        !outcome.served.is_empty()
    }

    /// Returns the state without its sessions. Returns `None` if ending them one by one would pass
    /// an element to a dead session.
    pub(crate) fn end_sessions(&mut self, keyspace: &Keyspace) -> Option<Keyspace> {
        let mut ended = keyspace.fork();
        let mut sessions = keyspace.sessions().keys();
        let has_served = sessions.any(|it| self.apply(&mut ended, Action::Expire { session: *it }));
        (!has_served).then_some(ended)
    }

    /// Returns `true` if `chain` ends with the very entry that these edits follow.
    pub(crate) fn fits(&self, chain: &Chain) -> bool {
        let (ours, theirs) = (&self.copy.position, &chain.position);
        self.copy.formation() == chain.history.formation
            && ours.leader.is_some()
            && (ours.leader, ours.index) == (theirs.leader, theirs.index)
    }
}
