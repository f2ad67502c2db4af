//! Draining: a node gives up its vote ahead of leaving, and keeps serving.
//!
//! The node gossips that it drains, so every later leader knows. `cluster/voters` moves the
//! votes. Invariant: a node that drains can still vote when no other node stays.

use std::time::Duration;

use futures_util::future::BoxFuture;
use tokio::time::{Instant, sleep};

use super::Node;
use super::life::LifeEvent;
use crate::base::ids::NodeId;
use crate::base::time::timeouts;
use crate::net::gossip::{Facts, State};

/// Gossip fact set by a draining node whose configuration allows it to vote.
const DRAIN_FACT: &str = "drains";
/// Gossip fact that says whether a node may vote. Leaders on 0.3.0 ignore [`DRAIN_FACT`], so a
/// draining node also sets this to false while another node can take its vote.
const VOTE_FACT: &str = "vote";
/// How long a drain waits for a leader, without which no vote can move.
const LEADER_TIMEOUT: Duration = timeouts::SILENCE_TIMEOUT.saturating_mul(2);

/// Returns `true` if the member is draining. It may then vote regardless of [`VOTE_FACT`].
pub(super) fn is_draining(facts: &Facts) -> bool {
    facts.others.contains_key(DRAIN_FACT)
}

impl Node {
    /// Transfers this node's leadership and vote to nodes that stay, and keeps serving.
    ///
    /// Call this when the process begins to shut down, and [`Node::leave`] when its work is done.
    /// If the process is killed in between, the cluster loses no voter. If all nodes are draining,
    /// they vote as usual. A drain cannot be undone.
    ///
    /// Returns when this node has no vote, when no other node stays, or after 10 s without a leader.
    /// A successor may first have to receive the state, however long that takes.
    ///
    /// # Cancel safety
    /// This method is cancel safe: a drain that has started continues.
    pub fn drain(&self) -> BoxFuture<'_, ()> {
        Box::pin(async {
            self.transition(&LifeEvent::DrainRequested);
            self.0.consensus.begin_drain();
            if self.0.config.node.vote {
                self.0.membership.put(DRAIN_FACT, "true").await;
            }
            let consensus = &self.0.consensus;
            let mut last_led = Instant::now();
            while self.life().is_running()
                && consensus.votes()
                && self.expects_successor()
                && last_led.elapsed() < LEADER_TIMEOUT
            {
                sleep(timeouts::STEP_INTERVAL).await;
                if consensus.has_leader() {
                    last_led = Instant::now();
                }
            }
        })
    }

    /// Like [`Self::has_staying_peer`], but also counts the nodes that gossip does not show yet.
    fn expects_successor(&self) -> bool {
        let view = self.0.membership.view();
        let is_unseen = |id: &NodeId| view.get(id).is_none_or(|member| !member.alive);
        self.has_staying_peer()
            || self.0.consensus.has_promotable_node()
            || self.replica_nodes().iter().any(is_unseen)
    }

    /// Returns `true` if another member may vote and is neither draining nor leaving.
    fn has_staying_peer(&self) -> bool {
        let view = self.0.membership.view();
        let sessions = self.0.consensus.replicas();
        let others: Vec<_> = sessions.borrow().values().map(|peer| peer.node).collect();
        view.values().filter(|it| it.id != self.0.id && others.contains(&it.id)).any(|member| {
            let facts = &member.facts;
            let may_vote = facts.others.get(VOTE_FACT).is_none_or(|vote| vote != "false");
            member.alive && may_vote && facts.state != State::Leaving && !is_draining(facts)
        })
    }
}

/// Reports draining members to consensus until the node leaves.
pub(super) async fn run(node: Node) {
    let mut views = node.0.membership.changes();
    let mut sessions = node.0.consensus.replicas();
    let mut offers_vote = true;
    loop {
        let view = views.borrow_and_update().clone();
        let draining = view.values().filter(|it| is_draining(&it.facts)).map(|it| it.id);
        let draining: Vec<_> = draining.collect();
        node.0.consensus.set_draining(&draining);
        let drains = draining.contains(&node.0.id);
        // Offer the vote exactly when no other node stays.
        if drains && offers_vote == node.has_staying_peer() {
            offers_vote = !offers_vote;
            node.0.membership.put(VOTE_FACT, &offers_vote.to_string()).await;
        }
        tokio::select! {
            biased;
            () = node.ends() => return,
            changed = views.changed() => if changed.is_err() { return },
            changed = sessions.changed(), if drains => if changed.is_err() { return },
        }
    }
}
