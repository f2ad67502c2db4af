//! Queued messages in arrival order, some of which may be dropped or replaced.
//!
//! Tracks their size but enforces no limit. `strict` holds the undroppable messages and `loose` the
//! droppable ones; `pop` takes the older of the two fronts. `latest` indexes the replaceable
//! messages. Replacing one leaves an empty slot, and `loose` is compacted once it is mostly empty.
//!
//! ```text
//! push_strict ──► strict ─┐
//!                         ├─► pop        drop_oldest takes from the front of loose
//! push_loose ───► loose ──┘
//! ```

use std::collections::VecDeque;

use bytes::Bytes;
use indexmap::IndexMap;
use tokio::time::Instant;

use crate::pubsub::{Kind, Message};

/// Number of empty slots that are always tolerated before compacting.
const GAPS_MIN: usize = 32;
/// An empty queue with a larger capacity than this frees its memory.
const IDLE_CAPACITY_MAX: usize = 256;

/// The messages queued for one subscriber.
#[derive(Debug, Default)]
pub(crate) struct Backlog {
    strict: VecDeque<Entry>,
    loose: VecDeque<LooseSlot>,
    /// Absolute index of the first slot of `loose`. `latest` stores absolute indices.
    first_slot: u64,
    gaps: usize,
    latest: IndexMap<Key, u64>,
    /// Number of entries pushed so far, which orders entries across both queues.
    pushed: u64,
    /// Size of `strict` in bytes, including overhead.
    pub(crate) strict_bytes: u64,
    /// Size of both queues in bytes, including overhead.
    pub(crate) bytes: u64,
    /// Number of queued messages plus the messages that they replaced.
    pub(crate) published: u64,
}

#[derive(Debug)]
pub(crate) struct QueuedMessage {
    pub(crate) message: Message,
    /// Deadline of the causal wait, or `None` if no wait is needed. A replacement keeps the earlier
    /// deadline, so that the wait stays bounded.
    pub(crate) due: Option<Instant>,
}

impl QueuedMessage {
    /// Returns the size counted against the queue limits.
    pub(crate) fn cost(&self) -> u64 {
        let Message { pattern, channel, payload, .. } = &self.message;
        let pattern = pattern.as_ref().map_or(0, |pattern| pattern.len());
        (channel.len() + payload.len() + pattern + size_of::<LooseSlot>()) as u64
    }

    /// Returns the number of published messages that this one represents, including itself.
    const fn published(&self) -> u64 {
        self.message.replaced.saturating_add(1)
    }
}

#[derive(Debug)]
struct Entry {
    sequence: u64,
    queued: QueuedMessage,
}

/// A slot in `loose`, empty if its message was replaced.
#[derive(Debug, Default)]
struct LooseSlot {
    entry: Option<Entry>,
    /// Whether the slot is indexed in `latest`.
    is_latest: bool,
}

/// A subscription and channel. Messages with equal keys replace each other.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct Key {
    kind: Kind,
    pattern: Option<Bytes>,
    channel: Bytes,
}

impl Key {
    fn of(message: &Message) -> Self {
        let Message { kind, pattern, channel, .. } = message;
        Self { kind: *kind, pattern: pattern.clone(), channel: channel.clone() }
    }
}

impl Backlog {
    pub(crate) fn reserve_strict(&mut self, count: usize) {
        self.strict.reserve(count);
    }

    /// Appends a message that is never dropped.
    pub(crate) fn push_strict(&mut self, queued: QueuedMessage) {
        let entry = self.add_entry(queued);
        self.strict_bytes = self.strict_bytes.saturating_add(entry.queued.cost());
        self.strict.push_back(entry);
    }

    /// Appends a message that may be dropped, and if `is_latest`, may be replaced.
    pub(crate) fn push_loose(&mut self, queued: QueuedMessage, is_latest: bool) {
        let entry = self.add_entry(queued);
        if is_latest {
            let number = self.first_slot + self.loose.len() as u64;
            self.latest.insert(Key::of(&entry.queued.message), number);
        }
        self.loose.push_back(LooseSlot { entry: Some(entry), is_latest });
    }

    fn add_entry(&mut self, queued: QueuedMessage) -> Entry {
        self.pushed += 1;
        self.bytes = self.bytes.saturating_add(queued.cost());
        self.published = self.published.saturating_add(queued.published());
        Entry { sequence: self.pushed, queued }
    }

