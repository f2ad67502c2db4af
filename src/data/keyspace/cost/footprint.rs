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

use super::shape::Shape;
use crate::command::Level;
use crate::keyspace::Keyspace;
use crate::keyspace::records::shards::Database;
use crate::keyspace::records::value::{Record, Set, Value};

/// Fixed overheads in bytes, charged on top of each item's contents.
pub(crate) const KEY_COST: u64 = 88;
const DEADLINE_COST: u64 = 40;
pub(crate) const COLLECTION_COST: u64 = 160;
pub(crate) const PACKED_COST: u64 = 32;
pub(crate) const FIELD_DEADLINES_COST: u64 = 128;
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

/// The overheads below level 6.
const KEY_COST_V0_5: u64 = 112;
const DEADLINE_COST_V0_5: u64 = 72;

/// A size by the formula below level 6, and by the later one. A database keeps both totals, so
/// that a rise of the level need not visit its keys.
pub(crate) type Sizes = [u64; 2];

/// Calculates a size by both formulas.
pub(crate) fn sizes(size: impl Fn(Level) -> u64) -> Sizes {
    [size(Level::V0_5), size(Level::V0_9)]
}

pub(crate) const fn cost_of(count: usize, overhead: u64, bytes: usize) -> u64 {
    (count as u64).saturating_mul(overhead).saturating_add(bytes as u64)
}

/// Returns the size of a key without its value and deadline.
pub(crate) fn key_footprint(key: &[u8], level: Level) -> u64 {
    cost_of(1, if level >= Level::V0_9 { KEY_COST } else { KEY_COST_V0_5 }, key.len())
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
}

/// The size of a database's records by both formulas.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Footprints([Footprint; 2]);

impl Footprints {
    fn at(self, level: Level) -> Footprint {
        self.0[usize::from(level >= Level::V0_9)]
    }

    /// Accounts for a size change of `key` or a part of it.
    pub(crate) fn change(&mut self, key: &[u8], before: Sizes, after: Sizes) {
        if before == after {
            return;
        }
        let is_reserved = is_reserved(key);
        for ((footprint, before), after) in self.0.iter_mut().zip(before).zip(after) {
            footprint.total = footprint.total.saturating_add(after).saturating_sub(before);
            if is_reserved {
                footprint.reserved =
                    footprint.reserved.saturating_add(after).saturating_sub(before);
            }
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
    pub(crate) fn footprint(&self, level: Level) -> u64 {
        match self {
            Self::String(text) => text.len() as u64,
            Self::Set(Set::Integers(numbers)) => {
                let overhead = if level >= Level::V0_9 { PACKED_COST } else { COLLECTION_COST };
                cost_of(numbers.len(), INTEGER_COST, 0) + overhead
            }
            Self::Hash(hash) => hash.footprint(level),
            Self::Stream(stream) => stream.footprint().saturating_add(COLLECTION_COST),
            Self::Set(_) | Self::List(_) | Self::Sorted(_) => {
                self.shape().map_or(0, |shape| shape.footprint(level))
            }
        }
    }

    /// Returns the shape of a value whose elements count less while it is small.
    pub(crate) fn shape(&self) -> Option<Shape> {
        match self {
            Self::String(_) | Self::Stream(_) => None,
            Self::Set(set) => set.shape(),
            Self::Hash(hash) => Some(hash.shape()),
            Self::List(list) => Some(list.shape()),
            Self::Sorted(set) => Some(set.shape()),
        }
    }
}

impl Record {
    /// Returns the size of the record, including its key. Cost: O(1).
    pub(crate) fn footprint(&self, key: &[u8], level: Level) -> u64 {
        let deadline = match level >= Level::V0_9 {
            true => DEADLINE_COST,
            false => cost_of(1, DEADLINE_COST_V0_5, key.len()),
        };
        key_footprint(key, level)
            .saturating_add(self.deadline().map_or(0, |_| deadline))
            .saturating_add(self.value.footprint(level))
    }

    pub(crate) fn sizes(&self, key: &[u8]) -> Sizes {
        sizes(|level| self.footprint(key, level))
    }
}

/// A key with its type, and the size that it adds to the state.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct KeySize<'a> {
    pub database: u8,
    pub key: &'a [u8],
    pub kind: &'static str,
    pub bytes: u64,
}

/// A snapshot of all keys, which can be searched without the state's lock.
#[derive(Debug)]
pub struct AllKeys(Vec<Database>, Level);

impl AllKeys {
    /// Visits the keys of one database, or of all. Cost: O(keys).
    pub fn for_each(self, only: Option<u8>, visit: &mut dyn FnMut(&KeySize<'_>)) {
        let databases = (0_u8..).zip(self.0);
        for (database, db) in databases.filter(|(it, _)| only.is_none_or(|only| only == *it)) {
            // Drop each shard after visiting it, so that writes need not copy it.
            for shard in db.shards {
                for (key, record) in shard.iter() {
                    let bytes = record.footprint(key, self.1);
                    visit(&KeySize { database, key, kind: record.value.type_name(), bytes });
                }
            }
        }
    }
}

impl Keyspace {
    pub(in crate::keyspace) fn footprint(&self) -> Footprint {
        let total = self.bound.footprint().saturating_add(self.claims.footprint());
        let total = total.saturating_add(self.libraries.footprint());
        let others = Footprint { total, reserved: 0 };
        self.databases.iter().map(|db| db.footprint.at(self.level)).fold(others, Add::add)
    }

    /// Returns a snapshot of all keys. Cost: O(shards).
    pub fn all_keys(&self) -> AllKeys {
        AllKeys(self.databases.iter().map(Database::without_deadlines).collect(), self.level)
    }
}
