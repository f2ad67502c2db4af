//! The task that recovers a cluster without a majority, once the deaths are proven or the operator
//! allows it. It also makes nodes of an older epoch follow.
//!
//! `arbiter` decides, `survey` talks to the survivors, and `reform` and `takeover` enter the next
//! incarnation. Invariant: nothing changes while a leader has a quorum.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::sleep;

use super::arbiter::{self, Action, CATCH_UP_MAX, View};
use super::inherit;
use super::probe::Report;
use super::rebase::Basis;
use super::reform::reform;
use super::shared::Survival;
use super::silence::LOOK;
use super::survey::ask;
use super::takeover;
use crate::consensus::replica::engine::Phase;
use crate::consensus::replica::wire::{Answer, Call};
use crate::host::Evidence;
use crate::ids::{FormationId, NodeId};
use crate::time::beat;

/// How often a cluster is looked at that has a leader with a quorum, unless a process dies. A node
/// without a cluster looks as often.
const CALM: Duration = Duration::from_millis(100);

/// How long a node may take to continue with a journal, before it is asked again.
const SUCCEED_MAX: Duration = Duration::from_secs(2);

/// After how long a journal is read again that could not be read.
const READ_AGAIN: Duration = Duration::from_secs(2);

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
    if last < furthest
        && !view.is_overdue()
        && !(arbiter::may_branch(&view) && view.lost_for > CATCH_UP_MAX)
    {
        let remedy = arbiter::REMEDY;
        return loss
            .halt(format!("this node has {last} of {furthest} committed entries; {remedy}"));
    }
    // Beyond what one that is dead may have begun alone.
    let before = view.claim.map_or_else(|| shared.replica.links.formation(), |claim| claim.next);
    let decided = arbiter::decide(&view);
    let is_lost = !matches!(decided, Action::Rest) && !view.has_quorum();
    if is_lost {
        loss.lose();
    }
    match decided {
        Action::Rest => loss.rest(),
        Action::Halt(reason) => loss.halt(reason),
        Action::Ask(nodes) => loss.note(ask(shared, &nodes, &Call::Survey).await),
        Action::Await(node) => {
            loss.halt(format!("the majority is dead; this node waits for node {node}, which has more entries; if that node is gone, run `quorate recover`"));
        }
        Action::Collect(nodes) => collect(shared, next_of(shared, &view, before), &nodes).await,
        Action::Reform => go_on(shared, &view, before).await,
        Action::TakeOver(other) => takeover::take_over(shared, other).await,
        Action::Follow(claim) => {
            loss.halt(format!("node {} went on without this one, which follows it", claim.by));
            takeover::follow(shared, claim).await;
        }
    }
}

/// The incarnation that this node has asked the others to follow, or a new one if that does not fit
/// what it knows now.
fn next_of(shared: &Survival, view: &View, before: FormationId) -> FormationId {
    let branches = view.is_in_doubt();
    let fits = |held: &FormationId| held.follows(before) && held.succeeds(before) != branches;
    shared.replica.yield_promise.next_of(shared.replica.node).filter(fits).unwrap_or_else(|| {
        match branches {
            true => {
                before.branch_off(view.answering().count().saturating_add(1), shared.replica.draw())
            }
            false => before.next(shared.replica.draw()),
        }
    })
}

/// Forms the cluster anew, with the newest state that there is.
async fn go_on(shared: &Arc<Survival>, view: &View, before: FormationId) {
    let may_miss = view.may_dead_have_more() || view.is_in_doubt();
    if may_miss && !is_newest_here(shared, view, before).await {
        return;
    }
    let newest =
        if may_miss { inherit::newest(shared).await } else { Ok((Basis::Own, before.epoch)) };
    match newest {
        Ok((basis, epoch)) => {
            let (dead, voters) = (view.dead().len(), view.voters().len());
            let origin = if view.has_quorum() {
                format!(
                    "no majority of the {voters} voters was heard for {} s, and lost_majority is continue",
                    view.silence.as_secs()
                )
            } else {
                format!("{dead} of {voters} voters were proven dead")
            };
            // An inherited journal may be of a later epoch than the one that was promised.
            let before = FormationId { epoch: epoch.max(before.epoch), ..before };
            reform(shared, basis, next_of(shared, view, before), origin).await;
        }
        Err(why) => {
            shared.loss.halt(format!("the majority is dead, and {why}"));
            sleep(READ_AGAIN).await;
        }
    }
}

/// Tells whether no other machine has a journal with more than this one has. If one has, a node there is told to continue.
async fn is_newest_here(shared: &Survival, view: &View, before: FormationId) -> bool {
    let mut answers = shared.proofs.answers();
    answers.retain(|node, _| shared.replica.links.host.evidence(*node) == Evidence::Unknown);
    // A process that has just started knows its journals once it has a state.
    let is_early = |it: &Report| it.formation.is_none() && it.keeps_journals && !it.dead.is_empty();
    if view.lost_for < CATCH_UP_MAX && !view.is_overdue() && answers.values().any(is_early) {
        shared.loss.halt(
            "the majority is dead, and a restarted process looks for its journals".to_owned(),
        );
        return false;
    }
    answers.retain(|_, report| report.formation == Some(shared.replica.links.formation()));
    let best = answers.into_iter().filter_map(|(node, report)| Some((report.journal?, node))).max();
    // One that was told may have done it, though its answer is lost.
    let told = *shared.proofs.successor.lock();
    let is_silent = |node| !shared.proofs.answers().contains_key(&node);
    if told.is_some_and(|node| shared.proofs.is_dead(node) || view.is_overdue() && is_silent(node))
    {
        // The incarnation that it was given may exist, so this node must take another.
        *shared.proofs.successor.lock() = None;
        told.into_iter().for_each(|node| shared.proofs.forget_journal(node));
        shared.replica.yield_promise.forget();
        shared.loss.promise_away();
        return false;
    }
    if best.is_none() && told.is_none() {
        return true;
    }
    let own = (shared.replica.links.formation().epoch, view.last.map_or(0, |id| id.index()));
    let beyond = shared.left_behind().await.map_or(own, |journal| journal.max(own));
    let best = best.filter(|(journal, _)| *journal > beyond).map(|(_, node)| node);
    let Some(node) = told.or(best) else { return true };
    let living =
        || shared.living.lock().iter().find(|it| it.node == node).map(|it| it.placement.clone());
    let Some(placement) = shared.observers.placement_of(node).or_else(living) else { return false };
    shared.observers.upstream.meet([(node, placement.clone())]);
    *shared.proofs.successor.lock() = Some(node);
    shared.loss.halt(format!("the majority is dead, and node {node} continues with its journal; if that node is gone, run `quorate recover`"));
    let next = next_of(shared, view, before);
    // Its word that the cluster goes on counts as that of a node which has this one's promise.
    let _promised =
        shared.replica.yield_promise.promise(&shared.replica.links.host, shared.replica.node, next);
    let peer = shared.replica.links.peer(node, &placement);
    match shared.replica.links.call(&peer, &Call::Succeed { next, beyond }, SUCCEED_MAX).await {
        Ok(Answer::NothingMore) => {
            *shared.proofs.successor.lock() = None;
            shared.proofs.forget_journal(node);
        }
        _ => sleep(CALM).await,
    }
    false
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
