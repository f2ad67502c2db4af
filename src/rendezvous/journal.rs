//! A node's journal: a copy of its state in the machine's folder, and the record of how far it is.
//!
//! Decides when a journal is begun, renewed and removed. `journal_files.rs` has the files. Entries
//! are not synced, so they survive their process but not a power cut. Invariant: a copy is removed
//! only when a newer journal is complete, or when a cluster with a leader holds its content.

use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;
use std::{fs, io};

use async_trait::async_trait;
use bytesize::ByteSize;
use parking_lot::Mutex;
use tokio::sync::{Notify, watch};
use tokio::time::{Instant, MissedTickBehavior, interval_at};

use super::copies::Copies;
use super::fence::allow;
use super::journal_files::{JournalName, JournalWriter, RECORDS};
use super::place::MeetingPlace;
use crate::command::settings::Setting;
use crate::command::{Entry, Level};
use crate::consensus::{Backup, History, Kind, Position, Record, Recorder, newest};
use crate::ids::NodeId;
use crate::keyspace::{Keyspace, Limits};
use crate::node::Node;

/// A journal is renewed when its entries have more bytes than this, and more than its base.
const RENEWAL: ByteSize = ByteSize::mib(16);
/// How often a process marks its journal as fresh, and removes those of dead processes.
const TIDY_INTERVAL: Duration = Duration::from_secs(10);
/// How long there is no journal after one could not be written. Each try may write the whole state.
const RETRY: Duration = Duration::from_secs(300);
/// How long a journal goes on after the last change of the holders. The new ones write theirs meanwhile.
const HAND_OVER: Duration = Duration::from_secs(60);

/// The journal of one node.
#[derive(Debug)]
pub(super) struct Journal {
    place: MeetingPlace,
    copies: Copies,
    node: NodeId,
    /// Whether the node has a data folder. It then only reads the copies of others.
    is_durable: bool,
    history: watch::Receiver<History>,
    open: Mutex<Open>,
    /// Held by the task that writes a base or removes journals.
    turn: tokio::sync::Mutex<()>,
    /// Wakes the task that renews it.
    changed: Notify,
    /// The copies that the node has been given to merge.
    offered: tokio::sync::Mutex<Vec<Record>>,
}

#[derive(Debug, Default)]
struct Open {
    /// The oldest first. There are two during a renewal.
    writers: Vec<JournalWriter>,
    /// The journal of an adopted copy, until that copy is installed.
    adopted: Option<JournalWriter>,
    /// How many were begun.
    generation: u64,
    /// Describes the applied state.
    record: Option<Record>,
    /// When that last changed.
    moved_at: Option<Instant>,
    promises: Vec<Record>,
    /// The index of the last entry that was applied.
    applied: u64,
    /// How many bytes of entries make a renewal due.
    bytes_max: u64,
    /// Why the last write failed, until that is reported.
    failure: Option<io::Error>,
    paused_until: Option<Instant>,
}

impl Open {
    fn is_full(&self) -> bool {
        self.writers.last().is_some_and(|writer| writer.bytes() > self.bytes_max)
    }

    /// Ends the journal if a write has failed.
    fn check(&mut self, written: io::Result<()>) {
        if let Err(error) = written {
            self.writers.clear();
            self.failure = Some(error);
        }
    }
}

#[async_trait]
impl Recorder for Journal {
    fn applied(&self, index: u64, entry: &Entry) {
        let mut open = self.open.lock();
        open.applied = index;
        let level = entry.raises_to().filter(|_| !self.is_durable);
        let raised = level.map_or(Ok(()), |level| self.raise(&mut open, level));
        let append = |writer: &mut JournalWriter| writer.append(index, entry);
        let written = raised.and_then(|()| open.writers.iter_mut().try_for_each(append));
        open.check(written);
        if open.is_full() || open.failure.is_some() {
            self.changed.notify_one();
        }
    }

    fn replaced(&self, index: u64) {
        let mut open = self.open.lock();
        (open.applied, open.record) = (index, None);
        open.writers = open.adopted.take().into_iter().collect();
    }

