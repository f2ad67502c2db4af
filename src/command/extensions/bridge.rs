//! The log entries of a bridge to a Redis, other than Redis' own commands.
//!
//! Defines the mark, which says which side takes writes and how far the copy has come. Clients
//! cannot send it. Its effect is in `keyspace/bridge.rs`. Invariant: each step names the previous
//! step, so no step is applied twice.

use serde::{Deserialize, Serialize};

use crate::ids::NodeId;

/// Who takes writes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Primary {
    /// The cluster.
    Cluster,
    /// A Redis. The cluster is its replica: it refuses writes, and its keys expire only when Redis says so.
    Redis,
    /// Neither, while the cluster's last changes are on their way to Redis.
    Neither,
}

/// A place in the replication stream of a Redis.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct StreamPlace {
    /// The replication ID.
    pub history: String,
    /// How many bytes came before.
    pub offset: u64,
    /// The database of the next command.
    pub database: u8,
}

/// What the cluster remembers of its bridge.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct BridgeMark {
    /// The node that runs the bridge.
    pub node: NodeId,
    /// How many steps came before this one.
    pub step: u64,
    /// Who takes writes.
    pub primary: Primary,
    /// How far the cluster has Redis' stream. None until it has a whole snapshot.
    pub place: Option<StreamPlace>,
    /// How many keys and commands of Redis the cluster has refused since that snapshot began.
    pub refused: u64,
}
