//! Membership errors.

/// An error in configuring or running gossip.
#[derive(Clone, Debug, thiserror::Error)]
pub enum Error {
    /// A setting is invalid. Stop the node.
    #[error("membership: {what}")]
    Config {
        /// A description with the key and its value.
        what: String,
    },
    /// A seed is neither `ip:port` nor `host:port`. Stop the node.
    #[error("seed '{seed}' is not HOST:PORT")]
    Seed {
        /// The invalid seed.
        seed: String,
    },
    /// A fact is too large, or there are too many facts. Do not retry.
    #[error("{what} of {size} exceeds the limit of {limit}")]
    TooLarge {
        /// The quantity that exceeds its limit.
        what: &'static str,
        /// The actual size or count.
        size: usize,
        /// The maximum allowed.
        limit: usize,
    },
    /// A gossip message could not be decoded. Drop the stream that it came from.
    #[error("malformed gossip message of {size} bytes")]
    Malformed {
        /// The message's size in bytes.
        size: usize,
    },
    /// Gossip terminated unexpectedly, which isolates this node. Stop the node.
    #[error("gossip stopped: {reason}")]
    Stopped {
        /// The gossip engine's error message.
        reason: String,
    },
}
