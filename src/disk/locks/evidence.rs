//! The facts that a host's lock and claim files prove about a node.
//!
//! Invariant: any doubt counts as unknown.

use quorate_base::ids::{FormationId, NodeId};

/// The state of a node's process, as proven by its lock.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Evidence {
    /// The process exists on this host, though it may be suspended or unreachable.
    Alive,
    /// The process ran on this host and has exited. A durable node may have restarted elsewhere.
    Dead {
        /// Whether the node keeps its data on disk and may restart with it.
        is_durable: bool,
    },
    /// The node runs on another host, never ran, or left cleanly.
    Unknown,
}

/// A record that a process continues the cluster alone, under a new Raft history (formation),
/// because the other voter is unresponsive.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Claim {
    /// The formation that the claimant starts.
    pub next: FormationId,
    /// The claimant.
    pub by: NodeId,
    /// The unresponsive node that the claim excludes.
    pub other: NodeId,
    /// Whether other nodes may hold the claimant's state, so that it can outlive the claimant.
    pub is_shared: bool,
}
