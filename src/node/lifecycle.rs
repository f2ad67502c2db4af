//! The life of a node: joining, serving, leaving, and the failures that end it.
//!
//! Invariant: a node is ready only after its session is open and messages reach it from every node
//! with an older session, so its subscriptions miss nothing.

use std::collections::{BTreeMap, BTreeSet};

use futures_util::future::{BoxFuture, join_all};
use tokio::task::JoinHandle;

use super::fleet::{self, BootstrapMode};
use super::{Config, Node};
use crate::consensus::{Backup, Recovered, Refusal, SessionPeer, SessionPeers};
use crate::ids::SessionId;
use crate::membership::State;

type Task = JoinHandle<()>;

/// Where a node is in its life; later phases are greater.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Phase {
    Joining,
    Syncing,
    Ready,
    Leaving,
}

impl Node {
    pub(super) fn phase(&self) -> Phase {
        *self.0.phase.borrow()
    }

    pub(super) fn advance_to(&self, phase: Phase) {
        self.0.phase.send_if_modified(|current| {
            let is_later = *current < phase;
            if is_later {
                *current = phase;
            }
            is_later
        });
    }

    /// Ends the node because it cannot keep its promises.
    pub(super) fn fail(&self, why: &str) {
        if self.phase() == Phase::Leaving {
            return;
        }
        tracing::error!(why, "this node cannot go on");
        self.0.failure.send_if_modified(|failure| {
            let is_first = failure.is_none();
            if is_first {
                *failure = Some(why.to_owned());
            }
            is_first
        });
    }

    /// Gives the lead and the vote of this node to others, while it goes on to serve: the first part of [`Node::leave`], to be
    /// done before the ports are closed. Takes about 1.5 s at most, or 7 s if a node is 200 ms away; the last node of a rendezvous also
    /// waits for others that join or leave.
    pub fn hand_over(&self) -> BoxFuture<'_, ()> {
        Box::pin(async {
            self.before_leave().await;
            self.advance_to(Phase::Leaving);
            // Clients that look for a node are sent to others from here on.
            self.advertise_redis_endpoint(None).await;
            self.0.consensus.hand_over().await;
        })
    }

    /// Leaves the cluster on purpose: hands over, ends the session, says goodbye, and stops. Takes about 3 s at most, or 11 s if a node is 200 ms away. The last node
    /// of a rendezvous also waits for others that join or leave, and saves the state.
    pub fn leave(&self) -> BoxFuture<'_, ()> {
        Box::pin(async {
            let is_last = self.before_leave().await;
            self.advance_to(Phase::Leaving);
            self.release_claims().await;
            if is_last {
                self.0.consensus.leave().await;
            } else {
                tokio::join!(self.0.membership.leave(), self.0.consensus.leave());
            }
            // The last messages to a peer that has just died would keep the state waiting, and who is to have it.
            tokio::join!(self.0.pubsub.stop(), async {
                self.before_stop().await;
                self.0.consensus.stop().await;
                self.after_stop().await;
            });
            self.0.membership.stop();
            self.0.transport.close("leaving").await;
        })
    }

    /// Forms the cluster anew of this node alone, under the next epoch: for an operator who knows that the majority is gone for
    /// good. What it had acknowledged and this node has not heard of is lost.
    ///
    /// # Errors
    /// When there is a leader with a quorum, or nothing to go on from.
    pub fn recover(&self) -> BoxFuture<'_, Result<Recovered, Refusal>> {
        Box::pin(self.0.consensus.recover())
    }
}

/// What a node tells about itself before it is in a cluster.
pub(super) fn initial_state(config: &Config) -> State {
    match BootstrapMode::from_config(config) {
        BootstrapMode::Counted(_) => {
            State::Forming { expect: config.cluster.bootstrap_expect.into() }
        }
        BootstrapMode::Alone | BootstrapMode::Any | BootstrapMode::Join => State::Joining,
    }
}

/// Takes the node from its start to ready, and keeps its links in step with the sessions. Runs until the node leaves.
pub(super) async fn run(node: Node, mut backup: Option<Backup>) {
    node.limit_scripts();
    let mode = BootstrapMode::from_config(&node.0.config);
    // With seeds, a restore first looks at the fleet.
    let result = match backup.take_if(|_| node.0.config.node.seeds.is_empty()) {
        Some(backup) => node.0.consensus.form_from(backup).await,
        None if mode == BootstrapMode::Alone => node.0.consensus.form_alone().await,
        None => Ok(()),
    };
    if let Err(error) = result {
        return node.fail(&error.to_string());
    }
    tokio::join!(
        maintain_links(node.clone()),
        fleet::seek_cluster(&node, mode, backup),
        fleet::run(&node),
        sync_addresses(&node),
        report_deaths(&node)
    );
}

