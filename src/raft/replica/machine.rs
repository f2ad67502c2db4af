//! openraft's state machine: applies committed entries to [`State`], and builds and installs
//! snapshots.
//!
//! Invariants: one task applies each entry once, in log order; with a disk, a snapshot is durable
//! before openraft hears of it, because the log is then purged up to it.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use futures_util::{Stream, StreamExt};
use openraft::EntryPayload;
use openraft::entry::RaftEntry;
use openraft::storage::{EntryResponder, RaftSnapshotBuilder, RaftStateMachine};
use openraft::type_config::alias::SnapshotOf;
use quorate_base::ids::SessionId;
use quorate_data::command::{Action, Entry};
use quorate_data::keyspace::{Keyspace, Restore, Snapshot};
use tokio::sync::watch;
use tokio::time::Instant;

use super::feed_wire::Down;
use super::long_entry;
use super::raft::{LogEntry, LogId, SnapshotMeta, StoredMembership, Types};
use super::snapshots::{PendingFile, ReceivedSnapshot, SnapshotData, Snapshots};
use super::state::State;
use super::test_hook::{self, Applied, Deed, Seen};

#[derive(Clone, Debug)]
pub struct StateMachine {
    state: Arc<State>,
    gate: ApplyGate,
    snapshots: Snapshots,
    /// Whether a snapshot was built or installed. Only used without a disk.
    has_snapshot: Arc<AtomicBool>,
}

/// A fence that keeps a replaced engine from changing the state.
///
/// openraft's apply task can outlive the shutdown of its engine. Without the fence, it could apply
/// an entry while a recovery or the next engine changes the same state.
#[derive(Clone, Debug, Default)]
pub struct ApplyGate {
    is_closed: Arc<watch::Sender<bool>>,
    /// Stays set if a change panics.
    is_changing: Arc<AtomicBool>,
}

impl ApplyGate {
    /// Closes the gate, blocking until a change in progress has finished.
    pub fn close(&self) {
        self.is_closed.send_replace(true);
    }

    /// Runs `change`, or fails if the gate is closed.
    pub fn if_open(&self, change: impl FnOnce()) -> Result<(), io::Error> {
        // The borrow holds a read lock, so `close` blocks until `change` returns.
        let is_closed = self.is_closed.borrow();
        if *is_closed {
            return Err(io::Error::other("another engine has taken over"));
        }
        self.is_changing.store(true, Ordering::Relaxed);
        change();
        self.is_changing.store(false, Ordering::Relaxed);
        Ok(())
    }

    /// Returns `true` if a panic has left the state half changed. Call this after [`Self::close`].
    pub fn is_poisoned(&self) -> bool {
        self.is_changing.load(Ordering::Relaxed)
    }

    /// Runs `work` while no change is in progress. Returns `None` if the gate is closed.
    pub(super) fn exclusive<R>(&self, work: impl FnOnce() -> R) -> Option<R> {
        let mut result = None;
        // Used only for its write lock, which excludes `if_open`. Returning `false` wakes no task.
        self.is_closed.send_if_modified(|is_closed| {
            result = (!*is_closed).then(work);
            false
        });
        result
    }
}

impl StateMachine {
    pub fn new(state: Arc<State>, gate: ApplyGate, snapshots: Snapshots) -> Self {
        Self { state, gate, snapshots, has_snapshot: Arc::default() }
    }

    fn restore(&self, snapshot: &SnapshotData) -> Result<Keyspace, io::Error> {
        let mut restore = Restore::new(self.state.limits());
        for chunk in snapshot.chunks() {
            let chunk = chunk.map_err(|error| self.snapshots.fail(error))?;
            restore.feed(&chunk).map_err(io::Error::other)?;
        }
        restore.finish().map_err(io::Error::other)
    }

    /// Applies a long entry to a fork, which then replaces the state.
    async fn apply_long(&self, entry: &LogEntry, payload: Arc<Entry>) -> Result<(), io::Error> {
        let id = entry.log_id();
        let state = Arc::clone(&self.state);
        self.gate.if_open(|| ())?;
        let forked = long_entry::run_blocking(move || state.apply_to_fork(id, &payload)).await?;
        // A new engine may have applied the same entry meanwhile.
        self.gate.if_open(|| {
            let deed = self.state.install_fork(id, forked);
            finish_apply(&self.state, entry, None, deed);
        })
    }

