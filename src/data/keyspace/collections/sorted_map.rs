//! A sorted map whose clones share every chunk that neither has changed.
//!
//! Invariants: no chunk is empty; the keys of a chunk are less than those of the next.

use std::borrow::Borrow;
use std::collections::BTreeMap;
use std::sync::Arc;

/// Maximum entries per chunk. A clone copies one pointer per chunk, and a change copies one chunk.
const CHUNK_MAX: usize = 512;

#[derive(Clone, Debug)]
pub(crate) struct SortedMap<K, V = ()> {
    chunks: Vec<Arc<BTreeMap<K, V>>>,
}

impl<K, V> Default for SortedMap<K, V> {
    fn default() -> Self {
        Self { chunks: Vec::new() }
    }
}

impl<K: Clone + Ord, V: Clone> SortedMap<K, V> {
    /// Returns the position of the chunk in which `key` belongs.
    fn locate<Q: Ord + ?Sized>(&self, key: &Q) -> usize
    where
        K: Borrow<Q>,
    {
        let after = self.chunks.partition_point(|chunk| {
            chunk.first_key_value().is_some_and(|(first, _)| first.borrow() <= key)
        });
        after.saturating_sub(1)
    }

    pub(crate) fn get<Q: Ord + ?Sized>(&self, key: &Q) -> Option<&V>
    where
        K: Borrow<Q>,
    {
        self.chunks.get(self.locate(key))?.get(key)
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = (&K, &V)> {
        self.chunks.iter().flat_map(|chunk| chunk.iter())
    }

    pub(crate) fn keys(&self) -> impl Iterator<Item = &K> {
        self.iter().map(|(key, _)| key)
    }

    /// Returns the entries whose key is at least `first`.
    pub(crate) fn iter_from(&self, first: K) -> impl Iterator<Item = (&K, &V)> {
        let chunks = self.chunks.iter().skip(self.locate(&first));
        chunks.flat_map(move |chunk| chunk.range(first.clone()..))
    }

    pub(crate) fn insert(&mut self, key: K, value: V) {
        let pos = self.locate(&key);
        let Some(chunk) = self.chunks.get_mut(pos).map(Arc::make_mut) else {
            return self.chunks.push(Arc::new(BTreeMap::from([(key, value)])));
        };
        chunk.insert(key, value);
        if chunk.len() > CHUNK_MAX
            && let Some(middle) = chunk.keys().nth(CHUNK_MAX / 2).cloned()
        {
            let right = chunk.split_off(&middle);
            self.chunks.insert(pos + 1, Arc::new(right));
        }
    }

    pub(crate) fn remove<Q: Ord + ?Sized>(&mut self, key: &Q) -> Option<(K, V)>
    where
        K: Borrow<Q>,
    {
        let pos = self.locate(key);
        let chunk = Arc::make_mut(self.chunks.get_mut(pos)?);
        let entry = chunk.remove_entry(key)?;
        if chunk.is_empty() {
            self.chunks.remove(pos);
        }
        self.merge_if_small(pos);
        self.merge_if_small(pos.saturating_sub(1));
        Some(entry)
    }

    /// Merges a chunk with the next one if together they fill at most half a chunk.
    fn merge_if_small(&mut self, pos: usize) {
        if let Some([left, right, ..]) = self.chunks.get_mut(pos..)
            && left.len() + right.len() <= CHUNK_MAX / 2
        {
            Arc::make_mut(left).append(Arc::make_mut(right));
            self.chunks.remove(pos + 1);
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn behaves_like_a_btree_map_and_leaves_clones_unchanged(
            runs in prop::collection::vec((any::<bool>(), 0..2000_u32, 0..1500_u32), 1..10)
        ) {
            let mut map = SortedMap::<u32, u32>::default();
            let mut model = BTreeMap::new();
            for (is_insert, first, count) in runs {
                let before = (map.clone(), model.clone());
                for key in first..first + count {
                    assert_eq!(map.get(&key), model.get(&key));
                    if is_insert {
                        map.insert(key, count);
                        model.insert(key, count);
                    } else {
                        assert_eq!(map.remove(&key), model.remove_entry(&key));
                    }
                }
                assert!(map.iter().eq(&model) && before.0.iter().eq(&before.1));
                assert!(map.iter_from(count).eq(model.range(count..)));
                assert!(map.chunks.iter().all(|it| (1..=CHUNK_MAX).contains(&it.len())));
            }
        }
    }

    #[test]
    fn a_change_copies_one_chunk() {
        let mut map = SortedMap::<u32>::default();
        (0..10_000).for_each(|key| map.insert(key, ()));
        let _clone = map.clone();
        map.remove(&5000);
        map.insert(5000, ());
        assert_eq!(map.chunks.iter().filter(|it| Arc::strong_count(it) == 1).count(), 1);
    }
}
