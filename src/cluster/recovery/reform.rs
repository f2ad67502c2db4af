//! Enters the next formation, on the node that starts it and on the nodes that follow.
//!
//! Informs the other nodes; `rebase` replaces the engine. Invariant: an established node with a
//! data folder sets it aside only for a successor that has all of its acknowledged writes.

use std::sync::Arc;

use super::destination::Destination;
use super::formation::{self, Candidate};
use super::manual_recovery::skipped_epochs;
use super::shared::Recovery;
use crate::base::ids::{FormationId, NodeId, Placement};
use crate::base::ordered::OrdMap;
use crate::data::command::Level;
use crate::disk::locks::Evidence;
use crate::raft::replica::engine::Phase;
use crate::raft::replica::wire::{Answer, Call};

/// Resets the recovery state after this node has started `next`, and notifies the other nodes.
pub(crate) fn finish_reform(shared: &Arc<Recovery>, next: FormationId, origin: String) {
    shared.reset_recovery(Some(origin));
    announce(shared, next);
}

/// Announces `next` to all nodes that may be alive, which is faster than gossip.
fn announce(shared: &Arc<Recovery>, next: FormationId) {
    let sessions = shared.replica.state.replicas().borrow().clone();
    let is_dead = |id| matches!(shared.replica.links.host.evidence(id), Evidence::Dead { .. });
    let mut others: OrdMap<_, _> =
        sessions.into_values().map(|it| (it.node, it.placement)).collect();
    others.extend(shared.living.lock().iter().map(|it| (it.node, it.placement.clone())));
    for (other, target) in
        others.into_iter().filter(|(id, _)| *id != shared.replica.node && !is_dead(*id))
    {
        let shared = Arc::clone(shared);
        let node = shared.replica.node;
        let placement = shared.replica.placement.clone();
        let call = Call::Reformed { formation: next, node, placement };
        shared.replica.task("announcement").spawn(async move {
            let peer = shared.replica.links.peer(other, &target);
            // A node that misses the call learns the formation by gossip.
            let _answer = shared.replica.links.call(&peer, &call, shared.call_timeout()).await;
        });
    }
}

/// Handles a survivor's announcement that it has started `formation`.
pub(crate) fn handle_announcement(
    shared: &Arc<Recovery>,
    formation: FormationId,
    node: NodeId,
    placement: Placement,
) -> Answer {
    let current = shared.replica.links.formation();
    let promised = shared.replica.yield_promise.is_for(formation);
    // Another branch may lack this node's writes, so `split` must merge them instead.
    let is_successor = formation.succeeds(current) && !shared.observers.has_live_leader();
    if !formation.follows(current) || !(promised || is_successor) {
        return Answer::Refused { reason: format!("in formation {current}") };
    }
    let shared = Arc::clone(shared);
    shared.replica.task("new formation").spawn(async move {
        let member = Candidate { node, placement, formation: Some(formation), is_forming: false };
        let members = [member];
        follow(&shared, formation, &members).await;
        formation::step(&shared, &members, None).await;
    });
    Answer::Done
}

/// Returns `true` if an operator must decide what happens to this node's data folder.
///
/// Otherwise in-memory voters have died, and `next` has continued with every acknowledged write.
pub(super) fn needs_operator(shared: &Recovery, next: FormationId) -> bool {
    // With a store, its lease has decided, and the files are set aside.
    if shared.store.permit().is_attached() {
        return false;
    }
    let before = shared.replica.links.formation();
    // A larger gap may hide a recovery, even one from an older epoch than this node's.
    // Without journals no gap is allowed, because survivors may have lost the last writes.
    let gap_max = skipped_epochs(shared) / 10;
    let is_close = next.succeeds(before) && next.epoch - before.epoch <= gap_max;
    // Below level 4, an earlier release may have recovered without a mark.
    !is_close || next.is_recovered() || shared.replica.state.level() < Level::V0_4
}

/// Moves to the successor formation `next`. A durable node stops, or moves through `split::join`.
///
/// `others` must include a member of `next`.
pub(crate) async fn follow(shared: &Recovery, next: FormationId, others: &[Candidate]) {
    let before = shared.replica.links.formation();
    if !next.follows(before) || shared.splits.has_left(next) {
        return;
    }
    // After a take, a permit of the old tenure must not carry over. Without a store there is none.
    if next.epoch - before.epoch > super::take::SKIPPED_EPOCHS {
        shared.store.permit().revoke();
    }
    if shared.replica.log.is_durable() {
        // An empty folder has nothing to discard. Its node joins through `formation::step`.
        if shared.replica.has_entries() && needs_operator(shared, next) {
            stop(shared, next).await;
        }
        return;
    }
    tracing::warn!(%before, %next, "the cluster was formed anew; following it with its state in place of this node's");
    if let Err(error) = shared.abandon(Destination::new(next, others)).await {
        tracing::error!(%error, "could not follow");
        return;
    }
    shared.replica.links.host.settle(before);
    shared.reset_recovery(None);
}

/// Stops a node whose data folder `next` has made obsolete.
pub(super) async fn stop(shared: &Recovery, next: FormationId) {
    let before = shared.replica.links.formation();
    let reason = format!(
        "the cluster went on without this node as {next}; the data here are of {before}: move the data folder away to join anew"
    );
    fail(shared, reason).await;
}

/// Stops this node for good, and reports `reason` to its program.
pub(crate) async fn fail(shared: &Recovery, reason: String) {
    let _guard = shared.replica.engines.restart_lock.lock().await;
    shared.replica.engines.phase.send_replace(Phase::Failed(reason));
    // The embedding program may keep running, and must get no further write acknowledged.
    let _stopped = shared.replica.raft().shutdown().await;
}
