//! The input for choosing the voters: what the leader knows about each node, including whether it
//! counts as alive.
//!
//! Invariant: the leader itself always counts as responsive.

use std::collections::BTreeSet;
use std::time::Duration;

use quorate_base::ids::{NodeId, SessionId};
use quorate_base::ordered::OrdMap;
use quorate_base::time::timeouts;

pub(crate) type Nodes = BTreeSet<NodeId>;

#[derive(Clone, Debug, Default)]
pub(crate) struct NodeView {
    /// The node's machine, or empty if unknown; see `voters/machines.rs`.
    pub(crate) host: String,
    /// The zone of the host; empty if unknown.
    pub(crate) zone: String,
    /// Time since the leader last heard from the node.
    pub(crate) silence: Duration,
    pub(crate) is_proven_dead: bool,
    /// Time since the node announced its leave.
    pub(crate) leaving: Option<Duration>,
    /// Time since the node began to drain; see `drains.rs`.
    pub(crate) draining: Option<Duration>,
    /// Whether the node's game is still starting, or gossip has yet to say so.
    pub(crate) is_starting: bool,
    /// Whether the node is new to a single-voter fleet without a store, and nothing would prove its
    /// crash. That lasts for `voter_replace_after` or, where DNS would show the end of a node,
    /// until DNS lists it, for up to ten minutes.
    ///
    /// Such a node stays a learner if it would be the second voter. A step to three voters waits
    /// only for nodes of another deployment, and a hand-over does not wait.
    pub(crate) is_unproven: bool,
    /// The node's deployment, if its platform names one and DNS would show the node's end.
    pub(crate) deployment: Option<u64>,
    /// Whether the node's deployment differs from the leader's, whatever DNS lists.
    pub(crate) is_other_deployment: bool,
    pub(crate) session: Option<SessionId>,
    /// Whether the node has been up long enough to justify moving a vote to it.
    pub(crate) is_settled: bool,
    /// Whether the node's log is close enough to the leader's for a promotion.
    pub(crate) is_caught_up: bool,
    /// Whether the node failed to catch up in time, or is not allowed to vote. While any member has
    /// a data folder, only such nodes vote. A failed one therefore has no spare without a disk, and
    /// the cluster halts while all of them are stopped.
    pub(crate) is_slow: bool,
    /// Whether the node is a learner that has had no session for too long.
    pub(crate) is_abandoned: bool,
    /// Whether the node's address differs from the one in the Raft membership.
    pub(crate) is_moved: bool,
    /// Whether the node is in a different region from most of the fleet.
    pub(crate) is_outlying: bool,
    /// Whether the node is in a different region from the leader.
    pub(crate) is_far: bool,
}

/// The planner's input.
#[derive(Clone, Debug, Default)]
pub(crate) struct View {
    /// The leader, which is this node.
    pub(crate) leader: NodeId,
    /// The voter sets: one normally, or the old and the new one in a joint configuration.
    pub(crate) configs: Vec<Nodes>,
    pub(crate) learners: Nodes,
    /// Every known node, voters and learners included.
    pub(crate) nodes: OrdMap<NodeId, NodeView>,
    /// Live in-memory voters on this host. Empty until a voter has been silent for `replace_after`.
    pub(crate) neighbours: Nodes,
    pub(crate) target: usize,
    pub(crate) has_store: bool,
    /// Whether the store's head may still say that the leader is alone; see `store/lone_holder.rs`.
    pub(crate) is_marked_alone: bool,
    /// How long a voter may be silent before it is replaced. One that is proven dead, as by a lock
    /// file, is replaced at once.
    ///
    /// This is `voter_replace_after`. If that is `"auto"` and there is a spare, it is at most one
    /// second more than `session_timeout`. An overloaded leader waits longer.
    pub(crate) replace_after: Duration,
}

/// A node's liveness, ordered from best to worst.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Liveness {
    Responsive,
    Silent,
    Dead,
}

