//! The keys that one log entry has changed, for clients that cache what they have read.
//!
//! `raft/session/tracking.rs` notifies those clients. The list is not replicated. Invariant:
//! while enabled, it has every change that `WATCH` would see, or marks all keys as changed.

use bytes::Bytes;

use super::Keyspace;

/// Maximum size of one entry's list, counting [`KEY_OVERHEAD`] extra bytes per key.
const BYTES_MAX: usize = 8 * 1024 * 1024;
const KEY_OVERHEAD: usize = 48;

#[derive(Debug, Default)]
pub struct Changes {
    /// Changed keys of any database, each with the position of the request that changed it. The
    /// position is `None` for expiry, eviction and the release of bound state.
    pub keys: Vec<(Option<usize>, Bytes)>,
    /// Set when all keys must be treated as changed, whatever `keys` holds.
    pub is_all: bool,
    /// The position of the current request in its entry.
    pub(super) request: Option<usize>,
    is_enabled: bool,
    bytes: usize,
}

impl Changes {
    #[inline]
    pub(super) fn record(&mut self, key: &[u8]) {
        if self.is_enabled && !self.is_all {
            self.bytes = self.bytes.saturating_add(key.len()).saturating_add(KEY_OVERHEAD);
            self.is_all = self.bytes > BYTES_MAX;
            self.keys.push((self.request, Bytes::copy_from_slice(key)));
        }
    }

    pub(super) const fn record_all(&mut self) {
        self.is_all = self.is_enabled;
    }
}

impl Keyspace {
    /// Marks the next entry as committed rather than speculative, and resets change tracking.
    pub fn begin_committed(&mut self, track_changes: bool) {
        self.changes = Changes { is_enabled: track_changes, ..Changes::default() };
        self.eviction.is_speculative = false;
        self.start_last_uses();
    }

    /// Takes the changes of the last entry, if they were tracked.
    pub fn take_changes(&mut self) -> Option<Changes> {
        self.changes.is_enabled.then(|| std::mem::take(&mut self.changes))
    }
}
