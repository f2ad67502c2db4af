//! Answers other nodes' calls during a bootstrap or a recovery.
//!
//! A node that wants to start a new Raft history (a *formation*) asks the others for the ends of
//! their logs and for their promises to follow it, and then announces that it has begun. A node
//! that erases its log asks to be admitted. `machine` decides about promises. Invariant: an answer
//! describes the log as it is after the promise.

use std::sync::Arc;
use std::time::Duration;

use quorate_base::ids::{FormationId, NodeId, Placement};
use quorate_data::command::Action;
use quorate_raft::replica::settings::AdoptedSettings;
use quorate_raft::replica::wire::Answer;
use quorate_raft::requests::read_index;
use tokio::time::timeout;

use super::formation;
use super::machine::Event;
use super::shared::Recovery;

/// Timeout for each of the leader's steps in a `Return` call.
const STEP_TIMEOUT: Duration = Duration::from_millis(500);

/// Answers a founder that wants to begin an empty cluster.
pub(crate) fn bootstrap(
    shared: &Recovery,
    founder: NodeId,
    formation: FormationId,
    settings: AdoptedSettings,
) -> Answer {
    let objection = shared.with_machine(|machine, facts| {
        if machine.has_left_state(facts) {
            Some("has a state")
        } else if !machine.may_enter(facts, formation) {
            Some("has left that formation")
        } else {
            (!machine.allows_bootstrap()).then_some("knows of a state")
        }
    });
    match objection {
        Some(reason) => Answer::Refused { reason: reason.to_owned() },
        None => shared.bootstrap_promise.promise(&shared.replica, founder, formation, settings),
    }
}

/// Answers a founder that wants to continue `from` as `next`.
pub(crate) async fn resume(
    shared: &Recovery,
    founder: (NodeId, Placement),
    from: FormationId,
    next: FormationId,
) -> Answer {
    match shared.driver.ask(Event::ResumeAsked { founder, from, next }).await {
        Ok(_) => {
            // After a full stop, only this promise may show a later start that the founder exists.
            if !shared.replica.is_member() {
                shared.replica.state.sync_records().await;
            }
            shared.answer_probe(&[], None).await
        }
        Err(failure) => Answer::Refused { reason: failure.to_string() },
    }
}

/// Reports this node's last log id to a survivor. With `promise`, also promises to follow it.
pub(crate) async fn survey(shared: &Recovery, promise: Option<(NodeId, FormationId)>) -> Answer {
    let view = shared.read_members();
    let has_quorum = view.has_quorum();
    let is_led = has_quorum && view.is_led;
    let promise = promise.filter(|_| !is_led);
    if let Some((to, next)) = promise {
        let placement = shared.observers.placement_of(to);
        let asked = Event::YieldAsked { to, placement, next, has_quorum };
        if let Err(failure) = shared.driver.ask(asked).await {
            return Answer::Refused { reason: failure.to_string() };
        }
    }
    Answer::Surveyed { last: shared.replica.log.last_id(), is_led, is_promised: promise.is_some() }
}

/// Handles a survivor's announcement that it has started `next`.
pub(crate) fn announcement(
    shared: &Arc<Recovery>,
    next: FormationId,
    founder: (NodeId, Placement),
) -> Answer {
    let facts = shared.facts();
    if !facts.accepts_announcement(next) {
        return Answer::Refused { reason: format!("in formation {}", facts.formation()) };
    }
    let shared = Arc::clone(shared);
    let task = shared.replica.task("new formation");
    task.spawn(async move { formation::follow(&shared, next, founder).await });
    Answer::Done
}

/// Admits a node with an empty log. If it is still a member, starts removing it and refuses.
///
/// The node may have voted or acknowledged entries here before it erased its log. If it still
/// counted as a voter, it could help elect a leader that lacks committed entries. The answer is an
/// index at which it is no member, and it ignores Raft until it has a snapshot that new.
pub(crate) async fn admit(shared: &Recovery, node: NodeId) -> Answer {
    let confirmed = read_index::answer(&shared.requests, shared.replica.node, None).await;
    let Answer::ReadIndex { index, at } = confirmed else { return confirmed };
    // The node asks again if this takes too long.
    let _late =
        timeout(STEP_TIMEOUT, shared.replica.state.applied().wait_for(|applied| *applied >= index))
            .await
            .is_err();
    // Read the membership before the index, so a snapshot at that index has no older one.
    let (_, applied) = shared.replica.state.position();
    let sessions = shared.replica.state.sessions().borrow().clone();
    let session = sessions.iter().find(|(_, peer)| peer.node == node).map(|(id, _)| *id);
    let is_listed =
        applied.get_node(&node).is_some() || shared.replica.membership().get_node(&node).is_some();
    if session.is_none() && !is_listed && shared.replica.state.applied_index() >= index {
        return Answer::ReadIndex { index: shared.replica.state.applied_index(), at };
    }
    shared.voters.tracker.record_leaver(node, session);
    if let Some(session) = session {
        // The node retries after the refusal below.
        let _late =
            timeout(STEP_TIMEOUT, shared.requests.propose(Action::Expire { session })).await;
    }
    Answer::Refused { reason: format!("node {node} is a member still") }
}
