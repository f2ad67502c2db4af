//! A private folder with atomic file writes and named inter-process locks.
//!
//! Invariant: a lock is granted only on the file that its name currently refers to, so removing a
//! file never splits the waiting processes into two groups.

use std::fs::{self, File, OpenOptions, TryLockError};
use std::io::{self, Read, Write};
use std::path::{Path, PathBuf};

use super::temp_file::create_new;
use super::{Error, Place, lock_file};

const READ_BYTES_MAX: u64 = 4096;

/// A folder that only the current user can modify.
#[derive(Clone, Debug)]
pub struct Folder(PathBuf);

/// A guard for a named lock, released on drop or when the process exits.
#[derive(Debug)]
pub struct LockGuard(#[expect(dead_code, reason = "it is held, not used")] File);

/// The mode of a named lock.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Share {
    /// An exclusive lock.
    Alone,
    /// A shared lock.
    Together,
}

impl Folder {
    /// Opens the folder at `path`, creating it with owner-only access. Its parent must exist.
    ///
    /// # Errors
    /// Fails if the folder cannot be created, or if other users can modify it.
    pub fn open(path: &Path) -> Result<Self, Error> {
        lock_file::ensure_private(path)?;
        Ok(Self(path.to_owned()))
    }

    /// Returns the folder's path.
    #[must_use]
    pub fn path(&self) -> &Path {
        &self.0
    }

    /// Returns this folder as a location for node locks.
    #[must_use]
    pub fn place(&self) -> Place {
        Place::Folder(self.0.clone())
    }

    /// Atomically creates or replaces a file that only the current user can read.
    ///
    /// # Errors
    /// Fails on an I/O error.
    pub fn write(&self, name: &str, text: &str) -> Result<(), Error> {
        let (temporary, mut file) = create_new(&self.0).map_err(self.io_error())?;
        let result = file.write_all(text.as_bytes());
        let result = result.and_then(|()| fs::rename(&temporary, self.0.join(name)));
        if result.is_err() {
            // Best effort: a later sweep removes leftovers.
            let _ignored = fs::remove_file(&temporary);
        }
        result.map_err(self.io_error())
    }

    /// Reads the first 4 KiB of a file. Returns `None` if it does not exist.
    ///
    /// # Errors
    /// Fails on an I/O error or invalid UTF-8.
    pub fn read(&self, name: &str) -> Result<Option<String>, Error> {
        let file = match File::open(self.0.join(name)) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
            opened => opened.map_err(self.io_error())?,
        };
        let mut text = String::new();
        file.take(READ_BYTES_MAX).read_to_string(&mut text).map_err(self.io_error())?;
        Ok(Some(text))
    }

    /// Removes a file if it exists.
    ///
    /// # Errors
    /// Fails on an I/O error.
    pub fn remove(&self, name: &str) -> Result<(), Error> {
        match fs::remove_file(self.0.join(name)) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
            removed => removed.map_err(self.io_error()),
        }
    }

    /// Lists the folder's entries, skipping names that are not valid UTF-8.
    ///
    /// # Errors
    /// Fails on an I/O error.
    pub fn names(&self) -> Result<Vec<String>, Error> {
        let entries = fs::read_dir(&self.0).map_err(self.io_error())?;
        let name =
            |entry: io::Result<fs::DirEntry>| entry.map(|e| e.file_name().into_string().ok());
        let names: Vec<_> = entries.map(name).collect::<Result<_, _>>().map_err(self.io_error())?;
        Ok(names.into_iter().flatten().collect())
    }

    /// Tries to acquire the lock `name` without blocking. Returns `None` if it is unavailable.
    ///
    /// # Errors
    /// Fails on an I/O error.
    pub fn turn(&self, name: &str, share: Share) -> Result<Option<LockGuard>, Error> {
        let path = self.0.join(name);
        let mut options = OpenOptions::new();
        options.read(true).write(true).create(true).truncate(false);
        // Whoever can open the file can hold its lock.
        #[cfg(unix)]
        std::os::unix::fs::OpenOptionsExt::mode(&mut options, 0o600);
        let file = options.open(&path).map_err(self.io_error())?;
        let lock_result = match share {
            Share::Alone => file.try_lock(),
            Share::Together => file.try_lock_shared(),
        };
        match lock_result {
            Err(TryLockError::WouldBlock) => return Ok(None),
            Err(TryLockError::Error(error)) => return Err(self.io_error()(error)),
            Ok(()) => {}
        }
        // The file may have been removed or replaced between opening and locking it.
        let is_current = is_at(&file, &path).map_err(self.io_error())?;
        Ok(is_current.then_some(LockGuard(file)))
    }

    fn io_error(&self) -> impl Fn(io::Error) -> Error + use<'_> {
        |source| Error::Folder { folder: self.0.clone(), source }
    }
}

