//! The leader's task that uploads committed log entries and snapshots to the object store, and
//! removes old ones.
//!
//! There is no queue: entries come from the Raft log, and a snapshot follows if the log has dropped
//! them. Invariant: uploads begin after this leader's first renewal of the lease. Until then, an
//! earlier leader could still replace the stored copy and delete its objects.
//!
//! The log keeps entries for the store as it does for a slow follower, and within the same limit
//! (`src/raft/observers/compaction.rs`). A new leader continues the chain that it finds, and so
//! does the founder of a formation that has loaded the chain (`recovery_edits.rs`).
//!
//! At each upload interval, which is `store_loss` less 0.6 s, the leader adds the new entries to
//! the chain and renews the head. The head carries the newest entries itself, *inline*, so an
//! upload is usually a single request. A second request moves them into an object of their own
//! after 30 s, or once the heads have carried 256 KiB of them in all. A cluster that writes more
//! than about 100 KB a second therefore makes two requests for each upload. A released head has no
//! inline entries.
//!
//! Renewals and the old chain go on while a snapshot is written. It is encoded part by part, and is
//! dropped if a part cannot be written for 60 s.

use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt;
use openraft::EntryPayload;
use quorate_base::time::{Timestamp, beat, timeouts};
use quorate_data::command::Entry;
use quorate_disk::object_store::Error;
use quorate_raft::replica::record::Position;
use quorate_raft::replica::wire::{FailureKind, StoreFailure};
use tokio::time::{Instant, sleep_until, timeout};

use super::chain::{OBJECT_BYTES, push_entry};
use super::head::{Chain, Head, Run};
use super::leadership::{Leadership, no_majority};
use super::remote::Remote;
use super::upload_on_demand;

/// A snapshot is due after this many objects of entries, which bounds the requests of a start.
const OBJECTS_MAX: u64 = 2_000;
/// A smaller state has a lower limit: one object for this many bytes, and at least [`OBJECTS_MIN`].
const SNAPSHOT_BYTES_PER_OBJECT: u64 = 64 << 10;
const OBJECTS_MIN: u64 = 64;
/// The same for runs, which bounds the size of the head.
const RUNS_MAX: usize = 32;
/// The same if the entries exceed both this and the last snapshot.
const ENTRY_BYTES_MIN: u64 = 16 << 20;
/// Inline entries move to an object when the heads have carried this many bytes of them in all.
/// Further heads would cost more in traffic than that request does.
const INLINE_BYTES_MAX: usize = 256 << 10;
/// The same after this time, so that an idle cluster does not carry them in every renewal.
const INLINE_TIME_MAX: Duration = Duration::from_secs(30);

/// A chain that this leader extends.
struct Tail {
    chain: Chain,
    /// This leader's run, unless a write to it has an unknown outcome.
    run: Option<Run>,
    /// Whether the log does not continue the chain.
    has_gap: bool,
    /// Whether the store lacks room for more entries, so that a snapshot should replace them.
    lacks_room: bool,
    /// The entries that go before the first one of this formation's log.
    recovery_edits: Vec<Entry>,
    /// How many bytes of the present inline entries the heads have carried.
    carried: usize,
    /// This node's time for applying entries, as far as the chain accounts for it.
    applied_for: Duration,
    extended_at: Instant,
}

impl Tail {
    fn new(leadership: &Leadership, chain: Chain) -> Self {
        let is_own = chain.history.formation == leadership.formation;
        let recovery_edits = leadership.store.notes.lock().recovery_edits.clone();
        let recovery_edits = recovery_edits
            .filter(|(formation, it)| *formation == leadership.formation && it.fits(&chain));
        Self {
            has_gap: !is_own && recovery_edits.is_none(),
            lacks_room: false,
            recovery_edits: recovery_edits.map(|it| it.1.entries).unwrap_or_default(),
            chain,
            run: None,
            carried: 0,
            applied_for: leadership.store.permit().apply_time(),
            extended_at: Instant::now(),
        }
    }

