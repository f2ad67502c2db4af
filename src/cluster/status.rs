//! The status report of consensus, for operators and ports.
//!
//! No decision depends on the report, and building it never waits.

use std::collections::BTreeMap;

use bytes::Bytes;
use openraft::ServerState;
use openraft::async_runtime::watch::WatchReceiver;
use quorate_base::ids::{FormationId, NodeId, Placement, SessionId};
use quorate_data::keyspace::{AllKeys, Keyspace, Owner, Size, Usage};
use quorate_raft::observers::lag::Lag;
use quorate_raft::replica::feed_wire::Figures;

use crate::Consensus;
use crate::voters::tracker::LastDecision;

/// A node's role in the Raft group.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Role {
    /// The leader.
    Leader,
    /// A voter that follows the leader or stands for election.
    Follower,
    /// A node that follows the log without a vote.
    Observer,
}

/// Consensus as this node sees it.
#[derive(Clone, Debug)]
pub struct Status {
    /// This node's role.
    pub role: Role,
    /// The leader, if this node knows of one.
    pub leader: Option<NodeId>,
    /// Raft's term.
    pub term: u64,
    /// The index of the last entry applied here.
    pub applied: u64,
    /// The index of the last entry in this node's log.
    pub last_log: u64,
    /// The term of the last entry in this node's log.
    pub last_log_term: u64,
    /// The current formation, or [`FormationId::NONE`].
    pub formation: FormationId,
    /// The voters.
    pub voters: Vec<NodeId>,
    /// Every node in the group, learners included.
    pub members: BTreeMap<NodeId, Placement>,
    /// This node's session, once it is open.
    pub session: Option<SessionId>,
    /// How many sessions are open in the cluster.
    pub sessions: usize,
    /// Number of keys, fields, members and shares bound to each session that has any.
    pub bound: BTreeMap<SessionId, usize>,
    /// How many clients of the cluster wait for an element of a list.
    pub waiting: usize,
    /// Why there is no leader, if that is known.
    pub halted: Option<String>,
    /// Why the current formation was started, if this node started it.
    pub origin: Option<String>,
    /// Entries and bytes in this node's log.
    pub log: (usize, usize),
    /// The source that relays the log to this node, if it is an observer.
    pub follows: Option<NodeId>,
    /// This node's lag behind its source. Zero for a voter.
    pub lag: Lag,
    /// Number of snapshot chunks, about 1 MiB each, received from sources.
    pub chunks: u64,
    /// Number of nodes that this node relays the log to.
    pub feeds: usize,
    /// The voter manager's last decision, on the leader.
    pub decision: Option<LastDecision>,
}

impl Consensus {
    /// The leader that this node knows of.
    #[must_use]
    pub fn leader(&self) -> Option<NodeId> {
        self.shared.requests.leader()
    }

    /// On a light node, returns the gateway's last figures.
    pub(super) fn figures(&self) -> Option<Figures> {
        self.shared.replica.with_mirror(|it| it.figures.clone())?
    }

    /// Returns `true` if this node's session was renewed within the session timeout or, on the
    /// leader, if a majority has replied within that time.
    #[must_use]
    pub fn is_in_contact(&self) -> bool {
        let requests = &self.shared.requests;
        requests.path().is_in_contact(requests, requests.replica.timing().session_timeout)
    }

    /// Returns the key counts of each database in this node's state.
    #[must_use]
    pub fn sizes(&self) -> Vec<Size> {
        self.figures().map_or_else(|| self.with_state(Keyspace::sizes), |it| it.sizes)
    }

    /// Returns the size of this node's state and its limit.
    #[must_use]
    pub fn usage(&self) -> Usage {
        self.figures().map_or_else(|| self.with_state(Keyspace::usage), |it| it.usage)
    }

    /// Returns the largest state that this node has memory for.
    pub fn own_capacity(&self) -> u64 {
        self.shared.requests.own_capacity()
    }

