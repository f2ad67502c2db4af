//! The RDB files that Redis clients ask a node for: where `SAVE` writes, and how the last one went.
//!
//! `adapters/resp/commands/saving.rs` has the commands. Invariants: a node makes one such file at a
//! time; the file at the path is whole, and no client chooses the path.

use std::fs::{self, OpenOptions};
use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use tokio::sync::mpsc;
use tokio::time::Instant;

use super::{Config, Error, Node};
use crate::ids::NodeId;
use crate::keyspace::Keyspace;
use crate::rdb::FileWriter;
use crate::time::{Clock, Timestamp};

/// What a node knows about its RDB files.
#[derive(Debug)]
pub(crate) struct Dumps {
    /// None if the node has no folder at all.
    pub(crate) path: Option<PathBuf>,
    clock: Clock,
    status: Mutex<SaveStatus>,
}

/// What `LASTSAVE` and `INFO` tell.
#[derive(Clone, Copy, Debug)]
pub(crate) struct SaveStatus {
    /// Since when a file is being saved or sent.
    pub(crate) busy_since: Option<Instant>,
    /// When the last file was saved, or else when the node started.
    pub(crate) saved_at: Timestamp,
    /// The revision of the keyspace when that file began.
    pub(crate) revision: u64,
    pub(crate) saves: u64,
    /// How long the last attempt took.
    pub(crate) last_duration: Option<Duration>,
    pub(crate) has_failed: bool,
}

/// The right to make a file, until it is dropped.
#[derive(Debug)]
pub(crate) struct Permit(Arc<Dumps>);

/// Where a node saves. Nodes without a data folder share the folder of the machine, so the name has their id.
pub(super) fn dump_path(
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

    /// None while another file is being made.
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
    /// Writes the pieces of a file that began at `revision`, and notes the outcome. Blocks.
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

/// Writes a file that only this user can read. It gets its name when it is whole and on disk.
fn write_atomically(path: &Path, mut chunks: mpsc::Receiver<Bytes>) -> io::Result<()> {
    let temp_path = path.with_extension("rdb.part");
    let mut options = OpenOptions::new();
    // A crash may have left one. It is not opened: in a shared folder it could be a link.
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
        // The next save tries again.
        let _ignored = fs::remove_file(&temp_path);
    }
    result?;
    match path.parent().filter(|_| cfg!(unix)) {
        Some(folder) => fs::File::open(folder)?.sync_all(),
        None => Ok(()),
    }
}

impl Node {
    pub(crate) fn dumps(&self) -> Arc<Dumps> {
        Arc::clone(&self.0.dumps)
    }

    /// As [`Node::backup_for_redis`], but with the libraries of functions alone.
    pub(crate) async fn libraries_for_redis(&self) -> Result<mpsc::Receiver<Bytes>, Error> {
        self.confirm(self.consensus().deadline()).await?;
        let snapshot = self.consensus().with_state(Keyspace::snapshot);
        let (sender, chunks) = mpsc::channel(1);
        let _task = tokio::task::spawn_blocking(move || {
            // A receiver that has gone does not need the rest.
            let _ignored =
                snapshot.libraries_file().try_for_each(|chunk| sender.blocking_send(chunk));
        });
        Ok(chunks)
    }
}
