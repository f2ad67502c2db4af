//! I/O and corruption errors. Each message is one line that names the file and the offset.
//!
//! Invariant: after a failed write or sync, nothing more is written to that store.

use std::io;
use std::sync::Arc;

/// A fatal storage error. Cheap to clone, so every waiter of a failed write gets a copy.
#[derive(Clone, Debug, thiserror::Error)]
pub enum Error {
    /// An I/O operation failed. Stop the node; a write in progress may or may not have persisted.
    #[error("{place}: cannot {what}: {source}")]
    Io {
        /// The path of the file.
        place: String,
        /// The operation that failed.
        what: &'static str,
        /// The underlying error.
        source: Arc<io::Error>,
    },
    /// Fully written data is corrupt. Stop the node, then restore it or wipe its folder.
    #[error("{place}: damaged at byte {offset}: {what}")]
    Damaged {
        /// The path of the file.
        place: String,
        /// The byte offset of the damage.
        offset: u64,
        /// A description of the damage.
        what: &'static str,
    },
    /// A required file is missing. Stop the node.
    #[error("{place}: missing, though {what}")]
    Missing {
        /// The path of the file.
        place: String,
        /// The evidence that the file should exist.
        what: &'static str,
    },
    /// Written in another format. Stop the node, and use the version that wrote it.
    #[error("{place}: format version {found}, this program reads version {known}")]
    Version {
        /// The path of the file.
        place: String,
        /// The file's format version.
        found: u32,
        /// The supported format version.
        known: u32,
    },
    /// Another process has the folder open. The operator must choose another one.
    #[error("{place}: in use by another process")]
    InUse {
        /// The path of the folder.
        place: String,
    },
    /// The log writer has stopped.
    #[error("the log's writer has ended")]
    Ended,
}

impl Error {
    /// Returns a closure for `map_err` that adds the path and the operation to an I/O error.
    pub(super) fn io(place: String, what: &'static str) -> impl FnOnce(io::Error) -> Self {
        move |source| Self::Io { place, what, source: Arc::new(source) }
    }

    /// Returns `true` if another process is using the folder.
    #[must_use]
    pub const fn is_in_use(&self) -> bool {
        matches!(self, Self::InUse { .. })
    }
}

impl From<Error> for io::Error {
    fn from(error: Error) -> Self {
        Self::other(error)
    }
}
