//! When nodes of different incarnations meet, decides which side yields, and moves this node into
//! the other cluster.
//!
//! Keeps the state that the node brings along; `node/fleet/merge.rs` carries its keys over.
//! Invariants: a node with a leader yields only to an incarnation of higher rank, or to one that
//! never yields; a node returns to an incarnation that it has left only with a snapshot in which it
//! is not a member, because it has forgotten its votes there.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tokio::time::{Instant, timeout};

use super::formation::Candidate;
use super::probe::Report;
use super::reform;
use super::shared::Survival;
use crate::command::Action;
use crate::consensus::replica::wire::{Answer, Call};
use crate::consensus::requests::read_index;
use crate::ids::{Branch, FormationId, NodeId, Placement};
use crate::keyspace::Keyspace;

/// How many incarnations are looked at, and how many that this node has left are remembered.
const MET_MAX: usize = 16;
const LEFT_MAX: usize = 1024;
/// A node follows the successor of its incarnation once it has had no leader for so many times the
/// longest election.
const UNLED_ELECTIONS: u32 = 4;
/// How often another incarnation is probed.
const LOOK: Duration = Duration::from_millis(500);
/// For how long it must have served before a node yields to it. Gossip tells both sides of each other meanwhile.
const SHORT: Duration = Duration::from_secs(1);
/// The same where the node's own incarnation may be about to serve again, or to end.
const LONG: Duration = Duration::from_secs(5);
/// How long a leader may take to let a node return.
const RETURN_MAX: Duration = Duration::from_secs(2);

/// Where a branch began.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Fork {
    parent: Branch,
    /// A revision of the keyspace up to which both have the same history.
    revision: u64,
}

/// The state of an incarnation that this node has left for another cluster.
#[derive(Debug)]
pub(crate) struct Brought {
    pub(crate) formation: FormationId,
    pub(crate) applied: u64,
    /// The revision up to which the other cluster has had the same keys.
    pub(crate) since: u64,
    pub(crate) keyspace: Keyspace,
}

/// One side of a meeting.
#[derive(Clone, Copy, Debug)]
struct Side {
    formation: FormationId,
    is_pinned: bool,
}

/// For how long `other` must have served before a node of `own` yields to it. None: it does not.
fn patience(own: Side, is_led: bool, other: Side) -> Option<Duration> {
    let is_higher = other.is_pinned || other.formation.outranks(own.formation);
    if own.is_pinned || is_led && !is_higher {
        return None;
    }
    Some(if is_higher && !other.formation.succeeds(own.formation) { SHORT } else { LONG })
}

/// Another incarnation that living nodes are in.
#[derive(Debug)]
struct Met {
    since: Instant,
    looked: Option<Instant>,
    /// Since when it has had a leader while this node could yield to it.
    serves_since: Option<Instant>,
    address: std::net::SocketAddr,
    is_pinned: bool,
}

#[derive(Debug, Default)]
struct Inner {
    met: BTreeMap<FormationId, Met>,
    /// Since when this node has had no leader.
    unled: Option<Instant>,
    left: VecDeque<FormationId>,
    fork: Option<Fork>,
    brought: Option<Brought>,
}

/// Whom this node has met, and what it has left.
#[derive(Debug, Default)]
pub(crate) struct Splits(Mutex<Inner>);

impl Splits {
    pub(crate) fn has_left(&self, formation: FormationId) -> bool {
        self.0.lock().left.contains(&formation)
    }

    pub(super) fn last_left(&self) -> Vec<FormationId> {
        self.0.lock().left.iter().rev().take(MET_MAX).copied().collect()
    }

    /// Notes where the branch began that this node joins.
    pub(super) fn set_fork(&self, fork: Option<Fork>) {
        self.0.lock().fork = fork;
    }

    pub(super) fn note_left(&self, formation: FormationId) {
        let mut inner = self.0.lock();
        if inner.left.len() >= LEFT_MAX {
            inner.left.pop_front();
        }
        inner.left.push_back(formation);
    }

    pub(crate) fn fork(&self) -> Option<Fork> {
        self.0.lock().fork
    }

    /// Takes the state that this node has brought from another cluster.
    pub(crate) fn take_brought(&self) -> Option<Brought> {
        self.0.lock().brought.take()
    }

    fn unled_for(&self, is_led: bool) -> Duration {
        let mut inner = self.0.lock();
        if is_led {
            inner.unled = None;
            return Duration::ZERO;
        }
        inner.unled.get_or_insert_with(Instant::now).elapsed()
    }

    /// Notes which other incarnations there are. Gives those that are to be probed now.
    fn due(&self, seen: &BTreeMap<FormationId, Vec<&Candidate>>) -> Vec<FormationId> {
        let (mut inner, now) = (self.0.lock(), Instant::now());
        inner.met.retain(|formation, _| seen.contains_key(formation));
        let mut due = Vec::new();
        for (formation, first) in seen.iter().filter_map(|(it, all)| Some((*it, all.first()?))) {
            let address = first.placement.address;
            let fresh =
                Met { since: now, looked: None, serves_since: None, address, is_pinned: true };
            let met = inner.met.entry(formation).or_insert(fresh);
            if met.looked.is_none_or(|at| at.elapsed() >= LOOK) {
                met.looked = Some(now);
                due.push(formation);
            }
        }
        due
    }

