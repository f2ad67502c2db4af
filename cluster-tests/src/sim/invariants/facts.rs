//! A model of each node and formation, built from the witnessed events and shared by all rules.
//!
//! A dead node keeps its last facts, because its acknowledgements still count.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use quorate::ids::{FormationId, NodeId};
use quorate_cluster::test_hook::{Applied, Ballot, Installed, Logged, Mark, Opened, Seen};
use quorate_data::keyspace::Event;

use super::super::view::{HostView, View};
use super::witnesses::Observation;

/// Number of recent entries kept per formation.
const ENTRIES_MAX: usize = 400_000;

/// How long after a process ends the cluster may still react to its end.
const DEATH_GRACE: Duration = Duration::from_secs(5);

/// Sets of voters, each of which must provide a majority.
pub(super) type Quorums = Vec<BTreeSet<NodeId>>;

/// Returns `true` if `has` selects a majority of each set.
pub(super) fn is_quorum(quorums: &Quorums, has: impl Fn(NodeId) -> bool) -> bool {
    let majority =
        |set: &BTreeSet<NodeId>| set.iter().filter(|id| has(**id)).count() * 2 > set.len();
    !quorums.is_empty() && quorums.iter().all(majority)
}

/// The observed state of one node.
#[derive(Clone, Debug)]
pub(super) struct NodeFacts {
    pub(super) host: usize,
    pub(super) formation: FormationId,
    /// Set while the node replaces its engine; entries applied then belong to the next formation.
    pub(super) is_switching: bool,
    pub(super) vote: Option<Ballot>,
    pub(super) log: BTreeMap<u64, Logged>,
    /// The last purged entry.
    pub(super) base: Option<Mark>,
    pub(super) snapshot: Option<Mark>,
    /// The log is durable up to this index.
    pub(super) durable: u64,
    pub(super) committed: Option<Mark>,
    /// The last entry applied by the current process.
    pub(super) applied: Option<Mark>,
    /// Voter configurations, by the log index at which they take effect.
    pub(super) voters: BTreeMap<u64, Quorums>,
    /// The nodes that have a session in this node's state.
    pub(super) sessions: BTreeSet<NodeId>,
}

impl NodeFacts {
    fn new(host: usize) -> Self {
        Self {
            host,
            formation: FormationId::NONE,
            is_switching: false,
            vote: None,
            log: BTreeMap::new(),
            base: None,
            snapshot: None,
            durable: 0,
            committed: None,
            applied: None,
            voters: BTreeMap::new(),
            sessions: BTreeSet::new(),
        }
    }

    /// Returns the node's last entry, even if it has been compacted.
    pub(super) fn last(&self) -> Option<Mark> {
        let last = self.log.last_key_value().map(|(_, logged)| logged.mark);
        last.max_by_index(self.base).max_by_index(self.snapshot)
    }

    /// The entry at `index`, if it is known.
    pub(super) fn mark_at(&self, index: u64) -> Option<Mark> {
        let known = [self.base, self.snapshot, self.applied];
        let at = |mark: &Mark| mark.index == index;
        let logged = self.log.get(&index).map(|logged| logged.mark);
        logged.or_else(|| known.into_iter().flatten().find(at))
    }

    /// Returns `true` if the node reported this entry as durable, or has compacted its index.
    pub(super) fn holds(&self, mark: Mark) -> bool {
        let covers = |upto: Option<Mark>| upto.is_some_and(|upto| upto.index >= mark.index);
        let is_logged = self.log.get(&mark.index).is_some_and(|logged| logged.mark == mark);
        (is_logged && self.durable >= mark.index)
            || (!self.log.contains_key(&mark.index) && (covers(self.base) || covers(self.snapshot)))
    }

    /// Returns the current and the previous voter configuration.
    pub(super) fn quorums(&self) -> impl Iterator<Item = &Quorums> {
        self.voters.values().rev().take(2)
    }

