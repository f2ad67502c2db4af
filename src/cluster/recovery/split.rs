//! Moves this node into another cluster of its fleet, when `decision` says so.
//!
//! Keeps the node's old state for `node/fleet/merge.rs`. A node has forgotten its votes in a
//! formation that it has left, so it returns only with a snapshot in which it is not a member.

use std::collections::VecDeque;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::{Instant, timeout};

use super::decision::View;
use super::formation::Candidate;
use super::reform;
use super::shared::Recovery;
use crate::base::ids::{Branch, FormationId, NodeId};
use crate::base::ordered::OrdMap;
use crate::base::time::timeouts;
use crate::data::command::Action;
use crate::data::keyspace::Keyspace;
use crate::raft::replica::history::History;
use crate::raft::replica::record::Record;
use crate::raft::replica::wire::{Answer, Call};
use crate::raft::requests::read_index;

/// Maximum numbers of former formations that this node reports and remembers.
const REPORTED_MAX: usize = 16;
const REMEMBERED_MAX: usize = 1024;
/// A node moves to its formation's successor after this many leaderless election timeouts.
const LEADERLESS_ELECTIONS: u32 = 4;
/// Delay before yielding to a higher-ranked cluster, so that gossip can reach both sides.
const YIELD_DELAY: Duration = Duration::from_secs(1);
/// Timeouts for a `Return` call, and for each of the leader's steps in it.
const RETURN_TIMEOUT: Duration = timeouts::CALL_TIMEOUT;
const STEP_TIMEOUT: Duration = Duration::from_millis(500);

/// The state of a former formation, to be merged into the current cluster.
#[derive(Debug)]
pub(crate) struct DivergedState {
    pub(crate) formation: FormationId,
    pub(crate) applied: u64,
    /// The last revision that both clusters share.
    pub(crate) since: u64,
    /// Whether the differences are only saved instead of merged.
    pub(crate) is_replaced: bool,
    pub(crate) keyspace: Keyspace,
    /// Keeps the journals of this state until the merge has ended.
    pub(crate) _guard: Arc<()>,
}

#[derive(Debug, Default)]
struct Inner {
    /// Other formations with live nodes: when each was first seen, and one node's address.
    rivals: OrdMap<FormationId, (Instant, SocketAddr)>,
    former: VecDeque<FormationId>,
    /// The branch last recorded by `learn_history`. A branch is a series of incarnations of the
    /// cluster (formations), each of which has every write that the previous one acknowledged.
    known_branch: Branch,
    diverged: Vec<DivergedState>,
    /// Cloned into each [`DivergedState`], so that its count shows the unfinished merges.
    guard: Arc<()>,
}

/// The rival formations that this node sees, and those that it has left.
#[derive(Debug, Default)]
pub(crate) struct Splits(Mutex<Inner>);

impl Splits {
    pub(crate) fn has_left(&self, formation: FormationId) -> bool {
        self.0.lock().former.contains(&formation)
    }

    pub(crate) fn last_left(&self) -> Vec<FormationId> {
        self.0.lock().former.iter().rev().take(REPORTED_MAX).copied().collect()
    }

    pub(crate) fn mark_left(&self, formation: FormationId) {
        let mut inner = self.0.lock();
        if inner.former.len() >= REMEMBERED_MAX {
            inner.former.pop_front();
        }
        inner.former.push_back(formation);
    }

    pub(super) fn knows_history_of(&self, formation: FormationId) -> bool {
        self.0.lock().known_branch == formation.branch()
    }

    /// Queues `keyspace`, the state that `copy` describes, for a merge into `winner`.
    pub(crate) fn queue_merge(&self, copy: &Record, keyspace: Keyspace, winner: &History) {
        let mut inner = self.0.lock();
        let since = copy.history.diverged_at(winner);
        let state = DivergedState {
            formation: copy.formation(),
            applied: copy.position.index,
            since: since.unwrap_or(0),
            is_replaced: since.is_none(),
            keyspace,
            _guard: Arc::clone(&inner.guard),
        };
        inner.diverged.push(state);
    }

