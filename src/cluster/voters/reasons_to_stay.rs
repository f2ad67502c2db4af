//! Decides whether a node that wants to leave must stay, because the cluster still needs its vote
//! or its copy of the state.
//!
//! A *successor* is a node that stays and may vote: a replica, a light node, or a new node that is
//! receiving the state. A successor may need minutes to receive a large state, and only the
//! supervisor knows how long the grace period is. So a leave has no time limit while one of the
//! reasons below holds, and `leave.rs` logs the reason every 10 s. The price is that a node whose
//! successor dies without proof during the hand-over runs until it is killed.
//!
//! | the leaving node | stays while |
//! |---|---|
//! | votes, and has a leader | the leader has a successor |
//! | votes, and has no leader | there is a successor, and either most voters are in reach, or the leader was lost during the leave and the voters that stay are no majority |
//! | has no vote | fewer than three voters stay (two with a store, and never more than the target), and a successor follows the log from this node |
//! | has no leader | it is the gateway of a light successor, and reaches no replica that stays |
//!
//! A replica that has been heard during the leave counts as a successor until it leaves or is
//! proven dead, even if its session ends.
//!
//! Two kinds of node without a session count too, for as long as a DNS name in the URL lists their
//! address. One is a node that fell silent in the ten minutes before the leave began
//! (`raft/requests/departed.rs`), and the other is a container that is still starting. A failed
//! lookup keeps the last answer, so if the name itself is deleted, the replicas stay until they are
//! killed. With a store or a data folder the state survives without a successor, so they wait for
//! neither kind.
//!
//! Invariant: time alone ends the wait only if no node can take over, if the other voters are a
//! majority without this one, or if the cluster has had no leader since the leave began. In the
//! last case, a replica still stays if it has the last copy that a node without one can reach.

use std::collections::BTreeSet;
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use quorate_base::ids::NodeId;
use quorate_base::ordered::OrdMap;
use quorate_data::command::entry::SessionRole;
use quorate_disk::locks::Evidence;
use tokio::time::Instant;

use super::plan::Step;
use super::shared::Voters;

/// How long a voter waits for a leader, if nothing else keeps it. Covers an election.
pub(super) const LEADER_TIMEOUT: ScaledTimeout = ScaledTimeout { millis: 1_500, round_trips: 25 };
/// How long a voter stays after its last reason to, in case a successor appears.
const SUCCESSOR_TIMEOUT: ScaledTimeout = ScaledTimeout { millis: 200, round_trips: 5 };
/// Cap on the round-trip time that scales a timeout.
const ROUND_TRIP_MAX: Duration = Duration::from_millis(250);
/// Until this many nodes that stay have a vote, a leaving node finishes the copies that it sends.
const COPIES_MIN: usize = 3;

/// A timeout that grows with the round trip to the farthest node, which may be the successor.
#[derive(Clone, Copy)]
pub(super) struct ScaledTimeout {
    pub(super) millis: u64,
    pub(super) round_trips: u32,
}

impl ScaledTimeout {
    pub(super) fn duration(self, shared: &Voters) -> Duration {
        let farthest = shared.replica.links.peers.farthest().min(ROUND_TRIP_MAX);
        Duration::from_millis(self.millis) + farthest * self.round_trips
    }
}

/// Why a leaving node is still running.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum Reason {
    #[error(
        "no other node has taken over its vote yet; the successor may still be receiving the state"
    )]
    HandOver,
    #[error(
        "only the silent node at {0} could take over the state, and DNS still lists it; remove that container if it is dead"
    )]
    SilentSuccessor(SocketAddr),
    #[error("DNS lists a new container at {0}, whose node has not joined yet")]
    StartingSuccessor(IpAddr),
    #[error("the voters are electing a leader, which needs its vote")]
    Election,
    #[error("contact was lost during the hand-over, and the cluster cannot go on without its vote")]
    Silence,
    #[error("another node is receiving the state from it")]
    Sending,
    #[error(
        "it has the only copy of the state that its light nodes can reach; if the other replicas are gone for good, run `quorate recover`"
    )]
    LastCopy,
    /// None of the above holds, but a timeout has yet to end.
    #[error("it is waiting for a leader or a successor")]
    Timeout,
}

