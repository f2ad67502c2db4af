//! The sending side of following: committed entries, encoded once, and snapshots in chunks.
//!
//! `sources.rs` decides which nodes are fed. Invariants: this node relays only what it has applied,
//! under the vote of an elected leader whose log has all of it; a follower costs no memory here
//! except its stream's buffer.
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
use tokio::sync::watch;
use tokio::time::{Instant, timeout};

use super::followers::{Fed, HELD_MAX, SnapshotInUse};
use super::pulse;
use super::ring::Found;
use super::shared::Observers;
use super::sources::{self, Supplier};
use crate::codec;
use crate::consensus::replica::raft::{LogId, SnapshotMeta, Types, Vote};
use crate::consensus::replica::wire::{Alive, Begun, Supply, Urgency, Wish};
use crate::ids::{NodeId, Placement};
use crate::time::beat;
use crate::transport::{Error, FrameSender, Inbound};

/// About how many bytes of entries go into one frame, unless one entry alone is larger.
const FRAME_BYTES: usize = 1024 * 1024;
/// How long a follower may take until it has said what it wants, and a snapshot until it is taken.
const PATIENCE: Duration = Duration::from_secs(10);
/// How many frames, each follower's counted, go without a pause: one follower that waits for each of its writes needs no more.
const AT_ONCE: usize = 16;
/// The most other sources that a refusal names.
const NAMED_MAX: usize = 32;

impl Observers {
    /// The vote to relay entries up to `last` under: the one of a leader that was elected and has them all. The leader of the
    /// last one did; one that this node follows now does too, since a leader's log has all that was committed before.
    fn vote_for(&self, last: LogId) -> Vote {
        let own = self.replica.raft().server_metrics().borrow_watched().vote;
        let of_entry = Vote { leader_id: *last.committed_leader_id(), committed: true };
        if own.committed && own.leader_id > of_entry.leader_id { own } else { of_entry }
    }

    /// How this node is as a source.
    fn alive(&self) -> Alive {
        let (age, depth) = self.freshness();
        let vote = self.replica.raft().server_metrics().borrow_watched().vote;
        let age_ms = u64::try_from(age.as_millis()).unwrap_or(u64::MAX);
        Alive { committed: self.replica.state.applied_index(), vote, age_ms, depth }
    }

    fn admit(&self, urgency: Urgency, fed: usize) -> Result<(), &'static str> {
        let voters = self.replica.voters();
        let (age, depth) = self.freshness();
        let sessions = self.replica.state.sessions();
        let observers = sessions.borrow().values().filter(|p| !voters.contains(&p.node)).count();
        let supplier = Supplier {
            leads: self.replica.is_leader(),
            votes: voters.contains(&self.replica.node),
            voters: voters.len(),
            observers,
            fed,
            fed_max: self.replica.config.followers_max.max(1),
            fed_by_leader_max: self.replica.config.followers_of_leader_max,
            depth,
            is_fresh: age <= sources::stale_after(self.replica.timing().election_max),
        };
        sources::admit(&supplier, urgency)
    }

    /// The voters and this node's own followers, for one that is refused.
    fn other_sources(&self) -> Vec<(NodeId, Placement)> {
        let membership = self.replica.membership();
        let voters = self.replica.voters();
        let voting = voters.iter().filter_map(|id| Some((*id, membership.get_node(id)?.clone())));
        let fed = self.followers.nodes();
        let sessions = self.replica.state.sessions();
        let sessions = sessions.borrow();
        let following = sessions.values().filter(|peer| fed.contains(&peer.node));
        let following = following.map(|peer| (peer.node, peer.placement.clone()));
        voting.chain(following).take(NAMED_MAX).collect()
    }
}

/// Encodes entries of the log, from `from` to `to` or as many as one frame takes. Gives the frame and its last index; none
/// when the log does not have them any more.
fn encode(shared: &Observers, from: u64, to: u64) -> Option<(Bytes, u64)> {
    let piece = shared.replica.log.read(from, to, FRAME_BYTES)?;
    let last = piece.entries.last()?.log_id();
    let request = AppendEntriesRequest::<Types> {
        vote: shared.vote_for(last),
        prev_log_id: piece.before,
        entries: piece.entries,
        leader_commit: Some(last),
    };
    Some((codec::encode(&Supply::Entries(request)), last.index()))
}