    /// Returns `true` if a new snapshot is due.
    ///
    /// That is so when the entries would slow a start down too much for a state of that size, which
    /// any of these shows:
    ///
    /// - They exceed both 16 MiB and the last snapshot.
    /// - They have one object for each 64 KiB of that snapshot. That limit is at least 64 objects,
    ///   and at most 2,000.
    /// - Applying them has taken 0.5 s, plus as much for each 2 MiB of the snapshot.
    ///
    /// It is also due in these cases:
    ///
    /// - The formation is new, and has not continued the chain.
    /// - The log no longer reaches back to the end of the chain.
    /// - The chain has 32 runs of objects. Each leader begins one.
    /// - An object of the chain is missing or damaged (`audit.rs`).
    /// - The store has no room for more entries. In a folder, that counts from when they exceed
    ///   both their snapshot and the free room.
    fn needs_snapshot(&self, leadership: &Leadership) -> bool {
        let Chain { snapshot, entries: runs, .. } = &self.chain;
        let objects_max = snapshot.bytes / SNAPSHOT_BYTES_PER_OBJECT;
        let objects: u64 = runs.iter().map(|it| it.objects).sum();
        let bytes: u64 = runs.iter().map(|it| it.bytes).sum();
        self.has_gap
            || self.lacks_room
            || runs.len() >= RUNS_MAX
            || objects >= objects_max.clamp(OBJECTS_MIN, OBJECTS_MAX)
            || bytes > ENTRY_BYTES_MIN.max(snapshot.bytes)
            || self.chain.replays_slowly()
            || leadership.store.is_damaged(&self.chain)
    }

    /// Adds all that is committed now, as far as the log has it. After an error, the chain may have
    /// more inline entries than a head should.
    async fn extend(&mut self, leadership: &Leadership, remote: &Remote) -> Result<(), Error> {
        let replica = &leadership.store.replica;
        let now = replica.clock.now();
        self.extended_at = Instant::now();
        let index = leadership.confirm().await?;
        while !self.has_gap && self.chain.position.index < index {
            // The log counts memory, so a slice of small entries fills only a tenth of an object.
            if self.chain.inline_bytes() >= OBJECT_BYTES / 2 {
                self.spill(leadership, remote).await?;
            }
            let end = self.chain.position.index;
            let slice = replica.log.read(end + 1, index, OBJECT_BYTES);
            let entries = slice.map(|it| it.entries).unwrap_or_default();
            let Some(last) = entries.last() else {
                self.has_gap = true;
                break;
            };
            let history =
                Some(replica.links.history()).filter(|it| it.formation == leadership.formation);
            let history = history.ok_or_else(no_majority)?;
            let frames = self.chain.extend_inline(history, Position::at(last.log_id));
            self.recovery_edits.drain(..).for_each(|entry| push_entry(frames, end, &entry));
            for entry in &entries {
                if let EntryPayload::Normal(proposal) = &entry.payload {
                    push_entry(frames, entry.log_id.index, &proposal.0);
                }
            }
        }
        if !self.has_gap {
            self.chain.complete_at = now;
        }
        let before =
            std::mem::replace(&mut self.applied_for, leadership.store.permit().apply_time());
        self.chain.extension.replay_time += self.applied_for.saturating_sub(before);
        self.carried += self.chain.inline_bytes();
        self.chain.extension.since = Some(Timestamp::ZERO);
        let stays_inline = self.carried <= INLINE_BYTES_MAX
            && self.chain.inline_time() < INLINE_TIME_MAX
            && !leadership.store.permit().is_shut();
        if stays_inline { Ok(()) } else { self.spill(leadership, remote).await }
    }