    /// Notes what a probe has found. Gives for how long this node could have yielded to the
    /// incarnation.
    fn note(&self, formation: FormationId, report: Option<&Report>, may_yield: bool) -> Duration {
        let mut inner = self.0.lock();
        let Some(met) = inner.met.get_mut(&formation) else { return Duration::ZERO };
        met.is_pinned = report.map_or(met.is_pinned, |report| report.is_pinned);
        met.serves_since = may_yield.then(|| met.serves_since.unwrap_or_else(Instant::now));
        met.serves_since.map_or(Duration::ZERO, |since| since.elapsed())
    }
}

impl Survival {
    /// Tells whether this node's cluster never yields: a member has a data folder, or is of release 0.2.0.
    pub(crate) fn is_pinned(&self) -> bool {
        let (own, peers) = (self.replica.links.formation(), &self.replica.links.peers);
        let is_durable = |node: NodeId| peers.traits(node).is_some_and(|it| it.is_durable);
        let pins = |it: &Candidate| {
            it.formation == Some(own) && peers.traits(it.node).is_none_or(|it| it.is_durable)
        };
        self.replica.log.is_durable()
            || self.replica.voters().into_iter().any(is_durable)
            || self.living.lock().iter().any(pins)
    }

    /// Notes the beginning of a branch, if the step from this node's incarnation to `next` is one.
    pub(super) fn note_fork(&self, next: FormationId) {
        let parent = self.replica.links.formation().branch();
        if parent != next.branch() && self.replica.is_member() {
            let revision = self.replica.state.with(Keyspace::revision);
            self.splits.0.lock().fork = Some(Fork { parent, revision });
        }
    }

    /// Keeps the state for the cluster that this node goes to, whose branch began at `theirs`. The engine has stopped.
    pub(super) fn bring_along(&self, to: FormationId, theirs: Option<Fork>) {
        let (formation, applied) =
            (self.replica.links.formation(), self.replica.state.applied_index());
        let keyspace = self.replica.is_member().then(|| self.replica.state.with(Keyspace::fork));
        let mut inner = self.splits.0.lock();
        let since = match (std::mem::replace(&mut inner.fork, theirs), theirs) {
            (Some(own), _) if own.parent == to.branch() => own.revision,
            (_, Some(theirs)) if theirs.parent == formation.branch() => theirs.revision,
            (Some(own), Some(theirs)) if own.parent == theirs.parent => {
                own.revision.min(theirs.revision)
            }
            _ => 0,
        };
        if let Some(keyspace) = keyspace {
            inner.brought = Some(Brought { formation, applied, since, keyspace });
        }
    }

    /// Says for people which other clusters have stood beside this one for long.
    pub(crate) fn lasting_splits(&self) -> Vec<(FormationId, String)> {
        let (own, is_pinned) = (self.replica.links.formation(), self.is_pinned());
        let inner = self.splits.0.lock();
        let lasting = inner.met.iter().filter(|(_, met)| met.since.elapsed() > LONG * 2);
        let say = |(other, met): (&FormationId, &Met)| {
            let remedy = if is_pinned && met.is_pinned {
                "Neither yields, because each has a data folder or a node of release 0.2.0. Back one of them up, stop it, and start its nodes with empty data folders"
            } else {
                "One yields as soon as it reaches a leader of the other that is newer than release 0.2.0"
            };
            let at = met.address;
            (
                *other,
                format!(
                    "the fleet is split: this node is in cluster {own}, and the node at {at} in {other}. {remedy}"
                ),
            )
        };
        lasting.map(say).collect()
    }
}

/// Looks at the incarnations of others, and follows one or yields to it when that is due.
pub(crate) async fn meet(shared: &Survival, others: &[Candidate]) {
    let (own, is_formed) = (shared.replica.links.formation(), shared.replica.is_formed());
    let is_adrift = !is_formed && others.iter().all(|other| other.formation != Some(own));
    let is_other = |it: &FormationId| {
        if is_formed {
            *it != own && !own.succeeds(*it)
        } else {
            is_adrift && shared.splits.has_left(*it)
        }
    };
    let mut seen: BTreeMap<FormationId, Vec<&Candidate>> = BTreeMap::new();
    for other in others {
        let Some(formation) = other.formation.filter(is_other) else { continue };
        if seen.len() < MET_MAX || seen.contains_key(&formation) {
            seen.entry(formation).or_default().push(other);
        }
    }
    let unled = shared.splits.unled_for(!is_formed || shared.observers.is_led());
    let successor =
        seen.keys().filter(|it| it.succeeds(own) && !shared.splits.has_left(**it)).max();
    if let Some(next) = successor.filter(|_| is_formed && !unled.is_zero()) {
        if unled >= shared.replica.timing().election_max * UNLED_ELECTIONS {
            reform::follow(shared, *next).await;
        }
        return;
    }
    for formation in shared.splits.due(&seen) {
        let members = seen.get(&formation).map_or(&[][..], Vec::as_slice);
        if consider(shared, formation, members).await {
            return;
        }
    }
}

