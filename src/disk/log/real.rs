//! A folder of the file system as a disk.
//!
//! A lock file keeps other processes from opening the same folder. Invariant: only their owner can
//! read the node's files.

use std::fs::{self, DirBuilder, File, OpenOptions, TryLockError};
use std::io;
use std::path::{Path, PathBuf};

use quorate_base::ordered::ColdSort;

use super::disk::{Disk, DiskFile};
use super::error::Error;
use super::positioned_io::{read_at, write_all_at};
#[cfg(unix)]
use super::series::{SEGMENTS, SNAPSHOTS};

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
        let lock = creating().truncate(false).open(folder.join(LOCK_FILE));
        let lock = lock.map_err(Error::io(path(), "open the lock file"))?;
        match lock.try_lock() {
            Ok(()) => {
                #[cfg(unix)]
                if let Err(error) = make_private(folder) {
                    tracing::warn!(folder = path(), %error, "other users may be able to read the data");
                }
                Ok(Self { folder: folder.to_owned(), _lock: lock })
            }
            Err(TryLockError::WouldBlock) => Err(Error::InUse { place: path() }),
            Err(TryLockError::Error(error)) => Err(Error::io(path(), "lock the folder")(error)),
        }
    }
}

/// Returns the options for a file that is created for its owner alone.
fn creating() -> OpenOptions {
    let mut options = OpenOptions::new();
    options.read(true).write(true).create(true);
    #[cfg(unix)]
    std::os::unix::fs::OpenOptionsExt::mode(&mut options, 0o600);
    options
}

/// Takes all rights to the node's files from other users. The folder keeps its mode if it has other
/// files too, because it may be one that others need, such as `/tmp`.
#[cfg(unix)]
fn make_private(folder: &Path) -> io::Result<()> {
    use std::os::unix::fs::PermissionsExt;
    const STICKY: u32 = 0o1000;
    let restrict = |path: &Path| {
        let mode = fs::metadata(path)?.permissions().mode();
        if mode & 0o077 != 0 && mode & STICKY == 0 {
            fs::set_permissions(path, fs::Permissions::from_mode(mode & !0o077))?;
        }
        io::Result::Ok(())
    };
    let mut is_shared = false;
    let mut outcome = Ok(());
    for entry in fs::read_dir(folder)? {
        let entry = entry?;
        let name = entry.file_name().to_string_lossy().into_owned();
        let stem = name.trim_start_matches(super::aside::PREFIX);
        let stem = stem.trim_end_matches(super::file::TEMP_SUFFIX);
        let is_own =
            name == LOCK_FILE || SEGMENTS.number(stem).or(SNAPSHOTS.number(stem)).is_some();
        if is_own && entry.file_type()?.is_file() {
            outcome = outcome.and(restrict(&entry.path()));
        } else {
            is_shared = true;
        }
    }
    if !is_shared {
        // The root of a mounted volume often belongs to another user. The files' modes are enough.
        let _not_owned = restrict(folder);
    }
    outcome
}

/// Creates a folder and its missing ancestors, and syncs their parents to make them durable.
fn create_folder(folder: &Path, mut sync: impl FnMut(&Path) -> io::Result<()>) -> io::Result<()> {
    let missing = folder.ancestors().take_while(|ancestor| !exists(ancestor)).count();
    let mut builder = DirBuilder::new();
    #[cfg(unix)]
    std::os::unix::fs::DirBuilderExt::mode(&mut builder, 0o700);
    builder.recursive(true).create(folder)?;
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
        Ok(Box::new(RealFile(creating().truncate(true).open(self.folder.join(name))?)))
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

    #[cfg(unix)]
    #[test]
    fn only_the_owner_can_read_new_and_existing_data() {
        use std::os::unix::fs::PermissionsExt;
        let temp_dir = tempfile::tempdir().unwrap();
        let folder = temp_dir.path().join("data");
        let mode =
            |name: &str| fs::metadata(folder.join(name)).unwrap().permissions().mode() & 0o777;
        let open_up = |name: &str| {
            fs::set_permissions(folder.join(name), fs::Permissions::from_mode(0o755)).unwrap();
        };
        let names = [SEGMENTS.name(1), SNAPSHOTS.name(2), format!("yielded-{}", SEGMENTS.name(3))];
        let disk = RealDisk::open(&folder).unwrap();
        for name in &names {
            disk.create(name).unwrap();
            assert_eq!((mode(""), mode(name)), (0o700, 0o600));
            open_up(name);
        }
        drop(disk);
        let reopen = || {
            open_up("");
            make_private(&folder).unwrap();
        };
        reopen();
        assert_eq!((mode(""), names.map(|name| mode(&name))), (0o700, [0o700; 3]));
        fs::write(folder.join("notes"), "the user's").unwrap();
        open_up("notes");
        reopen();
        assert_eq!((mode(""), mode("notes")), (0o755, 0o755));
    }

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
