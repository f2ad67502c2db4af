//! Syncs a node's journal and records in the background, so that a power cut costs at most a second
//! of writes. No write waits for that, and a node that has written nothing does not sync.
//!
//! Invariant: a synced record never follows entries that are not on disk.

use std::fs::File;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use quorate_base::ordered::OrdMap;
use quorate_base::task;
use quorate_cluster::Record;
use tokio::time::{Instant, sleep_until};

use super::Journal;
use crate::node::lifetime::life_watch::LifeWatch;
use crate::node::rendezvous::cluster_dir::{ClusterDir, sync_folder};
use crate::node::rendezvous::journal_files::{JournalName, JournalWriter, Synced};
use crate::node::rendezvous::journal_mark::Mark;

/// The least time between the starts of two syncs. The rest of the second is left to the disk.
const SYNC_INTERVAL: Duration = Duration::from_millis(750);

/// What one sync puts on disk, in this order.
struct Batch {
    files: Vec<Arc<File>>,
    records: Vec<(JournalName, Synced)>,
    /// The file of the mark, if that has changed to `marked`.
    mark: Option<Arc<File>>,
    marked: Mark,
}

/// What the syncs so far have put on disk, apart from entries.
#[derive(Debug, Default)]
pub(super) struct OnDisk {
    records: OrdMap<JournalName, Vec<Record>>,
    mark: Option<Mark>,
    /// Whether the last sync has failed, or its caller has not waited for it.
    is_unconfirmed: bool,
}

impl OnDisk {
    fn has_any(&self) -> bool {
        !self.records.is_empty()
    }

    /// Returns `true` unless the synced records of a journal are `records`, apart from their indexes.
    fn differs(&self, name: JournalName, records: &[Record]) -> bool {
        let without_index = |record: &Record| {
            let mut record = record.clone();
            record.position.index = 0;
            record
        };
        let is_same = |synced: &Vec<Record>| {
            synced.iter().map(without_index).eq(records.iter().map(without_index))
        };
        !self.records.get(&name).is_some_and(is_same)
    }

    fn confirm(&mut self, batch: Batch) {
        self.records.extend(batch.records.into_iter().map(|(name, it)| (name, it.records)));
        let newest = self.records.keys().map(|it| it.generation).max().unwrap_or_default();
        self.records.retain(|name, _| name.generation == 0 || name.generation + 1 >= newest);
        self.mark = batch.mark.map(|_| batch.marked).or(self.mark);
        self.is_unconfirmed = false;
    }
}

impl Batch {
    fn sync_entries(&self) -> io::Result<()> {
        self.files.iter().try_for_each(|file| file.sync_data())
    }

    fn sync_records(&self, dir: &ClusterDir) -> io::Result<()> {
        self.records.iter().try_for_each(|(name, synced)| dir.write_synced(*name, synced))?;
        self.mark.iter().try_for_each(|file| file.sync_data())?;
        if self.records.is_empty() && self.mark.is_none() {
            Ok(())
        } else {
            sync_folder(dir.path())
        }
    }
}

impl Journal {
    /// Syncs what is written until the node has ended, and adapts the journal to the free space.
    pub(super) async fn sync_regularly(self: Arc<Self>, life: LifeWatch) {
        let work = async {
            loop {
                self.written.notified().await;
                let started = Instant::now();
                if self.sync_files(None).await.is_ok() {
                    let free = self.dir.free_bytes();
                    self.inner.lock().fit_to(free);
                }
                sleep_until(started + SYNC_INTERVAL).await;
            }
        };
        tokio::select! {
            biased;
            () = life.has_ended() => {}
            () = work => {}
        }
    }

    /// Puts all that is written on disk, and also the journal of a state that is not installed yet.
    ///
    /// # Cancel safety
    /// This method is cancel safe: the next call repeats what was not confirmed.
    pub(super) async fn sync_files(&self, adopted: Option<&JournalWriter>) -> io::Result<()> {
        let _guard = self.sync_lock.lock().await;
        let Some(batch) = self.next_batch(adopted) else { return Ok(()) };
        let dir = self.dir.clone();
        let sync = move || {
            let entries = batch.sync_entries();
            let has_entries = entries.is_ok();
            (entries.and_then(|()| batch.sync_records(&dir)), has_entries, batch)
        };
        let (result, has_entries, batch) = task::spawn_blocking(sync).await?;
        let mut inner = self.inner.lock();
        if result.is_ok() {
            inner.synced.confirm(batch);
        } else {
            self.written.notify_one();
        }
        if !has_entries {
            inner.writers.iter_mut().for_each(|writer| writer.may_have_gap = true);
        }
        let failure = result.as_ref().err().map(|it| io::Error::new(it.kind(), it.to_string()));
        if failure.is_some() != inner.sync_failure.is_some() {
            self.changed.notify_one();
        }
        inner.sync_failure = failure;
        result
    }

    /// Collects what has changed since the last sync that succeeded.
    fn next_batch(&self, adopted: Option<&JournalWriter>) -> Option<Batch> {
        let mut inner = self.inner.lock();
        let is_unconfirmed = std::mem::replace(&mut inner.synced.is_unconfirmed, true);
        if !(std::mem::take(&mut inner.is_unsynced) || is_unconfirmed || adopted.is_some()) {
            inner.synced.is_unconfirmed = false;
            return None;
        }
        let writers = || inner.writers.iter().chain(adopted);
        let position = Vec::from_iter(inner.record.iter().chain(&inner.promises).cloned());
        // Without its boot id, no journal of this node could be told from a damaged one.
        let has_files =
            writers().next().is_some() || !position.is_empty() || inner.synced.has_any();
        let position = has_files.then_some((JournalName::records_only(self.node), position));
        let records = writers().map(|it| (it.name(), vec![it.record().clone()])).chain(position);
        let changed = records.filter(|(name, records)| inner.synced.differs(*name, records));
        let synced = |records| Synced { boot: self.boot.clone(), records };
        Some(Batch {
            files: writers().map(|it| Arc::clone(&it.file)).collect(),
            records: changed.map(|(name, records)| (name, synced(records))).collect(),
            mark: inner.mark.file().filter(|_| inner.synced.mark != Some(inner.mark.get())),
            marked: inner.mark.get(),
        })
    }
}
