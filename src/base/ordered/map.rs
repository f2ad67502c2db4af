//! An ordered map, stored as a list of sorted chunks.
//!
//! A lookup is two binary searches, and a change moves at most one chunk of entries. Only splitting
//! or removing a chunk moves the list, which is about a hundredth of the map.
//!
//! Invariant: keys ascend across all chunks, and a chunk is empty only if it is the only one. That
//! one stays allocated, because many maps hold one request at a time.

use std::borrow::Borrow;
use std::cmp::Ordering;
use std::marker::PhantomData;
use std::ops::{Bound, Index, RangeBounds};
use std::{fmt, mem};

use serde::de::{MapAccess, Visitor};
use serde::ser::SerializeMap;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use super::iter::{IntoIter, Iter, IterMut, Keys, Position, Range, Values};

/// A chunk is split when it has this many entries and gets another.
pub(super) const CHUNK_MAX: usize = 128;

/// A map whose methods behave like those of `BTreeMap`.
#[derive(Clone)]
pub struct OrdMap<K, V> {
    chunks: Vec<Vec<(K, V)>>,
    len: usize,
}

impl<K, V> OrdMap<K, V> {
    pub const fn new() -> Self {
        Self { chunks: Vec::new(), len: 0 }
    }

    pub const fn len(&self) -> usize {
        self.len
    }

    pub const fn is_empty(&self) -> bool {
        self.len == 0
    }

    pub fn clear(&mut self) {
        *self = Self::new();
    }

    pub const fn iter(&self) -> Iter<'_, K, V> {
        Iter { entries: self.full_range(), len: self.len }
    }

    const fn full_range(&self) -> Range<'_, K, V> {
        let chunks = self.chunks.as_slice();
        let front = Position { chunk: 0, offset: 0 };
        Range { chunks, front, back: Position { chunk: chunks.len(), offset: 0 } }
    }

    pub fn iter_mut(&mut self) -> IterMut<'_, K, V> {
        IterMut { chunks: self.chunks.iter_mut(), current: [].iter_mut() }
    }

    pub const fn keys(&self) -> Keys<Iter<'_, K, V>> {
        Keys(self.iter())
    }

    pub const fn values(&self) -> Values<Iter<'_, K, V>> {
        Values(self.iter())
    }

    pub fn values_mut(&mut self) -> Values<IterMut<'_, K, V>> {
        Values(self.iter_mut())
    }

    pub fn into_keys(self) -> Keys<IntoIter<K, V>> {
        Keys(self.into_iter())
    }

    pub fn into_values(self) -> Values<IntoIter<K, V>> {
        Values(self.into_iter())
    }

    pub fn first_key_value(&self) -> Option<(&K, &V)> {
        self.iter().next()
    }

    pub fn last_key_value(&self) -> Option<(&K, &V)> {
        self.iter().next_back()
    }

    pub fn pop_first(&mut self) -> Option<(K, V)> {
        if self.is_empty() { None } else { Some(self.remove_at(Position::default())) }
    }

    pub fn pop_last(&mut self) -> Option<(K, V)> {
        let offset = self.chunks.last()?.len().checked_sub(1)?;
        Some(self.remove_at(Position { chunk: self.chunks.len() - 1, offset }))
    }

    pub fn retain(&mut self, mut keep: impl FnMut(&K, &mut V) -> bool) {
        self.retain_dyn(&mut keep);
    }

    fn retain_dyn(&mut self, keep: &mut dyn FnMut(&K, &mut V) -> bool) {
        let chunks = self.chunks.as_mut_slice();
        let mut kept = 0;
        for index in 0..chunks.len() {
            let chunk = &mut chunks[index];
            let before = chunk.len();
            chunk.retain_mut(|(key, value)| keep(key, value));
            self.len -= before - chunk.len();
            release_spare_room(chunk);
            if !chunk.is_empty() {
                chunks.swap(kept, index);
                kept += 1;
            }
        }
        self.chunks.truncate(kept);
    }

    const fn at(&self, position: Position) -> &(K, V) {
        &self.chunks.as_slice()[position.chunk].as_slice()[position.offset]
    }

    const fn value_at(&mut self, position: Position) -> &mut V {
        &mut self.chunks.as_mut_slice()[position.chunk].as_mut_slice()[position.offset].1
    }

    fn insert_at(&mut self, mut position: Position, key: K, value: V) -> &mut V {
        if self.chunks.is_empty() {
            self.chunks.insert(0, Vec::new());
        }
        let chunk = &mut self.chunks.as_mut_slice()[position.chunk];
        if chunk.len() == CHUNK_MAX {
            let upper_half = chunk.split_off(CHUNK_MAX / 2);
            self.chunks.insert(position.chunk + 1, upper_half);
            if position.offset > CHUNK_MAX / 2 {
                position.chunk += 1;
                position.offset -= CHUNK_MAX / 2;
            }
        }
        self.chunks.as_mut_slice()[position.chunk].insert(position.offset, (key, value));
        self.len += 1;
        self.value_at(position)
    }

    fn remove_at(&mut self, position: Position) -> (K, V) {
        let chunk = &mut self.chunks.as_mut_slice()[position.chunk];
        let entry = chunk.remove(position.offset);
        self.len -= 1;
        if chunk.is_empty() && self.len > 0 {
            self.chunks.remove(position.chunk);
        } else if chunk.len() < self.len {
            release_spare_room(chunk);
        }
        entry
    }
}

