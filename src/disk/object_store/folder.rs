//! Objects as the files of one folder, with `+` for each slash of a name.
//!
//! Each write is synced to disk, except that on Windows a power cut can undo the last ones. The
//! file system must rename files atomically, and show each change to all nodes at once, which NFS
//! with its default caching does not. All nodes must run as the same user, since only the owner
//! can read an object.
//!
//! A stopped process would keep a file lock for ever, so writers use a lock that can be revoked:
//!
//! 1. A writer prepares `.work/ID/ID/object`, with a random `ID`.
//! 2. It renames `.work/ID` to `.lock`, which fails while `.lock` has contents.
//! 3. It checks its condition, and renames `.lock/ID/object` to the object's file. To delete an
//!    object, it renames in the other direction.
//!
//! Anyone may revoke the lock by removing `.lock/ID`. That is safe at any time, because the
//! holder's last rename has then either happened or can no longer succeed. Nothing else in `.work`
//! or `.lock` is ever removed.
//!
//! On a volume without room for the lock, a deletion goes without it. A conditional write of the
//! same object at that moment could then succeed wrongly, so a fence must not be deleted.

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::io::{self, ErrorKind, Read, Write};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::Bytes;
use quorate_base::task::spawn_blocking;
use quorate_base::time::timeouts::{
    FAST_POLL_INTERVAL, RESPONSE_TIMEOUT, SILENCE_TIMEOUT, TOUCH_INTERVAL,
};
use tokio::sync::Semaphore;
use tokio::time::Instant;

use super::error::is_volume_full;
use super::{
    Backend, Condition, Error, OBJECT_BYTES_MAX, PAGE_NAMES_MAX, Page, Pending, Version, hex,
    random, too_large,
};

/// Limits the threads that a hanging file system can occupy.
const THREADS_MAX: usize = 8;
const ID_BYTES: usize = 16;

#[derive(Debug)]
pub(super) struct Folder {
    root: PathBuf,
    threads: Arc<Semaphore>,
}

impl Folder {
    pub(super) fn new(root: &Path) -> Self {
        Self { root: root.to_owned(), threads: Arc::new(Semaphore::new(THREADS_MAX)) }
    }

    fn file(&self, name: &str) -> PathBuf {
        self.root.join(name.replace('/', "+"))
    }

    fn run<T: Send + 'static>(
        &self,
        work: impl FnOnce(&Path) -> Result<T, Error> + Send + 'static,
    ) -> Pending<'_, T> {
        Box::pin(async move {
            let permit = Arc::clone(&self.threads).acquire_owned().await;
            let root = self.root.clone();
            let done = spawn_blocking(move || {
                let _permit = permit;
                work(&root)
            });
            done.await.map_err(|error| Error::OutcomeUnknown(error.to_string()))?
        })
    }
}

impl Backend for Folder {
    fn bills_requests(&self) -> bool {
        false
    }

    fn get<'a>(&'a self, name: &'a str) -> Pending<'a, Option<(Bytes, Version)>> {
        let file = self.file(name);
        self.run(move |root| {
            let bytes = read(&file).map_err(failed(&file))?;
            // This finds a missing folder, and keeps a power cut from undoing what was read.
            sync(root).map_err(failed(root))?;
            Ok(bytes.map(|bytes| (bytes.clone(), Version::of(&bytes))))
        })
    }

    fn put<'a>(&'a self, name: &'a str, bytes: Bytes, when: Condition) -> Pending<'a, Version> {
        let file = self.file(name);
        self.run(move |root| {
            let writer = Writer::lock(root, Some(&bytes))?;
            if !matches!(when, Condition::Always) {
                when.check(read(&file).map_err(failed(&file))?.as_deref())?;
            }
            writer.commit(&file).map(|()| Version::of(&bytes))
        })
    }

    fn list<'a>(&'a self, prefix: &'a str, cursor: Option<&'a str>) -> Pending<'a, Page> {
        let prefix = prefix.to_owned();
        let cursor = cursor.unwrap_or_default().to_owned();
        self.run(move |root| {
            let mut names = BTreeSet::new();
            for entry in fs::read_dir(root).map_err(failed(root))? {
                let entry = entry.map_err(failed(root))?;
                let name = entry.file_name().to_string_lossy().replace('+', "/");
                if name.starts_with(&prefix) && name > cursor && !entry.path().is_dir() {
                    names.insert(name);
                }
                if names.len() > PAGE_NAMES_MAX {
                    names.pop_last();
                }
            }
            Ok(Page::first_of(names.into_iter()))
        })
    }

    fn delete<'a>(&'a self, name: &'a str) -> Pending<'a, ()> {
        let file = self.file(name);
        self.run(move |root| {
            let writer = match Writer::lock(root, None) {
                Err(error) if error.is_full() => None,
                writer => Some(writer?),
            };
            match fs::metadata(&file) {
                Ok(found) if found.is_file() => match writer {
                    Some(writer) => writer.commit(&file),
                    None => fs::remove_file(&file).and_then(|()| sync(root)).map_err(failed(&file)),
                },
                Err(error) if error.kind() != ErrorKind::NotFound => Err(failed(&file)(error)),
                _ => sync(root).map_err(failed(root)),
            }
        })
    }

    #[cfg(unix)]
    fn free_bytes(&self) -> Pending<'_, Option<u64>> {
        self.run(|root| {
            // Some network file systems report no size at all.
            let volume = rustix::fs::statvfs(root).ok().filter(|it| it.f_blocks > 0);
            Ok(volume.map(|it| it.f_bavail.saturating_mul(it.f_frsize)))
        })
    }
}