    /// Removes the queued message that `newer` replaces. Returns `true` if there was one.
    pub(crate) fn replace(&mut self, newer: &mut QueuedMessage) -> bool {
        if self.latest.is_empty() {
            return false;
        }
        let Some(number) = self.latest.swap_remove(&Key::of(&newer.message)) else { return false };
        let at = usize::try_from(number - self.first_slot).ok();
        let slot = at.and_then(|at| self.loose.get_mut(at)).map(std::mem::take);
        let entry = slot.and_then(|slot| slot.entry).expect("what is indexed waits");
        let older = entry.queued;
        self.deduct(&older);
        newer.message.replaced = older.published();
        newer.due = newer.due.map(|due| older.due.map_or(due, |older| older.min(due)));
        self.gaps += 1;
        if self.gaps > GAPS_MIN + self.loose.len() / 2 {
            self.compact();
        }
        true
    }

    /// Removes the empty slots. The cost is amortised over the replacements that created them.
    fn compact(&mut self) {
        self.loose.retain(|slot| slot.entry.is_some());
        self.gaps = 0;
        self.latest.clear();
        for (number, slot) in (self.first_slot..).zip(&self.loose) {
            if let Some(entry) = slot.entry.as_ref().filter(|_| slot.is_latest) {
                self.latest.insert(Key::of(&entry.queued.message), number);
            }
        }
    }

    /// Drops the oldest droppable message and returns how many messages it represented.
    pub(crate) fn drop_oldest(&mut self) -> Option<u64> {
        self.loose_front()?;
        self.pop_loose().map(|dropped| dropped.published())
    }

    /// Returns whether the oldest message is in `loose`, or `None` if the backlog is empty.
    fn is_loose_next(&mut self) -> Option<bool> {
        let loose = self.loose_front();
        let strict = self.strict.front().map(|entry| entry.sequence);
        match (strict, loose) {
            (None, None) => None,
            (Some(strict), Some(loose)) => Some(loose < strict),
            (strict, _) => Some(strict.is_none()),
        }
    }

    pub(crate) fn front(&mut self) -> Option<&QueuedMessage> {
        let entry = match self.is_loose_next()? {
            true => self.loose.front()?.entry.as_ref(),
            false => self.strict.front(),
        };
        entry.map(|entry| &entry.queued)
    }

    pub(crate) fn pop(&mut self) -> Option<Message> {
        let queued = match self.is_loose_next()? {
            true => self.pop_loose(),
            false => self.pop_strict(),
        };
        self.shrink();
        queued.map(|queued| queued.message)
    }

    fn pop_strict(&mut self) -> Option<QueuedMessage> {
        let Entry { queued, .. } = self.strict.pop_front()?;
        self.strict_bytes = self.strict_bytes.saturating_sub(queued.cost());
        self.deduct(&queued);
        Some(queued)
    }

    /// Pops the first slot of `loose`. Call [`Backlog::loose_front`] first to skip empty slots.
    fn pop_loose(&mut self) -> Option<QueuedMessage> {
        let LooseSlot { entry, is_latest } = self.loose.pop_front()?;
        self.first_slot += 1;
        let Entry { queued, .. } = entry?;
        if is_latest {
            self.latest.swap_remove(&Key::of(&queued.message));
        }
        self.deduct(&queued);
        Some(queued)
    }

    /// Discards leading empty slots and returns the sequence number of the oldest droppable
    /// message.
    fn loose_front(&mut self) -> Option<u64> {
        loop {
            match self.loose.front()? {
                LooseSlot { entry: Some(entry), .. } => return Some(entry.sequence),
                LooseSlot { entry: None, .. } => {
                    self.loose.pop_front();
                    self.first_slot += 1;
                    self.gaps = self.gaps.saturating_sub(1);
                }
            }
        }
    }

    fn deduct(&mut self, queued: &QueuedMessage) {
        self.bytes = self.bytes.saturating_sub(queued.cost());
        self.published = self.published.saturating_sub(queued.published());
    }

    fn shrink(&mut self) {
        if self.strict.is_empty() && self.strict.capacity() > IDLE_CAPACITY_MAX {
            self.strict = VecDeque::new();
        }
        if self.loose.is_empty() && self.loose.capacity() > IDLE_CAPACITY_MAX {
            self.loose = VecDeque::new();
            self.latest = IndexMap::new();
        }
    }

    pub(crate) fn is_strict(&self) -> bool {
        self.loose.is_empty() && !self.strict.is_empty()
    }

    pub(crate) fn len(&self) -> usize {
        (self.strict.len() + self.loose.len()).saturating_sub(self.gaps)
    }

    /// Returns the number of slots, including empty ones.
    #[cfg(test)]
    pub(crate) fn slot_count(&self) -> usize {
        self.strict.len() + self.loose.len()
    }
}
