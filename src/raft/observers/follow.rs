//! The receiving side of following: an observer gets committed entries from one source at a time.
//!
//! Chooses the source, decides when to switch, and keeps a partly received snapshot. Input is
//! validated first, because the engine stops on anything that a leader could not have sent.
//!
//! Why this is sound: each received entry is committed, under the vote of an elected leader whose
//! log contains it. To the engine, the source looks like that leader, slow but truthful. An
//! observer acknowledges nothing to a leader, so it never counts towards a majority. A later leader
//! that adds this node finds a log that agrees with its own. A node outside the membership never
//! starts an election, however long it hears nothing.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use openraft::async_runtime::watch::WatchReceiver;
use openraft::raft::AppendEntriesRequest;
use quorate_base::codec;
use quorate_base::ids::{FormationId, NodeId};
use quorate_base::time::beat;
use quorate_disk::locks::Evidence;
use quorate_net::transport::{Class, FrameReceiver, Peer};
use tokio::sync::RwLockReadGuard;
use tokio::time::{Instant, timeout};

use super::idle_timer;
use super::intake::{Intake, PartialSnapshot};
use super::shared::Observers;
use super::sources::{self, Attempt, Candidates, RoleStatus};
use crate::config::Timing;
use crate::replica::peers::REGION_RTT_MAX;
use crate::replica::raft::{Vote, foreign_id};
use crate::replica::settings::Ticker;
use crate::replica::wire::{
    Answer, Call, FollowRequest, RelayFrame, ResumePoint, SourceStatus, Urgency,
};

const OPEN_TIMEOUT: Duration = Duration::from_secs(1);
/// Delay before the next round when no source accepts this node.
const RETRY_DELAY: Duration = Duration::from_millis(200);
/// Heartbeat intervals without data after which the source counts as lost.
const SILENT_HEARTBEATS: u32 = 10;
/// How long to follow a source in another region before switching to a closer one. A voter in
/// this region is tried sooner, with pauses that grow to this time, since it may refuse.
const FAR_SOURCE_GRACE: Duration = Duration::from_secs(20);
/// Frames above this size get a longer timeout, for slow links.
const LARGE_FRAME_BYTES: usize = 64 * 1024;

impl Observers {
    fn must_follow(&self) -> bool {
        let leads = self.replica.is_leader();
        let silence = if leads {
            self.replica.quorum_age().unwrap_or(Duration::MAX)
        } else {
            self.contact.silence()
        };
        sources::must_follow(&RoleStatus {
            has_formation: self.replica.links.formation().is_some(),
            leads,
            is_handing_over: leads && self.replica.lease.is_renounced(self.replica.log.vote()),
            votes: self.replica.votes(),
            silence,
            election_max: self.replica.timing().election_max,
        })
    }

    /// Transfers leadership to start a new term, because a removed node has voted in a later one.
    /// That node rejects entries from older terms, and Raft cannot notice as it no longer contacts
    /// it.
    pub async fn advance_term(&self, node: NodeId, vote: Vote) -> Answer {
        let own_vote = self.replica.raft().server_metrics().borrow_watched().vote;
        if !self.replica.is_leader()
            || self.replica.is_voter(node)
            || vote.leader_id <= own_vote.leader_id
        {
            return Answer::Refused { reason: "not called for".to_owned() };
        }
        let others = self.replica.successors().into_iter();
        let alive = others.filter(|id| self.replica.is_alive(*id, Duration::from_secs(1)));
        let Some(successor) = alive.min_by_key(|id| self.replica.last_ack_age(*id)) else {
            tracing::warn!(%node, %vote, "a node that has voted in a later term cannot follow until another voter can lead");
            return Answer::Refused { reason: "no other voter to lead in a later term".to_owned() };
        };
        tracing::info!(%node, %vote, %successor, "handing over, for a removed node has voted in a later term");
        if !self.replica.transfer_to(successor).await {
            return Answer::Refused { reason: "the leader or the voters have changed".to_owned() };
        }
        Answer::Done
    }

