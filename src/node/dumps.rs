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
    report: Mutex<Report>,
}

/// What `LASTSAVE` and `INFO` tell.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Report {
    /// Since when a file is being saved or sent.
    pub(crate) busy_since: Option<Instant>,
    /// When the last file was saved, or else when the node started.
    pub(crate) saved_at: Timestamp,
    /// The revision of the keyspace when that file began.
    pub(crate) revision: u64,
    pub(crate) saves: u64,
    /// How long the last attempt took.
    pub(crate) took: Option<Duration>,
    pub(crate) has_failed: bool,
}

/// The right to make a file, until it is dropped.
#[derive(Debug)]
pub(crate) struct Permit(Arc<Dumps>);

/// Where a node saves. Nodes without a data folder share the folder of the machine, so the name has their id.
pub(super) fn path_of(config: &Config, machine: Option<&Path>, id: NodeId) -> Option<PathBuf> {
    let path = match &config.node.data_dir {
        Some(folder) => folder.join("dump.rdb"),
        None => machine?.join(format!("dump-{id}.rdb")),
    };
    Some(std::path::absolute(&path).unwrap_or(path))
}

impl Dumps {
    pub(crate) fn new(path: Option<PathBuf>, clock: Clock) -> Arc<Self> {
        let report = Report {
            busy_since: None,
            saved_at: clock.now(),
            revision: 0,
            saves: 0,
            took: None,
            has_failed: false,
        };
        Arc::new(Self { path, clock, report: Mutex::new(report) })
    }

    pub(crate) fn report(&self) -> Report {
        *self.report.lock()
    }

    /// None while another file is being made.
    pub(crate) fn permit(self: Arc<Self>) -> Option<Permit> {
        if self.report.lock().begin() { Some(Permit(self)) } else { None }
    }
}

impl Report {
    fn begin(&mut self) -> bool {
        let is_free = self.busy_since.is_none();
        self.busy_since.get_or_insert_with(Instant::now);
        is_free
    }
}

impl Permit {
    /// Writes the pieces of a file that began at `revision`, and notes the outcome. Blocks.
    pub(crate) fn save(self, pieces: mpsc::Receiver<Bytes>, revision: u64) -> io::Result<()> {
        let path = self
            .0
            .path
            .as_deref()
            .ok_or_else(|| io::Error::other("this node has no folder; set node.data_dir"));
        let saved = path.and_then(|path| {
            let named = |error: io::Error| io::Error::other(format!("{}: {error}", path.display()));
            replace(path, pieces).map_err(named)
        });
        if let Err(error) = &saved {
            tracing::error!(%error, "the RDB file was not saved");
        }
        let mut report = self.0.report.lock();
        (report.took, report.has_failed) =
            (report.busy_since.map(|it| it.elapsed()), saved.is_err());
        if saved.is_ok() {
            (report.saved_at, report.revision) = (self.0.clock.now(), revision);
            report.saves = report.saves.saturating_add(1);
        }
        drop(report);
        saved
    }
}

impl Drop for Permit {
    fn drop(&mut self) {
        self.0.report.lock().busy_since = None;
    }
}

/// Writes a file that only this user can read. It gets its name when it is whole and on disk.
fn replace(path: &Path, mut pieces: mpsc::Receiver<Bytes>) -> io::Result<()> {
    let part = path.with_extension("rdb.part");
    let mut options = OpenOptions::new();
    // A crash may have left one. It is not opened: in a shared folder it could be a link.
    let _absent = fs::remove_file(&part);
    options.write(true).create_new(true);
    #[cfg(unix)]
    std::os::unix::fs::OpenOptionsExt::mode(&mut options, 0o600);
    let written = options.open(&part).and_then(|mut file| {
        loop {
            let piece = pieces.blocking_recv().ok_or(io::ErrorKind::UnexpectedEof)?;
            file.write_all(&piece)?;
            if FileWriter::is_end(&piece) && pieces.blocking_recv().is_none() {
                break;
            }
        }
        file.sync_all()?;
        fs::rename(&part, path)
    });
    if written.is_err() {
        // The next save tries again.
        let _left = fs::remove_file(&part);
    }
    written?;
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
        let (outbox, pieces) = mpsc::channel(1);
        let _writing = tokio::task::spawn_blocking(move || {
            // A receiver that has gone does not need the rest.
            let _all = snapshot.libraries_file().try_for_each(|piece| outbox.blocking_send(piece));
        });
        Ok(pieces)
    }
}
