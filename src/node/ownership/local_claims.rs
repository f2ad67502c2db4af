//! Tracks the claims (cluster-wide named locks) that this process holds, and keeps that record in
//! step with the replicated state.
//!
//! A holder must learn when the cluster has taken its lock away, and a lock must not stay taken
//! when nothing holds it. So this ends a claim that the state no longer has, and releases a name
//! whose claim was dropped or whose request had an unknown outcome. Invariant: this process runs
//! one operation per name at a time, so a delayed release cannot end a later claim.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use quorate_base::ordered::{OrdMap, OrdSet};
use quorate_cluster::Consensus;
use quorate_data::command::{ClaimCommand, Command, Operation, Request};
use tokio::sync::{Notify, watch};
use tokio::time::{sleep, timeout, timeout_at};

use super::claims;
use crate::node::events::EventBus;
use crate::node::handles::Handles;
use crate::node::overview::Recorder;
use crate::node::{ClaimError, Error, Event, Node};

const RELEASE_BATCH_MAX: usize = 256;
const RETRY_DELAY: Duration = Duration::from_millis(100);
const RELEASE_TIMEOUT: Duration = Duration::from_secs(1);
/// Claims taken over from one node within this window become one history entry.
const MOVE_BATCH_WINDOW: Duration = Duration::from_millis(500);

#[derive(Debug, Default)]
struct ClaimTable {
    /// Each claim's epoch, and a sender that signals the claim's end when dropped.
    held: OrdMap<Bytes, (u64, watch::Sender<()>)>,
    pending: OrdSet<Bytes>,
    to_release: OrdSet<Bytes>,
}

impl ClaimTable {
    fn end(&mut self, name: &Bytes, epoch: u64) -> bool {
        let is_held = self.held.get(name).is_some_and(|(current, _)| *current == epoch);
        is_held && self.held.remove(name).is_some()
    }

    fn is_busy(&self, name: &Bytes) -> bool {
        self.pending.contains(name) || self.to_release.contains(name)
    }
}

/// The names that this process holds, is acquiring or is releasing.
pub(in crate::node) struct LocalClaims {
    names: Mutex<ClaimTable>,
    /// Notified when a name leaves `pending` or `to_release`.
    settled: Notify,
    release_queued: Notify,
    /// Takeovers not yet in the history: `(former owner, is_room)` to `(count, first name)`.
    moves: Mutex<OrdMap<(u64, bool), (usize, Bytes)>>,
    moved: Notify,
    /// The highest epoch granted to this node or carried over from another cluster.
    highest_epoch: AtomicU64,
    /// Notified when the replicated epoch counter may be below `highest_epoch`.
    epoch_check: Notify,
    /// Set by [`Node::note_crash`].
    has_crashed: AtomicBool,
    consensus: Consensus,
    events: Arc<EventBus>,
    recorder: Arc<Recorder>,
}

impl LocalClaims {
    pub(in crate::node) fn new(
        handles: &Handles,
        events: &Arc<EventBus>,
        recorder: &Arc<Recorder>,
    ) -> Self {
        Self {
            names: Mutex::default(),
            settled: Notify::new(),
            release_queued: Notify::new(),
            moves: Mutex::default(),
            moved: Notify::new(),
            highest_epoch: AtomicU64::new(0),
            epoch_check: Notify::new(),
            has_crashed: AtomicBool::new(false),
            consensus: handles.consensus.clone(),
            events: Arc::clone(events),
            recorder: Arc::clone(recorder),
        }
    }

    /// Ends a claim that the replicated state no longer has.
    pub(in crate::node) fn end(&self, name: &Bytes, epoch: u64) {
        self.names.lock().end(name, epoch);
    }

    pub(in crate::node) fn queue_release(&self, name: &Bytes, epoch: u64) {
        let mut names = self.names.lock();
        if names.end(name, epoch) {
            names.to_release.insert(name.clone());
            self.release_queued.notify_one();
        }
    }

    pub(in crate::node) fn highest_epoch(&self) -> u64 {
        self.highest_epoch.load(Ordering::Relaxed)
    }

    /// Records the last epoch of a cluster that this node has left.
    pub(in crate::node) fn carry_over_epoch(&self, epoch: u64) {
        self.highest_epoch.fetch_max(epoch, Ordering::Relaxed);
        self.epoch_check.notify_one();
    }

    pub(in crate::node) fn count_move(&self, former: u64, name: &Bytes) {
        let is_room = name.starts_with(crate::node::overview::ROOM_PREFIX.as_bytes());
        self.moves.lock().entry((former, is_room)).or_insert_with(|| (0, name.clone())).0 += 1;
        self.moved.notify_one();
    }

    pub(in crate::node) fn note_crash(&self) {
        self.has_crashed.store(true, Ordering::Relaxed);
    }

    /// Releases the claims that were taken over and not saved since. Otherwise the end of this
    /// session could count as a crash that their saved state has caused.
    pub(in crate::node) async fn release_on_leave(&self, node: &Node) {
        let consensus = &self.consensus;
        let is_clean = !self.has_crashed.load(Ordering::Relaxed);
        if !is_clean || consensus.session().is_none() {
            return;
        }
        self.names.lock().held.clear();
        let on_probation = consensus.owned_claims().into_iter().filter(|(_, is_on)| *is_on);
        let releases: Vec<_> = on_probation.map(|(name, _)| release(&name)).collect();
        if !releases.is_empty() {
            // On a timeout, the end of the session releases them.
            let _timed_out = timeout(RELEASE_TIMEOUT, Box::pin(node.execute(releases))).await;
        }
    }

