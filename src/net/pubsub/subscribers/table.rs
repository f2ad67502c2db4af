//! The subscriptions of all local subscribers, and their limits.
//!
//! Invariant: the index by subscriber and the index by name always hold the same subscriptions.

use bytes::Bytes;
use indexmap::{IndexMap, IndexSet};
use quorate_base::ordered::OrdMap;

use super::patterns::Patterns;
use crate::pubsub::config::{GATEWAY_FACTOR, NAME_MAX_CAP};
use crate::pubsub::{Config, Error, Kind};

/// Identifies a local subscriber for the lifetime of the process.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) struct SubscriberId(u64);

/// The subscribers of one channel or pattern.
pub(crate) type Listeners<L> = OrdMap<SubscriberId, L>;

/// One subscription that a message reaches.
#[derive(Debug)]
pub(crate) struct Match<'a, L> {
    pub(crate) subscriber: SubscriberId,
    pub(crate) listener: &'a L,
    pub(crate) kind: Kind,
    /// The channel or pattern as it was subscribed to.
    pub(crate) name: &'a Bytes,
}

#[derive(Clone, Copy, Debug)]
pub(crate) struct Limits {
    pub(crate) name: u64,
    pub(crate) per_subscriber: usize,
    pub(crate) total: usize,
}

impl Limits {
    pub(crate) fn of(config: &Config) -> Self {
        Self {
            name: config.name_limit(),
            per_subscriber: config.subscriptions_per_subscriber_max,
            total: config.subscriptions_max,
        }
    }

    /// Returns the limits of a table in which each subscriber is a whole light node.
    pub(crate) const fn of_light_nodes(config: &Config) -> Self {
        Self {
            name: NAME_MAX_CAP,
            per_subscriber: config.subscriptions_max,
            total: config.subscriptions_max.saturating_mul(GATEWAY_FACTOR),
        }
    }
}

#[derive(Debug)]
struct SubscriberEntry<L> {
    listener: L,
    channels: IndexSet<Bytes>,
    patterns: IndexSet<Bytes>,
    sharded: IndexSet<Bytes>,
}

impl<L> SubscriberEntry<L> {
    const fn names(&self, kind: Kind) -> &IndexSet<Bytes> {
        match kind {
            Kind::Channel => &self.channels,
            Kind::Pattern => &self.patterns,
            Kind::Sharded => &self.sharded,
        }
    }

    const fn names_mut(&mut self, kind: Kind) -> &mut IndexSet<Bytes> {
        match kind {
            Kind::Channel => &mut self.channels,
            Kind::Pattern => &mut self.patterns,
            Kind::Sharded => &mut self.sharded,
        }
    }

    fn has_any(&self, predicate: impl Fn(Kind, &[u8]) -> bool) -> bool {
        let kinds = [Kind::Channel, Kind::Pattern, Kind::Sharded];
        kinds.iter().any(|kind| self.names(*kind).iter().any(|name| predicate(*kind, name)))
    }

    fn count(&self) -> usize {
        self.channels.len() + self.patterns.len() + self.sharded.len()
    }
}

/// This node's subscriptions. `L` is the delivery handle stored per subscriber and subscription.
#[derive(Debug)]
pub(crate) struct Table<L> {
    limits: Limits,
    channels: IndexMap<Bytes, Listeners<L>>,
    sharded: IndexMap<Bytes, Listeners<L>>,
    pub(crate) patterns: Patterns<L>,
    subscribers: OrdMap<SubscriberId, SubscriberEntry<L>>,
    pub(crate) count: usize,
    last_id: u64,
}

impl<L: Clone> Table<L> {
    pub(crate) fn new(limits: Limits) -> Self {
        Self {
            limits,
            channels: IndexMap::new(),
            sharded: IndexMap::new(),
            patterns: Patterns::default(),
            subscribers: OrdMap::new(),
            count: 0,
            last_id: 0,
        }
    }

