//! Gathers what the leader knows about each node, from Raft metrics, sessions and its own timers,
//! as the input for choosing the voters.
//!
//! Invariant: a voter that has never replied to this leader counts as silent.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::time::Duration;

use openraft::async_runtime::watch::WatchReceiver;
use openraft::{Instant as _, RaftMetrics};
use quorate_base::ids::{NodeId, Placement, SessionId};
use quorate_base::ordered::OrdMap;
use quorate_base::time::timeouts;
use quorate_disk::locks::Evidence;
use quorate_raft::replica::peers::REGION_RTT_MAX;
use quorate_raft::replica::raft::{LogId, Membership, Types};
use quorate_raft::replica::roster::SessionPeers;
use tokio::time::Instant;

use super::machines::Machines;
use super::plan::{Decision, NodeView, View, plan};
use super::shared::Voters;
use super::tracker::Inner;

/// The shortest silence that the planner treats as unresponsive.
const SILENCE_THRESHOLD: Duration = Duration::from_millis(1_001);
/// Maximum lag, in entries, at which a learner may be promoted.
const PROMOTION_LAG_MAX: u64 = 256;
/// A learner without a session for this long is considered abandoned.
const SESSIONLESS_TIMEOUT: Duration = timeouts::SILENCE_TIMEOUT.saturating_mul(2);
/// How long a node's session may precede its gossip.
const GOSSIP_TIME: Duration = timeouts::UPKEEP_INTERVAL;
/// How long a second voter waits for DNS to list it, where DNS lists the first.
const LISTING_TIMEOUT: Duration = Duration::from_secs(600);

/// The leader's view of the cluster at one instant.
pub(super) struct Observation {
    pub(super) view: View,
    pub(super) membership_log_id: Option<LogId>,
    sessions: SessionPeers,
}

impl Observation {
    /// Returns `None` if this node is not the leader or the manager is paused.
    pub(super) fn capture(shared: &Voters) -> Option<Self> {
        if !shared.replica.is_leader() || shared.tracker.is_paused() {
            return None;
        }
        let metrics = shared.replica.raft().metrics().borrow_watched().clone();
        let sessions = shared.replica.state.replicas().borrow().clone();
        let mut inner = shared.tracker.lock();
        inner.update_timers(&sessions);
        let mut view = build_view(&mut inner, shared, &metrics, &sessions)?;
        drop(inner);
        if shared.stops_into_store()
            && let Some(leader) = view.nodes.get_mut(&shared.replica.node)
        {
            leader.leaving = None;
        }
        Some(Self { view, membership_log_id: *metrics.membership_config.log_id(), sessions })
    }

    /// Returns the placement from the newest session of `node`.
    pub(super) fn placement(&self, node: NodeId) -> Option<(NodeId, Placement)> {
        let peers = self.sessions.values().rev();
        peers.map(|peer| (peer.node, peer.placement.clone())).find(|(id, _)| *id == node)
    }
}

