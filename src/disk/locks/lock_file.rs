//! Lock files, `<node id>.lock`: each is held by a kernel advisory lock while its process lives.
//!
//! ```text
//! quorate 1 <LF> boot <id of the boot of this machine> <LF> durable yes|no <LF>     then, once found dead: dead <LF>
//! ```
//!
//! Invariants: a file is written and locked under a temporary name, then renamed. It proves nothing
//! if it is empty, from another boot, or from another machine on a shared disk.

use std::fs::{self, DirBuilder, File, OpenOptions, TryLockError};
use std::io::{self, Read, Seek, SeekFrom, Write};
use std::path::{Path, PathBuf};

use parking_lot::Mutex;
use quorate_base::ids::{FormationId, NodeId};
use quorate_base::time::timeouts::WARNING_INTERVAL;
use quorate_base::variables;
use tokio::time::Instant;

use super::temp_file::{STALE_FILE_RETENTION, create_new, is_temporary};
use super::watch::Watch;
use super::{Claim, Error, Evidence, claims, is_own_file, is_own_text};

const EXTENSION: &str = "lock";
const READ_BYTES_MAX: u64 = 512;
const FIRST_LINE: &str = "quorate 1";
const DEAD_LINE: &str = "dead";
/// Placeholder for systems that have no boot id.
pub(super) const NO_BOOT_ID: &str = "unknown";

#[derive(Debug)]
pub(super) struct LockFile {
    node: NodeId,
    folder: PathBuf,
    path: PathBuf,
    boot: String,
    /// `None` after release.
    file: Mutex<Option<File>>,
    /// The path of this process's takeover file (`claims.rs`), until its state is shared with
    /// another node.
    unshared_claim: Mutex<Option<PathBuf>>,
}

impl LockFile {
    pub(super) fn acquire(folder: &Path, node: NodeId, is_durable: bool) -> Result<Self, Error> {
        let io_error = |source| Error::Folder { folder: folder.to_owned(), source };
        ensure_private(folder)?;
        let boot = boot_id().map_err(io_error)?;
        let path = path_of(folder, node);
        if matches!(probe(&path, &boot), Evidence::Alive) {
            return Err(Error::Held { node });
        }
        sweep(folder, &boot);
        let (temporary, mut file) = create_new(folder).map_err(io_error)?;
        // Lock before renaming: an unlocked file under the final name would read as a death.
        let result = file.lock().and_then(|()| {
            file.write_all(contents(&boot, is_durable).as_bytes())?;
            fs::rename(&temporary, &path)
        });
        if let Err(source) = result {
            // Best effort: a later sweep removes leftovers.
            let _ignored = fs::remove_file(&temporary);
            return Err(io_error(source));
        }
        let file = Mutex::new(Some(file));
        let unshared_claim = Mutex::default();
        Ok(Self { node, folder: folder.to_owned(), path, boot, file, unshared_claim })
    }

    pub(super) fn evidence(&self, node: NodeId) -> Evidence {
        probe(&path_of(&self.folder, node), &self.boot)
    }

    /// Returns the lock file of `node`, if a live process holds it.
    pub(super) fn open_held(&self, node: NodeId) -> Option<File> {
        File::open(path_of(&self.folder, node)).ok().filter(is_locked)
    }