    /// Creates a table whose ids differ from all ids of a table from [`Table::new`].
    pub(crate) fn with_distinct_ids(limits: Limits) -> Self {
        Self { last_id: 1 << 63, ..Self::new(limits) }
    }

    /// Adds a subscriber without subscriptions. `listener` is its subscriber-wide handle.
    pub(crate) fn add(&mut self, listener: L) -> SubscriberId {
        self.last_id += 1;
        let id = SubscriberId(self.last_id);
        self.subscribers.insert(
            id,
            SubscriberEntry {
                listener,
                channels: Default::default(),
                patterns: Default::default(),
                sharded: Default::default(),
            },
        );
        id
    }

    pub(crate) fn remove(&mut self, subscriber: SubscriberId) -> Option<L> {
        let entry = self.subscribers.remove(&subscriber)?;
        self.count -= entry.count();
        for kind in [Kind::Channel, Kind::Pattern, Kind::Sharded] {
            entry.names(kind).iter().for_each(|name| self.remove_listener(subscriber, kind, name));
        }
        Some(entry.listener)
    }

    /// Adds a subscription. If it already exists, replaces its listener and returns `false`.
    ///
    /// # Errors
    /// Fails if a limit is reached or the subscriber has been removed.
    pub(crate) fn subscribe(
        &mut self,
        subscriber: SubscriberId,
        kind: Kind,
        name: &[u8],
        listener: L,
    ) -> Result<bool, Error> {
        let entry = self.subscribers.get_mut(&subscriber).ok_or(Error::Closed)?;
        if let Some(name) = entry.names(kind).get(name).cloned() {
            self.add_listener(subscriber, kind, name, listener);
            return Ok(false);
        }
        let limits = self.limits;
        let size = name.len() as u64;
        if size > limits.name {
            return Err(Error::NameTooLong { size, limit: limits.name });
        }
        let count = entry.count();
        if count >= limits.per_subscriber {
            return Err(Error::SubscriberFull { count, limit: limits.per_subscriber });
        }
        if self.count >= limits.total {
            return Err(Error::TableFull { count: self.count, limit: limits.total });
        }
        // Copy the name, which may be a small slice of a large read buffer.
        let name = Bytes::copy_from_slice(name);
        entry.names_mut(kind).insert(name.clone());
        self.count += 1;
        self.add_listener(subscriber, kind, name, listener);
        Ok(true)
    }

    fn add_listener(&mut self, subscriber: SubscriberId, kind: Kind, name: Bytes, listener: L) {
        let channels = match kind {
            Kind::Pattern => return self.patterns.insert(name, subscriber, listener),
            Kind::Channel => &mut self.channels,
            Kind::Sharded => &mut self.sharded,
        };
        channels.entry(name).or_default().insert(subscriber, listener);
    }

    /// Removes a subscription. Returns `false` if it did not exist.
    pub(crate) fn unsubscribe(
        &mut self,
        subscriber: SubscriberId,
        kind: Kind,
        name: &[u8],
    ) -> bool {
        let entry = self.subscribers.get_mut(&subscriber);
        let Some(name) = entry.and_then(|entry| entry.names_mut(kind).swap_take(name)) else {
            return false;
        };
        self.count -= 1;
        self.remove_listener(subscriber, kind, &name);
        true
    }

    fn remove_listener(&mut self, subscriber: SubscriberId, kind: Kind, name: &[u8]) {
        let channels = match kind {
            Kind::Pattern => return self.patterns.remove(name, subscriber),
            Kind::Channel => &mut self.channels,
            Kind::Sharded => &mut self.sharded,
        };
        let Some(listeners) = channels.get_mut(name) else { return };
        listeners.remove(&subscriber);
        if listeners.is_empty() {
            channels.swap_remove(name);
        }
    }