/// Probes another incarnation, and yields to it when that is due. Tells whether this node did.
async fn consider(shared: &Survival, formation: FormationId, members: &[&Candidate]) -> bool {
    let own = Side { formation: shared.replica.links.formation(), is_pinned: shared.is_pinned() };
    let found = leader_of(shared, formation, members).await;
    let wait = found.as_ref().and_then(|(.., report)| {
        let other = Side { formation, is_pinned: report.is_pinned };
        let wait = patience(own, shared.replica.is_member() && shared.observers.is_led(), other)?;
        // A node without a session has served no client.
        Some(if shared.is_current() { wait } else { SHORT })
    });
    let report = found.as_ref().map(|(.., report)| report);
    let served = shared.splits.note(formation, report, wait.is_some());
    let Some((leader, placement, report)) = found.filter(|_| wait.is_some_and(|it| served >= it))
    else {
        return false;
    };
    let peer = shared.replica.links.peer(leader, &placement);
    let call = Call::Return { node: shared.replica.node };
    let answer = shared.replica.links.call_in(formation, &peer, &call, RETURN_MAX).await;
    let Ok(Answer::ReadIndex { index, .. }) = answer else { return false };
    let Some(settings) = shared.requests.ask_settings([(leader, &placement)].into_iter()).await
    else {
        return false;
    };
    let before = own.formation;
    tracing::warn!(%before, %formation, leader = %placement.address, "met another cluster of this fleet; joining it");
    match shared.yield_to(before, formation, (index, settings, report.fork)).await {
        Ok(true) => {
            shared.observers.upstream.meet([(leader, placement)]);
            shared.begin_anew_as(Some(format!("cluster {before} has yielded to it")));
        }
        Ok(false) => {}
        Err(error) => tracing::error!(%error, "could not join the other cluster"),
    }
    true
}

/// Finds the leader of another incarnation, and gives its own report.
async fn leader_of(
    shared: &Survival,
    formation: FormationId,
    members: &[&Candidate],
) -> Option<(NodeId, Placement, Report)> {
    let at = usize::try_from(shared.replica.draw().checked_rem(members.len() as u64)?).ok()?;
    let member = members.get(at)?;
    let mut report = shared.probe((member.node, &member.placement), &[]).await?;
    let (leader, placement) = report.leader.clone()?;
    if leader != member.node {
        report = shared.probe((leader, &placement), &[]).await?;
    }
    let leads = report.leader.as_ref().is_some_and(|(id, _)| *id == leader);
    (leads && report.formation == Some(formation)).then_some((leader, placement, report))
}

/// Answers a node that wants to come in with an empty log. If it is a member still, this leader lets it go first.
pub(crate) async fn let_return(shared: &Survival, node: NodeId) -> Answer {
    let confirmed = read_index::answer(&shared.requests, shared.replica.node, None).await;
    let Answer::ReadIndex { index, at } = confirmed else { return confirmed };
    // The node asks again if this takes too long.
    let _late = timeout(LOOK, shared.replica.state.applied().wait_for(|applied| *applied >= index))
        .await
        .is_err();
    // Before the index: a snapshot that stands there has this membership or a later one.
    let (_, applied) = shared.replica.state.position();
    let sessions = shared.replica.state.sessions().borrow().clone();
    let session = sessions.iter().find(|(_, peer)| peer.node == node).map(|(id, _)| *id);
    let is_listed =
        applied.get_node(&node).is_some() || shared.replica.membership().get_node(&node).is_some();
    if session.is_none() && !is_listed && shared.replica.state.applied_index() >= index {
        return Answer::ReadIndex { index: shared.replica.state.applied_index(), at };
    }
    shared.voters.memory.note_leaver(node, session);
    if let Some(session) = session {
        // The node asks again.
        let _late = timeout(LOOK, shared.requests.propose(Action::Expire { session })).await;
    }
    Answer::Refused { reason: format!("node {node} is a member still") }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn of_two_clusters_that_serve_one_yields_unless_both_are_pinned() {
        let old = FormationId::founded(1_000, 1);
        let all =
            [old, old.next(1), old.next(2), old.branch_off(2, 1), FormationId::founded(9_000, 1)];
        let sides = all
            .into_iter()
            .flat_map(|formation| [false, true].map(|is_pinned| Side { formation, is_pinned }));
        for one in sides.clone() {
            for other in sides.clone().filter(|other| other.formation != one.formation) {
                let yields = |own, other| patience(own, true, other).is_some();
                let count = usize::from(yields(one, other)) + usize::from(yields(other, one));
                assert_eq!(count, usize::from(!(one.is_pinned && other.is_pinned)));
                assert_eq!(patience(one, false, other).is_none(), one.is_pinned);
            }
        }
    }
}