    /// Truncates the file. Removing it by name could delete the lock of a newly started process.
    pub(super) fn invalidate(&self, node: NodeId) -> Result<(), Error> {
        let file = match OpenOptions::new().write(true).open(path_of(&self.folder, node)) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
            opened => opened.map_err(self.io_error())?,
        };
        match file.try_lock_shared() {
            Ok(()) => file.set_len(0).map_err(self.io_error()),
            Err(TryLockError::WouldBlock) => Ok(()),
            Err(TryLockError::Error(error)) => Err(self.io_error()(error)),
        }
    }

    pub(super) fn watch(&self) -> Watch {
        Watch::new(&self.folder)
    }

    pub(super) fn is_in_memory(&self, node: NodeId) -> bool {
        let file = File::open(path_of(&self.folder, node));
        file.is_ok_and(|file| is_marked_in_memory(&file, &self.boot))
            && self.evidence(node) == Evidence::Alive
    }

    pub(super) fn is_from_other_boot(&self, node: NodeId) -> bool {
        let parsed = File::open(path_of(&self.folder, node)).and_then(|file| read(&file));
        let is_other_boot = parsed
            .is_ok_and(|it| it.boot.is_some() && !it.has_boot_id(&self.boot) && !it.is_durable);
        is_other_boot && self.evidence(node) != Evidence::Alive
    }

    pub(super) fn claim(
        &self,
        over: FormationId,
        next: FormationId,
        other: NodeId,
    ) -> Result<bool, Error> {
        let path = claims::path_of(&self.folder, over);
        let claim = Claim { next, by: self.node, other, is_shared: false };
        let is_created = claims::create(&path, &self.folder, &claim).map_err(self.io_error())?;
        if is_created {
            *self.unshared_claim.lock() = Some(path);
        }
        Ok(is_created)
    }

    pub(super) fn claim_over(&self, over: FormationId) -> Result<Option<Claim>, Error> {
        claims::read(&claims::path_of(&self.folder, over)).map_err(self.io_error())
    }

    pub(super) fn share(&self) -> Result<(), Error> {
        let mut unshared_claim = self.unshared_claim.lock();
        if let Some(path) = &*unshared_claim {
            claims::mark_shared(path).map_err(self.io_error())?;
            *unshared_claim = None;
        }
        Ok(())
    }

    pub(super) fn settle(&self, over: FormationId) {
        let path = claims::path_of(&self.folder, over);
        if let Ok(Some(claim)) = claims::read(&path)
            && claim.other == self.node
        {
            // Best effort: a later sweep removes leftovers.
            let _ignored = fs::remove_file(path);
        }
    }

    fn io_error(&self) -> impl Fn(io::Error) -> Error + use<'_> {
        |source| Error::Folder { folder: self.folder.clone(), source }
    }

    /// Updates the modification times of the lock file and of the claims still in use.
    pub(super) fn renew(&self) -> io::Result<()> {
        claims::renew(&self.folder, |node| self.evidence(node))?;
        match &mut *self.file.lock() {
            Some(file) => {
                file.seek(SeekFrom::Start(0))?;
                file.write_all(FIRST_LINE.as_bytes())
            }
            None => Ok(()),
        }
    }

    pub(super) fn repair(&self, is_durable: bool) -> Result<(), Error> {
        let mut file = self.file.lock();
        if file.is_some() && !self.path.exists() {
            self.folder
                .parent()
                .filter(|parent| !parent.exists())
                .map_or(Ok(()), ensure_private)?;
            *file = Self::acquire(&self.folder, self.node, is_durable)?.file.into_inner();
        }
        Ok(())
    }

    pub(super) fn release(&self, is_leave_confirmed: bool) {
        let file = self.file.lock().take();
        let has_unshared_claim = self.unshared_claim.lock().is_some();
        if file.is_some() && is_leave_confirmed && !has_unshared_claim {
            // If removal fails, the file correctly reports the node as dead.
            let _ignored = fs::remove_file(&self.path);
        }
    }
}

pub(super) fn is_held(folder: &Path, node: NodeId) -> io::Result<bool> {
    let file = match File::open(path_of(folder, node)) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(false),
        opened => opened?,
    };
    match file.try_lock_shared() {
        Ok(()) => Ok(false),
        Err(TryLockError::WouldBlock) => Ok(true),
        Err(TryLockError::Error(error)) => Err(error),
    }
}

/// Returns `true` if the lock file of `node` exists but lacks the current boot id. That includes a
/// file emptied by a power cut.
pub(super) fn is_from_earlier_boot(folder: &Path, node: NodeId) -> bool {
    let (Ok(file), Ok(boot)) = (File::open(path_of(folder, node)), boot_id()) else {
        return false;
    };
    // Without a boot id, any file may be from an earlier boot.
    boot == NO_BOOT_ID || !read(&file).unwrap_or_default().has_boot_id(&boot)
}