    /// Writes a local snapshot to disk, unless it is already stored.
    async fn persist(&self, meta: &SnapshotMeta, snapshot: SnapshotData) -> Result<(), io::Error> {
        if self.snapshots.newest().is_some_and(|(newest, _)| newest == *meta) {
            return Ok(());
        }
        let failed = |error| self.snapshots.fail(error);
        if let Some(file) = self.snapshots.begin(meta).map_err(failed)? {
            let copy = move |file: &mut PendingFile| {
                snapshot.chunks().try_for_each(|chunk| file.put(&chunk?))
            };
            file.finish_with(copy).await.map_err(failed)?;
        }
        Ok(())
    }
}

/// Returns the session and serial of `entry`, if it is a batch that takes much longer to apply and
/// to answer than a turn of the runtime does.
fn large_batch(entry: &LogEntry) -> Option<(SessionId, u64)> {
    const REQUESTS_MIN: usize = 8;
    let EntryPayload::Normal(proposal) = &entry.payload else { return None };
    let Action::Batch { session, serial, requests, .. } = &proposal.0.action else { return None };
    (requests.len() >= REQUESTS_MIN).then_some((*session, *serial))
}

pub fn apply_one(state: &State, entry: &LogEntry) {
    let id = entry.log_id();
    let (membership, deed) = match &entry.payload {
        EntryPayload::Blank => (None, None),
        EntryPayload::Normal(proposal) => (None, state.apply(id, &proposal.0)),
        EntryPayload::Membership(membership) => {
            (Some(StoredMembership::new(Some(id), membership.clone())), None)
        }
    };
    finish_apply(state, entry, membership, deed);
}

/// Publishes the position after `entry`. Call it once the keyspace has changed, because it wakes
/// the readers that wait for this index.
fn finish_apply(
    state: &State,
    entry: &LogEntry,
    membership: Option<StoredMembership>,
    deed: Option<Deed>,
) {
    let id = entry.log_id();
    // Sessions affect the recorded position, which lists a learner only while it has one.
    let changes_sessions = matches!(&entry.payload, EntryPayload::Normal(it)
        if matches!(it.0.action, Action::Open { .. } | Action::Expire { .. }));
    debug_assert!(
        state.applied_index() < id.index().max(1),
        "each entry must be applied once, in log order"
    );
    let has_moved = state.advance(id, membership);
    if has_moved && let Some(position) = state.applied_position() {
        state.feeds.push_to_all(&Down::Position(position));
    }
    if has_moved || changes_sessions {
        state.record(|recorder| state.record_position(recorder));
    }
    state
        .test_hook
        .report(|| Seen::Applied(Box::new(Applied { logged: test_hook::logged(entry), deed })));
    state.report_state(id);
}

impl RaftStateMachine<Types> for StateMachine {
    type SnapshotData = SnapshotData;
    type SnapshotBuilder = Builder;

    async fn applied_state(&mut self) -> Result<(Option<LogId>, StoredMembership), io::Error> {
        Ok(self.state.position())
    }

    async fn apply<Strm>(&mut self, mut entries: Strm) -> Result<(), io::Error>
    where
        Strm: Stream<Item = Result<EntryResponder<Types>, io::Error>> + Unpin + Send,
    {
        let mut has_yielded = false;
        while let Some(next) = entries.next().await {
            let (entry, responder) = next?;
            if !has_yielded
                && let Some((session, serial)) = large_batch(&entry)
                && (self.state.pending.note_commit(session, serial) || responder.is_none())
            {
                // This node's next batch and a follower's acknowledgement go first, so that the
                // other nodes work on them meanwhile.
                has_yielded = true;
                tokio::task::yield_now().await;
            }
            let started = self.state.permit.is_attached().then(Instant::now);
            match &entry.payload {
                EntryPayload::Normal(proposal) if self.state.is_long(&proposal.0) => {
                    self.apply_long(&entry, Arc::clone(&proposal.0)).await?;
                }
                EntryPayload::Normal(_) | EntryPayload::Blank | EntryPayload::Membership(_) => {
                    self.gate.if_open(|| apply_one(&self.state, &entry))?;
                }
            }
            if let Some(started) = started {
                self.state.permit.add_apply_time(started.elapsed());
            }
            if let Some(responder) = responder {
                responder.send(());
            }
        }
        Ok(())
    }

