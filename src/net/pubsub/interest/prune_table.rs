//! The subscriber's side: what this node has pruned at which publisher, and its pending grafts. A
//! *prune* tells a publisher to stop sending a channel, and a *graft* tells it to resume.
//!
//! A record is removed only when the publisher certainly no longer withholds the channel: on a
//! graft's acknowledgement, on a newer stream, or when the publisher stops.

use std::collections::BTreeSet;
use std::ops::Bound;

use bytes::Bytes;
use quorate_base::ids::NodeId;
use quorate_base::ordered::{OrdMap, OrdSet};
use quorate_data::command::glob;

use super::{Action, Limits, Name, Ticket};
use crate::pubsub::Kind;
use crate::pubsub::peers::wire;
use crate::pubsub::subscribers::table::SubscriberId;

/// Resend a prune every `prune_after` × this many messages, in case the publisher evicted it.
const PRUNE_RESEND_FACTOR: u32 = 64;
/// A full table evicts one in this many of its records.
const EVICTION_DIVISOR: usize = 64;
/// How many channels each new pattern may be compared with, and how many more all patterns together
/// may for each record that was added.
const COMPARISONS_PER_PATTERN: usize = 64;
const COMPARISONS_PER_RECORD: usize = 4;

/// The channels that this node has pruned at its publishers.
#[derive(Debug, Default)]
pub(super) struct PruneTable {
    channels: OrdMap<Bytes, Vec<PruneRecord>>,
    sharded: OrdMap<Bytes, Vec<PruneRecord>>,
    len: usize,
    /// Total length of the distinct channel names.
    bytes: u64,
    publishers: OrdMap<NodeId, Publisher>,
    /// Unacknowledged grafts by id. The record of each grafted name refers back to its graft.
    grafts: OrdMap<u64, Graft>,
    /// How many grafts each pending subscribe call waits for.
    tickets: OrdMap<Ticket, usize>,
    /// The last id assigned to a graft or a ticket.
    last_number: u64,
    /// The name after which the next eviction resumes.
    eviction_cursor: Option<Name>,
    /// How many comparisons with patterns the records have paid for; see [`Self::matching`].
    comparisons_left: usize,
    /// Whether every plain channel of an open publisher has a pending graft.
    is_all_grafted: bool,
}

/// What a new subscription must have grafted, wait for, and report as lost.
#[derive(Default)]
struct Needs {
    names: OrdMap<NodeId, Vec<Name>>,
    grafts: OrdSet<u64>,
    broken: BTreeSet<NodeId>,
}

/// Records that one publisher was told not to send a channel.
#[derive(Clone, Copy, Debug)]
struct PruneRecord {
    publisher: NodeId,
    /// The id of the pending graft that undoes this prune.
    graft: Option<u64>,
}

#[derive(Debug, Default)]
struct Publisher {
    is_open: bool,
    /// Number of channels pruned at this publisher.
    prunes: u64,
    /// Number of grafts sent to this publisher.
    grafts: u64,
    /// Subscribers owed a loss report on reconnect, because a broken stream prevented their graft.
    to_notify: OrdSet<SubscriberId>,
}

#[derive(Debug)]
struct Graft {
    publisher: NodeId,
    names: Vec<Name>,
    tickets: Vec<Ticket>,
    subscribers: OrdSet<SubscriberId>,
}

impl PruneTable {
    const fn map(&self, kind: Kind) -> &OrdMap<Bytes, Vec<PruneRecord>> {
        match kind {
            Kind::Channel | Kind::Pattern => &self.channels,
            Kind::Sharded => &self.sharded,
        }
    }

    const fn map_mut(&mut self, kind: Kind) -> &mut OrdMap<Bytes, Vec<PruneRecord>> {
        match kind {
            Kind::Channel | Kind::Pattern => &mut self.channels,
            Kind::Sharded => &mut self.sharded,
        }
    }