fn build_view(
    inner: &mut Inner,
    shared: &Voters,
    metrics: &RaftMetrics<Types>,
    sessions: &SessionPeers,
) -> Option<View> {
    let replica = &shared.replica;
    let now = Instant::now();
    let membership = metrics.membership_config.membership();
    let learners: BTreeSet<_> = membership.non_write_voter_ids().collect();
    let mut nodes = node_views(membership, sessions);
    let provable = inner.gossip.provable().to_vec();
    let timers = inner.timers.as_mut()?;
    let leading_for = now.duration_since(timers.since);
    for (id, node) in &mut nodes {
        // Only Raft acks count for a voter. For other nodes, a session renewal counts too.
        let is_learner = learners.contains(id);
        let is_voter = membership.get_node(id).is_some() && !is_learner;
        // A new leader may plan before it has started the sessions' clocks. If it took the spares
        // for silent until then, it would shrink the voter set instead of replacing a leaver.
        let idle_time = |it| shared.requests.session_clocks.idle_time(it).unwrap_or(leading_for);
        let renewed = node.session.filter(|_| !is_voter).map(idle_time);
        node.silence = silence_of(*id, metrics, renewed, leading_for);
        let matched = metrics.replication.as_ref().and_then(|all| *all.get(id)?);
        let last = metrics.last_log_index.unwrap_or(0);
        node.is_caught_up =
            matched.is_some_and(|id| last.saturating_sub(id.index()) <= PROMOTION_LAG_MAX);
        let lags = is_learner && !node.is_caught_up;
        node.is_slow = has_lasted(&mut timers.lagging_since, *id, lags, timeouts::TRANSFER_TIMEOUT);
        let lacks_session = is_learner && node.session.is_none();
        node.is_abandoned =
            has_lasted(&mut timers.sessionless_since, *id, lacks_session, SESSIONLESS_TIMEOUT);
        let first_seen = node.session.and_then(|session| timers.sessions.get(&session));
        let age = first_seen.map(|at| now.duration_since(*at));
        node.is_starting = is_starting(shared, *id, age);
        node.is_settled = age.is_some_and(|age| age >= replica.voting().replace_after);
        // `apply_peer_traits` narrows this to a second voter on another machine.
        node.is_unproven = match address_of(node, sessions) {
            _ if provable.is_empty() => !node.is_settled,
            Some(address) if provable.contains(&address) => false,
            Some(_) | None => age.is_none_or(|age| age < LISTING_TIMEOUT),
        };
        let is_provable = address_of(node, sessions).is_some_and(|it| provable.contains(&it));
        node.deployment =
            replica.links.peers.traits(*id).and_then(|it| it.deployment).filter(|_| is_provable);
        // An announced leave does not apply to a later session of the same node.
        let leave = inner.leavers.get(id).filter(|(_, announced)| node.session <= *announced);
        node.leaving = leave.map(|(since, _)| now.duration_since(*since));
        node.draining = inner.draining.get(id).map(|since| now.duration_since(*since));
        let placement = membership.get_node(id).filter(|_| *id != replica.node);
        node.is_proven_dead = placement.is_some_and(|it| is_dead(shared, *id, node, it, sessions));
    }
    timers.lagging_since.retain(|id, _| nodes.contains_key(id));
    timers.sessionless_since.retain(|id, _| nodes.contains_key(id));
    apply_peer_traits(shared, &mut nodes, membership, sessions);
    let view = View {
        leader: replica.node,
        configs: membership.get_joint_config().clone(),
        learners,
        neighbours: neighbours(shared, membership, &nodes),
        nodes,
        target: replica.voting().target,
        has_store: replica.state.permit.is_attached(),
        is_marked_alone: replica.keeps_permit(),
        replace_after: replica.voting().replace_after,
    };
    Some(with_limits(shared, view))
}

/// Returns `true` if a node's game is still starting, or if its session, of the given `age`, is too
/// new for gossip to have said so.
fn is_starting(shared: &Voters, id: NodeId, age: Option<Duration>) -> bool {
    let may_start = shared.replica.local.policy.is_fleet && age.is_none_or(|it| it < GOSSIP_TIME);
    shared.replica.links.peers.traits(id).map_or(may_start, |it| it.is_starting)
}

/// Returns for how long the leader has not heard a node. `renewed` is the age of its last renewal.
fn silence_of(
    id: NodeId,
    metrics: &RaftMetrics<Types>,
    renewed: Option<Duration>,
    leading_for: Duration,
) -> Duration {
    let last_ack = metrics.heartbeat.as_ref().and_then(|all| all.get(&id)?.as_ref());
    let last_ack = last_ack.map(|last_ack| last_ack.elapsed());
    match last_ack.into_iter().chain(renewed).min() {
        Some(ago) if ago < SILENCE_THRESHOLD => ago,
        Some(ago) => ago.min(leading_for).max(SILENCE_THRESHOLD),
        None => leading_for.max(SILENCE_THRESHOLD),
    }
}

