//! The task that continues a cluster as soon as this machine's locks prove its majority dead.
//!
//! `arbiter` decides, `survey` queries the survivors, and `reform` and `takeover` enter the next
//! formation. Nothing changes while a leader has a quorum.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::sleep;

use super::arbiter::{self, Action, View};
use super::decision::Verdict;
use super::decision::store::is_epoch_of_take;
use super::rebase::Basis;
use super::reform::finish_reform;
use super::resume;
use super::shared::Recovery;
use super::silence::POLL_INTERVAL;
use super::survey::ask_all;
use super::takeover;
use crate::base::ids::{FormationId, NodeId};
use crate::base::time::{beat, timeouts};
use crate::raft::error::Error;
use crate::raft::observers::sources::stale_after;
use crate::raft::replica::engine::Phase;
use crate::raft::replica::wire::Call;

/// Typical upper bound on the age of the census verdict.
const VERDICT_AGE_MAX: Duration = timeouts::IDLE_INTERVAL.saturating_mul(2);

/// Monitors the majority until the node is dropped.
pub(crate) async fn run(shared: Arc<Recovery>) {
    let mut dead = shared.dead.subscribe();
    loop {
        let is_idle =
            shared.observers.has_live_leader() || !shared.replica.links.formation().is_some();
        // A large fleet cannot afford that all its nodes poll quickly.
        let is_idle = is_idle || shared.replica.pace() > 2;
        let pause =
            if is_idle { beat::next(timeouts::POLL_INTERVAL) } else { sleep(POLL_INTERVAL) };
        tokio::select! {
            _ = dead.changed() => {}
            () = pause => {}
        }
        // No event marks the loss of a leader. This loop is the first to see its silence.
        if !shared.is_at_rest() {
            shared.census.disturbed.notify_one();
        }
        let is_running = matches!(*shared.replica.engines.phase.borrow(), Phase::Running(_));
        if is_running && shared.replica.has_entries() {
            step(&shared).await;
        }
    }
}

/// Builds the arbiter's view, and performs the one action that it returns.
async fn step(shared: &Arc<Recovery>) {
    let loss = &shared.loss;
    // Followers record each heartbeat directly. Leaders and observers only know its age.
    if shared.replica.is_leader() || !shared.replica.votes() {
        shared.observers.contact.record_indirect(shared.observers.freshness().0);
    }
    if let Some(holder) = shared
        .replica
        .yield_promise
        .holder(&shared.replica.links.host)
        .filter(|holder| *holder != shared.replica.node)
    {
        return loss.halt(format!("the majority is dead; node {holder} forms the cluster anew"));
    }
    // The kernel notifies `deaths` of each exit, so the locks need no check until then.
    if shared.observers.has_live_leader() && shared.dead.borrow().is_empty() && is_caught_up(shared)
    {
        loss.silence(true, shared.replica.timing().election_max);
        return loss.clear_halt();
    }
    let current = shared.replica.links.formation();
    let mut view = shared.view();
    // A node that is leaving must not take over just before it exits.
    let resets_timer = view.is_led || shared.voters.leavers().contains(&shared.replica.node);
    view.silence = loss.silence(resets_timer, shared.replica.timing().election_max);
    if !view.is_led || !view.has_quorum() {
        // Read the claim after the locks: if its owner was dead by then, the claim is final.
        view.claim = match shared.replica.links.host.claim_over(shared.replica.links.formation()) {
            Ok(claim) => claim,
            Err(error) => return loss.halt(error.to_string()),
        };
    }
    // A node that is still catching up may only know outdated voters.
    let committed = shared.observers.upstream.max_commit(shared.replica.links.formation());
    let last = view.last.map_or(0, |id| id.index());
    if last < committed && !view.has_quorum() {
        loss.mark_lost();
    }
    if last < committed {
        return halt(shared, &format!("this node has {last} of {committed} committed entries"));
    }
    // Skip the epoch that a dead claimant may have started.
    let before = view.claim.map_or(current, |claim| claim.next);
    let action = arbiter::decide(&view);
    let is_lost = !matches!(action, Action::Idle) && !view.has_quorum();
    if is_lost {
        loss.mark_lost();
    }
    match action {
        Action::Idle => loss.clear_halt(),
        // The store may have writes that this machine lacks, so `census` must decide.
        Action::Collect(_) | Action::Reform
            if shared.store.permit().is_attached() && view.may_miss_writes() =>
        {
            halt(shared, "the majority is dead")
        }
        Action::Halt(reason) => halt(shared, &reason),
        Action::Ask(nodes) => loss.record_answers(ask_all(shared, &nodes, &Call::Survey).await),
        Action::Await(node) => {
            loss.halt(format!("the majority is dead; this node waits for node {node}, which has more entries; if that node is gone, run `quorate recover`"));
        }
        Action::Collect(nodes) => collect_promises(shared, next_id(shared, before), &nodes).await,
        Action::Reform => try_reform(shared, &view, current, next_id(shared, before)).await,
        Action::TakeOver(other) => takeover::take_over(shared, other).await,
        Action::Follow(claim) => {
            loss.halt(format!("node {} went on without this one, which follows it", claim.by));
            takeover::follow(shared, claim).await;
        }
    }
}