    const fn next_number(&mut self) -> u64 {
        self.last_number += 1;
        self.last_number
    }

    /// Clears a publisher's prunes, as a new stream withholds nothing, and reports any losses.
    pub(super) fn on_opened(&mut self, publisher: NodeId) -> Vec<Action> {
        self.remove_records(publisher);
        let mut actions = Vec::new();
        for id in self.grafts_of(publisher) {
            self.finish_graft(id, &mut actions);
        }
        let entry = self.publishers.entry(publisher).or_default();
        entry.is_open = true;
        let to_notify = std::mem::take(&mut entry.to_notify);
        actions.extend(
            to_notify.into_iter().map(|subscriber| Action::ReportLoss { subscriber, publisher }),
        );
        actions
    }

    pub(super) fn on_closed(&mut self, publisher: NodeId, is_clean: bool) -> Vec<Action> {
        let mut actions = Vec::new();
        if is_clean {
            self.remove_records(publisher);
            self.publishers.remove(&publisher);
        }
        for id in self.grafts_of(publisher) {
            let Some(graft) = self.finish_graft(id, &mut actions) else { continue };
            let Some(entry) = self.publishers.get_mut(&publisher) else { continue };
            for subscriber in graft.subscribers {
                if entry.to_notify.insert(subscriber) {
                    actions.push(Action::ReportLoss { subscriber, publisher });
                }
            }
            graft.names.iter().for_each(|name| self.set_graft(publisher, name, None));
        }
        if let Some(entry) = self.publishers.get_mut(&publisher) {
            entry.is_open = false;
        }
        actions
    }

    pub(super) fn on_forgotten(&mut self, publisher: NodeId) {
        if self.publishers.get(&publisher).is_some_and(|entry| !entry.is_open) {
            self.remove_records(publisher);
            self.publishers.remove(&publisher);
        }
    }

    pub(super) fn on_acknowledged(&mut self, publisher: NodeId, id: u64) -> Vec<Action> {
        let mut actions = Vec::new();
        if self.grafts.get(&id).is_none_or(|graft| graft.publisher != publisher) {
            return vec![Action::Refuse { publisher, id }];
        }
        if let Some(graft) = self.finish_graft(id, &mut actions) {
            graft.names.iter().for_each(|name| self.remove_record(publisher, name));
        }
        actions
    }

    /// Prunes a channel whose unwanted messages have reached the threshold `times` times.
    pub(super) fn on_unwanted(
        &mut self,
        limits: Limits,
        publisher: NodeId,
        (kind, channel): (Kind, &[u8]),
        times: u32,
    ) -> Vec<Action> {
        if !self.publishers.get(&publisher).is_some_and(|entry| entry.is_open) {
            return Vec::new();
        }
        let records = self.map(kind).get(channel);
        let record =
            records.and_then(|records| records.iter().find(|record| record.publisher == publisher));
        let prune = || {
            let name = (kind, Bytes::copy_from_slice(channel));
            vec![Action::Prune { publisher, name }]
        };
        match record {
            Some(PruneRecord { graft: None, .. }) if times.is_multiple_of(PRUNE_RESEND_FACTOR) => {
                return prune();
            }
            Some(_) => return Vec::new(),
            None => {}
        }
        let added = if records.is_some() { 0 } else { channel.len() as u64 };
        if self.len >= limits.prunes || self.bytes.saturating_add(added) > limits.bytes {
            return self.make_space();
        }
        let actions = prune();
        let records = self.map_mut(kind).entry(Bytes::copy_from_slice(channel)).or_default();
        records.push(PruneRecord { publisher, graft: None });
        self.len += 1;
        self.bytes += added;
        self.comparisons_left =
            (self.comparisons_left + COMPARISONS_PER_RECORD).min(self.len * COMPARISONS_PER_RECORD);
        self.is_all_grafted = false;
        if let Some(entry) = self.publishers.get_mut(&publisher) {
            entry.prunes += 1;
        }
        actions
    }

