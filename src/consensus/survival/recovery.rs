//! The task that continues a cluster as soon as this machine's locks prove its majority dead.
//!
//! `arbiter` decides, `survey` talks to the survivors, and `reform` and `takeover` enter the next
//! incarnation. Invariant: nothing changes while a leader has a quorum.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::sleep;

use super::arbiter::{self, Action, View};
use super::decision::Verdict;
use super::rebase::Basis;
use super::reform::reformed_here;
use super::resume;
use super::shared::Survival;
use super::silence::LOOK;
use super::survey::ask;
use super::takeover;
use crate::consensus::error::Error;
use crate::consensus::observers::sources::stale_after;
use crate::consensus::replica::engine::Phase;
use crate::consensus::replica::wire::Call;
use crate::ids::{FormationId, NodeId};
use crate::time::beat;

/// How often a cluster is looked at that has a leader with a quorum, unless a process dies. A node
/// without a cluster looks as often.
const CALM: Duration = Duration::from_millis(100);
/// How old the last verdict of the census usually is at most.
const VERDICT_AGE_MAX: Duration = Duration::from_secs(1);

/// Watches over the majority. Runs until the node is dropped.
pub(crate) async fn run(shared: Arc<Survival>) {
    let mut dead = shared.dead.subscribe();
    loop {
        let is_calm = shared.observers.is_led() || !shared.replica.links.formation().is_some();
        let pause = if is_calm { beat::next(CALM) } else { sleep(LOOK) };
        tokio::select! {
            _ = dead.changed() => {}
            () = pause => {}
        }
        let is_running = matches!(*shared.replica.engines.phase.borrow(), Phase::Running(_));
        if is_running && shared.replica.is_formed() {
            step(&shared).await;
        }
    }
}

async fn step(shared: &Arc<Survival>) {
    let loss = &shared.loss;
    // A follower notes each word of its leader itself; the others know how old the last one was.
    if shared.replica.is_leader() || !shared.replica.votes() {
        shared.observers.contact.hear_of(shared.observers.freshness().0);
    }
    if let Some(taker) = shared
        .replica
        .yield_promise
        .taker(&shared.replica.links.host)
        .filter(|taker| *taker != shared.replica.node)
    {
        return loss.halt(format!("the majority is dead; node {taker} forms the cluster anew"));
    }
    // `deaths` hears of each end from the kernel. Until then the locks need no look.
    if shared.observers.is_led() && shared.dead.borrow().is_empty() && is_caught_up(shared) {
        loss.silence(true, shared.replica.timing().election_max);
        return loss.rest();
    }
    let own = shared.replica.links.formation();
    let mut view = shared.view().await;
    // Who leaves does not go on alone for its last moments.
    let is_patient = view.is_led || shared.voters.leavers().contains(&shared.replica.node);
    view.silence = loss.silence(is_patient, shared.replica.timing().election_max);
    if !view.is_led || !view.has_quorum() {
        // After the look at who is dead: a claimant that was has nothing more to say.
        view.claim = match shared.replica.links.host.claim_over(shared.replica.links.formation()) {
            Ok(claim) => claim,
            Err(error) => return loss.halt(error.to_string()),
        };
    }
    // The voters that a node knows of which has yet to catch up are those of the past.
    let furthest = shared.observers.upstream.furthest(shared.replica.links.formation());
    let last = view.last.map_or(0, |id| id.index());
    if last < furthest && !view.has_quorum() {
        loss.lose();
    }
    if last < furthest {
        return halt(shared, &format!("this node has {last} of {furthest} committed entries"));
    }
    // Beyond what one that is dead may have begun alone.
    let before = view.claim.map_or(own, |claim| claim.next);
    let decided = arbiter::decide(&view);
    let is_lost = !matches!(decided, Action::Rest) && !view.has_quorum();
    if is_lost {
        loss.lose();
    }
    match decided {
        Action::Rest => loss.rest(),
        Action::Halt(reason) => halt(shared, &reason),
        Action::Ask(nodes) => loss.note(ask(shared, &nodes, &Call::Survey).await),
        Action::Await(node) => {
            loss.halt(format!("the majority is dead; this node waits for node {node}, which has more entries; if that node is gone, run `quorate recover`"));
        }
        Action::Collect(nodes) => collect(shared, next_of(shared, before), &nodes).await,
        Action::Reform => go_on(shared, &view, own, next_of(shared, before)).await,
        Action::TakeOver(other) => takeover::take_over(shared, other).await,
        Action::Follow(claim) => {
            loss.halt(format!("node {} went on without this one, which follows it", claim.by));
            takeover::follow(shared, claim).await;
        }
    }
}

