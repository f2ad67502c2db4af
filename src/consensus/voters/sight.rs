//! Builds the view for `plan` from the engine's metrics, the sessions and the leader's clocks.
//!
//! Changes nothing. Invariant: a node that has never answered this leader counts as silent.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use openraft::async_runtime::watch::WatchReceiver;
use openraft::{Instant as _, RaftMetrics};
use tokio::time::Instant;

use super::memory::Inner;
use super::plan::{Decision, Standing, View, plan};
use super::shared::Voters;
use crate::consensus::replica::peers::REGION;
use crate::consensus::replica::raft::{LogId, Membership, Types};
use crate::consensus::replica::state::SessionPeers;
use crate::host::Evidence;
use crate::ids::{NodeId, Placement, SessionId};

/// The silence of a node that has never answered this leader is at least this.
const UNHEARD: Duration = Duration::from_millis(1_001);
/// How many entries a node may be behind to get a vote: few enough to be made up within a moment.
const NEAR_MAX: u64 = 256;
/// How long a learner may take until another is preferred.
const SLOW: Duration = Duration::from_secs(60);
/// A learner without a session for this long will open none.
const STRANGER: Duration = Duration::from_secs(10);

/// What the leader sees at one moment.
pub(super) struct Sight {
    pub(super) view: View,
    /// Where the membership stands that the view shows.
    pub(super) stands_at: Option<LogId>,
    sessions: SessionPeers,
}

impl Sight {
    /// Looks around; none when this node does not lead.
    pub(super) fn take(shared: &Voters) -> Option<Self> {
        if !shared.replica.is_leader() || shared.memory.is_resting() {
            return None;
        }
        let metrics = shared.replica.raft().metrics().borrow_watched().clone();
        let sessions = shared.replica.state.sessions().borrow().clone();
        let mut inner = shared.memory.lock();
        inner.start_clocks(&sessions);
        let view = view(&mut inner, shared, &metrics, &sessions)?;
        drop(inner);
        Some(Self { view, stands_at: *metrics.membership_config.log_id(), sessions })
    }

    /// Where a node is reached that has a session.
    pub(super) fn placement(&self, node: NodeId) -> Option<(NodeId, Placement)> {
        let peers = self.sessions.values().rev();
        peers.map(|peer| (peer.node, peer.placement.clone())).find(|(id, _)| *id == node)
    }
}

fn view(
    inner: &mut Inner,
    shared: &Voters,
    metrics: &RaftMetrics<Types>,
    sessions: &SessionPeers,
) -> Option<View> {
    let (replica, now) = (&shared.replica, Instant::now());
    let membership = metrics.membership_config.membership();
    let learners: BTreeSet<_> = membership.learner_ids().collect();
    let mut nodes = standings(membership, sessions);
    let term = inner.term.as_mut()?;
    let leading_for = now.duration_since(term.since);
    for (id, node) in &mut nodes {
        let heard = metrics.heartbeat.as_ref().and_then(|all| all.get(id)?.as_ref());
        let heard = heard.map(|heard| heard.elapsed());
        // A voter must answer as a voter; for any other node, the session is a sign of life too.
        let is_voter = membership.get_node(id).is_some() && !learners.contains(id);
        let renewed = node.session.filter(|_| !is_voter);
        let renewed = renewed.and_then(|session| shared.requests.session_clocks.heard(session));
        let answered = heard.into_iter().chain(renewed).min();
        node.silence = match answered {
            Some(ago) if ago < UNHEARD => ago,
            Some(ago) => ago.min(leading_for).max(UNHEARD),
            None => leading_for.max(UNHEARD),
        };
        let matched = metrics.replication.as_ref().and_then(|all| *all.get(id)?);
        let last = metrics.last_log_index.unwrap_or(0);
        node.is_near = matched.is_some_and(|id| last.saturating_sub(id.index()) <= NEAR_MAX);
        let lasts = |since: &mut BTreeMap<NodeId, Instant>, holds: bool, limit: Duration| {
            if !holds {
                since.remove(id);
                return false;
            }
            now.duration_since(*since.entry(*id).or_insert(now)) > limit
        };
        let is_learner = learners.contains(id);
        node.is_slow = lasts(&mut term.far, is_learner && !node.is_near, SLOW);
        let is_strange = is_learner && node.session.is_none();
        node.is_stranger = lasts(&mut term.strangers, is_strange, STRANGER);
        let seen = node.session.and_then(|session| term.sessions.get(&session));
        let settled_after = replica.voting().replace_after;
        node.is_settled = seen.is_some_and(|at| now.duration_since(*at) >= settled_after);
        let left = inner.leavers.get(id).filter(|(_, of)| node.session <= *of);
        node.leaving = left.map(|(since, _)| now.duration_since(*since));
        node.draining = inner.draining.get(id).map(|since| now.duration_since(*since));
        let place = membership.get_node(id).filter(|_| *id != replica.node);
        node.is_proven_dead = place.is_some_and(|place| {
            let is_silent = node.silence >= UNHEARD;
            shared.is_gone(*id) || is_silent && is_succeeded(*id, node.session, place, sessions)
        });
    }
    term.far.retain(|id, _| nodes.contains_key(id));
    term.strangers.retain(|id, _| nodes.contains_key(id));
    note_traits(shared, &mut nodes, membership);
    let mut view = View {
        leader: replica.node,
        configs: membership.get_joint_config().clone(),
        learners,
        neighbours: neighbours(shared, membership, &nodes),
        nodes,
        target: replica.voting().target,
        replace_after: replica.voting().replace_after,
    };
    view.count_drains_as_leaves();
    Some(with_limits(shared, view))
}

