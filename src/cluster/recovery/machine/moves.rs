//! Decides when this node gives up its Raft log and joins another cluster: the successor of its own
//! after a recovery, or the winner when two clusters meet after a split.
//!
//! Each unbroken Raft history is a *formation*. A node has forgotten its votes in a formation that
//! it has left, so it returns only with a snapshot in which it is not a member. Invariant: an
//! established node with a data folder sets that folder aside only for a successor that has all of
//! its acknowledged writes.
//!
//! When two clusters with a leader meet, one *yields*: its nodes drop their logs, and join the
//! other without a restart. `prevails` in `decision` says which.

use std::collections::VecDeque;
use std::net::SocketAddr;
use std::time::Duration;

use quorate_base::ids::{Branch, FormationId, NodeId, Placement};
use quorate_base::ordered::OrdMap;
use quorate_base::time::timeouts;
use quorate_raft::replica::history::History;
use quorate_raft::replica::record::Record;
use tokio::time::Instant;

use super::change::{Change, Move};
use super::decision::{Verdict, View};
use super::destination::Destination;
use super::facts::{Candidate, Facts};
use super::{Action, EventContext, Machine, acquisition};

/// Maximum numbers of former formations that this node reports and remembers.
const REPORTED_MAX: usize = 16;
const REMEMBERED_MAX: usize = 1024;
/// A node moves to its formation's successor after this many leaderless election timeouts.
const LEADERLESS_ELECTIONS: u32 = 4;
/// Delay before yielding to a higher-ranked cluster, so that gossip can reach both sides.
const YIELD_DELAY: Duration = Duration::from_secs(1);
/// Epochs that an operator's recovery skips if machines store copies. This outranks a missing
/// machine that has restarted alone, advancing its epoch each time. It also shows the recovery to a
/// data folder.
const SKIPPED_EPOCHS: u64 = 1_000;

#[derive(Debug, Default)]
pub(super) struct Moves {
    /// Other formations with live nodes: when each was first seen, and one node's address.
    rivals: OrdMap<FormationId, (Instant, SocketAddr)>,
    left: VecDeque<FormationId>,
    /// The branch whose ancestry this node knows. A branch is a series of formations, each of which
    /// has every write that the previous one acknowledged.
    known_branch: Branch,
    /// The state that this node had when it last left a formation.
    former_state: Option<Record>,
    /// The formation for which this node has left `former_state`.
    destination: Destination,
}

impl Machine {
    pub(crate) fn has_left(&self, formation: FormationId) -> bool {
        self.moves.left.contains(&formation)
    }

    pub(crate) fn last_left(&self) -> Vec<FormationId> {
        self.moves.left.iter().rev().take(REPORTED_MAX).copied().collect()
    }

    pub(super) fn mark_left(&mut self, formation: FormationId) {
        if self.moves.left.len() >= REMEMBERED_MAX {
            self.moves.left.pop_front();
        }
        self.moves.left.push_back(formation);
    }

    pub(crate) fn knows_history_of(&self, formation: FormationId) -> bool {
        self.moves.known_branch == formation.branch()
    }

    pub(super) const fn learn_history(&mut self, history: &History) {
        self.moves.known_branch = history.formation.branch();
    }

    /// Records that this node is dropping its log of `before`. `state` stays in its memory.
    pub(super) fn leave(&mut self, before: FormationId, state: Option<Record>, to: Destination) {
        self.moves.destination = to;
        self.moves.destination.add_members(&self.living);
        self.moves.former_state = state.or(self.moves.former_state.take());
        self.mark_left(before);
    }

    /// Records that this node, which has no log, enters `destination`.
    pub(super) fn set_destination(&mut self, destination: Destination) {
        self.moves.destination = destination;
    }

    pub(crate) const fn former_state(&self) -> Option<&Record> {
        self.moves.former_state.as_ref()
    }

    pub(super) fn forget_former_state(&mut self) {
        self.moves.former_state = None;
    }

    /// Returns where this node is going, if it has dropped its log and still has that state.
    pub(crate) fn destination(&self, facts: &Facts) -> Option<&Destination> {
        let is_moving = facts.awaits_snapshot && self.moves.former_state.is_some();
        is_moving.then_some(&self.moves.destination)
    }

    /// Adds those of `others` that are in this node's destination to it.
    pub(super) fn meet_members(&mut self, facts: &Facts, others: &[Candidate]) {
        if self.destination(facts).is_some() {
            self.moves.destination.add_members(others);
        }
    }

    /// Returns the known members of both formations while this node is moving, or else nothing.
    pub(crate) fn members_of_move(&self, facts: &Facts) -> Vec<(NodeId, Placement)> {
        let Some(destination) = self.destination(facts) else { return Vec::new() };
        let former = self.former_state().into_iter().flat_map(|it| &it.position.holders);
        destination.members.iter().chain(former).cloned().collect()
    }

