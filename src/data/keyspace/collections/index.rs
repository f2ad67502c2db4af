//! A hash index from a key to its position in a table.
//!
//! Up to a few thousand entries, as in a shard of a database, it is one *narrow* table with slots of
//! 4 bytes. Beyond that the slots are spread over many small tables, the *buckets*, which are split
//! one at a time (linear hashing, Litwin 1980). So no change rehashes much, and a snapshot shares
//! each bucket until it is written. The index holds no keys; the caller compares them. Invariant:
//! each entry has one slot.

use std::hash::{BuildHasher, RandomState};
use std::sync::{Arc, LazyLock};

use hashbrown::HashTable;

/// Average entries per bucket. A bucket holds up to twice as many, which fits 1,024 slots.
const BUCKET_LEN: usize = 384;

/// Per-process hash seed. Random, so that clients cannot force collisions.
static SEED: LazyLock<RandomState> = LazyLock::new(RandomState::new);

/// The truncated hash of a key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct KeyHash(u64);

impl KeyHash {
    const BITS: u32 = 28;

    pub(crate) fn of(key: &[u8]) -> Self {
        Self(SEED.hash_one(key) >> (u64::BITS - Self::BITS))
    }

    /// Remixes the hash for use within a bucket, where all hashes share their low bits.
    const fn remix(self) -> u64 {
        let hash = self.0.wrapping_mul(0x9e37_79b9_7f4a_7c15);
        hash ^ (hash >> 32)
    }

    /// Returns this hash's bucket among `count`, or that bucket's parent if it is not split off
    /// yet.
    fn bucket(self, count: usize) -> usize {
        let hash = usize::try_from(self.0).unwrap_or(0);
        let mask = count.next_power_of_two().saturating_sub(1);
        let bucket = hash & mask;
        if bucket < count { bucket } else { hash & (mask >> 1) }
    }
}

/// A hash and its entry's position, packed. 36 position bits cover over 2 TiB of entries.
#[derive(Clone, Copy, Debug)]
struct Slot(u64);

impl Slot {
    const POSITION_BITS: u32 = u64::BITS - KeyHash::BITS;

    const fn new(hash: KeyHash, pos: usize) -> Self {
        Self((hash.0 << Self::POSITION_BITS) | pos as u64)
    }

    const fn key_hash(self) -> KeyHash {
        KeyHash(self.0 >> Self::POSITION_BITS)
    }

    fn position(self) -> usize {
        usize::try_from(self.0 & ((1 << Self::POSITION_BITS) - 1)).unwrap_or(usize::MAX)
    }
}

type Bucket = HashTable<Slot>;

/// A part of a hash and its entry's position, packed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct NarrowSlot(u32);

impl NarrowSlot {
    const POSITION_BITS: u32 = 12;
    /// The most entries of a narrow index, which fill 4,096 slots.
    const LEN_MAX: usize = 3584;

    #[expect(clippy::cast_possible_truncation, reason = "the position is below `LEN_MAX`")]
    const fn new(hash: KeyHash, pos: usize) -> Self {
        Self(((hash.0 as u32) << Self::POSITION_BITS) | pos as u32)
    }

    /// Returns the stored part of the hash, remixed.
    const fn hash(&self) -> u64 {
        KeyHash((self.0 >> Self::POSITION_BITS) as u64).remix()
    }

    const fn position(self) -> usize {
        (self.0 & ((1 << Self::POSITION_BITS) - 1)) as usize
    }
}

#[derive(Clone, Debug)]
pub(crate) enum Index {
    Narrow(HashTable<NarrowSlot>),
    Wide(Buckets),
}

impl Index {
    /// Builds an index from the hashes of all entries, in order.
    pub(crate) fn from_hashes(hashes: impl ExactSizeIterator<Item = KeyHash>) -> Self {
        let mut index = match hashes.len() {
            len @ ..=NarrowSlot::LEN_MAX => Self::Narrow(HashTable::with_capacity(len)),
            _ => Self::Wide(Buckets::new()),
        };
        for (pos, hash) in hashes.enumerate() {
            index.insert(hash, pos);
            if let Self::Wide(buckets) = &mut index {
                buckets.rebalance(pos + 1);
            }
        }
        index
    }

    /// Returns `false` if the index must be built anew for an entry at `pos`.
    pub(crate) const fn has_room(&self, pos: usize) -> bool {
        pos < NarrowSlot::LEN_MAX || matches!(self, Self::Wide(_))
    }

    pub(crate) fn find(&self, hash: KeyHash, is_match: impl Fn(usize) -> bool) -> Option<usize> {
        match self {
            Self::Narrow(slots) => {
                let is_match = |slot: &NarrowSlot| {
                    *slot == NarrowSlot::new(hash, slot.position()) && is_match(slot.position())
                };
                slots.find(NarrowSlot::new(hash, 0).hash(), is_match).map(|slot| slot.position())
            }
            Self::Wide(buckets) => buckets.find(hash, is_match),
        }
    }

    pub(crate) fn insert(&mut self, hash: KeyHash, pos: usize) {
        match self {
            Self::Narrow(slots) => {
                let slot = NarrowSlot::new(hash, pos);
                slots.insert_unique(slot.hash(), slot, NarrowSlot::hash);
            }
            Self::Wide(buckets) => buckets.insert(hash, pos),
        }
    }

    pub(crate) fn relocate(&mut self, hash: KeyHash, from: usize, to: usize) {
        match self {
            Self::Narrow(slots) => {
                let old = NarrowSlot::new(hash, from);
                if let Some(slot) = slots.find_mut(old.hash(), |slot| *slot == old) {
                    *slot = NarrowSlot::new(hash, to);
                }
            }
            Self::Wide(buckets) => buckets.relocate(hash, from, to),
        }
    }