/// Notes why there is no leader, with the remedy that the census suggests.
fn halt(shared: &Survival, reason: &str) {
    // Observers believe in a dead leader for longer than voters, and would mislead the advice.
    let delay = stale_after(shared.replica.timing().election_max) + VERDICT_AGE_MAX;
    let is_due = shared.census.unled_for(shared.has_leader()) >= delay;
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

/// Returns the incarnation that this node has asked the others to follow, or a new one.
fn next_of(shared: &Survival, before: FormationId) -> FormationId {
    let asked = shared.replica.yield_promise.next_of(shared.replica.node);
    asked.filter(|it| it.succeeds(before)).unwrap_or_else(|| before.next(shared.replica.draw()))
}

async fn go_on(shared: &Arc<Survival>, view: &View, own: FormationId, next: FormationId) {
    let Ok(_founding) = shared.promises.founding.try_lock() else { return };
    let (dead, voters) = (view.dead().len(), view.voters().len());
    let origin = format!("{dead} of {voters} voters were proven dead");
    if !view.may_dead_have_more() {
        return reform(shared, own, Basis::Own, next, origin).await;
    }
    let holders = shared.newer_copy().await.map(|copy| copy.position.holders).unwrap_or_default();
    if holders.iter().any(|(node, _)| *node != view.node && !view.others.contains_key(node)) {
        return halt(shared, "the majority is dead, and had given votes to other nodes");
    }
    continue_as(shared, own, next, origin).await;
}

/// Continues with the newest copy on this machine.
pub(super) async fn continue_as(
    shared: &Arc<Survival>,
    own: FormationId,
    next: FormationId,
    origin: String,
) {
    match newest_here(shared).await {
        Ok((basis, epoch)) => {
            // A journal may be of a later epoch than the one that was promised.
            let next = FormationId { epoch: next.epoch.max(epoch.saturating_add(1)), ..next };
            reform(shared, own, basis, next, origin).await;
        }
        Err(error) => {
            shared.loss.halt(format!("the majority is dead; {error}"));
            sleep(resume::READ_INTERVAL).await;
        }
    }
}

/// Returns the newest copy of this node's branch on this machine, and its epoch.
pub(super) async fn newest_here(shared: &Survival) -> Result<(Basis, u64), Error> {
    let own = shared.replica.links.history();
    let Some(mut copy) = shared.newer_copy().await else {
        return Ok((Basis::Own, own.formation.epoch));
    };
    let keyspace = resume::load(shared, &copy).await?;
    let (epoch, index) = (copy.formation().epoch.max(own.formation.epoch), copy.position.index);
    tracing::warn!(
        epoch,
        index,
        "continuing with the journal of a dead process, which is ahead of this node"
    );
    if copy.position.leader.is_none() {
        copy.history = own.moved_to(FormationId { epoch, ..own.formation });
    }
    Ok((Basis::Given(Box::new((copy, keyspace))), epoch))
}

async fn reform(
    shared: &Arc<Survival>,
    before: FormationId,
    basis: Basis,
    next: FormationId,
    origin: String,
) {
    tracing::warn!(%before, %next, reason = origin, "forming the cluster anew from this node");
    match shared.rebase(before, basis, next).await {
        Ok(true) => reformed_here(shared, next, origin),
        Ok(false) => {}
        Err(error) => tracing::error!(%error, "could not form the cluster anew"),
    }
}

fn is_caught_up(shared: &Survival) -> bool {
    shared.replica.log.last_index()
        >= shared.observers.upstream.furthest(shared.replica.links.formation())
}

async fn collect(shared: &Survival, next: FormationId, nodes: &[NodeId]) {
    let loss = &shared.loss;
    if shared
        .replica
        .yield_promise
        .promise(&shared.replica.links.host, shared.replica.node, next)
        .is_ok()
    {
        let call = Call::Yield { to: shared.replica.node, next };
        loss.note(ask(shared, nodes, &call).await);
    }
}
