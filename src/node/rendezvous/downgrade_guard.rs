//! Protects the saved data from a downgrade: keeps release 0.2.0 from starting empty in a folder
//! whose newer files it cannot read.
//!
//! Release 0.2.0 skips a state or journal entry that it cannot read, and then removes the journals.
//! From feature level 3 on, three things stop it. Journals have names that it ignores. The file
//! `state` always exists, as a saved state or as a marker that it rejects. And `state.damaged`,
//! where it would move that file, is a folder, so its start fails.
//!
//! Invariant: the marker never replaces a saved state.

use std::fs::{self, File};
use std::io::{self, Read, Seek, Write};
use std::time::Duration;

use quorate_data::command::Level;
use quorate_disk::locks;

use super::Error;
use super::cluster_dir::ClusterDir;
use super::state_file::{STATE_FILE, create_private, is_snapshot};

/// Where release 0.2.0 moves a state that it cannot load.
const DAMAGED: &str = "state.damaged";
/// The new name for a file that release 0.2.0 has already moved to [`DAMAGED`].
const DAMAGED_OLD: &str = "state.damaged.old";
/// A note for a user who finds the folder. It also keeps the folder from being empty.
const README: &str = "state.damaged/README";
const README_TEXT: &str = "Nothing is damaged. The state of this cluster needs quorate 0.3.0 or later, and this folder keeps 0.2.0 from starting without it.\n";
/// Release 0.2.0 rejects this with "format version 3, this program reads version 1".
const MARKER: &[u8] =
    b"QUORSNAP\x03\0\0\0\nThe state is in the journals. It needs quorate 0.3.0 or later.\n";
/// Postdating by more than the refresh interval keeps the marker from expiring before a journal.
const POSTDATE_BY: Duration = Duration::from_secs(30);

impl ClusterDir {
    /// Blocks release 0.2.0 if it cannot read `level`. Call this whenever a journal is touched.
    pub(super) fn prevent_downgrade(&self, level: Level) -> io::Result<()> {
        if level < Level::V0_3 {
            return Ok(());
        }
        let damaged = self.path().join(DAMAGED);
        if damaged.is_file() {
            locks::check_replaceable(&self.path().join(DAMAGED_OLD), &is_snapshot)?;
            ignore_kind(
                fs::rename(&damaged, self.path().join(DAMAGED_OLD)),
                io::ErrorKind::NotFound,
            )?;
        }
        ignore_kind(fs::create_dir(&damaged), io::ErrorKind::AlreadyExists)?;
        if !self.path().join(README).exists() {
            fs::write(self.path().join(README), README_TEXT)?;
        }
        if !self.path().join(STATE_FILE).exists() {
            self.write_marker()?;
        }
        let Some(mut marker) = self.open_marker() else { return Ok(()) };
        // Rewrite the marker to set its modification time to now.
        marker.rewind()?;
        marker.write_all(MARKER)?;
        marker.set_modified(marker.metadata()?.modified()? + POSTDATE_BY)
    }

    fn write_marker(&self) -> io::Result<()> {
        // The temporary name is unique only per process, so serialize the nodes of this process.
        static WRITE_LOCK: parking_lot::Mutex<()> = parking_lot::Mutex::new(());
        let _guard = WRITE_LOCK.lock();
        let temp_path = self.path().join(format!(".quorate-{}-marker.new", std::process::id()));
        let mut file = create_private(&temp_path)?;
        let written = file.write_all(MARKER).and_then(|()| file.sync_data());
        // Unlike a rename, a hard link never replaces an existing file.
        let linked = written.and_then(|()| fs::hard_link(&temp_path, self.path().join(STATE_FILE)));
        // Best effort: a later sweep removes leftovers.
        let _ignored = fs::remove_file(&temp_path);
        ignore_kind(linked, io::ErrorKind::AlreadyExists)
    }

    /// Opens `state` if it is the marker.
    fn open_marker(&self) -> Option<File> {
        let file =
            File::options().read(true).write(true).open(self.path().join(STATE_FILE)).ok()?;
        let mut bytes = Vec::new();
        (&file).take(MARKER.len() as u64).read_to_end(&mut bytes).ok()?;
        (bytes == MARKER).then_some(file)
    }

    pub(super) fn has_marker(&self) -> bool {
        self.open_marker().is_some()
    }

    /// Lets release 0.2.0 start here again. Called when bootstrapping an empty cluster.
    pub(super) fn remove_downgrade_guard(&self) -> Result<(), Error> {
        if self.has_marker() {
            self.remove(STATE_FILE)?;
        }
        // The note is written in place, so a crash can leave only its beginning.
        if self.is_own(README, &|text| README_TEXT.as_bytes().starts_with(text)) {
            self.remove(README)?;
        }
        let damaged = self.path().join(DAMAGED);
        if damaged.is_dir() {
            ignore_kind(fs::remove_dir(damaged), io::ErrorKind::DirectoryNotEmpty)
                .map_err(|source| self.io_error(source))?;
        }
        Ok(())
    }
}

pub(super) fn ignore_kind(result: io::Result<()>, kind: io::ErrorKind) -> io::Result<()> {
    result.or_else(|error| if error.kind() == kind { Ok(()) } else { Err(error) })
}
