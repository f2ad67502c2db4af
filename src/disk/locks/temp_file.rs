//! Temporary names for new files in this host's folders.
//!
//! Invariant: a file is private to its owner, and complete before it gets its final name.

use std::fs::{File, OpenOptions};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

/// How long a dead node's files are kept, so that its cluster can still learn of the death.
pub(super) const STALE_FILE_RETENTION: Duration = Duration::from_secs(24 * 60 * 60);

static NEXT_FILE_NUMBER: AtomicU64 = AtomicU64::new(0);

/// Returns `true` for exactly the names of [`create_new`], and that of a rendezvous' new marker.
pub(super) fn is_temporary(name: &str) -> bool {
    let middle = name.strip_prefix(".quorate-").and_then(|it| it.strip_suffix(".new"));
    middle.and_then(|it| it.split_once('-')).is_some_and(|(process, number)| {
        process.parse::<u32>().is_ok() && (number == "marker" || number.parse::<u64>().is_ok())
    })
}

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
            // Left over from an earlier process with the same PID.
            Err(error) if error.kind() == io::ErrorKind::AlreadyExists => {}
            other => return other.map(|file| (path, file)),
        }
    }
    Err(io::Error::other("all names for a new file are taken"))
}