    /// Asks the source's leader to advance its term if this node's vote is ahead of it.
    async fn request_later_term(&self, alive: SourceStatus) {
        let own_vote = self.replica.raft().server_metrics().borrow_watched().vote;
        let is_ahead = !own_vote.committed && own_vote.leader_id > alive.vote.leader_id;
        let leader = alive.vote.leader_id.node_id;
        if !is_ahead || !alive.vote.committed {
            return;
        }
        if let Some(placement) = self.placement_of(leader) {
            let call = Call::AdvanceTerm { node: self.replica.node, vote: own_vote };
            let peer = self.replica.links.peer(leader, &placement);
            let answer = self.replica.links.call(&peer, &call, OPEN_TIMEOUT).await;
            tracing::info!(vote = %own_vote, ?answer, "this node has voted in a later term than its group");
        }
    }

    /// Returns the voters that do not lead: those in this region, and those in others.
    ///
    /// It reads the links directly. The smoothed distances take seconds to trust a new link, and
    /// meanwhile each write of this node would wait for a far source.
    fn near_and_far_voters(&self) -> (Vec<NodeId>, Vec<NodeId>) {
        let leader = self.leader().map(|(id, _)| id);
        let mut near = Vec::new();
        let mut far = Vec::new();
        for (id, times) in self.replica.links.transport.round_trips() {
            if Some(id) != leader && self.replica.is_voter(id) {
                if times.shortest > REGION_RTT_MAX { far.push(id) } else { near.push(id) }
            }
        }
        (near, far)
    }

    fn candidates(&self, lost: Option<NodeId>) -> Candidates {
        let sessions = self.replica.state.replicas();
        let open: Vec<_> = sessions.borrow().values().map(|peer| peer.node).collect();
        let known: Vec<_> = self.upstream.known_nodes();
        let leader = self.leader().map(|(id, _)| id);
        // The sessions of a former state include the dead, and each of those costs a second.
        let is_moving = self.replica.state.awaited_snapshot().is_some()
            && !self.replica.state.is_light()
            && !known.is_empty();
        let with_session = open.iter().copied().filter(|_| !is_moving);
        let others = known.into_iter().chain(with_session).filter(|id| *id != self.replica.node);
        let others: BTreeSet<_> = others.collect();
        let voters = self.replica.voters();
        let peers = &self.replica.links.peers;
        let all = || voters.iter().chain(&others).copied();
        let mut far: BTreeSet<_> = all().filter(|id| peers.is_far(*id)).collect();
        let mut close: BTreeSet<_> =
            all().filter(|id| peers.is_close(*id) && open.contains(id)).collect();
        let (near_voters, far_voters) = self.near_and_far_voters();
        if !near_voters.is_empty() {
            close.extend(near_voters);
            far.extend(far_voters);
        }
        let linked =
            self.replica.links.transport.round_trips().into_iter().map(|(id, ..)| id).collect();
        Candidates { me: self.replica.node, leader, voters, others, lost, far, close, linked }
    }
}

#[derive(Debug)]
enum FollowEnd {
    /// The source refused this node, and may have referred it to other sources.
    Refused { has_new_sources: bool, reason: String },
    /// The source was unreachable or sent nothing.
    Failed(String),
    /// The source relayed the log for a while, then the stream ended.
    Closed(String),
}

/// Follows a source whenever this node needs one, until the node is dropped.
pub async fn run(shared: Arc<Observers>) {
    let mut partial = None;
    let mut lost = None;
    let mut formation = shared.replica.links.formation();
    loop {
        let timing = shared.replica.timing();
        let is_idle = shared.has_live_leader() && !shared.must_follow();
        beat::next(if is_idle { idle_timer::period(&timing) } else { timing.heartbeat }).await;
        if std::mem::replace(&mut formation, shared.replica.links.formation()) != formation {
            // A partial snapshot cannot be resumed in another formation.
            partial = None;
        }
        if shared.must_follow() {
            lost = try_sources(&shared, &mut partial, lost).await;
        }
    }
}

