//! Remembers when keys were deleted, so that `WATCH` notices a key that was created and deleted
//! again.
//!
//! Keeps a bounded list of recent deletions as 64-bit hashes of (database, key), oldest first. A
//! collision or a forgotten deletion can abort a transaction needlessly, but never hides a change.
//! Invariant: every deletion after `forgotten_up_to` is in the list.

use std::collections::VecDeque;

use quorate_base::ordered::OrdMap;
use serde::{Deserialize, Serialize};

use super::shards::hash_of;

pub(crate) const DELETIONS_MAX: usize = 16_384;

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(from = "StoredDeletions", into = "StoredDeletions")]
pub(crate) struct Deletions {
    /// Hashes with their revisions, the oldest first.
    order: VecDeque<(u64, u64)>,
    /// The last revision of each hash in `order`.
    latest: OrdMap<u64, u64>,
    /// The revision of the newest deletion that was forgotten.
    forgotten_up_to: u64,
}

/// The snapshot form of [`Deletions`]: `forgotten_up_to` and `order`.
#[derive(Serialize, Deserialize)]
struct StoredDeletions(u64, VecDeque<(u64, u64)>);

impl From<Deletions> for StoredDeletions {
    fn from(deletions: Deletions) -> Self {
        Self(deletions.forgotten_up_to, deletions.order)
    }
}

impl From<StoredDeletions> for Deletions {
    fn from(StoredDeletions(forgotten_up_to, order): StoredDeletions) -> Self {
        let latest = order.iter().copied().collect();
        Self { order, latest, forgotten_up_to }
    }
}

impl Deletions {
    pub(crate) fn record(&mut self, database: u8, key: &[u8], revision: u64) {
        let hash = key_hash(database, key);
        self.order.push_back((hash, revision));
        self.latest.insert(hash, revision);
        if self.order.len() > DELETIONS_MAX
            && let Some((hash, revision)) = self.order.pop_front()
        {
            self.forgotten_up_to = revision;
            if self.latest.get(&hash) == Some(&revision) {
                self.latest.remove(&hash);
            }
        }
    }

    /// Records that any key of any database may have been deleted at `revision`.
    pub(crate) fn record_all(&mut self, revision: u64) {
        *self = Self { forgotten_up_to: revision, ..Self::default() };
    }

    pub(crate) fn maybe_deleted_since(&self, database: u8, key: &[u8], revision: u64) -> bool {
        revision < self.forgotten_up_to || self.deleted_since(database, key, revision)
    }

    /// Returns whether a deletion of the key after `revision` is still remembered.
    pub(crate) fn deleted_since(&self, database: u8, key: &[u8], revision: u64) -> bool {
        self.latest.get(&key_hash(database, key)).is_some_and(|at| *at > revision)
    }
}

fn key_hash(database: u8, key: &[u8]) -> u64 {
    hash_of(key) ^ u64::from(database).wrapping_mul(0x9e37_79b9_7f4a_7c15)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn deletion_is_assumed_once_history_is_lost() {
        let mut deletions = Deletions::default();
        deletions.record(0, b"a", 5);
        assert!(deletions.maybe_deleted_since(0, b"a", 4));
        assert!(!deletions.maybe_deleted_since(0, b"a", 5));
        assert!(!deletions.maybe_deleted_since(1, b"a", 4));
        for revision in 6..=(6 + DELETIONS_MAX as u64) {
            deletions.record(0, b"b", revision);
        }
        assert!(deletions.maybe_deleted_since(0, b"a", 4), "forgotten, hence assumed");
        assert!(!deletions.maybe_deleted_since(0, b"a", 6 + DELETIONS_MAX as u64));
    }
}