    async fn get_snapshot_builder(&mut self) -> Builder {
        // Called by the task that applies, so that position and keyspace agree.
        if !self.snapshots.is_on_disk() {
            return Builder {
                meta: self.state.snapshot_meta(),
                snapshot: None,
                machine: self.clone(),
            };
        }
        let (meta, snapshot) = self.state.snapshot();
        Builder { meta, snapshot: Some(Arc::new(snapshot)), machine: self.clone() }
    }

    async fn install_snapshot(
        &mut self,
        meta: &SnapshotMeta,
        snapshot: SnapshotData,
    ) -> Result<(), io::Error> {
        let keyspace = if let SnapshotData::Received(received) = &snapshot {
            let received = received.lock().take();
            let ReceivedSnapshot { keyspace, file } = received
                .ok_or_else(|| io::Error::other("a snapshot can be installed only once"))?;
            if let Some(file) = file {
                let saved = file.finish_with(|_| Ok(())).await;
                saved.map_err(|error| self.snapshots.fail(error))?;
            }
            keyspace
        } else {
            let keyspace = self.restore(&snapshot)?;
            self.persist(meta, snapshot).await?;
            keyspace
        };
        self.gate.if_open(|| {
            self.state.install(meta, keyspace);
            self.state.record(|recorder| self.state.record_position(recorder));
        })?;
        self.has_snapshot.store(true, Ordering::SeqCst);
        Ok(())
    }

    async fn get_current_snapshot(
        &mut self,
    ) -> Result<Option<SnapshotOf<Types, SnapshotData>>, io::Error> {
        if self.snapshots.is_on_disk() {
            let newest = self.snapshots.newest();
            return Ok(newest.map(|(meta, stored)| SnapshotOf::<Types, _> {
                meta,
                snapshot: SnapshotData::Stored(stored),
            }));
        }
        // Take a fresh snapshot: a cached one would pin the old version of every changed value.
        Ok(self.has_snapshot.load(Ordering::SeqCst).then(|| {
            let (meta, snapshot) = self.state.snapshot();
            SnapshotOf::<Types, _> { meta, snapshot: SnapshotData::InMemory(Arc::new(snapshot)) }
        }))
    }
}

/// Stores a snapshot that was already taken. openraft runs this on another task.
#[derive(Debug)]
pub struct Builder {
    meta: SnapshotMeta,
    /// `None` after the build, or without a disk.
    snapshot: Option<Arc<Snapshot>>,
    machine: StateMachine,
}

impl RaftSnapshotBuilder<Types> for Builder {
    type SnapshotData = SnapshotData;

    async fn build_snapshot(&mut self) -> Result<SnapshotOf<Types, SnapshotData>, io::Error> {
        let snapshots = &self.machine.snapshots;
        if let Some(snapshot) = self.snapshot.take() {
            let formation = snapshots.formation();
            let saved = snapshots.save(self.meta.clone(), formation, Arc::clone(&snapshot)).await;
            saved.map_err(|error| snapshots.fail(error))?;
            // The snapshot may be the last owner of much overwritten data.
            self.machine.state.drop_in_background(snapshot);
        }
        self.machine.has_snapshot.store(true, Ordering::SeqCst);
        let last = self.meta.last_log_id.map(test_hook::mark);
        self.machine.state.test_hook.report(|| Seen::SnapshotBuilt(last));
        Ok(match snapshots.newest() {
            Some((meta, stored)) => {
                SnapshotOf::<Types, _> { meta, snapshot: SnapshotData::Stored(stored) }
            }
            None => {
                SnapshotOf::<Types, _> { meta: self.meta.clone(), snapshot: SnapshotData::Deferred }
            }
        })
    }
}
