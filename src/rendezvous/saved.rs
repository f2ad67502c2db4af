//! The state file that the last process leaves for the next one.
//!
//! Writes it in the format of a backup, checks its age, and disposes of it. Invariants: it appears
//! complete or not at all, also after a power cut; only this user can read it.

use std::fs::{self, File, OpenOptions};
use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::time::Duration;

use bytes::Bytes;
use bytesize::ByteSize;
use tokio::sync::mpsc;

use super::Error;
use super::place::MeetingPlace;
use crate::command::Level;
use crate::host;

/// The file.
pub(super) const STATE: &str = "state";

/// The largest state that is saved: the folder may lie in memory.
pub(super) const SIZE_MAX: ByteSize = ByteSize::gib(1);

impl MeetingPlace {
    /// Writes the state that comes in pieces; gives its size. The caller holds the entry lock.
    pub(super) async fn save(
        &self,
        level: Level,
        pieces: mpsc::Receiver<Bytes>,
    ) -> io::Result<ByteSize> {
        self.fence(level)?;
        self.write_state(STATE.to_owned(), pieces).await
    }

    /// Writes a state into the file `name`, on another thread.
    pub(super) async fn write_state(
        &self,
        name: String,
        pieces: mpsc::Receiver<Bytes>,
    ) -> io::Result<ByteSize> {
        let path = self.path().join(name);
        tokio::task::spawn_blocking(move || write_whole(&path, pieces, SIZE_MAX)).await?
    }

    /// Gives the file of a saved state that is younger than `age_max`; clears an older one away.
    pub(super) fn saved(&self, age_max: Duration) -> Result<Option<PathBuf>, Error> {
        let age = match self.age(STATE) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
            age => age.map_err(|source| self.failed(source))?,
        };
        if self.has_marker() {
            return Ok(None);
        }
        if age < age_max {
            return Ok(Some(self.path().join(STATE)));
        }
        tracing::info!(?age, limit = ?age_max, "the state that the last process saved is too old; starting empty");
        self.forget_saved()?;
        Ok(None)
    }

    /// How long ago a file was changed.
    pub(super) fn age(&self, name: &str) -> io::Result<Duration> {
        // One from the future was written before the clock was set back.
        Ok(fs::metadata(self.path().join(name))?.modified()?.elapsed().unwrap_or_default())
    }

    /// Removes the saved state.
    pub(super) fn forget_saved(&self) -> Result<(), Error> {
        if self.has_marker() { Ok(()) } else { self.remove(STATE) }
    }

    pub(super) fn failed(&self, source: io::Error) -> Error {
        Error::Folder(host::Error::Folder { folder: self.path().to_owned(), source })
    }
}

/// Writes a file that appears whole or not at all; gives its size. Blocks.
pub(super) fn write_whole(
    path: &Path,
    mut pieces: mpsc::Receiver<Bytes>,
    size_max: ByteSize,
) -> io::Result<ByteSize> {
    let unfinished = path.with_added_extension("new");
    let mut write = || {
        let mut file = create_private(&unfinished)?;
        let mut size = 0_u64;
        while let Some(piece) = pieces.blocking_recv() {
            size = size.saturating_add(piece.len() as u64);
            if size > size_max.as_u64() {
                return Err(too_large(size_max));
            }
            file.write_all(&piece)?;
        }
        // Synced first: a power cut must not leave a torn file, which would keep the next process from starting.
        file.sync_data()?;
        fs::rename(&unfinished, path)?;
        Ok(ByteSize::b(size))
    };
    let written = write();
    if written.is_err() {
        // What cannot be removed is replaced by the next one.
        let _left = fs::remove_file(&unfinished);
    }
    written
}

pub(super) fn too_large(size_max: ByteSize) -> io::Error {
    io::Error::other(format!("the state exceeds the limit of {size_max} for saving it"))
}

/// Makes an empty file that this user alone can read, in place of any other.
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