    pub(crate) fn take_diverged(&self) -> Option<DivergedState> {
        self.0.lock().diverged.pop()
    }

    /// Returns `true` while a diverged state is queued, or was taken and is not dropped yet.
    pub(crate) fn is_merging(&self) -> bool {
        Arc::strong_count(&self.0.lock().guard) > 1
    }
}

impl Recovery {
    /// Returns `true` if this node's cluster refuses to yield to another by rank.
    ///
    /// That holds if a member has a data folder or runs release 0.2.0, unless the cluster is
    /// provisional (it began while a seed was silent). `decision` has the exceptions: a cluster
    /// that was replaced, and one that has only just begun. This is unrelated to
    /// `SessionRole::Pinned`, which makes one node keep its copy.
    pub(crate) fn is_pinned(&self) -> bool {
        let ours = self.replica.links.history();
        let peers = &self.replica.links.peers;
        let is_durable = |node: NodeId| peers.traits(node).is_some_and(|it| it.is_durable);
        let pins = |it: &Candidate| {
            it.formation == Some(ours.formation)
                && peers.traits(it.node).is_none_or(|it| it.is_durable)
        };
        let has_pin = self.replica.log.is_durable()
            || self.replica.voters().into_iter().any(is_durable)
            || self.living.lock().iter().any(pins);
        has_pin && self.replica.has_entries() && !ours.is_provisional()
    }

    /// Records the ancestry of the formation that this node has entered.
    pub(crate) fn learn_history(&self, history: &History) {
        self.replica.links.set_history(history);
        self.splits.0.lock().known_branch = history.formation.branch();
        self.replica.state.record(|recorder| self.replica.state.record_position(recorder));
    }

    /// Describes each other cluster that has coexisted with this one for a long time.
    pub(crate) fn lasting_splits(&self) -> Vec<(FormationId, String)> {
        let ours = self.replica.links.formation();
        let remedy = if self.is_pinned() {
            "Neither yields if each has a data folder or a node of release 0.2.0. Back one of them up, stop it, and start its nodes with empty data folders"
        } else {
            "One yields as soon as it reaches a leader of the other that is newer than release 0.2.0"
        };
        let inner = self.splits.0.lock();
        let lasting = inner
            .rivals
            .iter()
            .filter(|(_, (since, _))| since.elapsed() > timeouts::SILENCE_TIMEOUT * 2);
        let describe = |(other, (_, at)): (&FormationId, &(Instant, SocketAddr))| {
            let text = format!(
                "the fleet is split: this node is in cluster {ours}, and the node at {at} in {other}. {remedy}"
            );
            (*other, text)
        };
        lasting.map(describe).collect()
    }
}

/// Records the formations of `others`, and follows a successor of this node's formation. Needs no
/// probe, so it also works with release 0.2.0.
pub(crate) async fn track_rivals(shared: &Recovery, others: &[Candidate]) {
    let ours = shared.replica.links.formation();
    let is_formed = shared.replica.has_entries();
    let seen = others.iter().filter_map(|it| Some((it.formation?, it.placement.address)));
    let seen = seen.filter(|(it, _)| is_formed && *it != ours && !ours.succeeds(*it));
    let successor = {
        let Inner { rivals, former, .. } = &mut *shared.splits.0.lock();
        let since = |it| rivals.get(&it).map_or_else(Instant::now, |(since, _)| *since);
        *rivals = seen.map(|(it, address)| (it, (since(it), address))).collect();
        rivals.keys().copied().filter(|it| it.succeeds(ours) && !former.contains(it)).max()
    };
    let leaderless = shared.census.leaderless_for(shared.has_leader());
    if let Some(next) = successor
        && leaderless >= shared.replica.timing().election_max * LEADERLESS_ELECTIONS
    {
        reform::follow(shared, next, others).await;
    }
}

