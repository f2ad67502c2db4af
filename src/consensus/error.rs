//! Why consensus did not answer a request.
//!
//! Invariant: each variant says whether the request may have had an effect.

/// Why a request was not answered, by what is known of its effect.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    /// Surely not done: no leader took it in time. Retry.
    #[error("no leader took the request within its deadline; it surely had no effect")]
    TryAgain,
    /// May have been done: it was under way when its deadline or its session ended.
    #[error("no outcome within the deadline; the request may have had its effect")]
    Unknown,
    /// Surely not done: it would make a log entry that no frame carries. Give up on it.
    #[error("request of {size} bytes exceeds the limit of {limit} bytes for one log entry")]
    TooLarge {
        /// How large it is.
        size: usize,
        /// The most there may be.
        limit: usize,
    },
    /// A wait ended with the session it was part of. Wait again.
    #[error("the session of this wait has ended")]
    SessionLost,
    /// This node has stopped. Go to another.
    #[error("consensus has stopped")]
    Stopped,
    /// The engine cannot go on. Stop the node.
    #[error("consensus failed: {0}")]
    Fatal(String),
    /// The disk cannot be used any more, or holds data that no node wrote. Stop the node.
    #[error("{0}")]
    Disk(String),
}
