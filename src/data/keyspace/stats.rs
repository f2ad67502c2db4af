//! Counts hits, misses and expired keys, for `INFO`.
//!
//! `raft/replica/state.rs` sums them for the node. Invariant: they are not replicated, and no
//! reply of a logged command depends on them.

use std::ops::AddAssign;

use super::Keyspace;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct KeyStats {
    /// Lookups by reads that found the key.
    pub hits: u64,
    /// Lookups by reads that did not find the key.
    pub misses: u64,
    pub expired: u64,
}

impl KeyStats {
    pub(super) const fn lookup(is_hit: bool) -> Self {
        Self { hits: is_hit as u64, misses: !is_hit as u64, expired: 0 }
    }
}

impl AddAssign for KeyStats {
    fn add_assign(&mut self, other: Self) {
        self.hits += other.hits;
        self.misses += other.misses;
        self.expired += other.expired;
    }
}

impl Keyspace {
    /// Takes the counts accumulated since the last call.
    pub fn take_stats(&mut self) -> KeyStats {
        std::mem::take(&mut self.notifications.stats)
    }
}
