//! Tells a starting node which role to take, so that a large cluster does not make every node a
//! replica.
//!
//! The node asks any other whether to join gossip and get a copy of the state, to work without a
//! copy through a replica (its *gateway*), or to wait. This file has both sides of the call;
//! `node/fleet/lookup.rs` chooses whom to ask. Invariant: a node that may be needed to find the
//! newest state is never kept out of gossip.
//!
//! A fleet with a leader admits nodes to gossip only while it is small, which by default means up
//! to eight nodes. A fleet without a leader admits as many. It also admits one node of each machine
//! that may have a copy, and any node that knows of a later log entry. If no node answers at all,
//! the seed machines and the machines with a copy begin to gossip, in the order of their addresses.
//!
//! A light node that has lost its leader asks in the same way, and may find another cluster than
//! its own. When it moves there depends on how the two *formations* (unbroken Raft histories) are
//! related:
//!
//! | the other formation | the node moves |
//! |---|---|
//! | replaces its own, or a node of its own has entered it | at once |
//! | is another branch of its history, or has a higher rank | after 5 s |
//! | has a lower rank, and is not provisional | after 20 s, but only if the node cannot take a copy; with `lost_majority=continue`, a shorter `lost_majority_after` applies, down to 5 s |
//!
//! Two clusters still meet if the seeds are light nodes, because replicas keep dialling the seeds,
//! and a light seed names its replicas.
//!
//! # When all replicas die
//!
//! A light node records the position of the log and the nodes that hold it, as an observer does.
//! Once it is admitted to gossip, it can prove deaths, offer the journals on its machine, and
//! continue from one of them. `recovery` decides which copy is the newest. A fleet counts as
//! running while a light node runs. `docs/reference/guarantees.md` lists the outcomes.

use std::time::Duration;

use quorate_base::ids::{FormationId, NodeId, Placement};
use quorate_base::time::timeouts;
use quorate_disk::locks::Evidence;
use quorate_raft::replica::copy::CopyMode;
use quorate_raft::replica::history::History;
use quorate_raft::replica::record::{Kind, Record, newest};
use quorate_raft::replica::wire::{Advice, Directions, Lookup};
use tokio::time::Instant;

use super::roles;
use super::shared::Light;
use crate::recovery::machine::decision::Wait;
use crate::recovery::machine::report::is_same_machine;

/// How long an admitted node counts before gossip shows it.
const ADMISSION_TTL: Duration = timeouts::MEETING_TIME.saturating_mul(2);
const ADMISSIONS_MAX: usize = 256;
const REFERRALS_MAX: usize = 16;
/// How long a light node without a leader waits before it enters a cluster of lower rank. It
/// applies only to nodes that cannot join gossip.
/// With `lost_majority=continue`, `lost_majority_after` may shorten it.
const YIELD_DELAY_LONG: Duration = timeouts::SILENCE_TIMEOUT.saturating_mul(4);

impl Light {
    /// Returns `true` if this node may be light, and has neither joined nor promised anything.
    pub(crate) fn is_new(&self) -> bool {
        let replica = &self.replica;
        !replica.copy.is_needed()
            && !replica.links.formation().is_some()
            && replica.state.awaited_snapshot().is_none()
            && replica.log.vote().is_none_or(|vote| vote.leader_id.term == 0)
            && self.recovery.machine().is_unbound()
            && self.recovery.machine().wait() != Some(&Wait::Acquire)
    }

    /// Returns the records of earlier states on this node and its machine.
    fn records(&self) -> Vec<Record> {
        let mut records = self.recovery.machine_records();
        records.extend(self.replica.light_trace().into_iter().chain(self.recovery.log_record()));
        records
    }