    fn moved(&self, position: Position) {
        let kind = if self.is_durable { Kind::Durable } else { Kind::Trace };
        let record = Record::new(self.node, kind, self.history.borrow().clone(), position);
        let mut open = self.open.lock();
        if let Some(last) = &mut open.record {
            last.position.index = record.position.index;
        }
        if open.record.as_ref() != Some(&record) {
            let written =
                open.writers.iter_mut().try_for_each(|it| it.describe(&self.place, &record));
            open.check(written);
            (open.record, open.moved_at) = (Some(record), Some(Instant::now()));
            self.write_trace(&mut open);
        }
        self.changed.notify_one();
    }

    fn promised(&self, promises: &[Record]) {
        let mut open = self.open.lock();
        promises.clone_into(&mut open.promises);
        self.write_trace(&mut open);
    }

    fn records(&self) -> Vec<Record> {
        self.copies.records().into_iter().filter(|it| it.node != self.node).collect()
    }

    async fn scan(&self) -> Vec<Record> {
        self.copies.scan().await.into_iter().filter(|it| it.node != self.node).collect()
    }

    async fn load(&self, copy: &Record, limits: Limits) -> Result<Keyspace, String> {
        let loaded = self.copies.load(copy, limits).await;
        loaded.map(|state| state.into_parts().1).map_err(|error| error.to_string())
    }

    async fn adopt(&self, copy: &Record, keyspace: Keyspace) {
        let (_turn, state) = (self.turn.lock().await, Backup::new(copy.position.index, keyspace));
        let write = async {
            let writer = self.begin(&mut self.open.lock(), copy, state.level())?;
            let size = self.place.write_state(writer.name().base(), state.pieces()).await?;
            let mut open = self.open.lock();
            (open.bytes_max, open.adopted) = (size.max(RENEWAL).as_u64(), Some(writer));
            io::Result::Ok(())
        };
        if !self.is_durable
            && let Err(error) = write.await
        {
            // It is tried again once the state is installed.
            tracing::warn!(%error, "cannot write the journal of the state that this node continues with");
        }
    }
}

impl Journal {
    /// Creates the journal of `node`. It has only a record before [`Journal::update`].
    pub(super) fn new(copies: Copies, node: &Node) -> Arc<Self> {
        let journal = Arc::new(Self {
            place: copies.place.clone(),
            copies,
            node: node.id(),
            is_durable: node.consensus().is_durable(),
            history: node.consensus().histories(),
            open: Mutex::default(),
            turn: tokio::sync::Mutex::default(),
            changed: Notify::new(),
            offered: tokio::sync::Mutex::default(),
        });
        node.consensus().record_by(&(Arc::clone(&journal) as Arc<dyn Recorder>));
        journal
    }

    /// Maintains the journal until the node leaves. Entries are still written after that.
    pub(super) fn spawn(self: Arc<Self>, node: Node) {
        tokio::spawn(async move {
            tokio::select! {
                biased;
                () = node.ends() => {}
                never = self.keep(&node) => match never {},
                never = self.keep_tidy(&node) => match never {},
            }
        });
    }

    async fn keep(&self, node: &Node) -> Infallible {
        loop {
            self.update(node).await;
            self.changed.notified().await;
        }
    }

