//! `quorate recover`: continues without the missing machines, at an operator's command.
//!
//! The new formation stays on the same branch, so it replaces any state that the missing machines
//! bring back.

use std::sync::Arc;
use std::time::Duration;

use super::arbiter::SurveyAnswer;
use super::decision::{Plan, Verdict, View, Wait, decide};
use super::reform::finish_reform;
use super::shared::Survival;
use super::survey::ask_all;
use super::{census, formation, recovery, resume};
use crate::consensus::error::Error;
use crate::consensus::replica::wire::{Answer, Call};
use crate::host::Evidence;
use crate::ids::{FormationId, NodeId, Placement};

/// Epochs that a recovery skips if machines store copies. This outranks a missing machine that has
/// restarted alone, advancing its epoch each time. It also shows the recovery to a data folder.
const SKIPPED_EPOCHS: u64 = 1_000;
const FORWARD_TIMEOUT: Duration = Duration::from_secs(25);
const ORIGIN: &str = "an operator had it formed anew from this node";

/// The result of a manual recovery.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Recovered {
    /// The previous formation.
    pub before: FormationId,
    /// The new formation.
    pub formation: FormationId,
    /// The last log entry that this node had, committed or not; everything up to it is kept.
    pub last: u64,
    /// Number of voters before the recovery.
    pub voters: usize,
}

/// An error from a manual recovery.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Refusal {
    /// This node is in no cluster. Try another node.
    #[error("this node is in no cluster, and has no state to go on from")]
    NotFormed,
    /// The cluster has a leader and needs no recovery.
    #[error("there is a leader with a quorum ({leader}); nothing is to be recovered")]
    Led {
        /// A description of the leader.
        leader: String,
    },
    /// The recovery failed. See the node's log.
    #[error("{0}")]
    Failed(#[from] Error),
}

/// Recovers from this node's state, or forwards to a node with a newer stored copy.
pub(crate) async fn recover(
    shared: &Arc<Survival>,
    may_forward: bool,
) -> Result<Recovered, Refusal> {
    let living = if shared.has_leader() { Vec::new() } else { shared.living.lock().clone() };
    let view = View { is_forced: true, ..census::gather(shared, &living).await };
    let is_formed = shared.replica.has_entries();
    match decide(&view) {
        Verdict::Wait(Wait::Owner { node, placement, is_stored })
            if may_forward && (is_stored || !is_formed) =>
        {
            forward(shared, node, &placement).await
        }
        Verdict::Resume(plan) if plan.copy.is_stored() || !is_formed => {
            recover_copy(shared, view, &plan).await
        }
        _ if is_formed => recover_member(shared, &view).await,
        // The reachable machines have records of a cluster, but none has a copy of its state.
        Verdict::Bootstrap if view.records().next().is_some() => {
            formation::form_alone(shared).await?;
            let formation = shared.replica.links.formation();
            Ok(Recovered { before: FormationId::NONE, formation, last: 0, voters: 0 })
        }
        Verdict::Serve
        | Verdict::Wait(_)
        | Verdict::Join(_)
        | Verdict::Resume(_)
        | Verdict::Bootstrap => Err(Refusal::NotFormed),
    }
}

pub(super) fn skipped_epochs(shared: &Survival) -> u64 {
    let keeps_copies = !shared.census.discovery.lock().keep_state.is_zero();
    if keeps_copies { SKIPPED_EPOCHS } else { 0 }
}

fn fleet_changed() -> Refusal {
    Error::Fatal("the fleet changed during the recovery; check its status".to_owned()).into()
}

async fn recover_copy(
    shared: &Arc<Survival>,
    view: View,
    plan: &Plan,
) -> Result<Recovered, Refusal> {
    let (before, position) = (plan.copy.formation(), &plan.copy.position);
    let epoch = plan.epoch.saturating_add(skipped_epochs(shared));
    let next = FormationId { epoch, ..before }.recovered(shared.replica.random_u64());
    if !resume::resume(shared, view, plan, next, ORIGIN).await? {
        return Err(fleet_changed());
    }
    let voters = position.voters.last().map_or(0, |voters| voters.len());
    Ok(Recovered {
        before,
        formation: shared.replica.links.formation(),
        last: position.index,
        voters,
    })
}

async fn recover_member(shared: &Arc<Survival>, census: &View) -> Result<Recovered, Refusal> {
    let view = shared.view();
    if view.has_quorum() && view.is_led {
        let leader =
            shared.observers.leader().map_or("unknown".to_owned(), |(id, _)| format!("node {id}"));
        return Err(Refusal::Led { leader });
    }
    let others: Vec<_> = view.others.keys().copied().collect();
    for (node, reply) in ask_all(shared, &others, &Call::Survey).await {
        if reply == SurveyAnswer::HasLeader {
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
    let (basis, epoch) = recovery::newest_local_copy(shared).await?;
    let known = census.records().map(|it| it.formation()).filter(|it| it.follows(before));
    let epoch =
        known.map(|it| it.epoch).fold(epoch, u64::max).saturating_add(skipped_epochs(shared));
    let latest = claim.map_or(before, |claim| claim.next);
    let formation = FormationId { epoch: epoch.max(latest.epoch), ..latest }
        .recovered(shared.replica.random_u64());
    tracing::warn!(%before, %formation, "forming the cluster anew from this node, as told");
    if !shared.rebase(before, basis, formation).await? {
        return Err(fleet_changed());
    }
    let last = shared.replica.state.applied_index();
    finish_reform(shared, formation, ORIGIN.to_owned());
    Ok(Recovered { before, formation, last, voters: view.voters().len() })
}

async fn forward(
    shared: &Survival,
    node: NodeId,
    placement: &Placement,
) -> Result<Recovered, Refusal> {
    let (links, address) = (&shared.replica.links, placement.address);
    let answer =
        links.call_unformed(&links.peer(node, placement), &Call::Recover, FORWARD_TIMEOUT).await;
    let cause = match answer {
        Ok(Answer::Recovered { before, formation, last, voters }) => {
            return Ok(Recovered { before, formation, last, voters });
        }
        Ok(Answer::Refused { reason }) => reason,
        Ok(_) | Err(_) => "no answer".to_owned(),
    };
    let advice = format!("run `quorate recover --node {node}`");
    Err(Error::Fatal(format!("the node at {address} has the newest state ({cause}); {advice}"))
        .into())
}

pub(crate) async fn answer(shared: Arc<Survival>) -> Answer {
    match recover(&shared, false).await {
        Ok(Recovered { before, formation, last, voters }) => {
            Answer::Recovered { before, formation, last, voters }
        }
        Err(refusal) => Answer::Refused { reason: refusal.to_string() },
    }
}
