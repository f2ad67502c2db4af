//! Lets a cluster that keeps its data in memory survive the end of all its processes. A node
//! appends each write to a *journal* in the machine's shared folder: a base snapshot plus the later
//! log entries.
//!
//! An entry survives a crash at once, and a power cut within a second (`sync.rs`). Invariants: a
//! copy is removed only when a newer journal is complete and on disk, here or on most voters; before
//! a caller hears of an entry, a journal has it, or the node's mark (`journal_mark.rs`) says that
//! none has.
//!
//! Voters keep a journal even if they could save the state at shutdown, because a process manager
//! may kill them without warning. The price is an unsynced write for each entry, which a stalled
//! file system delays. A new voter's journal counts once its base is written, and living nodes
//! remove the journals of dead ones (`cleanup.rs`).
//!
//! # Who reads the journals of dead processes
//!
//! A recovery compares a journal like any other copy of the state.
//!
//! | reader | when |
//! |---|---|
//! | the first process of a cluster of one machine | always |
//! | a node of a fleet | it has no leader, or the journal is of another history |
//! | a survivor, before it restarts the cluster | the dead were a majority, or one of them had taken over from the other of two voters, or an operator runs `quorate recover` |
//!
//! # Disk space
//!
//! A journal grows to twice the size of its base, or to the base plus 16 MiB if that is more, and is
//! then *rotated*: the node begins a new journal with a fresh base. Where space is short, it is
//! rotated earlier. A rotation needs space for one more copy of the state. If somebody removes the
//! journal of a running process, a new one is begun within seconds.
//!
//! A process that cannot write its journal, as on a full disk, reports that and keeps serving. It
//! buffers up to 64 MiB of entries in memory, and appends them as soon as there is space. If the
//! buffer overflows, it begins a new journal once there is space for a whole base. If all processes
//! are killed before then, the next one starts from the incomplete journal. It sees the mark, and
//! reports that writes may have been lost.

mod cleanup;
mod sync;

use std::io;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use parking_lot::Mutex;
use quorate_base::ids::NodeId;
use quorate_base::time::timeouts;
use quorate_cluster::{Backup, History, Kind, Position, Record, Recorder};
use quorate_data::command::Entry;
use quorate_data::command::settings::Setting;
use quorate_data::keyspace::{Keyspace, Limits};
use tokio::sync::{Notify, watch};
use tokio::time::{Instant, MissedTickBehavior, interval_at, timeout};

use self::sync::OnDisk;
use super::cluster_dir::{ClusterDir, touch};
use super::copies::StoredCopies;
use super::journal_files::{JournalName, JournalWriter, RECORDS_SUFFIX};
use super::journal_mark::{Mark, MarkFile};
use crate::node::Node;

/// Given the space, a journal is rotated once its entries exceed this size and that of its base.
const ROTATE_BYTES: u64 = 16 * 1024 * 1024;
/// However short the space is, a journal is not rotated below this size.
const ROTATE_BYTES_MIN: u64 = 64 * 1024;
/// The entries of one journal take at most this fraction of the free space, because up to five
/// voters and other programs share it.
const SPACE_DIVISOR: u64 = 8;
/// How often a process touches its journal and removes those of dead processes.
const CLEANUP_INTERVAL: Duration = timeouts::UPKEEP_INTERVAL.saturating_mul(5);
/// After a failed rotation, the pause is this many times as long as the attempt was. Otherwise a
/// state that does not fit would keep the disk busy and full.
const PAUSE_FACTOR: u32 = 100;
const PAUSE_MAX: Duration = Duration::from_secs(300);
/// The least time for which a journal is kept after the set of holders changes. After that, it
/// stays until the voters confirm that they have theirs.
const HAND_OVER_GRACE: Duration = timeouts::TRANSFER_TIMEOUT;

#[derive(Debug)]
pub(super) struct Journal {
    dir: ClusterDir,
    copies: StoredCopies,
    node: NodeId,
    /// Whether the node has a data folder. It then writes no journal, but reads those of others.
    is_durable: bool,
    history: watch::Receiver<History>,
    inner: Mutex<Inner>,
    /// Held by the task that writes a base or removes journals.
    io_lock: tokio::sync::Mutex<()>,
    /// Wakes the task that rotates the journal.
    changed: Notify,
    /// Held during a sync, so that a caller who finds nothing to sync has waited for it.
    sync_lock: tokio::sync::Mutex<()>,
    /// Wakes the task that syncs the files.
    written: Notify,
    /// The id of this machine's boot.
    boot: Option<String>,
    /// The copies already passed to the node for merging.
    offered: tokio::sync::Mutex<Vec<Record>>,
}

