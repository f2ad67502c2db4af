//! Why a lock cannot be taken.
//!
//! Invariant: each variant says what the operator must change.

use std::path::PathBuf;

use crate::ids::NodeId;

/// Why a lock is not to be had.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The folder or a file in it cannot be used. The operator must change that, or name another
    /// folder.
    #[error("lock folder {}: {source}", folder.display())]
    Folder {
        /// The folder.
        folder: PathBuf,
        /// What the system says.
        source: std::io::Error,
    },
    /// Another user could make the dead look alive or the living dead. Name another folder.
    #[error("lock folder {} {what}", folder.display())]
    Unsafe {
        /// The folder.
        folder: PathBuf,
        /// What is wrong with it.
        what: &'static str,
    },
    /// A process runs under this id already. Stop one of the two.
    #[error("a living process holds node {node} already")]
    Held {
        /// The node.
        node: NodeId,
    },
}
