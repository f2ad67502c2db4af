//! A voter's journal: a copy of its state in the meeting folder, in case all processes are killed.
//!
//! Decides when a journal is begun, written, renewed and discarded. `journal_files.rs` has the
//! files. Entries are not synced, so they survive their process but not their machine. Invariant: a
//! journal continues until the base of the next one is complete.

use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;
use std::{fs, io};

use bytesize::ByteSize;
use futures_util::future::BoxFuture;
use parking_lot::Mutex;
use tokio::sync::{Notify, watch};
use tokio::time::{Instant, MissedTickBehavior, interval_at};

use super::Error;
use super::fence::allow;
use super::journal_files::{JournalName, JournalWriter};
use super::place::MeetingPlace;
use super::replay::Reader;
use crate::command::settings::Setting;
use crate::command::{Entry, Level};
use crate::consensus::{Backup, Inherited, Reach, Recorder};
use crate::host::Place;
use crate::ids::{FormationId, NodeId};
use crate::keyspace::Keyspace;
use crate::node::Node;

/// A journal is renewed when its entries have more bytes than this, and more than its base.
const RENEWAL: ByteSize = ByteSize::mib(16);
/// How often a process marks its journal as fresh, and removes those of dead processes.
const LOOK: Duration = Duration::from_secs(10);
/// How long there is no journal after one could not be written. Each try may write the whole state.
const RETRY: Duration = Duration::from_secs(300);

/// The journal of one node.
#[derive(Debug)]
pub(super) struct Journal {
    place: MeetingPlace,
    locks: Place,
    node: NodeId,
    formation: watch::Receiver<FormationId>,
    open: Mutex<Open>,
    /// Held by the task that writes a base or removes journals.
    turn: tokio::sync::Mutex<()>,
    /// Wakes the task that renews it.
    changed: Notify,
    /// The journals of dead processes that were read last, and where the newest of them ends.
    read: tokio::sync::Mutex<(Vec<JournalName>, Option<Position>)>,
}

/// An epoch and an index.
type Position = (u64, u64);

#[derive(Debug, Default)]
struct Open {
    /// The oldest first. There are two during a renewal.
    writers: Vec<JournalWriter>,
    /// The journal of an inherited state, until that state is installed.
    inherited: Option<JournalWriter>,
    /// How many were begun.
    generation: u64,
    /// The epoch of the state. A node that follows another incarnation has the state of the earlier
    /// one until it gets a snapshot.
    epoch: u64,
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
}

impl Recorder for Journal {
    fn applied(&self, index: u64, entry: &Entry) {
        let mut open = self.open.lock();
        open.applied = index;
        open.epoch = open.epoch.max(self.formation.borrow().epoch);
        let at = (open.epoch, index);
        let raised = entry.raises_to().map_or(Ok(()), |level| self.raise(&mut open, level));
        let branch = self.formation.borrow().branch();
        let append = |writer: &mut JournalWriter| {
            writer.mark(&self.place, branch)?;
            writer.append(&self.place, at, entry)
        };
        let written = raised.and_then(|()| open.writers.iter_mut().try_for_each(append));
        if let Err(error) = written {
            open.writers.clear();
            open.failure = Some(error);
        }
        if open.is_full() || open.failure.is_some() {
            self.changed.notify_one();
        }
    }

    fn replaced(&self, index: u64) {
        let mut open = self.open.lock();
        open.applied = index;
        // Another cluster may be of an earlier epoch.
        let least = if open.inherited.is_some() { open.epoch } else { 0 };
        open.epoch = least.max(self.formation.borrow().epoch);
        open.writers = open.inherited.take().into_iter().collect();
        self.changed.notify_one();
    }

    fn voters_changed(&self) {
        self.changed.notify_one();
    }

    fn left_behind(&self) -> BoxFuture<'_, Option<(u64, u64)>> {
        Box::pin(async move {
            let mut read = self.read.lock().await;
            let dead = self.of_the_dead();
            if read.0 != dead {
                let (reader, names) = (self.reader(), dead.clone());
                let end = tokio::task::spawn_blocking(move || reader.newest(&names, 0)).await;
                // One that cannot be read is reported by the node that needs it.
                *read = (dead, end.ok()?.ok().flatten().map(|end| (end.epoch, end.index)));
            }
            read.1
        })
    }

    fn inherit(&self, own: Reach) -> BoxFuture<'_, Result<Option<Inherited>, String>> {
        Box::pin(async move { self.take_from_dead(own).await.map_err(|error| error.to_string()) })
    }
}

impl Journal {
    /// Makes the journal of `node`. It has no file before [`Journal::update`].
    pub(super) fn new(place: MeetingPlace, locks: Place, node: &Node) -> Arc<Self> {
        let formation = node.consensus().formations();
        let epoch = formation.borrow().epoch;
        let journal = Arc::new(Self {
            place,
            locks,
            node: node.id(),
            formation,
            open: Mutex::new(Open { epoch, ..Open::default() }),
            turn: tokio::sync::Mutex::default(),
            changed: Notify::new(),
            read: tokio::sync::Mutex::default(),
        });
        node.consensus().record_by(Arc::clone(&journal) as Arc<dyn Recorder>);
        journal
    }