    fn reopen(&mut self, reopen: &Opened) {
        let base = reopen.purged;
        *self = Self {
            formation: self.formation,
            vote: reopen.vote,
            committed: reopen.committed,
            snapshot: reopen.snapshot,
            base,
            ..Self::new(self.host)
        };
        self.append(&reopen.entries);
        self.durable = self.last().map_or(0, |last| last.index);
    }

    fn append(&mut self, entries: &[Logged]) {
        for logged in entries {
            if let Some(voters) = &logged.voters {
                self.voters.insert(logged.mark.index, voters.clone());
            }
            self.log.insert(logged.mark.index, logged.clone());
        }
    }

    fn apply(&mut self, applied: &Applied) {
        self.applied = Some(applied.logged.mark);
        match applied.deed.as_ref().map(|deed| &deed.event) {
            Some(Event::Opened { node, .. }) => _ = self.sessions.insert(*node),
            Some(Event::Expired { node, .. }) => _ = self.sessions.remove(node),
            _ => {}
        }
    }

    fn install(&mut self, installed: &Installed) {
        self.sessions = installed.sessions.iter().map(|session| session.node).collect();
        self.applied = installed.last;
        self.snapshot = self.snapshot.max_by_index(installed.last);
        self.committed = self.committed.max_by_index(installed.last);
        if let Some(voters) = &installed.voters {
            self.voters.insert(installed.last.map_or(0, |last| last.index), voters.clone());
        }
    }

    fn start_over(&mut self, node: NodeId, upto: Mark, vote: Ballot) {
        *self = Self {
            formation: self.formation,
            vote: Some(vote),
            base: Some(upto),
            snapshot: Some(upto),
            durable: upto.index,
            committed: Some(upto),
            applied: Some(upto),
            sessions: std::mem::take(&mut self.sessions),
            ..Self::new(self.host)
        };
        self.voters.insert(upto.index, vec![BTreeSet::from([node])]);
    }

    fn update(&mut self, node: NodeId, event: &Seen) {
        match event {
            Seen::Opened(opened) => self.reopen(opened),
            Seen::Formation(formation) => {
                self.formation = *formation;
                self.is_switching = false;
            }
            Seen::EngineStopped => self.is_switching = true,
            Seen::Voted(vote) => self.vote = Some(*vote),
            Seen::Appended(entries) => self.append(entries),
            Seen::Durable(last) => self.durable = self.durable.max(last.index),
            Seen::Truncated(from) => {
                self.log.split_off(from);
                self.voters.split_off(from);
                self.durable = self.durable.min(from.saturating_sub(1));
            }
            Seen::Purged(upto) => {
                self.base = Some(*upto);
                self.log = self.log.split_off(&upto.index.saturating_add(1));
                self.durable = self.durable.max(upto.index);
            }
            Seen::Committed(upto) => self.committed = Some(*upto),
            Seen::StartedOver(upto, vote) => self.start_over(node, *upto, *vote),
            Seen::Cleared => *self = Self { is_switching: true, ..Self::new(self.host) },
            Seen::Applied(applied) => self.apply(applied),
            Seen::Installed(installed) => self.install(installed),
            Seen::SnapshotBuilt(last) => self.snapshot = self.snapshot.max_by_index(*last),
            Seen::State(..) => {}
        }
    }
}

/// The effect of an entry on the first node that applied it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Record {
    pub(super) mark: Mark,
    pub(super) digest: u64,
    /// Reply digest, clock and revision after the entry.
    pub(super) outcome: Option<(u64, u64, u64)>,
}

impl Record {
    pub(super) fn new(applied: &Applied) -> Self {
        let Logged { mark, digest, .. } = applied.logged;
        let outcome = |deed: &quorate_cluster::test_hook::Deed| {
            (deed.replies, deed.now.as_millis(), deed.revision.1)
        };
        Self { mark, digest, outcome: applied.deed.as_ref().map(outcome) }
    }
}