/// Follows the first source that accepts, until its stream ends. Returns the last source lost.
async fn try_sources(
    shared: &Observers,
    partial: &mut Option<PartialSnapshot>,
    lost: Option<NodeId>,
) -> Option<NodeId> {
    let formation = shared.replica.links.formation();
    // Another source has another snapshot, so the transfer would start over. A large one would
    // then never finish on a machine that is busy enough to break a stream now and then.
    let resume = lost.filter(|_| partial.is_some());
    let resume = resume.map(|source| Attempt { source, urgency: Urgency::Last });
    let candidates = shared.candidates(lost);
    for attempt in resume.into_iter().chain(sources::attempts(&candidates)) {
        let Some(placement) = shared.placement_of(attempt.source) else {
            continue;
        };
        if matches!(shared.replica.links.host.evidence(attempt.source), Evidence::Dead { .. }) {
            continue;
        }
        let peer = shared.replica.links.peer(attempt.source, &placement);
        let engine = shared.replica.engines.phase();
        let end = follow(shared, &peer, attempt, partial).await;
        let source = placement.name;
        match end {
            FollowEnd::Refused { has_new_sources, reason } => {
                tracing::debug!(source, reason, "a source refuses");
                if has_new_sources {
                    // Start over, so that the newly named sources are ranked too.
                    return lost;
                }
            }
            FollowEnd::Failed(reason) => {
                tracing::debug!(source, reason, "no source");
                // Each attempt at a dead node takes a second, so start over if a live one appears.
                if !candidates.has_linked_source() && shared.candidates(lost).is_first_linked() {
                    return lost;
                }
            }
            FollowEnd::Closed(reason) => {
                tracing::info!(source, reason, "seeking another source");
                // A restart of this node's engine is no reason to prefer a worse source.
                let has_restarted = shared.replica.engines.phase() != engine;
                return (!has_restarted || partial.is_some()).then_some(attempt.source);
            }
        }
        if !shared.must_follow() || shared.replica.links.formation() != formation {
            return None;
        }
        if let pace @ 2.. = shared.replica.pace() {
            tokio::time::sleep(RETRY_DELAY / 10 * pace).await;
        }
    }
    tokio::time::sleep(
        shared.replica.stretched(RETRY_DELAY).max(RETRY_DELAY * shared.replica.pace()),
    )
    .await;
    None
}

/// Asks one source for the log, and passes it to the engine until the stream ends. An unfinished
/// snapshot stays in `partial`, so that the next stream can resume it.
async fn follow(
    shared: &Observers,
    peer: &Peer,
    attempt: Attempt,
    partial: &mut Option<PartialSnapshot>,
) -> FollowEnd {
    let purpose = shared.replica.links.purpose(Class::Follow);
    let opened = timeout(OPEN_TIMEOUT, shared.replica.links.transport.open(peer, purpose)).await;
    let (mut sender, receiver, _) = match opened {
        Ok(Ok(opened)) => opened,
        Ok(Err(error)) => return FollowEnd::Failed(error.to_string()),
        Err(_) => return FollowEnd::Failed("it does not answer".to_owned()),
    };
    // A resume point with zero chunks requests a snapshot at `index` or later.
    let wanted = |index| ResumePoint { last: foreign_id(shared.replica.node, index), chunks: 0 };
    let request = FollowRequest {
        node: shared.replica.node,
        applied: shared.replica.state.last_applied(),
        resume: partial.as_ref().and_then(PartialSnapshot::resume_point).or(shared
            .replica
            .state
            .awaited_snapshot()
            .map(wanted)),
        urgency: attempt.urgency,
    };
    if let Err(error) = sender.send(codec::encode(&request)).await {
        return FollowEnd::Failed(error.to_string());
    }
    let mut stream = SourceStream {
        shared,
        source: attempt.source,
        formation: purpose.formation,
        formation_guard: None,
        receiver,
        partial_len: 0,
        intake: Intake::new(&shared.replica, partial),
        is_accepted: false,
        snapshot_started: None,
    };
    shared.upstream.set_source(attempt.source);
    let end = tokio::select! {
        end = stream.run() => end,
        // The stream's data belongs to a formation that this node has left.
        () = shared.replica.links.wait_left(purpose.formation) => FollowEnd::Closed("another formation".to_owned()),
    };
    // Drain the queued entries before releasing the guard. Otherwise an empty node could enter
    // another formation while its engine still appends entries of this one.
    stream.intake.close().await;
    drop(stream.formation_guard.take());
    let last_status = shared.upstream.clear_source();
    sender.finish();
    if let Some((_, alive)) = last_status {
        shared.request_later_term(alive).await;
    }
    match end {
        FollowEnd::Closed(reason) if !stream.is_accepted => FollowEnd::Failed(reason),
        FollowEnd::Refused { .. } | FollowEnd::Failed(_) | FollowEnd::Closed(_) => end,
    }
}