    /// Returns the memory that this process may use, and the limit that it comes from.
    pub fn own_memory(&self) -> Option<(u64, &'static str)> {
        self.shared.replica.local.budget.lowest(self.shared.requests.replicas_on_this_machine())
    }

    /// The largest state that the smallest member can hold.
    pub fn state_capacity(&self) -> u64 {
        self.shared
            .replica
            .state
            .with(Keyspace::shared)
            .map_or(u64::MAX, |it| it.capacity.state_max)
    }

    /// Returns a snapshot of all keys that shares its data with the state.
    pub fn all_keys(&self) -> AllKeys {
        self.shared.replica.state.with(Keyspace::all_keys)
    }

    /// Returns the number of keys of each type in this node's state.
    #[must_use]
    pub fn kinds(&self) -> BTreeMap<&'static str, usize> {
        let Some(figures) = self.figures() else { return self.with_state(Keyspace::kinds) };
        figures
            .kinds
            .iter()
            .filter_map(|(kind, count)| Some((Keyspace::kind_name(kind)?, *count)))
            .collect()
    }

    /// Returns the owners of a key and of its parts; see [`Keyspace::owners`].
    #[must_use]
    pub fn owners(&self, database: u8, key: &[u8]) -> Vec<(Option<Bytes>, Vec<Owner>)> {
        self.shared.replica.state.with(|keyspace| keyspace.owners(database, key))
    }

    /// Returns `true` if `node` has announced within the last minute that it is leaving.
    #[must_use]
    pub fn has_left(&self, node: NodeId) -> bool {
        self.shared.voters.tracker.lock().leavers.contains_key(&node)
    }

    /// Returns the voter manager's latest changes on this node, oldest first.
    #[must_use]
    pub fn decisions(&self) -> Vec<LastDecision> {
        self.shared.voters.tracker.decisions()
    }

    /// Returns the current status.
    #[must_use]
    pub fn status(&self) -> Status {
        let mut status = self.brief_status();
        status.bound.append(&mut self.with_state(Keyspace::bound_counts));
        status
    }

    /// Like [`Consensus::status`], but does not count the bound state of every session.
    pub fn brief_status(&self) -> Status {
        let status = self.replica_status();
        let replica = &self.shared.replica;
        let Some(trace) = replica.light_trace() else { return status };
        let gateway = replica.uplink.status();
        let position = trace.position;
        let bound = replica.with_mirror(|it| it.excerpt.bound_len()).filter(|count| *count > 0);
        let is_halted = !self.is_in_contact() || gateway.halted.is_some();
        let reason = || {
            self.wait_reason().or(gateway.halted).unwrap_or_else(|| "no replica with a leader answers; if all replicas are gone for good, run `quorate recover`".to_owned())
        };
        Status {
            role: Role::Observer,
            leader: self.leader(),
            term: gateway.term,
            applied: position.index,
            last_log: position.index,
            last_log_term: position.leader.map_or(0, |(term, _)| term),
            voters: position.voters.last().into_iter().flatten().copied().collect(),
            members: position.holders.into_iter().collect(),
            sessions: replica.state.roster.len(),
            bound: status.session.zip(bound).into_iter().collect(),
            waiting: self.figures().map_or(0, |it| it.waiting),
            halted: is_halted.then(reason),
            follows: replica.uplink.attachment().and_then(|it| it.gateway.id),
            ..status
        }
    }

    fn replica_status(&self) -> Status {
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
        let (sessions, waiting) =
            shared.replica.state.with(|keyspace| (keyspace.sessions().len(), keyspace.waiting()));
        let origin = shared.machine().origin();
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
            bound: BTreeMap::new(),
            halted: shared.halt_reason(),
            origin,
            log: shared.replica.log.size(),
            follows: shared.observers.upstream.node(),
            lag: shared.observers.upstream.lag(shared.replica.state.applied_index()),
            chunks: shared.observers.upstream.chunks(),
            feeds: shared.observers.followers.active_count(),
            decision: shared.voters.tracker.decision(),
        }
    }
}
