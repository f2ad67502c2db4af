//! The errors of a start in which the processes of one machine find each other through a shared
//! folder.

use std::fmt::Display;
use std::path::{Path, PathBuf};
use std::time::Duration;

use quorate_base::ids;
use quorate_disk::locks;
use quorate_net::transport;

use crate::node;

/// An error from joining or bootstrapping a cluster through a rendezvous.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The cluster name is not a valid label.
    #[error("name of a cluster: {0}")]
    Name(#[from] ids::Error),
    /// The folder is unusable or belongs to another user. Fix it, or choose another.
    #[error(
        "{0}. QUORATE_RENDEZVOUS can name another folder, such as a volume in a read-only container"
    )]
    Folder(#[from] locks::Error),
    /// The folder has an unrecognized file, or a restore was requested while the cluster is
    /// running. Stop all its processes before removing the file or restoring.
    #[error("rendezvous folder {}: {what}", folder.display())]
    Foreign {
        /// The folder.
        folder: PathBuf,
        /// A description of the problem.
        what: String,
    },
    /// A key for manually configured clusters is set. Remove it, or use
    /// [`Node::start`](crate::Node::start).
    #[error("{key} cannot be set when the processes of a machine find each other automatically")]
    Key {
        /// The key.
        key: &'static str,
    },
    /// The secret could not be created or read.
    #[error("{0}")]
    Secret(#[from] transport::Error),
    /// The OS random number generator failed.
    #[error("the system gives no random bytes: {0}")]
    Random(String),
    /// The node failed to start.
    #[error("{0}")]
    Node(#[from] node::StartError),
    /// No port could be bound. Free one, or configure another.
    #[error("{0}")]
    Address(String),
    /// The node failed before it was ready.
    #[error("the node stopped: {0}")]
    Stopped(String),
    /// Joining timed out because the live members are suspended or too busy. A retry may succeed.
    #[error(
        "in no cluster after {waited:?}: {members} living processes are in {}, and none let this one in",
        folder.display()
    )]
    Late {
        /// The rendezvous folder.
        folder: PathBuf,
        /// The number of live members.
        members: usize,
        /// How long this process tried to join.
        waited: Duration,
    },
    /// A saved state or a journal is damaged, or a later release has written it. All files are left
    /// in place. Start the release that wrote it, or move the file away.
    #[error(
        "cannot load {}: {cause}. If a later release wrote the file, start that release. To go on without the writes in it, move the file away",
        file.display()
    )]
    Unreadable {
        /// The file.
        file: PathBuf,
        /// The reason why the file cannot be loaded.
        cause: String,
    },
}

impl Error {
    /// Returns the error for a start that would serve another cluster than the intended one.
    pub(super) fn refusal(text: String) -> Self {
        Self::Node(node::config::Error::Room(text).into())
    }

    pub(super) fn unreadable(file: &Path, cause: &dyn Display) -> Self {
        let cause = cause.to_string();
        let prefix = format!("{}: ", file.display());
        let cause = cause.strip_prefix(&prefix).unwrap_or(&cause).to_owned();
        Self::Unreadable { file: file.to_owned(), cause }
    }

    /// Returns `true` if the operator must change a name, key or folder before a retry can succeed.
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
