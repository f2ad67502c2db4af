//! The journal of a voter: its state in the meeting folder, for the case that all processes are killed.
//!
//! Owns when a journal is begun, written, renewed and given up. Its files are in `journal_files.rs`. Nothing is synced: a journal
//! outlives its process, not its machine. Invariant: a journal goes on until the base of the next one is whole.

use std::convert::Infallible;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use bytesize::ByteSize;
use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::time::{Instant, MissedTickBehavior, interval_at};

use super::journal_files::{JournalName, JournalWriter};
use super::place::MeetingPlace;
use crate::command::Entry;
use crate::consensus::Recorder;
use crate::host::Place;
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
    open: Mutex<Open>,
    /// Wakes the task that renews it.
    changed: Notify,
}

#[derive(Debug, Default)]
struct Open {
    /// The oldest first. There are two during a renewal.
    writers: Vec<JournalWriter>,
    /// How many were begun.
    generation: u64,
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
        let written = open.writers.iter_mut().try_for_each(|writer| writer.append(index, entry));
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
        open.writers.clear();
        self.changed.notify_one();
    }

    fn voters_changed(&self) {
        self.changed.notify_one();
    }
}

impl Journal {
    /// Makes the journal of `node`. It has no file before [`Journal::update`].
    pub(super) fn new(place: MeetingPlace, node: &Node) -> Arc<Self> {
        let journal = Arc::new(Self { place, open: Mutex::default(), changed: Notify::new() });
        node.consensus().record_by(Arc::clone(&journal) as Arc<dyn Recorder>);
        journal
    }

    /// Looks after the journal. When this is dropped, entries are still written.
    pub(super) async fn keep(&self, node: &Node, locks: &Place) -> Infallible {
        let mut looks = interval_at(Instant::now() + LOOK, LOOK);
        looks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            self.update(node).await;
            tokio::select! {
                () = self.changed.notified() => {}
                _ = looks.tick() => self.look(node, locks).await,
            }
        }
    }

    /// Begins or renews the journal, if that is due.
    pub(super) async fn update(&self, node: &Node) {
        let (failure, is_due) = {
            let mut open = self.open.lock();
            let is_paused = open.paused_until.is_some_and(|until| Instant::now() < until);
            (open.failure.take(), !is_paused && (open.writers.is_empty() || open.is_full()))
        };
        let failure = match failure {
            None if is_due && is_needed(node) => self.renew(node).await.err(),
            failure => failure,
        };
        if let Some(error) = failure {
            tracing::warn!(%error, folder = %self.place.path().display(), retry = ?RETRY,
                "cannot write the journal: if all processes are killed, the state is lost");
            self.open.lock().paused_until = Some(Instant::now() + RETRY);
            self.end(node).await;
        }
    }

    async fn renew(&self, node: &Node) -> io::Result<()> {
        let name = {
            let mut open = self.open.lock();
            open.generation = open.generation.saturating_add(1);
            JournalName { node: node.id(), generation: open.generation }
        };
        let mut begun = Ok(());
        let pieces = node.consensus().pieces(|applied| {
            let mut open = self.open.lock();
            let writer = JournalWriter::create(&self.place, name, applied.max(open.applied));
            begun = writer.map(|writer| open.writers.push(writer));
        });
        begun?;
        let size = self.place.write_state(name.base(), pieces).await?;
        {
            let mut open = self.open.lock();
            open.bytes_max = size.max(RENEWAL).as_u64();
            open.writers.retain(|writer| writer.name() == name);
        }
        self.place.remove_journals(|other| other.node == name.node && other != name).await;
        Ok(())
    }

    async fn end(&self, node: &Node) {
        self.open.lock().writers.clear();
        self.place.remove_journals(|name| name.node == node.id()).await;
    }

    async fn look(&self, node: &Node, locks: &Place) {
        if !is_needed(node) {
            return self.end(node).await;
        }
        // A journal whose files were removed is begun again.
        self.open.lock().writers.retain(|writer| writer.touch(&self.place).is_ok());
        let mut dead = self.place.journals();
        dead.retain(|name| matches!(locks.is_held(name.node), Ok(false)));
        // After a confirmed read this node has applied all that the dead had.
        let has_own = !self.open.lock().writers.is_empty();
        if has_own && !dead.is_empty() && node.consensus().confirm_read().await.is_ok() {
            self.place.remove_journals(|name| dead.contains(&name)).await;
        }
    }
}

/// Tells whether a node votes or soon will. An observer needs no journal: a voter has applied each entry before it.
fn is_needed(node: &Node) -> bool {
    let sessions = node.consensus().sessions().borrow().len();
    node.consensus().votes() || sessions <= usize::from(node.config().cluster.voters_target)
}