    /// Describes this node to the one that it asks.
    pub(crate) fn lookup(&self) -> Lookup {
        let replica = &self.replica;
        let records = self.records();
        let top = newest(&records);
        let is_here = |(node, placement): &(NodeId, Placement)| {
            is_same_machine(placement, &replica.placement)
                || replica.links.host.evidence(*node) != Evidence::Unknown
        };
        Lookup {
            node: replica.node,
            placement: replica.placement.clone(),
            index: top.map_or(0, |it| it.position.index.max(1)),
            may_have_copy: records.iter().any(|it| it.kind != Kind::Trace)
                || top.is_some_and(|it| it.position.holders.iter().any(is_here)),
            can_follow: self.copy_obstacle().is_none(),
        }
    }

    /// Tells the asking node whether to join gossip, attach to a gateway, or wait.
    pub(crate) fn answer_lookup(&self, lookup: Lookup) -> Directions {
        let replica = &self.replica;
        let recovery = &self.recovery;
        let has_leader =
            replica.light_leader().is_some() || recovery.has_leader() && recovery.is_current();
        let is_following = replica.state.is_following();
        let gateways = replica
            .state
            .roster
            .replicas
            .borrow()
            .values()
            .take(REFERRALS_MAX)
            .map(|it| (it.node, it.placement.clone()))
            .collect();
        let advice = if is_following && lookup.can_follow && self.admit(lookup, has_leader) {
            Advice::Follow
        } else if has_leader {
            Advice::Attach
        } else if is_following {
            Advice::Wait
        } else {
            Advice::None
        };
        let demand = replica.with_mirror(|it| it.figures.as_ref().map(|figures| figures.demand));
        let left = recovery.machine().last_left();
        Directions {
            advice,
            is_following,
            knows_state: has_leader || !self.records().is_empty(),
            cluster: has_leader.then(|| (replica.links.history(), replica.state.level())),
            left,
            gateways,
            demand: demand.unwrap_or_else(|| Some(self.requests.demand())).unwrap_or_default(),
        }
    }

    /// Returns `true` if the node should join gossip, and counts it in.
    ///
    /// With a leader, nodes are admitted only while the fleet is small. Without one, so is a node
    /// that the recovery may need, because only gossiping nodes are probed for copies. Recent
    /// admissions count too, or nodes that start together would all get in before gossip shows any
    /// of them.
    fn admit(&self, lookup: Lookup, has_leader: bool) -> bool {
        let replica = &self.replica;
        let recovery = &self.recovery;
        let living = recovery.living();
        let is_living =
            |node: NodeId| node == replica.node || living.iter().any(|it| it.node == node);
        let mut admitted = self.admitted.lock();
        admitted.retain(|node, (_, at)| {
            !is_living(*node) && at.elapsed() < replica.stretched(ADMISSION_TTL)
        });
        if is_living(lookup.node) || admitted.contains_key(&lookup.node) {
            return true;
        }
        let count = (living.len() + 1).max(if has_leader { replica.state.roster.len() } else { 0 });
        let has_room = count + admitted.len() < replica.local.policy.copy.small_fleet();
        let is_needed = || {
            let records = self.records();
            let members = self.requests.members();
            let holders = newest(&records).into_iter().flat_map(|it| &it.position.holders);
            // A recovery may wait for the machine of any replica, not only those of the voters.
            let mut awaited = holders.map(|(_, it)| it).chain(members.values());
            let is_there = |it: &Placement| is_same_machine(it, &lookup.placement);
            let present = living.iter().map(|it| &it.placement).chain([&replica.placement]);
            let is_covered =
                present.chain(admitted.values().map(|(it, _)| &it.placement)).any(is_there);
            let gossiped = recovery.machine().discovery.stored.values().copied().max();
            let indexes = records.iter().map(|it| it.position.index).chain(gossiped);
            let known = indexes.chain(admitted.values().map(|(it, _)| it.index)).max();
            // The node is needed if it is the first from a machine that may have a copy, knows of a
            // later entry, is a member, or if no node in gossip may vote.
            !is_covered && (lookup.may_have_copy || awaited.any(is_there))
                || lookup.index > known.unwrap_or(0)
                || members.contains_key(&lookup.node)
                || !living
                    .iter()
                    .map(|it| it.node)
                    .chain([replica.node])
                    .any(|it| replica.links.peers.may_vote(it))
                    && admitted.is_empty()
        };
        // If most voters live, they are only electing, and more gossip would slow them down.
        let voters = replica.voters();
        let is_electing = voters.iter().filter(|it| is_living(**it)).count() > voters.len() / 2
            && replica.state.roster.len() > living.len() + 1;
        let is_admitted =
            if has_leader { has_room } else { !is_electing && (has_room || is_needed()) };
        if is_admitted && admitted.len() < ADMISSIONS_MAX {
            admitted.insert(lookup.node, (lookup, Instant::now()));
        }
        is_admitted
    }