/// One write and its lock, which is released on drop.
pub(super) struct Writer<'a> {
    root: &'a Path,
    id: String,
    /// The new contents, or `None` to delete.
    bytes: Option<&'a [u8]>,
}

impl<'a> Writer<'a> {
    pub(super) fn lock(root: &'a Path, bytes: Option<&'a [u8]>) -> Result<Self, Error> {
        let writer = Self { root, id: hex(&random()?[..ID_BYTES]), bytes };
        writer
            .prepare()
            .and_then(|own| take_lock(&own, &root.join(".lock")))
            .map_err(failed(root))?;
        Ok(writer)
    }

    fn prepare(&self) -> io::Result<PathBuf> {
        let work = self.root.join(".work");
        let own = work.join(&self.id);
        fs::create_dir(&work).or_else(|error| if work.is_dir() { Ok(()) } else { Err(error) })?;
        fs::create_dir(&own)?;
        fs::create_dir(own.join(&self.id))?;
        // Killed writers leave their folders behind.
        let now = fs::metadata(&own)?.modified()?;
        for entry in fs::read_dir(&work)?.flatten() {
            let modified = entry.metadata().and_then(|found| found.modified()).unwrap_or(now);
            if now.duration_since(modified).is_ok_and(|age| age > TOUCH_INTERVAL)
                && discard(&entry.path().join(entry.file_name()))
            {
                let _left_if_not_empty = fs::remove_dir(entry.path());
            }
        }
        if let Some(bytes) = self.bytes {
            let mut options = File::options();
            options.write(true).create_new(true);
            #[cfg(unix)]
            std::os::unix::fs::OpenOptionsExt::mode(&mut options, 0o600);
            let mut file = options.open(own.join(&self.id).join("object"))?;
            file.write_all(bytes)?;
            file.sync_all()?;
        }
        Ok(own)
    }

    pub(super) fn commit(self, file: &Path) -> Result<(), Error> {
        let root = self.root;
        let own = root.join(".lock").join(&self.id).join("object");
        let renamed =
            if self.bytes.is_some() { fs::rename(own, file) } else { fs::rename(file, own) };
        drop(self);
        // A network file system can report an error for a rename that it has carried out.
        renamed.and_then(|()| sync(root)).map_err(|error| {
            let hint =
                if error.kind() == ErrorKind::NotFound { ": the lock was revoked" } else { "" };
            Error::from_io(format_args!("{}{hint}", file.display()), &error).in_doubt()
        })
    }
}

impl Drop for Writer<'_> {
    fn drop(&mut self) {
        discard(&self.root.join(".lock").join(&self.id));
        let own = self.root.join(".work").join(&self.id);
        discard(&own.join(&self.id));
        let _absent_if_locked = fs::remove_dir(own);
    }
}

fn take_lock(own: &Path, lock: &Path) -> io::Result<()> {
    let start = Instant::now();
    let mut holder = None;
    let mut since = start;
    loop {
        // Windows may not rename onto an empty folder.
        let _held_or_absent = fs::remove_dir(lock);
        match fs::rename(own, lock) {
            Ok(()) => return Ok(()),
            Err(error) if is_volume_full(&error) => return Err(error),
            Err(error) if start.elapsed() > SILENCE_TIMEOUT => {
                return Err(io::Error::other(format!("cannot take .lock: {error}")));
            }
            Err(_) => std::thread::park_timeout(FAST_POLL_INTERVAL),
        }
        let seen = fs::read_dir(lock).ok().and_then(|mut all| Some(all.next()?.ok()?.path()));
        if seen != holder {
            holder = seen;
            since = Instant::now();
        } else if let Some(stalled) = seen.filter(|_| since.elapsed() > RESPONSE_TIMEOUT) {
            discard(&stalled);
        }
    }
}

/// Removes a writer's folder, which has an id as its name, and at most the file `object`. Returns
/// `false` if `folder` is something else, or is left to a later writer.
fn discard(folder: &Path) -> bool {
    let name = folder.file_name().unwrap_or_default().as_encoded_bytes();
    let is_id =
        name.len() == 2 * ID_BYTES && name.iter().all(|it| b"0123456789abcdef".contains(it));
    let is_folder = || fs::symlink_metadata(folder).is_ok_and(|it| it.is_dir());
    let has_only_object = |all: fs::ReadDir| all.flatten().all(|it| it.file_name() == "object");
    is_id && is_folder() && fs::read_dir(folder).is_ok_and(has_only_object) && {
        let _absent = fs::remove_file(folder.join("object"));
        fs::remove_dir(folder).is_ok()
    }
}

fn read(path: &Path) -> io::Result<Option<Bytes>> {
    let file = match File::open(path) {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(None),
        file => file?,
    };
    let mut bytes = Vec::new();
    if file.take(OBJECT_BYTES_MAX as u64 + 1).read_to_end(&mut bytes)? > OBJECT_BYTES_MAX {
        return Err(io::Error::new(ErrorKind::FileTooLarge, too_large(&"the file")));
    }
    Ok(Some(bytes.into()))
}

/// Makes renames durable. On Windows, it only checks that the folder exists.
fn sync(root: &Path) -> io::Result<()> {
    if cfg!(windows) { fs::read_dir(root).map(drop) } else { File::open(root)?.sync_all() }
}

fn failed(path: &Path) -> impl Fn(io::Error) -> Error {
    move |error| Error::from_io(path.display(), &error)
}