/// Yields to `cluster` if the verdict has been stable for long enough.
pub(super) async fn join(shared: &Recovery, view: &View, cluster: &History, age: Duration) {
    let replica = &shared.replica;
    let ours = view.local.report.history();
    let formation = cluster.formation;
    // An empty node joins through `formation::step` instead.
    if formation == ours.formation || !replica.has_entries() && !shared.splits.has_left(formation) {
        return;
    }
    let is_obsolete = replica.log.is_durable() && replica.has_entries() && cluster.replaces(&ours);
    // A formation that still has a leader has not ended by itself.
    if is_obsolete
        && !shared.store.permit().is_attached()
        && (shared.has_leader() || reform::needs_operator(shared, formation))
    {
        return reform::stop(shared, formation).await;
    }
    // A node without a session has served no client.
    let yields_soon = cluster.outranks(&ours) || shared.has_leader() || !shared.is_current();
    if age < if yields_soon { YIELD_DELAY } else { timeouts::SILENCE_TIMEOUT } {
        return;
    }
    let members = view.others.iter().filter(|it| it.report.formation == Some(formation));
    let mut leaders =
        members.filter_map(|it| it.report.leader.clone().filter(|(id, _)| *id == it.node));
    let Some((leader, placement)) = leaders.next() else { return };
    // Yielding erases this node's votes, so the other leader must first confirm that this node is
    // not among its members.
    let peer = replica.links.peer(leader, &placement);
    let call = Call::Return { node: replica.node };
    let answer = replica.links.call_in(formation, &peer, &call, RETURN_TIMEOUT).await;
    let Ok(Answer::ReadIndex { index, .. }) = answer else { return };
    let Some((settings, _)) =
        shared.requests.ask_settings([(leader, &placement)].into_iter()).await
    else {
        return;
    };
    let before = ours.formation;
    tracing::warn!(%before, %formation, leader = %placement.address, "met another cluster of this fleet; joining it");
    let members = vec![(leader, placement.clone())];
    match shared.yield_to(before, cluster, members, (index, settings)).await {
        Ok(true) => {
            if ours.diverged_at(cluster).is_some() {
                let former = shared.census.former_state.lock().clone();
                shared.store.notes.lock().merging =
                    former.map(|it| (it.formation(), it.position.index));
            }
            shared.observers.upstream.add_known([(leader, placement)]);
            shared.reset_recovery(Some(format!("cluster {before} has yielded to it")));
        }
        Ok(false) => {}
        Err(error) => tracing::error!(%error, "could not join the other cluster"),
    }
}

/// Admits a node with an empty log. If it is still a member, starts removing it and refuses.
///
/// The node may have voted or acknowledged entries here before it erased its log. If it still
/// counted as a voter, it could help elect a leader that lacks committed entries. The answer is an
/// index at which it is no member, and it ignores Raft until it has a snapshot that new.
pub(crate) async fn answer_return(shared: &Recovery, node: NodeId) -> Answer {
    let confirmed = read_index::answer(&shared.requests, shared.replica.node, None).await;
    let Answer::ReadIndex { index, at } = confirmed else { return confirmed };
    // The node asks again if this takes too long.
    let _late =
        timeout(STEP_TIMEOUT, shared.replica.state.applied().wait_for(|applied| *applied >= index))
            .await
            .is_err();
    // Read the membership before the index, so a snapshot at that index has no older one.
    let (_, applied) = shared.replica.state.position();
    let sessions = shared.replica.state.sessions().borrow().clone();
    let session = sessions.iter().find(|(_, peer)| peer.node == node).map(|(id, _)| *id);
    let is_listed =
        applied.get_node(&node).is_some() || shared.replica.membership().get_node(&node).is_some();
    if session.is_none() && !is_listed && shared.replica.state.applied_index() >= index {
        return Answer::ReadIndex { index: shared.replica.state.applied_index(), at };
    }
    shared.voters.tracker.record_leaver(node, session);
    if let Some(session) = session {
        // The node retries after the refusal below.
        let _late =
            timeout(STEP_TIMEOUT, shared.requests.propose(Action::Expire { session })).await;
    }
    Answer::Refused { reason: format!("node {node} is a member still") }
}
