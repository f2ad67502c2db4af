//! Moves this node's snapshots to the disk, to the engine and to other nodes.
//!
//! Decides which snapshot the next start uses. `machine.rs` takes them. Invariant: a snapshot
//! replaces another one only if it covers more of the log.

use std::sync::{Arc, OnceLock};

use bytes::Bytes;
use parking_lot::Mutex;
use quorate_base::codec;
use quorate_base::ids::FormationId;
use quorate_base::task;
use quorate_data::keyspace::{Keyspace, Snapshot};
use quorate_disk::log::{Disk, Error, SnapshotFile, SnapshotWriter};

use super::log::LogStore;
use super::raft::SnapshotMeta;

#[derive(Clone, Debug)]
pub enum SnapshotData {
    /// Taken locally. Shares its data with the state.
    InMemory(Arc<Snapshot>),
    /// Not taken until a peer needs it. Without a disk, purging the log only needs its position.
    Deferred,
    Stored(SnapshotFile),
    /// Received from a peer and decoded.
    Received(Arc<Mutex<Option<ReceivedSnapshot>>>),
}

#[derive(Debug)]
pub struct ReceivedSnapshot {
    pub(crate) keyspace: Keyspace,
    /// The unfinished file, which already has all chunks.
    pub(crate) file: Option<PendingFile>,
}

#[derive(Debug)]
struct OnDisk {
    /// `None` once the snapshots are closed.
    disk: Mutex<Option<Arc<dyn Disk>>>,
    is_blocking: bool,
    failure: OnceLock<Error>,
    inner: Mutex<SnapshotFiles>,
}

#[derive(Debug)]
struct SnapshotFiles {
    next_number: u64,
    /// Snapshots with a lower number belong to a cluster that this node has left.
    min_number: u64,
    newest: Option<(SnapshotMeta, SnapshotFile)>,
}

/// The snapshots on the disk, if there is one. Cheap to clone.
#[derive(Clone, Debug)]
pub struct Snapshots {
    on_disk: Option<Arc<OnDisk>>,
    log: LogStore,
}

type Header = (SnapshotMeta, FormationId);

/// A snapshot file that is being written.
#[derive(Debug)]
pub(crate) struct PendingFile {
    store: Arc<OnDisk>,
    meta: SnapshotMeta,
    /// Whether the snapshot starts a new formation, and so replaces any earlier snapshot.
    starts_formation: bool,
    number: u64,
    writer: SnapshotWriter,
}

impl Snapshots {
    pub(crate) const fn in_memory(log: LogStore) -> Self {
        Self { on_disk: None, log }
    }

    /// Opens the snapshot store. Also returns the formation of the stored snapshot.
    pub(crate) fn open(
        disk: Arc<dyn Disk>,
        stored: Option<SnapshotFile>,
        log: LogStore,
    ) -> Result<(Self, FormationId), Error> {
        let next_number = stored.as_ref().map_or(1, |stored| stored.number().saturating_add(1));
        let mut formation = FormationId::NONE;
        let newest = stored.map(|stored| {
            let what = "a snapshot's head that this version does not know";
            let damaged = Error::Damaged { place: disk.place(""), offset: 0, what };
            let (meta, stored_formation): Header =
                codec::decode(&stored.head()).map_err(|_| damaged)?;
            formation = stored_formation;
            Ok((meta, stored))
        });
        let inner =
            Mutex::new(SnapshotFiles { next_number, min_number: 0, newest: newest.transpose()? });
        let is_blocking = disk.is_blocking();
        let disk = Mutex::new(Some(disk));
        let on_disk = Some(Arc::new(OnDisk { disk, is_blocking, failure: OnceLock::new(), inner }));
        Ok((Self { on_disk, log }, formation))
    }

    pub(crate) fn formation(&self) -> FormationId {
        self.log.formation()
    }

    pub(crate) const fn is_on_disk(&self) -> bool {
        self.on_disk.is_some()
    }

    /// Records the first disk error, and returns `error`.
    pub(crate) fn fail(&self, error: Error) -> Error {
        if let Some(on_disk) = &self.on_disk {
            on_disk.failure.get_or_init(|| error.clone());
        }
        error
    }

    pub(crate) fn failure(&self) -> Option<Error> {
        self.on_disk.as_ref()?.failure.get().cloned()
    }

