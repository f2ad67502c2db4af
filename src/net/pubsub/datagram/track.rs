//! Filters out stale unreliable messages of one publisher.
//!
//! Only the newest message of a channel is accepted; missing and late messages are counted. The
//! channel table is bounded, and evicting a channel never lets an older message through.

use bytes::Bytes;
use quorate_base::ordered::OrdMap;

use super::wire::{Source, UnreliableMessage};
use crate::pubsub::Kind;

/// Maximum number of channels tracked per publisher.
const CHANNELS_MAX: usize = 1_024;

/// The sequence numbers received from one publisher.
#[derive(Debug)]
pub(crate) struct SequenceTracker {
    source: Source,
    /// The first sequence number received from `source`.
    first: u64,
    /// One past the highest sequence number received.
    next: u64,
    /// The newest sequence number of each channel.
    newest: OrdMap<(Kind, Bytes), u64>,
    /// The inverse of `newest`, used to evict the oldest channel.
    channels: OrdMap<u64, (Kind, Bytes)>,
    channels_max: usize,
    /// Lowest number accepted for an untracked channel, in case a newer number was evicted.
    floor: u64,
    pub(crate) counts: Counts,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Counts {
    pub(crate) received: u64,
    pub(crate) missing: u64,
    pub(crate) stale: u64,
    pub(crate) malformed: u64,
}

impl Default for SequenceTracker {
    fn default() -> Self {
        Self::new(CHANNELS_MAX)
    }
}

impl SequenceTracker {
    fn new(channels_max: usize) -> Self {
        Self {
            source: Source::default(),
            first: 0,
            next: 0,
            newest: OrdMap::new(),
            channels: OrdMap::new(),
            channels_max,
            floor: 0,
            counts: Counts::default(),
        }
    }

    /// Records a message and returns `true` if it should be delivered.
    pub(crate) fn accept(&mut self, message: &UnreliableMessage) -> bool {
        let UnreliableMessage { source, number, kind, ref channel, .. } = *message;
        if source < self.source {
            self.counts.stale += 1;
            return false;
        }
        if source > self.source {
            let counts = self.counts;
            let limit = self.channels_max;
            *self = Self { source, first: number, next: number, counts, ..Self::new(limit) };
        }
        if number >= self.next {
            self.counts.missing = self.counts.missing.saturating_add(number - self.next);
            self.next = number.saturating_add(1);
        } else if number >= self.first {
            // This message was counted as missing when a later one arrived.
            self.counts.missing = self.counts.missing.saturating_sub(1);
        }
        let key = (kind, channel.clone());
        let newest = self.newest.get(&key).copied();
        if newest.map_or(number < self.floor, |newest| number <= newest) {
            self.counts.stale += 1;
            return false;
        }
        self.remember(key, newest, number);
        self.counts.received += 1;
        true
    }

    fn remember(&mut self, (kind, channel): (Kind, Bytes), before: Option<u64>, number: u64) {
        // Reuse or copy the name, so that the key does not keep the datagram alive.
        let old_key = before.and_then(|before| self.channels.remove(&before));
        let key = old_key.unwrap_or_else(|| (kind, Bytes::copy_from_slice(&channel)));
        self.newest.insert(key.clone(), number);
        // If the peer reuses a number, evict the channel that had it before.
        if let Some(other) = self.channels.insert(number, key.clone()).filter(|other| *other != key)
        {
            self.evict(&other, number);
        }
        if self.channels.len() > self.channels_max
            && let Some((number, key)) = self.channels.pop_first()
        {
            self.evict(&key, number);
        }
    }

    fn evict(&mut self, key: &(Kind, Bytes), number: u64) {
        self.newest.remove(key);
        self.floor = self.floor.max(number.saturating_add(1));
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use proptest::prelude::*;

    use super::*;

    fn message(generation: u64, number: u64, channel: &str) -> UnreliableMessage {
        let source = Source { generation, peer_stream: 1 };
        let channel = Bytes::from(channel.to_owned());
        let payload = Bytes::new();
        UnreliableMessage {
            source,
            number,
            flow: None,
            position: 0,
            kind: Kind::Channel,
            channel,
            payload,
        }
    }

    #[test]
    fn an_older_message_passes_only_if_its_channel_has_no_newer_one() {
        let mut tracker = SequenceTracker::default();
        assert!(tracker.accept(&message(1, 10, "a")));
        assert!(tracker.accept(&message(1, 13, "b")));
        assert_eq!(tracker.counts.missing, 2);
        assert!(tracker.accept(&message(1, 11, "a")), "late, and the newest of its channel");
        assert!(!tracker.accept(&message(1, 12, "b")), "b has a newer one");
        assert!(!tracker.accept(&message(1, 10, "a")));
        let Counts { received, missing, stale, .. } = tracker.counts;
        assert_eq!((received, missing, stale), (3, 0, 2));
    }

    #[test]
    fn publisher_restart_supersedes_old_sequence() {
        let mut tracker = SequenceTracker::default();
        assert!(tracker.accept(&message(1, 1_000, "a")));
        assert!(tracker.accept(&message(2, 0, "a")));
        assert!(!tracker.accept(&message(1, 1_001, "a")));
        assert!(!tracker.accept(&message(1, 1_002, "new")));
        assert_eq!(tracker.counts.missing, 0);
    }

    #[test]
    fn eviction_does_not_admit_stale_messages() {
        let mut tracker = SequenceTracker::new(2);
        for (number, channel) in [(5, "a"), (6, "b"), (7, "c")] {
            assert!(tracker.accept(&message(1, number, channel)));
        }
        assert_eq!((tracker.newest.len(), tracker.channels.len()), (2, 2));
        assert!(!tracker.accept(&message(1, 4, "a")), "a is forgotten");
        assert!(!tracker.accept(&message(1, 4, "d")));
        assert!(tracker.accept(&message(1, 8, "a")));
    }

    #[test]
    fn maximum_sequence_number_does_not_overflow() {
        let mut tracker = SequenceTracker::new(2);
        assert!(tracker.accept(&message(1, u64::MAX, "a")));
        assert!(tracker.accept(&message(1, u64::MAX, "b")));
        assert!(tracker.accept(&message(1, u64::MAX, "c")) || tracker.newest.len() <= 2);
        assert!(!tracker.accept(&message(1, 0, "a")));
        assert!(tracker.newest.len() <= 2 && tracker.channels.len() <= 2);
    }

    proptest! {
        #[test]
        fn whatever_comes_each_channel_only_grows_and_memory_is_bounded(
            arrivals in prop::collection::vec((1_u64..3, 0_u64..40, 0_u8..6), 0..200),
        ) {
            let mut tracker = SequenceTracker::new(3);
            let mut newest = BTreeMap::new();
            for (generation, number, channel) in arrivals {
                let message = message(generation, number, &channel.to_string());
                if tracker.accept(&message) {
                    let before = newest.insert(channel, (generation, number));
                    prop_assert!(before < Some((generation, number)), "{before:?}");
                }
                prop_assert!(tracker.newest.len() <= 3 && tracker.channels.len() <= 3);
                prop_assert_eq!(tracker.newest.len(), tracker.channels.len());
            }
        }
    }
}
