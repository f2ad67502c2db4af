//! Tells quorate's files from a user's, by their first bytes.
//!
//! A user can choose any folder, and its files can have any name. Invariant: a file that cannot be
//! read, a link and a folder count as the user's.

use std::fs::{self, File};
use std::io::{self, Read};
use std::path::Path;

const READ_BYTES_MAX: u64 = 512;

/// Returns `true` if `is_format` accepts the first bytes of the file.
///
/// A crash can leave a new file empty or with only zeros. Such a file counts if it is private to
/// its owner, as all of quorate's are.
pub fn is_own_file(path: &Path, is_format: &dyn Fn(&[u8]) -> bool) -> bool {
    let Some(metadata) = fs::symlink_metadata(path).ok().filter(fs::Metadata::is_file) else {
        return false;
    };
    let mut start = Vec::new();
    if File::open(path).and_then(|it| it.take(READ_BYTES_MAX).read_to_end(&mut start)).is_err() {
        return false;
    }
    is_format(&start) || is_private(&metadata) && start.iter().all(|byte| *byte == 0)
}

/// Fails if writing to `path` would replace a file for which [`is_own_file`] is `false`.
pub fn check_replaceable(path: &Path, is_format: &dyn Fn(&[u8]) -> bool) -> io::Result<()> {
    // In this order, because another process may remove the file meanwhile.
    let is_free = || is_own_file(path, is_format) || fs::symlink_metadata(path).is_err();
    // Another process may also have created it between the two checks.
    if is_free() || is_free() {
        return Ok(());
    }
    let text = format!("quorate has not written {}; move it out of the folder", path.display());
    Err(io::Error::new(io::ErrorKind::AlreadyExists, text))
}

/// Returns `true` for the text files of locks, claims and members, of any release.
pub fn is_own_text(start: &[u8]) -> bool {
    matches!(start.strip_prefix(b"quorate "), Some([b'1'..=b'9', b'\n', ..]))
}

#[cfg(unix)]
fn is_private(metadata: &fs::Metadata) -> bool {
    std::os::unix::fs::MetadataExt::mode(metadata) & 0o777 == 0o600
}

#[cfg(not(unix))]
const fn is_private(_: &fs::Metadata) -> bool {
    true
}
