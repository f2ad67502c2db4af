//! Continues a history from its newest copy, after a full stop or the loss of a majority.
//!
//! The node that has the copy (the founder) asks every other node for a promise, then repeats the
//! decision with their replies. Invariant: a node that has promised names the founder in each later
//! report. So a second founder needs the promise of the first, which gives none while it resumes.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use parking_lot::Mutex;

use super::decision::{Peer, Plan, Verdict, View, decide};
use super::rebase::Basis;
use super::reform::finish_reform;
use super::shared::Recovery;
use super::{probe, recovery};
use crate::base::ids::{FormationId, NodeId, Placement};
use crate::base::time::timeouts;
use crate::data::keyspace::Keyspace;
use crate::disk::locks::Evidence;
use crate::raft::error::Error;
use crate::raft::replica::engine::Phase;
use crate::raft::replica::history::{History, Origin};
use crate::raft::replica::record::{Kind, Position, Record};
use crate::raft::replica::shared::Replica;
use crate::raft::replica::wire::{Answer, Call};

/// Interval between attempts to read a damaged copy.
pub(super) const READ_INTERVAL: Duration = timeouts::UPKEEP_INTERVAL;
const PROMISES_MAX: usize = 64;

/// The founders that this node has allowed to start a formation.
#[derive(Debug, Default)]
pub(crate) struct Promises {
    records: Mutex<Vec<Record>>,
    /// Held while this node starts a formation itself.
    pub(crate) founder_lock: tokio::sync::Mutex<()>,
}

impl Promises {
    pub(crate) fn all(&self) -> Vec<Record> {
        self.records.lock().clone()
    }

    /// Records that `founder` may start `next`, also in the machine's folder if this node has one.
    ///
    /// The promise appears in this node's later reports. Without it, a second founder could
    /// overlook the first and continue the same history again.
    pub(super) fn give(&self, replica: &Replica, founder: (NodeId, Placement), next: FormationId) {
        let promise = promise_record(replica.node, founder, next);
        let mut records = self.records.lock();
        // The position names the founder, so this keeps one promise per founder.
        records.retain(|it| it.position != promise.position);
        records.insert(0, promise);
        records.truncate(PROMISES_MAX);
        replica.state.record(|recorder| recorder.record_promises(&records));
    }

    /// Forgets the promises to continue this node's own cluster, which has a leader again. Promises
    /// about unrelated clusters (other lineages) stay.
    pub(super) fn clear_lineage(&self, replica: &Replica) {
        let mut records = self.records.lock();
        let lineage = replica.links.formation().lineage;
        let is_settled = |it: &mut Record| it.formation().lineage == lineage;
        if !replica.yield_promise.is_active() && records.extract_if(.., is_settled).count() > 0 {
            replica.state.record(|recorder| recorder.record_promises(&records));
        }
    }
}

/// Describes a promise as a record whose only voter is the founder, so that `decision` waits for
/// the founder as for any node that may have a newer state.
pub(super) fn promise_record(
    by: NodeId,
    founder: (NodeId, Placement),
    next: FormationId,
) -> Record {
    let voters = vec![BTreeSet::from([founder.0])];
    let position = Position { voters, holders: vec![founder], ..Position::default() };
    Record::new(by, Kind::Promise, History::new(next, Origin::Unknown), position)
}

/// Answers a founder that wants to continue `from` as `next`.
pub(crate) async fn answer(
    shared: &Recovery,
    founder: (NodeId, Placement),
    from: FormationId,
    next: FormationId,
) -> Answer {
    // A founder promises nothing to a rival, so at most one of them can succeed.
    let guard = shared.promises.founder_lock.try_lock();
    if guard.is_err() || !promise(shared, founder, from, next) {
        return Answer::Refused { reason: "another node continues".to_owned() };
    }
    drop(guard);
    // Report after promising, so that the founder decides on current records.
    shared.answer_probe(&[], None).await
}

