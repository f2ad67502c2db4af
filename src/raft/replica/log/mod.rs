//! This node's Raft log and vote: in memory for all readers, and on disk if there is one.
//!
//! Implements openraft's log storage over [`MemoryLog`] and [`LogWriter`]. A node without a disk
//! takes a new id at every start, so it can never cast a forgotten vote twice. Invariants: entries
//! are readable when `append` returns, and acknowledged when they are durable; no entry is freed
//! under the lock or by the Raft task.
//!
//! The price of a new id at every start is that the leader must remove the old id from the Raft
//! group.

mod raft_storage;

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use bytes::{Bytes, BytesMut};
use openraft::EntryPayload;
use openraft::entry::RaftEntry;
use parking_lot::Mutex;
use quorate_base::codec;
use quorate_base::ids::{FormationId, NodeId};
use quorate_data::command::Level;
use quorate_disk::log::{Error, LogWriter, MemoryLog, Recovered, Write};
use tokio::sync::oneshot;

use super::background_drop::BackgroundDrop;
use super::raft::{LogEntry, LogId, Vote};
use super::settings::AdoptedSettings;
use super::test_hook::{self, Opened, Seen, TestHook, TestHookSlot};

/// Maximum number of entries removed per acquisition of the lock.
const REMOVE_BATCH_LEN: usize = 1024;
/// Removed entries up to this total size are dropped inline, as a thread would cost more.
const INLINE_DROP_BYTES_MAX: usize = 256 * 1024;

/// Slot numbers of the stored values. They are part of the disk format.
pub(crate) const NODE: u8 = 1;
const VOTE: u8 = 2;
const COMMITTED: u8 = 3;
const FORMATION: u8 = 4;
const GENERATION: u8 = 5;
/// The settings and the generation that wrote them.
const SETTINGS: u8 = 6;
/// The cluster's id across restarts (its lineage), while it is provisional: it began while a seed
/// was silent.
const PROVISIONAL: u8 = 7;
/// The feature level that a new cluster has yet to reach, and the generation that wrote it.
const FIRST_LEVEL: u8 = 8;

#[derive(Debug, Default)]
struct LogData {
    log: MemoryLog<LogEntry>,
    purged: Option<LogId>,
    vote: Option<Vote>,
    committed: Option<LogId>,
    formation: FormationId,
    provisional: Option<u64>,
    /// Index of the last membership entry that this process has appended.
    membership_index: u64,
    /// Identifies the latest process start.
    generation: Option<u64>,
    /// The shared settings that this node followed last.
    settings: Option<AdoptedSettings>,
    first_level: Option<Level>,
    /// Slots to write together with the next entries or vote.
    dirty_slots: BTreeMap<u8, Bytes>,
}

#[derive(Debug, Default)]
struct Inner {
    memory: Mutex<LogData>,
    /// Incremented by each vote and membership change.
    lease_version: AtomicU64,
    disk: Option<LogWriter<LogEntry>>,
    test_hook: TestHookSlot,
    background: BackgroundDrop,
}

/// The log and the vote. Cheap to clone; all clones are the same log.
#[derive(Clone, Debug, Default)]
pub struct LogStore(Arc<Inner>);

pub(crate) fn encode(entry: &LogEntry, buffer: &mut BytesMut) {
    codec::encode_into(entry, buffer);
}

impl LogStore {
    /// Restores the log from the data recovered from disk.
    ///
    /// # Errors
    /// Fails if the data is intact but this version cannot decode it.
    pub(crate) fn on_disk(
        disk: LogWriter<LogEntry>,
        place: &str,
        recovered: Recovered,
    ) -> Result<Self, Error> {
        let damaged = |what| move || Error::Damaged { place: place.to_owned(), offset: 0, what };
        let mut memory = LogData::default();
        for (index, bytes) in recovered.entries {
            let entry: Option<LogEntry> = codec::decode(&bytes).ok();
            let entry = entry.filter(|entry| entry.index() == index);
            let entry = entry.ok_or_else(damaged("an entry that this version does not know"))?;
            if let EntryPayload::Normal(proposal) = &entry.payload
                && proposal.0.raises_to() > Some(Level::NEWEST)
            {
                return Err(damaged("a feature level that only a later version supports")());
            }
            let size = size_in_memory(&entry);
            let pushed = memory.log.push(index, entry, size);
            pushed.map_err(|_| damaged("an entry out of its order")())?;
        }
        let bad_slot = || damaged("a value that this version does not know")();
        let slot = |slot: u8| recovered.slots.get(&slot);
        if let Some(bytes) = slot(VOTE) {
            memory.vote = Some(codec::decode(bytes).map_err(|_| bad_slot())?);
        }
        if let Some(bytes) = slot(COMMITTED) {
            memory.committed = Some(codec::decode(bytes).map_err(|_| bad_slot())?);
        }
        if let Some(bytes) = slot(FORMATION) {
            memory.formation = codec::decode(bytes).map_err(|_| bad_slot())?;
        }
        memory.provisional = slot(PROVISIONAL).and_then(|bytes| codec::decode(bytes).ok()?);
        if let Some(bytes) = slot(GENERATION) {
            memory.generation = Some(codec::decode(bytes).map_err(|_| bad_slot())?);
        }
        if let Some(bytes) = slot(SETTINGS) {
            let (generation, settings) = codec::decode(bytes).map_err(|_| bad_slot())?;
            // A mismatch means that 0.2.0, which preserves but ignores this slot, has run since.
            memory.settings = (memory.generation == generation).then_some(settings);
        }
        if let Some(Ok((generation, level))) = slot(FIRST_LEVEL).map(|it| codec::decode(it))
            && memory.generation == generation
        {
            memory.first_level = level;
        }
        if let Some((_, id)) = &recovered.purged {
            memory.purged = Some(codec::decode(id).map_err(|_| bad_slot())?);
        }
        Ok(Self(Arc::new(Inner {
            memory: Mutex::new(memory),
            disk: Some(disk),
            ..Inner::default()
        })))
    }

