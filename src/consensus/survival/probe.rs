//! The probe: asks any node of the fleet, in any incarnation, about its cluster and the deaths that
//! it can prove.
//!
//! Has both sides of the call. `proof` and `split` judge the answers. Invariant: a node is reported
//! dead only if its memory is gone.

use std::net::SocketAddr;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::shared::Survival;
use super::split::Fork;
use crate::consensus::replica::wire::{Answer, Call};
use crate::host::Evidence;
use crate::ids::{FormationId, NodeId, Placement};

/// How long a node may take to answer, dialling included.
const ANSWER_MAX: Duration = Duration::from_millis(1_500);
/// How many nodes one probe asks about.
pub(crate) const ABOUT_MAX: usize = 256;

/// What a node answers. It travels as JSON, so that later releases can add to it.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[expect(clippy::struct_excessive_bools, reason = "each is a fact of its own")]
pub(crate) struct Report {
    /// The incarnation of which it has a state.
    pub(crate) formation: Option<FormationId>,
    /// The incarnation that it has promised or joined, while it has no state of it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) entering: Option<FormationId>,
    /// The last incarnations that it has left.
    pub(crate) left: Vec<FormationId>,
    /// Its leader, if a quorum follows that one.
    pub(crate) leader: Option<(NodeId, Placement)>,
    /// Whether it has applied the opening of its own session.
    pub(crate) is_current: bool,
    pub(crate) may_vote: bool,
    /// Whether its cluster never yields.
    pub(crate) is_pinned: bool,
    pub(crate) fork: Option<Fork>,
    /// Those of the nodes that it was asked about which are proven dead.
    pub(crate) dead: Vec<NodeId>,
    pub(crate) keeps_journals: bool,
    /// The epoch and the index at which the newest journal of a dead process of its machine ends.
    pub(crate) journal: Option<(u64, u64)>,
    /// Whether it could dial the address that it was given.
    pub(crate) has_called_back: bool,
}

impl Survival {
    /// Answers a probe.
    pub(crate) async fn report(
        &self,
        about: &[(NodeId, Placement)],
        call_back: Option<SocketAddr>,
    ) -> Answer {
        let about = about.iter().take(ABOUT_MAX).filter(|(node, _)| *node != self.replica.node);
        let dead = about.filter(|(node, placement)| self.proves_dead(*node, placement));
        let dead: Vec<_> = dead.map(|(node, _)| *node).collect();
        // Before the journals, which are looked for in it.
        let formation = self.replica.is_member().then(|| self.replica.links.formation());
        let entering =
            Some(self.replica.links.formation()).filter(|it| it.is_some() && formation.is_none());
        let left = self.splits.last_left();
        let journal = if dead.is_empty() { None } else { self.left_behind().await };
        let has_called_back = match call_back {
            Some(address) => {
                self.replica.links.transport.reach(address).await.is_ok_and(|it| it.is_some())
            }
            None => false,
        };
        let report = Report {
            formation,
            entering,
            left,
            keeps_journals: self.replica.state.recorder.get().is_some(),
            leader: self.observers.leader().filter(|_| {
                self.observers.is_led() && formation == Some(self.replica.links.formation())
            }),
            is_current: self.is_current(),
            may_vote: self.replica.own.conduct.may_vote,
            is_pinned: self.is_pinned(),
            fork: self.splits.fork(),
            dead,
            journal,
            has_called_back,
        };
        match serde_json::to_string(&report) {
            Ok(json) => Answer::Probed { json },
            Err(error) => Answer::Refused { reason: error.to_string() },
        }
    }

    /// Tells whether this node has seen the end of another, or has a proof of it.
    pub(crate) fn proves_dead(&self, node: NodeId, placement: &Placement) -> bool {
        let host = &self.replica.links.host;
        host.evidence(node) == Evidence::Dead { is_durable: false }
            || self.proofs.is_dead(node)
            || is_one_machine(&self.replica.placement, placement) && host.was_of_other_boot(node)
    }

    /// Where the newest journal of a dead process of this machine ends.
    pub(crate) async fn left_behind(&self) -> Option<(u64, u64)> {
        self.replica.state.recorder.get()?.left_behind().await
    }

    /// Asks one node; none if it does not answer, or is of release 0.2.0.
    pub(crate) async fn probe(
        &self,
        (node, placement): (NodeId, &Placement),
        about: &[(NodeId, Placement)],
    ) -> Option<Report> {
        let call = Call::Probe { about: about.to_vec(), call_back: None };
        let peer = self.replica.links.peer(node, placement);
        read(self.replica.links.call_unformed(&peer, &call, ANSWER_MAX).await.ok()?)
    }
}

/// Reads the answer to a probe.
pub(crate) fn read(answer: Answer) -> Option<Report> {
    let Answer::Probed { json } = answer else { return None };
    serde_json::from_str(&json).ok()
}

/// Tells whether two nodes have one host name and one IP address. Either alone is often shared or used again.
pub(crate) fn is_one_machine(one: &Placement, other: &Placement) -> bool {
    !one.host.is_empty() && one.host == other.host && one.address.ip() == other.address.ip()
}