    /// Describes this node's former state, if no live node is in the cluster that it moved to.
    ///
    /// The awaited snapshot may then never come. Reporting the old state lets the fleet continue
    /// from it, once the members of that cluster are proven dead.
    pub(super) fn former_record(&self, facts: &Facts) -> Option<&Record> {
        let is_stranded = self.living.iter().all(|it| it.formation != Some(facts.formation()));
        self.former_state().filter(|_| facts.awaits_snapshot && is_stranded)
    }

    /// Returns whether this node has dropped its log, and still has that state in memory, or is
    /// a light node whose state may still exist.
    pub(crate) fn has_left_state(&self, facts: &Facts) -> bool {
        let is_unsure = facts.is_light && self.verdict() != Some(&Verdict::Bootstrap);
        is_unsure || self.destination(facts).is_some()
    }

    /// Returns `true` unless `formation` is an older epoch or one that this node has left.
    pub(crate) fn may_enter(&self, facts: &Facts, formation: FormationId) -> bool {
        let current = facts.formation();
        formation == current || !current.succeeds(formation) && !self.has_left(formation)
    }

    /// Returns `true` if this node, which has no cluster, may join `formation`.
    ///
    /// It may join at once if all its `records` are of that formation or its predecessors. Any other
    /// record may stand for a newer state, so the node then waits for a verdict to join.
    pub(crate) fn may_join(
        &self,
        facts: &Facts,
        formation: FormationId,
        records: &[Record],
    ) -> bool {
        let is_covered =
            |it: &Record| it.formation() == formation || formation.succeeds(it.formation());
        let former = self.former_record(facts);
        // A verdict from before this node left its formation may have overlooked that state.
        let is_informed = former.is_none() || self.slow_path.saw_former_state;
        let verdict = self.verdict().filter(|_| is_informed);
        matches!(verdict, Some(Verdict::Join(it)) if it.formation == formation)
            || records.iter().chain(former).all(is_covered)
    }

    /// Records what gossip shows.
    pub(super) fn see(&mut self, now: Instant, facts: &Facts, others: &[Candidate]) {
        self.living = others.into();
        let ours = facts.formation();
        let seen = others.iter().filter_map(|it| Some((it.formation?, it.placement.address)));
        let seen = seen.filter(|(it, _)| facts.has_entries && *it != ours && !ours.succeeds(*it));
        let since = |it| self.moves.rivals.get(&it).map_or(now, |(since, _)| *since);
        self.moves.rivals = seen.map(|(it, address)| (it, (since(it), address))).collect();
        self.slow_path.leaderless_for(now, facts.has_leader());
    }

    /// Returns a successor in gossip that this node should follow. Needs no probe.
    pub(crate) fn successor(&self, now: Instant, facts: &Facts) -> Option<FormationId> {
        let ours = facts.formation();
        let leaderless = self.slow_path.leaderless_at(now);
        let rivals = self.moves.rivals.keys().copied();
        let successor = rivals.filter(|it| it.succeeds(ours) && !self.has_left(*it)).max();
        successor.filter(|_| leaderless >= facts.election_max * LEADERLESS_ELECTIONS)
    }

    /// Returns each other cluster that has coexisted with this one for a long time, with an address.
    pub(crate) fn lasting_rivals(&self, now: Instant) -> Vec<(FormationId, SocketAddr)> {
        let has_lasted = |since| now.duration_since(since) > timeouts::SILENCE_TIMEOUT * 2;
        let lasting = self.moves.rivals.iter().filter(|(_, (since, _))| has_lasted(*since));
        lasting.map(|(formation, (_, address))| (*formation, *address)).collect()
    }

    /// Moves to the successor `next`. A durable node stops, or moves by [`Self::consider_yield`].
    pub(super) fn follow(
        &mut self,
        context: &mut EventContext<'_>,
        next: FormationId,
        members: &[Candidate],
    ) {
        let facts = context.facts;
        let before = facts.formation();
        if !next.follows(before) || self.has_left(next) {
            return;
        }
        // After an acquisition, a permit of the old tenure must not carry over.
        if next.epoch - before.epoch > acquisition::SKIPPED_EPOCHS {
            context.actions.push(Action::RevokePermit);
        }
        if !facts.is_durable {
            tracing::warn!(%before, %next, "the cluster was formed anew; following it with its state in place of this node's");
            self.change(context, Change::Follow(Destination::new(next, members)));
        } else if facts.has_entries && self.needs_operator(facts, next) {
            // An empty folder has nothing to discard. Its node joins through `formation::step`.
            self.stop_as_obsolete(context, next);
        }
    }

