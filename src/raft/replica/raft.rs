//! openraft's type configuration: ids, the payload of a log entry, and a member's data.
//!
//! Invariant: a payload is cheap to clone, because each follower's stream and the apply task read
//! it.

use std::fmt;
use std::sync::Arc;

use quorate_base::ids::{NodeId, Placement};
use quorate_data::command::{Action, Entry};
use serde::{Deserialize, Serialize};

/// Written by hand, because openraft's macro does not accept a custom `Responder`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Types;

impl openraft::RaftTypeConfig for Types {
    type D = Proposal;
    type R = ();
    type NodeId = NodeId;
    type Node = Placement;
    type Term = u64;
    type LeaderId = openraft::impls::leader_id_adv::LeaderId<u64, NodeId>;
    type Vote = openraft::impls::Vote<Self::LeaderId>;
    type Membership = Membership;
    type MembershipEdit = openraft::ChangeMembers<NodeId, Placement>;
    type Payload = openraft::EntryPayload<Proposal, Membership>;
    type Entry =
        openraft::Entry<<Self::LeaderId as openraft::vote::RaftLeaderId>::Committed, Self::Payload>;
    type Responder<T>
        = openraft::impls::OneshotResponder<Self, T>
    where
        T: Send + 'static;
    type Batch<T>
        = openraft::impls::InlineBatch<T>
    where
        T: Send + 'static;
    type AsyncRuntime = super::runtime::EngineRuntime;
    type ErrorSource = openraft::impls::BoxedErrorSource;
}

pub type LogId = openraft::type_config::alias::LogIdOf<Types>;
pub type Vote = openraft::type_config::alias::VoteOf<Types>;
pub type LogEntry = openraft::type_config::alias::EntryOf<Types>;
pub type StoredMembership = openraft::type_config::alias::StoredMembershipOf<Types>;
pub type Membership = openraft::Membership<NodeId, Placement>;
pub type SnapshotMeta = openraft::type_config::alias::SnapshotMetaOf<Types>;

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Proposal(pub Arc<Entry>);

impl fmt::Display for Proposal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.0.action {
            Action::Open { node, .. } => write!(f, "open session of {node}"),
            Action::Batch { session, serial, requests, .. } => {
                write!(f, "batch {session}/{serial} of {}", requests.len())
            }
            Action::Expire { session } => write!(f, "expire {session}"),
            Action::Tick => f.write_str("tick"),
            Action::SetUnixTime { offset } => write!(f, "unix time {:+} ms", offset.as_millis()),
            Action::Agree(agreement) => write!(f, "agreement at level {}", agreement.level),
            Action::Evict(victims) => write!(f, "eviction of {} keys", victims.len()),
        }
    }
}

/// Returns the voters of each configuration in turn, so a node may appear twice. Unlike openraft's
/// `voter_ids`, it builds no set, which matters for the checks of every write and heartbeat.
pub(crate) fn each_voter(membership: &StoredMembership) -> impl Iterator<Item = NodeId> {
    membership.get_joint_config().iter().flatten().copied()
}

/// Returns a log id with term 0, for an entry that no leader of this cluster wrote.
pub fn foreign_id(node: NodeId, index: u64) -> LogId {
    use openraft::vote::RaftLeaderId;
    LogId::new(<Types as openraft::RaftTypeConfig>::LeaderId::new(0, node).to_committed(), index)
}
