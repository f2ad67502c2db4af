//! The progress marks that the Redis bridge writes to the log.
//!
//! A mark records which side accepts writes and how far replication has got. Clients cannot send
//! one. `keyspace/bridge.rs` applies it. Each batch of replicated commands, or *step*, has one.
//! Steps are numbered, so that none is applied twice.

use quorate_base::ids::NodeId;
use serde::{Deserialize, Serialize};

/// The side of the bridge that accepts writes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Primary {
    /// The cluster.
    Cluster,
    /// Redis. The cluster is a read-only replica, and expires keys only when Redis says so.
    Redis,
    /// Neither, while the cluster's last changes are on their way to Redis.
    Neither,
}

/// A position in a Redis replication stream.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct StreamPlace {
    /// The replication ID.
    pub history: String,
    /// The replication offset, in bytes.
    pub offset: u64,
    /// The database of the next command.
    pub database: u8,
}

/// The replicated state of the bridge.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct BridgeMark {
    /// The node that runs the bridge.
    pub node: NodeId,
    /// The number of preceding steps.
    pub step: u64,
    /// The side of the bridge that accepts writes.
    pub primary: Primary,
    /// The position applied so far, or `None` until a full snapshot has been loaded.
    pub place: Option<StreamPlace>,
    /// The number of Redis keys and commands rejected since the last full sync began.
    pub refused: u64,
}