/// Makes frames of what is applied, while this node has a follower. Runs until the node is dropped.
pub(crate) async fn run(shared: Arc<Observers>) {
    let followers = &shared.followers;
    let mut applied = shared.replica.state.applied();
    let mut count = followers.count.subscribe();
    let (mut since, mut sent) = (Instant::now(), 0_usize);
    loop {
        let waited = timeout(HELD_MAX, count.wait_for(|count| *count > 0)).await;
        let waited = waited.map(|ended| ended.is_ok());
        followers.forget_unused();
        match waited {
            Err(_) => continue,
            Ok(false) => return,
            Ok(true) => {}
        }
        let head = followers.ring.lock().head();
        tokio::select! {
            moved = applied.wait_for(|index| Some(*index) > head) => if moved.is_err() { return },
            _ = count.changed() => continue,
            () = tokio::time::sleep(HELD_MAX) => continue,
        }
        let pause = shared.replica.config.relay_pause;
        if since.elapsed() >= pause {
            (since, sent) = (Instant::now(), 0);
        }
        fill(&shared);
        sent = sent.saturating_add(followers.fed());
        // What comes meanwhile goes into one frame; what comes after a quiet time, or for a few followers, goes at once.
        if sent >= AT_ONCE {
            tokio::time::sleep_until(since + pause).await;
        }
    }
}

/// Adds frames up to what is applied now.
fn fill(shared: &Observers) {
    let bytes_max =
        usize::try_from(shared.replica.config.relay_bytes.as_u64()).unwrap_or(usize::MAX);
    let applied = shared.replica.state.applied_index();
    let vote = shared.replica.raft().server_metrics().borrow_watched().vote;
    shared.followers.ring.lock().set_leader((vote.leader_id.term, vote.leader_id.node_id));
    loop {
        let head = shared.followers.ring.lock().head();
        let Some(head) = head.filter(|head| *head < applied) else {
            return;
        };
        let encoded = encode(shared, head.saturating_add(1), applied);
        let mut ring = shared.followers.ring.lock();
        if ring.head() != Some(head) {
            return;
        }
        match encoded {
            Some((bytes, last)) => ring.push(last, bytes, bytes_max),
            // Applied by a snapshot: the followers need that too.
            None => ring.reset(Some(applied)),
        }
        let head = ring.head().unwrap_or(applied);
        drop(ring);
        shared.followers.head.send_replace(head);
    }
}

/// Serves a follower, until it goes or is too slow.
pub(crate) async fn serve(shared: &Observers, inbound: Inbound) -> Result<(), Error> {
    let Inbound { mut sender, mut receiver, .. } = inbound;
    let Ok(first) = timeout(PATIENCE, receiver.receive()).await else {
        return Ok(());
    };
    let Some(Ok(wish)) = first?.map(|frame| codec::decode::<Wish>(&frame)) else {
        return Ok(());
    };
    let next = wish.applied.map_or(0, |id| id.index().saturating_add(1));
    let fed = Fed { node: wish.node, next };
    let admitted = if shared.replica.is_member() && wish.node != shared.replica.node {
        let admit = |fed| shared.admit(wish.urgency, fed);
        is_shared_past(shared, &wish)
            .and_then(|()| {
                shared.replica.links.host.share().map_err(|_| "it may not share its state")
            })
            .and_then(|()| shared.followers.enter(fed, shared.replica.state.applied_index(), admit))
    } else {
        Err("it has nothing yet")
    };
    let place = match admitted {
        Ok(place) => place,
        Err(reason) => {
            let refused =
                Supply::Refused { reason: reason.to_owned(), others: shared.other_sources() };
            sender.send(codec::encode(&refused)).await?;
            sender.finish();
            return Ok(());
        }
    };
    tracing::debug!(node = %wish.node, next, "feeding a follower");
    let head = shared.followers.head.subscribe();
    let feed =
        Feed { shared, sender, number: place.number, next, begun: wish.begun, told: None, head };
    tokio::select! {
        ended = feed.run() => ended,
        gone = receiver.receive() => gone.map(|_| ()),
    }
}

/// Tells whether the follower's last entry is the one that stands at its place here.
fn is_shared_past(shared: &Observers, wish: &Wish) -> Result<(), &'static str> {
    let differs = |id: LogId| shared.replica.log.id_at(id.index()).is_some_and(|own| own != id);
    let is_committed = |id: &LogId| id.index() <= shared.replica.state.applied_index();
    if wish.applied.filter(is_committed).is_some_and(differs) {
        tracing::error!(node = %wish.node, applied = ?wish.applied, "a follower has another past");
        return Err("another past");
    }
    Ok(())
}

fn over(reason: &str) -> Error {
    Error::Closed { reason: reason.to_owned() }
}

/// The stream to one follower.
struct Feed<'a> {
    shared: &'a Observers,
    sender: FrameSender,
    number: u64,
    next: u64,
    begun: Option<Begun>,
    /// When it was last told how this node is.
    told: Option<Instant>,
    head: watch::Receiver<u64>,
}

