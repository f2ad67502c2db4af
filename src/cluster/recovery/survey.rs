//! The calls among survivors when the majority may be gone.
//!
//! Has both sides of each call. `arbiter` judges the answers. Invariant: a node whose leader has a
//! quorum promises nothing.

use std::collections::BTreeSet;
use std::time::Duration;

use futures_util::future::join_all;
use tokio::time::Instant;

use super::arbiter::{PeerStatus, SurveyAnswer, View};
use super::shared::Recovery;
use crate::base::ids::{FormationId, NodeId};
use crate::base::time::timeouts;
use crate::disk::locks::Evidence;
use crate::raft::replica::wire::{Answer, Call};

impl Recovery {
    pub(crate) fn call_timeout(&self) -> Duration {
        let living = self.living.lock();
        let furthest = living.iter().map(|it| self.replica.links.peers.round_trip(it.node)).max();
        timeouts::LOCAL_CALL_TIMEOUT + furthest.unwrap_or_default() * 2
    }

    /// Collects the input of the arbiter. Leaves `silence` and `claim` for the caller to fill in.
    pub(crate) fn view(&self) -> View {
        let membership = self.replica.membership();
        let configurations = membership.membership().get_joint_config().clone();
        let voters = configurations.iter().flatten().copied();
        let peers = self.replica.state.replicas();
        let with_session: Vec<_> = peers.borrow().values().map(|peer| peer.node).collect();
        let known: BTreeSet<_> = voters.chain(with_session).collect();
        let is_current = self.is_current();
        let is_led = self.observers.has_live_leader();
        let last = self.replica.log.last_id();
        let host = &self.replica.links.host;
        let peers = &self.replica.links.peers;
        let other = |id: &NodeId| {
            let evidence = host.evidence(*id);
            let other = PeerStatus {
                evidence,
                answer: self.loss.answer_of(*id),
                is_in_memory: !is_led && host.is_in_memory(*id),
                may_continue: evidence == Evidence::Alive && peers.may_vote(*id),
            };
            (*id, other)
        };
        let others = known.iter().filter(|id| **id != self.replica.node).map(other).collect();
        let lost = self.loss.lost_at().unwrap_or_else(Instant::now);
        let isolated_for =
            self.observers.contact.last_quorum().map(|at| lost.saturating_duration_since(at));
        let policy = self.replica.local.policy;
        View {
            node: self.replica.node,
            configurations,
            others,
            is_led,
            is_current,
            isolated_for,
            last,
            is_durable: self.replica.log.is_durable(),
            silence: Duration::ZERO,
            silence_max: self.replica.timing().session_timeout,
            claim: None,
            may_vote: policy.may_vote,
            is_fleet: policy.is_fleet,
            lost_for: lost.elapsed(),
            has_promised: self.loss.has_promised(),
        }
    }
}

/// Sends `call` to all `nodes` at once. A refusal or an unknown address counts as silence.
pub(crate) async fn ask_all(
    shared: &Recovery,
    nodes: &[NodeId],
    call: &Call,
) -> Vec<(NodeId, SurveyAnswer)> {
    let ask = async |node: &NodeId| {
        let Some(placement) = shared.observers.placement_of(*node) else {
            return (*node, SurveyAnswer::Silent);
        };
        let peer = shared.replica.links.peer(*node, &placement);
        let reply = match shared.replica.links.call(&peer, call, shared.call_timeout()).await {
            Ok(Answer::Surveyed { is_led: true, .. }) => SurveyAnswer::HasLeader,
            Ok(Answer::Surveyed { is_promised: true, last, .. }) => SurveyAnswer::Promised { last },
            Ok(Answer::Surveyed { last, .. }) => SurveyAnswer::Free { last },
            Ok(_) | Err(_) => SurveyAnswer::Silent,
        };
        (*node, reply)
    };
    join_all(nodes.iter().map(ask)).await
}

/// Reports this node's last log id to a survivor. With `promise`, also promises to follow it.
pub(crate) fn survey(shared: &Recovery, promise: Option<(NodeId, FormationId)>) -> Answer {
    let view = shared.view();
    let is_led = view.has_quorum() && view.is_led;
    let mut is_promised = false;
    if let Some((to, next)) = promise.filter(|_| !is_led) {
        if !next.follows(shared.replica.links.formation()) {
            return Answer::Refused { reason: format!("{next} does not follow") };
        }
        if shared.replica.log.is_durable() && !next.succeeds(shared.replica.links.formation()) {
            return Answer::Refused { reason: "this node has a data folder".to_owned() };
        }
        if let Err(holder) =
            shared.replica.yield_promise.promise(&shared.replica.links.host, to, next)
        {
            return Answer::Refused { reason: format!("promised to node {holder}") };
        }
        shared.loss.mark_promised();
        if let Some(placement) = shared.observers.placement_of(to) {
            shared.promises.give(&shared.replica, (to, placement), next);
        }
        is_promised = true;
    }
    debug_assert!(!(is_led && is_promised), "a node with a leader must promise nothing");
    Answer::Surveyed { last: shared.replica.log.last_id(), is_led, is_promised }
}