    fn owns(&self, name: &[u8], epoch: u64) -> bool {
        self.consensus.owned_epoch(name) == Some(epoch)
    }

    /// Drops local claims that the replicated state lacks. Also releases names that only the
    /// replicated state shows as held, since a recovery can undo a release.
    fn reconcile(&self) {
        let mut names = self.names.lock();
        names.held.retain(|name, (epoch, _)| self.owns(name, *epoch));
        let owned = self.consensus.owned_claims().into_iter().map(|(name, _)| name);
        let orphans: Vec<Bytes> =
            owned.filter(|name| !names.held.contains_key(name) && !names.is_busy(name)).collect();
        if !orphans.is_empty() {
            names.to_release.extend(orphans);
            self.release_queued.notify_one();
        }
    }

    /// Reconciles the claims whenever a session ends or a snapshot replaces the state.
    async fn reconcile_loop(&self) {
        let mut sessions = self.consensus.sessions();
        let mut events = self.events.subscribe();
        loop {
            tokio::select! {
                biased;
                changed = sessions.changed() => if changed.is_err() { return },
                event = events.next() => match event {
                    Some(Event::SessionLost { .. } | Event::Missed { .. }) => {}
                    Some(_) => continue,
                    None => return,
                },
            }
            self.reconcile();
            self.epoch_check.notify_one();
        }
    }

    async fn release_loop(&self, node: &Node) {
        loop {
            let batch: Vec<Bytes> =
                self.names.lock().to_release.iter().take(RELEASE_BATCH_MAX).cloned().collect();
            if batch.is_empty() {
                self.release_queued.notified().await;
                continue;
            }
            if node.execute(batch.iter().map(release).collect()).await.iter().any(Result::is_err) {
                sleep(RETRY_DELAY).await;
                continue;
            }
            let mut names = self.names.lock();
            for name in &batch {
                names.to_release.remove(name);
            }
            self.settled.notify_waiters();
        }
    }

    async fn raise_epochs(&self, node: &Node) {
        loop {
            self.epoch_check.notified().await;
            // A refusal means that the cluster does not support claims yet. The next claim retries.
            while let Err(ClaimError::Unanswered(_)) = claims::raise_epochs(node).await {
                sleep(RETRY_DELAY).await;
            }
        }
    }

    async fn record_moves(&self) {
        loop {
            self.moved.notified().await;
            sleep(MOVE_BATCH_WINDOW).await;
            let moves = std::mem::take(&mut *self.moves.lock());
            for ((former, _), (count, first)) in moves {
                self.recorder.record_claims_moved(former, count, &first);
            }
        }
    }
}

/// Guards this process's only in-flight request for a name. Releases it if dropped unresolved.
pub(in crate::node) struct PendingClaim<'a> {
    claims: &'a LocalClaims,
    name: &'a Bytes,
    release_on_drop: bool,
}

impl<'a> PendingClaim<'a> {
    /// Waits for other local operations on `name`. Returns `None` if this process holds it.
    pub(in crate::node) async fn begin(
        claims: &'a LocalClaims,
        name: &'a Bytes,
    ) -> Result<Option<Self>, Error> {
        let deadline = claims.consensus.deadline();
        loop {
            // Create the future before checking, so that no wakeup is missed.
            let settled = claims.settled.notified();
            {
                let mut names = claims.names.lock();
                if names.held.get(name).is_some_and(|(epoch, _)| claims.owns(name, *epoch)) {
                    return Ok(None);
                }
                names.held.remove(name);
                if !names.is_busy(name) {
                    names.pending.insert(name.clone());
                    return Ok(Some(Self { claims, name, release_on_drop: true }));
                }
            }
            timeout_at(deadline, settled).await.map_err(|_| Error::TryAgain)?;
        }
    }

    /// Records that the name was definitely not acquired.
    pub(in crate::node) fn refused(mut self) {
        self.release_on_drop = false;
    }

    /// Records the grant. The returned channel closes when the claim ends, possibly at once.
    pub(in crate::node) fn granted(mut self, epoch: u64) -> watch::Receiver<()> {
        self.claims.highest_epoch.fetch_max(epoch, Ordering::Relaxed);
        let (sender, receiver) = watch::channel(());
        let mut names = self.claims.names.lock();
        self.release_on_drop = !self.claims.owns(self.name, epoch);
        if !self.release_on_drop {
            names.held.insert(self.name.clone(), (epoch, sender));
        }
        drop(names);
        receiver
    }
}

impl Drop for PendingClaim<'_> {
    fn drop(&mut self) {
        let claims = self.claims;
        let mut names = claims.names.lock();
        names.pending.remove(self.name);
        if self.release_on_drop {
            names.to_release.insert(self.name.clone());
            claims.release_queued.notify_one();
        }
        claims.settled.notify_waiters();
    }
}

fn release(name: &Bytes) -> Request {
    let command = ClaimCommand::Release { name: name.clone(), epoch: None, state: None };
    Request::One(Operation::new(0, Command::Claim(command)))
}

/// Runs the claim tasks until the node leaves or fails, then ends all its claims.
pub(in crate::node) async fn run(node: Node) {
    let claims = &node.0.local_claims;
    let _end = EndClaims(claims);
    tokio::select! {
        biased;
        () = node.ends() => {}
        () = claims.reconcile_loop() => {}
        () = claims.release_loop(&node) => {}
        () = claims.raise_epochs(&node) => {}
        () = claims.record_moves() => {}
    }
}

/// Tells the holders of all claims that they have lost them, even after a panic.
struct EndClaims<'a>(&'a LocalClaims);

impl Drop for EndClaims<'_> {
    fn drop(&mut self) {
        self.0.names.lock().held.clear();
    }
}