/// Chunks are never merged. Without this, one remaining entry could hold the memory of a full one.
fn release_spare_room<T>(chunk: &mut Vec<T>) {
    if chunk.len() < chunk.capacity() / 8 {
        chunk.shrink_to_fit();
    }
}

impl<K: Ord, V> OrdMap<K, V> {
    /// Returns the position of `key`, or as an error the position at which to insert it.
    fn search<Q: Ord + ?Sized>(&self, key: &Q) -> Result<Position, Position>
    where
        K: Borrow<Q>,
    {
        if self.is_empty() {
            return Err(Position::default());
        }
        // Find the last chunk that begins at or before the key, or else the first one.
        let mut chunk = 0;
        let mut end = self.chunks.len();
        while end - chunk > 1 {
            let middle = chunk.midpoint(end);
            match key.cmp(self.at(Position { chunk: middle, offset: 0 }).0.borrow()) {
                Ordering::Less => end = middle,
                Ordering::Equal | Ordering::Greater => chunk = middle,
            }
        }
        let entries = self.chunks.as_slice()[chunk].as_slice();
        let mut offset = 0;
        let mut end = entries.len();
        while offset < end {
            let middle = offset.midpoint(end);
            match key.cmp(entries[middle].0.borrow()) {
                Ordering::Less => end = middle,
                Ordering::Equal => return Ok(Position { chunk, offset: middle }),
                Ordering::Greater => offset = middle + 1,
            }
        }
        Err(Position { chunk, offset })
    }

    pub fn contains_key<Q: Ord + ?Sized>(&self, key: &Q) -> bool
    where
        K: Borrow<Q>,
    {
        self.search(key).is_ok()
    }

    pub fn get<Q: Ord + ?Sized>(&self, key: &Q) -> Option<&V>
    where
        K: Borrow<Q>,
    {
        let Ok(position) = self.search(key) else { return None };
        Some(&self.at(position).1)
    }

    pub fn get_key_value<Q: Ord + ?Sized>(&self, key: &Q) -> Option<(&K, &V)>
    where
        K: Borrow<Q>,
    {
        let Ok(position) = self.search(key) else { return None };
        let (key, value) = self.at(position);
        Some((key, value))
    }

    pub fn get_mut<Q: Ord + ?Sized>(&mut self, key: &Q) -> Option<&mut V>
    where
        K: Borrow<Q>,
    {
        let Ok(position) = self.search(key) else { return None };
        Some(self.value_at(position))
    }

    pub fn insert(&mut self, key: K, value: V) -> Option<V> {
        match self.search(&key) {
            Ok(position) => Some(mem::replace(self.value_at(position), value)),
            Err(position) => {
                self.insert_at(position, key, value);
                None
            }
        }
    }

    pub fn remove<Q: Ord + ?Sized>(&mut self, key: &Q) -> Option<V>
    where
        K: Borrow<Q>,
    {
        let Ok(position) = self.search(key) else { return None };
        Some(self.remove_at(position).1)
    }

    pub fn remove_entry<Q: Ord + ?Sized>(&mut self, key: &Q) -> Option<(K, V)>
    where
        K: Borrow<Q>,
    {
        let Ok(position) = self.search(key) else { return None };
        Some(self.remove_at(position))
    }

    pub const fn entry(&mut self, key: K) -> Entry<'_, K, V> {
        Entry { map: self, key }
    }

    /// Returns the entries in `range`. A range that ends before its start is empty.
    pub fn range<Q: Ord + ?Sized, R: RangeBounds<Q>>(&self, range: R) -> Range<'_, K, V>
    where
        K: Borrow<Q>,
    {
        let boundary = |key, is_after| match self.search(key) {
            Ok(found) if is_after => Position { offset: found.offset + 1, ..found },
            Ok(position) | Err(position) => position,
        };
        let mut entries = self.full_range();
        match range.start_bound() {
            Bound::Included(key) => entries.front = boundary(key, false),
            Bound::Excluded(key) => entries.front = boundary(key, true),
            Bound::Unbounded => {}
        }
        match range.end_bound() {
            Bound::Included(key) => entries.back = boundary(key, true),
            Bound::Excluded(key) => entries.back = boundary(key, false),
            Bound::Unbounded => {}
        }
        entries
    }
}

