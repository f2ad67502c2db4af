//! Implements `quorate recover`, by which an operator restarts a cluster that has lost its
//! majority, without waiting for the missing machines.
//!
//! The restarted cluster counts as the successor of the old one. So it replaces any state that the
//! missing machines bring back, and that state is not merged. Only if no copy is left does it begin
//! an unrelated, empty history (a new *lineage*), which gives way to the old one if that returns.
//!
//! The command waits for the report for up to 10 minutes, or 30 s over HTTP. A recovery runs in a
//! task of its own, so it goes on if the command gives up.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt;
use quorate_base::ids::{FormationId, NodeId, Placement};
use quorate_data::keyspace::Keyspace;
use quorate_disk::locks::Evidence;
use quorate_raft::error::Error;
use quorate_raft::replica::history::Origin;
use quorate_raft::replica::wire::{Answer, Call, FailureKind};
use serde::{Deserialize, Serialize};

use super::driver::copies::Basis;
use super::formation;
use super::machine::acquisition::StoreRead;
use super::machine::change::{Change, Start};
use super::machine::decision::store::{Ruling, last_epoch_in_tenure};
use super::machine::decision::{Plan, Verdict, View, Wait, decide};
use super::machine::fast_decision::SurveyAnswer;
use super::machine::founding::{Asker, Failure, Founding, Grounds, Source};
use super::machine::observation::Observation;
use super::shared::Recovery;
use crate::store::shared::NEWER_CHAIN;

/// Long, because the other node may have to read a large journal. Its death ends the call at once.
const FORWARD_TIMEOUT: Duration = Duration::from_secs(540);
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

/// Whether a recovery takes effect.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RecoveryMode {
    Execute,
    /// Only finds out which state the cluster would continue from.
    DryRun,
}

/// A [`Recovered`] with what an operator must know about the state. Sent as JSON.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct RecoveryReport {
    pub before: FormationId,
    /// `None` after a dry run.
    pub formation: Option<FormationId>,
    pub last: u64,
    pub voters: usize,
    /// The node that continues.
    pub address: SocketAddr,
    pub state: KeptState,
}

/// The state from which a recovery continues.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum KeptState {
    Copy {
        keys: usize,
        /// The time since its last entry was written.
        age: Duration,
        /// How many later entries other nodes have seen. The true number may be higher.
        missing: u64,
    },
    /// No copy is in reach, so the cluster begins empty.
    Nothing,
}

impl KeptState {
    fn of(shared: &Recovery, basis: &Basis, missing: u64) -> Self {
        let describe = |keyspace: &Keyspace| {
            let written = keyspace.offset().unwrap_or_default().to_unix(keyspace.now());
            let keys = keyspace.sizes().iter().map(|size| size.keys).sum();
            Self::Copy { keys, age: shared.replica.clock.now().since(written), missing }
        };
        match basis {
            Basis::Local => shared.replica.state.with(describe),
            Basis::Loaded(loaded) => describe(&loaded.1),
        }
    }
}

impl From<RecoveryReport> for Recovered {
    fn from(RecoveryReport { before, formation, last, voters, .. }: RecoveryReport) -> Self {
        Self { before, formation: formation.unwrap_or(before), last, voters }
    }
}

/// Returns how many entries after `last` the records in `view` show in the history of `formation`.
fn missing_entries(view: &View, formation: FormationId, last: u64) -> u64 {
    let related = view.records().filter(|it| it.formation().branch() == formation.branch());
    // An unreadable copy claims the highest index.
    let indexes = related.map(|it| it.position.index).filter(|index| *index < u64::MAX);
    indexes.max().unwrap_or(0).saturating_sub(last)
}

/// Recovers from this node's state, or forwards to a node with a newer stored copy.
///
/// `may_forward` is `false` for a request that was itself forwarded, so that it cannot circle.
pub(crate) async fn recover(
    shared: &Arc<Recovery>,
    mode: RecoveryMode,
    may_forward: bool,
) -> Result<RecoveryReport, Refusal> {
    let living = if shared.has_leader() { Vec::new() } else { shared.living().to_vec() };
    let view = View { is_forced: true, ..shared.gather(living).await };
    match shared.store_read() {
        None => recover_on_machines(shared, mode, may_forward, view).await,
        Some(store_read) => {
            recover_with_store(shared, mode, may_forward, view, store_read).boxed().await
        }
    }
}

