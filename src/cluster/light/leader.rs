//! The leader's answers to the calls about sessions and roles, which replicas send directly, and
//! *light nodes* (those without a copy of the state) through a replica.
//!
//! The leader opens, renews and ends sessions, records that a node gains or gives up a copy, and
//! confirms that a demoted node may drop its log.

use std::time::Duration;

use futures_util::FutureExt;
use quorate_base::ids::{NodeId, SessionId};
use quorate_data::command::entry::SessionRole;
use quorate_data::command::{Action, Level};
use quorate_raft::replica::wire::{Answer, Call, LightCall};
use quorate_raft::requests::features::review;
use quorate_raft::requests::read_index;
use tokio::time::{Instant, timeout};

use super::shared::Light;
use crate::recovery::deaths;
use crate::voters::leave;

/// Pause after a promotion for a far region, in which that region's other nodes find the replica.
const REGIONAL_PAUSE: Duration = Duration::from_secs(25);
/// With this many replicas, no further region gets one.
const REGIONAL_REPLICAS_MAX: usize = 16;
const APPLY_TIMEOUT: Duration = Duration::from_millis(500);

fn refused(reason: &str) -> Answer {
    Answer::Refused { reason: reason.to_owned() }
}

/// Calls the leader, which may be this node. Returns `None` without an answer.
pub(super) async fn call(shared: &Light, call: Call, max_wait: Duration) -> Option<Answer> {
    if !shared.replica.is_leader() {
        return shared.requests.call_leader(&call, max_wait).await;
    }
    timeout(max_wait, answer(shared, call).boxed()).await.ok()
}

/// Answers the calls that reach the leader both directly and through a gateway.
#[expect(clippy::wildcard_enum_match_arm, reason = "light nodes make no other calls")]
pub(crate) async fn answer(shared: &Light, call: Call) -> Answer {
    let Light { requests, recovery, .. } = shared;
    match call {
        Call::Light(call) => answer_light(shared, call).await,
        Call::Open { nonce, node, placement } => {
            requests.open_session(nonce, node, placement, SessionRole::Pinned).await
        }
        Call::Leave { node, session, is_end } => {
            leave::handle_leave(&recovery.voters, node, session, is_end).await
        }
        Call::Dead { session, is_durable } => {
            deaths::handle_report(recovery, session, is_durable).await
        }
        Call::Raise { level } => review::raise(requests, level).await,
        Call::Renew { session } => requests.renew_session(session),
        Call::KillScript => requests.order.kill_script(),
        _ => refused("not a call for the leader"),
    }
}

async fn answer_light(shared: &Light, call: LightCall) -> Answer {
    let Light { replica, requests, .. } = shared;
    if !replica.is_leader() || replica.state.is_light() {
        return Answer::NotLeader { leader: requests.observers.leader() };
    }
    if replica.state.level() < Level::V0_4 {
        // Old data has just been opened. The entries of light nodes have no effect at its level.
        return refused("the feature level has not risen yet");
    }
    match call {
        LightCall::Open { nonce, node, placement, role } => {
            requests.open_session(nonce, node, placement, role).await
        }
        LightCall::Renew { gateway, sessions } => {
            requests.session_clocks.touch_through(gateway, &sessions);
            Answer::Done
        }
        LightCall::SetRole { session, from, to } => set_role(shared, session, from, to).await,
        LightCall::Volunteer { session, from } if admit_regional(shared) => {
            set_role(shared, session, from, SessionRole::Pinned).await
        }
        LightCall::Volunteer { .. } => refused("another node was promoted lately"),
        LightCall::Release { node } => release(shared, node).await,
    }
}

async fn set_role(
    shared: &Light,
    session: SessionId,
    from: SessionRole,
    to: SessionRole,
) -> Answer {
    if shared.replica.state.roster.role(session) != Some(from) {
        return refused("the role has changed");
    }
    shared.requests.propose(Action::set_role(session, from, to)).await
}

/// Returns `true` if a node of a far region may get a copy now, and then starts the pause.
///
/// All light nodes of such a region volunteer, but one replica is enough to serve them.
fn admit_regional(shared: &Light) -> bool {
    let mut last = shared.last_regional.lock();
    let is_due = last.is_none_or(|at| at.elapsed() >= REGIONAL_PAUSE)
        && shared.replica.state.roster.replicas.borrow().len() < REGIONAL_REPLICAS_MAX;
    if is_due {
        *last = Some(Instant::now());
    }
    is_due
}

/// Returns a committed index at which `node` is outside the Raft group and needs no copy.
///
/// The node has stopped its engine before it asks. So whatever it has acknowledged or voted for
/// lies before this index, and no later leader relies on it.
async fn release(shared: &Light, node: NodeId) -> Answer {
    let replica = &shared.replica;
    let state = &shared.replica.state;
    let confirmed = read_index::answer(&shared.requests, replica.node, None).await;
    let Answer::ReadIndex { index, at } = confirmed else { return confirmed };
    let is_applied =
        timeout(APPLY_TIMEOUT, state.applied().wait_for(|it| *it >= index)).await.is_ok();
    // Ask the engine itself, because its metrics can lag behind a change that it has begun.
    let is_listed = replica
        .raft()
        .with_raft_state(move |it| it.membership_state.effective().get_node(&node).is_some())
        .await;
    let is_needed = is_listed.unwrap_or(true)
        || state.position().1.get_node(&node).is_some()
        || state.roster.replicas.borrow().values().any(|it| it.node == node);
    if is_needed || !is_applied {
        return refused("the node is still a replica");
    }
    Answer::ReadIndex { index: state.applied_index(), at }
}
