//! A hash index from a key to its position in a large set or hash.
//!
//! The slots are spread over many small tables, the *buckets*, which are split one at a time
//! (linear hashing, Litwin 1980). So no change rehashes everything, and a snapshot shares each
//! bucket until it is written. The index holds no keys; the caller compares them. Invariant: each
//! entry has one slot.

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

#[derive(Clone, Debug, Default)]
pub(crate) struct Index {
    buckets: Vec<Arc<Bucket>>,
}

impl Index {
    /// Builds an index from the hashes of all entries, in order.
    pub(crate) fn from_hashes(hashes: impl ExactSizeIterator<Item = KeyHash>) -> Self {
        let mut bucket = Bucket::with_capacity(hashes.len());
        for (pos, hash) in hashes.enumerate() {
            add(&mut bucket, Slot::new(hash, pos));
        }
        Self { buckets: vec![Arc::new(bucket)] }
    }

    pub(crate) fn find(&self, hash: KeyHash, is_match: impl Fn(usize) -> bool) -> Option<usize> {
        let bucket = self.buckets.get(hash.bucket(self.buckets.len()))?;
        let slot =
            bucket.find(hash.remix(), |slot| slot.key_hash() == hash && is_match(slot.position()));
        slot.map(|slot| slot.position())
    }

    pub(crate) fn insert(&mut self, hash: KeyHash, pos: usize) {
        if let Some(bucket) = self.bucket_mut(hash) {
            add(bucket, Slot::new(hash, pos));
        }
    }

    pub(crate) fn relocate(&mut self, hash: KeyHash, from: usize, to: usize) {
        let slot = self.bucket_mut(hash).and_then(|bucket| {
            bucket.find_mut(hash.remix(), |slot| slot.key_hash() == hash && slot.position() == from)
        });
        if let Some(slot) = slot {
            *slot = Slot::new(hash, to);
        }
    }

    pub(crate) fn remove(&mut self, hash: KeyHash, pos: usize) {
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
    pub(crate) fn rebalance(&mut self, len: usize) {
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
        let mut index = Index::from_hashes(std::iter::empty());
        let check = |index: &Index, before: &Index| {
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
