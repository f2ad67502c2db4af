//! Answers which nodes are in the cluster and which of them are alive, by combining three sources:
//! gossip, the Raft configuration, and the sessions that running nodes have registered.
//!
//! Invariant: only its session decides whether a light node (one without a copy of the state) is
//! alive. Gossip either does not know the node, or has listed it as dead since it gave up its copy.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use quorate_base::ids::{NodeId, Placement, SessionId};
use quorate_base::ordered::OrdMap;
use quorate_cluster::{Consensus, SessionPeers};
use quorate_net::gossip::{Member, Membership, State};
use tokio::sync::watch;

use crate::node::status::Counts;

/// One member's data from gossip, the Raft group and the sessions.
#[derive(Default)]
pub(in crate::node) struct MemberRecord<'a> {
    pub(in crate::node) gossip: Option<&'a Member>,
    pub(in crate::node) placement: Option<&'a Placement>,
    pub(in crate::node) is_light: bool,
    /// Whether its lock file proves the process dead.
    pub(in crate::node) is_dead: bool,
    pub(in crate::node) session: Option<SessionId>,
    pub(in crate::node) is_local: bool,
}

pub(in crate::node) type MemberTable<'a> = OrdMap<NodeId, MemberRecord<'a>>;

impl MemberRecord<'_> {
    pub(in crate::node) fn is_alive(&self) -> bool {
        match self.gossip.filter(|_| !self.is_light) {
            Some(member) => member.alive && member.facts.state != State::Leaving,
            None => self.is_local || (self.session.is_some() && !self.is_dead),
        }
    }

    const fn is_replica(&self) -> bool {
        self.session.is_some() && !self.is_light
    }
}

pub(in crate::node) fn light_nodes(table: &MemberTable<'_>) -> BTreeSet<NodeId> {
    table.iter().filter(|(_, record)| record.is_light).map(|(id, _)| *id).collect()
}

pub(in crate::node) fn counts(table: &MemberTable<'_>, served: usize) -> Counts {
    let count = |test: fn(&MemberRecord<'_>) -> bool| table.values().filter(|it| test(it)).count();
    Counts {
        members: table.len(),
        alive: count(|it| it.is_alive()),
        replicas: count(|it| it.is_replica()),
        replicas_alive: count(|it| it.is_replica() && it.is_alive()),
        light: count(|it| it.is_light && it.session.is_some()),
        served,
    }
}

/// Answers who is in the cluster, from this node's point of view. Cheap to clone.
#[derive(Clone)]
pub(crate) struct Members {
    id: NodeId,
    consensus: Consensus,
    membership: Arc<Membership>,
}

impl Members {
    pub(in crate::node) const fn new(
        id: NodeId,
        consensus: Consensus,
        membership: Arc<Membership>,
    ) -> Self {
        Self { id, consensus, membership }
    }

    /// Returns `true` if another node has a session.
    pub(crate) fn has_peers(&self) -> bool {
        self.consensus.sessions().borrow().values().any(|peer| peer.node != self.id)
    }

    /// Returns `true` if some node with a session has no copy of the state.
    pub(in crate::node) fn has_light_nodes(&self) -> bool {
        let sessions = self.consensus.sessions().borrow().len();
        let replicas = self.consensus.replicas().borrow().len();
        sessions > replicas
    }

    /// Returns the nodes with a session and a copy.
    pub(in crate::node) fn replica_nodes(&self) -> BTreeSet<NodeId> {
        self.consensus.replicas().borrow().values().map(|peer| peer.node).collect()
    }

    /// Returns the other nodes that have a session and are not known to be dead.
    pub(in crate::node) fn live_peers(&self) -> Vec<NodeId> {
        self.live_among(&self.consensus.sessions())
    }

    /// Like [`Self::live_peers`], without light nodes.
    pub(in crate::node) fn live_replicas(&self) -> Vec<NodeId> {
        self.live_among(&self.consensus.replicas())
    }

    fn live_among(&self, sessions: &watch::Receiver<SessionPeers>) -> Vec<NodeId> {
        let dead = self.consensus.dead().borrow().clone();
        let mut nodes: Vec<_> = sessions.borrow().values().map(|peer| peer.node).collect();
        nodes.retain(|node| *node != self.id && !dead.contains(node));
        nodes
    }

    /// Calls `read` with all members, including those of the Raft `group`. The sessions are locked
    /// meanwhile, so `read` must not call consensus.
    pub(in crate::node) fn with_table<T>(
        &self,
        group: &BTreeMap<NodeId, Placement>,
        read: impl FnOnce(&MemberTable<'_>) -> T,
    ) -> T {
        let view = self.membership.view();
        let replicas = self.replica_nodes();
        let dead = self.consensus.dead().borrow().clone();
        let is_light = self.consensus.is_light();
        let sessions = self.consensus.sessions();
        let sessions = sessions.borrow();
        let mut table = MemberTable::new();
        for (id, member) in view.iter() {
            table.entry(*id).or_default().gossip = Some(member);
        }
        for (id, placement) in group {
            table.entry(*id).or_default().placement = Some(placement);
        }
        for (session, peer) in sessions.iter() {
            let record = table.entry(peer.node).or_default();
            (record.session, record.placement) = (Some(*session), Some(&peer.placement));
            record.is_light = !replicas.contains(&peer.node);
        }
        for id in dead {
            table.entry(id).and_modify(|record| record.is_dead = true);
        }
        table.entry(self.id).and_modify(|it| (it.is_local, it.is_light) = (true, is_light));
        read(&table)
    }
}
