//! A consumer group: how far it has read a stream, and which entries its consumers have not
//! acknowledged.
//!
//! Keeps the pending IDs in order, for the group and for each consumer. Invariant: an ID is pending
//! for the group exactly if it is pending for one of its consumers.

use std::ops::Deref;
use std::sync::Arc;

use bytes::Bytes;
use quorate_base::ordered::OrdMap;
use quorate_base::time::Timestamp;

use crate::command::StreamId;
use crate::keyspace::collections::rank_tree::RankTree;
use crate::keyspace::cost::footprint::{CONSUMER_COST, GROUP_COST, PENDING_COST, cost_of};

/// An entry that was delivered but not acknowledged.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) struct Pending {
    pub(crate) id: StreamId,
    /// The number of the consumer that owns the entry.
    pub(crate) consumer: u64,
    /// The time of the last delivery, by the replicated clock.
    pub(crate) delivered_at: Timestamp,
    pub(crate) deliveries: u64,
}

#[derive(Clone, Debug)]
pub(crate) struct Consumer {
    pub(crate) name: Bytes,
    /// The time of the last attempt to read or claim.
    pub(crate) seen: Timestamp,
    /// The time of the last successful read or claim, if any.
    pub(crate) active: Option<Timestamp>,
    pending: RankTree<StreamId>,
}

/// A group of consumers that share the entries of a stream.
#[derive(Clone, Debug, Default)]
pub(crate) struct Group {
    /// The last delivered ID.
    pub(crate) last: StreamId,
    /// The number of entries ever added up to `last`, if known.
    pub(crate) read: Option<u64>,
    pending: RankTree<Pending>,
    numbers: OrdMap<Bytes, u64>,
    consumers: OrdMap<u64, Consumer>,
    next_consumer: u64,
    name_bytes: usize,
}

/// The groups of a stream. To edit one, remove and reinsert it, which keeps `footprint` correct.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct Groups {
    by_name: OrdMap<Bytes, Arc<Group>>,
    footprint: u64,
}

impl Deref for Groups {
    type Target = OrdMap<Bytes, Arc<Group>>;

    fn deref(&self) -> &Self::Target {
        &self.by_name
    }
}

impl Groups {
    pub(crate) const fn footprint(&self) -> u64 {
        self.footprint
    }

    pub(crate) fn insert(&mut self, name: Bytes, group: Arc<Group>) {
        self.remove(&name);
        self.footprint += group.footprint(&name);
        self.by_name.insert(name, group);
    }

    pub(crate) fn remove(&mut self, name: &[u8]) -> Option<Arc<Group>> {
        self.by_name.remove(name).inspect(|group| self.footprint -= group.footprint(name))
    }
}

/// Compares consumers by name, because their numbers differ after a restore.
impl PartialEq for Group {
    fn eq(&self, other: &Self) -> bool {
        let consumers = |group: &Self| {
            let metadata =
                |consumer: &Consumer| (consumer.name.clone(), consumer.seen, consumer.active);
            group.consumers().map(|(_, consumer)| metadata(consumer)).collect::<Vec<_>>()
        };
        let pending = |group: &Self| {
            let named =
                |entry: Pending| (group.name(entry.consumer), Pending { consumer: 0, ..entry });
            group.pending(StreamId::MIN).map(named).collect::<Vec<_>>()
        };
        (self.last, self.read) == (other.last, other.read)
            && consumers(self) == consumers(other)
            && pending(self) == pending(other)
    }
}

impl Consumer {
    /// Returns the number of pending entries.
    pub(crate) fn len(&self) -> usize {
        self.pending.len()
    }

    pub(crate) fn pending(&self, start: StreamId) -> impl Iterator<Item = StreamId> {
        self.pending.iter_from(self.pending.count_before(|id| *id < start))
    }

    fn set_pending(&mut self, id: StreamId, is_pending: bool) {
        let rank = self.pending.count_before(|other| *other < id);
        if is_pending {
            self.pending.insert(rank, id);
        } else {
            self.pending.remove(rank);
        }
    }
}

impl Group {
    pub(crate) fn new(last: StreamId, read: Option<u64>) -> Self {
        Self { last, read, ..Self::default() }
    }

    /// Returns the number of pending entries.
    pub(crate) fn len(&self) -> usize {
        self.pending.len()
    }