    /// Attaches a test hook, and reports the current log and stored snapshot to it.
    pub fn attach_test_hook(
        &self,
        test_hook: Arc<dyn TestHook>,
        node: NodeId,
        snapshot: Option<LogId>,
    ) {
        self.0.test_hook.attach(test_hook);
        let memory = self.0.memory.lock();
        let formation = memory.formation;
        let opened = Opened {
            node,
            vote: memory.vote.as_ref().map(test_hook::ballot),
            committed: memory.committed.map(test_hook::mark),
            snapshot: snapshot.map(test_hook::mark),
            purged: memory.purged.map(test_hook::mark),
            entries: memory.log.range(.., usize::MAX).iter().map(test_hook::logged).collect(),
        };
        drop(memory);
        self.0.test_hook.report(|| Seen::Opened(Box::new(opened)));
        self.0.test_hook.report(|| Seen::Formation(formation));
    }

    pub fn test_hook(&self) -> TestHookSlot {
        self.0.test_hook.clone()
    }

    /// Returns the index to purge up to so that about `bytes` remain.
    pub(crate) fn index_before_last(&self, bytes: usize) -> Option<u64> {
        self.0.memory.lock().log.index_before_last(bytes)
    }

    /// Reads `from..=to`, limited to about `bytes_max` but at least one entry. Returns `None` if
    /// `from` is not in the log.
    pub fn read(&self, from: u64, to: u64, bytes_max: usize) -> Option<LogSlice> {
        let inner = self.0.memory.lock();
        let at =
            |index: u64| inner.log.range(index..=index, usize::MAX).first().map(RaftEntry::log_id);
        let prev = match from.checked_sub(1) {
            Some(index) => {
                let purged = inner.purged.filter(|id| id.index() == index);
                Some(at(index).or(purged)?)
            }
            None => None,
        };
        let entries = inner.log.range(from..=to, bytes_max);
        let has_first = entries.first().is_some_and(|first| first.index() == from);
        has_first.then_some(LogSlice { prev, entries })
    }

    pub fn id_at(&self, index: u64) -> Option<LogId> {
        self.0.memory.lock().log.range(index..=index, usize::MAX).first().map(RaftEntry::log_id)
    }

    pub fn purged(&self) -> Option<LogId> {
        self.0.memory.lock().purged
    }

    /// Forgets everything but the node's identity. The files of a data folder are set aside.
    pub async fn clear(&self) -> Result<(), Error> {
        self.invalidate_lease();
        self.write_through(Vec::new()).await?;
        let generation = self.0.memory.lock().generation;
        *self.0.memory.lock() = LogData { generation, ..LogData::default() };
        self.0.test_hook.report(|| Seen::Cleared);
        let Some(disk) = &self.0.disk else { return Ok(()) };
        let (done, durable) = oneshot::channel();
        let done = Box::new(move |written| _ = done.send(written));
        disk.submit_with(Some(&[NODE, GENERATION]), Vec::new(), done).await;
        durable.await.map_err(|_| Error::Ended)?
    }

    pub(super) fn provisional(&self) -> Option<u64> {
        self.0.memory.lock().provisional
    }

    /// Sets the provisional lineage. It becomes durable with the next entry or vote.
    pub(super) fn set_provisional(&self, lineage: Option<u64>) {
        let mut memory = self.0.memory.lock();
        if std::mem::replace(&mut memory.provisional, lineage) != lineage {
            memory.dirty_slots.insert(PROVISIONAL, codec::encode(&lineage));
        }
    }

    /// Closes the log's files, once the engine has stopped.
    pub fn close(&self) {
        self.0.disk.iter().for_each(LogWriter::close);
    }