struct SourceStream<'a> {
    shared: &'a Observers,
    source: NodeId,
    formation: FormationId,
    /// Keeps an empty node from changing its formation while this stream writes to its engine.
    /// Taken at the first frame, so that a dead source cannot keep it from joining another cluster.
    formation_guard: Option<RwLockReadGuard<'a, ()>>,
    receiver: FrameReceiver,
    /// Bytes of the current frame that had arrived at the last tick.
    partial_len: usize,
    intake: Intake<'a>,
    is_accepted: bool,
    /// When the snapshot that is now arriving on this stream began, and at which chunk.
    snapshot_started: Option<(Instant, u64)>,
}

/// Waits until a source is checked again. One that has missed a status is checked more often.
async fn next_check(ticks: &mut Ticker, last_data: Instant, timing: Timing) {
    if last_data.elapsed() > idle_timer::period(&timing) {
        beat::next(idle_timer::check_period(&timing)).await;
    } else {
        ticks.tick().await;
    }
}

impl SourceStream<'_> {
    async fn run(&mut self) -> FollowEnd {
        let mut ticks = self.shared.replica.ticker(idle_timer::period);
        let mut applied = self.shared.replica.state.applied();
        let mut last_data = Instant::now();
        loop {
            tokio::select! {
                biased;
                failed = self.intake.failed() => return FollowEnd::Closed(failed),
                frame = self.receiver.receive() => {
                    last_data = Instant::now();
                    let frame = match frame {
                        Ok(Some(frame)) => frame,
                        Ok(None) => return FollowEnd::Closed("it has ended the stream".to_owned()),
                        Err(error) => {
                            self.shared.replica.record_error(&error);
                            return FollowEnd::Closed(error.to_string());
                        }
                    };
                    if let Err(end) = self.handle_frame(&frame).await {
                        return end;
                    }
                }
                changed = applied.changed() => {
                    let index = *applied.borrow_and_update();
                    let clock = self.shared.replica.clock.now();
                    self.shared.upstream.set_applied(clock, index);
                    if changed.is_err() {
                        return FollowEnd::Closed("stopped".to_owned());
                    }
                }
                () = next_check(&mut ticks, last_data, self.shared.replica.timing()) => {
                    let timing = self.shared.replica.timing();
                    let silence_max = timing.heartbeat.saturating_mul(SILENT_HEARTBEATS);
                    let stale_after = sources::stale_after(timing.election_max);
                    // A large frame on a slow link is not silence.
                    let arrived = self.receiver.arrived();
                    if arrived != self.partial_len {
                        (self.partial_len, last_data) = (arrived, Instant::now());
                    }
                    // Within a large frame, one lost datagram stalls the stream until its
                    // retransmission has passed the link's queue.
                    let is_large = self.receiver.awaited() > LARGE_FRAME_BYTES;
                    let limit = if is_large { stale_after } else { silence_max };
                    if last_data.elapsed() > self.shared.replica.stretched(limit) {
                        return FollowEnd::Closed(format!("silent for {:?}", last_data.elapsed()));
                    }
                    if let Some(reason) = self.reason_to_leave(last_data.elapsed()) {
                        return FollowEnd::Closed(reason.to_owned());
                    }
                }
            }
        }
    }

    async fn handle_frame(&mut self, frame: &[u8]) -> Result<(), FollowEnd> {
        if self.formation_guard.is_none() {
            let guard = self.shared.replica.hold_formation(self.formation).await;
            self.formation_guard =
                Some(guard.ok_or_else(|| FollowEnd::Closed("another formation".to_owned()))?);
        }
        let message = codec::decode::<RelayFrame>(frame);
        let message = message.map_err(|error| {
            FollowEnd::Closed(self.shared.replica.cannot_read("the log", &error))
        })?;
        let result = match message {
            RelayFrame::Status(alive) => {
                self.handle_status(alive);
                Ok(())
            }
            // This node has been elected meanwhile. Receiving data under its own vote would violate
            // an invariant of the engine.
            RelayFrame::Entries(AppendEntriesRequest { vote, .. })
            | RelayFrame::Snapshot { vote, .. }
                if vote.leader_id.node_id == self.shared.replica.node =>
            {
                Err("this node leads".to_owned())
            }
            RelayFrame::Entries(request) => {
                if let Some((index, at)) = Intake::last_entry(&request) {
                    self.shared.upstream.announce(index, at);
                }
                self.intake.append(request).await
            }
            RelayFrame::Snapshot { vote, meta, from } => {
                self.snapshot_started = Some((Instant::now(), from));
                self.intake.begin_snapshot(vote, meta, from)
            }
            RelayFrame::Chunk(chunk) => {
                self.shared.upstream.count_chunk();
                self.intake.add_chunk(&chunk)
            }
            RelayFrame::SnapshotEnd => self.install_snapshot().await,
            RelayFrame::Refused { reason, others } => {
                let has_new_sources = self.shared.upstream.add_known(others);
                return Err(FollowEnd::Refused { has_new_sources, reason });
            }
        };
        result.map_err(FollowEnd::Closed)
    }

    async fn install_snapshot(&mut self) -> Result<(), String> {
        let started = self.snapshot_started.take();
        self.intake.install().await?;
        if let Some((started, 0)) = started {
            let bytes = self.shared.replica.state.with(|keyspace| keyspace.usage().used);
            self.shared.upstream.record_transfer(bytes, started.elapsed());
        }
        Ok(())
    }

    fn handle_status(&mut self, alive: SourceStatus) {
        if !std::mem::replace(&mut self.is_accepted, true) {
            tracing::info!(source = %self.source, committed = alive.committed, "following");
        }
        let formation = self.shared.replica.links.formation();
        let clock = self.shared.replica.clock.now();
        let applied = self.shared.replica.state.applied_index();
        self.shared.upstream.record_status(formation, alive, clock, applied);
    }

    /// Returns `true` if the source is a far voter, and it is time to try a near one.
    fn has_nearer_voter(&self) -> bool {
        if self.shared.replica.links.peers.is_close(self.source) {
            return false;
        }
        let (near, far) = self.shared.near_and_far_voters();
        far.contains(&self.source)
            && !near.is_empty()
            && self.shared.upstream.try_early_switch(FAR_SOURCE_GRACE)
    }

    /// Returns a reason to leave this source, if any. `silent` is the time since the last byte, not
    /// the last status: on a slow link, any source's status queues behind large frames.
    fn reason_to_leave(&self, silent: Duration) -> Option<&'static str> {
        let shared = self.shared;
        if !shared.must_follow() {
            return Some("this node votes");
        }
        let (since, alive) = shared.upstream.source_status()?;
        let stale_after = sources::stale_after(shared.replica.timing().election_max);
        if self.is_accepted && self.snapshot_started.is_none() && self.has_nearer_voter() {
            return Some("a voter is closer");
        }
        // Keep even a last-resort source for a while, and to the end of its snapshot.
        if since <= stale_after || self.snapshot_started.is_some() {
            return None;
        }
        let leader = shared.leader().map(|(id, _)| id);
        if sources::should_offload_leader(self.source, leader, shared.replica.voters().len()) {
            return Some("it leads, and others vote too");
        }
        if since > FAR_SOURCE_GRACE
            && shared.replica.links.peers.is_far(self.source)
            && !sources::regional(&shared.candidates(None)).is_empty()
        {
            return Some("another source is closer");
        }
        let age = alive.map_or(Duration::ZERO, |alive| Duration::from_millis(alive.age_ms));
        // On a busy machine the leader is probably only late, and a search would add to the load.
        let is_busy = shared.replica.links.transport.load().pressure() > 0;
        let factor = if is_busy { shared.replica.pace().div_ceil(2) } else { 1 };
        if age.saturating_add(silent) > stale_after * factor {
            return Some("it has not heard of a leader lately");
        }
        let depth = alive.map_or(0, |alive| alive.depth.saturating_add(1));
        (depth > sources::DEPTH_MAX).then_some("too many observers follow each other")
    }
}
