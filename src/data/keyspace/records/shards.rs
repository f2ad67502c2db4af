//! One of the sixteen databases: its records by key, and their deadlines.
//!
//! A fixed hash of the key selects one of 1,024 shards. So a snapshot shares every unchanged shard,
//! and a `SCAN` cursor survives growth. Invariants: `len` is the sum of the shards' lengths;
//! `deadlines` has exactly the records with a deadline, and `due_fields` the hashes with expiring
//! fields; the order of iteration depends only on the history of commands; an overwritten key keeps
//! its position.

use std::collections::BTreeSet;
use std::sync::Arc;

use super::type_counts::TypeCounts;
use super::value::{Record, Value};
use crate::keyspace::Size;
use crate::keyspace::collections::table::Table;
use crate::keyspace::collections::text::Text;
use crate::keyspace::cost::footprint::Footprints;
use crate::keyspace::expiry::deadline::{Clocks, Deadline};
use crate::keyspace::expiry::index::Deadlines;
use crate::keyspace::hashes::fields::FirstDue;

pub(crate) const SHARDS: usize = 1024;

/// A subset of a database's records. Copy-on-write per chunk. A chunk takes 8 KiB, because jemalloc
/// pads much larger allocations with a page.
pub(crate) type Shard = Table<Record, Text, 128>;

#[derive(Clone, Debug, Default)]
pub(crate) struct Database {
    /// Empty until the first key is set, then [`SHARDS`] long.
    pub(crate) shards: Vec<Arc<Shard>>,
    len: usize,
    pub(crate) type_counts: TypeCounts,
    /// The size of all records. Code that edits a value in place must update it.
    pub(crate) footprint: Footprints,
    /// Every key that has a deadline.
    pub(crate) deadlines: Deadlines,
    /// Every hash whose fields expire, with the earliest of their deadlines of each kind.
    pub(crate) due_fields: Deadlines,
    /// The revision of the last `SWAPDB`, which counts as a change to every key.
    pub(crate) swap_revision: u64,
}

/// The parts of a record that may be edited in place.
#[derive(Debug)]
pub(crate) struct RecordMut<'a> {
    pub(crate) value: &'a mut Value,
    pub(crate) revision: &'a mut u64,
    pub(crate) deadline: Option<Deadline>,
}

impl Database {
    /// Returns the number of keys, including expired ones that are not removed yet.
    pub(crate) const fn len(&self) -> usize {
        self.len
    }

    pub(crate) fn get(&self, key: &[u8]) -> Option<&Record> {
        self.shards.get(shard_of(key))?.get(key)
    }

    pub(crate) fn get_mut(&mut self, key: &[u8]) -> Option<RecordMut<'_>> {
        let record = self.record_mut(key)?;
        let deadline = record.deadline();
        let Record { value, revision, .. } = record;
        Some(RecordMut { value, revision, deadline })
    }

    pub(crate) fn insert(&mut self, key: &[u8], record: Record) -> Option<Record> {
        if self.shards.is_empty() {
            self.shards.resize_with(SHARDS, Arc::default);
        }
        let shard = Arc::make_mut(self.shards.get_mut(shard_of(key))?);
        let deadline = record.deadline();
        let fields = record.value.first_due();
        self.type_counts.add(record.value.type_name());
        let size = record.sizes(key);
        let old = shard.insert(key.into(), record);
        self.footprint.change(key, old.as_ref().map_or([0; 2], |old| old.sizes(key)), size);
        if let Some(old) = &old {
            self.type_counts.remove(old.value.type_name());
        } else {
            self.len += 1;
        }
        let before = old.as_ref().map_or([None; 2], |old| old.value.first_due());
        self.set_first_due(key, before, fields);
        let before = old.as_ref().and_then(Record::deadline);
        self.move_deadline(key, before, deadline);
        old
    }

    pub(crate) fn remove(&mut self, key: &[u8]) -> Option<Record> {
        let record = self.shard_mut(key)?.swap_remove(key)?;
        self.len -= 1;
        self.footprint.change(key, record.sizes(key), [0; 2]);
        self.type_counts.remove(record.value.type_name());
        self.move_deadline(key, record.deadline(), None);
        self.set_first_due(key, record.value.first_due(), [None; 2]);
        Some(record)
    }

    /// Updates `due_fields` after the earliest field deadlines of a hash have changed.
    pub(crate) fn set_first_due(&mut self, key: &[u8], before: FirstDue, after: FirstDue) {
        reindex(&mut self.due_fields, key, [before, after], || shared_name(&self.shards, key));
    }

    fn move_deadline(&mut self, key: &[u8], before: Option<Deadline>, after: Option<Deadline>) {
        reindex(&mut self.deadlines, key, [[before], [after]], || shared_name(&self.shards, key));
    }

    /// Sets or clears a key's deadline. Returns `true` if the key exists.
    pub(crate) fn set_deadline(&mut self, key: &[u8], deadline: Option<Deadline>) -> bool {
        let Some(record) = self.record_mut(key) else {
            return false;
        };
        let before = record.deadline();
        let size_before = record.sizes(key);
        record.set_deadline(deadline);
        let after = record.deadline();
        let size_after = record.sizes(key);
        self.footprint.change(key, size_before, size_after);
        self.move_deadline(key, before, after);
        true
    }

    pub(crate) fn has_deadlines(&self) -> bool {
        !self.deadlines.is_empty() || !self.due_fields.is_empty()
    }

    /// Returns the number of unexpired hashes whose fields have all expired.
    fn emptied_hash_count(&self, clocks: Clocks) -> usize {
        let is_gone = |key: &&Text| {
            let record = self.get(key);
            record.is_some_and(|record| {
                record.value.is_all_expired(clocks)
                    && !record.deadline().is_some_and(|deadline| clocks.has_passed(deadline))
            })
        };
        let keys: BTreeSet<_> = self.due_fields.passed(clocks).filter(is_gone).collect();
        keys.len()
    }

    /// Returns `true` if a key or field expires between `earlier` and `later`.
    pub(crate) fn is_overdue(&self, earlier: Clocks, later: Clocks) -> bool {
        let passes = |index: &Deadlines| index.passed_count(earlier) < index.passed_count(later);
        passes(&self.deadlines) || passes(&self.due_fields)
    }

    /// Returns the counts of unexpired keys.
    pub(crate) fn size(&self, clocks: Clocks) -> Size {
        let due = self.deadlines.passed_count(clocks);
        let keys = self.len;
        let expiring = self.deadlines.len();
        let keys = keys.saturating_sub(due).saturating_sub(self.emptied_hash_count(clocks));
        Size { keys, expiring: expiring.saturating_sub(due) }
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = (&Text, &Record)> {
        self.shards.iter().flat_map(|shard| shard.iter())
    }

    pub(crate) fn shards(&self) -> &[Arc<Shard>] {
        &self.shards
    }

    /// Returns a clone that has only the shards.
    pub(crate) fn without_deadlines(&self) -> Self {
        Self { shards: self.shards.clone(), ..Self::default() }
    }

    fn record_mut(&mut self, key: &[u8]) -> Option<&mut Record> {
        let shard = self.shard_mut(key)?;
        let pos = shard.position_of(key)?;
        shard.value_mut(pos)
    }

    /// Returns the shard of `key` for writing. A shared shard is copied only if it has the key.
    fn shard_mut(&mut self, key: &[u8]) -> Option<&mut Shard> {
        let shard = self.shards.get_mut(shard_of(key))?;
        if Arc::get_mut(shard).is_none() && !shard.contains_key(key) {
            return None;
        }
        Some(Arc::make_mut(shard))
    }
}

