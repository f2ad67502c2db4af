//! Enters the next incarnation, on the node that continues alone and on the nodes that follow it.
//!
//! Informs the other nodes, and handles the operator's order. `arbiter` decides when, and `rebase`
//! replaces the engine. Invariant: a node with data on disk never discards it by itself.

use std::collections::BTreeMap;
use std::sync::Arc;

use super::arbiter::SurveyAnswer;
use super::formation::{self, Candidate};
use super::inherit;
use super::rebase::Basis;
use super::shared::Survival;
use super::survey::ask;
use crate::consensus::error::Error;
use crate::consensus::replica::engine::Phase;
use crate::consensus::replica::wire::{Answer, Call};
use crate::host::Evidence;
use crate::ids::{FormationId, NodeId, Placement};

/// Goes on as a cluster of this node alone, and tells those who live.
pub(crate) async fn reform(
    shared: &Arc<Survival>,
    basis: Basis,
    next: FormationId,
    origin: String,
) {
    let before = shared.replica.links.formation();
    tracing::warn!(%before, %next, reason = origin, "forming the cluster anew from this node");
    if let Err(error) = shared.rebase(basis, next).await {
        tracing::error!(%error, "could not form the cluster anew");
        return;
    }
    reformed_here(shared, next, origin);
}

/// Notes that this node goes on as `next`, and tells the others.
pub(crate) fn reformed_here(shared: &Arc<Survival>, next: FormationId, origin: String) {
    shared.begin_anew_as(Some(origin));
    tell_reformed(shared, next);
}

/// Tells all nodes that may be alive that the cluster goes on under `next`. Gossip tells them too,
/// only later.
fn tell_reformed(shared: &Arc<Survival>, next: FormationId) {
    let sessions = shared.replica.state.sessions().borrow().clone();
    let is_dead = |id| matches!(shared.replica.links.host.evidence(id), Evidence::Dead { .. });
    let mut others: BTreeMap<_, _> =
        sessions.into_values().map(|it| (it.node, it.placement)).collect();
    others.extend(shared.living.lock().iter().map(|it| (it.node, it.placement.clone())));
    for (other, its) in
        others.into_iter().filter(|(id, _)| *id != shared.replica.node && !is_dead(*id))
    {
        let shared = Arc::clone(shared);
        let (node, placement) = (shared.replica.node, shared.replica.placement.clone());
        let call = Call::Reformed { formation: next, node, placement };
        tokio::spawn(async move {
            let peer = shared.replica.links.peer(other, &its);
            // A node that misses it learns it by gossip.
            let _answer = shared.replica.links.call(&peer, &call, shared.call_max()).await;
        });
    }
}

/// Takes the word of a survivor that the cluster goes on with it.
pub(crate) fn reformed(
    shared: &Arc<Survival>,
    formation: FormationId,
    node: NodeId,
    placement: Placement,
) -> Answer {
    let own = shared.replica.links.formation();
    let promised = shared.replica.yield_promise.is_for(formation);
    // On another branch, what this node has may be missing: `split` carries it over.
    let has_all = formation.succeeds(own) && !shared.observers.is_led();
    if !formation.follows(own) || !(promised || has_all) {
        return Answer::Refused { reason: format!("in formation {own}") };
    }
    let shared = Arc::clone(shared);
    tokio::spawn(async move {
        follow(&shared, formation).await;
        let member = Candidate { node, placement, formation: Some(formation), is_forming: false };
        formation::step(&shared, &[member], None).await;
    });
    Answer::Done
}

/// Leaves the old incarnation for one that followed it. A node that keeps its data on disk stops
/// instead: an operator must decide what becomes of the data.
pub(crate) async fn follow(shared: &Survival, next: FormationId) {
    let before = shared.replica.links.formation();
    if !next.follows(before) || shared.splits.has_left(next) {
        return;
    }
    if shared.replica.log.is_durable() {
        let why = format!(
            "the cluster went on without this node as {next}; the data here are of {before}: move the data folder away to join anew"
        );
        shared.replica.engines.phase.send_replace(Phase::Failed(why));
        return;
    }
    tracing::warn!(%before, %next, "the cluster was formed anew; following it with its state in place of this node's");
    if let Err(error) = shared.abandon(next).await {
        tracing::error!(%error, "could not follow");
        return;
    }
    shared.replica.links.host.settle(before);
    shared.begin_anew_as(None);
}