    /// Returns the stored snapshot that a restart would load.
    pub fn newest(&self) -> Option<(SnapshotMeta, SnapshotFile)> {
        self.on_disk.as_ref()?.inner.lock().newest.clone()
    }

    /// Forgets the stored snapshot, and those that are being written.
    pub fn forget(&self) {
        if let Some(on_disk) = &self.on_disk {
            let mut inner = on_disk.inner.lock();
            (inner.min_number, inner.newest) = (inner.next_number, None);
        }
    }

    /// Lets go of the disk, once the engine has stopped. A snapshot that is still being written
    /// keeps it locked until then.
    pub fn close(&self) {
        self.forget();
        if let Some(on_disk) = &self.on_disk {
            on_disk.disk.lock().take();
        }
    }

    /// Creates a snapshot file. Returns `None` without a disk.
    pub(crate) fn begin(&self, meta: &SnapshotMeta) -> Result<Option<PendingFile>, Error> {
        self.begin_in(meta, self.formation())
    }

    fn begin_in(
        &self,
        meta: &SnapshotMeta,
        formation: FormationId,
    ) -> Result<Option<PendingFile>, Error> {
        let Some(store) = &self.on_disk else {
            return Ok(None);
        };
        let head: Header = (meta.clone(), formation);
        let disk = store.disk.lock().clone().ok_or(Error::Ended)?;
        let number = store.take_number();
        let writer = SnapshotWriter::create(disk, number, codec::encode(&head))?;
        let starts_formation = formation != self.formation();
        Ok(Some(PendingFile {
            store: Arc::clone(store),
            meta: meta.clone(),
            starts_formation,
            number,
            writer,
        }))
    }

    /// Stores a snapshot for `formation` without blocking the runtime. A no-op without a disk.
    pub async fn save(
        &self,
        meta: SnapshotMeta,
        formation: FormationId,
        snapshot: Arc<Snapshot>,
    ) -> Result<(), Error> {
        let Some(file) = self.begin_in(&meta, formation)? else {
            return Ok(());
        };
        file.finish_with(move |file| snapshot.chunks().try_for_each(|chunk| file.put(&chunk))).await
    }
}

impl OnDisk {
    fn take_number(&self) -> u64 {
        let mut inner = self.inner.lock();
        let number = inner.next_number;
        inner.next_number = number.saturating_add(1);
        number
    }
}

impl PendingFile {
    pub(crate) fn put(&mut self, chunk: &[u8]) -> Result<(), Error> {
        self.writer.put(chunk)
    }

    /// Runs `work`, then makes the snapshot durable. Uses a blocking thread if the disk blocks.
    pub(crate) async fn finish_with(
        mut self,
        work: impl FnOnce(&mut Self) -> Result<(), Error> + Send + 'static,
    ) -> Result<(), Error> {
        let is_blocking = self.store.is_blocking;
        let job = move || {
            work(&mut self)?;
            self.finish()
        };
        if !is_blocking {
            return job();
        }
        task::spawn_blocking(job).await.map_err(|_| Error::Ended)?
    }

    fn finish(self) -> Result<(), Error> {
        let number = self.store.take_number();
        let mut inner = self.store.inner.lock();
        let stored_id = inner.newest.as_ref().and_then(|(meta, _)| meta.last_log_id);
        let is_behind =
            inner.newest.is_some() && stored_id > self.meta.last_log_id && !self.starts_formation;
        // A newer snapshot finished first, or the node has left this snapshot's cluster.
        if is_behind || self.number < inner.min_number {
            return Ok(());
        }
        // Finish under the lock, so that no other snapshot is stored after the check above.
        inner.newest = Some((self.meta, self.writer.finish(number)?));
        Ok(())
    }
}

impl SnapshotData {
    /// Returns the chunks of a local snapshot. The iterator ends after an error.
    pub(crate) fn chunks(&self) -> Box<dyn Iterator<Item = Result<Bytes, Error>> + Send + '_> {
        match self {
            Self::InMemory(snapshot) => Box::new(snapshot.chunks().map(Ok)),
            Self::Stored(stored) => {
                // Skip the header, but not an error from reading it.
                Box::new(
                    stored.contents().enumerate().filter_map(|(number, piece)| {
                        (number > 0 || piece.is_err()).then_some(piece)
                    }),
                )
            }
            Self::Received(_) | Self::Deferred => Box::new(std::iter::empty()),
        }
    }
}