    pub(crate) fn remove(&mut self, hash: KeyHash, pos: usize) {
        match self {
            Self::Narrow(slots) => {
                let old = NarrowSlot::new(hash, pos);
                if let Ok(slot) = slots.find_entry(old.hash(), |slot| *slot == old) {
                    slot.remove();
                }
            }
            Self::Wide(buckets) => buckets.remove(hash, pos),
        }
    }

    /// Adapts the index to `len` entries.
    pub(crate) fn rebalance(&mut self, len: usize) {
        match self {
            Self::Narrow(slots) if len < slots.capacity() / 4 => {
                slots.shrink_to(2 * len, NarrowSlot::hash);
            }
            Self::Narrow(_) => {}
            Self::Wide(buckets) => buckets.rebalance(len),
        }
    }
}

#[derive(Clone, Debug)]
pub(crate) struct Buckets {
    buckets: Vec<Arc<Bucket>>,
}

impl Buckets {
    fn new() -> Self {
        Self { buckets: vec![Arc::default()] }
    }

    fn find(&self, hash: KeyHash, is_match: impl Fn(usize) -> bool) -> Option<usize> {
        let bucket = self.buckets.get(hash.bucket(self.buckets.len()))?;
        let slot =
            bucket.find(hash.remix(), |slot| slot.key_hash() == hash && is_match(slot.position()));
        slot.map(|slot| slot.position())
    }

    fn insert(&mut self, hash: KeyHash, pos: usize) {
        if let Some(bucket) = self.bucket_mut(hash) {
            add(bucket, Slot::new(hash, pos));
        }
    }

    fn relocate(&mut self, hash: KeyHash, from: usize, to: usize) {
        let slot = self.bucket_mut(hash).and_then(|bucket| {
            bucket.find_mut(hash.remix(), |slot| slot.key_hash() == hash && slot.position() == from)
        });
        if let Some(slot) = slot {
            *slot = Slot::new(hash, to);
        }
    }

    fn remove(&mut self, hash: KeyHash, pos: usize) {
        let slot = self.bucket_mut(hash).map(|bucket| {
            bucket
                .find_entry(hash.remix(), |slot| slot.key_hash() == hash && slot.position() == pos)
        });
        if let Some(Ok(slot)) = slot {
            slot.remove();
        }
    }

    fn bucket_mut(&mut self, hash: KeyHash) -> Option<&mut Bucket> {
        let number = hash.bucket(self.buckets.len());
        self.buckets.get_mut(number).map(Arc::make_mut)
    }

    /// Splits one bucket or merges two, if needed for `len` entries.
    fn rebalance(&mut self, len: usize) {
        let count = self.buckets.len();
        if len > count * BUCKET_LEN {
            self.split();
        } else if count > 1 && len + BUCKET_LEN / 2 < (count - 1) * BUCKET_LEN {
            self.merge();
        }
    }

    fn split(&mut self) {
        let count = self.buckets.len();
        let Some(parent) = self.buckets.get_mut(KeyHash(count as u64).bucket(count)) else {
            return;
        };
        let should_move = |slot: &Slot| slot.key_hash().bucket(count + 1) == count;
        let (moved, remaining): (Vec<_>, Vec<_>) = parent.iter().copied().partition(should_move);
        *parent = Arc::new(new_bucket(&remaining));
        self.buckets.push(Arc::new(new_bucket(&moved)));
    }

    fn merge(&mut self) {
        let Some(last) = self.buckets.pop() else { return };
        let count = self.buckets.len();
        if let Some(bucket) = self.buckets.get_mut(KeyHash(count as u64).bucket(count)) {
            let bucket = Arc::make_mut(bucket);
            last.iter().for_each(|slot| add(bucket, *slot));
        }
    }
}

fn new_bucket(slots: &[Slot]) -> Bucket {
    let mut bucket = Bucket::with_capacity(slots.len());
    slots.iter().for_each(|slot| add(&mut bucket, *slot));
    bucket
}

fn add(bucket: &mut Bucket, slot: Slot) {
    bucket.insert_unique(slot.key_hash().remix(), slot, |slot| slot.key_hash().remix());
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn growing_and_shrinking_rehash_a_small_part_at_a_time() {
        const ENTRIES: usize = 12_000;
        let hashes: Vec<_> =
            (0..ENTRIES).map(|key| KeyHash::of(key.to_string().as_bytes())).collect();
        let mut index = Buckets::new();
        let check = |index: &Buckets, before: &Buckets| {
            let is_old =
                |bucket: &&Arc<_>| before.buckets.iter().any(|old| Arc::ptr_eq(old, bucket));
            let copied = index.buckets.iter().filter(|bucket| !is_old(bucket));
            let sizes: Vec<_> = copied.map(|bucket| bucket.len()).collect();
            assert!(
                sizes.len() <= 3 && sizes.iter().all(|size| *size < 3 * BUCKET_LEN),
                "{sizes:?}"
            );
        };
        for (pos, hash) in hashes.iter().enumerate() {
            let before = index.clone();
            index.insert(*hash, pos);
            index.rebalance(pos + 1);
            check(&index, &before);
        }
        assert!(index.buckets.len() >= ENTRIES / BUCKET_LEN);
        for (pos, hash) in hashes.iter().enumerate() {
            assert_eq!(index.find(*hash, |candidate| candidate == pos), Some(pos));
        }
        for (pos, hash) in hashes.iter().enumerate().rev() {
            let before = index.clone();
            index.remove(*hash, pos);
            index.rebalance(pos);
            check(&index, &before);
            assert_eq!(index.find(*hash, |candidate| candidate == pos), None);
        }
        assert!(index.buckets.len() <= 2);
    }
}