    /// Frees records by grafting some channels, unless such a graft is already pending.
    fn make_space(&mut self) -> Vec<Action> {
        if self
            .grafts
            .values()
            .any(|graft| graft.tickets.is_empty() && graft.subscribers.is_empty())
        {
            return Vec::new();
        }
        let names = self.channels.len() + self.sharded.len();
        let count = self.len.div_ceil(EVICTION_DIVISOR).min(names);
        let from = self.eviction_cursor.take();
        let mut chosen: OrdMap<NodeId, Vec<Name>> = OrdMap::new();
        let mut last = None;
        for (name, records) in self.iter_after(from).take(count) {
            for record in records {
                let is_open =
                    self.publishers.get(&record.publisher).is_some_and(|entry| entry.is_open);
                if is_open && record.graft.is_none() {
                    chosen.entry(record.publisher).or_default().push(name.clone());
                }
            }
            last = Some(name);
        }
        self.eviction_cursor = last;
        let mut actions = Vec::new();
        for (publisher, names) in chosen {
            self.graft(publisher, names, None, &mut actions);
        }
        actions
    }

    /// Iterates over the records in name order, starting after `from` and wrapping around.
    fn iter_after(&self, from: Option<Name>) -> impl Iterator<Item = (Name, &Vec<PruneRecord>)> {
        let (kind, channel) = from.unwrap_or((Kind::Channel, Bytes::new()));
        let is_sharded = kind == Kind::Sharded;
        let range = (Bound::Excluded(channel), Bound::Unbounded);
        let with_kind = |kind| move |(name, records): (&Bytes, _)| ((kind, name.clone()), records);
        let channels = || self.channels.iter().map(with_kind(Kind::Channel));
        let sharded = || self.sharded.iter().map(with_kind(Kind::Sharded));
        let rest = self.map(kind).range(range).map(with_kind(kind));
        let others = (!is_sharded).then(sharded).into_iter().flatten();
        rest.chain(others).chain(channels()).chain(is_sharded.then(sharded).into_iter().flatten())
    }

    /// Grafts the pruned channels that match a new subscription.
    pub(super) fn on_subscribed(
        &mut self,
        subscriber: SubscriberId,
        kind: Kind,
        name: &[u8],
    ) -> Vec<Action> {
        let mut actions = Vec::new();
        if self.len == 0 {
            return actions;
        }
        let Needs { names: to_graft, grafts: mut graft_ids, broken } =
            self.matching(kind, name).unwrap_or_else(|| self.everything());
        for publisher in broken {
            if let Some(entry) = self.publishers.get_mut(&publisher) {
                entry.to_notify.insert(subscriber);
                actions.push(Action::ReportLoss { subscriber, publisher });
            }
        }
        for (publisher, names) in to_graft {
            graft_ids.extend(self.graft(publisher, names, Some(subscriber), &mut actions));
        }
        if graft_ids.is_empty() {
            return actions;
        }
        let ticket = Ticket(self.next_number());
        self.tickets.insert(ticket, graft_ids.len());
        for id in graft_ids {
            if let Some(graft) = self.grafts.get_mut(&id) {
                graft.tickets.push(ticket);
                graft.subscribers.insert(subscriber);
            }
        }
        actions.push(Action::Wait(ticket));
        actions
    }