impl Feed<'_> {
    async fn run(mut self) -> Result<(), Error> {
        if self.next == 0 && self.begun.is_some() {
            self.tell().await?;
            self.send_snapshot().await?;
        }
        loop {
            self.tell().await?;
            self.head.mark_unchanged();
            let found = self.shared.followers.ring.lock().find(self.next);
            match found {
                Found::Frames { mut frames, next } => {
                    self.send_all(&mut frames).await?;
                    self.advance(next)?;
                }
                Found::Log { until } => match encode(self.shared, self.next, until) {
                    Some((frame, last)) => {
                        self.send_all(&mut vec![frame]).await?;
                        self.advance(last.saturating_add(1))?;
                    }
                    None => self.send_snapshot().await?,
                },
                Found::Nothing => {
                    // On the beat, so that one wake-up serves all followers.
                    let due = beat::next(self.due());
                    tokio::select! {
                        biased;
                        _ = self.head.changed() => {}
                        () = due => self.told = None,
                    }
                }
            }
        }
    }

    fn due(&self) -> Duration {
        pulse::period(&self.shared.replica.timing())
    }

    fn advance(&mut self, next: u64) -> Result<(), Error> {
        self.next = next;
        if self.shared.followers.note(self.number, next) {
            return Ok(());
        }
        Err(over("the follower has another stream"))
    }

    /// Tells how this node is, as often as an idle leader sends a heartbeat.
    async fn tell(&mut self) -> Result<(), Error> {
        if self.told.is_some_and(|at| at.elapsed() < self.due()) {
            return Ok(());
        }
        self.advance(self.next)?;
        self.told = Some(Instant::now());
        let alive = codec::encode(&Supply::Alive(self.shared.alive()));
        self.send_all(&mut vec![alive]).await
    }

    async fn send_all(&mut self, frames: &mut Vec<Bytes>) -> Result<(), Error> {
        self.sender.send_moving(frames, self.shared.replica.config.snapshot_idle_timeout).await
    }

    /// Sends the newest snapshot, or goes on with the one that the follower has begun.
    async fn send_snapshot(&mut self) -> Result<(), Error> {
        let SnapshotInUse { meta, snapshot, .. } = self.take_snapshot().await?;
        let Some(last) = meta.last_log_id else {
            return Err(over("an empty snapshot"));
        };
        let begun = self.begun.take().filter(|begun| begun.last == last);
        let from = begun.map_or(0, |begun| begun.chunks);
        let node = self.shared.followers.node(self.number);
        tracing::info!(?node, index = last.index(), from, "sending a snapshot to a follower");
        self.advance(last.index().saturating_add(1))?;
        let vote = self.shared.vote_for(last);
        let start = codec::encode(&Supply::Snapshot { vote, meta, from });
        self.send_all(&mut vec![start]).await?;
        let skipped = usize::try_from(from).unwrap_or(usize::MAX);
        for chunk in snapshot.chunks().skip(skipped) {
            let chunk = chunk.map_err(|error| {
                tracing::error!(%error, "cannot read a snapshot");
                over("its snapshot cannot be read")
            })?;
            self.send_all(&mut vec![codec::encode(&Supply::Chunk(chunk))]).await?;
            self.tell().await?;
            if let Some(held) = self.shared.followers.held.lock().as_mut() {
                held.used = Instant::now();
            }
        }
        self.send_all(&mut vec![codec::encode(&Supply::SnapshotEnd)]).await
    }

    /// The snapshot that others are taking, if entries follow it in the log; else the newest, or a new one.
    async fn take_snapshot(&mut self) -> Result<SnapshotInUse, Error> {
        let deadline = Instant::now() + PATIENCE;
        while Instant::now() < deadline {
            let purged = self.shared.replica.log.purged().map_or(0, |id| id.index());
            let least =
                self.begun.filter(|it| it.chunks == 0).map_or(0, |it| it.last.index()).max(purged);
            let is_usable =
                |meta: &SnapshotMeta| meta.last_log_id.is_some_and(|id| id.index() >= least);
            if let Some(held) =
                self.shared.followers.held.lock().as_mut().filter(|h| is_usable(&h.meta))
            {
                held.used = Instant::now();
                return Ok(held.clone());
            }
            let taken = self.shared.replica.raft().get_snapshot().await;
            let taken = taken.map_err(|_| over("the engine has stopped"))?;
            if let Some(taken) = taken.filter(|taken| is_usable(&taken.meta)) {
                let (meta, snapshot) = (taken.meta, taken.snapshot);
                let held = SnapshotInUse { meta, snapshot, used: Instant::now() };
                *self.shared.followers.held.lock() = Some(held);
                continue;
            }
            // A stopped engine is reported where it stops.
            let _stopped = self.shared.replica.raft().trigger().snapshot().await;
            tokio::time::sleep(self.due()).await;
            self.tell().await?;
        }
        Err(over("no snapshot in time"))
    }
}