/// Allows `founder` to continue `from` as `next`. Returns `false` if this member is still bound by
/// a promise to another node.
fn promise(
    shared: &Recovery,
    founder: (NodeId, Placement),
    from: FormationId,
    next: FormationId,
) -> bool {
    let replica = &shared.replica;
    let current = shared.replica.links.formation();
    // A member of the same branch stops voting, and drops its older state when `next` begins.
    if replica.is_member() && current.branch() == from.branch() && !shared.has_leader() {
        if replica.yield_promise.promise(&replica.links.host, founder.0, next).is_err() {
            return false;
        }
        shared.loss.mark_promised();
    }
    debug_assert!(
        shared.promises.founder_lock.try_lock().is_err(),
        "a promise needs the lock, or this node could give one while it resumes"
    );
    shared.promises.give(replica, founder, next);
    true
}

/// Continues from a local journal at the request of a 0.3.0 survivor that has all promises. That
/// node repeats the call until `next` has started.
pub(crate) fn answer_legacy(shared: &Arc<Recovery>, next: FormationId) -> Answer {
    let (shared, before) = (Arc::clone(shared), shared.replica.links.formation());
    shared.replica.task("resume from journal").spawn(async move {
        if let Ok(_guard) = shared.promises.founder_lock.try_lock()
            && next.follows(before)
            && !shared.has_leader()
        {
            let origin = "the majority was proven dead, and had left a journal here";
            recovery::continue_as(&shared, before, next, origin.to_owned()).await;
        }
    });
    Answer::Done
}

/// Executes `plan` if it is due. `age` is how long the verdict has been stable.
pub(super) async fn attempt(shared: &Arc<Recovery>, view: View, plan: &Plan, age: Duration) {
    let replica = &shared.replica;
    let is_remote = |node: &NodeId| replica.links.host.evidence(*node) == Evidence::Unknown;
    // The processes of one machine never split by themselves.
    let may_branch = replica.local.policy.is_fleet
        || !replica.is_member()
        || replica.voters().iter().any(is_remote);
    let is_due = !plan.is_branch || view.is_forced || may_branch && age >= timeouts::MEETING_TIME;
    let is_settled = replica.is_member()
        || !replica.has_entries() && shared.census.discovery.borrow().is_settled;
    if !is_due || !is_settled || replica.state.pending.is_retired() {
        return;
    }
    let before = FormationId { epoch: plan.epoch, ..plan.copy.formation() };
    let (next, origin) = if plan.is_branch {
        let origin = match view.is_forced {
            true => "no majority was heard, and lost_majority is continue",
            false => "most voters were proven dead or stayed away, and may have had a newer state",
        };
        (before.branch_off(view.peers().count(), replica.random_u64()), origin)
    } else {
        (
            before.next(replica.random_u64()),
            "the voters were proven dead, and this node had the newest state",
        )
    };
    let may_be_old = plan.is_branch && plan.copy.is_stored() && !view.is_forced;
    let is_reported = plan.copy.possible_loss(&view.records().collect::<Vec<_>>()).is_some();
    match resume(shared, view, plan, next, origin, |_| {}).await {
        Ok(true) => {
            let text = "the fleet continues with the newest copy in reach; a machine that has lost its folder or stays away may have had later writes";
            if may_be_old && plan.copy.position.leader.is_some() && !is_reported {
                shared.report_rollback(text);
            } else if plan.is_branch && plan.copy.kind == Kind::Memory {
                shared.report_rollback("this node continues from its former state, because the cluster that it was joining has left no copy in reach; later writes may be lost");
            }
        }
        // Random backoff, so that competing founders do not collide again.
        Ok(false) => tokio::time::sleep(Duration::from_millis(replica.random_u64() % 1_000)).await,
        Err(error) if replica.is_member() => {
            tracing::error!(%error, "cannot continue with the newest state");
            tokio::time::sleep(READ_INTERVAL).await;
        }
        Err(error) => drop(replica.engines.phase.send_replace(Phase::Failed(error.to_string()))),
    }
}