fn path_of(folder: &Path, node: NodeId) -> PathBuf {
    folder.join(format!("{node}.{EXTENSION}"))
}

pub(super) fn is_locked(file: &File) -> bool {
    matches!(file.try_lock_shared(), Err(TryLockError::WouldBlock))
}

/// Reports a lock file that proves nothing. A node may wait for its process without end.
fn unreadable(path: &Path, error: &io::Error) -> Evidence {
    static WARNED_AT: Mutex<Option<Instant>> = Mutex::new(None);
    let mut warned_at = WARNED_AT.lock();
    if warned_at.is_none_or(|at| at.elapsed() >= WARNING_INTERVAL) {
        *warned_at = Some(Instant::now());
        tracing::warn!(
            "cannot tell whether the process of the lock file {} has ended: {error}. Let this user read that file",
            path.display()
        );
    }
    Evidence::Unknown
}

/// Probes the lock at `path`. Any error yields [`Evidence::Unknown`].
fn probe(path: &Path, boot: &str) -> Evidence {
    let file = match File::open(path) {
        Ok(file) => file,
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Evidence::Unknown,
        Err(error) => return unreadable(path, &error),
    };
    // Probe with a shared lock, so that concurrent probes do not mistake each other for the owner.
    match file.try_lock_shared() {
        Err(TryLockError::WouldBlock) => Evidence::Alive,
        Err(TryLockError::Error(error)) => unreadable(path, &error),
        Ok(()) => {
            let parsed = read(&file).unwrap_or_default();
            match parsed.has_boot_id(boot) {
                true => Evidence::Dead { is_durable: parsed.is_durable },
                false => Evidence::Unknown,
            }
        }
    }
}

#[derive(Debug, Default)]
struct LockContents {
    boot: Option<String>,
    is_durable: bool,
    is_marked_dead: bool,
}

impl LockContents {
    fn has_boot_id(&self, boot: &str) -> bool {
        self.boot.as_deref() == Some(boot)
    }
}

fn contents(boot: &str, is_durable: bool) -> String {
    let durable = if is_durable { "yes" } else { "no" };
    format!("{FIRST_LINE}\nboot {boot}\ndurable {durable}\n")
}

/// Returns whether `file` belongs to a node of this boot that has no data folder.
fn is_marked_in_memory(file: &File, boot: &str) -> bool {
    match read(file) {
        Ok(contents) => contents.has_boot_id(boot) && !contents.is_durable,
        // Windows lets only the owner read a locked file. Without a boot id, just two texts are
        // possible, and their lengths differ.
        Err(_) => {
            let length = contents(boot, false).len() as u64;
            boot == NO_BOOT_ID && file.metadata().is_ok_and(|metadata| metadata.len() == length)
        }
    }
}

fn read(file: &File) -> io::Result<LockContents> {
    let mut text = String::new();
    file.take(READ_BYTES_MAX).read_to_string(&mut text)?;
    let mut lines = text.lines();
    if lines.next() != Some(FIRST_LINE) {
        return Ok(LockContents::default());
    }
    let mut parsed = LockContents { is_durable: true, ..LockContents::default() };
    for line in lines {
        match line.split_once(' ') {
            Some(("boot", id)) => parsed.boot = Some(id.to_owned()),
            Some(("durable", value)) => parsed.is_durable = value != "no",
            None if line == DEAD_LINE => parsed.is_marked_dead = true,
            Some(_) | None => {}
        }
    }
    Ok(parsed)
}