/// Returns `true` if `path` still refers to `file`.
#[cfg(unix)]
fn is_at(file: &File, path: &Path) -> io::Result<bool> {
    use std::os::unix::fs::MetadataExt;
    let open = file.metadata()?;
    match fs::metadata(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(false),
        named => named.map(|named| (named.dev(), named.ino()) == (open.dev(), open.ino())),
    }
}

#[cfg(windows)]
fn is_at(file: &File, path: &Path) -> io::Result<bool> {
    use io::ErrorKind::{NotFound, PermissionDenied};
    use same_file::Handle;
    match Handle::from_path(path) {
        // Some file systems keep the name of a removed file while it is open, and deny access to
        // it.
        Err(error) if matches!(error.kind(), NotFound | PermissionDenied) => Ok(false),
        current => Ok(current? == Handle::from_file(file.try_clone()?)?),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_lock_is_exclusive_or_shared() {
        let parent = tempfile::tempdir().unwrap();
        let folder = Folder::open(&parent.path().join("own")).unwrap();
        let try_lock = |share| folder.turn("turn", share).unwrap();
        let exclusive = try_lock(Share::Alone).unwrap();
        assert!(try_lock(Share::Alone).is_none() && try_lock(Share::Together).is_none());
        drop(exclusive);
        let one = try_lock(Share::Together).unwrap();
        let two = try_lock(Share::Together).unwrap();
        assert!(try_lock(Share::Alone).is_none());
        drop((one, two));
        assert!(try_lock(Share::Alone).is_some());
    }

    #[test]
    fn a_removed_or_replaced_lock_file_is_detected() {
        let parent = tempfile::tempdir().unwrap();
        let folder = Folder::open(&parent.path().join("own")).unwrap();
        let path = folder.path().join("turn");
        let file = File::create_new(&path).unwrap();
        assert!(is_at(&file, &path).unwrap());
        folder.remove("turn").unwrap();
        assert!(!is_at(&file, &path).unwrap());
        drop(folder.turn("turn", Share::Alone).unwrap().unwrap());
        assert!(!is_at(&file, &path).unwrap(), "another file of the same name");
    }

    #[cfg(unix)]
    #[test]
    fn files_are_private_and_replaced_whole() {
        use std::os::unix::fs::PermissionsExt;
        let parent = tempfile::tempdir().unwrap();
        let folder = Folder::open(&parent.path().join("own")).unwrap();
        assert_eq!(folder.read("a").unwrap(), None);
        folder.write("a", "one").unwrap();
        folder.write("a", "two").unwrap();
        assert_eq!(folder.read("a").unwrap().as_deref(), Some("two"));
        assert_eq!(folder.names().unwrap(), ["a"]);
        let mode = fs::metadata(folder.path().join("a")).unwrap().permissions().mode();
        assert_eq!(mode & 0o777, 0o600);
        folder.remove("a").unwrap();
        folder.remove("a").unwrap();
        assert!(folder.names().unwrap().is_empty());
    }
}
