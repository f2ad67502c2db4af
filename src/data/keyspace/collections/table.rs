//! A map in insertion order, for databases and for large sets and hashes.
//!
//! The order depends only on the history of changes: a new key goes to the end, and the last key
//! takes the position of a removed one. `index.rs` finds keys, and `chunks.rs` stores the entries.
//! Invariant: if there is an index, it has the position of every entry.
//!
//! A standard hash table would be rehashed as a whole when it grows, and copied as a whole when a
//! snapshot shares it. For a large collection, that would stall the node's heartbeats. This table
//! is split into chunks instead.

use std::ops::Deref;

use bytes::Bytes;

use super::chunks::{CHUNK_LEN, Chunks, Part};
use super::index::{Index, KeyHash};

/// Tables up to this size are searched linearly, without an index.
const LINEAR_SEARCH_MAX: usize = 16;

/// A map whose entries can also be accessed by position.
#[derive(Clone, Debug)]
pub(crate) struct Table<V, K = Bytes, const LEN: usize = CHUNK_LEN> {
    entries: Chunks<(K, V), LEN>,
    /// `None` while the table is small.
    index: Option<Index>,
    key_bytes: usize,
}

impl<V, K, const LEN: usize> Default for Table<V, K, LEN> {
    fn default() -> Self {
        Self { entries: Chunks::default(), index: None, key_bytes: 0 }
    }
}

/// Tables are equal if they have the same entries in the same order.
impl<V: Clone + PartialEq, K: Clone + PartialEq + Deref<Target = [u8]>, const LEN: usize> PartialEq
    for Table<V, K, LEN>
{
    fn eq(&self, other: &Self) -> bool {
        self.len() == other.len() && self.iter().eq(other.iter())
    }
}

impl<V: Clone, K: Clone + Deref<Target = [u8]>, const LEN: usize> Table<V, K, LEN> {
    pub(crate) fn len(&self) -> usize {
        self.entries.len()
    }

    pub(crate) const fn key_bytes(&self) -> usize {
        self.key_bytes
    }

    pub(crate) fn get(&self, key: &[u8]) -> Option<&V> {
        let pos = self.position_of(key)?;
        self.entries.get(pos).map(|(_, value)| value)
    }

    pub(crate) fn contains_key(&self, key: &[u8]) -> bool {
        self.position_of(key).is_some()
    }

    pub(crate) fn get_index(&self, pos: usize) -> Option<(&K, &V)> {
        self.entries.get(pos).map(|(key, value)| (key, value))
    }

    pub(crate) fn part(&self, number: usize) -> Option<Part<'_, (K, V)>> {
        self.entries.part(number)
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = (&K, &V)> {
        self.entries.iter().map(|(key, value)| (key, value))
    }

    /// Inserts a value and returns the previous one. A new key goes to the end.
    pub(crate) fn insert(&mut self, key: K, value: V) -> Option<V> {
        let hash = self.index_hash(&key);
        if let Some(pos) = self.find(hash, &key) {
            let (_, slot) = self.entries.get_mut(pos)?;
            return Some(std::mem::replace(slot, value));
        }
        let pos = self.len();
        self.key_bytes += key.len();
        self.entries.push_back((key, value));
        if let (Some(index), Some(hash)) = (&mut self.index, hash)
            && index.has_room(pos)
        {
            index.insert(hash, pos);
            index.rebalance(pos + 1);
        } else if pos >= LINEAR_SEARCH_MAX {
            let hashes: Vec<_> = self.iter().map(|(key, _)| KeyHash::of(key)).collect();
            self.index = Some(Index::from_hashes(hashes.into_iter()));
        }
        None
    }

    /// Removes a key and returns its value. The last entry moves into its position.
    pub(crate) fn swap_remove(&mut self, key: &[u8]) -> Option<V> {
        let pos = self.position_of(key)?;
        self.swap_remove_index(pos).map(|(_, value)| value)
    }

