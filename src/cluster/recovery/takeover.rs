//! Takeover: if a cluster's two voters share a host and one stops responding, the other continues
//! alone. The silent one follows when it wakes.
//!
//! `arbiter` decides when. At most one of a formation's two voters continues, and it has every
//! acknowledged write.
//!
//! Why this holds when voter A takes over from voter B:
//! 1. Each acknowledged write and each vote needed both. So A has every acknowledged write, and
//!    without A, B cannot commit, elect, confirm a read or change the voters. This holds once A has
//!    the entry that makes the second of them a voter: every earlier entry is in A's log, and every
//!    later one needs A.
//! 2. A stops its engine first. An entry that is not in its log by then is never acknowledged. A
//!    keeps its whole log, including entries that B may find committed when it wakes.
//! 3. Only then does A check that the newest membership in its log has just these two, and that A
//!    stays a voter. Then it claims the formation. The operating system lets one claim succeed. The
//!    loser restarts its engine unchanged, finds the claim, and follows. This relies on
//!    `voters::plan`: a change of voters that has begun is finished, never undone.
//! 4. B sees the claim whenever it wakes. It discards its state only once A answers as a member of
//!    the next formation.
//! 5. If A dies while no other node has its state, the claim is void and B continues: with A's
//!    journal if there is one, else without A's later writes. If other nodes may have that state, B
//!    waits for them or for an operator.

use std::sync::Arc;

use super::formation::{self, Candidate};
use super::reform;
use super::shared::Recovery;
use crate::base::ids::NodeId;
use crate::base::time::timeouts;
use crate::disk::locks::Claim;
use crate::raft::replica::wire::{Answer, Call};

/// Continues without the other voter, unless that voter claims the formation first.
pub(crate) async fn take_over(shared: &Arc<Recovery>, other: NodeId) {
    let before = shared.replica.links.formation();
    let next = before.next(shared.replica.random_u64());
    tracing::warn!(%before, %next, %other, "the other process on this host does not answer: going on without it");
    match shared.take_over(other, next).await {
        Ok(true) => {
            let origin = format!("node {other}, the only other voter, did not answer");
            reform::finish_reform(shared, next, origin);
        }
        Ok(false) => {
            tracing::info!(%other, "not going on without it");
            shared.loss.restart_silence();
        }
        Err(error) => tracing::error!(%error, "could not go on alone"),
    }
}

/// Follows the claimant once it replies as a member of the next formation.
pub(crate) async fn follow(shared: &Arc<Recovery>, claim: Claim) {
    let Some(placement) = shared.observers.placement_of(claim.by) else {
        return;
    };
    let peer = shared.replica.links.peer(claim.by, &placement);
    // The claimant may die before it starts that formation, so keep the state until it replies.
    let reply = shared
        .replica
        .links
        .call_in(claim.next, &peer, &Call::GivenVote, timeouts::LOCAL_CALL_TIMEOUT)
        .await;
    if !matches!(reply, Ok(Answer::GivenVote { .. })) {
        return;
    }
    let formation = Some(claim.next);
    let members = [Candidate { node: claim.by, placement, formation, is_forming: false }];
    reform::follow(shared, claim.next, &members).await;
    if shared.replica.links.is_formation(claim.next) {
        formation::step(shared, &members, None).await;
    }
}