fn refusal(reason: impl ToString) -> Refusal {
    Error::Fatal(reason.to_string()).into()
}

/// Takes the store's head if that can be read. Otherwise the operator's word replaces the lease.
///
/// If the store answers, this refuses until the lease has expired. Otherwise it needs a copy on a
/// machine. It then keeps the tenure, skips only ten epochs, empties the state's ticket list, and
/// allows a round of outage promises.
async fn recover_with_store(
    shared: &Arc<Recovery>,
    mode: RecoveryMode,
    may_forward: bool,
    view: View,
    mut store_read: StoreRead,
) -> Result<RecoveryReport, Refusal> {
    let store = &shared.store;
    let is_governed = !shared.has_leader()
        && shared.with_machine(|it, facts| it.governs(facts, &store_read, &view));
    if shared.has_leader() && store.halt_reason().is_some() {
        return force_permit(shared, mode).await;
    }
    if !is_governed || store_read.head().is_none() && view.records().any(|it| it.has_state()) {
        let recovery = recover_on_machines(shared, mode, may_forward, view).await?;
        if recovery.formation.is_some() && recovery.address == shared.replica.placement.address {
            store.notes.lock().is_forced = true;
        }
        return Ok(recovery);
    }
    // Reduce the store's copy to its intact part.
    let mut intact = None;
    if let Some(head) = store_read.head() {
        let remote = store.remote(&store_read.address).map_err(refusal)?;
        let salvaged = remote.salvage(head, shared.replica.state.limits()).boxed().await;
        (store_read.chain, intact) =
            salvaged.map_err(refusal)?.map(|it| (it.0, Box::new(it.1))).unzip();
    }
    let plan = match shared.with_machine(|it, facts| it.rule(facts, &store_read, &view)) {
        Ruling::Acquire(plan) => plan,
        Ruling::Usual(Verdict::Wait(Wait::Owner { node, placement, .. })) if may_forward => {
            return forward(shared, mode, node, &placement).await;
        }
        Ruling::Usual(Verdict::Wait(wait)) => return Err(refusal(wait)),
        Ruling::Usual(_) | Ruling::Share => return Err(fleet_changed()),
    };
    let is_stored = store_read.chain.as_ref().is_some_and(|it| it.record() == plan.copy);
    let basis = match intact.filter(|_| is_stored) {
        Some(keyspace) => Basis::of(plan.copy.clone(), *keyspace, &view.present()),
        None => shared.load_basis(Source::of(&view, &plan, None)).await.map_err(refusal)?,
    };
    let stored = store_read.head().map_or(0, |it| it.chain.position.index);
    let report = describe(shared, &view, &plan, &basis, stored);
    let founding = store_read.founding(Asker::Task, view, plan, shared.replica.random_u64());
    execute(shared, mode, founding, basis, report).await
}

/// Reports on a recovery from `basis`, as `plan` says. The store has entries up to `stored`.
fn describe(
    shared: &Recovery,
    view: &View,
    plan: &Plan,
    basis: &Basis,
    stored: u64,
) -> RecoveryReport {
    let before = plan.copy.formation();
    let last = plan.copy.position.index;
    let missing = missing_entries(view, before, last).max(stored.saturating_sub(last));
    RecoveryReport {
        before,
        formation: None,
        last,
        voters: plan.copy.position.voters.last().map_or(0, |voters| voters.len()),
        address: shared.replica.placement.address,
        state: KeptState::of(shared, basis, missing),
    }
}

/// Has the driver run `founding`, unless this is a dry run.
async fn execute(
    shared: &Recovery,
    mode: RecoveryMode,
    founding: Founding,
    basis: Basis,
    report: RecoveryReport,
) -> Result<RecoveryReport, Refusal> {
    if mode == RecoveryMode::DryRun {
        return Ok(report);
    }
    if !shared.driver.found(founding, Some(basis)).await.map_err(Failure::into_error)? {
        return Err(fleet_changed());
    }
    Ok(RecoveryReport { formation: Some(shared.replica.links.formation()), ..report })
}