    /// Moves the inline entries to objects.
    async fn spill(&mut self, leadership: &Leadership, remote: &Remote) -> Result<(), Error> {
        if self.chain.inline_bytes() > 0 {
            let new = || Run::new(sequence(leadership), leadership.store.replica.random_u64());
            let run = self.run.take().unwrap_or_else(new);
            let run = remote.write_inline(&self.chain, run).await?;
            self.chain.entries.retain(|it| it.id != run.id);
            self.chain.entries.push(run);
            self.run = Some(run);
        }
        self.chain.extension.inline = None;
        self.carried = 0;
        Ok(())
    }

    /// Extends the chain, and hands it to the next renewal.
    async fn upload(&mut self, leadership: &Leadership, remote: &Remote) {
        let result = self.extend(leadership, remote).boxed().await;
        if result.is_ok() {
            *leadership.uploaded.lock() = Some(self.chain.clone());
            leadership.wake_renewal.notify_one();
        }
        *leadership.upload_failure.lock() = result.as_ref().err().map(StoreFailure::from);
        self.lacks_room = result.is_err_and(|it| it.is_full()) || self.fills_volume(remote).await;
    }

    /// Returns `true` if the entries take more room than their snapshot, and than is left.
    async fn fills_volume(&self, remote: &Remote) -> bool {
        let bytes: u64 = self.chain.entries.iter().map(|it| it.bytes).sum();
        bytes > self.chain.snapshot.bytes
            && remote.bucket.free_bytes().await.is_some_and(|free| bytes > free)
    }

    /// Waits until there are new entries and their interval has passed, until a caller waits for
    /// them, or until a renewal is due.
    async fn pause(&self, leadership: &Leadership, remote: &Remote) {
        let is_idle = || {
            leadership.store.replica.state.applied_index() <= self.chain.position.index
                && self.extended_at.elapsed() < leadership.renewal_interval()
                && leadership.upload_failure.lock().is_none()
        };
        let due = async {
            sleep_until(self.extended_at + remote.access.options.upload_interval()).await;
            while is_idle() {
                beat::next(timeouts::POLL_INTERVAL).await;
            }
        };
        let can_hurry = !self.has_gap && leadership.upload_failure.lock().is_none();
        tokio::select! {
            biased;
            () = leadership.wake_upload.notified() => {}
            () = upload_on_demand::due(leadership, remote, self.extended_at), if can_hurry => {}
            () = due => {}
        }
        // The head could not be written sooner, and can now carry the entries of that wait too.
        remote.await_write_slot().await;
    }
}

fn sequence(leadership: &Leadership) -> u64 {
    leadership.written.borrow().as_ref().map_or(0, |it| it.sequence)
}

/// Waits for a confirmed head whose snapshot is not `except`.
async fn next_head(
    leadership: &Leadership,
    except: Option<Run>,
) -> Option<(Arc<Head>, Arc<Remote>)> {
    let mut written = leadership.written.subscribe();
    let is_new =
        |it: &Option<Arc<Head>>| it.as_ref().is_some_and(|it| Some(it.chain.snapshot) != except);
    let head = written.wait_for(is_new).await.ok()?.clone()?;
    Some((head, leadership.store.remote(&leadership.address).ok()?))
}

/// Stores the applied state as a new chain.
pub(super) async fn snapshot(
    leadership: &Leadership,
    remote: &Remote,
    sequence: u64,
) -> Result<Chain, Error> {
    let replica = &leadership.store.replica;
    let now = replica.clock.now();
    leadership.confirm().await?;
    let taken = replica.between_entries(|| replica.state.snapshot());
    let (meta, snapshot) = taken.ok_or_else(no_majority)?;
    let applied_for = leadership.store.permit().apply_time();
    let position = Position::at(meta.last_log_id.ok_or_else(no_majority)?);
    let needed = *leadership.store.permit().stored_index.lock();
    *leadership.store.permit().stored_index.lock() = needed.or(Some(position.index));
    tracing::debug!(index = position.index, "storing a snapshot");
    let run = Run::new(sequence, replica.random_u64());
    let place = (replica.links.history(), position);
    let chain = remote.write_snapshot(run, &snapshot, place, now).boxed().await;
    replica.state.drop_in_background(snapshot);
    let mut chain = chain?;
    chain.extension.replay_time =
        leadership.store.permit().apply_time().saturating_sub(applied_for);
    Ok(chain)
}