/// Records why there is no leader, with the remedy that the census suggests.
fn halt(shared: &Recovery, reason: &str) {
    // Observers notice a dead leader later than voters, so an early verdict may be wrong.
    let delay = stale_after(shared.replica.timing().election_max) + VERDICT_AGE_MAX;
    let is_due = shared.census.leaderless_for(shared.has_leader()) >= delay;
    let remedy = match shared.census.verdict().filter(|_| is_due) {
        Some(Verdict::Wait(wait)) => wait.to_string(),
        Some(Verdict::Join(_)) => {
            "other nodes have a leader: if this lasts, mend the network".to_owned()
        }
        Some(Verdict::Resume(_)) => "if this lasts, run `quorate recover`".to_owned(),
        Some(Verdict::Serve | Verdict::Bootstrap) | None => {
            return shared.loss.halt(reason.to_owned());
        }
    };
    shared.loss.advise(reason, &remedy);
}

/// Returns the formation that this node has already proposed, or a new one.
fn next_id(shared: &Recovery, before: FormationId) -> FormationId {
    let proposed = shared.replica.yield_promise.promised_to(shared.replica.node);
    proposed
        .filter(|it| it.succeeds(before))
        .filter(|it| shared.store.address().is_none() || !is_epoch_of_take(it.epoch, before))
        .unwrap_or_else(|| before.next(shared.replica.random_u64()))
}

/// Starts `next` on this node, unless another task is already starting a formation.
///
/// If the dead may have acknowledged writes that no survivor has, their journals are read first.
/// Continuing from this node's log alone would lose those writes.
async fn try_reform(shared: &Arc<Recovery>, view: &View, current: FormationId, next: FormationId) {
    let Ok(_guard) = shared.promises.founder_lock.try_lock() else { return };
    let dead = view.dead().len();
    let voters = view.voters().len();
    let origin = format!("{dead} of {voters} voters were proven dead");
    if !view.may_miss_writes() {
        return reform(shared, current, Basis::Local, next, origin).await;
    }
    let holders = shared.newer_copy().await.map(|copy| copy.position.holders).unwrap_or_default();
    // The journal may name voters or learners that this node never surveyed, and that still serve.
    if holders.iter().any(|(node, _)| *node != view.node && !view.others.contains_key(node)) {
        return halt(shared, "the majority is dead, and had given votes to other nodes");
    }
    continue_as(shared, current, next, origin).await;
}

/// Starts `next` from the newest copy on this machine, and reports it if that may lack writes.
pub(super) async fn continue_as(
    shared: &Arc<Recovery>,
    current: FormationId,
    next: FormationId,
    origin: String,
) {
    match newest_local_copy(shared).await {
        Ok((basis, epoch)) => {
            // A journal may be of a later epoch than the one that was promised.
            let next = FormationId { epoch: next.epoch.max(epoch.saturating_add(1)), ..next };
            let log = shared.log_record();
            let copy = match &basis {
                Basis::Loaded(loaded) => Some(loaded.0.clone()),
                Basis::Local => log.clone(),
            };
            let records = shared.machine_records();
            reform(shared, current, basis, next, origin).await;
            if let Some(copy) = copy.filter(|_| shared.replica.links.is_formation(next)) {
                shared.check_completeness(&copy, records.iter().chain(&log));
            }
        }
        Err(error) => {
            shared.loss.halt(format!("the majority is dead; {error}"));
            sleep(resume::READ_INTERVAL).await;
        }
    }
}

/// Returns the newest copy of this node's branch on this machine, and its epoch.
pub(super) async fn newest_local_copy(shared: &Recovery) -> Result<(Basis, u64), Error> {
    let history = shared.replica.links.history();
    let Some(mut copy) = shared.newer_copy().await else {
        return Ok((Basis::Local, history.formation.epoch));
    };
    let keyspace = resume::load(shared, &copy).await?;
    let epoch = copy.formation().epoch.max(history.formation.epoch);
    let index = copy.position.index;
    tracing::warn!(
        epoch,
        index,
        "continuing with the journal of a dead process, which is ahead of this node"
    );
    if copy.position.leader.is_none() {
        copy.history = history.for_formation(FormationId { epoch, ..history.formation });
    }
    Ok((Basis::Loaded(Box::new((copy, keyspace))), epoch))
}

async fn reform(
    shared: &Arc<Recovery>,
    before: FormationId,
    basis: Basis,
    next: FormationId,
    origin: String,
) {
    tracing::warn!(%before, %next, reason = origin, "forming the cluster anew from this node");
    match shared.rebase(before, basis, next).await {
        Ok(true) => finish_reform(shared, next, origin),
        Ok(false) => {}
        Err(error) => tracing::error!(%error, "could not form the cluster anew"),
    }
}

fn is_caught_up(shared: &Recovery) -> bool {
    shared.replica.log.last_index()
        >= shared.observers.upstream.max_commit(shared.replica.links.formation())
}

/// Asks `nodes` to promise to follow `next`. This node promises to itself first, so that it cannot
/// support another survivor at the same time.
async fn collect_promises(shared: &Recovery, next: FormationId, nodes: &[NodeId]) {
    let loss = &shared.loss;
    if shared
        .replica
        .yield_promise
        .promise(&shared.replica.links.host, shared.replica.node, next)
        .is_ok()
    {
        let call = Call::Yield { to: shared.replica.node, next };
        loss.record_answers(ask_all(shared, nodes, &call).await);
    }
}