/// The facts that all nodes of one formation must agree on.
#[derive(Debug, Default)]
pub(super) struct Ledger {
    /// Applied entries, by index.
    pub(super) entries: BTreeMap<u64, Record>,
    /// The last entry that any node knew to be committed.
    pub(super) committed: Option<Mark>,
    /// The last entry committed under each leader, by term and node.
    pub(super) by_leader: BTreeMap<(u64, NodeId), Mark>,
    /// The earliest formation from which this one descends without a branch or a lost write.
    pub(super) history: FormationId,
    /// The founding node's previous formation.
    pub(super) parent: FormationId,
    /// The parent's voters, as known to the founding node.
    pub(super) parent_voters: Option<Quorums>,
    /// The next formation on this branch, and the index after which it started.
    pub(super) successor: Option<(FormationId, u64)>,
}

impl Ledger {
    fn commit(&mut self, upto: Mark, leader: Option<Ballot>) {
        if self.committed.is_some_and(|committed| committed.index >= upto.index) {
            return;
        }
        self.committed = Some(upto);
        if let Some(vote) = leader {
            self.by_leader.insert((vote.term, vote.node), upto);
        }
    }
}

/// The observed state of all nodes and formations.
#[derive(Debug, Default)]
pub(super) struct Facts {
    pub(super) nodes: BTreeMap<NodeId, NodeFacts>,
    pub(super) formations: BTreeMap<FormationId, Ledger>,
    /// Each node's facts at the time it left a formation.
    pub(super) former: BTreeMap<(FormationId, NodeId), NodeFacts>,
    /// The formation whose state each node keeps while it awaits the snapshot of another one.
    pub(super) moving_from: BTreeMap<NodeId, FormationId>,
    /// The formations that each node has left. A demotion is no departure.
    pub(super) departures: BTreeSet<(FormationId, NodeId)>,
    /// The running nodes that have no copy.
    pub(super) light: BTreeSet<NodeId>,
    /// The times at which each node became light.
    pub(super) became_light: BTreeMap<NodeId, Vec<Duration>>,
    /// The formation in which each node was last light.
    pub(super) light_formations: BTreeMap<NodeId, FormationId>,
    /// Whether there may be several lineages and branches.
    pub(super) may_split: bool,
    /// The node ID of each process, by host and start count.
    processes: BTreeMap<(usize, u64), NodeId>,
    /// The periods during which each node was down or shutting down.
    absences: BTreeMap<NodeId, Vec<(Duration, Duration)>>,
    /// Virtual time of the events being checked.
    pub(super) now: Duration,
}

impl Facts {
    /// Returns the node on which an event happened.
    pub(super) fn node(&self, obs: &Observation) -> Option<NodeId> {
        if let Seen::Opened(opened) = &obs.event {
            return Some(opened.node);
        }
        self.processes.get(&(obs.host, obs.starts)).copied()
    }

    /// Advances the time and records which nodes are light, down or shutting down.
    pub(super) fn track_absences(&mut self, view: &View<'_>) {
        let before = std::mem::replace(&mut self.now, view.now);
        let nodes = view.hosts.iter().filter_map(|host| host.node);
        let light = nodes.filter(|node| !node.has_copy()).map(quorate::Node::id).collect();
        let were_light = std::mem::replace(&mut self.light, light);
        for node in self.light.difference(&were_light) {
            self.became_light.entry(*node).or_default().push(view.now);
        }
        let stays = |host: &&HostView<'_>| !host.is_ending;
        let present: BTreeSet<_> =
            view.hosts.iter().filter(stays).filter_map(|host| Some(host.node?.id())).collect();
        for node in self.nodes.keys().filter(|node| !present.contains(node)) {
            let absences = self.absences.entry(*node).or_default();
            match absences.last_mut() {
                Some((_, until)) if *until == before => *until = view.now,
                _ => absences.push((view.now, view.now)),
            }
        }
    }