    /// Returns the needs of a subscription. Returns `None` for a pattern whose search would take
    /// more comparisons than are left. Many patterns thus cost no more than the prunes have cost.
    fn matching(&mut self, kind: Kind, name: &[u8]) -> Option<Needs> {
        if kind != Kind::Pattern {
            return Some(self.needs_of(kind, self.map(kind).get_key_value(name).into_iter()));
        }
        let literals = glob::literals(name);
        let prefix = literals.first().filter(|first| first.start == 0).cloned();
        let prefix = prefix.and_then(|range| name.get(range)).unwrap_or_default();
        let from = (Bound::Included(prefix), Bound::Unbounded);
        let range = self.channels.range::<[u8], _>(from);
        let candidates = range.take_while(|(channel, _)| channel.starts_with(prefix));
        let allowed = self.comparisons_left + COMPARISONS_PER_PATTERN;
        let count = candidates.clone().take(allowed + 1).count();
        self.comparisons_left = allowed.saturating_sub(count).min(self.comparisons_left);
        let pattern = glob::Glob::new(name);
        let matches = candidates.filter(|(channel, _)| pattern.matches(channel));
        (count <= allowed).then(|| self.needs_of(Kind::Channel, matches))
    }

    /// Returns the needs of a pattern that may match any channel. A needless graft is harmless: the
    /// publisher sends the channel until it is pruned again. The price is that the subscriber hears
    /// of a loss from each broken publisher with prunes, even if none of them matches.
    fn everything(&mut self) -> Needs {
        let mut needs = Needs::default();
        if !std::mem::replace(&mut self.is_all_grafted, true) {
            needs = self.needs_of(Kind::Channel, self.channels.iter());
        }
        needs.grafts.extend(self.grafts.keys());
        let broken = self.publishers.iter().filter(|(_, it)| !it.is_open && it.prunes > 0);
        needs.broken.extend(broken.map(|(publisher, _)| *publisher));
        needs
    }

