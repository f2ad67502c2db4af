//! Reads a node's data folder without starting the node, for tools that inspect what it has done.
//!
//! Invariant: the snapshot and the entries give the state that the node would reach once all its
//! entries were committed.

use quorate_data::command::Entry;
use quorate_data::keyspace::{Keyspace, Limits, Restore};
use quorate_disk::log::Error;

use super::raft::LogEntry;
use super::store::Store;

impl Store {
    /// Returns the first index after the stored snapshot, and the snapshot's state. Without a
    /// snapshot, returns 0 and an empty state.
    ///
    /// # Errors
    /// When the snapshot cannot be read.
    pub fn snapshot(&self, limits: Limits) -> Result<(u64, Keyspace), Error> {
        let Some((meta, file)) = self.snapshots.newest() else {
            return Ok((0, Keyspace::at_start_of_log(limits)));
        };
        let damaged = |_| {
            let what = "a snapshot that this version does not know";
            Error::Damaged { place: "the snapshot".to_owned(), offset: 0, what }
        };
        let mut restore = Restore::new(limits);
        // Skip the header.
        for chunk in file.contents().skip(1) {
            restore.feed(&chunk?).map_err(damaged)?;
        }
        let next = meta.last_log_id.map_or(0, |id| id.index.saturating_add(1));
        Ok((next, restore.finish().map_err(damaged)?))
    }

    /// Returns the keyspace entries from index `first` on. The last ones may be uncommitted.
    #[must_use]
    pub fn entries(&self, first: u64) -> Vec<(u64, Entry)> {
        let slice = self.log.read(first, u64::MAX, usize::MAX);
        slice.map_or_else(Vec::new, |slice| slice.entries.iter().filter_map(payload).collect())
    }
}

fn payload(entry: &LogEntry) -> Option<(u64, Entry)> {
    match &entry.payload {
        openraft::EntryPayload::Normal(proposal) => {
            Some((entry.log_id.index, Entry::clone(&proposal.0)))
        }
        openraft::EntryPayload::Blank | openraft::EntryPayload::Membership(_) => None,
    }
}
