//! Chooses how this node reaches the leader: directly if it is a replica, or through a replica (its
//! *gateway*) if it has no copy of the state.
//!
//! Writes, calls and status go through [`LeaderPath`], so that they need not know the role. Fetch
//! the path for each use, because the role can change at any time.

use std::time::Duration;

use futures_util::future::BoxFuture;
use openraft::Instant as _;
use openraft::async_runtime::watch::WatchReceiver;
use quorate_base::codec;
use quorate_base::ids::NodeId;
use quorate_net::transport::{Class, Peer, Purpose};
use tokio::time::Instant;

use super::shared::Requests;
use crate::replica::feed_wire::{LIGHT_GROUP, Question};
use crate::replica::raft::each_voter;
use crate::replica::wire::{Answer, Call};

/// Where batches go: to the leader, or from a light node to its gateway.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Target {
    pub(super) peer: Peer,
    pub(super) purpose: Purpose,
    /// When a light node's feed began. Its outcomes arrive there, so a new feed needs a resend.
    pub(super) feed: Option<Instant>,
}

/// Everything about the leader that differs between a replica and a light node.
pub trait LeaderPath: Sync {
    /// Returns the leader that this node knows of.
    fn leader(&self, shared: &Requests) -> Option<NodeId>;

    /// Returns `true` if this node has heard of a leader with a quorum within `timeout`.
    fn is_in_contact(&self, shared: &Requests, timeout: Duration) -> bool;

    /// Calls the leader. Returns `None` without an answer, or if this node is the leader.
    fn call<'a>(
        &self,
        shared: &'a Requests,
        call: &'a Call,
        timeout: Duration,
    ) -> BoxFuture<'a, Option<Answer>>;

    /// Resolves when a call to `leader` is no longer worth waiting for.
    fn interrupted<'a>(&self, shared: &'a Requests, leader: NodeId) -> BoxFuture<'a, ()>;

    /// Returns the node that takes this node's writes now.
    fn write_target(&self, shared: &Requests) -> Option<Target>;

    /// Returns `true` if a writer that has no stream and no writes need not try to connect.
    fn may_rest(&self, shared: &Requests) -> bool;
}

impl Requests {
    /// Returns the path that fits this node's current role.
    pub fn path(&self) -> &'static dyn LeaderPath {
        if self.replica.state.is_light() { &ThroughGateway } else { &Direct }
    }
}

struct Direct;

impl LeaderPath for Direct {
    fn leader(&self, shared: &Requests) -> Option<NodeId> {
        shared.observers.leader().map(|(id, _)| id)
    }

    fn is_in_contact(&self, shared: &Requests, timeout: Duration) -> bool {
        let replica = &shared.replica;
        if !replica.is_leader() {
            return shared.last_renewal.lock().elapsed() <= timeout;
        }
        let metrics = replica.raft().metrics();
        let metrics = metrics.borrow_watched();
        let is_alone = each_voter(&metrics.membership_config).all(|id| id == replica.node);
        is_alone || metrics.last_quorum_acked.is_some_and(|at| at.into_inner().elapsed() <= timeout)
    }

    fn call<'a>(
        &self,
        shared: &'a Requests,
        call: &'a Call,
        timeout: Duration,
    ) -> BoxFuture<'a, Option<Answer>> {
        Box::pin(async move {
            let replica = &shared.replica;
            let (leader, placement) =
                shared.observers.leader().filter(|(id, _)| *id != replica.node)?;
            replica.links.call(&replica.links.peer(leader, &placement), call, timeout).await.ok()
        })
    }

    fn interrupted<'a>(&self, shared: &'a Requests, leader: NodeId) -> BoxFuture<'a, ()> {
        Box::pin(shared.observers.leader_changed(leader))
    }

    fn write_target(&self, shared: &Requests) -> Option<Target> {
        let links = &shared.replica.links;
        let (leader, placement) = shared.observers.leader()?;
        let peer = links.peer(leader, &placement);
        let purpose = links.purpose(Class::Forward);
        // The engine names the leader of a new formation before its snapshot is installed. Until
        // then, this node's session id is that of the old formation.
        let state = &shared.replica.state;
        let is_unverified = state.awaited_snapshot().is_some() && state.pending.session().is_some();
        (!is_unverified).then_some(Target { peer, purpose, feed: None })
    }

    fn may_rest(&self, shared: &Requests) -> bool {
        !shared.replica.links.formation().is_some()
    }
}

struct ThroughGateway;

impl LeaderPath for ThroughGateway {
    fn leader(&self, shared: &Requests) -> Option<NodeId> {
        shared.replica.light_leader()
    }

    fn is_in_contact(&self, shared: &Requests, timeout: Duration) -> bool {
        shared.replica.uplink.leaderless_for() <= timeout
    }

    fn call<'a>(
        &self,
        shared: &'a Requests,
        call: &'a Call,
        timeout: Duration,
    ) -> BoxFuture<'a, Option<Answer>> {
        Box::pin(async move {
            let question = Question::Leader { call: codec::encode(call), timeout };
            let deadline = Instant::now() + timeout;
            let answer = shared.replica.ask_gateway(question, Some(deadline)).await.ok()??;
            codec::decode(&answer).ok()?
        })
    }

    /// Never resolves: the gateway chooses the leader, and answers for it.
    fn interrupted<'a>(&self, _: &'a Requests, _: NodeId) -> BoxFuture<'a, ()> {
        Box::pin(std::future::pending())
    }

    fn write_target(&self, shared: &Requests) -> Option<Target> {
        let route = shared.replica.uplink.route()?;
        let purpose =
            Purpose { class: Class::Forward, group: LIGHT_GROUP, formation: route.formation };
        Some(Target { peer: route.gateway, purpose, feed: Some(route.since) })
    }

    /// The writer is woken when a gateway appears, so it need not poll for one.
    fn may_rest(&self, shared: &Requests) -> bool {
        self.write_target(shared).is_none() && !shared.replica.state.pending.is_session_lost()
    }
}
