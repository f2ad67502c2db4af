//! Makes the network calls that the recovery's state machine asks for, and returns their results as
//! events.
//!
//! These calls probe other nodes, ask them for their log positions and promises, and announce that
//! this node has restarted the cluster. `answers` has their other side.

use std::sync::Arc;

use futures_util::future::join_all;
use quorate_base::ids::{FormationId, NodeId};
use quorate_base::ordered::OrdMap;
use quorate_base::time::timeouts;
use quorate_disk::locks::{Claim, Evidence};
use quorate_raft::replica::wire::{Answer, Call};

use crate::recovery::machine::Event;
use crate::recovery::machine::change::Move;
use crate::recovery::machine::decision::Peer;
use crate::recovery::machine::facts::Candidate;
use crate::recovery::machine::slow_path::RoundResult;
use crate::recovery::shared::Recovery;
use crate::recovery::{formation, probe};

/// Runs one round of the slow path.
pub(super) async fn count(shared: Arc<Recovery>, targets: Vec<Candidate>) -> Event {
    let replica = &shared.replica;
    let view = shared.gather(targets).await;
    let store_read = shared.store_read();
    if store_read.is_some() {
        shared.store.record_dead(&view.dead);
    }
    let is_remote = |node: &NodeId| replica.links.host.evidence(*node) == Evidence::Unknown;
    let has_remote_voter = replica.voters().iter().any(is_remote);
    Event::Counted(Box::new(RoundResult { view, store_read, has_remote_voter }))
}

/// Completes `request` with the index and the settings of the other leader, if that agrees.
pub(super) async fn ask_admission(
    shared: Arc<Recovery>,
    mut request: Box<Move>,
) -> Option<Box<Move>> {
    let links = &shared.replica.links;
    let (leader, placement) = request.leader.as_ref()?;
    let peer = links.peer(*leader, placement);
    let call = Call::Return { node: shared.replica.node };
    let answer = links.call_in(request.to.formation, &peer, &call, timeouts::CALL_TIMEOUT).await;
    let Ok(Answer::ReadIndex { index, .. }) = answer else { return None };
    let (settings, _) = shared.requests.ask_settings([(*leader, placement)].into_iter()).await?;
    request.index = index;
    request.settings = Some(settings);
    Some(request)
}

pub(super) async fn survey(
    shared: Arc<Recovery>,
    nodes: Vec<NodeId>,
    next: Option<FormationId>,
) -> Event {
    let call = next.map_or(Call::Survey, |next| Call::Yield { to: shared.replica.node, next });
    Event::Surveyed(shared.ask_all(&nodes, &call).await)
}

/// Follows the claimant once it replies as a member of the next formation. It may die before it
/// starts that formation, so this node keeps its state until then.
pub(super) async fn follow_claim(shared: Arc<Recovery>, claim: Claim) -> Event {
    let links = &shared.replica.links;
    if let Some(placement) = shared.observers.placement_of(claim.by) {
        let peer = links.peer(claim.by, &placement);
        let timeout = timeouts::LOCAL_CALL_TIMEOUT;
        let reply = links.call_in(claim.next, &peer, &Call::GivenVote, timeout).await;
        if matches!(reply, Ok(Answer::GivenVote { .. })) {
            formation::follow(&shared, claim.next, (claim.by, placement)).await;
        }
    }
    Event::Surveyed(Vec::new())
}

/// Asks `peers` to let this node start `next`. Returns their fresh reports, and its own.
pub(super) async fn ask_promises(
    shared: Arc<Recovery>,
    peers: Vec<Peer>,
    from: FormationId,
    next: FormationId,
) -> Option<Box<(Vec<Peer>, Peer)>> {
    let replica = &shared.replica;
    let call = Call::Resume { founder: (replica.node, replica.placement.clone()), from, next };
    let ask = async |mut other: Peer| {
        let peer = replica.links.peer(other.node, &other.placement);
        let answer = replica.links.call_unformed(&peer, &call, probe::CALL_TIMEOUT).await;
        other.report = probe::parse_report(answer.ok()?)?;
        Some(other)
    };
    let others = join_all(peers.into_iter().map(ask)).await.into_iter().collect::<Option<_>>()?;
    Some(Box::new((others, shared.local_peer(&[]).await)))
}

/// Announces `next` to all nodes that may be alive, which is faster than gossip.
pub(super) fn announce(shared: &Arc<Recovery>, next: FormationId) {
    let sessions = shared.replica.state.replicas().borrow().clone();
    let is_dead = |id| matches!(shared.replica.links.host.evidence(id), Evidence::Dead { .. });
    let mut others: OrdMap<_, _> =
        sessions.into_values().map(|it| (it.node, it.placement)).collect();
    others.extend(shared.living().iter().map(|it| (it.node, it.placement.clone())));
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
