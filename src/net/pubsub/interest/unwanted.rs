//! Counts the messages that found no subscriber here, by publisher and channel, in a fixed table of
//! hashes.
//!
//! Counts are approximate: an eviction resets one, and a hash collision at worst tells a publisher
//! early to stop sending a channel.

use std::hash::{DefaultHasher, Hash, Hasher};

use quorate_base::ids::NodeId;

use crate::pubsub::Kind;

/// Slots per row. A full row evicts its least recently used slot.
const SLOTS_PER_ROW: usize = 4;
/// Number of rows, for a total of 256 KiB.
const ROWS: usize = 4_096;

/// A set-associative table of counters, allocated on first use.
#[derive(Debug, Default)]
pub(super) struct UnwantedCounter {
    rows: Vec<[Slot; SLOTS_PER_ROW]>,
}

#[derive(Clone, Copy, Debug, Default)]
struct Slot {
    /// The key's hash, or zero for an empty slot.
    tag: u64,
    count: u32,
}

impl UnwantedCounter {
    pub(super) fn count(&mut self, publisher: NodeId, kind: Kind, channel: &[u8]) -> u32 {
        if self.rows.is_empty() {
            self.rows = vec![[Slot::default(); SLOTS_PER_ROW]; ROWS];
        }
        let mut hasher = DefaultHasher::new();
        (publisher, kind, channel).hash(&mut hasher);
        let hash = hasher.finish();
        let tag = hash | 1;
        let row = usize::try_from(hash >> 32).unwrap_or(0) % ROWS;
        let Some(row) = self.rows.get_mut(row) else { return 1 };
        let index = row.iter().position(|slot| slot.tag == tag);
        let count = index.and_then(|index| row.get(index)).map_or(0, |slot| slot.count);
        let slot = Slot { tag, count: count.wrapping_add(1) };
        // Move the slot to the front to keep the row in LRU order.
        if let Some(prefix) = row.get_mut(..=index.unwrap_or(SLOTS_PER_ROW - 1)) {
            prefix.rotate_right(1);
        }
        let [first, ..] = row;
        *first = slot;
        slot.count
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_publisher_and_channel_is_counted_for_itself() {
        let mut unwanted = UnwantedCounter::default();
        let one = NodeId::from_random(1);
        let other = NodeId::from_random(2);
        for count in 1..=20 {
            assert_eq!(unwanted.count(one, Kind::Channel, b"c"), count);
            assert_eq!(unwanted.count(other, Kind::Channel, b"c"), count);
            assert_eq!(unwanted.count(one, Kind::Sharded, b"c"), count);
            assert_eq!(unwanted.count(one, Kind::Channel, b"d"), count);
        }
    }

    #[test]
    fn busy_channel_is_counted_among_many_that_are_used_once() {
        let mut unwanted = UnwantedCounter::default();
        let publisher = NodeId::from_random(1);
        let mut count = 0;
        for number in 0..100_000_u32 {
            unwanted.count(publisher, Kind::Channel, &number.to_be_bytes());
            if number % 1_000 == 0 {
                count = unwanted.count(publisher, Kind::Channel, b"busy");
            }
        }
        assert_eq!(count, 100);
    }
}
