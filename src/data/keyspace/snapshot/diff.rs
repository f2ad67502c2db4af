//! Finds the keys that differ between two snapshots, in a form that can be written to a Redis.
//!
//! Skips all data that the snapshots share. Invariant: the earlier snapshot plus the changes has
//! the keys of the later one, whatever caused the changes.

use bytes::Bytes;

use super::Snapshot;
use crate::command::entry::DATABASES;
use crate::keyspace::keys::dump;
use crate::keyspace::records::shards::{SHARDS, Shard, shard_of};
use crate::keyspace::records::value::{Record, Value};

/// A key that was written or removed.
#[derive(Debug)]
pub struct Change {
    pub database: u8,
    pub key: Bytes,
    /// The `DUMP` payload, or `None` if the key was removed.
    pub payload: Option<Vec<u8>>,
    /// The key's deadline in Unix milliseconds.
    pub deadline: Option<u64>,
}

impl Snapshot {
    /// Returns the keys changed since `before`, or all keys if it is `None`. Walks each modified
    /// shard and encodes each changed value in full.
    pub fn changes<'a>(
        &'a self,
        before: Option<&'a Self>,
    ) -> impl Iterator<Item = Change> + use<'a> {
        let shards = (0..DATABASES).flat_map(move |database| {
            (0..SHARDS).map(move |at| {
                (database, before.and_then(|it| it.shard(database, at)), self.shard(database, at))
            })
        });
        let address = |shard: &Option<&Shard>| shard.map(std::ptr::from_ref);
        let modified = shards.filter(move |(_, old, new)| address(old) != address(new));
        modified.flat_map(move |(database, old, new)| {
            let removed = old.into_iter().flat_map(Shard::iter).filter_map(move |(key, _)| {
                new.is_none_or(|new| !new.contains_key(key)).then_some((key, None))
            });
            let changed = new.into_iter().flat_map(Shard::iter).filter_map(move |(key, record)| {
                let old = old.and_then(|old| old.get(key));
                old.is_none_or(|old| !is_same(old, record)).then_some((key, Some(record)))
            });
            removed
                .chain(changed)
                .map(move |(key, record)| self.change(database, key.bytes(), record))
        })
    }

    /// Returns the current state of one key, whether or not it has changed.
    pub fn change_of(&self, database: u8, key: Bytes) -> Change {
        let record = self.record(database, &key);
        self.change(database, key, record)
    }

    /// Returns `true` if the key is stored, even if it has expired.
    pub fn has(&self, database: u8, key: &[u8]) -> bool {
        self.record(database, key).is_some()
    }

    pub fn keys(&self, database: u8) -> impl Iterator<Item = &[u8]> {
        let clocks = self.clocks();
        let shards = (0..SHARDS).filter_map(move |at| self.shard(database, at));
        let live = shards.flat_map(Shard::iter).filter(move |(_, record)| record.is_live(clocks));
        live.map(|(key, _)| &**key)
    }

    /// Returns all keys with their databases, including expired ones.
    pub fn stored_keys(&self) -> impl Iterator<Item = (u8, &[u8])> {
        (0..DATABASES).flat_map(move |database| {
            let shards = (0..SHARDS).filter_map(move |at| self.shard(database, at));
            shards.flat_map(Shard::iter).map(move |(key, _)| (database, &**key))
        })
    }

    fn record(&self, database: u8, key: &[u8]) -> Option<&Record> {
        self.shard(database, shard_of(key))?.get(key)
    }

    pub fn script_bodies(&self) -> impl Iterator<Item = &Bytes> {
        self.scripts.bodies()
    }

    fn shard(&self, database: u8, at: usize) -> Option<&Shard> {
        self.databases.get(usize::from(database))?.1.get(at).map(|shard| &**shard)
    }

    fn change(&self, database: u8, key: Bytes, record: Option<&Record>) -> Change {
        let clocks = self.clocks();
        let record = record.filter(|record| record.is_live(clocks));
        let deadline = record.and_then(Record::deadline).map(|at| clocks.instant(at).as_millis());
        let payload = record.map(|record| dump::payload(&record.value, clocks));
        Change { database, key, payload, deadline }
    }
}

/// Compares collections by address, since writing to one that a snapshot holds copies it.
fn is_same(old: &Record, new: &Record) -> bool {
    old.deadline() == new.deadline()
        && match (&old.value, &new.value) {
            (Value::String(old), Value::String(new)) => std::ptr::eq(&**old, &**new) || old == new,
            (old, new) => old.address() == new.address(),
        }
}