    /// Asks to yield to `cluster` if that has been the verdict for long enough.
    pub(super) fn consider_yield(
        &mut self,
        context: &mut EventContext<'_>,
        view: &View,
        cluster: History,
        age: Duration,
    ) {
        let facts = context.facts;
        let ours = &view.local.report.history;
        let formation = cluster.formation;
        // An empty node joins through `formation::step` instead.
        if formation == ours.formation || !facts.has_entries && !self.has_left(formation) {
            return;
        }
        let is_obsolete = facts.is_durable && facts.has_entries && cluster.replaces(ours);
        // A formation that still has a leader has not ended by itself.
        if is_obsolete
            && !facts.store.is_attached
            && (facts.has_leader() || self.needs_operator(facts, formation))
        {
            return self.stop_as_obsolete(context, formation);
        }
        // A node without a session has served no client.
        let yields_soon = cluster.outranks(ours) || facts.has_leader() || !facts.is_current;
        if age < if yields_soon { YIELD_DELAY } else { timeouts::SILENCE_TIMEOUT } {
            return;
        }
        let members = view.others.iter().filter(|it| it.report.formation == Some(formation));
        let mut leaders =
            members.filter_map(|it| it.report.leader.clone().filter(|(id, _)| *id == it.node));
        // Yielding erases this node's votes, so the other leader must first confirm that this node
        // is not among its members.
        if let leader @ Some(_) = leaders.next() {
            let request =
                Move { from: ours.clone(), to: cluster, leader, index: 0, settings: None };
            context.actions.push(Action::AskAdmission(Box::new(request)));
        }
    }

    /// Yields to the cluster whose leader has admitted this node.
    ///
    /// A node that yields empties its log, and so forgets its votes. It may once have voted in the
    /// formation that it is joining. So it first has that formation's leader remove it and name a
    /// log index, and it answers no Raft message until it has a snapshot from that index or later.
    /// `destination.rs` covers the time until that snapshot arrives.
    ///
    /// A session's id is a log index, so the same id can belong to another node in the new
    /// formation. A node therefore sends no write and reports no death until the snapshot shows
    /// which sessions exist there. A leave that names another node's session does not end that
    /// session.
    pub(super) fn on_admitted(
        &mut self,
        context: &mut EventContext<'_>,
        admitted: Option<Box<Move>>,
    ) {
        self.slow_path.rest(context.now, Duration::ZERO);
        let Some(admitted) = admitted else { return };
        if let Some((_, leader)) = &admitted.leader {
            tracing::warn!(before = %admitted.from.formation, formation = %admitted.to.formation, leader = %leader.address, "met another cluster of this fleet; joining it");
        }
        self.change(context, Change::Yield(admitted));
    }

    /// Returns how many epochs an operator's recovery skips.
    pub(crate) const fn skipped_epochs(&self, facts: &Facts) -> u64 {
        // Far fewer than an acquisition skips, or this side could pass for a later tenure of the
        // store.
        if facts.store.address.is_some() {
            return SKIPPED_EPOCHS / 100;
        }
        if self.discovery.keeps_journals { SKIPPED_EPOCHS } else { 0 }
    }

    /// Returns `true` if an operator must decide what happens to this node's data folder.
    ///
    /// Otherwise in-memory voters have died, and `next` has continued with every acknowledged write.
    ///
    /// A node with a data folder that yields keeps its old files under names that begin with
    /// `yielded-`. If its cluster was replaced, the node stops instead, so that an operator decides
    /// about the data. There are two exceptions, in which it sets its files aside and follows: a
    /// store's lease has decided, or survivors have continued by themselves in a fleet with
    /// journals from feature level 4 on. The node tells such survivors from `quorate recover` by a
    /// mark in the formation's id, and by the 1,000 epochs that the command skips.
    fn needs_operator(&self, facts: &Facts, next: FormationId) -> bool {
        // With a store, its lease has decided, and the files are set aside.
        if facts.store.is_attached {
            return false;
        }
        let before = facts.formation();
        // A larger gap may hide a recovery, even one from an older epoch than this node's.
        // Without journals no gap is allowed, because survivors may have lost the last writes.
        let gap_max = self.skipped_epochs(facts) / 10;
        let is_close = next.succeeds(before) && next.epoch - before.epoch <= gap_max;
        !is_close || next.is_recovered() || !facts.marks_recoveries
    }

    /// Stops a node whose data folder `next` has made obsolete.
    fn stop_as_obsolete(&mut self, context: &mut EventContext<'_>, next: FormationId) {
        let before = context.facts.formation();
        let reason = format!(
            "the cluster went on without this node as {next}; the data here are of {before}: move the data folder away to join anew"
        );
        self.change(context, Change::Fail(reason));
    }
}

impl Facts {
    /// Returns `true` if this node follows a node that announces `formation`.
    pub(crate) fn accepts_announcement(&self, formation: FormationId) -> bool {
        let is_promised = self.promised.is_some_and(|(_, next)| next == formation);
        // Another branch may lack this node's writes, so those must be merged instead.
        let is_successor = formation.succeeds(self.formation()) && !self.is_led;
        formation.follows(self.formation()) && (is_promised || is_successor)
    }
}