    fn footprint(&self, name: &[u8]) -> u64 {
        cost_of(1, GROUP_COST, name.len())
            + cost_of(self.consumers.len(), CONSUMER_COST, self.name_bytes)
            + cost_of(self.len(), PENDING_COST, 0)
    }

    /// Estimates the number of allocations.
    pub(crate) fn allocations(&self) -> usize {
        self.consumers.len().saturating_add(self.len() / 64).saturating_add(1)
    }

    /// Returns the consumers and their numbers, sorted by name.
    pub(crate) fn consumers(&self) -> impl ExactSizeIterator<Item = (u64, &Consumer)> {
        self.numbers.values().map(|number| {
            (*number, self.consumers.get(number).expect("each number has its consumer"))
        })
    }

    pub(crate) fn consumer(&self, name: &[u8]) -> Option<(u64, &Consumer)> {
        let number = self.numbers.get(name)?;
        Some((*number, self.consumers.get(number)?))
    }

    pub(crate) fn consumer_mut(&mut self, number: u64) -> Option<&mut Consumer> {
        self.consumers.get_mut(&number)
    }

    pub(crate) fn name(&self, number: u64) -> Bytes {
        self.consumers.get(&number).map(|consumer| consumer.name.clone()).unwrap_or_default()
    }

    /// Adds a consumer that must not exist yet, and returns its number.
    pub(crate) fn add_consumer(&mut self, name: Bytes, now: Timestamp) -> u64 {
        let number = self.next_consumer;
        self.next_consumer = self.next_consumer.saturating_add(1);
        let seen = now;
        let active = None;
        let pending = RankTree::default();
        self.name_bytes += name.len();
        self.numbers.insert(name.clone(), number);
        self.consumers.insert(number, Consumer { name, seen, active, pending });
        number
    }

    /// Removes a consumer and its pending entries, and returns their count.
    pub(crate) fn remove_consumer(&mut self, name: &[u8]) -> Option<usize> {
        let consumer = self.consumers.remove(&self.numbers.remove(name)?)?;
        self.name_bytes -= name.len();
        for id in consumer.pending(StreamId::MIN) {
            let rank = self.rank(id);
            self.pending.remove(rank);
        }
        Some(consumer.len())
    }

    /// Backdates a consumer's pending entries, so that others can claim them immediately.
    pub(crate) fn release(&mut self, name: &[u8]) {
        let consumer = self.consumer(name).map(|(_, consumer)| consumer);
        let ids: Option<Vec<_>> =
            consumer.map(|consumer| consumer.pending(StreamId::MIN).collect());
        for id in ids.unwrap_or_default() {
            if let Some(pending) = self.get(id) {
                self.put(Pending { delivered_at: Timestamp::ZERO, ..pending });
            }
        }
    }

    fn rank(&self, id: StreamId) -> usize {
        self.pending.count_before(|pending| pending.id < id)
    }

    pub(crate) fn pending(&self, start: StreamId) -> impl Iterator<Item = Pending> {
        self.pending.iter_from(self.rank(start))
    }

    pub(crate) fn get(&self, id: StreamId) -> Option<Pending> {
        self.pending(id).next().filter(|pending| pending.id == id)
    }

    pub(crate) fn last_pending(&self) -> Option<Pending> {
        self.pending.iter_from(self.len().checked_sub(1)?).next()
    }

    /// Inserts or updates a pending entry, moving it between consumers if necessary.
    pub(crate) fn put(&mut self, pending: Pending) {
        let rank = self.rank(pending.id);
        let before = self.get(pending.id);
        match before {
            Some(_) => self.pending.replace(rank, pending),
            None => self.pending.insert(rank, pending),
        }
        if before.map(|before| before.consumer) != Some(pending.consumer) {
            if let Some(old) = before.and_then(|before| self.consumers.get_mut(&before.consumer)) {
                old.set_pending(pending.id, false);
            }
            if let Some(new) = self.consumers.get_mut(&pending.consumer) {
                new.set_pending(pending.id, true);
            }
        }
    }

    /// Acknowledges an entry. Returns `true` if it was pending.
    pub(crate) fn remove(&mut self, id: StreamId) -> bool {
        let Some(Pending { consumer, .. }) = self.get(id) else { return false };
        let rank = self.rank(id);
        self.pending.remove(rank);
        if let Some(consumer) = self.consumers.get_mut(&consumer) {
            consumer.set_pending(id, false);
        }
        true
    }
}
