//! What a host's locks prove about a node.
//!
//! Invariant: any doubt counts as unknown.

use crate::ids::{FormationId, NodeId};

/// What is known of the process of a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Evidence {
    /// It lives on this host; it may be stopped, or cut off.
    Alive,
    /// It lived on this host and has ended for certain. A node with data on disk may have started again on another host since.
    Dead {
        /// Whether it keeps its data on disk, so that it may come back with it.
        is_durable: bool,
    },
    /// Nothing: it runs elsewhere, never ran, or left cleanly.
    Unknown,
}

/// The word of a process that it goes on alone from an incarnation, since the other one that it
/// needs does not answer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Claim {
    /// The incarnation that it goes on as.
    pub next: FormationId,
    /// Who made it.
    pub by: NodeId,
    /// Whom it was made against.
    pub other: NodeId,
    /// Whether others may have the state of who made it, so that not all of it dies with that process.
    pub is_shared: bool,
}