impl View {
    pub(crate) fn liveness(&self, id: NodeId) -> Liveness {
        if id == self.leader {
            return Liveness::Responsive;
        }
        match self.nodes.get(&id) {
            Some(node) if node.is_proven_dead || node.silence > self.replace_after => {
                Liveness::Dead
            }
            Some(node) if node.silence <= timeouts::RESPONSE_TIMEOUT => Liveness::Responsive,
            Some(_) | None => Liveness::Silent,
        }
    }

    pub(crate) fn leaving_for(&self, id: NodeId) -> Option<Duration> {
        self.nodes.get(&id).and_then(|node| node.leaving)
    }

    pub(crate) fn is_leaving(&self, id: NodeId) -> bool {
        self.leaving_for(id).is_some()
    }

    pub(crate) fn is_caught_up(&self, id: NodeId) -> bool {
        id == self.leader || self.nodes.get(&id).is_some_and(|node| node.is_caught_up)
    }

    /// Returns `(is_outlying, is_far)` as a sort key. Lower is better.
    pub(crate) fn distance(&self, id: NodeId) -> (usize, usize) {
        let node = self.nodes.get(&id);
        node.map_or((0, 0), |node| (node.is_outlying.into(), node.is_far.into()))
    }

    pub(crate) fn session(&self, id: NodeId) -> Option<SessionId> {
        self.nodes.get(&id).and_then(|node| node.session)
    }

    pub(crate) fn count(&self, nodes: &Nodes, at_most: Liveness) -> usize {
        nodes.iter().filter(|id| self.liveness(**id) <= at_most).count()
    }

    pub(crate) fn has_quorum(&self, voters: &Nodes) -> bool {
        self.count(voters, Liveness::Responsive) > voters.len() / 2
    }

    /// Returns how many more of `voters` can fail without losing the quorum.
    pub(crate) fn fault_tolerance(&self, voters: &Nodes) -> usize {
        self.count(voters, Liveness::Silent).saturating_sub(voters.len() / 2 + 1)
    }

    /// Returns `true` if a node that may well die is better than none: no voter stays, or it would
    /// replace a dead one among at least three.
    fn needs_any_voter(&self) -> bool {
        let Some(voters) = self.configs.last() else { return false };
        let is_dead = |id: &NodeId| self.liveness(*id) == Liveness::Dead;
        let goes = |id: &NodeId| {
            is_dead(id) || self.nodes.get(id).is_some_and(|it| it.leaving.or(it.draining).is_some())
        };
        voters.iter().all(goes) || voters.len() >= 3 && voters.iter().any(is_dead)
    }

    /// Returns the non-voters that are eligible for promotion. One whose game is still starting is
    /// the last resort, because it may well fail to start.
    pub(crate) fn candidates(&self) -> Nodes {
        let voters = self.configs.last();
        let is_eligible = |(id, node): &(&NodeId, &NodeView)| {
            voters.is_none_or(|voters| !voters.contains(id))
                && self.liveness(**id) == Liveness::Responsive
                && node.session.is_some()
                && node.leaving.is_none()
                && !node.is_slow
        };
        let eligible = || self.nodes.iter().filter(is_eligible);
        let has_started = |node: &NodeView| !node.is_starting && node.draining.is_none();
        let takes_any = self.needs_any_voter() && !eligible().any(|(_, node)| has_started(node));
        eligible().filter(|(_, node)| takes_any || !node.is_starting).map(|(id, _)| *id).collect()
    }

    pub(crate) fn find_moved(&self, voters: &Nodes) -> Option<NodeId> {
        let is_moved = |id: &&NodeId| {
            **id != self.leader && self.nodes.get(id).is_some_and(|node| node.is_moved)
        };
        voters.iter().chain(&self.learners).find(is_moved).copied()
    }

    pub(crate) fn is_unneeded(&self, id: NodeId, wanted: &Nodes) -> bool {
        let Some(node) = self.nodes.get(&id).filter(|_| !wanted.contains(&id)) else {
            return false;
        };
        let is_gone =
            node.is_abandoned || node.leaving.is_some() || self.liveness(id) == Liveness::Dead;
        match node.session {
            // Keep a briefly silent learner: it may be chosen once it replies.
            Some(_) => self.liveness(id) == Liveness::Responsive && node.leaving.is_none(),
            None => is_gone,
        }
    }
}
