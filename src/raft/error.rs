//! The error type of consensus.
//!
//! Invariant: each variant says whether the request may have had an effect.

/// A failed request, classified by whether it may have taken effect.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    /// No leader accepted the request in time. It had no effect and can be retried.
    #[error("no leader took the request within its deadline; it surely had no effect")]
    TryAgain,
    /// The request was in flight when its deadline or session ended. It may have taken effect.
    #[error("no outcome within the deadline; the request may have had its effect")]
    Unknown,
    /// The request does not fit into a transport frame. It had no effect; do not retry.
    #[error("request of {size} bytes exceeds the limit of {limit} bytes for one log entry")]
    TooLarge {
        /// Size of the request in bytes.
        size: usize,
        /// Maximum size in bytes.
        limit: usize,
    },
    /// The session of a blocking command has ended. Submit the command again.
    #[error("the session of this wait has ended")]
    SessionLost,
    /// This node has stopped. Use another node.
    #[error("consensus has stopped")]
    Stopped,
    /// The engine has failed. Stop the node.
    #[error("consensus failed: {0}")]
    Fatal(String),
    /// The disk has failed or holds corrupt data. Stop the node.
    #[error("{0}")]
    Disk(String),
}
