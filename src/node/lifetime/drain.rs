//! Prepares a node for shutdown by moving its Raft leadership and its vote to other nodes, while it
//! keeps serving. This is called *draining*. A kill afterwards does not cost the cluster its
//! majority.
//!
//! The node gossips that it drains, so every later leader knows. `cluster/voters` moves the votes.
//! Invariant: a node that drains can still vote when no other node stays.

use std::sync::Arc;
use std::time::Duration;

use quorate_base::ids::NodeId;
use quorate_base::time::timeouts;
use quorate_cluster::Consensus;
use quorate_net::gossip::{Facts, Membership, State};
use tokio::sync::watch;
use tokio::time::{Instant, sleep};

use super::life::LifeEvent;
use super::life_watch::LifeWatch;
use crate::node::handles::Handles;
use crate::node::peers::members::Members;

/// Gossip fact set by a draining node whose configuration allows it to vote.
const DRAIN_FACT: &str = "drains";
/// The value of [`DRAIN_FACT`]. With any other, a leader of 0.8.0 would never let this node keep
/// its vote.
const MAY_KEEP_VOTE: &str = "may-keep";
/// Gossip fact that says whether a node may vote.
const VOTE_FACT: &str = "vote";
/// Gossip fact in which a leader lists the draining nodes that keep their votes.
const KEPT_FACT: &str = "kept-votes";
/// How long a drain waits for a leader, without which no vote can move.
const LEADER_TIMEOUT: Duration = timeouts::SILENCE_TIMEOUT.saturating_mul(2);

/// Returns `true` if the member is draining. It may then vote regardless of [`VOTE_FACT`],
/// which a draining node of 0.8.0 sets to false.
pub(in crate::node) fn is_draining(facts: &Facts) -> bool {
    facts.others.contains_key(DRAIN_FACT)
}

/// Offers this node's leadership and vote to the others, and follows their drains.
pub(in crate::node) struct Drain {
    /// Whether the program has asked for a drain. That outlasts the state `Draining` in a leave.
    is_requested: watch::Sender<bool>,
    may_vote: bool,
    id: NodeId,
    consensus: Consensus,
    membership: Arc<Membership>,
    life: LifeWatch,
    members: Members,
}

impl Drain {
    pub(in crate::node) fn new(handles: &Handles) -> Self {
        Self {
            is_requested: watch::Sender::default(),
            may_vote: handles.config.node.vote,
            id: handles.id,
            consensus: handles.consensus.clone(),
            membership: Arc::clone(&handles.membership),
            life: handles.life.clone(),
            members: handles.members.clone(),
        }
    }

    /// See [`Node::drain`](crate::node::Node::drain).
    pub(in crate::node) async fn start(&self) {
        self.set_drain(true);
        let consensus = &self.consensus;
        let mut last_led = Instant::now();
        while self.life.is_running()
            && *self.is_requested.borrow()
            && consensus.votes()
            && self.expects_successor()
            && !self.keeps_vote()
            && last_led.elapsed() < LEADER_TIMEOUT
        {
            sleep(timeouts::STEP_INTERVAL).await;
            if consensus.has_leader() {
                last_led = Instant::now();
            }
        }
    }

    /// See [`Node::cancel_drain`](crate::node::Node::cancel_drain).
    pub(in crate::node) fn cancel(&self) {
        if !self.life.is_leaving() {
            self.set_drain(false);
        }
    }

    fn set_drain(&self, is_draining: bool) {
        let event = if is_draining { LifeEvent::DrainRequested } else { LifeEvent::DrainCancelled };
        // The channel's lock keeps the three in step if two threads call this at once.
        self.is_requested.send_if_modified(|drains| {
            self.life.transition(&event);
            self.consensus.set_own_drain(is_draining);
            std::mem::replace(drains, is_draining) != is_draining
        });
    }

    /// Returns `true` if the leader has decided that this draining node keeps its vote.
    fn keeps_vote(&self) -> bool {
        let view = self.membership.view();
        let leader = self.consensus.leader().and_then(|leader| view.get(&leader));
        let kept = leader.and_then(|leader| leader.facts.others.get(KEPT_FACT));
        kept.is_some_and(|kept| kept.split(',').any(|id| id == self.id.to_string()))
    }

    /// Like [`Self::has_staying_peer`], but also counts the nodes that gossip does not show yet.
    fn expects_successor(&self) -> bool {
        let view = self.membership.view();
        let is_unseen = |id: &NodeId| view.get(id).is_none_or(|member| !member.alive);
        self.has_staying_peer()
            || self.consensus.has_promotable_node()
            || self.members.replica_nodes().iter().any(is_unseen)
    }

    /// Returns `true` if another member may vote and is neither draining nor leaving.
    fn has_staying_peer(&self) -> bool {
        let view = self.membership.view();
        let sessions = self.consensus.replicas();
        let others: Vec<_> = sessions.borrow().values().map(|peer| peer.node).collect();
        view.values().filter(|it| it.id != self.id && others.contains(&it.id)).any(|member| {
            let facts = &member.facts;
            let may_vote = facts.others.get(VOTE_FACT).is_none_or(|vote| vote != "false");
            member.alive && may_vote && facts.state != State::Leaving && !is_draining(facts)
        })
    }

    /// Gossips this node's drain and its decisions as a leader, and reports draining members to
    /// consensus, until the node leaves.
    pub(in crate::node) async fn run(self: Arc<Self>) {
        let mut views = self.membership.changes();
        let mut requests = self.is_requested.subscribe();
        let mut decisions = self.consensus.kept_drainers();
        let mut gossiped = Gossiped::default();
        loop {
            let view = views.borrow_and_update().clone();
            let draining = view.values().filter(|it| is_draining(&it.facts)).map(|it| it.id);
            self.consensus.set_draining(&draining.collect::<Vec<_>>());
            let drains = *requests.borrow_and_update() && self.may_vote;
            let kept: Vec<_> =
                decisions.borrow_and_update().iter().map(NodeId::to_string).collect();
            gossiped.update(&self.membership, Gossiped { drains, kept: kept.join(",") }).await;
            // `self` keeps the senders of the requests and of the decisions alive.
            tokio::select! {
                biased;
                () = self.life.ends() => return,
                changed = views.changed() => if changed.is_err() { return },
                _ = requests.changed() => {}
                _ = decisions.changed() => {}
            }
        }
    }
}

/// What this node gossips about drains.
#[derive(Default)]
struct Gossiped {
    drains: bool,
    kept: String,
}

impl Gossiped {
    /// Gossips what differs in `next`.
    async fn update(&mut self, membership: &Membership, next: Self) {
        if next.drains && !self.drains {
            membership.put(DRAIN_FACT, MAY_KEEP_VOTE).await;
        }
        if self.drains && !next.drains {
            membership.remove(DRAIN_FACT).await;
        }
        if next.kept != self.kept {
            membership.put(KEPT_FACT, &next.kept).await;
        }
        *self = next;
    }
}