/// What this node has seen since it began to leave.
#[derive(Debug)]
pub(crate) struct Departure {
    pub(super) started: Instant,
    pub(super) announced: Option<Instant>,
    /// When this node last had a leader, or `None` if it has heard of none since `started`.
    last_led: Option<Instant>,
    last_reason: Instant,
    /// The bytes received on the link to each node, when that link was first seen.
    first_received: OrdMap<NodeId, u64>,
    /// The successors that have been heard since `started`. Such a node is awaited even after its
    /// session has ended, or a stall of two seconds would make all replicas give up.
    awaited: BTreeSet<NodeId>,
    /// Whether the leader has found that no node can take over. Other voters then exit, so a
    /// silence is no reason to stay.
    is_released: bool,
    /// Whether a leader has agreed to a request to leave.
    is_confirmed: bool,
    /// Whether the first wait has ended. The node then stops polling DNS, so a later wait for a
    /// silent node could never end.
    pub(super) has_resigned: bool,
    /// Whether this node knew that it had a vote when its last wait ended.
    pub(super) resigned_with_vote: bool,
}

impl Departure {
    pub(super) fn new() -> Self {
        let now = Instant::now();
        Self {
            started: now,
            announced: None,
            last_led: None,
            last_reason: now,
            first_received: OrdMap::new(),
            awaited: BTreeSet::new(),
            is_released: false,
            is_confirmed: false,
            has_resigned: false,
            resigned_with_vote: false,
        }
    }
}

impl Voters {
    /// Returns `true` once this node has begun to leave.
    pub(crate) fn is_departing(&self) -> bool {
        self.departure.lock().is_some()
    }

    /// Records that the leader has agreed to this node's request to leave.
    pub(super) fn confirm_leave(&self) {
        if let Some(departure) = &mut *self.departure.lock() {
            departure.is_confirmed = true;
        }
    }

    pub(super) fn has_confirmation(&self) -> bool {
        self.departure.lock().as_ref().is_some_and(|departure| departure.is_confirmed)
    }

    /// Records that no node can take over, so that this node waits for no silent voter.
    pub(super) fn release(&self) {
        if let Some(departure) = &mut *self.departure.lock() {
            departure.is_released = true;
        }
    }

    /// Returns `true` if a node that stays has a vote or can get one, or is awaited.
    pub(super) fn has_successor(&self) -> bool {
        self.has_active_successor() || self.absent_successor().is_some()
    }

    /// Returns `true` if the whole fleet stops and has a store. Its leader then takes all votes and
    /// leaves last, so that it can store the last write.
    pub(super) fn stops_into_store(&self) -> bool {
        self.replica.state.permit.is_attached_or_attaching()
            && self.is_departing()
            && !self.has_successor()
    }

    /// Returns `true` if another leaving node still has a session or a vote.
    pub(crate) fn has_other_leavers(&self) -> bool {
        let mut leaving = self.leaving();
        leaving.remove(&self.replica.node);
        !self.replica.voters().is_disjoint(&leaving)
            || self.replica.state.roster.all.borrow().values().any(|it| leaving.contains(&it.node))
    }

    fn has_active_successor(&self) -> bool {
        let is_awaiting = self.departure.lock().as_ref().is_some_and(|it| !it.awaited.is_empty());
        is_awaiting || self.candidates().into_keys().any(|node| !self.has_exited(node))
    }

    /// Returns the wait for a node without a session that could take the state, if DNS lists it.
    ///
    /// If the last replicas gave up on it, the state would vanish with their containers. The wait
    /// ends when the node joins, or when its supervisor takes it out of DNS.
    fn absent_successor(&self) -> Option<Reason> {
        let is_over =
            self.departure.lock().as_ref().is_some_and(|it| it.is_released || it.has_resigned);
        if is_over || self.keeps_state_alone() {
            return None;
        }
        let silent = self.silent_successor().map(Reason::SilentSuccessor);
        silent.or_else(|| self.starting_successor().map(Reason::StartingSuccessor))
    }

    /// Returns `true` if a store or a data folder keeps the state without any successor.
    fn keeps_state_alone(&self) -> bool {
        self.replica.state.permit.is_attached() || self.replica.log.is_durable()
    }

