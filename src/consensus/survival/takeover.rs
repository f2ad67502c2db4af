//! One of two processes on a host goes on alone while the other does not answer, and the other follows it.
//!
//! Owns the step to going on alone, and the way to the one that did. When it is due,
//! `arbiter` decides. Invariant: of a formation with two voters one goes on at most, and whatever was acknowledged in it is there.
//!
//! Why that is so, for the voters A and B:
//! 1. Each write that was acknowledged, and each vote, needed both. So A has all that was ever acknowledged, and B can do
//!    nothing in this formation without A: commit, elect, confirm a read, change who votes. That holds from the moment A has the
//!    entry that gives the second of them its vote: all before it is in the log of A, and all after it needs A.
//! 2. A stops its engine first. What is not in its log by then will never be acknowledged. All that is there, A takes along, also
//!    what B may yet find to be committed when it wakes.
//! 3. Only then A looks whether these two are all in the newest membership in its log, and whether A stays a voter. Then it makes
//!    the claim over the formation. The system lets one succeed. Whoever is too late starts its engine again as it was, finds the
//!    claim, and follows. This rests on `voters::plan`: a change of voters that has begun is finished, never taken back.
//! 4. B has the claim before it whenever it wakes. It gives up what it has only once A answers as a member of the next formation.
//! 5. If A dies while nobody else has its state, the claim is void, and B goes on: with the journal of A if there is one, else
//!    without what A did alone. If others may have that state, B waits for them or for an operator.

use std::sync::Arc;
use std::time::Duration;

use super::formation::{self, Candidate};
use super::reform;
use super::shared::Survival;
use crate::consensus::replica::wire::{Answer, Call};
use crate::host::Claim;
use crate::ids::NodeId;

/// How long the one that went on may take to answer before it is asked again.
const ANSWER_MAX: Duration = Duration::from_millis(300);

/// Goes on without the other voter, unless that one was faster.
pub(crate) async fn take_over(shared: &Arc<Survival>, other: NodeId) {
    let before = shared.replica.links.formation();
    let next = before.next(shared.replica.draw());
    tracing::warn!(%before, %next, %other, "the other process on this host does not answer: going on without it");
    match shared.take_over(other, next).await {
        Ok(true) => {
            let origin = format!("node {other}, the only other voter, did not answer");
            reform::reformed_here(shared, next, origin);
        }
        Ok(false) => {
            tracing::info!(%other, "not going on without it");
            shared.loss.restart_silence();
        }
        Err(error) => tracing::error!(%error, "could not go on alone"),
    }
}

/// Follows the one that went on alone, once it answers as a member of the next formation.
pub(crate) async fn follow(shared: &Arc<Survival>, claim: Claim) {
    let Some(placement) = shared.observers.placement_of(claim.by) else {
        return;
    };
    let peer = shared.replica.links.peer(claim.by, &placement);
    let answered =
        shared.replica.links.call_in(claim.next, &peer, &Call::GivenVote, ANSWER_MAX).await;
    if !matches!(answered, Ok(Answer::GivenVote { .. })) {
        return;
    }
    reform::follow(shared, claim.next).await;
    if shared.replica.links.is_formation(claim.next) {
        let (node, formation) = (claim.by, Some(claim.next));
        let member = Candidate { node, placement, formation, is_forming: false };
        formation::step(shared, &[member], None).await;
    }
}