/// Returns `true` if a member's process has provably ended.
fn is_dead(
    shared: &Voters,
    id: NodeId,
    node: &NodeView,
    placement: &Placement,
    sessions: &SessionPeers,
) -> bool {
    let is_silent = node.silence >= SILENCE_THRESHOLD;
    shared.is_gone(id) || is_silent && is_address_reused(id, node.session, placement, sessions)
}

fn address_of(node: &NodeView, sessions: &SessionPeers) -> Option<IpAddr> {
    Some(sessions.get(&node.session?)?.placement.address.ip())
}

/// Returns `true` if `condition` has held for `node` for longer than `limit`.
fn has_lasted(
    since: &mut OrdMap<NodeId, Instant>,
    node: NodeId,
    condition: bool,
    limit: Duration,
) -> bool {
    if !condition {
        since.remove(&node);
    }
    condition && since.entry(node).or_insert_with(Instant::now).elapsed() > limit
}

/// Adapts the voter target and the replacement timeout to the available nodes.
fn with_limits(shared: &Voters, mut view: View) -> View {
    let replica = &shared.replica;
    if !view.candidates().is_empty() {
        view.replace_after = replica.voting().replace_by_spare_after(&replica.timing());
    }
    if replica.local.policy.grows_to_five && view.target == 3 && eligible_hosts(shared, &view) >= 5
    {
        view.target = 5;
    }
    // An overloaded leader waits longer: the silence may be its own fault, and replacing a voter
    // adds load.
    let factor = replica.links.transport.load().grace_factor();
    view.replace_after = view.replace_after.saturating_mul(factor);
    view
}

/// Sets the nodes' machines, and marks those that are distant, unproven or not allowed to vote.
fn apply_peer_traits(
    shared: &Voters,
    nodes: &mut OrdMap<NodeId, NodeView>,
    membership: &Membership,
    sessions: &SessionPeers,
) {
    let peers = &shared.replica.links.peers;
    let machines = Machines::new(peers, sessions);
    // A node that has just joined has measured nothing yet.
    let distance = |id: &NodeId, node: &NodeView| {
        let reported =
            peers.traits(*id).filter(|_| node.is_settled && node.silence < SILENCE_THRESHOLD);
        reported.map(|traits| traits.distance)
    };
    let shortest =
        nodes.iter().filter_map(|(id, node)| distance(id, node)).min().unwrap_or_default();
    // With a store, the crash of a second voter needs no operator.
    let has_one_voter = shared.replica.local.policy.is_fleet
        && !shared.replica.state.permit.is_attached()
        && membership.voter_ids().count() == 1;
    let deployment = |id: NodeId| peers.traits(id)?.deployment;
    for (id, node) in nodes {
        node.is_other_deployment = deployment(*id) != deployment(shared.replica.node);
        node.is_unproven &= has_one_voter
            && *id != shared.replica.node
            && shared.replica.links.host.evidence(*id) == Evidence::Unknown;
        node.host = machines.label(*id, &node.host).to_owned();
        node.is_far = peers.is_far(*id);
        // A promoted node accepts no Raft message until it serves from its copy.
        node.is_slow |=
            node.session.is_some_and(|it| shared.requests.session_clocks.has_gateway(it));
        node.is_outlying =
            distance(id, node).map_or(node.is_far, |rtt| rtt > shortest + REGION_RTT_MAX);
        if !peers.may_vote(*id) {
            // Reuse the planner's rules: it never promotes a slow node, and replaces a leaving
            // voter.
            node.is_slow = true;
            if membership.voter_ids().any(|voter| voter == *id) {
                node.leaving = node.leaving.or(Some(Duration::ZERO));
            }
        }
    }
}