/// Keeps the stored copy one upload interval behind the log.
pub(super) async fn run(leadership: &Leadership) {
    let Some((head, remote)) = next_head(leadership, None).await else { return };
    let mut tail = Tail::new(leadership, head.chain.clone());
    remote.begin_uploads(&head);
    let mut tried_at = None;
    let mut retry_at = Instant::now();
    loop {
        *leadership.store.permit().stored_index.lock() =
            (!tail.has_gap).then_some(tail.chain.position.index);
        tail.upload(leadership, &remote).await;
        let started = Instant::now();
        // Only a renewal since the last attempt shows that a snapshot is worth its cost.
        if tail.needs_snapshot(leadership)
            && started >= retry_at
            && tried_at.replace(sequence(leadership)) != Some(sequence(leadership))
        {
            let meanwhile = async {
                loop {
                    tail.pause(leadership, &remote).await;
                    tail.upload(leadership, &remote).await;
                }
            };
            let stored = tokio::select! {
                biased;
                stored = snapshot(leadership, &remote, sequence(leadership)) => stored,
                () = meanwhile => return,
            };
            match async { replace(leadership, &remote, &mut tail, stored?).await }.await {
                Ok(()) => continue,
                Err(error) => {
                    tracing::warn!(%error, store = leadership.address, "cannot store a snapshot");
                    if error.is_full() {
                        // Each attempt takes the room that the entries need.
                        let pause = (started.elapsed() * 10).min(timeouts::TRANSFER_TIMEOUT);
                        retry_at = Instant::now() + pause;
                    }
                }
            }
        }
        tail.pause(leadership, &remote).await;
    }
}

/// Replaces `tail` by `chain` once that has caught up, so that the stored copy never goes back.
async fn replace(
    leadership: &Leadership,
    remote: &Remote,
    tail: &mut Tail,
    chain: Chain,
) -> Result<(), Error> {
    let mut new = Tail::new(leadership, chain);
    let archived = leadership.uploaded.lock().clone().unwrap_or_else(|| tail.chain.clone());
    remote.archive(&archived, archived.complete_at).await?;
    let bare = new.chain.clone();
    match new.extend(leadership, remote).boxed().await {
        Err(error) if !error.is_full() => return Err(error),
        // The later entries may fit once a head has let go of the old chain.
        Err(_)
            if bare.position.index >= archived.position.index
                || archived.history.formation != leadership.formation =>
        {
            *leadership.uploaded.lock() = Some(bare);
            leadership.wake_renewal.notify_one();
            *tail = new;
        }
        Err(error) => {
            remote.discard(bare.snapshot, 0).await;
            for run in new.chain.entries {
                remote.discard(run, 0).await;
            }
            return Err(error);
        }
        Ok(())
            if tail.chain.history.formation != leadership.formation
                || new.chain.position.index >= tail.chain.position.index =>
        {
            *tail = new
        }
        Ok(()) => {}
    }
    Ok(())
}

fn not_pruned(error: &Error) -> StoreFailure {
    StoreFailure::new(
        FailureKind::NotPruned,
        format_args!("old objects cannot be removed: {error}"),
    )
}

/// After each new snapshot, and once an hour, writes the spare head and deletes old objects.
pub(super) async fn prune(leadership: &Leadership) {
    let mut pruned = None;
    loop {
        let Ok(next) = timeout(timeouts::TOUCH_INTERVAL, next_head(leadership, pruned)).await
        else {
            pruned = None;
            continue;
        };
        let Some((head, remote)) = next else { return };
        let failure = remote.delete_garbage(&head).await.err();
        *leadership.prune_failure.lock() = failure.as_ref().map(not_pruned);
        match failure {
            None => pruned = Some(head.chain.snapshot),
            Some(_) => beat::next(timeouts::SILENCE_TIMEOUT).await,
        }
    }
}