    /// Returns the address of a container that is still starting, and that the state needs.
    pub(crate) fn starting_successor(&self) -> Option<IpAddr> {
        let starting = self.tracker.lock().gossip.starting.first().copied();
        starting.filter(|_| !self.keeps_state_alone())
    }

    /// Returns a node whose session has ended for its silence, which does not prove that it is dead.
    fn silent_successor(&self) -> Option<SocketAddr> {
        let gossip = self.tracker.lock().gossip.clone();
        let began = self.departure.lock().as_ref().map_or_else(Instant::now, |it| it.started);
        let mut silent = self.requests.departed.silent(&gossip.silent, &gossip.timeouts, began);
        silent.retain(|(_, address)| gossip.listed.contains(&address.ip()));
        if silent.is_empty() {
            return None;
        }
        let leaving = self.leaving();
        let sessions = self.replica.state.roster.all.borrow().clone();
        let found = silent.into_iter().find(|(node, address)| {
            !leaving.contains(node)
                && self.replica.links.peers.may_vote(*node)
                && !self.has_exited(*node)
                && sessions.values().all(|peer| peer.placement.address != *address)
        });
        found.map(|(_, address)| address)
    }

    /// Returns the other nodes that stay and may vote, each with whether it is meant to have a copy.
    fn candidates(&self) -> OrdMap<NodeId, bool> {
        let roster = &self.replica.state.roster;
        let roles = roster.roles.lock().clone();
        let mut nodes = OrdMap::new();
        for (session, peer) in roster.all.borrow().iter() {
            if let Some(role) = roles.get(session).filter(|role| **role != SessionRole::Never) {
                nodes.insert(peer.node, role.has_copy());
            }
        }
        nodes.extend(self.tracker.lock().gossip.fetching.iter().map(|node| (*node, false)));
        let leaving = self.leaving();
        nodes.retain(|node, _| !leaving.contains(node) && self.replica.links.peers.may_vote(*node));
        nodes
    }

    /// Returns the nodes that have refused a copy, for example because it does not fit their memory.
    fn unwilling(&self) -> BTreeSet<NodeId> {
        let roster = &self.replica.state.roster;
        let roles = roster.roles.lock().clone();
        let all = roster.all.borrow();
        let refusing = all.iter().filter(|(id, _)| roles.get(id) == Some(&SessionRole::Never));
        refusing.map(|(_, peer)| peer.node).collect()
    }

    /// Returns this node, and those that have announced a leave by a call or by gossip.
    fn leaving(&self) -> BTreeSet<NodeId> {
        let mut leaving = self.leavers();
        leaving.extend(&self.tracker.lock().gossip.leaving);
        leaving.insert(self.replica.node);
        leaving
    }

    fn has_exited(&self, node: NodeId) -> bool {
        matches!(self.replica.links.host.evidence(node), Evidence::Dead { .. })
            || self.tracker.is_reported_dead(node)
    }

    /// Returns why this node cannot exit yet, or `None` if it can or is not leaving.
    ///
    /// Poll this throughout the leave. It remembers leaders and successors, so that it can tell a
    /// hand-over that was interrupted from one that was never possible.
    pub(super) fn reason_to_stay(&self) -> Option<Reason> {
        let has_leader = self.observers.has_live_leader();
        let is_silence_fatal = self.observe(has_leader)?;
        let votes = self.replica.votes();
        let reason = match (has_leader, votes) {
            (true, true) if self.can_hand_over() => Some(Reason::HandOver),
            (true, true) => self.absent_successor(),
            (true, false) => self.is_sending_copy().then_some(Reason::Sending),
            (false, true) if self.stops_into_store() && self.can_elect() => Some(Reason::Election),
            (false, _) if !self.has_successor() => None,
            (false, true) if self.can_elect() => Some(Reason::Election),
            (false, true) if is_silence_fatal && self.is_vote_needed() => Some(Reason::Silence),
            (false, _) => self.has_last_copy().then_some(Reason::LastCopy),
        };
        let successor_timeout = SUCCESSOR_TIMEOUT.duration(self);
        let leader_timeout = LEADER_TIMEOUT.duration(self);
        let mut departure = self.departure.lock();
        let departure = departure.as_mut()?;
        if reason.is_some() {
            departure.last_reason = Instant::now();
            return reason;
        }
        let leaderless_for = departure.last_led.unwrap_or(departure.started).elapsed();
        let is_early = departure.last_reason.elapsed() < successor_timeout
            || !has_leader && leaderless_for < leader_timeout;
        (votes && is_early && !departure.is_released).then_some(Reason::Timeout)
    }

