//! Brings a cluster back whose majority is gone, where locks prove the deaths; and lets the nodes of an older epoch follow.
//!
//! Owns the task that looks and acts. The judgement is in `arbiter`, the talk among survivors in `survey`, the step into the next
//! formation in `reform` and `takeover`. Invariant: while there is a leader with a quorum, nothing is changed.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::sleep;

use super::arbiter::{self, Action, View};
use super::inherit;
use super::rebase::Basis;
use super::reform::reform;
use super::shared::Survival;
use super::silence::LOOK;
use super::survey::ask;
use super::takeover;
use crate::consensus::replica::engine::Phase;
use crate::consensus::replica::wire::Call;
use crate::ids::{FormationId, NodeId};
use crate::time::beat;

/// How often a cluster is looked at that has a leader with a quorum, unless somebody dies.
const CALM: Duration = Duration::from_millis(100);

/// After how long a journal is read again that could not be read.
const READ_AGAIN: Duration = Duration::from_secs(2);

/// Watches over the majority. Runs until the node is dropped.
pub(crate) async fn run(shared: Arc<Survival>) {
    let mut dead = shared.dead.subscribe();
    loop {
        let pause = if shared.is_led() { beat::next(CALM) } else { sleep(LOOK) };
        tokio::select! {
            _ = dead.changed() => {}
            () = pause => {}
        }
        let is_running = matches!(*shared.engines.phase.borrow(), Phase::Running(_));
        if is_running && shared.is_formed() {
            step(&shared).await;
        }
    }
}

async fn step(shared: &Arc<Survival>) {
    let loss = &shared.loss;
    // A follower notes each word of its leader itself; the others know how old the last one was.
    if shared.is_leader() || !shared.votes() {
        shared.contact.hear_of(shared.freshness().0);
    }
    if let Some(taker) =
        shared.yield_promise.taker(&shared.links.host).filter(|taker| *taker != shared.node)
    {
        return loss.halt(format!("the majority is dead; node {taker} forms the cluster anew"));
    }
    // `deaths` hears of each end from the kernel. Until then the locks need no look.
    if shared.is_led() && shared.dead.borrow().is_empty() && is_caught_up(shared) {
        loss.silence(true, shared.timing().election_max);
        return loss.rest();
    }
    let mut view = shared.view().await;
    // Who leaves does not go on alone for its last moments.
    let is_patient = view.is_led || shared.leavers().contains(&shared.node);
    view.silence = loss.silence(is_patient, shared.timing().election_max);
    if !view.is_led || !view.has_quorum() {
        // After the look at who is dead: a claimant that was has nothing more to say.
        view.claim = match shared.links.host.claim_over(shared.links.formation()) {
            Ok(claim) => claim,
            Err(error) => return loss.halt(error.to_string()),
        };
    }
    // The voters that a node knows of which has yet to catch up are those of the past.
    let furthest = shared.upstream.furthest(shared.links.formation());
    let last = view.last.map_or(0, |id| id.index());
    if last < furthest {
        return loss.halt(format!("this node has {last} of {furthest} committed entries"));
    }
    // Beyond what one that is dead may have begun alone.
    let before = view.claim.map_or_else(|| shared.links.formation(), |claim| claim.next);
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
            loss.halt(format!("the majority is dead; node {node} has more, and is waited for"));
        }
        Action::Collect(nodes) => collect(shared, before, &nodes).await,
        Action::Reform => go_on(shared, &view, before).await,
        Action::TakeOver(other) => takeover::take_over(shared, other).await,
        Action::Follow(claim) => {
            loss.halt(format!("node {} went on without this one, which follows it", claim.by));
            takeover::follow(shared, claim).await;
        }
    }
}

/// Forms the cluster anew, with the newest state that there is.
async fn go_on(shared: &Arc<Survival>, view: &View, before: FormationId) {
    let newest = if view.may_dead_have_more() {
        inherit::newest(shared).await
    } else {
        Ok((Basis::Own, before.epoch))
    };
    match newest {
        Ok((basis, epoch)) => {
            let (dead, voters) = (view.dead().len(), view.voters().len());
            let origin = format!("{dead} of {voters} voters were proven dead");
            let before = FormationId { epoch: epoch.max(before.epoch), ..before };
            reform(shared, basis, before, origin).await;
        }
        Err(why) => {
            shared.loss.halt(format!("the majority is dead, and {why}"));
            sleep(READ_AGAIN).await;
        }
    }
}

fn is_caught_up(shared: &Survival) -> bool {
    shared.log.last_index() >= shared.upstream.furthest(shared.links.formation())
}

async fn collect(shared: &Survival, before: FormationId, nodes: &[NodeId]) {
    let loss = &shared.loss;
    let held = shared.yield_promise.next_of(shared.node);
    let next = held.unwrap_or_else(|| before.next(shared.draw()));
    if shared.yield_promise.promise(&shared.links.host, shared.node, next).is_ok() {
        let call = Call::Yield { to: shared.node, next };
        loss.note(ask(shared, nodes, &call).await);
    }
}
