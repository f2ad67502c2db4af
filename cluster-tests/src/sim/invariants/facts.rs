//! What is known of each node and each incarnation from all that was seen.
//!
//! Owns the bookkeeping that the invariants share: the log of each node as it is now, how far it has come, and of each
//! incarnation what was applied and committed first. Judges nothing. Invariant: a node that is gone keeps its last facts,
//! since what it had acknowledged counts.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use quorate::consensus::witness::{Applied, Ballot, Installed, Logged, Mark, Opened, Seen};
use quorate::ids::{FormationId, NodeId};
use quorate::keyspace::Event;

use super::super::view::{HostView, View};
use super::witnesses::Observation;

/// Of the oldest entries of an incarnation, more than so many are forgotten.
const ENTRIES_MAX: usize = 400_000;

/// For so long after a process has ended something may be done for its sake.
const DEATH_GRACE: Duration = Duration::from_secs(5);

/// Sets of voters of which each must have a majority.
pub(super) type Quorums = Vec<BTreeSet<NodeId>>;

/// Tells whether a majority of each set is meant by `has`.
pub(super) fn is_quorum(quorums: &Quorums, has: impl Fn(NodeId) -> bool) -> bool {
    let majority =
        |set: &BTreeSet<NodeId>| set.iter().filter(|id| has(**id)).count() * 2 > set.len();
    !quorums.is_empty() && quorums.iter().all(majority)
}

/// One node, as far as it was seen.
#[derive(Clone, Debug)]
pub(super) struct NodeFacts {
    /// Where it runs or ran.
    pub(super) host: usize,
    /// Whether a process of it runs whose witness has spoken.
    pub(super) formation: FormationId,
    /// Its engine is being replaced: what it applies is the beginning of another incarnation.
    pub(super) is_switching: bool,
    pub(super) vote: Option<Ballot>,
    pub(super) log: BTreeMap<u64, Logged>,
    /// The last entry that is gone from the beginning.
    pub(super) base: Option<Mark>,
    pub(super) snapshot: Option<Mark>,
    /// The log is durable up to this index.
    pub(super) durable: u64,
    pub(super) committed: Option<Mark>,
    /// What this process has applied last.
    pub(super) applied: Option<Mark>,
    /// Who votes from which index on.
    pub(super) voters: BTreeMap<u64, Quorums>,
    /// The nodes that have a session in its state.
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

    /// The last entry that it has, in its log or forgotten.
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

    /// Tells whether it has this very entry for good, as far as it has said.
    pub(super) fn holds(&self, mark: Mark) -> bool {
        let covers = |upto: Option<Mark>| upto.is_some_and(|upto| upto.index >= mark.index);
        let is_logged = self.log.get(&mark.index).is_some_and(|logged| logged.mark == mark);
        (is_logged && self.durable >= mark.index)
            || (!self.log.contains_key(&mark.index) && (covers(self.base) || covers(self.snapshot)))
    }

    /// Who decides now, and who did before that.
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

/// What one entry did on the node that applied it first.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Record {
    pub(super) mark: Mark,
    pub(super) digest: u64,
    /// Replies, clock and revision afterwards.
    pub(super) outcome: Option<(u64, u64, u64)>,
}

impl Record {
    pub(super) fn new(applied: &Applied) -> Self {
        let Logged { mark, digest, .. } = applied.logged;
        let outcome = |deed: &quorate::consensus::witness::Deed| {
            (deed.replies, deed.now.as_millis(), deed.revision.1)
        };
        Self { mark, digest, outcome: applied.deed.as_ref().map(outcome) }
    }
}

/// One incarnation: what its nodes agree on.
#[derive(Debug, Default)]
pub(super) struct Ledger {
    /// By index.
    pub(super) entries: BTreeMap<u64, Record>,
    /// The last entry that any node knew to be committed.
    pub(super) committed: Option<Mark>,
    /// The last one that was committed under each leader: term and node.
    pub(super) by_leader: BTreeMap<(u64, NodeId), Mark>,
    /// The earliest incarnation from which it descends without a branch or the loss of a write.
    pub(super) history: FormationId,
    /// The incarnation in which the node was that began it.
    pub(super) parent: FormationId,
    /// Who voted there, as far as that node knew.
    pub(super) parent_voters: Option<Quorums>,
    /// The next epoch of its branch, and the index behind which that began.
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

/// Everything that is known.
#[derive(Debug, Default)]
pub(super) struct Facts {
    pub(super) nodes: BTreeMap<NodeId, NodeFacts>,
    pub(super) formations: BTreeMap<FormationId, Ledger>,
    /// What nodes had when they left an incarnation.
    pub(super) former: BTreeMap<(FormationId, NodeId), NodeFacts>,
    /// Whether there may be several lineages and branches.
    pub(super) may_split: bool,
    /// Which node a process is, by host and number of starts.
    processes: BTreeMap<(usize, u64), NodeId>,
    /// From when until when each node had no process that was to stay.
    absences: BTreeMap<NodeId, Vec<(Duration, Duration)>>,
    /// The time of what is being judged.
    pub(super) now: Duration,
}

impl Facts {
    /// The node that a sighting is of.
    pub(super) fn node(&self, obs: &Observation) -> Option<NodeId> {
        if let Seen::Opened(opened) = &obs.event {
            return Some(opened.node);
        }
        self.processes.get(&(obs.host, obs.starts)).copied()
    }

    /// Notes the time, and whose process has ended or leaves.
    pub(super) fn track_absences(&mut self, view: &View<'_>) {
        let before = std::mem::replace(&mut self.now, view.now);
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

    /// Notes that a node's process has ended.
    #[cfg(test)]
    pub(super) fn record_exit(&mut self, node: NodeId) {
        self.absences.entry(node).or_default().push((self.now, self.now));
    }

    /// Tells whether what was done to a node then may have been for a process of it that was gone.
    pub(super) fn may_be_gone(&self, node: NodeId, then: Duration) -> bool {
        let is_near = |(from, until): &(Duration, Duration)| {
            *from <= then && then.saturating_sub(*until) < DEATH_GRACE
        };
        self.absences.get(&node).is_some_and(|absences| absences.iter().any(is_near))
    }

    /// Of a node that takes part in an incarnation, its facts and those of the incarnation.
    pub(super) fn member(&self, node: NodeId) -> Option<(&NodeFacts, &Ledger)> {
        let facts = self.nodes.get(&node)?;
        let is_in = facts.formation.is_some() && !facts.is_switching;
        Some((facts, is_in.then(|| self.formations.get(&facts.formation)).flatten()?))
    }

    /// Takes a sighting in.
    pub(super) fn update(&mut self, node: NodeId, obs: &Observation) {
        let Observation { host, starts, event } = obs;
        if let Seen::Opened(_) = event {
            self.processes.insert((*host, *starts), node);
        }
        let facts = self.nodes.entry(node).or_insert_with(|| NodeFacts::new(*host));
        facts.host = *host;
        let before = facts.formation;
        if matches!(event, Seen::Cleared | Seen::StartedOver(..)) && facts.last().is_some() {
            self.former.insert((before, node), facts.clone());
        }
        facts.update(node, event);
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
            // A node tells of its new incarnation before it drops its log.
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

/// The later of two places, by index.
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
