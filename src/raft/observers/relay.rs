//! The sending side of following: committed entries, encoded once, and snapshots in chunks.
//!
//! `sources.rs` decides which followers are accepted. Only applied entries are relayed, under the
//! vote of an elected leader that has them all. A follower costs no memory except its stream's
//! buffer.
//!
//! ```text
//!   applied ─► run: read the log, encode once ─► ring ─► Feed of each follower ─► stream
//!                                                 log ─────────┘   (behind the ring)
//!                                            snapshot ─────────┘   (behind the log)
//! ```

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use openraft::async_runtime::watch::WatchReceiver;
use openraft::entry::RaftEntry;
use openraft::raft::AppendEntriesRequest;
use quorate_base::codec;
use quorate_base::ids::{NodeId, Placement};
use quorate_base::time::{beat, timeouts};
use quorate_net::transport::{Error, FrameSender, Inbound};
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout};

use super::followers::{Follower, SNAPSHOT_TTL, SnapshotInUse};
use super::idle_timer;
use super::ring_buffer::Lookup;
use super::shared::Observers;
use super::sources::{self, SourceLoad};
use crate::replica::raft::{LogId, SnapshotMeta, Types, Vote};
use crate::replica::wire::{FollowRequest, RelayFrame, ResumePoint, SourceStatus};

/// Approximate maximum size of a frame, unless a single entry is larger.
const FRAME_BYTES: usize = 1024 * 1024;
/// Timeout for a follower's initial request, and for building a snapshot.
const SETUP_TIMEOUT: Duration = Duration::from_secs(10);
/// Frames sent to all followers within `relay_pause` before batching starts. A single follower that
/// awaits each write stays below this.
const BURST_FRAMES: usize = 16;
/// Maximum number of other sources listed in a refusal.
const REFERRALS_MAX: usize = 32;

impl Observers {
    /// Returns the vote of an elected leader that has all entries up to `last`. That holds for the
    /// leader that wrote `last`, and for any later one, because the entries are committed.
    fn vote_for(&self, last: LogId) -> Vote {
        let current = self.replica.raft().server_metrics().borrow_watched().vote;
        let entry_vote = Vote { leader_id: *last.committed_leader_id(), committed: true };
        if current.committed && current.leader_id > entry_vote.leader_id {
            current
        } else {
            entry_vote
        }
    }

    fn source_status(&self) -> SourceStatus {
        let (age, depth) = self.freshness();
        let vote = self.replica.raft().server_metrics().borrow_watched().vote;
        let age_ms = u64::try_from(age.as_millis()).unwrap_or(u64::MAX);
        SourceStatus { committed: self.replica.state.applied_index(), vote, age_ms, depth }
    }

    /// Returns `true` if no chain of sources connects this node to a voter.
    fn is_detached(&self) -> bool {
        self.freshness().1 >= sources::DEPTH_MAX
    }

    fn admit(&self, request: &FollowRequest, followers: usize) -> Result<(), &'static str> {
        let voters = self.replica.voters();
        let (age, depth) = self.freshness();
        let sessions = self.replica.state.replicas();
        let observers = sessions.borrow().values().filter(|p| !voters.contains(&p.node)).count();
        let load = SourceLoad {
            leads: self.replica.is_leader(),
            votes: voters.contains(&self.replica.node),
            voters: voters.len(),
            observers,
            followers,
            followers_max: self.replica.config.followers_max.max(1),
            leader_followers_max: self.replica.config.followers_of_leader_max,
            depth,
            is_fresh: age <= sources::stale_after(self.replica.timing().election_max),
            is_first_copy: request.applied.is_none()
                && awaited_index(request.resume) <= self.replica.state.applied_index(),
        };
        sources::admit(&load, request.urgency)
    }

    /// Returns the voters and this node's followers, as alternatives for a refused node.
    fn other_sources(&self) -> Vec<(NodeId, Placement)> {
        let membership = self.replica.membership();
        let voters = self.replica.voters();
        let voting = voters.iter().filter_map(|id| Some((*id, membership.get_node(id)?.clone())));
        let followers = self.followers.nodes();
        let sessions = self.replica.state.replicas();
        let sessions = sessions.borrow();
        let following = sessions.values().filter(|peer| followers.contains(&peer.node));
        let following = following.map(|peer| (peer.node, peer.placement.clone()));
        voting.chain(following).take(REFERRALS_MAX).collect()
    }
}

