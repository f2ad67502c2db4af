//! A sorted map whose clones share every chunk that neither has changed.
//!
//! Invariants: no chunk is empty; the keys of a chunk are less than those of the next.

use std::borrow::Borrow;

use triomphe::Arc;

use super::capacity::reserve_one;

/// Maximum entries per chunk. A clone copies one pointer per chunk, and a change copies one chunk.
const CHUNK_MAX: usize = 256;

/// The number of a chunk, and an offset in it.
type Place = (usize, usize);

#[derive(Clone, Debug)]
pub(crate) struct SortedMap<K, V = ()> {
    chunks: Vec<Arc<Vec<(K, V)>>>,
    len: usize,
}

impl<K, V> Default for SortedMap<K, V> {
    fn default() -> Self {
        Self { chunks: Vec::new(), len: 0 }
    }
}

impl<K: Clone + Ord, V: Clone + PartialEq> PartialEq for SortedMap<K, V> {
    fn eq(&self, other: &Self) -> bool {
        self.iter().eq(other.iter())
    }
}

impl<K: Clone + Ord, V: Clone> FromIterator<(K, V)> for SortedMap<K, V> {
    fn from_iter<I: IntoIterator<Item = (K, V)>>(entries: I) -> Self {
        let mut map = Self::default();
        entries.into_iter().for_each(|(key, value)| drop(map.insert(key, value)));
        map
    }
}

impl<K: Clone + Ord, V: Clone> SortedMap<K, V> {
    pub(crate) const fn len(&self) -> usize {
        self.len
    }

    pub(crate) const fn is_empty(&self) -> bool {
        self.len == 0
    }

    /// Returns the place of `key`, or as an error the place where it belongs.
    fn search<Q: Ord + ?Sized>(&self, key: &Q) -> Result<Place, Place>
    where
        K: Borrow<Q>,
    {
        let number = self.chunks.partition_point(|chunk| chunk[0].0.borrow() <= key);
        let number = number.checked_sub(1).ok_or((0, 0))?;
        let offset = self.chunks[number].binary_search_by(|(other, _)| other.borrow().cmp(key));
        offset.map(|offset| (number, offset)).map_err(|offset| (number, offset))
    }

    pub(crate) fn get<Q: Ord + ?Sized>(&self, key: &Q) -> Option<&V>
    where
        K: Borrow<Q>,
    {
        self.search(key).ok().map(|(number, offset)| &self.chunks[number][offset].1)
    }

    pub(crate) fn get_mut(&mut self, key: &K) -> Option<&mut V> {
        self.search(key).ok().map(|place| self.value_at(place))
    }

    /// Returns the value of `key`, after inserting the default if there is none.
    pub(crate) fn get_or_default(&mut self, key: K) -> &mut V
    where
        V: Default,
    {
        let place =
            self.search(&key).unwrap_or_else(|place| self.insert_at(place, key, V::default()));
        self.value_at(place)
    }

    fn value_at(&mut self, (number, offset): Place) -> &mut V {
        &mut Arc::make_mut(&mut self.chunks[number])[offset].1
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = (&K, &V)> {
        self.iter_at((0, 0))
    }

    pub(crate) fn keys(&self) -> impl Iterator<Item = &K> {
        self.iter().map(|(key, _)| key)
    }

    pub(crate) fn values(&self) -> impl Iterator<Item = &V> {
        self.iter().map(|(_, value)| value)
    }

    pub(crate) fn last_key(&self) -> Option<&K> {
        self.chunks.last()?.last().map(|(key, _)| key)
    }

    /// Returns the entries whose key is at least `first`.
    pub(crate) fn iter_from(&self, first: K) -> impl Iterator<Item = (&K, &V)> {
        let (Ok(place) | Err(place)) = self.search(&first);
        self.iter_at(place)
    }

    fn iter_at(&self, (number, offset): Place) -> impl Iterator<Item = (&K, &V)> {
        let entries = self.chunks.iter().skip(number).flat_map(|chunk| chunk.iter());
        entries.skip(offset).map(|(key, value)| (key, value))
    }

    /// Inserts a value and returns the previous one.
    pub(crate) fn insert(&mut self, key: K, value: V) -> Option<V> {
        match self.search(&key) {
            Ok(place) => Some(std::mem::replace(self.value_at(place), value)),
            Err(place) => {
                self.insert_at(place, key, value);
                None
            }
        }
    }

    /// Inserts a new entry and returns its place, which differs from `place` after a split.
    fn insert_at(&mut self, (number, offset): Place, key: K, value: V) -> Place {
        const HALF: usize = CHUNK_MAX / 2;
        self.len += 1;
        let Some(chunk) = self.chunks.get_mut(number).map(Arc::make_mut) else {
            self.chunks = vec![Arc::new(vec![(key, value)])];
            return (0, 0);
        };
        reserve_one(chunk, CHUNK_MAX);
        chunk.insert(offset, (key, value));
        if chunk.len() < CHUNK_MAX {
            return (number, offset);
        }
        let right = chunk.split_off(HALF);
        chunk.shrink_to_fit();
        self.chunks.insert(number + 1, Arc::new(right));
        (number + offset / HALF, offset % HALF)
    }

    pub(crate) fn remove<Q: Ord + ?Sized>(&mut self, key: &Q) -> Option<(K, V)>
    where
        K: Borrow<Q>,
    {
        let (number, offset) = self.search(key).ok()?;
        let chunk = Arc::make_mut(&mut self.chunks[number]);
        let entry = chunk.remove(offset);
        self.len -= 1;
        if chunk.is_empty() {
            self.chunks.remove(number);
        }
        self.merge_if_small(number);
        self.merge_if_small(number.saturating_sub(1));
        Some(entry)
    }

    /// Merges a chunk with the next one if together they fill at most half a chunk.
    fn merge_if_small(&mut self, number: usize) {
        if let Some([left, right, ..]) = self.chunks.get_mut(number..)
            && left.len() + right.len() <= CHUNK_MAX / 2
        {
            Arc::make_mut(left).append(Arc::make_mut(right));
            self.chunks.remove(number + 1);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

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
                    if is_insert && key % 3 == 0 {
                        *map.get_or_default(key) += 1;
                        *model.entry(key).or_default() += 1;
                    } else if is_insert {
                        assert_eq!(map.insert(key, count), model.insert(key, count));
                    } else {
                        assert_eq!(map.remove(&key), model.remove_entry(&key));
                    }
                }
                assert!(map.iter().eq(&model) && before.0.iter().eq(&before.1));
                assert_eq!((map.len(), map.last_key()), (model.len(), model.keys().last()));
                assert!(map.iter_from(count).eq(model.range(count..)));
                assert!(map.chunks.iter().all(|it| (1..=CHUNK_MAX).contains(&it.len())));
            }
        }
    }

    #[test]
    fn a_change_copies_one_chunk() {
        let mut map: SortedMap<u32> = (0..10_000).map(|key| (key, ())).collect();
        let _clone = map.clone();
        map.remove(&5000);
        map.insert(5000, ());
        assert_eq!(map.chunks.iter().filter(|it| Arc::strong_count(it) == 1).count(), 1);
    }
}
