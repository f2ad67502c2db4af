//! Tells pub/sub which nodes to exchange messages with as members come and go, and declares a
//! starting node ready once those connections work.
//!
//! Invariant: a node is ready only after the cluster has registered it (its session is open) and
//! the messages of all other nodes reach it, so its subscriptions miss nothing. The cluster must
//! also have reached [`Level::MINIMUM`], so that the node's other code can rely on its features.

use std::collections::BTreeSet;
use std::sync::Arc;

use futures_util::FutureExt;
use futures_util::future::join_all;
use quorate_base::ids::SessionId;
use quorate_base::time::timeouts;
use quorate_cluster::SessionPeer;
use quorate_data::command::{ClusterCommand, Command, Level, Operation, Reply, Request};
use quorate_net::gossip::State;
use quorate_net::pubsub::Roster;
use tokio::sync::{mpsc, oneshot};
use tokio::time::sleep;

use crate::node::lifetime::life::LifeEvent;
use crate::node::{Node, fleet};

/// Reports this host's dead processes to pub/sub, so it need not wait for their sessions to end.
pub(in crate::node) async fn report_deaths(node: &Node) {
    let mut deaths = node.consensus().dead();
    let mut reported = BTreeSet::new();
    while node.life().is_running() {
        let dead = deaths.borrow_and_update().clone();
        for peer in dead.difference(&reported) {
            node.pubsub().died(*peer);
            node.0.recorder.record_death(*peer);
        }
        reported = dead;
        if deaths.changed().await.is_err() {
            return;
        }
    }
}

/// Keeps pub/sub's list of replicas and light nodes current until this node has left. Also marks
/// the node as ready.
pub(in crate::node) async fn maintain_links(node: Node) {
    let consensus = node.consensus();
    let mut sessions = consensus.sessions();
    let mut replicas = consensus.replicas();
    let mut light = consensus.watch_light();
    let mut gateway = consensus.gateway();
    let mut hand_overs = hand_over_requests(&node);
    let mut is_attaching = false;
    let mut last_session = None;
    node.0.notifier.keep_copy();
    loop {
        // State loaded from disk may still contain the previous process's session.
        let session = consensus.session().filter(|id| sessions.borrow().contains_key(id));
        // A new session is listed a moment before its role is.
        let has_role = |id: &SessionId| consensus.is_light() || replicas.borrow().contains_key(id);
        let session = session.filter(|id| is_attaching || has_role(id));
        node.pubsub().set_roster(roster(&node));
        if session.is_some() {
            let previous = std::mem::replace(&mut last_session, session);
            if previous.is_some() && previous != session {
                // While this node had no session, others may have joined, published and left.
                node.pubsub().was_apart();
            }
        }
        if let Some(session) = session
            && !is_attaching
        {
            is_attaching = true;
            // Spawned, so that this loop keeps unlinking peers whose sessions end meanwhile.
            node.spawn("readiness", become_ready(node.clone(), session));
        }
        if node.life().has_handed_over() && session.is_none() {
            return;
        }
        let changed = tokio::select! {
            biased;
            () = node.pubsub().stopped() => return,
            changed = sessions.changed() => changed,
            changed = replicas.changed() => changed,
            changed = light.changed() => changed,
            changed = gateway.changed() => changed,
            // Comes last, so that the roster is current.
            Some(done) = hand_overs.recv() => {
                let pubsub = node.pubsub().clone();
                node.task("message hand-over").spawn(async move { pubsub.hand_over().map(|()| drop(done)).await });
                Ok(())
            }
        };
        if changed.is_err() {
            return;
        }
    }
}

/// Returns a channel on which consensus asks pub/sub to move this replica's light nodes to other
/// gateways. Consensus waits until the received sender is dropped.
fn hand_over_requests(node: &Node) -> mpsc::Receiver<oneshot::Sender<()>> {
    let (requests, receiver) = mpsc::channel(1);
    node.consensus().set_hand_over_hook(Arc::new(move || {
        let requests = requests.clone();
        Box::pin(async move {
            let (done, wait) = oneshot::channel();
            if requests.send(done).await.is_ok() {
                let _dropped = wait.await;
            }
        })
    }));
    receiver
}

fn roster(node: &Node) -> Roster {
    let consensus = node.consensus();
    let address = |peer: &SessionPeer| (peer.node, peer.placement.address);
    let mut roster = Roster { is_light: consensus.is_light(), ..Roster::default() };
    roster.gateway = *consensus.gateway().borrow();
    roster.replicas = consensus.replicas().borrow().values().map(address).collect();
    if !roster.is_light || roster.replicas.contains_key(&node.id()) || node.pubsub().is_in_mesh() {
        roster.members = consensus.sessions().borrow().values().map(|peer| peer.node).collect();
    }
    roster
}

async fn become_ready(node: Node, session: SessionId) {
    if let Err(reason) = reach_minimum_level(&node).await {
        return node.fail(&reason);
    }
    node.pubsub().settled().await;
    attach_all(&node, session).await;
    if node.0.start.was_held() {
        // Light nodes may attach to this one while its own game is still starting.
        node.0.notifier.begin_messages(|| node.pubsub().begin_serving());
    }
    fleet::admit(&node).await;
    node.0.notifier.begin(|| {
        node.pubsub().begin_serving();
        node.life().transition(&LifeEvent::CaughtUp);
    });
    if !node.life().is_running() {
        // Gossip must keep saying so, or the others would take the exit for a silence.
        return;
    }
    node.0.handles.membership.set_state(State::Ready).await;
    tracing::info!(node = %node.id(), "in sync with the cluster");
}

/// Has the leader raise the feature level to the minimum, if it is lower. Fails if a member of an
/// older release forbids that. This node must not stay then, because it could get a vote.
async fn reach_minimum_level(node: &Node) -> Result<(), String> {
    while node.level() < Level::MINIMUM && node.life().is_running() {
        let upgrade = Command::Cluster(ClusterCommand::Upgrade(Level::MINIMUM));
        let request = Request::One(Operation::new(0, upgrade));
        let replies = node.consensus().submit(vec![request]).await;
        let Ok([Reply::Error(refusal)]) = replies.as_deref() else {
            sleep(timeouts::FAST_POLL_INTERVAL).await;
            continue;
        };
        if let Some(obstacle) = node.consensus().obstacle_to_minimum_level().await {
            return Err(format!(
                "this release needs feature level {}, but {obstacle}; remove that cap from all nodes first",
                Level::MINIMUM
            ));
        }
        // A leader of an older release also waits for silent members.
        tracing::warn!(%refusal, "waiting for the feature level to rise");
        sleep(timeouts::UPKEEP_INTERVAL).await;
    }
    Ok(())
}

/// Waits for a peer stream from each replica that may not have linked this node yet. An unreachable
/// one is skipped, since its session will expire.
async fn attach_all(node: &Node, session: SessionId) {
    let replicas = node.consensus().linked_replicas();
    // A newer node links this one before it is ready, unless this one was light at that time.
    let has_light_nodes = node.consensus().sessions().borrow().len() > replicas.len();
    let peers = replicas.iter().filter(|(id, _)| **id < session || has_light_nodes);
    let attach = |(_, peer): (&SessionId, &SessionPeer)| {
        let id = peer.node;
        let address = peer.placement.address;
        async move {
            if let Err(error) = node.pubsub().attach_linked(id).await {
                tracing::warn!(%address, %error, "no messages from a node yet");
            }
        }
    };
    join_all(peers.map(attach)).await;
}