/// Encodes as much of `from..=to` as fits into a frame. Returns the frame and its last index, or
/// `None` if the entries were purged.
fn encode(shared: &Observers, from: u64, to: u64) -> Option<(Bytes, u64)> {
    let slice = shared.replica.log.read(from, to, FRAME_BYTES)?;
    let last = slice.entries.last()?.log_id();
    let request = AppendEntriesRequest::<Types> {
        vote: shared.vote_for(last),
        prev_log_id: slice.prev,
        entries: slice.entries,
        leader_commit: Some(last),
    };
    Some((codec::encode(&RelayFrame::Entries(request)), last.index()))
}

/// Encodes applied entries into the ring while there are followers, until the node is dropped.
pub async fn run(shared: Arc<Observers>) {
    let followers = &shared.followers;
    let mut applied = shared.replica.state.applied();
    let mut count = followers.count.subscribe();
    let mut window_start = Instant::now();
    let mut sent = 0_usize;
    loop {
        let waited = timeout(SNAPSHOT_TTL, count.wait_for(|count| *count > 0)).await;
        let waited = waited.map(|ended| ended.is_ok());
        followers.expire_snapshot();
        match waited {
            Err(_) => continue,
            Ok(false) => return,
            Ok(true) => {}
        }
        let head = followers.ring.lock().head();
        tokio::select! {
            moved = applied.wait_for(|index| Some(*index) > head) => if moved.is_err() { return },
            _ = count.changed() => continue,
            () = sleep(SNAPSHOT_TTL) => continue,
        }
        let pause = shared.replica.config.relay_pause;
        if window_start.elapsed() >= pause {
            (window_start, sent) = (Instant::now(), 0);
        }
        fill_ring(&shared);
        sent = sent.saturating_add(followers.active_count());
        // Under load, pause so that the next entries share a frame. Otherwise add no latency.
        if sent >= BURST_FRAMES {
            tokio::time::sleep_until(window_start + pause).await;
        }
    }
}

/// Encodes the newly applied entries into the ring, a bounded cache of frames that all followers
/// share, and wakes their streams.
pub fn fill_ring(shared: &Observers) {
    let bytes_max =
        usize::try_from(shared.replica.config.relay_bytes.as_u64()).unwrap_or(usize::MAX);
    let applied = shared.replica.state.applied_index();
    let vote = shared.replica.raft().server_metrics().borrow_watched().vote;
    // During an election, frames still get the old vote, so they must go when it has been won.
    if vote.committed {
        shared.followers.ring.lock().set_leader((vote.leader_id.term, vote.leader_id.node_id));
    }
    loop {
        let head = shared.followers.ring.lock().head();
        let Some(head) = head.filter(|head| *head < applied) else {
            return;
        };
        let encoded = encode(shared, head.saturating_add(1), applied);
        let mut ring = shared.followers.ring.lock();
        // The ring was unlocked during encoding, and may have been reset.
        if ring.head() != Some(head) {
            return;
        }
        match encoded {
            Some((bytes, last)) => ring.push(last, bytes, bytes_max),
            // The entries arrived as a snapshot, so the followers need a snapshot too.
            None => ring.reset(Some(applied)),
        }
        let head = ring.head().unwrap_or(applied);
        drop(ring);
        shared.followers.head.send_replace(head);
    }
}

