//! Temporary names for new files in this host's folders.
//!
//! Invariant: only its user can access a file, and the file is complete before it gets its final
//! name.

use std::fs::{File, OpenOptions};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

/// How long a file that was found dead stays, so that a cluster that still counts on its node can learn of it.
pub(super) const STALE_FILE_RETENTION: Duration = Duration::from_secs(24 * 60 * 60);

/// Tells apart what one process makes at the same moment.
static NEXT_FILE_NUMBER: AtomicU64 = AtomicU64::new(0);

/// Makes a file for this user alone, under a name that no other file has.
pub(super) fn create_new(folder: &Path) -> io::Result<(PathBuf, File)> {
    let process = std::process::id();
    let mut options = OpenOptions::new();
    options.read(true).write(true).create_new(true);
    #[cfg(unix)]
    std::os::unix::fs::OpenOptionsExt::mode(&mut options, 0o600);
    for _ in 0..1000 {
        let number = NEXT_FILE_NUMBER.fetch_add(1, Ordering::Relaxed);
        let path = folder.join(format!(".quorate-{process}-{number}.new"));
        match options.open(&path) {
            // Left over from a process of the same number.
            Err(error) if error.kind() == io::ErrorKind::AlreadyExists => {}
            other => return other.map(|file| (path, file)),
        }
    }
    Err(io::Error::other("all names for a new file are taken"))
}