/// Tells pub/sub which processes of this host have died, for which it need not wait until their sessions end.
async fn report_deaths(node: &Node) {
    let mut deaths = node.0.consensus.dead();
    let mut reported = BTreeSet::new();
    while node.phase() < Phase::Leaving {
        let dead = deaths.borrow_and_update().clone();
        for peer in dead.difference(&reported) {
            node.0.pubsub.died(*peer);
            node.record_death(*peer);
        }
        reported = dead;
        if deaths.changed().await.is_err() {
            return;
        }
    }
}

/// Tells consensus where nodes are reached, and the history who they are, as gossip has it.
async fn sync_addresses(node: &Node) {
    let mut views = node.0.membership.changes();
    while node.phase() < Phase::Leaving {
        let view = views.borrow_and_update().clone();
        let addresses = view.values().map(|member| (member.id, member.facts.address)).collect();
        node.0.consensus.set_addresses(addresses);
        node.revise_history(&view);
        if views.changed().await.is_err() {
            return;
        }
    }
}

/// Links this node to every other whose session is open, and makes it ready once the first links are up both ways.
async fn maintain_links(node: Node) {
    let mut sessions = node.0.consensus.sessions();
    let mut linked: BTreeMap<SessionId, SessionPeer> = BTreeMap::new();
    let mut is_attaching = false;
    let mut last_session = None;
    loop {
        let open = sessions.borrow_and_update().clone();
        // What comes from a disk may still hold the session of the process before this one.
        let session = node.0.consensus.session().filter(|session| open.contains_key(session));
        relink(&node, &linked, &open);
        node.record_session_changes(&linked, &open);
        linked = open;
        if session.is_some() {
            let previous = std::mem::replace(&mut last_session, session);
            if previous.is_some() && previous != session {
                // This node was out of the cluster: others may have come, published and left meanwhile.
                node.0.pubsub.was_apart();
            }
        }
        if let Some(session) = session
            && !is_attaching
        {
            is_attaching = true;
            // Beside this loop, which goes on to unlink those whose session ends meanwhile.
            tokio::spawn(become_ready(node.clone(), session, linked.clone()));
        }
        if node.phase() == Phase::Leaving || sessions.changed().await.is_err() {
            return;
        }
    }
}

async fn become_ready(node: Node, session: SessionId, sessions: SessionPeers) {
    attach_all(&node, session, &sessions).await;
    fleet::admit(&node).await;
    node.begin_notifying();
    node.advance_to(Phase::Ready);
    node.0.membership.set_state(State::Ready).await;
    tracing::info!(node = %node.0.id, "in sync with the cluster");
}

fn relink(node: &Node, before: &SessionPeers, after: &SessionPeers) {
    // A node that comes back with its id may come back under another address.
    let contains = |peers: &SessionPeers, peer: &SessionPeer| {
        let mut others = peers.values();
        others.any(|o| o.node == peer.node && o.placement.address == peer.placement.address)
    };
    for peer in before.values().filter(|peer| !contains(after, peer)) {
        node.0.pubsub.unlink(peer.node);
    }
    for peer in after.values().filter(|peer| peer.node != node.0.id && !contains(before, peer)) {
        node.0.pubsub.link(peer.node, peer.placement.address);
    }
}

/// Waits until each node whose session is older has its peer stream to this one up. A node whose session is younger sees to it
/// itself. One that cannot be reached is as good as dead: its session will end.
async fn attach_all(node: &Node, session: SessionId, sessions: &SessionPeers) {
    let older = sessions.iter().filter(|(id, peer)| **id < session && peer.node != node.0.id);
    let attach = |(_, peer): (&SessionId, &SessionPeer)| {
        let (id, address) = (peer.node, peer.placement.address);
        async move {
            if let Err(error) = node.0.pubsub.attach(id, address).await {
                tracing::warn!(%address, %error, "no messages from a node yet");
            }
        }
    };
    join_all(older.map(attach)).await;
}

/// Ends the node when gossip, consensus or a task of its own has ended by itself.
pub(super) async fn watch_failures(
    node: Node,
    (accept_task, lifecycle_task, event_task, notify_task): (Task, Task, Task, Task),
) {
    let reason = tokio::select! {
        error = node.0.membership.stopped() => error.to_string(),
        error = node.0.consensus.failed() => error.to_string(),
        _ = accept_task => "the transport has ended".to_owned(),
        _ = lifecycle_task => "the task that keeps this node in its cluster has ended".to_owned(),
        _ = event_task => "the task that reports events has ended".to_owned(),
        _ = notify_task => "the task that sends keyspace notifications has ended".to_owned(),
    };
    node.fail(&reason);
}