/// Gathers promises and starts `next`. Returns `false` if the replies invalidate the plan.
/// `inspect` gets the state before it is installed.
pub(super) async fn resume(
    shared: &Arc<Recovery>,
    view: View,
    plan: &Plan,
    mut next: FormationId,
    origin: &str,
    inspect: impl FnOnce(&Basis) + Send,
) -> Result<bool, Error> {
    let replica = &shared.replica;
    let from = plan.copy.formation();
    let _guard = shared.promises.founder_lock.lock().await;
    if !from.is_some() {
        // The file has no formation. Date it before any empty cluster, so that it outranks them.
        let serving = view.others.iter().filter(|it| it.report.leader.is_some());
        let dates = serving.filter_map(|it| it.report.formation?.founded_at().checked_sub(1));
        next = FormationId::founded(
            dates.fold(replica.clock.now().as_millis(), u64::min),
            replica.random_u64(),
        );
    }
    let before = replica.links.formation();

    let basis = load_basis(shared, &view, &plan.copy).await?;
    inspect(&basis);
    if let Basis::Loaded(loaded) = &basis
        && let Some(attachment) = loaded.1.attachment()
        && shared.store.address().as_ref() != Some(&attachment.address)
    {
        // This node lacks the setting. The store may have a newer copy, so it must be asked too.
        shared.store.use_journal_address(&attachment.address);
        return Ok(false);
    }
    let Some(view) = gather_promises(shared, view, from, next).await else { return Ok(false) };
    // Decide again: logs may have grown, or a rival started, before the promises were given.
    if !matches!(decide(&view), Verdict::Resume(again) if *again == *plan) {
        return Ok(false);
    }
    let index = plan.copy.position.index;
    if plan.is_branch || replica.is_member() {
        tracing::warn!(%from, %next, index, reason = origin, "forming the cluster anew from this node");
    } else {
        tracing::info!(%from, %next, index, "continuing with the state that this machine has kept");
    }
    let is_done = shared.rebase(before, basis, next).await?;
    if is_done {
        shared.check_completeness(&plan.copy, view.records());
        finish_reform(shared, next, origin.to_owned());
    }
    Ok(is_done)
}

/// Asks all nodes in `view` to let this one start `next`, and returns their fresh reports. The
/// caller must hold the founder's lock.
pub(super) async fn gather_promises(
    shared: &Recovery,
    mut view: View,
    from: FormationId,
    next: FormationId,
) -> Option<View> {
    let replica = &shared.replica;
    let founder = (replica.node, replica.placement.clone());
    if !promise(shared, founder.clone(), from, next) {
        return None;
    }
    let call = Call::Resume { founder, from, next };
    let ask = async |mut other: Peer| {
        if other.report.is_legacy() {
            let follows = other.report.formation.is_some_and(|it| it.branch() == from.branch());
            return shared.complete_legacy(other, follows.then_some(next)).await;
        }
        let peer = replica.links.peer(other.node, &other.placement);
        let answer = replica.links.call_unformed(&peer, &call, probe::CALL_TIMEOUT).await;
        other.report = probe::parse_report(answer.ok()?)?;
        Some(other)
    };
    let answers = join_all(std::mem::take(&mut view.others).into_iter().map(ask)).await;
    // One refusal or timeout ends the attempt, because that node may support another founder.
    let others = answers.into_iter().collect::<Option<_>>()?;
    Some(View { others, local: shared.local_peer(&[]).await, ..view })
}

/// Returns the state from which a formation continues `copy`, reading it from disk if necessary.
pub(super) async fn load_basis(
    shared: &Recovery,
    view: &View,
    copy: &Record,
) -> Result<Basis, Error> {
    if copy.kind == Kind::Log {
        return Ok(Basis::Local);
    }
    Ok(loaded_basis(view, copy, load(shared, copy).await?))
}

pub(super) fn loaded_basis(view: &View, copy: &Record, mut keyspace: Keyspace) -> Basis {
    // If no node with a session in the copy has replied, end all sessions without a timeout.
    if !keyspace.sessions().values().any(|it| view.peers().any(|peer| peer.node == it.node)) {
        keyspace.end_all_sessions();
    }
    Basis::Loaded(Box::new((copy.clone(), keyspace)))
}

/// Returns the state of a copy that is on this node or on its machine.
pub(crate) async fn load(shared: &Recovery, copy: &Record) -> Result<Keyspace, Error> {
    let state = &shared.replica.state;
    match state.recorder.get().filter(|_| copy.is_stored()) {
        Some(recorder) => recorder.load(copy, state.limits()).await.map_err(Error::Fatal),
        None => Ok(state.with(Keyspace::fork)),
    }
}
