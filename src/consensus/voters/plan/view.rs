//! The leader's view of the nodes, including which of them count as alive.
//!
//! Invariant: the leader itself always counts as answering.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use crate::ids::{NodeId, SessionId};

/// A node that was silent for longer does not count when a quorum is needed.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(1);
/// How long a drain is known before it moves a vote. Processes that are stopped together hear of
/// each other within this time, and do not pass the lead around.
const DRAIN_DELAY: Duration = Duration::from_millis(250);
pub(crate) type Nodes = BTreeSet<NodeId>;

/// A node as the leader sees it.
#[derive(Clone, Debug, Default)]
pub(crate) struct NodeView {
    /// The host it runs on; empty if unknown.
    pub(crate) host: String,
    /// The zone of the host; empty if unknown.
    pub(crate) zone: String,
    /// How long it has given this leader no sign of life.
    pub(crate) silence: Duration,
    /// Whether its process is known to have ended.
    pub(crate) is_proven_dead: bool,
    /// How long ago it said that it leaves, if it did.
    pub(crate) leaving: Option<Duration>,
    /// How long it has been draining, if it is.
    pub(crate) draining: Option<Duration>,
    /// Whether it is new in a fleet, and no lock file would prove its crash.
    pub(crate) is_unproven: bool,
    /// Its open session.
    pub(crate) session: Option<SessionId>,
    /// Whether it has been there for so long that moving a vote to it is worth while.
    pub(crate) is_settled: bool,
    /// Whether its log is close to the end of the leader's.
    pub(crate) is_caught_up: bool,
    /// Whether it had its chance to catch up and did not.
    pub(crate) is_slow: bool,
    /// Whether it has been without a session for so long that none will come.
    pub(crate) is_abandoned: bool,
    /// Whether it is reached elsewhere than the group knows.
    pub(crate) is_moved: bool,
    /// Whether it is in another region than most of the fleet.
    pub(crate) is_outlying: bool,
    /// Whether it is in another region than the leader.
    pub(crate) is_far: bool,
}

/// What the leader sees.
#[derive(Clone, Debug, Default)]
pub(crate) struct View {
    /// The leader, which is this node.
    pub(crate) leader: NodeId,
    /// Who votes; more than one set while a change is half done, the last one being where it leads.
    pub(crate) configs: Vec<Nodes>,
    /// Who takes part in the group without a vote.
    pub(crate) learners: Nodes,
    /// Every known node, voters and learners included.
    pub(crate) nodes: BTreeMap<NodeId, NodeView>,
    /// The voters that live on this host and keep their data in memory. Empty until a voter has been silent for `replace_after`.
    pub(crate) neighbours: Nodes,
    /// How many voters there shall be.
    pub(crate) target: usize,
    /// How long a voter may be silent until another takes its place.
    pub(crate) replace_after: Duration,
}

/// What is known of the life of a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Liveness {
    Responsive,
    Silent,
    Dead,
}

impl View {
    /// Marks the nodes that drain as leaving, if another node stays and can take their votes.
    pub(crate) fn count_drains_as_leaves(&mut self) {
        // A voter that really leaves cannot wait for a node to catch up.
        let is_urgent = self.configs.iter().flatten().any(|id| self.is_leaving(*id));
        let has_successor = self.nodes.iter().any(|(id, node)| {
            let stays = node.session.is_some() && node.leaving.or(node.draining).is_none();
            let is_healthy = self.liveness(*id) == Liveness::Responsive && !node.is_slow;
            stays && is_healthy && (!is_urgent || self.is_caught_up(*id))
        });
        for node in self.nodes.values_mut().filter(|_| has_successor) {
            node.leaving = node.leaving.or_else(|| node.draining?.checked_sub(DRAIN_DELAY));
        }
    }

    pub(crate) fn liveness(&self, id: NodeId) -> Liveness {
        if id == self.leader {
            return Liveness::Responsive;
        }
        match self.nodes.get(&id) {
            Some(node) if node.is_proven_dead || node.silence > self.replace_after => {
                Liveness::Dead
            }
            Some(node) if node.silence <= RESPONSE_TIMEOUT => Liveness::Responsive,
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

    /// Whether a node is away from most of the fleet, and from the leader. Lower is better.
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

    /// How many of these voters may die from now on, one after the other, with a quorum left.
    pub(crate) fn fault_tolerance(&self, voters: &Nodes) -> usize {
        self.count(voters, Liveness::Silent).saturating_sub(voters.len() / 2 + 1)
    }

    /// Who could be given a vote.
    pub(crate) fn candidates(&self) -> Nodes {
        let voters = self.configs.last();
        let is_eligible = |(id, node): &(&NodeId, &NodeView)| {
            voters.is_none_or(|voters| !voters.contains(id))
                && self.liveness(**id) == Liveness::Responsive
                && node.session.is_some()
                && node.leaving.is_none()
                && !node.is_slow
        };
        self.nodes.iter().filter(is_eligible).map(|(id, _)| *id).collect()
    }

    pub(crate) fn find_moved(&self, voters: &Nodes) -> Option<NodeId> {
        let is_moved = |id: &&NodeId| {
            **id != self.leader && self.nodes.get(id).is_some_and(|node| node.is_moved)
        };
        voters.iter().chain(&self.learners).find(is_moved).copied()
    }

    /// Whether a learner is there for nothing.
    pub(crate) fn is_unneeded(&self, id: NodeId, wanted: &Nodes) -> bool {
        let Some(node) = self.nodes.get(&id).filter(|_| !wanted.contains(&id)) else {
            return false;
        };
        let is_gone =
            node.is_abandoned || node.leaving.is_some() || self.liveness(id) == Liveness::Dead;
        match node.session {
            // One that is silent for a moment may be wanted the moment after.
            Some(_) => self.liveness(id) == Liveness::Responsive && node.leaving.is_none(),
            None => is_gone,
        }
    }
}