/// Lets a cluster that has a leader but no permit serve, unless the store shows another side.
async fn force_permit(shared: &Recovery, mode: RecoveryMode) -> Result<RecoveryReport, Refusal> {
    let replica = &shared.replica;
    let before = replica.links.formation();
    // This cluster can never renew that head, so it would serve and store nothing.
    if shared.store.failure_kind() == Some(FailureKind::NewerCopy) {
        return Err(refusal(format!("the store cannot be used: {NEWER_CHAIN}")));
    }
    let head_read = shared.store.look(&shared.store.address().unwrap_or_default()).await;
    if head_read.is_ok_and(|it| it.found.head().is_some_and(|head| !head.covers(before))) {
        return Err(refusal(
            "another cluster has taken the store; stop that one and empty the store, or stop this one",
        ));
    }
    let formation = (mode == RecoveryMode::Execute).then_some(before);
    if formation.is_some() {
        tracing::warn!("serving without the store's lease, as told");
        shared.store.ask_leader(true).await.ok_or_else(fleet_changed)?;
    }
    Ok(RecoveryReport {
        before,
        formation,
        last: replica.state.applied_index(),
        voters: replica.voters().len(),
        address: replica.placement.address,
        state: KeptState::of(shared, &Basis::Local, 0),
    })
}

async fn recover_on_machines(
    shared: &Arc<Recovery>,
    mode: RecoveryMode,
    may_forward: bool,
    view: View,
) -> Result<RecoveryReport, Refusal> {
    let is_formed = shared.replica.has_entries();
    let awaits_seeds = shared.machine().discovery.awaits_seeds;
    let is_lost = view.records().next().is_some();
    match decide(&view) {
        Verdict::Wait(Wait::Owner { node, placement, is_stored })
            if may_forward && (is_stored || !is_formed) =>
        {
            forward(shared, mode, node, &placement).await
        }
        Verdict::Resume(plan) if plan.copy.is_stored() || !is_formed => {
            recover_copy(shared, mode, view, plan).await
        }
        _ if is_formed => recover_member(shared, mode, &view).await,
        // No reachable machine has a copy. A silent seed may still bring the fleet's state.
        Verdict::Bootstrap if is_lost || awaits_seeds => {
            let origin = if awaits_seeds { Origin::Provisional } else { Origin::Established };
            begin_empty(shared, mode, origin, is_lost).await
        }
        Verdict::Serve
        | Verdict::Wait(_)
        | Verdict::Join(_)
        | Verdict::Resume(_)
        | Verdict::Bootstrap => Err(Refusal::NotFormed),
    }
}

/// Starts an empty cluster. The other light nodes follow, because this one has left theirs for it.
async fn begin_empty(
    shared: &Recovery,
    mode: RecoveryMode,
    origin: Origin,
    is_lost: bool,
) -> Result<RecoveryReport, Refusal> {
    let mut formation = None;
    if mode == RecoveryMode::Execute {
        tracing::warn!("no copy of the state is left; beginning an empty cluster, as told");
        formation::form_alone(shared, origin).await?;
        formation = Some(shared.replica.links.formation());
        let text = "`quorate recover` found no copy of the state, and began an empty cluster: every earlier key is lost";
        if is_lost {
            shared.observe(Observation::RolledBack(text));
        }
    }
    let address = shared.replica.placement.address;
    let state = KeptState::Nothing;
    Ok(RecoveryReport { before: FormationId::NONE, formation, last: 0, voters: 0, address, state })
}

/// Returns the epoch after which a recovery from `copy` begins, if it does not take a store's head.
/// `highest` is the highest epoch that may have begun.
fn recovery_epoch(shared: &Recovery, view: &View, copy: FormationId, highest: u64) -> u64 {
    let has_store = shared.store.address().is_some();
    let last = if has_store { last_epoch_in_tenure(view, copy) } else { highest };
    last.saturating_add(shared.with_machine(|it, facts| it.skipped_epochs(facts)))
}

fn fleet_changed() -> Refusal {
    Error::Fatal("the fleet changed during the recovery; check its status".to_owned()).into()
}

/// Recovers from the copy that `plan` names, with the promises of the nodes in `view`.
async fn recover_copy(
    shared: &Arc<Recovery>,
    mode: RecoveryMode,
    view: View,
    plan: Box<Plan>,
) -> Result<RecoveryReport, Refusal> {
    let loaded = shared.load_basis(Source::of(&view, &plan, None)).await;
    let basis = loaded.map_err(Failure::into_error)?;
    let report = describe(shared, &view, &plan, &basis, 0);
    let epoch = recovery_epoch(shared, &view, report.before, plan.epoch);
    let next = FormationId { epoch, ..report.before }.recovered(shared.replica.random_u64());
    let grounds = Grounds::Copies { view: Box::new(view), plan, lease: None };
    let founding = Founding::new(Asker::Task, grounds, next, Some(ORIGIN.to_owned()));
    execute(shared, mode, founding, basis, report).await
}

