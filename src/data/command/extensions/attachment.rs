//! The record of a cluster's object store in its replicated state.
//!
//! `src/cluster/store/mod.rs` explains the store, and defines tenures, permits and tickets.

use quorate_base::ids::{FormationId, NodeId};
use serde::{Deserialize, Serialize};

/// Ties a cluster to a store. While the state has one, the leader serves only with a permit.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Attachment {
    /// The store's location, which has no credentials.
    pub address: String,
    /// The formation that began with the last acquisition of the store's head.
    pub tenure: FormationId,
    /// The random number for which permits are granted. A new one voids all of them.
    pub permit_id: u64,
    /// The number of acquisitions that may have lost writes. Each moves the epochs of claims ahead.
    #[serde(rename = "takes")]
    pub acquisitions: u64,
    /// Includes every ticket with which the head can still be taken.
    #[serde(rename = "roll")]
    pub ticket_list: Vec<Ticket>,
}

/// A process's right to take the store's head while other nodes are silent.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Ticket {
    pub node: NodeId,
    /// A random number, because a node with a data folder keeps its id but forgets its outage
    /// promises.
    pub process: u64,
    /// The number of tickets that the process has waived before this one.
    pub serial: u64,
}

impl Ticket {
    /// Returns `true` if the holder of this ticket has waived `earlier`.
    pub const fn supersedes(&self, earlier: &Self) -> bool {
        self.process == earlier.process && self.serial > earlier.serial
    }
}