    /// Acts on the answer to this node's lookup. Returns the advice that it has taken.
    pub(crate) fn take_directions(&self, directions: &Directions) -> Advice {
        let replica = &self.replica;
        let ours = replica.light_trace().map(|it| it.history);
        let Some((theirs, _)) = &directions.cluster else {
            return self.follow_if_told(directions.advice);
        };
        if ours.is_none() {
            roles::check_memory(self, directions.demand);
            let can_follow = self.copy_obstacle().is_none();
            // A machine that knows another history lets the rule of the newest state decide.
            if can_follow
                && (directions.advice == Advice::Follow
                    || !self.is_covered_by(theirs) && self.lookup().may_have_copy)
            {
                return self.follow_if_told(Advice::Follow);
            }
            if theirs.is_provisional() && !self.is_covered_by(theirs) {
                return Advice::None;
            }
        } else if ours.as_ref().is_some_and(|ours| !self.may_move(ours, theirs, &directions.left)) {
            return Advice::None;
        }
        replica.with_mirror(|_| {
            if !replica.state.is_following() && !replica.links.is_formation(theirs.formation) {
                replica.links.set_formation(theirs.formation);
            }
            if replica.links.is_formation(theirs.formation) {
                replica.uplink.referrals.send_replace(
                    directions.gateways.iter().take(REFERRALS_MAX).cloned().collect(),
                );
            }
        });
        Advice::Attach
    }

    fn follow_if_told(&self, advice: Advice) -> Advice {
        if advice != Advice::Follow {
            return advice;
        }
        if self.replica.local.policy.copy == CopyMode::Never || self.is_leaving() {
            return Advice::Wait;
        }
        roles::follow(self);
        Advice::Follow
    }

    /// Returns `true` if all that this machine has recorded leads to `history`.
    pub(crate) fn is_covered_by(&self, history: &History) -> bool {
        let is_covered =
            |it: &Record| it.formation() == history.formation || history.replaces(&it.history);
        self.recovery.machine_records().iter().all(is_covered)
    }

    /// Returns `true` if a light node without a leader may attach to a cluster that has one.
    ///
    /// It moves at once to its own formation, to one that replaces it, or to one that a node of its
    /// formation has entered. Any other move waits, because its own cluster may recover. `left`
    /// lists the formations that the answering node has left.
    fn may_move(&self, ours: &History, theirs: &History, left: &[FormationId]) -> bool {
        if ours.replaces(theirs) {
            return false;
        }
        let waited = self.replica.leader_overdue();
        let long_delay = self.replica.local.policy.continue_after.unwrap_or(YIELD_DELAY_LONG);
        let is_related = ours.formation.lineage == theirs.formation.lineage;
        let has_moved = left.iter().any(|it| it.lineage == ours.formation.lineage);
        ours.formation == theirs.formation
            || theirs.replaces(ours)
            || left.contains(&ours.formation)
            || waited >= timeouts::SILENCE_TIMEOUT
                && (is_related || has_moved || theirs.outranks(ours))
            || waited >= long_delay.clamp(timeouts::SILENCE_TIMEOUT, YIELD_DELAY_LONG)
                && !theirs.is_provisional()
                && self.copy_obstacle().is_some()
    }
}