/// Recovers from this member's log, or from a newer journal on its machine.
///
/// Refuses if this node or a reachable member has a leader, or if a live process has taken over.
/// The new formation would otherwise replace a cluster that still acknowledges writes.
async fn recover_member(
    shared: &Arc<Recovery>,
    mode: RecoveryMode,
    probed: &View,
) -> Result<RecoveryReport, Refusal> {
    let view = shared.read_members();
    if view.has_quorum() && view.is_led {
        let leader =
            shared.observers.leader().map_or("unknown".to_owned(), |(id, _)| format!("node {id}"));
        return Err(Refusal::Led { leader });
    }
    let others: Vec<_> = view.others.keys().copied().collect();
    for (node, reply) in shared.ask_all(&others, &Call::Survey).await {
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
    let journal = shared.newer_copy().await;
    let epoch = journal.as_ref().map_or(0, |it| it.formation().epoch).max(before.epoch);
    let basis = match journal {
        Some(copy) => {
            shared.load_basis(Source::Journal(copy)).await.map_err(Failure::into_error)?
        }
        None => Basis::Local,
    };
    let last = match &basis {
        Basis::Local => shared.replica.log.last_index().max(shared.replica.state.applied_index()),
        Basis::Loaded(loaded) => loaded.0.position.index,
    };
    let recovery = RecoveryReport {
        before,
        formation: None,
        last,
        voters: view.voters().len(),
        address: shared.replica.placement.address,
        state: KeptState::of(shared, &basis, missing_entries(probed, before, last)),
    };
    if mode == RecoveryMode::DryRun {
        return Ok(recovery);
    }
    let known = probed.formations().filter(|it| it.follows(before));
    let highest = known.map(|it| it.epoch).fold(epoch, u64::max);
    let epoch = recovery_epoch(shared, probed, FormationId { epoch, ..before }, highest);
    let latest = claim.map_or(before, |claim| claim.next);
    let formation = FormationId { epoch: epoch.max(latest.epoch), ..latest }
        .recovered(shared.replica.random_u64());
    tracing::warn!(%before, %formation, "forming the cluster anew from this node, as told");
    let start =
        Start { before, next: formation, reason: Some(ORIGIN.to_owned()), ..Start::default() };
    if !shared.driver.change_with(Change::Found(Box::new(start)), basis).await? {
        return Err(fleet_changed());
    }
    let last = shared.replica.state.applied_index();
    Ok(RecoveryReport { formation: Some(formation), last, ..recovery })
}

async fn forward(
    shared: &Recovery,
    mode: RecoveryMode,
    node: NodeId,
    placement: &Placement,
) -> Result<RecoveryReport, Refusal> {
    let links = &shared.replica.links;
    let peer = links.peer(node, placement);
    let address = placement.address;
    let call = Call::RecoverWithReport { is_dry_run: mode == RecoveryMode::DryRun };
    let cause = match links.call_unformed(&peer, &call, FORWARD_TIMEOUT).await {
        Ok(Answer::RecoveryReport { json }) => match serde_json::from_str(&json) {
            Ok(recovery) => return Ok(recovery),
            Err(error) => error.to_string(),
        },
        Ok(Answer::Refused { reason }) => reason,
        Ok(_) | Err(_) => "no answer".to_owned(),
    };
    let flag = if mode == RecoveryMode::DryRun { " --dry-run" } else { "" };
    let advice = format!("run `quorate recover{flag} --node {node}`");
    Err(Error::Fatal(format!("the node at {address} has the newest state ({cause}); {advice}"))
        .into())
}

/// Answers a forwarded recovery.
pub(crate) async fn answer(shared: Arc<Recovery>, mode: RecoveryMode) -> Answer {
    let recovery = match recover(&shared, mode, false).await {
        Ok(recovery) => recovery,
        Err(refusal) => return Answer::Refused { reason: refusal.to_string() },
    };
    match serde_json::to_string(&recovery) {
        Ok(json) => Answer::RecoveryReport { json },
        Err(error) => Answer::Refused { reason: error.to_string() },
    }
}