#[derive(Debug, Default)]
struct Inner {
    /// Oldest first. There are two during a rotation.
    writers: Vec<JournalWriter>,
    /// The journal of an adopted copy, until that copy is installed.
    adopted: Option<JournalWriter>,
    /// The journal of the copy that this node gave up when it became light. Until a cleanup removes
    /// it, it may be all that is left if the replicas vanish.
    given_up: Option<JournalName>,
    /// The number of journals started so far.
    generation: u64,
    /// Describes the applied state.
    record: Option<Record>,
    /// When `record` last changed, apart from its index.
    changed_at: Option<Instant>,
    promises: Vec<Record>,
    applied: u64,
    base_bytes: u64,
    /// The size of the entries at which the journal is rotated.
    bytes_max: u64,
    /// Whether a file has changed since the last sync began.
    is_unsynced: bool,
    synced: OnDisk,
    /// Why the last sync failed, if it did.
    sync_failure: Option<io::Error>,
    /// Whether `record` or `promises` have changed since they were written.
    is_position_due: bool,
    mark: MarkFile,
    /// Whether the journal was closed, which makes the mark final.
    is_closed: bool,
    /// Why the last flush failed, if it did.
    failure: Option<io::Error>,
    pause: Option<Pause>,
}

/// The pause after a failed rotation. It ends early when room for the state appears.
#[derive(Debug)]
struct Pause {
    error: io::Error,
    until: Instant,
    had_room: bool,
}

impl Inner {
    fn is_full(&self) -> bool {
        self.writers
            .last()
            .is_some_and(|writer| writer.may_have_gap || writer.bytes() > self.bytes_max)
    }

    fn is_complete(&self) -> bool {
        !self.is_position_due && self.writers.iter().any(JournalWriter::is_complete)
    }

    fn error(&self) -> Option<&io::Error> {
        let failure = self.failure.as_ref().or(self.sync_failure.as_ref());
        failure.or(self.pause.as_ref().map(|pause| &pause.error))
    }

    /// Sets the size at which the journal is rotated, given the `free` bytes of its disk.
    fn fit_to(&mut self, free: Option<u64>) {
        let base = self.base_bytes;
        let written = self.writers.last().map_or(0, JournalWriter::bytes);
        let room = free.map_or(u64::MAX, |it| it.saturating_add(written).saturating_sub(base));
        let share = (room.max(base) / SPACE_DIVISOR).max(ROTATE_BYTES_MIN);
        self.bytes_max = base.max(ROTATE_BYTES).min(share);
    }
}

impl Recorder for Journal {
    fn record_entry(&self, index: u64, entry: &Entry) {
        let mut inner = self.inner.lock();
        inner.applied = index;
        inner.writers.iter_mut().for_each(|writer| writer.push_entry(index, entry));
        self.flush(&mut inner);
        if inner.is_full() && inner.pause.is_none() {
            self.changed.notify_one();
        }
    }

    fn record_snapshot(&self, index: u64) {
        let mut inner = self.inner.lock();
        (inner.applied, inner.record) = (index, None);
        let last = inner.writers.iter().rfind(|it| it.has_base).map(JournalWriter::name);
        inner.given_up = last.or(inner.given_up).filter(|_| index == 0);
        inner.writers = inner.adopted.take().into_iter().collect();
    }

    fn record_position(&self, position: Position) {
        let kind = if self.is_durable { Kind::Durable } else { Kind::Trace };
        let record = Record::new(self.node, kind, self.history.borrow().clone(), position);
        let mut inner = self.inner.lock();
        if let Some(last) = &mut inner.record {
            last.position.index = record.position.index;
        }
        if inner.record.as_ref() != Some(&record) {
            inner.writers.iter_mut().for_each(|writer| writer.push_record(&record));
            (inner.record, inner.changed_at) = (Some(record), Some(Instant::now()));
            inner.is_position_due = true;
            self.flush(&mut inner);
        }
        self.changed.notify_one();
    }

    fn record_promises(&self, promises: &[Record]) {
        let mut inner = self.inner.lock();
        promises.clone_into(&mut inner.promises);
        inner.is_position_due = true;
        self.flush(&mut inner);
    }