/// Adapts the number of voters, and the time after which one is replaced, to the available nodes.
fn with_limits(shared: &Voters, mut view: View) -> View {
    let replica = &shared.replica;
    if !view.candidates().is_empty() {
        view.replace_after = replica.voting().replace_by_spare_after(&replica.timing());
    }
    if replica.own.conduct.grows_to_five && view.target == 3 && machines(shared, &view) >= 5 {
        view.target = 5;
    }
    view
}

/// Notes who is far away, and who must not vote.
fn note_traits(shared: &Voters, nodes: &mut BTreeMap<NodeId, Standing>, membership: &Membership) {
    let peers = &shared.replica.links.peers;
    // A node that has just joined has measured nothing yet.
    let distance = |id: &NodeId, node: &Standing| {
        let told = peers.traits(*id).filter(|_| node.is_settled && node.silence < UNHEARD);
        told.map(|traits| traits.distance)
    };
    let least = nodes.iter().filter_map(|(id, node)| distance(id, node)).min().unwrap_or_default();
    let is_single = shared.replica.own.conduct.is_fleet && membership.voter_ids().count() == 1;
    for (id, node) in nodes {
        node.is_unproven = is_single
            && !node.is_settled
            && *id != shared.replica.node
            && shared.replica.links.host.evidence(*id) == Evidence::Unknown;
        node.is_far = peers.is_far(*id);
        node.is_outlying = distance(id, node).map_or(node.is_far, |own| own > least + REGION);
        if !peers.may_vote(*id) {
            node.is_slow = true;
            if membership.voter_ids().any(|voter| voter == *id) {
                node.leaving = node.leaving.or(Some(Duration::ZERO));
            }
        }
    }
}

/// How many machines of the leader's region have a node that could vote.
fn machines(shared: &Voters, view: &View) -> usize {
    let may = |(id, node): &(&NodeId, &Standing)| {
        let stays = node.session.is_some() && node.leaving.is_none();
        stays && !node.is_far && shared.replica.links.peers.may_vote(**id)
    };
    let hosts = view.nodes.iter().filter(may).map(|(_, node)| (&node.zone, &node.host));
    hosts.collect::<BTreeSet<_>>().len()
}

/// See [`View::neighbours`]. The wait gives a restarted process the time to take the vote, and a calm cluster reads no file.
fn neighbours(
    shared: &Voters,
    membership: &Membership,
    nodes: &BTreeMap<NodeId, Standing>,
) -> BTreeSet<NodeId> {
    let is_overdue = |id: NodeId| {
        id != shared.replica.node
            && nodes
                .get(&id)
                .is_some_and(|node| node.silence > shared.replica.voting().replace_after)
    };
    if shared.replica.log.is_durable() || !membership.voter_ids().any(is_overdue) {
        return BTreeSet::new();
    }
    let is_here =
        |id: &NodeId| *id == shared.replica.node || shared.replica.links.host.is_in_memory(*id);
    membership.voter_ids().filter(is_here).collect()
}

/// Every node in the group or with a session, and where it is.
fn standings(membership: &Membership, sessions: &SessionPeers) -> BTreeMap<NodeId, Standing> {
    let mut nodes: BTreeMap<NodeId, Standing> = BTreeMap::new();
    for (node, placement) in membership.nodes() {
        nodes.insert(*node, standing(placement));
    }
    // The youngest session of a node comes last; it tells where the node is.
    for (session, peer) in sessions {
        let standing = nodes.entry(peer.node).or_insert_with(|| standing(&peer.placement));
        standing.session = Some(*session);
        let known = membership.get_node(&peer.node);
        standing.is_moved = known.is_some_and(|known| known.address != peer.placement.address);
    }
    nodes
}

fn standing(placement: &Placement) -> Standing {
    let (host, zone) = (placement.host.clone(), placement.zone.clone());
    Standing { host, zone, ..Standing::default() }
}

/// Tells whether another process has the address of this one, which is proof that this one has ended.
fn is_succeeded(
    node: NodeId,
    session: Option<SessionId>,
    placement: &Placement,
    sessions: &SessionPeers,
) -> bool {
    sessions.iter().any(|(other, peer)| {
        peer.node != node && Some(*other) > session && peer.placement.address == placement.address
    })
}

impl Voters {
    /// What this leader would do now; none when this node does not lead.
    pub(super) fn plan(&self) -> Option<Decision> {
        Sight::take(self).map(|sight| plan(&sight.view))
    }
}
