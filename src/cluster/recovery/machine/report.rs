//! Defines a node's reply to a recovery's probe: the cluster that it is in, the copies of the state
//! on its machine, and the nodes that it can prove dead.

use std::time::Duration;

use quorate_base::ids::{FormationId, NodeId, Placement};
use quorate_data::command::entry::Ticket;
use quorate_raft::replica::history::{History, Origin};
use quorate_raft::replica::record::{Kind, Record};
use serde::{Deserialize, Serialize};

use super::Machine;
use super::destination::Destination;
use super::facts::{Arrival, Facts};

const NEW_CLUSTER_AGE: Duration = Duration::from_secs(600);

/// A node's reply to a probe. Sent as JSON, so later releases can add fields.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[expect(clippy::struct_excessive_bools, reason = "each is a fact of its own")]
pub struct Report {
    /// The formation whose state the node has.
    pub formation: Option<FormationId>,
    /// The formation that the node has promised or joined, while it has no state yet.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) entering: Option<FormationId>,
    /// Where the node is going, if it has left a state and awaits the next one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) destination: Option<Destination>,
    /// The formations that the node left most recently.
    pub(crate) left: Vec<FormationId>,
    /// The node's leader, if it has a quorum.
    pub leader: Option<(NodeId, Placement)>,
    /// Whether the node has applied the opening of its own session.
    pub(crate) is_current: bool,
    pub(crate) may_vote: bool,
    /// Whether the node's cluster refuses to yield by rank; see `Recovery::is_pinned`.
    pub(crate) is_pinned: bool,
    /// The suspects that the node can prove dead. If it is light or moving, it adds its own.
    pub(crate) dead: Vec<NodeId>,
    pub(crate) keeps_journals: bool,
    /// Whether the node could dial the `call_back` address.
    pub has_called_back: bool,
    pub(crate) history: History,
    /// The node's own copy and promises, and the records on its machine.
    #[serde(default)]
    pub(crate) records: Vec<Record>,
    #[serde(default)]
    pub(crate) may_bootstrap: bool,
    /// Whether the node has served as a light node. The log position that it reports is then of a
    /// fleet that may still be running.
    #[serde(default)]
    pub is_light: bool,
    /// Whether the node would keep a journal, and has applied entries that are in none.
    #[serde(default)]
    pub(crate) is_journal_behind: bool,
    /// Whether the node's cluster began empty less than [`NEW_CLUSTER_AGE`] ago, and so has less
    /// to lose than an earlier cluster whose journals turn up.
    #[serde(default)]
    pub(crate) is_new: bool,
    /// Always set. Release 0.8.0 lets no pinned cluster yield to a node that omits it.
    #[serde(default)]
    pub(crate) knows_new_clusters: bool,
    /// The node's ticket, if it has a store and can read it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) ticket: Option<Ticket>,
    /// Whether the node's state has a store and lists no ticket, as during an outage of the store.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    #[serde(rename = "has_empty_roll")]
    pub(crate) has_empty_ticket_list: bool,
    /// Whether it has not yet watched the store's head for long enough to take it.
    #[serde(default)]
    pub(crate) awaits_lapse: bool,
    /// The suspects whose host name and address the node has itself.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) displaced: Vec<NodeId>,
    /// The silent nodes that have lately joined the node, or that it has lately joined.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) arrivals: Vec<Arrival>,
}

impl Machine {
    /// Completes this node's report. `found` has what only its files, its log and its links show.
    pub(crate) fn report(&self, facts: &Facts, mut found: Report) -> Report {
        let history = &facts.history;
        let current = history.formation;
        let has_log = found.records.iter().any(|it| it.kind == Kind::Log && it.node == self.node);
        found.records.extend(self.former_record(facts).filter(|_| !has_log).cloned());
        found.records.extend(self.promises.iter().cloned());
        let is_member = facts.is_member || found.leader.is_some();
        let age = facts.unix_millis.saturating_sub(current.founded_at());
        let began_empty = history.origin == Origin::Established && !current.is_restored();
        Report {
            formation: is_member.then_some(current),
            entering: (!is_member && !found.is_light && current.is_some()).then_some(current),
            destination: self.destination(facts).cloned(),
            left: self.last_left(),
            is_current: facts.is_current,
            may_vote: self.policy.may_vote,
            history: history.clone(),
            may_bootstrap: self.discovery.may_bootstrap,
            is_new: began_empty
                && self.discovery.keeps_journals
                && u128::from(age) < NEW_CLUSTER_AGE.as_millis(),
            knows_new_clusters: true,
            arrivals: if facts.has_leader() {
                Vec::new()
            } else {
                self.discovery.dns.arrivals.clone()
            },
            ..found
        }
    }
}

/// Returns `true` if host name and IP address both match. Either alone is often shared or reused.
pub(crate) fn is_same_machine(one: &Placement, other: &Placement) -> bool {
    !one.host.is_empty() && one.host == other.host && one.address.ip() == other.address.ip()
}