/// Creates the folder if needed, and checks that no other user can modify it.
pub(super) fn ensure_private(folder: &Path) -> Result<(), Error> {
    let io_error = |source| Error::Folder { folder: folder.to_owned(), source };
    #[cfg_attr(not(unix), expect(unused_mut, reason = "it has no mode there"))]
    let mut builder = DirBuilder::new();
    #[cfg(unix)]
    std::os::unix::fs::DirBuilderExt::mode(&mut builder, 0o700);
    match builder.create(folder) {
        Ok(()) => {}
        Err(error) if error.kind() == io::ErrorKind::AlreadyExists => {}
        Err(error) => return Err(io_error(error)),
    }
    let metadata = fs::symlink_metadata(folder).map_err(io_error)?;
    let reject = |what| Err(Error::Unsafe { folder: folder.to_owned(), what });
    if !metadata.is_dir() {
        return reject("is no folder");
    }
    #[cfg(unix)]
    {
        use std::os::unix::fs::MetadataExt;
        let (path, file) = create_new(folder).map_err(io_error)?;
        let owner = file.metadata().map(|owner| owner.uid());
        // Best effort: a later sweep removes leftovers.
        let _ignored = fs::remove_file(path);
        if metadata.uid() != owner.map_err(io_error)? {
            return reject("belongs to another user");
        }
        if metadata.mode() & 0o022 != 0 {
            return reject("can be changed by other users");
        }
    }
    Ok(())
}

pub(super) fn default_folder() -> Result<PathBuf, Error> {
    let temporary = variables::temp_dir();
    #[cfg(unix)]
    let name = {
        use std::os::unix::fs::MetadataExt;
        let io_error = |source| Error::Folder { folder: temporary.clone(), source };
        // The owner of a new file is the current user.
        let (path, file) = create_new(&temporary).map_err(io_error)?;
        let owner = file.metadata().map(|owner| owner.uid());
        let _ignored = fs::remove_file(path);
        format!("quorate-{}", owner.map_err(io_error)?)
    };
    #[cfg(not(unix))]
    let name = "quorate";
    Ok(temporary.join(name))
}

/// Returns the machine's boot id, or [`NO_BOOT_ID`] if the OS provides none.
pub(super) fn boot_id() -> io::Result<String> {
    match fs::read_to_string("/proc/sys/kernel/random/boot_id") {
        Ok(id) => Ok(id.trim().to_owned()),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(NO_BOOT_ID.to_owned()),
        Err(error) => Err(error),
    }
}

/// Removes stale files. An unlocked file unmodified for a day is marked dead, and removed a day
/// later. A file from another boot is removed without being marked first.
fn sweep(folder: &Path, boot: &str) {
    let Ok(entries) = fs::read_dir(folder) else {
        return;
    };
    let is_ours = |path: &PathBuf| {
        let name = path.file_name().and_then(|name| name.to_str()).unwrap_or_default();
        let node = name.split_once('.').and_then(|(id, _)| id.parse().ok());
        // A time in milliseconds is a valid node id too, so the name alone proves nothing.
        let is_lock = node.is_some_and(|node| path_of(folder, node) == *path);
        is_temporary(name) || is_lock && is_own_file(path, &is_own_text)
    };
    for path in entries.filter_map(|entry| Some(entry.ok()?.path())) {
        // Best effort: the next sweep retries.
        let _ignored = if claims::is_claim(&path) {
            claims::remove_if_stale(&path, |node| probe(&path_of(folder, node), boot))
        } else if is_ours(&path) {
            sweep_file(&path, boot)
        } else {
            Ok(())
        };
    }
}

fn sweep_file(path: &Path, boot: &str) -> io::Result<()> {
    let mut file = OpenOptions::new().read(true).append(true).open(path)?;
    if file.try_lock().is_err() {
        return Ok(());
    }
    let parsed = read(&file)?;
    let age = file.metadata()?.modified()?.elapsed().unwrap_or_default();
    if age < STALE_FILE_RETENTION {
        return Ok(());
    }
    if parsed.is_marked_dead || !parsed.has_boot_id(boot) {
        return fs::remove_file(path);
    }
    writeln!(file, "{DEAD_LINE}")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_unreadable_lock_file_still_shows_whether_its_node_is_in_memory() {
        let folder = tempfile::tempdir().unwrap();
        for (boot, is_durable, expected) in
            [(NO_BOOT_ID, false, true), (NO_BOOT_ID, true, false), ("1234", false, false)]
        {
            let mut write_only = File::create(folder.path().join("a.lock")).unwrap();
            write_only.write_all(contents(boot, is_durable).as_bytes()).unwrap();
            assert!(read(&write_only).is_err());
            assert_eq!(is_marked_in_memory(&write_only, boot), expected, "{boot} {is_durable}");
        }
    }
}
