//! When a collection is packed into one buffer, and how much it counts.
//!
//! A *small* collection is always packed, and one beyond the maximum never. Between the two, it
//! keeps the form that it has, so that a few writes cannot convert it back and forth. There the form
//! can differ between nodes. Invariant: the size depends only on the content, and so counts a
//! collection as packed only if it is small.

use super::footprint::{COLLECTION_COST, ELEMENT_COST, FIELD_COST, PACKED_COST, cost_of};
use crate::command::Level;

/// The most bytes in the elements of a small collection. A change needs a new feature level.
const SMALL_BYTES: usize = 14 * 1024;

/// The most bytes in the elements of a packed collection. Each write may move all of them.
const PACKED_BYTES_MAX: usize = 16 * 1024;

/// The most that a collection's size rises, besides its new elements, when it ceases to be small.
pub(crate) const OUTGROWTH_MAX: u64 = cost_of(HASH.small_len, FIELD_COST, 0);

/// The limits and costs of one type. Only `packed_max` can change without a new feature level.
#[derive(Debug, PartialEq)]
pub(crate) struct Kind {
    small_len: usize,
    packed_max: usize,
    /// The overhead of an element in a small collection, from level 6 on.
    small_cost: u64,
    cost: u64,
}

// The small sizes cover those of Redis' listpacks. The maximum of sorted sets must stay below 256.
pub(crate) const LIST: Kind =
    Kind { small_len: 512, packed_max: 576, small_cost: 4, cost: ELEMENT_COST };
pub(crate) const HASH: Kind =
    Kind { small_len: 512, packed_max: 576, small_cost: 8, cost: FIELD_COST };
pub(crate) const SET: Kind =
    Kind { small_len: 128, packed_max: 144, small_cost: 4, cost: ELEMENT_COST };
pub(crate) const SORTED: Kind = Kind { small_cost: 16, ..SET };

/// The type of a collection, the number of its elements, and their total size.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Shape {
    pub(crate) kind: &'static Kind,
    pub(crate) len: usize,
    pub(crate) bytes: usize,
}

impl Shape {
    pub(crate) const fn empty(kind: &'static Kind) -> Self {
        Self { kind, len: 0, bytes: 0 }
    }

    /// Returns the shape with `len` more elements and `bytes` more bytes.
    pub(crate) const fn plus(self, len: usize, bytes: usize) -> Self {
        Self { len: self.len + len, bytes: self.bytes + bytes, ..self }
    }

    pub(crate) const fn is_small(self) -> bool {
        self.len <= self.kind.small_len && self.bytes <= SMALL_BYTES
    }

    pub(crate) const fn can_be_packed(self) -> bool {
        self.len <= self.kind.packed_max && self.bytes <= PACKED_BYTES_MAX
    }

    fn counts_as_packed(self, level: Level) -> bool {
        level >= Level::V0_9 && self.is_small()
    }

    /// Returns the size of the collection.
    pub(crate) fn footprint(self, level: Level) -> u64 {
        let overhead = if self.counts_as_packed(level) { PACKED_COST } else { COLLECTION_COST };
        self.elements_footprint(level).saturating_add(overhead)
    }

    pub(crate) fn elements_footprint(self, level: Level) -> u64 {
        let Kind { small_cost, cost, .. } = *self.kind;
        cost_of(self.len, if self.counts_as_packed(level) { small_cost } else { cost }, self.bytes)
    }
}
