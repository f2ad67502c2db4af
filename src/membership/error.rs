//! Why membership refuses something, or has ended.
//!
//! Invariant: each variant says what the caller can do.

/// What can go wrong with membership.
#[derive(Clone, Debug, thiserror::Error)]
pub enum Error {
    /// A setting cannot be. Stop the node.
    #[error("membership: {what}")]
    Config {
        /// Which, with its number.
        what: String,
    },
    /// A seed is neither `ip:port` nor `host:port`. Stop the node.
    #[error("seed '{seed}' is not HOST:PORT")]
    Seed {
        /// The seed.
        seed: String,
    },
    /// A fact is too large, or there are too many. Give up on it.
    #[error("{what} of {size} exceeds the limit of {limit}")]
    TooLarge {
        /// What exceeds it.
        what: &'static str,
        /// How large it is.
        size: usize,
        /// The limit.
        limit: usize,
    },
    /// A message is none of gossip. Drop the stream that it came from.
    #[error("malformed gossip message of {size} bytes")]
    Malformed {
        /// How long it is.
        size: usize,
    },
    /// The gossip has ended on its own. Stop the node: it no longer sees or is seen.
    #[error("gossip stopped: {reason}")]
    Stopped {
        /// What the engine said.
        reason: String,
    },
}
