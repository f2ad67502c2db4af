//! The record of a cluster's store in its replicated state; see docs/internals/store.md.

use serde::{Deserialize, Serialize};

use crate::base::ids::{FormationId, NodeId};

/// Ties a cluster to a store. While the state has one, the leader serves only with a permit.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Attachment {
    /// The store's location, which has no credentials.
    pub(crate) address: String,
    /// The formation that began with the last take of the store's head.
    pub(crate) tenure: FormationId,
    /// The random number for which permits are granted. A new one voids all of them.
    pub(crate) permit_id: u64,
    /// The number of takes that may have lost writes. Each moves the epochs of claims ahead.
    pub(crate) takes: u64,
    /// Includes every ticket with which the head can still be taken.
    pub(crate) roll: Vec<Ticket>,
}

/// A process's right to take the store's head while other nodes are silent.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Ticket {
    pub(crate) node: NodeId,
    /// A random number, because a node with a data folder keeps its id but forgets its pledges.
    pub(crate) process: u64,
    /// The number of tickets that the process has waived before this one.
    pub(crate) serial: u64,
}

impl Ticket {
    /// Returns `true` if the holder of this ticket has waived `earlier`.
    pub(crate) const fn supersedes(&self, earlier: &Self) -> bool {
        self.process == earlier.process && self.serial > earlier.serial
    }
}
