//! The size of the state: a fixed formula that approximates its memory use.
//!
//! Also defines which keys may use the *reserve*, space that stays available to matchmaking when
//! the state is full. Each collection tracks its own size, and `quota.rs` compares the sum with the
//! limit. The size depends only on the content, so it survives a snapshot restore. These constants
//! affect replies, so changing one requires a new feature level.
//!
//! Measured memory would differ between nodes, which must all refuse the same write. The price of a
//! formula is that the limit needs a wide margin below the real memory.

use std::iter::Sum;
use std::ops::Add;

use bytes::Bytes;

use crate::keyspace::Keyspace;
use crate::keyspace::records::shards::Database;
use crate::keyspace::records::value::{Record, Set, Value};

/// Fixed overheads in bytes, charged on top of each item's contents.
pub(crate) const KEY_COST: u64 = 112;
pub(crate) const DEADLINE_COST: u64 = 72;
pub(crate) const COLLECTION_COST: u64 = 160;
pub(crate) const INTEGER_COST: u64 = 8;
pub(crate) const ELEMENT_COST: u64 = 80;
pub(crate) const FIELD_COST: u64 = 144;
pub(crate) const BLOCK_COST: u64 = 128;
pub(crate) const GROUP_COST: u64 = 1024;
pub(crate) const CONSUMER_COST: u64 = 256;
pub(crate) const PENDING_COST: u64 = 96;
pub(crate) const STAKE_COST: u64 = 512;
pub(crate) const CLAIM_COST: u64 = 384;
pub(crate) const FUNCTION_COST: u64 = 384;

pub(crate) const fn cost_of(count: usize, overhead: u64, bytes: usize) -> u64 {
    (count as u64).saturating_mul(overhead).saturating_add(bytes as u64)
}

/// Returns `true` for Colyseus' room listing and matchmaking keys, which may use the reserve.
pub(crate) fn is_reserved(key: &[u8]) -> bool {
    matches!(key, b"roomcaches" | b"roomcount")
        || key.starts_with(b"colyseus:")
        || key.starts_with(b"ch:")
}

/// A size in bytes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Footprint {
    pub(crate) total: u64,
    /// The part of `total` in keys that may use the reserve.
    pub(crate) reserved: u64,
}

impl Footprint {
    pub(crate) fn of(key: &[u8], bytes: u64) -> Self {
        Self { total: bytes, reserved: if is_reserved(key) { bytes } else { 0 } }
    }

    /// Accounts for a size change of `key` or a part of it.
    pub(crate) fn change(&mut self, key: &[u8], before: u64, after: u64) {
        if before == after {
            return;
        }
        self.total = self.total.saturating_add(after).saturating_sub(before);
        if is_reserved(key) {
            self.reserved = self.reserved.saturating_add(after).saturating_sub(before);
        }
    }
}

impl Add for Footprint {
    type Output = Self;

    fn add(self, other: Self) -> Self {
        let reserved = self.reserved.saturating_add(other.reserved);
        Self { total: self.total.saturating_add(other.total), reserved }
    }
}

impl Sum for Footprint {
    fn sum<I: Iterator<Item = Self>>(all: I) -> Self {
        all.fold(Self::default(), Add::add)
    }
}

impl Value {
    /// Returns the size of the value. Cost: O(1).
    pub(crate) fn footprint(&self) -> u64 {
        let elements = match self {
            Self::String(text) => return text.len() as u64,
            Self::Set(set) => match &**set {
                Set::Integers(numbers) => cost_of(numbers.len(), INTEGER_COST, 0),
                Set::Members(members) => cost_of(members.len(), ELEMENT_COST, members.key_bytes()),
            },
            Self::Hash(hash) => hash.footprint(),
            Self::List(list) => list.footprint(),
            Self::Sorted(set) => set.footprint(),
            Self::Stream(stream) => stream.footprint(),
        };
        elements.saturating_add(COLLECTION_COST)
    }
}

impl Record {
    /// Returns the size of the record, including its key. Cost: O(1).
    pub(crate) fn footprint(&self, key: &[u8]) -> u64 {
        let deadline = self.deadline().map_or(0, |_| cost_of(1, DEADLINE_COST, key.len()));
        cost_of(1, KEY_COST, key.len())
            .saturating_add(deadline)
            .saturating_add(self.value.footprint())
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct KeySize {
    pub database: u8,
    pub key: Bytes,
    pub kind: &'static str,
    pub bytes: u64,
}

/// A snapshot of all keys, which can be searched without the state's lock.
#[derive(Debug)]
pub struct AllKeys(Vec<Database>);

impl AllKeys {
    /// Returns the `count` largest keys in descending order. Cost: O(keys).
    pub fn largest(self, count: usize) -> Vec<KeySize> {
        let mut largest: Vec<KeySize> = Vec::new();
        for (database, db) in (0_u8..).zip(self.0) {
            // Drop each shard after searching it, so that writes need not copy it.
            for shard in db.shards {
                for (key, record) in shard.iter() {
                    let bytes = record.footprint(key);
                    let pos = largest.partition_point(|other| other.bytes >= bytes);
                    if pos < count {
                        let key = key.bytes();
                        let kind = record.value.type_name();
                        largest.insert(pos, KeySize { database, key, kind, bytes });
                        largest.truncate(count);
                    }
                }
            }
        }
        largest
    }
}

impl Keyspace {
    pub(in crate::keyspace) fn footprint(&self) -> Footprint {
        let total = self.bound.footprint().saturating_add(self.claims.footprint());
        let total = total.saturating_add(self.libraries.footprint());
        let others = Footprint { total, reserved: 0 };
        self.databases.iter().map(|db| db.footprint).fold(others, Add::add)
    }

    /// Returns a snapshot of all keys. Cost: O(shards).
    pub fn all_keys(&self) -> AllKeys {
        AllKeys(self.databases.iter().map(Database::without_deadlines).collect())
    }
}