/// Continues as `next` with the journal of a dead process of this machine, if that ends behind `beyond`. The survivor that asks has
/// the promises of all, and waits for the answer.
pub(crate) async fn succeed(
    shared: Arc<Survival>,
    next: FormationId,
    beyond: (u64, u64),
) -> Answer {
    let Ok(_turn) = shared.proofs.succeeding.try_lock() else {
        return Answer::Refused { reason: "reading the journal".to_owned() };
    };
    if shared.observers.is_led() || !next.follows(shared.replica.links.formation()) {
        return Answer::Refused { reason: "in a formation that goes on".to_owned() };
    }
    if shared.replica.log.is_durable()
        || !shared.replica.own.conduct.may_vote
        || shared.left_behind().await <= Some(beyond)
    {
        return Answer::NothingMore;
    }
    match inherit::newest(&shared).await {
        Ok((basis @ Basis::Given { .. }, epoch)) => {
            let next = FormationId { epoch: next.epoch.max(epoch.saturating_add(1)), ..next };
            let origin = "the majority was proven dead, and had left a journal here".to_owned();
            reform(&shared, basis, next, origin).await;
            Answer::Done
        }
        Ok((Basis::Own, _)) => Answer::NothingMore,
        Err(reason) => Answer::Refused { reason },
    }
}

/// What was done at an operator's word.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Recovered {
    /// The previous incarnation.
    pub before: FormationId,
    /// The current incarnation.
    pub formation: FormationId,
    /// The last log entry that this node had, committed or not; everything up to it is kept.
    pub last: u64,
    /// How many voters there were.
    pub voters: usize,
}

/// Why a cluster is not formed anew at an operator's word.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Refusal {
    /// It is not in a cluster. Name another node.
    #[error("this node is in no cluster, and has no state to go on from")]
    NotFormed,
    /// Nothing is lost. Leave it alone.
    #[error("there is a leader with a quorum ({leader}); nothing is to be recovered")]
    Led {
        /// What is known of it.
        leader: String,
    },
    /// It failed. Look at the node's log.
    #[error("{0}")]
    Failed(#[from] Error),
}

/// Forms the cluster anew of this node alone, under the next epoch, with what this node has. For an operator who knows that
/// the majority is gone: what it had acknowledged is lost, unless this node or a journal on its machine has it.
///
/// # Errors
/// [`Refusal::Led`] when this node, or one that answers it, has a leader with a quorum.
pub(crate) async fn recover(shared: &Arc<Survival>) -> Result<Recovered, Refusal> {
    if !shared.replica.is_formed() {
        return Err(Refusal::NotFormed);
    }
    let view = shared.view().await;
    if view.has_quorum() && view.is_led {
        let leader =
            shared.observers.leader().map_or("unknown".to_owned(), |(id, _)| format!("node {id}"));
        return Err(Refusal::Led { leader });
    }
    let others: Vec<_> = view.others.keys().copied().collect();
    for (node, told) in ask(shared, &others, &Call::Survey).await {
        if told == SurveyAnswer::Led {
            return Err(Refusal::Led { leader: format!("as node {node} says") });
        }
    }
    let before = shared.replica.links.formation();
    let claim = shared.replica.links.host.claim_over(before).unwrap_or(None);
    if let Some(claim) = claim
        && shared.replica.links.host.evidence(claim.by) == Evidence::Alive
    {
        return Err(Refusal::Led { leader: format!("node {}, which went on alone", claim.by) });
    }
    let (basis, epoch) = inherit::newest(shared).await.map_err(Error::Fatal)?;
    let latest = claim.map_or(before, |claim| claim.next);
    let formation =
        FormationId { epoch: epoch.max(latest.epoch), ..latest }.next(shared.replica.draw());
    tracing::warn!(%before, %formation, "forming the cluster anew from this node, as told");
    shared.rebase(basis, formation).await?;
    let last = shared.replica.state.applied_index();
    shared.begin_anew_as(Some("an operator had it formed anew from this node".to_owned()));
    tell_reformed(shared, formation);
    Ok(Recovered { before, formation, last, voters: view.voters().len() })
}
