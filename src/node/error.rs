//! Errors from starting a node and from executing requests.

use quorate_disk::{locks, log};
use quorate_net::{gossip, pubsub, transport};

/// A request failed. The message is sent to clients and starts with a Redis-style error code.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    /// No leader accepted the request before its deadline. It had no effect and can be retried.
    #[error("TRYAGAIN no leader within the deadline; the command surely had no effect")]
    TryAgain,
    /// The request may have taken effect: it timed out, or its session ended, while in flight.
    #[error("UNKNOWN no outcome within the deadline; the command may have had its effect")]
    Unknown,
    /// A majority of the voters is unreachable. Only messages and local reads still work.
    #[error("CLUSTERDOWN {alive} of {voters} voters alive, no majority; the command had no effect")]
    ClusterDown {
        /// The number of voters that gossip considers alive.
        alive: usize,
        /// The total number of voters.
        voters: usize,
    },
    /// The request is too large for one log entry, and had no effect.
    #[error(
        "ERR request of {size} bytes exceeds the limit of {limit} bytes; raise transport.frame_max to allow it"
    )]
    TooLarge {
        /// The request's size in bytes.
        size: usize,
        /// The maximum size in bytes.
        limit: usize,
    },
    /// The node is leaving or has stopped. The request had no effect; use another node.
    #[error("CLUSTERDOWN this node has stopped")]
    Stopped,
}

/// An error that prevents a node from starting or running.
#[derive(Debug, thiserror::Error)]
pub enum StartError {
    /// A configuration key, or a file that it names, is invalid.
    #[error("{0}")]
    Config(#[from] super::config::Error),
    /// The cluster port or the credentials cannot be used. The operator must change them.
    #[error("{0}")]
    Transport(#[from] transport::Error),
    /// Gossip failed.
    #[error("{0}")]
    Membership(#[from] gossip::Error),
    /// Consensus failed.
    #[error("{0}")]
    Consensus(#[from] quorate_cluster::Error),
    /// The node's lock cannot be acquired. Change its folder, or stop the process that holds it.
    #[error("{0}")]
    Host(#[from] locks::Error),
    /// The pub/sub settings are invalid.
    #[error("{0}")]
    PubSub(#[from] pubsub::Error),
    /// The data folder is in use, corrupt or inaccessible.
    #[error("{0}")]
    Storage(#[from] log::Error),
    /// The backup to restore is unusable.
    #[error("cannot restore: {0}")]
    Restore(#[from] quorate_cluster::BackupError),
    /// The OS random number generator failed.
    #[error("the system gives no random bytes: {0}")]
    Random(String),
}

impl StartError {
    /// Returns `true` if the operator must change the configuration before a retry can succeed.
    #[must_use]
    pub const fn is_configuration(&self) -> bool {
        match self {
            Self::Config(_) | Self::Transport(_) | Self::Host(_) | Self::Restore(_) => true,
            Self::Storage(error) => error.is_in_use(),
            Self::Membership(_) | Self::Consensus(_) | Self::PubSub(_) | Self::Random(_) => false,
        }
    }
}