    /// Looks after the journal. When this is dropped, entries are still written.
    pub(super) async fn keep(&self, node: &Node) -> Infallible {
        let mut looks = interval_at(Instant::now() + LOOK, LOOK);
        looks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            self.update(node).await;
            tokio::select! {
                () = self.changed.notified() => {}
                _ = looks.tick() => self.look(node).await,
            }
        }
    }

    /// Begins or renews the journal, if that is due.
    pub(super) async fn update(&self, node: &Node) {
        let _turn = self.turn.lock().await;
        let (failure, is_due) = {
            let mut open = self.open.lock();
            let is_paused = open.paused_until.is_some_and(|until| Instant::now() < until);
            let is_free = !is_paused && open.inherited.is_none();
            (open.failure.take(), is_free && (open.writers.is_empty() || open.is_full()))
        };
        let failure = match failure {
            None if is_due && is_needed(node) && !node.consensus().is_between_clusters() => {
                self.renew(node).await.err()
            }
            failure => failure,
        };
        if let Some(error) = failure {
            tracing::warn!(%error, folder = %self.place.path().display(), retry = ?RETRY,
                "cannot write the journal: if all processes are killed, the state is lost");
            self.open.lock().paused_until = Some(Instant::now() + RETRY);
            self.end().await;
        }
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

    /// Begins the entries of the next journal, behind a state at `index` and `level`.
    fn begin(&self, open: &mut Open, index: u64, level: Level) -> io::Result<JournalWriter> {
        open.generation = open.generation.saturating_add(1);
        let name = JournalName::new(self.node, open.generation, level);
        self.place.fence(level)?;
        let mut writer = JournalWriter::create(&self.place, name, open.epoch, index)?;
        writer.mark(&self.place, self.formation.borrow().branch())?;
        Ok(writer)
    }

    async fn renew(&self, node: &Node) -> io::Result<()> {
        let mut begun = None;
        let pieces = node.consensus().pieces(|applied, level| {
            let mut open = self.open.lock();
            let index = applied.max(open.applied);
            begun = Some(self.begin(&mut open, index, level).map(|writer| {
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
        }
        self.place.remove_journals(|other| other.node == name.node && !other.is(name)).await;
        Ok(())
    }

    async fn end(&self) {
        self.open.lock().writers.clear();
        self.place.remove_journals(|name| name.node == self.node).await;
    }

    async fn look(&self, node: &Node) {
        let turn = self.turn.lock().await;
        if self.open.lock().inherited.is_some() {
            return;
        }
        if !is_needed(node) {
            return self.end().await;
        }
        if let Err(error) = self.place.fence(node.consensus().with_state(Keyspace::level)) {
            tracing::warn!(%error, folder = %self.place.path().display(),
                "cannot keep quorate 0.2.0 from starting here without the state");
        }
        let own = {
            let mut open = self.open.lock();
            // A journal whose files were removed is begun again.
            open.writers.retain(|writer| writer.touch(&self.place).is_ok());
            open.writers.first().map(JournalWriter::name)
        };
        let Some(own) = own else { return };
        self.place.remove_journals(|name| name.node == own.node && !name.is(own)).await;
        drop(turn);
        let mut dead = self.place.journals();
        dead.retain(|name| self.is_dead(name.node));
        // After a confirmed read this node has applied all that the dead had.
        if !dead.is_empty() && node.consensus().confirm_read().await.is_ok() {
            self.place.remove_journals(|name| dead.contains(&name)).await;
        }
    }

    fn is_dead(&self, node: NodeId) -> bool {
        matches!(self.locks.is_held(node), Ok(false))
    }

    fn reader(&self) -> Reader {
        Reader { place: self.place.clone(), locks: self.locks.clone() }
    }

    /// The journals of this node's branch that dead processes have left.
    fn of_the_dead(&self) -> Vec<JournalName> {
        let mut dead = self.place.young_journals(Duration::MAX);
        dead.retain(|name| self.is_dead(name.node));
        self.place.keep_branch(&mut dead, Some(self.formation.borrow().branch()));
        dead
    }

    async fn take_from_dead(&self, own: Reach) -> Result<Option<Inherited>, Error> {
        let _turn = self.turn.lock().await;
        let (dead, reader) = (self.of_the_dead(), self.reader());
        let limits = own.limits;
        let read = move || {
            let end = reader.beyond(&dead, &own)?;
            end.map(|end| reader.replay(end.name, limits).map(|it| (end.epoch, it))).transpose()
        };
        let read = tokio::task::spawn_blocking(read).await;
        let Some((epoch, state)) = read.map_err(|error| self.place.failed(error.into()))?? else {
            return Ok(None);
        };
        if let Err(error) = self.continue_from(epoch, &state).await {
            // It is tried again once the state is installed.
            tracing::warn!(%error, "cannot write the journal of an inherited state");
        }
        let (index, keyspace) = state.into_parts();
        Ok(Some(Inherited { epoch, index, keyspace }))
    }

    /// Writes the journal of a state before it is installed, so that no write behind it is acknowledged without a base.
    async fn continue_from(&self, epoch: u64, state: &Backup) -> io::Result<()> {
        let writer = {
            let mut open = self.open.lock();
            // The old journal must not get the epoch of the new state.
            open.writers.clear();
            open.epoch = open.epoch.max(epoch);
            self.begin(&mut open, state.index(), state.level())?
        };
        let size = self.place.write_state(writer.name().base(), state.pieces()).await?;
        let mut open = self.open.lock();
        (open.bytes_max, open.inherited) = (size.max(RENEWAL).as_u64(), Some(writer));
        Ok(())
    }
}

/// Tells whether a node votes or soon will. An observer needs no journal: a voter has applied each entry before it.
fn is_needed(node: &Node) -> bool {
    let sessions = node.consensus().sessions().borrow().len();
    node.consensus().votes() || sessions <= node.settings().count(Setting::VotersTarget)
}
