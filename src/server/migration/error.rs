//! Errors from starting a bridge or executing an operator's command.
//!
//! Invariant: no text contains a password.

use std::io;
use std::time::Duration;

use quorate_base::ids::NodeId;
use quorate_data::rdb;

use crate::node;

/// A bridge error.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum Error {
    /// The URL is invalid. Fix the configuration.
    #[error("bridge.url: {0}; write redis://[[user][:password]@]host[:port], or rediss:// for TLS")]
    Url(&'static str),
    /// A file named in `[bridge]` is unusable. Fix the configuration.
    #[error("[bridge]: {0}")]
    File(#[source] io::Error),
    /// The connection failed. Try again.
    #[error("the connection to Redis failed: {0}")]
    Link(#[from] io::Error),
    /// Redis has refused a command.
    #[error("Redis replies: {reply}")]
    Redis {
        /// The error reply.
        reply: String,
    },
    /// The snapshot of Redis cannot be read.
    #[error("the snapshot of Redis: {0}")]
    Snapshot(#[from] rdb::Error),
    /// A part of the snapshot cannot be read.
    #[error("the snapshot of Redis ({origin}): {source}")]
    Unreadable {
        /// The server's version, and the key if it is known.
        origin: String,
        /// The decoding error.
        source: rdb::Error,
    },
    /// The cluster already has keys, which following Redis would delete.
    #[error(
        "the cluster has {keys} keys, which following would remove; follow with an empty cluster"
    )]
    ClusterNotEmpty {
        /// The number of keys.
        keys: usize,
    },
    /// Redis already has keys, which writing back would delete.
    #[error(
        "the Redis has keys, which writing back would remove; empty it, then run `quorate follow --write-back`"
    )]
    RedisNotEmpty,
    /// Another node runs a bridge. Stop one of the two.
    #[error("node {node} is the bridge of this cluster, and there can be only one")]
    OtherBridge {
        /// The node that runs the other bridge.
        node: NodeId,
    },
    /// The cluster rejected some keys or commands from Redis.
    #[error(
        "the cluster has refused {count} keys or commands of Redis, see the log; --force promotes without them"
    )]
    Incomplete {
        /// The number of rejected keys and commands.
        count: u64,
    },
    /// Redis is missing some of the cluster's data. Remove the cause and retry.
    #[error("{report}")]
    Lacking {
        /// A description of the missing data and the cause.
        report: String,
    },
    /// The copy has not caught up. Nothing has changed; try again.
    #[error(
        "the copy has not caught up within {0:?}; nothing has changed. Run `quorate follow` without arguments to see why"
    )]
    Late(Duration),
    /// The operation is not possible in the current stage, or with this Redis.
    #[error("{0}")]
    Unfit(&'static str),
    /// A request to the local node failed.
    #[error(transparent)]
    Node(#[from] node::Error),
    /// This node cannot take a copy of the state. Run the bridge on another one.
    #[error(
        "a bridge needs a copy of the state, but this node has copy=never or too little memory"
    )]
    NoCopy,
}

impl Error {
    pub(super) fn redis(reply: &[u8]) -> Self {
        let excerpt = reply.get(..256).unwrap_or(reply);
        Self::Redis { reply: String::from_utf8_lossy(excerpt).trim().to_owned() }
    }
}