    pub fn is_durable(&self) -> bool {
        self.0.disk.is_some()
    }

    /// Returns the number of entries and their size in bytes.
    pub fn size(&self) -> (usize, usize) {
        let memory = self.0.memory.lock();
        (memory.log.len(), memory.log.bytes())
    }

    /// Returns the index of the last entry, even if purged, or 0 if there is none.
    pub fn last_index(&self) -> u64 {
        self.last_id().map_or(0, |id| id.index())
    }

    /// Returns the id of the last entry, even if purged.
    pub fn last_id(&self) -> Option<LogId> {
        let memory = self.0.memory.lock();
        memory.log.last().map(RaftEntry::log_id).or(memory.purged)
    }

    /// Returns the index of the last membership entry appended, even if since truncated.
    pub(crate) fn membership_index(&self) -> u64 {
        self.0.memory.lock().membership_index
    }

    /// Returns the commit index. The engine records it before it applies the entries up to it.
    pub(crate) fn committed_index(&self) -> u64 {
        self.0.memory.lock().committed.map_or(0, |id| id.index())
    }

    pub fn is_used(&self) -> bool {
        let memory = self.0.memory.lock();
        !memory.log.is_empty() || memory.purged.is_some() || memory.vote.is_some()
    }

    pub(crate) fn failure(&self) -> Option<Error> {
        self.0.disk.as_ref().and_then(LogWriter::failure)
    }

    pub(crate) fn formation(&self) -> FormationId {
        self.0.memory.lock().formation
    }

    /// Returns a counter that invalidates leases. It changes with each vote and membership change,
    /// before any other node can learn of the change.
    pub(crate) fn lease_version(&self) -> u64 {
        self.0.lease_version.load(Ordering::SeqCst)
    }

    fn invalidate_lease(&self) {
        self.0.lease_version.fetch_add(1, Ordering::SeqCst);
    }

    /// Returns the last saved vote. This node has granted no later one.
    pub fn vote(&self) -> Option<Vote> {
        self.0.memory.lock().vote
    }

    /// Sets the formation. It becomes durable with the next entry or vote.
    pub fn set_formation(&self, formation: FormationId) {
        let mut memory = self.0.memory.lock();
        memory.formation = formation;
        memory.dirty_slots.insert(FORMATION, codec::encode(&formation));
        drop(memory);
        self.0.test_hook.report(|| Seen::Formation(formation));
    }

    /// Returns the stored shared settings, unless an older release has used the disk since.
    pub fn settings(&self) -> Option<AdoptedSettings> {
        self.0.memory.lock().settings
    }

    /// Sets the shared settings. They become durable with the next entry or vote.
    pub(crate) fn set_settings(&self, settings: AdoptedSettings) {
        let mut memory = self.0.memory.lock();
        memory.settings = Some(settings);
        let value = codec::encode(&(memory.generation, settings));
        memory.dirty_slots.insert(SETTINGS, value);
    }

    /// Returns the feature level that a new cluster has yet to reach, unless an older release has
    /// used the disk since.
    pub(crate) fn first_level(&self) -> Option<Level> {
        self.0.memory.lock().first_level
    }

    /// Sets `Self::first_level`. It becomes durable with the next entry or vote.
    pub fn set_first_level(&self, level: Option<Level>) {
        let mut memory = self.0.memory.lock();
        if level.is_some() || memory.first_level.is_some() {
            memory.first_level = level;
            let value = codec::encode(&(memory.generation, level));
            memory.dirty_slots.insert(FIRST_LEVEL, value);
        }
    }

    /// Flushes the log, because a new engine assumes that all entries are durable. Resets the
    /// commit index to `applied`; the leader reports the rest.
    pub async fn prepare_restart(&self, applied: Option<LogId>) -> Result<(), Error> {
        self.invalidate_lease();
        self.0.memory.lock().committed = applied;
        self.write_through(Vec::new()).await
    }

    /// Atomically resets the log to be empty after `upto`, with a new vote and formation. A
    /// snapshot of the removed entries must already be stored.
    pub async fn start_over(
        &self,
        upto: LogId,
        vote: Vote,
        formation: FormationId,
    ) -> Result<(), Error> {
        let writes = self.stage_reset(upto, vote, formation);
        self.remove_entries(|log| log.purge_to(u64::MAX, REMOVE_BATCH_LEN));
        self.0
            .test_hook
            .report(|| Seen::StartedOver(test_hook::mark(upto), test_hook::ballot(&vote)));
        self.write_through(writes).await
    }