/// Counts the hosts in the leader's region that have a node eligible to vote.
fn eligible_hosts(shared: &Voters, view: &View) -> usize {
    let is_eligible = |(id, node): &(&NodeId, &NodeView)| {
        let stays = node.session.is_some() && node.leaving.is_none();
        stays && !node.is_far && shared.replica.links.peers.may_vote(**id)
    };
    let hosts = view.nodes.iter().filter(is_eligible).map(|(_, node)| (&node.zone, &node.host));
    hosts.collect::<BTreeSet<_>>().len()
}

/// Computes [`View::neighbours`], but only once a voter is overdue. This gives a restarted process
/// time to take that vote, and spares a healthy cluster the file reads.
fn neighbours(
    shared: &Voters,
    membership: &Membership,
    nodes: &OrdMap<NodeId, NodeView>,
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
    let is_local =
        |id: &NodeId| *id == shared.replica.node || shared.replica.links.host.is_in_memory(*id);
    membership.voter_ids().filter(is_local).collect()
}

/// Returns an initial entry for every Raft member and every node with a session.
fn node_views(membership: &Membership, sessions: &SessionPeers) -> OrdMap<NodeId, NodeView> {
    let mut nodes: OrdMap<NodeId, NodeView> = OrdMap::new();
    for (node, placement) in membership.nodes() {
        nodes.insert(*node, node_view(placement));
    }
    // Sessions are in ascending order, so a node's newest session wins.
    for (session, peer) in sessions {
        let entry = nodes.entry(peer.node).or_insert_with(|| node_view(&peer.placement));
        entry.session = Some(*session);
        let recorded = membership.get_node(&peer.node);
        entry.is_moved =
            recorded.is_some_and(|recorded| recorded.address != peer.placement.address);
    }
    nodes
}

fn node_view(placement: &Placement) -> NodeView {
    let host = placement.host.clone();
    let zone = placement.zone.clone();
    NodeView { host, zone, ..NodeView::default() }
}

/// Returns `true` if a newer process uses the address of `node`, which proves that `node` exited.
fn is_address_reused(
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
    /// Returns `true` if this new node expects votes that let it, or its deployment, go on without
    /// the nodes that were there before.
    pub(crate) fn awaits_equal_votes(&self) -> bool {
        let replica = &self.replica;
        let may_vote = replica.links.peers.may_vote(replica.node);
        if replica.state.is_light() || replica.voting().target < 2 || !may_vote {
            return false;
        }
        let gossip = self.tracker.lock().gossip.clone();
        let is_listed =
            |at: &Placement| gossip.trusts_dns && gossip.listed.contains(&at.address.ip());
        let deployment = |node: NodeId| replica.links.peers.traits(node)?.deployment;
        let mut sizes = OrdMap::<_, usize>::new();
        for peer in replica.state.replicas().borrow().values() {
            if peer.node == replica.node || is_listed(&peer.placement) {
                *sizes.entry(deployment(peer.node)).or_default() += 1;
            }
        }
        let is_split =
            sizes.len() == 2 && sizes.iter().all(|(it, size)| it.is_some() && *size >= 2);
        let stored = replica.membership();
        let membership = stored.membership();
        let is_replaceable = |node: &NodeId| {
            replica.links.host.evidence(*node) == Evidence::Unknown
                && *node != replica.node
                && (replica.state.permit.is_attached()
                    || membership.get_node(node).is_some_and(is_listed))
        };
        membership.get_joint_config().iter().any(|voters| {
            let ours = voters.iter().filter(|it| deployment(**it) == deployment(replica.node));
            voters.len() == 1 && voters.iter().all(is_replaceable)
                || is_split && ours.count() * 2 < voters.len()
        })
    }

    /// Returns the planner's current decision, or `None` if this node is not the leader.
    pub(super) fn plan(&self) -> Option<Decision> {
        Observation::capture(self).map(|observation| plan(&observation.view))
    }
}
