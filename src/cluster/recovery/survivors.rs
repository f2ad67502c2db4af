//! Gathers the evidence for a fast recovery from a lost majority: which members' lock files on this
//! machine are free, and what the other survivors answer. `machine/fast_decision` judges it.

use std::collections::BTreeSet;
use std::time::Duration;

use futures_util::future::join_all;
use quorate_base::ids::NodeId;
use quorate_base::time::timeouts;
use quorate_disk::locks::Evidence;
use quorate_raft::replica::wire::{Answer, Call};

use super::machine::fast_decision::{PeerStatus, SurveyAnswer, View};
use super::machine::fast_path::Locks;
use super::shared::Recovery;

impl Recovery {
    pub(crate) fn call_timeout(&self) -> Duration {
        let living = self.living();
        let furthest = living.iter().map(|it| self.replica.links.peers.round_trip(it.node)).max();
        timeouts::LOCAL_CALL_TIMEOUT + furthest.unwrap_or_default() * 2
    }

    /// Reads the locks of the members. Leaves the claim, the answers and the times empty.
    pub(crate) fn read_members(&self) -> View {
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
                answer: SurveyAnswer::Unasked,
                is_in_memory: !is_led && host.is_in_memory(*id),
                may_continue: evidence == Evidence::Alive && peers.may_vote(*id),
            };
            (*id, other)
        };
        let others = known.iter().filter(|id| **id != self.replica.node).map(other).collect();
        let policy = self.replica.local.policy;
        View {
            node: self.replica.node,
            configurations,
            others,
            is_led,
            is_current,
            isolated_for: None,
            last,
            is_durable: self.replica.log.is_durable(),
            silence: Duration::ZERO,
            silence_max: self.replica.timing().session_timeout,
            claim: None,
            may_vote: policy.may_vote,
            is_fleet: policy.is_fleet,
            lost_for: Duration::ZERO,
            has_promised: false,
        }
    }

    pub(crate) fn read_locks(&self) -> Locks {
        let formation = self.replica.links.formation();
        let mut view = self.read_members();
        let mut error = None;
        if !view.is_led || !view.has_quorum() {
            // Read the claim after the locks: if its owner was dead by then, the claim is final.
            match self.replica.links.host.claim_over(formation) {
                Ok(claim) => view.claim = claim,
                Err(failure) => error = Some(failure.to_string()),
            }
        }
        Locks {
            view,
            error,
            last_quorum: self.observers.contact.last_quorum(),
            committed: self.observers.upstream.max_commit(formation),
            is_leaving: self.voters.leavers().contains(&self.replica.node),
        }
    }

    /// Sends `call` to all `nodes` at once. A refusal or an unknown address counts as silence.
    pub(crate) async fn ask_all(
        &self,
        nodes: &[NodeId],
        call: &Call,
    ) -> Vec<(NodeId, SurveyAnswer)> {
        let ask = async |node: &NodeId| {
            let Some(placement) = self.observers.placement_of(*node) else {
                return (*node, SurveyAnswer::Silent);
            };
            let peer = self.replica.links.peer(*node, &placement);
            let reply = match self.replica.links.call(&peer, call, self.call_timeout()).await {
                Ok(Answer::Surveyed { is_led: true, .. }) => SurveyAnswer::HasLeader,
                Ok(Answer::Surveyed { is_promised: true, last, .. }) => {
                    SurveyAnswer::Promised { last }
                }
                Ok(Answer::Surveyed { last, .. }) => SurveyAnswer::Free { last },
                Ok(_) | Err(_) => SurveyAnswer::Silent,
            };
            (*node, reply)
        };
        join_all(nodes.iter().map(ask)).await
    }
}