    #[cfg(test)]
    pub(super) fn record_exit(&mut self, node: NodeId) {
        self.absences.entry(node).or_default().push((self.now, self.now));
    }

    /// Returns `true` if the node was down at `then` or within [`DEATH_GRACE`] before it.
    pub(super) fn may_be_gone(&self, node: NodeId, then: Duration) -> bool {
        let is_near = |(from, until): &(Duration, Duration)| {
            *from <= then && then.saturating_sub(*until) < DEATH_GRACE
        };
        self.absences.get(&node).is_some_and(|absences| absences.iter().any(is_near))
    }

    /// Returns `true` if the event is that of a light node which drops its log.
    pub(super) fn is_demotion(&self, node: NodeId, event: &Seen) -> bool {
        matches!(event, Seen::Cleared) && self.light.contains(&node)
    }

    /// Returns the facts of a node and of its formation, if it is active in one.
    pub(super) fn member(&self, node: NodeId) -> Option<(&NodeFacts, &Ledger)> {
        let facts = self.nodes.get(&node)?;
        let is_in = facts.formation.is_some() && !facts.is_switching;
        Some((facts, is_in.then(|| self.formations.get(&facts.formation)).flatten()?))
    }

    pub(super) fn update(&mut self, node: NodeId, obs: &Observation) {
        let Observation { host, starts, event } = obs;
        if let Seen::Opened(_) = event {
            self.processes.insert((*host, *starts), node);
        }
        let is_demotion = self.is_demotion(node, event);
        let facts = self.nodes.entry(node).or_insert_with(|| NodeFacts::new(*host));
        facts.host = *host;
        let before = facts.formation;
        if matches!(event, Seen::Cleared | Seen::StartedOver(..)) && facts.last().is_some() {
            self.former.insert((before, node), facts.clone());
            self.departures.extend((!is_demotion).then_some((before, node)));
        }
        if matches!(event, Seen::Cleared) && !is_demotion && facts.applied.is_some() {
            self.moving_from.insert(node, before);
        } else if matches!(event, Seen::Opened(_) | Seen::Installed(_) | Seen::StartedOver(..)) {
            self.moving_from.remove(&node);
        }
        facts.update(node, event);
        if is_demotion {
            // The node stays in its formation, so the rules apply again after a promotion.
            (facts.formation, facts.is_switching) = (before, false);
        }
        if !facts.formation.is_some() || facts.is_switching {
            return;
        }
        let id = facts.formation;
        if !self.formations.contains_key(&id) {
            let (mut history, end) = (id, facts.last().map_or(0, |last| last.index));
            if let Some(parent) = self.formations.get_mut(&before).filter(|_| id.succeeds(before)) {
                parent.successor = Some((id, end));
                if parent.committed.is_none_or(|committed| committed.index <= end) {
                    history = parent.history;
                }
            }
            // A node reports its new formation before it drops its log, so these are the old
            // voters.
            let parent_voters = facts.quorums().next().cloned();
            let ledger = Ledger { history, parent: before, parent_voters, ..Ledger::default() };
            self.formations.insert(id, ledger);
        }
        let ledger = self.formations.entry(id).or_default();
        match event {
            Seen::Committed(upto) => ledger.commit(*upto, facts.vote),
            Seen::Applied(applied) => {
                ledger
                    .entries
                    .entry(applied.logged.mark.index)
                    .or_insert_with(|| Record::new(applied));
                while ledger.entries.len() > ENTRIES_MAX {
                    ledger.entries.pop_first();
                }
            }
            _ => {}
        }
    }
}

/// Selects the log position with the higher index.
pub(super) trait MaxByIndex {
    fn max_by_index(self, other: Self) -> Self;
}

impl MaxByIndex for Option<Mark> {
    fn max_by_index(self, other: Self) -> Self {
        match (self, other) {
            (Some(one), Some(two)) => Some(if two.index > one.index { two } else { one }),
            (one, two) => one.or(two),
        }
    }
}
