//! Errors of lock files and their folders.

use std::path::PathBuf;

use quorate_base::ids::NodeId;

/// An error from acquiring or inspecting a host lock.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The folder or a file in it is unusable. Fix it, or configure another folder.
    #[error("lock folder {}: {source}", folder.display())]
    Folder {
        /// The folder.
        folder: PathBuf,
        /// The underlying I/O error.
        source: std::io::Error,
    },
    /// Another user could tamper with the lock files. Configure another folder.
    #[error("lock folder {} {what}", folder.display())]
    Unsafe {
        /// The folder.
        folder: PathBuf,
        /// The reason why the folder is unsafe.
        what: &'static str,
    },
    /// Another process is already running with this node id. Stop one of the two.
    #[error("a living process holds node {node} already")]
    Held {
        /// The node.
        node: NodeId,
    },
}