    /// Updates the [`Departure`], if there is one. Returns whether a hand-over has been under way.
    fn observe(&self, has_leader: bool) -> Option<bool> {
        let started = self.departure.lock().as_ref()?.started;
        // A leader counts as live for a moment after a cut, so require a later word from it.
        let is_led = has_leader && self.observers.freshness().0 < started.elapsed();
        let candidates = self.candidates();
        let leaving = self.leaving();
        let links = self.replica.links.transport.links();
        let fetching = self.tracker.lock().gossip.fetching.clone();
        let is_successor =
            |node: &NodeId| candidates.get(node).is_some_and(|it| *it || fetching.contains(node));
        let unwilling = self.unwilling();
        let mut departure = self.departure.lock();
        let departure = departure.as_mut()?;
        if is_led {
            departure.last_led = Some(Instant::now());
        }
        for link in links.iter().filter(|it| is_successor(&it.remote.id)) {
            let first = departure.first_received.entry(link.remote.id);
            if *first.or_insert(link.received_bytes) != link.received_bytes {
                departure.awaited.insert(link.remote.id);
            }
        }
        departure.awaited.retain(|node| {
            !leaving.contains(node)
                && !unwilling.contains(node)
                && self.replica.links.peers.may_vote(*node)
                && !self.has_exited(*node)
        });
        Some(departure.last_led.is_some() && !departure.is_released)
    }

    /// A follower leaves the decision to its leader, which knows of more nodes that leave.
    fn can_hand_over(&self) -> bool {
        !self.replica.is_leader()
            || self.has_active_successor()
            || self.plan().is_some_and(|plan| plan.step != Step::Idle)
    }

    /// Returns `true` if this node is linked to enough voters for an election.
    fn can_elect(&self) -> bool {
        // Other nodes have taken the store's lease. The linked voters may have left for them.
        if self.replica.state.permit.is_revoked() {
            return false;
        }
        let linked = self.replica.links.transport.linked().borrow().clone();
        self.is_majority(|node| node == self.replica.node || linked.contains(&node))
    }

    /// Returns `true` if the voters that stay are no majority.
    fn is_vote_needed(&self) -> bool {
        let leaving = self.leaving();
        !self.is_majority(|node| !leaving.contains(&node) && !self.has_exited(node))
    }

    fn is_majority(&self, counts: impl Fn(NodeId) -> bool) -> bool {
        let membership = self.replica.membership();
        let mut configs = membership.membership().get_joint_config().iter();
        configs.all(|voters| voters.iter().filter(|it| counts(**it)).count() > voters.len() / 2)
    }

    /// Returns `true` if voters are scarce, and a future one follows the log from this node. It
    /// would have to fetch the whole state again from another source.
    fn is_sending_copy(&self) -> bool {
        let voters = self.replica.voters();
        // A store is a copy too. With one, two machines may never get a third voter.
        let stored = usize::from(self.replica.state.permit.is_attached());
        let wanted = (COPIES_MIN - stored).min(self.replica.voting().target);
        if voters.difference(&self.leaving()).count() >= wanted {
            return false;
        }
        let candidates = self.candidates();
        let draining = self.tracker.lock().draining.clone();
        self.observers.followers.nodes().iter().any(|node| {
            candidates.contains_key(node) && !voters.contains(node) && !draining.contains_key(node)
        })
    }

    /// Returns `true` if this node serves a light node that stays, and reaches no replica that does.
    fn has_last_copy(&self) -> bool {
        let candidates = self.candidates();
        let linked = self.replica.links.transport.linked().borrow().clone();
        let served: BTreeSet<_> = self.replica.state.feeds.open.borrow().keys().copied().collect();
        // A promoted node that is still served has no copy yet.
        let is_replica = |node| candidates.get(node) == Some(&true) && !served.contains(node);
        served.iter().any(|node| candidates.contains_key(node)) && !linked.iter().any(is_replica)
    }
}