/// Serves a follower until it disconnects or stalls.
pub async fn serve(shared: &Observers, inbound: Inbound) -> Result<(), Error> {
    let Inbound { mut sender, mut receiver, .. } = inbound;
    let Ok(first) = timeout(SETUP_TIMEOUT, receiver.receive()).await else {
        return Ok(());
    };
    let Some(Ok(request)) = first?.map(|frame| codec::decode::<FollowRequest>(&frame)) else {
        return Ok(());
    };
    let next = request.applied.map_or(0, |id| id.index().saturating_add(1));
    let follower = Follower { node: request.node, next };
    let was_detached = shared.is_detached();
    let admitted = if shared.replica.is_member() && request.node != shared.replica.node {
        let admit = |count| shared.admit(&request, count);
        check_log_matches(shared, &request)
            .and_then(|()| {
                shared.replica.links.host.share().map_err(|_| "it may not share its state")
            })
            .and_then(|()| {
                shared.followers.register(follower, shared.replica.state.applied_index(), admit)
            })
    } else {
        Err("it has nothing yet")
    };
    let slot = match admitted {
        Ok(slot) => slot,
        Err(reason) => {
            let refused =
                RelayFrame::Refused { reason: reason.to_owned(), others: shared.other_sources() };
            sender.send(codec::encode(&refused)).await?;
            sender.finish();
            return Ok(());
        }
    };
    tracing::debug!(node = %request.node, next, "feeding a follower");
    let head = shared.followers.head.subscribe();
    let feed = Feed {
        shared,
        sender,
        slot: slot.number,
        next,
        resume: request.resume,
        was_detached,
        last_status: None,
        head,
    };
    let feeding = async {
        // The slot makes the leader remove its mark from the store's head, which ends this wait.
        while shared.replica.keeps_copy() {
            sleep(timeouts::FAST_POLL_INTERVAL).await;
        }
        feed.run().await
    };
    tokio::select! {
        ended = feeding => ended,
        gone = receiver.receive() => gone.map(|_| ()),
    }
}

/// Fails if the follower has applied an entry that conflicts with this node's committed log.
fn check_log_matches(shared: &Observers, request: &FollowRequest) -> Result<(), &'static str> {
    let differs = |id: LogId| shared.replica.log.id_at(id.index()).is_some_and(|local| local != id);
    let is_committed = |id: &LogId| id.index() <= shared.replica.state.applied_index();
    if request.applied.filter(is_committed).is_some_and(differs) {
        tracing::error!(node = %request.node, applied = ?request.applied, "a follower has another past");
        return Err("another past");
    }
    Ok(())
}

/// Returns the lowest index at which a follower accepts a snapshot, if it has named one.
fn awaited_index(resume: Option<ResumePoint>) -> u64 {
    resume.filter(|it| it.chunks == 0).map_or(0, |it| it.last.index())
}

fn closed_error(reason: &str) -> Error {
    Error::Closed { reason: reason.to_owned() }
}

/// The stream to one follower.
struct Feed<'a> {
    shared: &'a Observers,
    sender: FrameSender,
    slot: u64,
    next: u64,
    resume: Option<ResumePoint>,
    was_detached: bool,
    last_status: Option<Instant>,
    head: watch::Receiver<u64>,
}

