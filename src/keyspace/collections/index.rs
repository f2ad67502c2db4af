//! A hash index from a key to its position in a large set or hash.
//!
//! The slots are in many small tables, the parts. As the entries grow, one part at a time is split
//! (linear hashing, Litwin 1980). So no change rehashes everything, and a snapshot shares each part
//! until it is written. The index holds no keys; the caller compares them. Invariant: each entry
//! has one slot.

use std::hash::{BuildHasher, RandomState};
use std::sync::{Arc, LazyLock};

use hashbrown::HashTable;

/// How many entries there are for each part. A part has up to twice as many, which is what 1,024 places of a table hold.
const PART: usize = 384;

/// The seed of all hashes of this process, which clients must not know.
static SEED: LazyLock<RandomState> = LazyLock::new(RandomState::new);

/// Some bits of the hash of a key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Mark(u64);

impl Mark {
    const BITS: u32 = 28;

    pub(crate) fn of(key: &[u8]) -> Self {
        Self(SEED.hash_one(key) >> (u64::BITS - Self::BITS))
    }

    /// What a part takes for a hash. The marks of a part end alike, and tables look at the last bits first.
    const fn spread(self) -> u64 {
        let hash = self.0.wrapping_mul(0x9e37_79b9_7f4a_7c15);
        hash ^ (hash >> 32)
    }

    /// Which of so many parts it belongs to. What belongs to a part that is not there yet is in the one that will be split
    /// for it.
    fn part(self, parts: usize) -> usize {
        let mark = usize::try_from(self.0).unwrap_or(0);
        let mask = parts.next_power_of_two().saturating_sub(1);
        let part = mark & mask;
        if part < parts { part } else { mark & (mask >> 1) }
    }
}

/// A mark, and the place of its entry. There is space for 2^36 places, whose entries would take over 2 TiB.
#[derive(Clone, Copy, Debug)]
struct Slot(u64);

impl Slot {
    const PLACE_BITS: u32 = u64::BITS - Mark::BITS;

    const fn new(mark: Mark, place: usize) -> Self {
        Self((mark.0 << Self::PLACE_BITS) | place as u64)
    }

    const fn mark(self) -> Mark {
        Mark(self.0 >> Self::PLACE_BITS)
    }

    fn place(self) -> usize {
        usize::try_from(self.0 & ((1 << Self::PLACE_BITS) - 1)).unwrap_or(usize::MAX)
    }
}

type Part = HashTable<Slot>;

/// Where entries are, by the marks of their keys.
#[derive(Clone, Debug, Default)]
pub(crate) struct Index {
    parts: Vec<Arc<Part>>,
}

impl Index {
    /// Makes an index of the entries with these marks.
    pub(crate) fn of(marks: impl ExactSizeIterator<Item = Mark>) -> Self {
        let mut part = Part::with_capacity(marks.len());
        for (place, mark) in marks.enumerate() {
            add(&mut part, Slot::new(mark, place));
        }
        Self { parts: vec![Arc::new(part)] }
    }

    /// Finds the place of an entry. `is_it` tells whether the one at a place is meant.
    pub(crate) fn find(&self, mark: Mark, is_it: impl Fn(usize) -> bool) -> Option<usize> {
        let part = self.parts.get(mark.part(self.parts.len()))?;
        let slot = part.find(mark.spread(), |slot| slot.mark() == mark && is_it(slot.place()));
        slot.map(|slot| slot.place())
    }

    /// Takes note of an entry.
    pub(crate) fn insert(&mut self, mark: Mark, place: usize) {
        if let Some(part) = self.part(mark) {
            add(part, Slot::new(mark, place));
        }
    }

    /// Takes note that an entry is at another place.
    pub(crate) fn relocate(&mut self, mark: Mark, from: usize, to: usize) {
        let slot = self.part(mark).and_then(|part| {
            part.find_mut(mark.spread(), |slot| slot.mark() == mark && slot.place() == from)
        });
        if let Some(slot) = slot {
            *slot = Slot::new(mark, to);
        }
    }

    /// Forgets an entry.
    pub(crate) fn remove(&mut self, mark: Mark, place: usize) {
        let slot = self.part(mark).map(|part| {
            part.find_entry(mark.spread(), |slot| slot.mark() == mark && slot.place() == place)
        });
        if let Some(Ok(slot)) = slot {
            slot.remove();
        }
    }

    fn part(&mut self, mark: Mark) -> Option<&mut Part> {
        let number = mark.part(self.parts.len());
        self.parts.get_mut(number).map(Arc::make_mut)
    }

    /// Splits a part if there are too few for `len` entries, or unites two if there are too many.
    pub(crate) fn fit(&mut self, len: usize) {
        let count = self.parts.len();
        if len > count * PART {
            self.split();
        } else if count > 1 && len + PART / 2 < (count - 1) * PART {
            self.unite();
        }
    }

    fn split(&mut self) {
        let count = self.parts.len();
        let Some(whole) = self.parts.get_mut(Mark(count as u64).part(count)) else { return };
        let goes = |slot: &Slot| slot.mark().part(count + 1) == count;
        let (gone, left): (Vec<_>, Vec<_>) = whole.iter().copied().partition(goes);
        *whole = Arc::new(table(&left));
        self.parts.push(Arc::new(table(&gone)));
    }

    fn unite(&mut self) {
        let Some(last) = self.parts.pop() else { return };
        let count = self.parts.len();
        if let Some(part) = self.parts.get_mut(Mark(count as u64).part(count)) {
            let part = Arc::make_mut(part);
            last.iter().for_each(|slot| add(part, *slot));
        }
    }
}

fn table(slots: &[Slot]) -> Part {
    let mut part = Part::with_capacity(slots.len());
    slots.iter().for_each(|slot| add(&mut part, *slot));
    part
}

fn add(part: &mut Part, slot: Slot) {
    part.insert_unique(slot.mark().spread(), slot, |slot| slot.mark().spread());
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn growing_and_shrinking_rehash_a_small_part_at_a_time() {
        const ENTRIES: usize = 12_000;
        let marks: Vec<_> = (0..ENTRIES).map(|key| Mark::of(key.to_string().as_bytes())).collect();
        let mut index = Index::of(std::iter::empty());
        let check = |index: &Index, before: &Index| {
            let is_old = |part: &&Arc<_>| before.parts.iter().any(|old| Arc::ptr_eq(old, part));
            let copied = index.parts.iter().filter(|part| !is_old(part));
            let sizes: Vec<_> = copied.map(|part| part.len()).collect();
            assert!(sizes.len() <= 3 && sizes.iter().all(|size| *size < 3 * PART), "{sizes:?}");
        };
        for (place, mark) in marks.iter().enumerate() {
            let before = index.clone();
            index.insert(*mark, place);
            index.fit(place + 1);
            check(&index, &before);
        }
        assert!(index.parts.len() >= ENTRIES / PART);
        for (place, mark) in marks.iter().enumerate() {
            assert_eq!(index.find(*mark, |found| found == place), Some(place));
        }
        for (place, mark) in marks.iter().enumerate().rev() {
            let before = index.clone();
            index.remove(*mark, place);
            index.fit(place);
            check(&index, &before);
            assert_eq!(index.find(*mark, |found| found == place), None);
        }
        assert!(index.parts.len() <= 2);
    }
}
