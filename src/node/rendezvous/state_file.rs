//! The file `state`, in which the last process of a machine saved the data up to release 0.8.0.
//!
//! It has the backup format, and is only read and removed. A file of that name can also be a marker
//! of those releases, which has no data.

use std::fs::{self, File};
use std::io::Read;
use std::path::PathBuf;
use std::time::Duration;

use quorate_disk::locks;

use super::cluster_dir::ClusterDir;
use super::journal_files::is_snapshot;

pub(super) const STATE_FILE: &str = "state";
/// No backup has this format version.
const MARKER: &[u8; 12] = b"QUORSNAP\x03\0\0\0";

impl ClusterDir {
    /// Returns the path of the saved state, if there is one that is younger than `age_max`.
    pub(super) fn saved_state(&self, age_max: Duration) -> Option<PathBuf> {
        let path = self.file(STATE_FILE);
        self.age(STATE_FILE).ok().filter(|age| *age < age_max)?;
        let mut start = [0; MARKER.len()];
        let read = File::open(&path).and_then(|mut file| file.read_exact(&mut start));
        (read.is_err() || start != *MARKER).then_some(path)
    }

    /// Removes the saved state. A user's file of that name stays.
    pub(super) fn remove_saved_state(&self) {
        let path = self.saved_state(Duration::MAX);
        if let Some(path) = path.filter(|it| locks::is_own_file(it, &is_snapshot))
            && let Err(error) = fs::remove_file(path)
        {
            tracing::warn!(%error, "cannot remove the saved state");
        }
    }
}
