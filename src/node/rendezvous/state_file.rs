//! The file in which the last process of a machine saves the cluster's data when it shuts down, so
//! that the next process can start with it.
//!
//! The file has the backup format. Invariants: it appears complete or not at all, even after a
//! power cut, and only this user can read it.

use std::fs::{self, File, OpenOptions};
use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::time::Duration;

use bytes::Bytes;
use bytesize::ByteSize;
use quorate_base::task;
use quorate_data::command::Level;
use quorate_disk::locks;
use tokio::sync::mpsc;

use super::Error;
use super::cluster_dir::ClusterDir;

pub(super) const STATE_FILE: &str = "state";

/// The size limit for a saved state, since the folder may be a tmpfs.
pub(super) const SIZE_MAX: ByteSize = ByteSize::gib(1);

/// Returns `true` for the first bytes of a saved state, a marker, or a journal's base or entries.
pub(super) fn is_snapshot(start: &[u8]) -> bool {
    start.starts_with(b"QUORSNAP")
}

impl ClusterDir {
    /// Writes the state file and returns its size. The caller must hold the entry lock.
    pub(super) async fn save(
        &self,
        level: Level,
        chunks: mpsc::Receiver<Bytes>,
    ) -> io::Result<ByteSize> {
        self.prevent_downgrade(level)?;
        self.write_state(STATE_FILE.to_owned(), chunks).await
    }

    /// Writes a state into the file `name`, on another thread.
    pub(super) async fn write_state(
        &self,
        name: String,
        chunks: mpsc::Receiver<Bytes>,
    ) -> io::Result<ByteSize> {
        let path = self.path().join(name);
        task::spawn_blocking(move || write_atomically(&path, chunks, SIZE_MAX)).await?
    }

    /// Returns the path of the saved state if it is younger than `age_max`. Removes an older one.
    pub(super) fn saved_state(&self, age_max: Duration) -> Result<Option<PathBuf>, Error> {
        let age = match self.age(STATE_FILE) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
            age => age.map_err(|source| self.io_error(source))?,
        };
        if self.has_marker() {
            return Ok(None);
        }
        if age < age_max {
            return Ok(Some(self.path().join(STATE_FILE)));
        }
        self.check_replaceable(STATE_FILE, &is_snapshot)?;
        tracing::info!(?age, limit = ?age_max, "the state that the last process saved is too old; starting empty");
        self.remove_saved_state()?;
        Ok(None)
    }

    pub(super) fn age(&self, name: &str) -> io::Result<Duration> {
        // A time in the future means that the clock was set back, and counts as age zero.
        Ok(fs::metadata(self.path().join(name))?.modified()?.elapsed().unwrap_or_default())
    }

    pub(super) fn remove_saved_state(&self) -> Result<(), Error> {
        let is_saved = self.is_own(STATE_FILE, &is_snapshot) && !self.has_marker();
        if is_saved { self.remove(STATE_FILE) } else { Ok(()) }
    }

    pub(super) fn io_error(&self, source: io::Error) -> Error {
        Error::Folder(locks::Error::Folder { folder: self.path().to_owned(), source })
    }
}

/// Writes a file atomically and returns its size. Blocks the thread.
pub(super) fn write_atomically(
    path: &Path,
    mut chunks: mpsc::Receiver<Bytes>,
    size_max: ByteSize,
) -> io::Result<ByteSize> {
    let temp_path = path.with_added_extension("new");
    locks::check_replaceable(path, &is_snapshot)?;
    locks::check_replaceable(&temp_path, &is_snapshot)?;
    let mut write = || {
        let mut file = create_private(&temp_path)?;
        let mut size = 0_u64;
        while let Some(chunk) = chunks.blocking_recv() {
            size = size.saturating_add(chunk.len() as u64);
            if size > size_max.as_u64() {
                return Err(too_large(size_max));
            }
            file.write_all(&chunk)?;
        }
        // Sync first: a torn file after a power cut would keep the next process from starting.
        file.sync_data()?;
        fs::rename(&temp_path, path)?;
        Ok(ByteSize::b(size))
    };
    let result = write();
    if result.is_err() {
        // Best effort: the next write replaces a leftover.
        let _ignored = fs::remove_file(&temp_path);
    }
    result
}

pub(super) fn too_large(size_max: ByteSize) -> io::Error {
    io::Error::other(format!("the state exceeds the limit of {size_max} for saving it"))
}

/// Creates an empty owner-only file, replacing any existing one.
pub(super) fn create_private(path: &Path) -> io::Result<File> {
    match fs::remove_file(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => {}
        removed => removed?,
    }
    let mut options = OpenOptions::new();
    options.write(true).create_new(true);
    #[cfg(unix)]
    std::os::unix::fs::OpenOptionsExt::mode(&mut options, 0o600);
    options.open(path)
}