/// A key of a map, which may or may not have a value.
pub struct Entry<'a, K, V> {
    map: &'a mut OrdMap<K, V>,
    key: K,
}

impl<'a, K: Ord, V> Entry<'a, K, V> {
    pub fn and_modify(self, modify: impl FnOnce(&mut V)) -> Self {
        if let Some(value) = self.map.get_mut(&self.key) {
            modify(value);
        }
        self
    }

    pub fn or_insert_with_key(self, default: impl FnOnce(&K) -> V) -> &'a mut V {
        match self.map.search(&self.key) {
            Ok(position) => self.map.value_at(position),
            Err(position) => {
                let value = default(&self.key);
                self.map.insert_at(position, self.key, value)
            }
        }
    }

    pub fn or_insert_with(self, default: impl FnOnce() -> V) -> &'a mut V {
        self.or_insert_with_key(|_| default())
    }

    pub fn or_insert(self, default: V) -> &'a mut V {
        self.or_insert_with_key(|_| default)
    }

    pub fn or_default(self) -> &'a mut V
    where
        V: Default,
    {
        self.or_insert_with_key(|_| V::default())
    }
}

impl<K, V> Default for OrdMap<K, V> {
    fn default() -> Self {
        Self::new()
    }
}

impl<K: fmt::Debug, V: fmt::Debug> fmt::Debug for OrdMap<K, V> {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut map = formatter.debug_map();
        for (key, value) in self {
            map.entry(key, value);
        }
        map.finish()
    }
}

impl<K: PartialEq, V: PartialEq> PartialEq for OrdMap<K, V> {
    fn eq(&self, other: &Self) -> bool {
        self.len == other.len && self.iter().eq(other)
    }
}

impl<K: Eq, V: Eq> Eq for OrdMap<K, V> {}

impl<K: Ord + Borrow<Q>, Q: Ord + ?Sized, V> Index<&Q> for OrdMap<K, V> {
    type Output = V;

    fn index(&self, key: &Q) -> &V {
        self.get(key).expect("the caller knows that the key is in the map")
    }
}

impl<K: Ord, V> Extend<(K, V)> for OrdMap<K, V> {
    fn extend<I: IntoIterator<Item = (K, V)>>(&mut self, entries: I) {
        for (key, value) in entries {
            self.insert(key, value);
        }
    }
}

impl<K: Ord, V> FromIterator<(K, V)> for OrdMap<K, V> {
    fn from_iter<I: IntoIterator<Item = (K, V)>>(entries: I) -> Self {
        let mut map = Self::new();
        map.extend(entries);
        map
    }
}

impl<K: Ord, V, const N: usize> From<[(K, V); N]> for OrdMap<K, V> {
    fn from(entries: [(K, V); N]) -> Self {
        Self::from_iter(entries)
    }
}

impl<K, V> IntoIterator for OrdMap<K, V> {
    type Item = (K, V);
    type IntoIter = IntoIter<K, V>;

    fn into_iter(self) -> Self::IntoIter {
        IntoIter { chunks: self.chunks.into_iter(), current: Vec::new().into_iter() }
    }
}

impl<'a, K, V> IntoIterator for &'a OrdMap<K, V> {
    type Item = (&'a K, &'a V);
    type IntoIter = Iter<'a, K, V>;

    fn into_iter(self) -> Self::IntoIter {
        self.iter()
    }
}

impl<'a, K, V> IntoIterator for &'a mut OrdMap<K, V> {
    type Item = (&'a K, &'a mut V);
    type IntoIter = IterMut<'a, K, V>;

    fn into_iter(self) -> Self::IntoIter {
        self.iter_mut()
    }
}

impl<K: Serialize, V: Serialize> Serialize for OrdMap<K, V> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let mut map = serializer.serialize_map(Some(self.len))?;
        for (key, value) in self {
            map.serialize_entry(key, value)?;
        }
        map.end()
    }
}

impl<'de, K: Ord + Deserialize<'de>, V: Deserialize<'de>> Deserialize<'de> for OrdMap<K, V> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_map(MapVisitor(PhantomData))
    }
}

struct MapVisitor<K, V>(PhantomData<(K, V)>);

impl<'de, K: Ord + Deserialize<'de>, V: Deserialize<'de>> Visitor<'de> for MapVisitor<K, V> {
    type Value = OrdMap<K, V>;

    fn expecting(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str("a map")
    }

    fn visit_map<A: MapAccess<'de>>(self, mut entries: A) -> Result<Self::Value, A::Error> {
        let mut map = OrdMap::new();
        while let Some((key, value)) = entries.next_entry()? {
            map.insert(key, value);
        }
        Ok(map)
    }
}
