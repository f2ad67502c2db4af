//! The roles of sessions, and the entries with which the leader sets them.
//!
//! Such an entry is stored in logs as a batch with one command, and has no variant of [`Action`] to
//! itself. Its effect is in `keyspace/session.rs`. Invariant: it has session 0 and serial 0, which
//! no node's batch has.

use quorate_base::ids::{NodeId, Placement, SessionId};
use serde::{Deserialize, Serialize};

use super::attachment::Attachment;
use crate::command::{Action, ClusterCommand, Command, Operation, Request};

/// Whether a session's node has a copy of the state, and whether the leader may change that.
#[derive(
    Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize,
)]
#[non_exhaustive]
pub enum SessionRole {
    /// Has a copy and keeps it. The only role below feature level 4.
    #[default]
    Pinned,
    /// Has a copy, and may give it up.
    Replica,
    /// Has no copy, and may take one.
    Light,
    /// Has no copy, and takes one only if no other node can.
    Reserve,
    /// Has no copy, and never takes one.
    Never,
}

impl SessionRole {
    /// Returns `true` if a node with this role has a copy of the state.
    #[must_use]
    pub const fn has_copy(self) -> bool {
        matches!(self, Self::Pinned | Self::Replica)
    }
}

/// A change that the leader makes to a session, or to the store of the cluster.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub enum SessionChange {
    /// Like [`Action::Open`], with a role. A retry keeps the role that the session has by then.
    Open {
        /// A random number by which the node recognises its own entry.
        nonce: u64,
        /// The node.
        node: NodeId,
        /// The node's address and failure domain.
        placement: Placement,
        /// The first role.
        role: SessionRole,
    },
    /// Changes a role by compare-and-set.
    SetRole {
        /// The session.
        session: SessionId,
        /// The expected role.
        from: SessionRole,
        /// The new role.
        to: SessionRole,
    },
    /// Attaches the cluster to a store, or detaches it. Needs feature level 5.
    SetStore(Option<Attachment>),
}

impl Action {
    pub fn open_light(nonce: u64, node: NodeId, placement: Placement, role: SessionRole) -> Self {
        Self::change_session(SessionChange::Open { nonce, node, placement, role })
    }

    pub fn set_role(session: SessionId, from: SessionRole, to: SessionRole) -> Self {
        Self::change_session(SessionChange::SetRole { session, from, to })
    }

    pub fn set_store(attachment: Option<Attachment>) -> Self {
        Self::change_session(SessionChange::SetStore(attachment))
    }

    fn change_session(change: SessionChange) -> Self {
        let command = Command::Cluster(ClusterCommand::Session(Box::new(change)));
        let requests = [Request::One(Operation::new(0, command))].into();
        Self::Batch { session: SessionId(0), serial: 0, acknowledged: 0, requests }
    }

    pub fn session_change(&self) -> Option<&SessionChange> {
        if let Self::Batch { session: SessionId(0), serial: 0, requests, .. } = self
            && let [Request::One(operation)] = &**requests
            && let Command::Cluster(ClusterCommand::Session(change)) = &operation.command
        {
            return Some(change);
        }
        None
    }

    /// Returns the node for which this action opens a session, with any role.
    pub fn opens(&self) -> Option<NodeId> {
        match (self, self.session_change()) {
            (Self::Open { node, .. }, _) | (_, Some(SessionChange::Open { node, .. })) => {
                Some(*node)
            }
            _ => None,
        }
    }

    /// Returns the session whose role this action may change.
    pub fn changes_role(&self) -> Option<SessionId> {
        let SessionChange::SetRole { session, .. } = self.session_change()? else { return None };
        Some(*session)
    }
}
