//! Why a bridge does not start, or refuses an order.
//!
//! Invariant: no text contains a password.

use std::io;
use std::time::Duration;

use crate::ids::NodeId;
use crate::{node, rdb};

/// What went wrong at the bridge.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum Error {
    /// The URL cannot be read. Change it.
    #[error("bridge.url: {0}; write redis://[[user][:password]@]host[:port], or rediss:// for TLS")]
    Url(&'static str),
    /// A file of `[bridge]` cannot be used. Change it.
    #[error("[bridge]: {0}")]
    File(#[source] io::Error),
    /// The connection failed. Try again.
    #[error("the connection to Redis failed: {0}")]
    Link(#[from] io::Error),
    /// Redis has refused a command.
    #[error("Redis replies: {reply}")]
    Redis {
        /// Its reply.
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
        /// What is wrong.
        source: rdb::Error,
    },
    /// The cluster has keys of its own.
    #[error(
        "the cluster has {keys} keys, which following would remove; follow with an empty cluster"
    )]
    ClusterNotEmpty {
        /// How many.
        keys: usize,
    },
    /// The Redis has keys of its own.
    #[error(
        "the Redis has keys, which writing back would remove; empty it, then run `quorate follow --write-back`"
    )]
    RedisNotEmpty,
    /// Another node runs a bridge. Stop one of the two.
    #[error("node {node} is the bridge of this cluster, and there can be only one")]
    OtherBridge {
        /// That node.
        node: NodeId,
    },
    /// The cluster lacks something that Redis has.
    #[error(
        "the cluster has refused {count} keys or commands of Redis, see the log; --force promotes without them"
    )]
    Incomplete {
        /// How many keys and commands.
        count: u64,
    },
    /// Redis lacks something that the cluster has. Remove the cause and try again.
    #[error("{report}")]
    Lacking {
        /// What it lacks, and why.
        report: String,
    },
    /// The copy has not caught up. Nothing has changed; try again.
    #[error("the copy has not caught up within {0:?}; nothing has changed")]
    Late(Duration),
    /// It cannot be done at this stage, or with this Redis.
    #[error("{0}")]
    Unfit(&'static str),
    /// The node has not answered.
    #[error(transparent)]
    Node(#[from] node::Error),
}

impl Error {
    pub(super) fn redis(reply: &[u8]) -> Self {
        let excerpt = reply.get(..256).unwrap_or(reply);
        Self::Redis { reply: String::from_utf8_lossy(excerpt).trim().to_owned() }
    }
}
