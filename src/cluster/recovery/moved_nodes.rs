//! Keeps a node that has moved to another host with its data from looking dead on this one.
//!
//! Such a node leaves a free lock file behind, which would otherwise prove its death. A lock is
//! voided only if its node replied after the lock was found free.
//!
//! This is one of two protections for a node that keeps its id. The other is in `deaths.rs`: the
//! lock of a node with a data folder counts only for a session that was open while the lock was
//! seen held. Its other sessions end after `session_timeout`. A voided lock file is empty, and
//! proves nothing.

use std::collections::BTreeSet;
use std::sync::Arc;

use futures_util::future::join_all;
use quorate_base::ids::NodeId;
use quorate_base::time::{beat, timeouts};
use quorate_disk::locks::Evidence;
use quorate_raft::replica::wire::{Answer, Call};

use super::shared::Recovery;

/// Voids the locks of moved nodes, so that they do not look dead. Runs until the node is dropped.
pub(crate) async fn run(shared: Arc<Recovery>) {
    let shared = &*shared;
    let mut has_warned = false;
    let mut has_dead = true;
    loop {
        // A node must end before it can move, and needs time to start elsewhere.
        beat::next(if has_dead { timeouts::IDLE_INTERVAL } else { timeouts::UPKEEP_INTERVAL })
            .await;
        let mut nodes: BTreeSet<NodeId> = shared.replica.voters().into_iter().collect();
        nodes.extend(shared.replica.state.replicas().borrow().values().map(|peer| peer.node));
        nodes.extend(shared.observers.upstream.known_nodes());
        let host = &shared.replica.links.host;
        nodes.retain(|node| host.evidence(*node) == Evidence::Dead { is_durable: true });
        has_dead = !nodes.is_empty();
        let ask = async |node: NodeId| is_reachable(shared, node).await.then_some(node);
        for node in join_all(nodes.into_iter().map(ask)).await.into_iter().flatten() {
            match host.invalidate(node) {
                Ok(()) => tracing::info!(%node, "a node that ended on this host runs again"),
                Err(error) if !std::mem::replace(&mut has_warned, true) => {
                    tracing::warn!(%error, %node, "the node runs on another host: remove its lock file here");
                }
                Err(_) => {}
            }
        }
    }
}

async fn is_reachable(shared: &Recovery, node: NodeId) -> bool {
    let Some(placement) = shared.observers.placement_of(node) else {
        return false;
    };
    let peer = shared.replica.links.peer(node, &placement);
    let answer =
        shared.replica.links.call(&peer, &Call::Survey, timeouts::LOCAL_CALL_TIMEOUT).await;
    matches!(answer, Ok(Answer::Surveyed { .. }))
}