    /// Visits every subscription that matches `channel`: direct ones first, then patterns.
    pub(crate) fn matching(&self, kind: Kind, channel: &[u8], mut visit: impl FnMut(Match<'_, L>)) {
        let channels = match kind {
            Kind::Channel | Kind::Pattern => &self.channels,
            Kind::Sharded => &self.sharded,
        };
        if let Some((name, listeners)) = channels.get_key_value(channel) {
            let kind = if kind == Kind::Sharded { kind } else { Kind::Channel };
            for (&subscriber, listener) in listeners {
                visit(Match { subscriber, listener, kind, name });
            }
        }
        if kind == Kind::Sharded {
            return;
        }
        for (name, listeners) in self.patterns.matching(channel) {
            for (&subscriber, listener) in listeners {
                visit(Match { subscriber, listener, kind: Kind::Pattern, name });
            }
        }
    }

    pub(crate) fn subscriptions(&self, subscriber: SubscriberId, kind: Kind) -> Vec<Bytes> {
        let entry = self.subscribers.get(&subscriber);
        entry.map_or_else(Vec::new, |entry| entry.names(kind).iter().cloned().collect())
    }

    pub(crate) fn count_of(&self, subscriber: SubscriberId, kind: Kind) -> usize {
        self.subscribers.get(&subscriber).map_or(0, |entry| entry.names(kind).len())
    }

    pub(crate) fn names(&self, kind: Kind) -> Box<dyn ExactSizeIterator<Item = &Bytes> + '_> {
        match kind {
            Kind::Channel => Box::new(self.channels.keys()),
            Kind::Sharded => Box::new(self.sharded.keys()),
            Kind::Pattern => Box::new(self.patterns.names()),
        }
    }

    /// Returns up to `count` names before index `end`, and the index of the first one.
    ///
    /// Paging backwards to 0 misses no surviving name, because a removal only moves the last name
    /// to a lower index.
    pub(crate) fn names_before(&self, kind: Kind, end: usize, count: usize) -> (Vec<Bytes>, usize) {
        let end = end.min(self.names(kind).len());
        let from = end.saturating_sub(count);
        (self.names(kind).skip(from).take(end - from).cloned().collect(), from)
    }

    /// Returns the number of direct subscribers of `channel`.
    pub(crate) fn listeners(&self, kind: Kind, channel: &[u8]) -> usize {
        self.get(kind, channel).map_or(0, OrdMap::len)
    }

    /// Returns the direct subscribers of `channel`.
    pub(crate) fn get(&self, kind: Kind, channel: &[u8]) -> Option<&Listeners<L>> {
        let channels = match kind {
            Kind::Channel | Kind::Pattern => &self.channels,
            Kind::Sharded => &self.sharded,
        };
        channels.get(channel)
    }

    pub(crate) fn listeners_where(
        &self,
        predicate: impl Fn(Kind, &[u8]) -> bool,
    ) -> impl Iterator<Item = &L> {
        let is_match = move |entry: &&SubscriberEntry<L>| entry.has_any(&predicate);
        self.subscribers.values().filter(is_match).map(|entry| &entry.listener)
    }

    /// Returns the listener that was passed to [`Table::add`].
    pub(crate) fn listener(&self, subscriber: SubscriberId) -> Option<&L> {
        self.subscribers.get(&subscriber).map(|entry| &entry.listener)
    }

    /// Returns `true` if a subscription of `subscriber` satisfies `predicate`.
    pub(crate) fn has_any(
        &self,
        subscriber: SubscriberId,
        predicate: impl Fn(Kind, &[u8]) -> bool,
    ) -> bool {
        self.subscribers.get(&subscriber).is_some_and(|entry| entry.has_any(predicate))
    }

    pub(crate) fn all(&self) -> impl Iterator<Item = &L> {
        self.subscribers.values().map(|entry| &entry.listener)
    }

    /// Returns each subscriber's listener, one of its names, and its number of subscriptions.
    pub(crate) fn summaries(&self) -> impl Iterator<Item = (&L, Option<&Bytes>, usize)> {
        self.subscribers.values().map(|entry| {
            let SubscriberEntry { channels, patterns, sharded, .. } = entry;
            let name = channels.first().or_else(|| patterns.first()).or_else(|| sharded.first());
            (&entry.listener, name, entry.count())
        })
    }
}