/// Moves `key` in an index. A key that was not listed gets its name from `name`.
fn reindex<const N: usize>(
    index: &mut Deadlines,
    key: &[u8],
    [before, after]: [[Option<Deadline>; N]; 2],
    name: impl Fn() -> Text,
) {
    for (before, after) in before.into_iter().zip(after).filter(|(before, after)| before != after) {
        let listed = before.and_then(|deadline| index.remove(deadline, key));
        if let Some(deadline) = after {
            index.insert(deadline, listed.unwrap_or_else(&name));
        }
    }
}

/// Returns `key` as a text, which shares its memory with the key in `shards` if it has any.
fn shared_name(shards: &[Arc<Shard>], key: &[u8]) -> Text {
    let stored = || {
        let shard = shards.get(shard_of(key))?;
        shard.get_index(shard.position_of(key)?).map(|(name, _)| name.clone())
    };
    Text::inline(key).or_else(stored).unwrap_or_else(|| key.into())
}

/// Returns the shard of a key. Must never change, because it orders `SCAN`, `KEYS` and snapshots.
pub(crate) fn shard_of(key: &[u8]) -> usize {
    let hash = hash_of(key);
    usize::try_from((hash ^ (hash >> 32)) & 0x3ff).unwrap_or(0)
}

/// FNV-1a over `bytes`, 64 bits wide.
pub(crate) fn hash_of(bytes: &[u8]) -> u64 {
    extend_hash(0xcbf2_9ce4_8422_2325, bytes)
}

/// Extends a hash from [`hash_of`] with more bytes.
pub(crate) fn extend_hash(hash: u64, bytes: &[u8]) -> u64 {
    bytes
        .iter()
        .fold(hash, |hash, byte| (hash ^ u64::from(*byte)).wrapping_mul(0x0000_0100_0000_01b3))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn record(revision: u64) -> Record {
        Record::new(Value::String(Text::from(&[b'x'; 100][..])), None, revision)
    }

    /// Each extra byte costs a megabyte per million keys.
    #[test]
    fn a_key_and_its_record_take_64_bytes() {
        assert_eq!((size_of::<Text>(), size_of::<Value>()), (24, 24));
        assert_eq!(size_of::<(Text, Record)>(), 64);
    }

    #[test]
    fn write_after_a_snapshot_copies_only_part_of_a_shard() {
        let names = (0_u32..).map(|number| number.to_string());
        let keys: Vec<_> = names.filter(|key| shard_of(key.as_bytes()) == 7).take(1_500).collect();
        let mut database = Database::default();
        for key in &keys {
            database.insert(key.as_bytes(), record(1));
        }
        let snapshot = database.clone();
        let last = keys.last().unwrap().as_bytes();
        *database.get_mut(last).unwrap().revision = 2;
        assert_eq!(snapshot.get(last), Some(&record(1)));
        assert_eq!(database.get(last), Some(&record(2)));

        let same = keys.iter().map(|key| [&snapshot, &database].map(|db| db.get(key.as_bytes())));
        let same = same.filter(|[old, new]| std::ptr::eq(old.unwrap(), new.unwrap())).count();
        assert!(same >= 1_000, "of {} records {same} are shared", keys.len());
    }
}