    /// Completes a [`LogStore::start_over`] that a crash interrupted. Blocks on the disk.
    pub(crate) fn finish_starting_over(
        &self,
        upto: LogId,
        node: NodeId,
        formation: FormationId,
    ) -> Result<(), Error> {
        let term = self.0.memory.lock().vote.map_or(0, |vote| vote.leader_id.term);
        let vote = Vote::new(term.saturating_add(1), node);
        let more = self.stage_reset(upto, vote, formation);
        self.0.memory.lock().log = MemoryLog::default();
        let mut writes = self.take_dirty_slots();
        writes.extend(more);
        self.0.disk.as_ref().map_or(Ok(()), |disk| disk.write(writes))
    }

    /// Resets the metadata in memory, and returns the writes to submit as one batch.
    fn stage_reset(&self, upto: LogId, vote: Vote, formation: FormationId) -> Vec<Write<LogEntry>> {
        self.invalidate_lease();
        self.set_formation(formation);
        let mut memory = self.0.memory.lock();
        (memory.purged, memory.vote, memory.committed) = (Some(upto), Some(vote), Some(upto));
        memory.dirty_slots.insert(COMMITTED, codec::encode(&upto));
        // Purging alone would keep the entries after `upto`.
        let all = Write::Truncate { from: 0 };
        let purge = Write::Purge { index: upto.index(), id: codec::encode(&upto) };
        vec![all, purge, Write::Set { slot: VOTE, value: codec::encode(&vote) }]
    }

    /// Removes entries in batches, unlocking in between. Drops large amounts in the background.
    fn remove_entries(&self, mut take: impl FnMut(&mut MemoryLog<LogEntry>) -> Vec<LogEntry>) {
        let mut all = Vec::new();
        let mut bytes = 0;
        loop {
            let mut memory = self.0.memory.lock();
            let before = memory.log.bytes();
            let batch = take(&mut memory.log);
            bytes += before.saturating_sub(memory.log.bytes());
            drop(memory);
            if batch.is_empty() {
                break;
            }
            all.push(batch);
        }
        if bytes > INLINE_DROP_BYTES_MAX {
            self.0.background.put(all);
        }
    }

    /// Makes entries readable.
    fn push(&self, entries: Vec<(u64, usize, LogEntry)>) -> Result<(), io::Error> {
        let mut memory = self.0.memory.lock();
        let mut entries = entries.into_iter();
        entries.try_for_each(|(index, bytes, entry)| {
            memory.log.push(index, entry, bytes).map_err(io::Error::other)
        })
    }

    /// Takes the changed slots, which must precede the next write.
    fn take_dirty_slots(&self) -> Vec<Write<LogEntry>> {
        let unwritten = std::mem::take(&mut self.0.memory.lock().dirty_slots);
        unwritten.into_iter().map(|(slot, value)| Write::Set { slot, value }).collect()
    }

    /// Writes the changed slots and `more`, and waits until they are durable.
    async fn write_through(&self, more: Vec<Write<LogEntry>>) -> Result<(), Error> {
        let Some(disk) = &self.0.disk else {
            return Ok(());
        };
        let mut writes = self.take_dirty_slots();
        writes.extend(more);
        let (done, durable) = oneshot::channel();
        // The send fails only if the caller was cancelled.
        disk.submit(writes, Box::new(move |written| _ = done.send(written))).await;
        durable.await.map_err(|_| Error::Ended)?
    }

    /// Persists and returns the generation of this start: `now`, or the previous generation plus
    /// one if that is greater.
    pub(crate) async fn next_generation(&self, now: u64) -> Result<u64, Error> {
        let generation = {
            let last = &mut self.0.memory.lock().generation;
            *last.insert(last.map_or(now, |last| now.max(last.saturating_add(1))))
        };
        // These two slots are valid only with the current generation, so rewrite them.
        self.set_first_level(self.first_level());
        if let Some(settings) = self.settings() {
            self.set_settings(settings);
        }
        let value = codec::encode(&generation);
        self.write_through(vec![Write::Set { slot: GENERATION, value }]).await?;
        Ok(generation)
    }

    /// Writes without waiting. The next write reports a failure.
    async fn write_behind(&self, write: Write<LogEntry>) -> Result<(), io::Error> {
        if let Some(disk) = &self.0.disk {
            if let Some(failure) = disk.failure() {
                return Err(failure.into());
            }
            disk.submit(vec![write], Box::new(|_| ())).await;
        }
        Ok(())
    }
}

#[derive(Debug)]
pub struct LogSlice {
    /// The id of the preceding entry, or `None` at the start of the log.
    pub(crate) prev: Option<LogId>,
    pub entries: Vec<LogEntry>,
}

fn size_in_memory(entry: &LogEntry) -> usize {
    const ENVELOPE: usize = 64;
    match &entry.payload {
        EntryPayload::Normal(proposal) => codec::size_in_memory(proposal).saturating_add(ENVELOPE),
        EntryPayload::Blank | EntryPayload::Membership(_) => ENVELOPE,
    }
}