    fn sync(&self) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            // The failure also becomes one of the node's problems.
            if self.sync_files(None).await.is_err() || self.inner.lock().is_position_due {
                let earlier = self.copies.nodes().into_iter().filter(|it| *it != self.node);
                earlier.for_each(|node| self.dir.reopen_mark(node));
            }
        })
    }

    fn close_files(&self) {
        *self.inner.lock() = Inner { is_closed: true, ..Inner::default() };
    }

    fn is_behind(&self) -> bool {
        !self.is_durable && !self.inner.lock().is_complete()
    }

    fn records(&self) -> Vec<Record> {
        let mut records = self.copies.records();
        records.retain(|it| it.node != self.node);
        let given_up = self.inner.lock().given_up;
        let branch = self.history.borrow().formation.branch();
        let own = given_up.and_then(|name| self.copies.closed_copy(name));
        records.extend(own.filter(|it| it.formation().branch() == branch));
        records
    }

    fn scan(&self) -> BoxFuture<'_, Vec<Record>> {
        Box::pin(async move { self.copies.with_exact_indexes(self.records()).await })
    }

    fn load<'a>(
        &'a self,
        copy: &'a Record,
        limits: Limits,
    ) -> BoxFuture<'a, Result<Keyspace, String>> {
        Box::pin(async move {
            let loaded = self.copies.load(copy, limits).await;
            loaded.map(|state| state.into_parts().1).map_err(|error| error.to_string())
        })
    }

    fn adopt<'a>(&'a self, copy: &'a Record, keyspace: Keyspace) -> BoxFuture<'a, ()> {
        Box::pin(async move {
            let _guard = self.io_lock.lock().await;
            let state = Backup::new(copy.position.index, keyspace);
            let write = async {
                let mut writer = self.create_writer(&mut self.inner.lock(), copy)?;
                let others = self.sync_files(Some(&writer));
                let size = self.dir.write_base(writer.name(), state.to_chunks(), others).await?;
                writer.has_base = true;
                let mut inner = self.inner.lock();
                (inner.base_bytes, inner.adopted) = (size, Some(writer));
                inner.fit_to(self.dir.free_bytes());
                io::Result::Ok(())
            };
            if !self.is_durable
                && let Err(error) = write.await
            {
                // The write is retried once the state is installed.
                tracing::warn!(%error, "cannot write the journal of the state that this node continues with");
            }
        })
    }
}

impl Journal {
    /// Creates the journal of `node`. Only its position is written until [`Journal::update`] runs.
    pub(super) fn new(copies: StoredCopies, node: &Node) -> Arc<Self> {
        let journal = Arc::new(Self {
            dir: copies.dir.clone(),
            boot: copies.locks.boot_id(),
            copies,
            node: node.id(),
            is_durable: node.consensus().is_durable(),
            history: node.consensus().watch_history(),
            inner: Mutex::default(),
            io_lock: tokio::sync::Mutex::default(),
            changed: Notify::new(),
            sync_lock: tokio::sync::Mutex::default(),
            written: Notify::new(),
            offered: tokio::sync::Mutex::default(),
        });
        node.consensus().set_recorder(&(Arc::clone(&journal) as Arc<dyn Recorder>));
        node.spawn("journal sync", Arc::clone(&journal).sync_regularly(node.life().clone()));
        journal
    }

    /// Maintains the journal until the node leaves. Entries are still written after that.
    pub(super) fn spawn(self: Arc<Self>, node: Node) {
        node.clone().spawn("journal", async move {
            tokio::select! {
                biased;
                () = node.ends() => {}
                never = self.update_loop(&node) => match never {},
                never = self.cleanup_loop(&node) => match never {},
            }
        });
    }

    async fn update_loop(&self, node: &Node) -> ! {
        loop {
            self.update(node).await;
            if self.inner.lock().error().is_some() {
                let _is_due =
                    timeout(timeouts::IDLE_INTERVAL, self.changed.notified()).await.is_err();
            } else {
                self.changed.notified().await;
            }
        }
    }

