//! When this node last saw each key used, for `OBJECT IDLETIME` without an LRU policy.
//!
//! A fixed-size, lock-free sketch. Each access writes its time to two hashed cells, and a lookup
//! returns the older one. Collisions can make a key look more recently used, but never less.

use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use quorate_base::time::Timestamp;

use crate::keyspace::Keyspace;
use crate::keyspace::records::shards::hash_of;

/// Cluster times in milliseconds. Empty until the node applies entries, and shared with forks.
#[derive(Clone, Default)]
pub(in crate::keyspace) struct LastUses(Arc<[AtomicU64]>);

impl fmt::Debug for LastUses {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("LastUses")
    }
}

impl LastUses {
    #[inline]
    fn cells(&self, key: &[u8]) -> [Option<&AtomicU64>; 2] {
        let [a, b, c, d, ..] = hash_of(key).to_le_bytes();
        [
            self.0.get(usize::from(u16::from_le_bytes([a, b]))),
            self.0.get(usize::from(u16::from_le_bytes([c, d]))),
        ]
    }

    #[inline]
    pub(super) fn record(&self, key: &[u8], at: Timestamp) {
        for cell in self.cells(key).into_iter().flatten() {
            // The race is harmless: competing threads store nearly the same time.
            if cell.load(Relaxed) < at.as_millis() {
                cell.store(at.as_millis(), Relaxed);
            }
        }
    }

    pub(super) fn get(&self, key: &[u8]) -> Option<u64> {
        self.cells(key).into_iter().flatten().map(|cell| cell.load(Relaxed)).min()
    }
}

impl Keyspace {
    /// Starts tracking once the replicated clock is set, treating all keys as just used.
    pub(in crate::keyspace) fn start_last_uses(&mut self) {
        let now = self.now.as_millis();
        if self.eviction.last_uses.0.is_empty() && now > 0 {
            self.eviction.last_uses.0 = (0..=u16::MAX).map(|_| AtomicU64::new(now)).collect();
        }
    }
}