    /// Removes and returns the entry at `pos`. The last entry moves into its position.
    pub(crate) fn swap_remove_index(&mut self, pos: usize) -> Option<(K, V)> {
        let last = self.len().checked_sub(1).filter(|last| pos <= *last)?;
        let mut entry = self.entries.pop_back()?;
        if pos < last {
            let moved = self.index_hash(&entry.0);
            std::mem::swap(self.entries.get_mut(pos)?, &mut entry);
            if let (Some(index), Some(moved)) = (&mut self.index, moved) {
                index.remove(KeyHash::of(&entry.0), pos);
                index.relocate(moved, last, pos);
            }
        } else if let Some(index) = &mut self.index {
            index.remove(KeyHash::of(&entry.0), pos);
        }
        if last < LINEAR_SEARCH_MAX / 2 {
            self.index = None;
        } else if let Some(index) = &mut self.index {
            index.rebalance(last);
        }
        self.key_bytes -= entry.0.len();
        Some(entry)
    }

    pub(crate) fn value_mut(&mut self, pos: usize) -> Option<&mut V> {
        self.entries.get_mut(pos).map(|(_, value)| value)
    }

    pub(crate) fn position_of(&self, key: &[u8]) -> Option<usize> {
        self.find(self.index_hash(key), key)
    }

    /// Hashes `key`, unless there is no index to look it up in.
    fn index_hash(&self, key: &[u8]) -> Option<KeyHash> {
        self.index.as_ref().map(|_| KeyHash::of(key))
    }

    fn find(&self, hash: Option<KeyHash>, key: &[u8]) -> Option<usize> {
        let (Some(index), Some(hash)) = (&self.index, hash) else {
            return self.entries.iter().position(|(other, _)| **other == *key);
        };
        index.find(hash, |pos| self.entries.get(pos).is_some_and(|(other, _)| **other == *key))
    }
}

#[cfg(test)]
mod tests {
    use indexmap::IndexMap;
    use proptest::prelude::*;

    use super::*;

    #[derive(Clone, Debug)]
    enum Step {
        /// Inserts or overwrites a run of numbered keys, given as start and count.
        Insert(u16, u16),
        Remove(u16, u16),
        RemoveAt(prop::sample::Index, u16),
        Share,
    }

    fn steps() -> impl Strategy<Value = Vec<Step>> {
        let key = || 0..6000_u16;
        let count = || prop_oneof![0..12_u16, 0..3000_u16];
        let step = prop_oneof![
            4 => (key(), count()).prop_map(|(key, count)| Step::Insert(key, count)),
            2 => (key(), count()).prop_map(|(key, count)| Step::Remove(key, count)),
            2 => (any::<prop::sample::Index>(), count())
                .prop_map(|(pos, count)| Step::RemoveAt(pos, count)),
            1 => Just(Step::Share),
        ];
        prop::collection::vec(step, 1..25)
    }

    fn key(number: u16) -> Bytes {
        Bytes::from(number.to_string())
    }

    fn check(table: &Table<u32>, model: &IndexMap<Bytes, u32>) {
        assert_eq!(table.len(), model.len());
        assert!(table.iter().eq(model.iter()));
        for pos in (0..=model.len()).step_by(97) {
            assert_eq!(table.get_index(pos), model.get_index(pos));
        }
        for key in (0..7000).step_by(13).map(key) {
            assert_eq!(table.get(&key), model.get(&key));
        }
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(64))]

        #[test]
        fn behaves_like_an_index_map_and_leaves_clones_unchanged(steps in steps()) {
            let mut table = Table::default();
            let mut model = IndexMap::new();
            let mut shared = Vec::new();
            let mut value = 0;
            for step in steps {
                match step {
                    Step::Insert(first, count) => for number in first..first + count {
                        value += 1;
                        assert_eq!(table.insert(key(number), value), model.insert(key(number), value));
                    },
                    Step::Remove(first, count) => for number in first..first + count {
                        assert_eq!(table.swap_remove(&key(number)), model.swap_remove(&key(number)));
                    },
                    Step::RemoveAt(pos, count) => for _ in 0..count {
                        let pos = pos.index(model.len() + 1);
                        assert_eq!(table.swap_remove_index(pos), model.swap_remove_index(pos));
                    },
                    Step::Share => shared.push((table.clone(), model.clone())),
                }
                check(&table, &model);
            }
            for (table, model) in shared {
                check(&table, &model);
            }
        }
    }
}