    async fn cleanup_loop(&self, node: &Node) -> ! {
        let mut ticks = interval_at(Instant::now() + CLEANUP_INTERVAL, CLEANUP_INTERVAL);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            self.clean_up(node).await;
            ticks.tick().await;
            self.refresh().await;
        }
    }

    /// Repeats failed writes, begins a journal if one is due, and reports what still fails.
    pub(super) async fn update(&self, node: &Node) {
        let _guard = self.io_lock.lock().await;
        self.flush(&mut self.inner.lock());
        if self.is_rotation_due(node) {
            let started = Instant::now();
            let result = self.rotate(node).await;
            let length =
                (started.elapsed() * PAUSE_FACTOR).clamp(timeouts::IDLE_INTERVAL, PAUSE_MAX);
            if result.is_err() {
                self.abandon_rotation().await;
            }
            let pause = result.err().map(|error| Pause {
                error,
                until: Instant::now() + length,
                had_room: self.has_room(node),
            });
            self.inner.lock().pause = pause;
        }
        let folder = self.dir.path().display();
        let problem = self.inner.lock().error().map(|error| {
            format!("cannot write the journal in {folder}: {error}. If all processes end, the state may be lost")
        });
        if problem != node.unsaved() {
            match &problem {
                Some(text) => tracing::warn!("{text}"),
                None => tracing::info!("the journal can be written again"),
            }
            node.fleet().set_unsaved(problem);
        }
    }

    fn is_rotation_due(&self, node: &Node) -> bool {
        let is_needed = self.is_needed(node);
        let mut inner = self.inner.lock();
        let is_wanted = inner.is_full() || inner.writers.is_empty() && is_needed;
        if !is_wanted || inner.adopted.is_some() {
            inner.pause = None;
            return false;
        }
        let pause = inner.pause.as_ref().map(|pause| (pause.until, pause.had_room));
        // The state's lock comes before this one.
        drop(inner);
        pause.is_none_or(|(until, had_room)| {
            Instant::now() >= until || !had_room && self.has_room(node)
        })
    }

    /// Returns `true` if a base will probably fit on the disk.
    fn has_room(&self, node: &Node) -> bool {
        let size = node.consensus().with_state(|state| state.usage().used);
        self.dir.free_bytes().is_none_or(|free| size <= free)
    }

    /// Removes what a failed rotation has left. The old journal keeps running.
    async fn abandon_rotation(&self) {
        self.inner.lock().writers.retain(|writer| writer.has_base);
        let complete = self.dir.usable_journals(Duration::MAX);
        let closed = self.closed_journals();
        let is_broken = |name| closed.contains(&name) && !complete.contains(&name);
        self.dir.remove_journals(is_broken).await;
    }

    /// Puts the node's present state on disk, even if it needs no journal. Returns `true` on success.
    pub(super) async fn keep_copy(&self, node: &Node) -> bool {
        if node.consensus().confirm_read().await.is_err() {
            return false;
        }
        let _guard = self.io_lock.lock().await;
        if !self.inner.lock().is_complete() && self.rotate(node).await.is_err() {
            self.abandon_rotation().await;
        }
        let is_complete = self.inner.lock().is_complete();
        is_complete && self.sync_files(None).await.is_ok()
    }

    /// Completes and syncs the journal of a node that has stopped. If it has none, it writes one
    /// only if its machine `must_keep` a copy.
    pub(super) async fn close(&self, node: &Node, must_keep: bool) -> io::Result<()> {
        // This also drops the journal of a rotation that the stop has interrupted.
        self.refresh().await;
        self.note_takeover();
        let _guard = self.io_lock.lock().await;
        if must_keep && !self.inner.lock().is_complete() {
            self.rotate(node).await?;
        }
        if self.inner.lock().is_complete() {
            node.consensus().record_unapplied();
        }
        self.sync_files(None).await?;
        {
            let mut inner = self.inner.lock();
            inner.failure.take().map_or(Ok(()), Err)?;
            if !inner.is_complete() || inner.writers.iter().any(|it| it.may_have_gap) {
                return Ok(());
            }
            (inner.is_closed, inner.is_unsynced) = (true, true);
            inner.mark.set(&self.dir, self.node, Mark::Synced)?;
        }
        self.sync_files(None).await
    }

    /// Touches the journal's files, and schedules a rewrite if any was removed.
    pub(super) async fn refresh(&self) {
        let _guard = self.io_lock.lock().await;
        let mut inner = self.inner.lock();
        inner.writers.retain(|writer| writer.has_base && writer.touch(&self.dir).is_ok());
        let position = self.dir.file(&JournalName::records_only(self.node).file(RECORDS_SUFFIX));
        if inner.record.is_some() && touch(&position).is_err() {
            (inner.is_position_due, inner.synced) = (true, OnDisk::default());
        }
        inner.mark.touch(&self.dir, self.node);
        self.flush(&mut inner);
        self.changed.notify_one();
    }

    /// Writes all that is pending, and sets the mark to whether that has succeeded.
    fn flush(&self, inner: &mut Inner) {
        let mut failure = None;
        let mut has_written = inner.is_position_due;
        inner.writers.retain_mut(|writer| {
            has_written |= writer.has_backlog();
            let Err(error) = writer.flush(&self.dir) else { return true };
            failure = Some(error);
            !writer.is_overrun()
        });
        if inner.is_position_due {
            let records: Vec<_> = inner.record.iter().chain(&inner.promises).collect();
            let result = self.dir.write_records(JournalName::records_only(self.node), &records);
            inner.is_position_due = result.is_err();
            failure = failure.or(result.err());
        }
        let mark = if inner.is_complete() {
            Mark::Current
        } else if inner.applied > 0 || inner.is_position_due {
            Mark::Behind
        } else {
            inner.mark.get()
        };
        if !self.is_durable && !inner.is_closed && (inner.record.is_some() || inner.applied > 0) {
            has_written |= mark != inner.mark.get();
            failure = failure.or(inner.mark.set(&self.dir, self.node, mark).err());
        }
        if has_written && !std::mem::replace(&mut inner.is_unsynced, true) {
            self.written.notify_one();
        }
        if failure.is_some() != inner.failure.is_some() {
            self.changed.notify_one();
        }
        inner.failure = failure;
    }

    /// Creates the next journal's entries file, which continues from `record`.
    fn create_writer(&self, inner: &mut Inner, record: &Record) -> io::Result<JournalWriter> {
        inner.generation = inner.generation.saturating_add(1);
        inner.is_unsynced = true;
        JournalWriter::create(&self.dir, JournalName::new(self.node, inner.generation), record)
    }

    async fn rotate(&self, node: &Node) -> io::Result<()> {
        let mut new_journal = None;
        let chunks = node.consensus().encode_state(|applied| {
            let mut inner = self.inner.lock();
            if applied == 0 && !node.has_copy() {
                // The keyspace of a light node is empty.
                return;
            }
            // There is no record while a snapshot is installed.
            let Some(mut record) = inner.record.clone() else { return };
            record.position.index = record.position.index.max(applied).max(inner.applied);
            new_journal = Some(self.create_writer(&mut inner, &record).map(|writer| {
                let name = writer.name();
                inner.writers.push(writer);
                name
            }));
        });
        let Some(name) = new_journal.transpose()? else { return Ok(()) };
        let size = self.dir.write_base(name, chunks, self.sync_files(None)).await?;
        let keeps_old = {
            let mut inner = self.inner.lock();
            let is_new = |writer: &JournalWriter| writer.name() == name;
            let Some(writer) = inner.writers.iter_mut().find(|it| is_new(it)) else {
                return Ok(());
            };
            writer.has_base = true;
            // If the disk has filled meanwhile, the old journal may have more entries.
            let keeps_old = writer.flush(&self.dir).err().filter(|_| inner.writers.len() > 1);
            inner.writers.retain(|writer| is_new(writer) == keeps_old.is_none());
            (inner.base_bytes, inner.is_unsynced) = (size, true);
            inner.fit_to(self.dir.free_bytes());
            self.flush(&mut inner);
            keeps_old
        };
        if let Some(error) = keeps_old {
            self.dir.remove_journals(|it| it == name).await;
            return Err(error);
        }
        // The old journal has synced the entries that came during the rotation.
        self.sync_files(None).await?;
        self.remove_older().await;
        Ok(())
    }

    /// Returns `true` if this node must keep a journal, now or soon. Observers need none, because a
    /// voter applies each entry before they do.
    fn is_needed(&self, node: &Node) -> bool {
        if !node.has_copy() && node.consensus().formation_of_copy().is_none() {
            return false;
        }
        let sessions = node.consensus().sessions().borrow().len();
        let is_small_cluster = sessions <= node.settings().count(Setting::VotersTarget);
        let is_holder = |it: &Record| it.position.holders.iter().any(|(id, _)| *id == self.node);
        let inner = self.inner.lock();
        let is_handing_over = !inner.writers.is_empty()
            && inner.changed_at.is_some_and(|at| at.elapsed() < HAND_OVER_GRACE);
        !self.is_durable
            && inner
                .record
                .as_ref()
                .is_some_and(|it| is_small_cluster || is_handing_over || is_holder(it))
    }
}