    fn needs_of<'a>(
        &self,
        kind: Kind,
        channels: impl Iterator<Item = (&'a Bytes, &'a Vec<PruneRecord>)>,
    ) -> Needs {
        let mut needs = Needs::default();
        for (channel, records) in channels {
            for &PruneRecord { publisher, graft } in records {
                if let Some(id) = graft {
                    needs.grafts.insert(id);
                } else if self.publishers.get(&publisher).is_some_and(|entry| entry.is_open) {
                    needs.names.entry(publisher).or_default().push((kind, channel.clone()));
                } else {
                    needs.broken.insert(publisher);
                }
            }
        }
        needs
    }

    /// Starts grafts at one publisher, split to fit frames, and returns their ids.
    fn graft(
        &mut self,
        publisher: NodeId,
        names: Vec<Name>,
        subscriber: Option<SubscriberId>,
        actions: &mut Vec<Action>,
    ) -> Vec<u64> {
        let mut ids = Vec::new();
        for names in wire::chunks(names, |(_, channel)| channel.len()) {
            let id = self.next_number();
            names.iter().for_each(|name| self.set_graft(publisher, name, Some(id)));
            actions.push(Action::Graft { publisher, id, names: names.clone() });
            let subscribers = subscriber.into_iter().collect();
            self.grafts.insert(id, Graft { publisher, names, tickets: Vec::new(), subscribers });
            ids.push(id);
        }
        if let Some(entry) = self.publishers.get_mut(&publisher) {
            entry.grafts += ids.len() as u64;
        }
        ids
    }

    /// Removes a graft and resolves the tickets that were waiting only for it.
    fn finish_graft(&mut self, id: u64, actions: &mut Vec<Action>) -> Option<Graft> {
        let graft = self.grafts.remove(&id)?;
        for ticket in &graft.tickets {
            let Some(remaining) = self.tickets.get_mut(ticket) else { continue };
            *remaining -= 1;
            if *remaining == 0 {
                self.tickets.remove(ticket);
                actions.push(Action::Resolved(*ticket));
            }
        }
        Some(graft)
    }

    pub(super) fn cancel(&mut self, ticket: Ticket) {
        if self.tickets.remove(&ticket).is_some() {
            self.grafts
                .values_mut()
                .for_each(|graft| graft.tickets.retain(|other| *other != ticket));
        }
    }

    pub(super) fn remove_subscriber(&mut self, subscriber: SubscriberId) {
        self.grafts.values_mut().for_each(|graft| {
            graft.subscribers.remove(&subscriber);
        });
        self.publishers.values_mut().for_each(|entry| {
            entry.to_notify.remove(&subscriber);
        });
    }

    fn grafts_of(&self, publisher: NodeId) -> Vec<u64> {
        let grafts = self.grafts.iter().filter(|(_, graft)| graft.publisher == publisher);
        grafts.map(|(id, _)| *id).collect()
    }

    pub(super) fn oldest_graft(&self, publisher: NodeId) -> Option<u64> {
        self.grafts.iter().find(|(_, graft)| graft.publisher == publisher).map(|(id, _)| *id)
    }

    fn set_graft(&mut self, publisher: NodeId, (kind, channel): &Name, graft: Option<u64>) {
        let records = self.map_mut(*kind).get_mut(channel).into_iter().flatten();
        records
            .filter(|record| record.publisher == publisher)
            .for_each(|record| record.graft = graft);
    }

    fn remove_record(&mut self, publisher: NodeId, (kind, channel): &Name) {
        let map = self.map_mut(*kind);
        let Some(records) = map.get_mut(channel) else { return };
        let Some(index) = records.iter().position(|record| record.publisher == publisher) else {
            return;
        };
        records.swap_remove(index);
        if records.is_empty() {
            map.remove(channel);
            self.bytes -= channel.len() as u64;
        }
        self.len -= 1;
        if let Some(entry) = self.publishers.get_mut(&publisher) {
            entry.prunes -= 1;
        }
    }

    fn remove_records(&mut self, publisher: NodeId) {
        let Some(entry) = self.publishers.get_mut(&publisher).filter(|entry| entry.prunes > 0)
        else {
            return;
        };
        entry.prunes = 0;
        let count = &mut self.len;
        let bytes = &mut self.bytes;
        for map in [&mut self.channels, &mut self.sharded] {
            map.retain(|channel, records| {
                let before = records.len();
                records.retain(|record| record.publisher != publisher);
                *count -= before - records.len();
                if records.is_empty() {
                    *bytes -= channel.len() as u64;
                }
                !records.is_empty()
            });
        }
    }

    #[cfg(test)]
    pub(super) fn has(&self, publisher: NodeId, kind: Kind, channel: &[u8]) -> bool {
        let records = self.map(kind).get(channel);
        records.is_some_and(|records| records.iter().any(|record| record.publisher == publisher))
    }

    #[cfg(test)]
    pub(super) fn is_idle(&self) -> bool {
        let must_notify = self.publishers.values().any(|entry| !entry.to_notify.is_empty());
        self.grafts.is_empty() && self.tickets.is_empty() && !must_notify
    }

    #[cfg(test)]
    pub(super) fn check(&self, limits: Limits) {
        let spaces = || self.channels.iter().chain(&self.sharded);
        let records: usize = spaces().map(|(_, records)| records.len()).sum();
        let bytes: u64 = spaces().map(|(channel, _)| channel.len() as u64).sum();
        let counted: u64 = self.publishers.values().map(|entry| entry.prunes).sum();
        assert_eq!((records, bytes, records as u64), (self.len, self.bytes, counted));
        assert!(records <= limits.prunes && bytes <= limits.bytes, "{records} {bytes}");
        assert!(spaces().all(|(_, records)| !records.is_empty()));
        for (id, graft) in &self.grafts {
            for (kind, channel) in &graft.names {
                let records = self.map(*kind).get(channel).into_iter().flatten();
                let mut matching = records.filter(|record| record.publisher == graft.publisher);
                assert!(matching.all(|record| record.graft == Some(*id)), "{graft:?}");
            }
        }
    }

    /// Returns the number of channels pruned at a publisher and of grafts sent to it.
    pub(super) fn stats(&self, publisher: NodeId) -> (u64, u64) {
        self.publishers.get(&publisher).map_or((0, 0), |entry| (entry.prunes, entry.grafts))
    }
}