    async fn keep_tidy(&self, node: &Node) -> Infallible {
        let mut ticks = interval_at(Instant::now() + TIDY_INTERVAL, TIDY_INTERVAL);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            self.tidy(node).await;
            ticks.tick().await;
            self.refresh(node).await;
        }
    }

    /// Begins or renews the journal, if that is due.
    pub(super) async fn update(&self, node: &Node) {
        let _turn = self.turn.lock().await;
        let (failure, is_due) = {
            let mut open = self.open.lock();
            let is_paused = open.paused_until.is_some_and(|until| Instant::now() < until);
            let is_free = !is_paused && open.adopted.is_none();
            (open.failure.take(), is_free && (open.writers.is_empty() || open.is_full()))
        };
        let failure = match failure {
            None if is_due && self.is_needed(node) => self.renew(node).await.err(),
            failure => failure,
        };
        if let Some(error) = failure {
            let folder = self.place.path().display();
            let text = format!(
                "cannot write the journal in {folder}: {error}. If all processes end, the state may be lost"
            );
            tracing::warn!("{text}");
            node.set_unsaved(Some(text));
            // A swept folder is back at the next refresh.
            let pause = (error.kind() != io::ErrorKind::NotFound).then(|| Instant::now() + RETRY);
            self.open.lock().paused_until = pause;
            // A journal with a base stays, and goes on if only its renewal has failed.
            let has_base = |name: JournalName| self.place.path().join(name.base()).exists();
            self.open.lock().writers.retain(|writer| has_base(writer.name()));
            let (whole, closed) = (self.place.young_journals(Duration::MAX), self.closed());
            let is_broken = |name| closed.contains(&name) && !whole.iter().any(|it| it.is(name));
            self.place.remove_journals(is_broken).await;
        }
    }

    /// Completes and syncs the journal of a node that has stopped, so that its machine keeps a copy.
    pub(super) async fn close(&self, node: &Node) -> io::Result<()> {
        self.refresh(node).await;
        let _turn = self.turn.lock().await;
        if self.open.lock().writers.is_empty() {
            self.renew(node).await?;
        }
        self.open.lock().failure = None;
        node.consensus().record_unapplied();
        let (Open { writers, failure, .. }, place) =
            (std::mem::take(&mut *self.open.lock()), self.place.clone());
        failure.map_or(Ok(()), Err)?;
        tokio::task::spawn_blocking(move || writers.iter().try_for_each(|it| it.sync(&place)))
            .await?
    }

    /// Marks the files as fresh, and has those written again that were removed.
    pub(super) async fn refresh(&self, node: &Node) {
        let _turn = self.turn.lock().await;
        let (level, mut open) = (node.consensus().with_state(Keyspace::level), self.open.lock());
        open.writers.retain(|writer| writer.touch(&self.place).is_ok());
        if open.record.is_some()
            && self.place.touch(&JournalName::trace(self.node).file(RECORDS)).is_err()
        {
            self.write_trace(&mut open);
        }
        let has_journal = !open.writers.is_empty();
        drop(open);
        if has_journal && let Err(error) = self.place.fence(level) {
            tracing::warn!(%error, folder = %self.place.path().display(),
                "cannot keep quorate 0.2.0 from starting here without the state");
        }
        self.changed.notify_one();
    }

    fn write_trace(&self, open: &mut Open) {
        let records: Vec<_> = open.record.iter().chain(&open.promises).collect();
        let written = self.place.write_records(JournalName::trace(self.node), &records);
        open.check(written);
    }

    /// Hides the journal from release 0.2.0, before it gets an entry that raises the feature level to `level`.
    fn raise(&self, open: &mut Open, level: Level) -> io::Result<()> {
        let linked = open.writers.iter_mut().map(|writer| writer.link(&self.place, level));
        let before: Vec<_> = linked.collect::<io::Result<_>>()?;
        self.place.fence(level)?;
        let mut files = before.into_iter().flatten().flat_map(|it| [it.entries(), it.base()]);
        files.try_for_each(|file| {
            allow(fs::remove_file(self.place.path().join(file)), io::ErrorKind::NotFound)
        })
    }

    /// Begins the entries of the next journal, behind the state that `record` describes.
    fn begin(&self, open: &mut Open, record: &Record, level: Level) -> io::Result<JournalWriter> {
        open.generation = open.generation.saturating_add(1);
        self.place.fence(level)?;
        JournalWriter::create(
            &self.place,
            JournalName::new(self.node, open.generation, level),
            record,
        )
    }

    async fn renew(&self, node: &Node) -> io::Result<()> {
        let mut begun = None;
        let pieces = node.consensus().pieces(|applied, level| {
            let mut open = self.open.lock();
            // There is no record while a snapshot is installed.
            let Some(mut record) = open.record.clone() else { return };
            record.position.index = record.position.index.max(applied).max(open.applied);
            begun = Some(self.begin(&mut open, &record, level).map(|writer| {
                let name = writer.name();
                open.writers.push(writer);
                name
            }));
        });
        let Some(name) = begun.transpose()? else { return Ok(()) };
        let size = self.place.write_state(name.base(), pieces).await?;
        {
            let mut open = self.open.lock();
            // The level may have risen meanwhile.
            let mut names = open.writers.iter().map(JournalWriter::name);
            if let Some(now) = names.find(|now| now.is(name) && *now != name) {
                let path = |name: JournalName| self.place.path().join(name.base());
                allow(fs::rename(path(name), path(now)), io::ErrorKind::NotFound)?;
            }
            open.bytes_max = size.max(RENEWAL).as_u64();
            open.writers.retain(|writer| writer.name().is(name));
            if open.writers.is_empty() {
                return Ok(());
            }
        }
        node.set_unsaved(None);
        self.remove_older().await;
        Ok(())
    }

    /// Returns this node's journals that it no longer writes.
    fn closed(&self) -> Vec<JournalName> {
        let (journals, open) = (self.place.journals(), self.open.lock());
        let is_open = |name| open.writers.iter().chain(&open.adopted).any(|it| it.name().is(name));
        journals.into_iter().filter(|name| name.node == self.node && !is_open(*name)).collect()
    }

    /// Removes the closed journals of the current branch. Those of another one may await a merge.
    async fn remove_older(&self) {
        let (mut closed, branch) = (self.closed(), self.history.borrow().formation.branch());
        let formation_of = |name| self.copies.record_of(name).formation();
        closed.retain(|name| formation_of(*name).branch() == branch);
        self.place.remove_journals(|name| closed.contains(&name)).await;
    }

    /// Removes the copies that the cluster holds: those of dead processes, and this node's own
    /// needless ones.
    async fn tidy(&self, node: &Node) {
        let (consensus, mut dead) = (node.consensus(), self.copies.nodes());
        dead.retain(|it| self.copies.is_dead(*it));
        let has_saved = matches!(self.place.saved(Duration::MAX), Ok(Some(_)));
        let has_journal = !self.open.lock().writers.is_empty();
        let is_needless = has_journal && !self.is_needed(node);
        if dead.is_empty() && !has_saved && !is_needless && self.closed().is_empty() {
            return;
        }
        let formation = consensus.formation();
        // After a confirmed read, this node has all that the dead had on its branch.
        if !consensus.is_led() || consensus.confirm_read().await.is_err() || !self.offer(node).await
        {
            return;
        }
        self.update(node).await;
        let _turn = self.turn.lock().await;
        let is_needed = self.is_needed(node);
        let has_no_copy = is_needed && self.open.lock().writers.is_empty();
        if has_no_copy || consensus.is_merging() || consensus.formation() != formation {
            return;
        }
        if !is_needed {
            self.open.lock().writers.clear();
            node.set_unsaved(None);
        }
        if has_saved && let Err(error) = self.place.forget_saved() {
            tracing::warn!(%error, "cannot remove the saved state");
        }
        let closed = self.closed();
        self.place
            .remove_journals(|name| dead.contains(&name.node) || closed.contains(&name))
            .await;
    }

    /// Has the node merge the newest copy of each other history. Returns `false` if one must stay.
    async fn offer(&self, node: &Node) -> bool {
        let (history, mut offered) = (node.consensus().history(), self.offered.lock().await);
        let is_foreign = |it: &Record| {
            it.is_stored() && it.formation() != history.formation && !history.replaces(&it.history)
        };
        let mut copies =
            if self.records().iter().any(is_foreign) { self.scan().await } else { Vec::new() };
        copies.retain(is_foreign);
        offered.retain(|it| copies.contains(it));
        while let Some(copy) = newest(&copies).cloned() {
            copies.retain(|it| it.formation().branch() != copy.formation().branch());
            if !offered.contains(&copy) {
                if !node.absorb(&copy).await {
                    return false;
                }
                offered.push(copy);
            }
        }
        true
    }

    /// Returns whether the node is a holder, or soon will be. An observer needs no journal: a voter
    /// has applied each entry before it.
    fn is_needed(&self, node: &Node) -> bool {
        let sessions = node.consensus().sessions().borrow().len();
        let is_small = sessions <= node.settings().count(Setting::VotersTarget);
        let is_holder = |it: &Record| it.position.holders.iter().any(|(id, _)| *id == self.node);
        let open = self.open.lock();
        let is_handing_over =
            !open.writers.is_empty() && open.moved_at.is_some_and(|at| at.elapsed() < HAND_OVER);
        !self.is_durable
            && open.record.as_ref().is_some_and(|it| is_small || is_handing_over || is_holder(it))
    }
}
