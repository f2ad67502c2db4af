//! Writes the RDB file that a Redis client asks for with `SAVE` or `BGSAVE`, and remembers the
//! outcome for `LASTSAVE` and `INFO`.
//!
//! Invariants: a node produces one file at a time, the file at the path is always complete, and
//! clients cannot choose the path.

use std::fs::{self, OpenOptions};
use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use quorate_base::ids::NodeId;
use quorate_base::time::{Clock, Timestamp};
use quorate_data::rdb::FileWriter;
use quorate_disk::locks;
use tokio::sync::mpsc;
use tokio::time::Instant;

use crate::node::Config;

#[derive(Debug)]
pub(crate) struct Dumps {
    /// `None` if the node has no folder to write to.
    pub(crate) path: Option<PathBuf>,
    clock: Clock,
    status: Mutex<SaveStatus>,
}

/// The values reported by `LASTSAVE` and `INFO`.
#[derive(Clone, Copy, Debug)]
pub(crate) struct SaveStatus {
    /// The start of the save or transfer in progress.
    pub(crate) busy_since: Option<Instant>,
    /// When the last file was saved, or else when the node started.
    pub(crate) saved_at: Timestamp,
    /// The keyspace revision at the start of the last successful save.
    pub(crate) revision: u64,
    pub(crate) saves: u64,
    pub(crate) last_duration: Option<Duration>,
    pub(crate) has_failed: bool,
}

/// Exclusive permission to produce an RDB file, released on drop.
#[derive(Debug)]
pub(crate) struct Permit(Arc<Dumps>);

/// Returns the path for `SAVE`. In the machine's shared folder, the name includes the node id.
pub(in crate::node) fn dump_path(
    config: &Config,
    shared_folder: Option<&Path>,
    id: NodeId,
) -> Option<PathBuf> {
    let path = match &config.node.data_dir {
        Some(folder) => folder.join("dump.rdb"),
        None => shared_folder?.join(format!("dump-{id}.rdb")),
    };
    Some(std::path::absolute(&path).unwrap_or(path))
}

impl Dumps {
    pub(crate) fn new(path: Option<PathBuf>, clock: Clock) -> Arc<Self> {
        let status = SaveStatus {
            busy_since: None,
            saved_at: clock.now(),
            revision: 0,
            saves: 0,
            last_duration: None,
            has_failed: false,
        };
        Arc::new(Self { path, clock, status: Mutex::new(status) })
    }

    pub(crate) fn status(&self) -> SaveStatus {
        *self.status.lock()
    }

    /// Returns `None` while another file is being produced.
    pub(crate) fn permit(self: Arc<Self>) -> Option<Permit> {
        if self.status.lock().try_begin() { Some(Permit(self)) } else { None }
    }
}

impl SaveStatus {
    fn try_begin(&mut self) -> bool {
        let is_free = self.busy_since.is_none();
        self.busy_since.get_or_insert_with(Instant::now);
        is_free
    }
}

impl Permit {
    /// Writes a dump started at `revision` and records the outcome. Blocks the thread.
    pub(crate) fn save(self, chunks: mpsc::Receiver<Bytes>, revision: u64) -> io::Result<()> {
        let path = self
            .0
            .path
            .as_deref()
            .ok_or_else(|| io::Error::other("this node has no folder; set node.data_dir"));
        let result = path.and_then(|path| {
            let with_path =
                |error: io::Error| io::Error::other(format!("{}: {error}", path.display()));
            write_atomically(path, chunks).map_err(with_path)
        });
        if let Err(error) = &result {
            tracing::error!(%error, "the RDB file was not saved");
        }
        let mut status = self.0.status.lock();
        (status.last_duration, status.has_failed) =
            (status.busy_since.map(|it| it.elapsed()), result.is_err());
        if result.is_ok() {
            (status.saved_at, status.revision) = (self.0.clock.now(), revision);
            status.saves = status.saves.saturating_add(1);
        }
        drop(status);
        result
    }
}

impl Drop for Permit {
    fn drop(&mut self) {
        self.0.status.lock().busy_since = None;
    }
}

/// Tells this program's RDB files from those of a Redis, which begin with an auxiliary field.
fn is_own_dump(start: &[u8]) -> bool {
    const AUXILIARY_FIELD: u8 = 250;
    let rest = start.strip_prefix(FileWriter::begin().as_slice());
    rest.is_some_and(|rest| rest.first() != Some(&AUXILIARY_FIELD))
}

/// Writes an owner-only file, and renames it into place once it is complete and synced.
fn write_atomically(path: &Path, mut chunks: mpsc::Receiver<Bytes>) -> io::Result<()> {
    let temp_path = path.with_extension("rdb.part");
    locks::check_replaceable(path, &is_own_dump)?;
    locks::check_replaceable(&temp_path, &is_own_dump)?;
    let mut options = OpenOptions::new();
    // Remove a crash's leftover instead of opening it: in a shared folder it could be a symlink.
    let _absent = fs::remove_file(&temp_path);
    options.write(true).create_new(true);
    #[cfg(unix)]
    std::os::unix::fs::OpenOptionsExt::mode(&mut options, 0o600);
    let result = options.open(&temp_path).and_then(|mut file| {
        loop {
            let chunk = chunks.blocking_recv().ok_or(io::ErrorKind::UnexpectedEof)?;
            file.write_all(&chunk)?;
            if FileWriter::is_end(&chunk) && chunks.blocking_recv().is_none() {
                break;
            }
        }
        file.sync_all()?;
        fs::rename(&temp_path, path)
    });
    if result.is_err() {
        // Best effort: the next save removes it too.
        let _ignored = fs::remove_file(&temp_path);
    }
    result?;
    // Sync the folder to make the rename durable.
    match path.parent().filter(|_| cfg!(unix)) {
        Some(folder) => fs::File::open(folder)?.sync_all(),
        None => Ok(()),
    }
}
