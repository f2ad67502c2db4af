//! The status report of consensus, for operators and ports.
//!
//! No decision depends on it. Invariant: taking a report never waits.

use std::collections::BTreeMap;

use bytes::Bytes;
use openraft::async_runtime::watch::WatchReceiver;
use openraft::{Instant as _, ServerState};

use crate::consensus::Consensus;
use crate::consensus::observers::lag::Lag;
use crate::consensus::voters::tracker::LastDecision;
use crate::ids::{FormationId, NodeId, Placement, SessionId};
use crate::keyspace::{AllKeys, Keyspace, Owner, Size, Usage};

/// What a node is in the Raft group.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Role {
    /// It leads.
    Leader,
    /// It votes and follows, or stands for election.
    Follower,
    /// It follows without a vote.
    Observer,
}

/// Consensus as this node sees it.
#[derive(Clone, Debug)]
pub struct Status {
    /// What this node is.
    pub role: Role,
    /// Who leads, as far as this node knows.
    pub leader: Option<NodeId>,
    /// Raft's term.
    pub term: u64,
    /// The index of the last entry applied here.
    pub applied: u64,
    /// The index of the last entry in this node's log.
    pub last_log: u64,
    /// The term in which that entry was made.
    pub last_log_term: u64,
    /// The incarnation; [`FormationId::NONE`] while there is none.
    pub formation: FormationId,
    /// Who votes.
    pub voters: Vec<NodeId>,
    /// Every node in the group, learners included.
    pub members: BTreeMap<NodeId, Placement>,
    /// This node's session, once it is open.
    pub session: Option<SessionId>,
    /// How many sessions are open in the cluster.
    pub sessions: usize,
    /// How many keys, fields, members and shares each session has bound; those with none are left out.
    pub bound: BTreeMap<SessionId, usize>,
    /// How many clients of the cluster wait for an element of a list.
    pub waiting: usize,
    /// Why there is no leader, if that is known.
    pub halted: Option<String>,
    /// Why the cluster was last formed anew, if this node did it.
    pub origin: Option<String>,
    /// Entries and bytes in this node's log.
    pub log: (usize, usize),
    /// The node that feeds this one, if it does not vote.
    pub follows: Option<NodeId>,
    /// How far this node is behind the one that feeds it; zero if it votes.
    pub lag: Lag,
    /// How many chunks of snapshots, of about 1 MiB each, this node got from its sources.
    pub chunks: u64,
    /// How many nodes this one feeds.
    pub feeds: usize,
    /// What the manager of voters decided last, on the leader.
    pub decision: Option<LastDecision>,
}

impl Consensus {
    /// The leader that this node knows of.
    #[must_use]
    pub fn leader(&self) -> Option<NodeId> {
        self.shared.observers.leader().map(|(leader, _)| leader)
    }

    /// Tells whether there was a sign within the session timeout of a leader that a majority follows: that it has renewed this
    /// node's session or, if this node leads, that a majority has answered.
    #[must_use]
    pub fn is_in_contact(&self) -> bool {
        let shared = &self.shared;
        let timeout = shared.replica.timing().session_timeout;
        if shared.replica.is_leader() {
            let metrics = shared.replica.raft().metrics();
            let metrics = metrics.borrow_watched();
            let is_alone =
                metrics.membership_config.voter_ids().all(|id| id == shared.replica.node);
            let acked = metrics.last_quorum_acked;
            return is_alone || acked.is_some_and(|at| at.into_inner().elapsed() <= timeout);
        }
        shared.requests.last_renewal.lock().elapsed() <= timeout
    }

    /// How many keys each database has, as far as this node has applied the log.
    #[must_use]
    pub fn sizes(&self) -> Vec<Size> {
        self.shared.replica.state.with(Keyspace::sizes)
    }

    /// The size of the state and its limit, as far as this node has applied the log.
    #[must_use]
    pub fn usage(&self) -> Usage {
        self.shared.replica.state.with(Keyspace::usage)
    }

    /// The largest state that the smallest member can hold.
    pub(crate) fn state_capacity(&self) -> u64 {
        self.shared
            .replica
            .state
            .with(Keyspace::shared)
            .map_or(u64::MAX, |it| it.capacity.state_max)
    }

    /// Shares all keys of this moment.
    pub(crate) fn all_keys(&self) -> AllKeys {
        self.shared.replica.state.with(Keyspace::all_keys)
    }

    /// How many keys of each type there are, as far as this node has applied the log.
    #[must_use]
    pub fn kinds(&self) -> BTreeMap<&'static str, usize> {
        self.shared.replica.state.with(Keyspace::kinds)
    }

    /// Who owns what of a key: see [`Keyspace::owners`].
    #[must_use]
    pub fn owners(&self, database: u8, key: &[u8]) -> Vec<(Option<Bytes>, Vec<Owner>)> {
        self.shared.replica.state.with(|keyspace| keyspace.owners(database, key))
    }

    /// Tells whether a node has said within the last minute that it leaves.
    #[must_use]
    pub fn has_left(&self, node: NodeId) -> bool {
        self.shared.voters.tracker.lock().leavers.contains_key(&node)
    }

    /// The latest changes that the manager of voters made on this node, the oldest first.
    #[must_use]
    pub fn decisions(&self) -> Vec<LastDecision> {
        self.shared.voters.tracker.decisions()
    }

    /// Takes a report.
    #[must_use]
    pub fn status(&self) -> Status {
        let shared = &self.shared;
        let metrics = shared.replica.raft().metrics().borrow_watched().clone();
        let last_log = shared.replica.raft().data_metrics().borrow_watched().last_log;
        let membership = &metrics.membership_config;
        let voters: Vec<_> = membership.voter_ids().collect();
        let role = if metrics.state == ServerState::Leader {
            Role::Leader
        } else if voters.contains(&shared.replica.node) {
            Role::Follower
        } else {
            Role::Observer
        };
        let (sessions, waiting, bound) = shared.replica.state.with(|keyspace| {
            (keyspace.sessions().len(), keyspace.waiting(), keyspace.bound_counts())
        });
        Status {
            role,
            leader: metrics.current_leader,
            term: metrics.current_term,
            applied: shared.replica.state.applied_index(),
            last_log: metrics.last_log_index.unwrap_or(0),
            last_log_term: last_log.map_or(0, |id| id.leader_id.term),
            formation: shared.replica.links.formation(),
            voters,
            members: membership.nodes().map(|(id, node)| (*id, node.clone())).collect(),
            session: shared.replica.state.pending.session(),
            sessions,
            waiting,
            bound,
            halted: shared.loss.reason().or_else(|| self.outranked_reason()),
            origin: shared.loss.origin(),
            log: shared.replica.log.size(),
            follows: shared.observers.upstream.node(),
            lag: shared.observers.upstream.lag(shared.replica.state.applied_index()),
            chunks: shared.observers.upstream.chunks(),
            feeds: shared.observers.followers.active_count(),
            decision: shared.voters.tracker.decision(),
        }
    }
}
