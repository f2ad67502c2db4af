//! Why a process is in no cluster.
//!
//! Invariant: an error says whether the user must change something before a retry can succeed.

use std::fmt::Display;
use std::path::{Path, PathBuf};
use std::time::Duration;

use crate::{host, ids, node, transport};

/// Why a process is in no cluster.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The name is no label. Choose another.
    #[error("name of a cluster: {0}")]
    Name(#[from] ids::Error),
    /// The folder cannot be used, or another user owns it. The operator must change that, or name
    /// another.
    #[error("{0}")]
    Folder(#[from] host::Error),
    /// A file in the folder holds data that no process of this cluster wrote. Remove it, once no
    /// process of the cluster runs.
    #[error("rendezvous folder {}: {what}", folder.display())]
    Foreign {
        /// The folder.
        folder: PathBuf,
        /// What is wrong.
        what: String,
    },
    /// A key that is for clusters whose nodes are told of each other. Leave it out, or use [`Node::start`](crate::Node::start).
    #[error("{key} cannot be set when the processes of a machine find each other automatically")]
    Key {
        /// The key.
        key: &'static str,
    },
    /// The secret could not be made or read.
    #[error("{0}")]
    Secret(#[from] transport::Error),
    /// The system has no random bytes.
    #[error("the system gives no random bytes: {0}")]
    Random(String),
    /// The node does not start.
    #[error("{0}")]
    Node(#[from] node::StartError),
    /// No port for the node can be had. The operator must free one, or name another.
    #[error("{0}")]
    Address(String),
    /// The node could not go on.
    #[error("the node stopped: {0}")]
    Stopped(String),
    /// Processes that live did not let this one in: they are stopped, or too busy. Try again.
    #[error(
        "in no cluster after {waited:?}: {members} living processes are in {}, and none let this one in",
        folder.display()
    )]
    Late {
        /// Where they meet.
        folder: PathBuf,
        /// How many there are.
        members: usize,
        /// For how long this process has tried.
        waited: Duration,
    },
    /// A saved state or a journal is damaged, or a later release has written it. All files are left in place. Start the release that
    /// wrote it, or move the file away.
    #[error(
        "cannot load {}: {cause}. If a later release wrote the file, start that release. To go on without the writes in it, move the file away",
        file.display()
    )]
    Unreadable {
        /// The file.
        file: PathBuf,
        /// What is wrong with it.
        cause: String,
    },
}

impl Error {
    pub(super) fn unreadable(file: &Path, cause: &dyn Display) -> Self {
        let (cause, prefix) = (cause.to_string(), format!("{}: ", file.display()));
        let cause = cause.strip_prefix(&prefix).unwrap_or(&cause).to_owned();
        Self::Unreadable { file: file.to_owned(), cause }
    }

    /// Tells whether the operator must change a name, a key or a folder before another try can
    /// succeed.
    #[must_use]
    pub const fn is_configuration(&self) -> bool {
        match self {
            Self::Name(_)
            | Self::Folder(_)
            | Self::Foreign { .. }
            | Self::Key { .. }
            | Self::Address(_)
            | Self::Unreadable { .. }
            | Self::Secret(_) => true,
            Self::Node(error) => error.is_configuration(),
            Self::Random(_) | Self::Stopped(_) | Self::Late { .. } => false,
        }
    }
}
