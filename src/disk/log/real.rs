//! A folder of the file system as a disk.
//!
//! A lock file keeps other processes from opening the same folder.

use std::fs::{self, File, OpenOptions, TryLockError};
use std::io;
use std::path::{Path, PathBuf};

use quorate_base::ordered::ColdSort;

use super::disk::{Disk, DiskFile};
use super::error::Error;
use super::positioned_io::{read_at, write_all_at};

const LOCK_FILE: &str = "lock";

static ZEROS: [u8; 64 * 1024] = [0; 64 * 1024];

/// A [`Disk`] backed by a folder of the file system.
#[derive(Debug)]
pub struct RealDisk {
    folder: PathBuf,
    /// Holds the lock until dropped.
    _lock: File,
}

impl RealDisk {
    /// Opens a folder, creating it if necessary.
    ///
    /// # Errors
    /// Returns [`Error::InUse`] if another process has the folder open, or [`Error::Io`] if it
    /// cannot be created or written.
    pub fn open(folder: &Path) -> Result<Self, Error> {
        let path = || folder.display().to_string();
        create_folder(folder, sync).map_err(Error::io(path(), "make the folder"))?;
        let mut options = OpenOptions::new();
        let options = options.read(true).write(true).create(true).truncate(false);
        let lock = options.open(folder.join(LOCK_FILE));
        let lock = lock.map_err(Error::io(path(), "open the lock file"))?;
        match lock.try_lock() {
            Ok(()) => Ok(Self { folder: folder.to_owned(), _lock: lock }),
            Err(TryLockError::WouldBlock) => Err(Error::InUse { place: path() }),
            Err(TryLockError::Error(error)) => Err(Error::io(path(), "lock the folder")(error)),
        }
    }
}

/// Creates a folder and its missing ancestors, and syncs their parents to make them durable.
fn create_folder(folder: &Path, mut sync: impl FnMut(&Path) -> io::Result<()>) -> io::Result<()> {
    let missing = folder.ancestors().take_while(|ancestor| !exists(ancestor)).count();
    fs::create_dir_all(folder)?;
    let parents = folder.ancestors().skip(1);
    let mut parents =
        parents.map(|parent| if parent == Path::new("") { Path::new(".") } else { parent });
    if missing == 0 {
        // An earlier process may have died between creating and syncing. Ignore errors: an existing
        // folder must open even if its parent cannot be synced.
        let _unsynced = parents.next().map(sync);
        return Ok(());
    }
    parents.take(missing).try_for_each(|parent| match sync(parent) {
        // A folder that is writable but not readable cannot be synced.
        Err(error) if error.kind() == io::ErrorKind::PermissionDenied => Ok(()),
        synced => synced,
    })
}

fn exists(folder: &Path) -> bool {
    folder == Path::new("") || folder.exists()
}

#[cfg(unix)]
fn sync(folder: &Path) -> io::Result<()> {
    File::open(folder)?.sync_all()
}

/// Windows cannot sync a folder, but its file system journals directory changes.
#[cfg(not(unix))]
fn sync(folder: &Path) -> io::Result<()> {
    fs::metadata(folder).map(|_there| ())
}

impl Disk for RealDisk {
    fn open(&self, name: &str) -> io::Result<Box<dyn DiskFile>> {
        let file = OpenOptions::new().read(true).write(true).open(self.folder.join(name))?;
        Ok(Box::new(RealFile(file)))
    }

    fn create(&self, name: &str) -> io::Result<Box<dyn DiskFile>> {
        let mut options = OpenOptions::new();
        let options = options.read(true).write(true).create(true).truncate(true);
        Ok(Box::new(RealFile(options.open(self.folder.join(name))?)))
    }

    fn list(&self) -> io::Result<Vec<String>> {
        let mut names = Vec::new();
        for entry in fs::read_dir(&self.folder)? {
            let entry = entry?;
            if let (true, Ok(name)) =
                (entry.file_type()?.is_file(), entry.file_name().into_string())
                && name != LOCK_FILE
            {
                names.push(name);
            }
        }
        names.cold_sort();
        Ok(names)
    }

    fn rename(&self, from: &str, to: &str) -> io::Result<()> {
        fs::rename(self.folder.join(from), self.folder.join(to))
    }

    fn remove(&self, name: &str) -> io::Result<()> {
        fs::remove_file(self.folder.join(name))
    }

    fn sync_folder(&self) -> io::Result<()> {
        sync(&self.folder)
    }

    fn place(&self, name: &str) -> String {
        self.folder.join(name).display().to_string()
    }

    fn is_blocking(&self) -> bool {
        true
    }
}

#[derive(Debug)]
struct RealFile(File);

impl DiskFile for RealFile {
    fn write_at(&self, offset: u64, bytes: &[u8]) -> io::Result<()> {
        write_all_at(&self.0, bytes, offset)
    }

    fn read_at(&self, offset: u64, buffer: &mut [u8]) -> io::Result<usize> {
        let mut count = 0;
        while let Some(rest) = buffer.get_mut(count..).filter(|rest| !rest.is_empty()) {
            match read_at(&self.0, rest, offset.saturating_add(count as u64)) {
                Ok(0) => break,
                Ok(read) => count += read,
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(error) => return Err(error),
            }
        }
        Ok(count)
    }

    fn sync_data(&self) -> io::Result<()> {
        self.0.sync_data()
    }

    fn allocate(&self, len: u64) -> io::Result<()> {
        // Write zeros instead of a hole: later syncs touch only data, and a full disk fails here.
        let mut offset = self.len()?;
        while offset < len {
            let rest = usize::try_from(len - offset).unwrap_or(usize::MAX);
            let piece = ZEROS.get(..rest).unwrap_or(&ZEROS);
            write_all_at(&self.0, piece, offset)?;
            offset = offset.saturating_add(piece.len() as u64);
        }
        Ok(())
    }

    fn len(&self) -> io::Result<u64> {
        Ok(self.0.metadata()?.len())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_name_of_each_new_folder_is_synced() {
        let temp_dir = tempfile::tempdir().unwrap();
        let top = temp_dir.path();
        let synced = |folder: &Path| {
            let mut synced = Vec::new();
            let record_and_sync = |parent: &Path| {
                synced.push(parent.to_owned());
                sync(parent)
            };
            create_folder(folder, record_and_sync).unwrap();
            assert!(folder.is_dir());
            synced
        };
        let deep = top.join("a/b/c");
        assert_eq!(synced(&deep), [top.join("a/b"), top.join("a"), top.to_owned()]);
        assert_eq!(synced(&deep), [top.join("a/b")]);
        let fail = |_: &Path| Err(io::Error::other("no disk"));
        assert_eq!(create_folder(&top.join("d"), fail).unwrap_err().to_string(), "no disk");
        create_folder(&deep, fail).unwrap();
    }
}
