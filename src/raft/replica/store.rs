//! Where a node keeps its log and snapshots: in memory, or also on disk.
//!
//! Opens the disk. The node's id is stored with the log, so a node with a wiped disk is a new node.
//! Invariant: the stored snapshot covers every purged entry.

use std::collections::BTreeMap;
use std::sync::Arc;

use quorate_base::codec;
use quorate_base::ids::{FormationId, NodeId};
use quorate_disk::log::{Disk, Error, Layout, LogWriter, SnapshotFile, aside};

use super::log::{self, LogStore};
use super::snapshots::Snapshots;

/// A node's id, log and snapshots, in memory or on disk.
#[derive(Debug)]
pub struct Store {
    pub node: NodeId,
    pub log: LogStore,
    pub snapshots: Snapshots,
}

impl Store {
    /// Keeps everything in memory; `node` must be a fresh id.
    #[must_use]
    pub fn in_memory(node: NodeId) -> Self {
        let log = LogStore::default();
        Self { node, log: log.clone(), snapshots: Snapshots::in_memory(log) }
    }

    /// Opens or creates a store on `disk`. A new store gets the node id `fresh`.
    ///
    /// Blocks while it reads the whole log.
    ///
    /// # Errors
    /// Fails if the stored data is unreadable, damaged or of an unknown version.
    pub fn open(disk: Arc<dyn Disk>, fresh: NodeId) -> Result<Self, Error> {
        let place = disk.place("");
        let damaged = |what| Error::Damaged { place: place.clone(), offset: 0, what };
        aside::finish(&*disk)?;
        let stored = SnapshotFile::newest(&*disk)?;
        let values = BTreeMap::from([(log::NODE, codec::encode(&fresh))]);
        let (writer, recovered) =
            LogWriter::open(Arc::clone(&disk), Layout::default(), log::encode, values)?;
        if let Some(place) = &recovered.torn {
            tracing::warn!(place, "dropped a write that the end of the last run had cut off");
        }
        let node = recovered.slots.get(&log::NODE).map_or(Ok(fresh), |bytes| {
            codec::decode(bytes).map_err(|_| damaged("a node id that this version does not know"))
        })?;
        let log = LogStore::on_disk(writer, &place, recovered)?;
        let (snapshots, formation) = Snapshots::open(disk, stored, log.clone())?;
        let newest = snapshots.newest();
        if newest.is_some() && !log.is_used() {
            let what = "there is a snapshot of what it held";
            return Err(Error::Missing { place: format!("{place}: the log"), what });
        }
        let snapshot_id = newest.and_then(|(meta, _)| meta.last_log_id);
        if log.purged().map(|id| id.index()) > snapshot_id.map(|id| id.index()) {
            let what = "the log was cut because it was there";
            return Err(Error::Missing { place: format!("{place}: a snapshot"), what });
        }
        // A rebase stores its snapshot before it resets the log. Recover from a crash in between.
        if let Some(snapshot_id) = snapshot_id.filter(|_| formation.follows(log.formation())) {
            tracing::warn!(%formation, "going on with a cluster that was being formed anew");
            log.finish_starting_over(snapshot_id, node, formation)?;
        }
        Ok(Self { node, log, snapshots })
    }

    /// Returns the id of the node that owns this store.
    #[must_use]
    pub const fn node(&self) -> NodeId {
        self.node
    }

    /// Persists and returns a generation number greater than that of every earlier start. `now` is
    /// the wall clock in milliseconds.
    ///
    /// # Errors
    /// Fails if the disk write fails.
    pub async fn begin(&self, now: u64) -> Result<u64, Error> {
        self.log.next_generation(now).await
    }

    /// Returns `true` if the store survives a restart of the process.
    #[must_use]
    pub const fn is_durable(&self) -> bool {
        self.snapshots.is_on_disk()
    }

    /// Returns the formation that the node was in when it stopped, if any. A formation is one
    /// incarnation of the cluster; each bootstrap or recovery starts a new one.
    #[must_use]
    pub fn formation(&self) -> Option<FormationId> {
        self.log.is_used().then(|| self.log.formation())
    }
}
