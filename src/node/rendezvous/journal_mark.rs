//! Records whether a node's journal (its file of recent writes, for crash recovery) is complete. A
//! restart must know if writes are missing from it, for example because the disk was full.
//!
//! The mark is the length of the file `<node id>.0.branch.mark`. That file has no data, so the mark
//! can be changed on a full disk. Releases up to 0.4.0 wrote none.
//!
//! ```text
//! length 0   an applied entry is in no journal
//! length 1   a journal has every applied entry
//! length 2   the node has stopped, and a synced journal has its whole log
//! ```

use std::fs::File;
use std::io;
use std::sync::Arc;

use quorate_base::ids::NodeId;

use super::cluster_dir::{ClusterDir, touch};
use super::journal_files::{JournalName, create_private};

const SUFFIX: &str = "branch.mark";

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum Mark {
    Behind = 0,
    #[default]
    Current = 1,
    Synced = 2,
}

fn file_name(node: NodeId) -> String {
    JournalName::records_only(node).file(SUFFIX)
}

/// A node's own mark. Keeps the file open, so that a change needs no new file descriptor.
#[derive(Debug, Default)]
pub(super) struct MarkFile {
    mark: Mark,
    /// `None` until the file has the length of `mark`.
    file: Option<Arc<File>>,
}

impl MarkFile {
    pub(super) const fn get(&self) -> Mark {
        self.mark
    }

    pub(super) fn file(&self) -> Option<Arc<File>> {
        self.file.clone()
    }

    /// Changes the mark, and creates its file if necessary. Costs nothing if both are as they were.
    pub(super) fn set(&mut self, dir: &ClusterDir, node: NodeId, mark: Mark) -> io::Result<()> {
        if std::mem::replace(&mut self.mark, mark) == mark && self.file.is_some() {
            return Ok(());
        }
        let file = match self.file.take() {
            Some(file) => file,
            None => Arc::new(create_private(&dir.path().join(file_name(node)))?),
        };
        file.set_len(mark as u64)?;
        self.file = Some(file);
        Ok(())
    }

    /// Keeps a cleaner of temporary files away. If one has removed the file, the next call of
    /// [`MarkFile::set`] creates it again.
    pub(super) fn touch(&mut self, dir: &ClusterDir, node: NodeId) {
        self.file.take_if(|_| touch(&dir.file(&file_name(node))).is_err());
    }
}

impl ClusterDir {
    /// Returns the mark of `node`, or `None` if it has left none.
    pub(super) fn mark_of(&self, node: NodeId) -> Option<Mark> {
        Some(match self.file(&file_name(node)).metadata().ok()?.len() {
            0 => Mark::Behind,
            1 => Mark::Current,
            _ => Mark::Synced,
        })
    }

    /// Takes back the mark of an orderly stop, because this machine could not record what has
    /// happened since. This works on a full disk.
    pub(super) fn reopen_mark(&self, node: NodeId) {
        if self.mark_of(node) == Some(Mark::Synced) {
            let file = File::options().write(true).open(self.file(&file_name(node)));
            if let Err(error) = file.and_then(|it| it.set_len(Mark::Current as u64)) {
                tracing::warn!(%error, "cannot mark an earlier journal as outdated");
            }
        }
    }

    /// Returns the free space on the folder's disk, or `None` if it is unknown.
    pub(super) fn free_bytes(&self) -> Option<u64> {
        #[cfg(unix)]
        if let Ok(disk) = rustix::fs::statvfs(self.path()) {
            return Some(disk.f_bavail.saturating_mul(disk.f_frsize));
        }
        None
    }
}