impl Feed<'_> {
    async fn run(mut self) -> Result<(), Error> {
        // A follower without state is resuming a snapshot, or accepts no entries until it has one.
        if self.next == 0 && (self.resume.is_some() || self.is_detached()) {
            self.send_status().await?;
            self.send_snapshot().await?;
        }
        loop {
            self.send_status().await?;
            // Reset before the lookup, so that a frame pushed after it still wakes this task.
            self.head.mark_unchanged();
            let lookup = self.shared.followers.ring.lock().find(self.next);
            match lookup {
                Lookup::Frames { mut frames, next } => {
                    self.send_all(&mut frames).await?;
                    self.advance(next)?;
                }
                Lookup::Log { until } => match encode(self.shared, self.next, until) {
                    Some((frame, last)) => {
                        self.send_all(&mut vec![frame]).await?;
                        self.advance(last.saturating_add(1))?;
                    }
                    None => self.send_snapshot().await?,
                },
                Lookup::UpToDate => {
                    // Aligned ticks let one wake-up serve all followers.
                    let due = beat::next(self.status_interval());
                    tokio::select! {
                        biased;
                        _ = self.head.changed() => {}
                        () = due => self.last_status = None,
                    }
                }
            }
        }
    }

    /// Returns `true` if this node is detached, or was when it admitted the follower. It may then
    /// refuse a follower that returns for the rest of the log, so its snapshot must be complete.
    fn is_detached(&self) -> bool {
        self.was_detached || self.shared.is_detached()
    }

    fn status_interval(&self) -> Duration {
        idle_timer::period(&self.shared.replica.timing())
    }

    fn advance(&mut self, next: u64) -> Result<(), Error> {
        self.next = next;
        if self.shared.followers.set_next(self.slot, next) {
            return Ok(());
        }
        Err(closed_error("the follower has another stream"))
    }

    /// Sends this node's status, at most once per idle heartbeat interval.
    async fn send_status(&mut self) -> Result<(), Error> {
        if self.last_status.is_some_and(|at| at.elapsed() < self.status_interval()) {
            return Ok(());
        }
        self.advance(self.next)?;
        self.last_status = Some(Instant::now());
        let alive = codec::encode(&RelayFrame::Status(self.shared.source_status()));
        self.send_all(&mut vec![alive]).await
    }

    async fn send_all(&mut self, frames: &mut Vec<Bytes>) -> Result<(), Error> {
        self.sender.send_moving(frames, self.shared.replica.config.snapshot_idle_timeout).await
    }

    /// Sends a snapshot, resuming the follower's partial transfer if possible.
    async fn send_snapshot(&mut self) -> Result<(), Error> {
        let SnapshotInUse { meta, snapshot, .. } = self.take_snapshot().await?;
        let Some(last) = meta.last_log_id else {
            return Err(closed_error("an empty snapshot"));
        };
        let resume = self.resume.take().filter(|resume| resume.last == last);
        let from = resume.map_or(0, |resume| resume.chunks);
        let node = self.shared.followers.node(self.slot).map(tracing::field::display);
        tracing::info!(node, index = last.index(), from, "sending a snapshot to a follower");
        // Advance first, so that compaction keeps the entries that follow the snapshot.
        self.advance(last.index().saturating_add(1))?;
        let vote = self.shared.vote_for(last);
        let start = codec::encode(&RelayFrame::Snapshot { vote, meta, from });
        self.send_all(&mut vec![start]).await?;
        let skipped = usize::try_from(from).unwrap_or(usize::MAX);
        for chunk in snapshot.chunks().skip(skipped) {
            let chunk = chunk.map_err(|error| {
                tracing::error!(%error, "cannot read a snapshot");
                closed_error("its snapshot cannot be read")
            })?;
            self.send_all(&mut vec![codec::encode(&RelayFrame::Chunk(chunk))]).await?;
            self.send_status().await?;
            if let Some(cached) = self.shared.followers.snapshot.lock().as_mut() {
                cached.last_used = Instant::now();
            }
        }
        self.send_all(&mut vec![codec::encode(&RelayFrame::SnapshotEnd)]).await
    }

    /// Returns a snapshot that the log continues from: the cached one, the latest, or a new one.
    async fn take_snapshot(&mut self) -> Result<SnapshotInUse, Error> {
        let deadline = Instant::now() + SETUP_TIMEOUT;
        let floor = if self.is_detached() { self.shared.replica.state.applied_index() } else { 0 };
        while Instant::now() < deadline {
            let purged = self.shared.replica.log.purged().map_or(0, |id| id.index());
            let min_index = awaited_index(self.resume).max(purged).max(floor);
            let is_usable =
                |meta: &SnapshotMeta| meta.last_log_id.is_some_and(|id| id.index() >= min_index);
            if let Some(cached) =
                self.shared.followers.snapshot.lock().as_mut().filter(|h| is_usable(&h.meta))
            {
                cached.last_used = Instant::now();
                return Ok(cached.clone());
            }
            let latest = self.shared.replica.raft().get_snapshot().await;
            let latest = latest.map_err(|_| closed_error("the engine has stopped"))?;
            if let Some(latest) = latest.filter(|latest| is_usable(&latest.meta)) {
                let meta = latest.meta;
                let snapshot = latest.snapshot;
                let cached = SnapshotInUse { meta, snapshot, last_used: Instant::now() };
                *self.shared.followers.snapshot.lock() = Some(cached);
                continue;
            }
            // `tasks::failed` reports a stopped engine.
            let _stopped = self.shared.replica.raft().trigger().snapshot().await;
            sleep(idle_timer::check_period(&self.shared.replica.timing())).await;
            self.send_status().await?;
        }
        Err(closed_error("no snapshot in time"))
    }
}
