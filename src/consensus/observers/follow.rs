//! The receiving side of following: an observer gets committed entries from one source at a time.
//!
//! Chooses the source, decides when to switch, and keeps a partly received snapshot. Invariants:
//! there are never two sources at once; the engine gets only what a correct source could have sent,
//! because it stops on anything else.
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
use tokio::sync::RwLockReadGuard;
use tokio::time::{Instant, timeout};

use super::intake::{Begin, Intake};
use super::pulse;
use super::shared::Observers;
use super::sources::{self, Attempt, Field, Stand};
use crate::codec;
use crate::consensus::replica::raft::{Vote, foreign_id};
use crate::consensus::replica::wire::{Alive, Answer, Begun, Call, Supply, Wish};
use crate::host::Evidence;
use crate::ids::{FormationId, NodeId};
use crate::time::beat;
use crate::transport::{Class, FrameReceiver, Peer};

/// How long it may take to open a stream to a source.
const OPEN_MAX: Duration = Duration::from_secs(1);
/// How long to wait when no source takes this node on.
const PAUSE: Duration = Duration::from_millis(200);
/// How many heartbeats may pass without a byte from the source.
const SILENT_HEARTBEATS: u32 = 10;
/// After how long a source in another region is left for a close one.
const CLOSER_AFTER: Duration = Duration::from_secs(20);
/// Frames above this may take a while over a slow link, in bytes.
const LARGE: usize = 64 * 1024;

impl Observers {
    fn must_follow(&self) -> bool {
        sources::must_follow(&Stand {
            has_formation: self.replica.links.formation().is_some(),
            leads: self.replica.is_leader(),
            votes: self.replica.votes(),
            heard: self.contact.heard(),
            election_max: self.replica.timing().election_max,
        })
    }

    /// Has the leader step into a later term than one that a removed node has voted in: that node
    /// refuses whatever comes under an earlier vote, and only its own old group would ever have
    /// told the leader.
    pub(crate) async fn outrun(&self, node: NodeId, vote: Vote) -> Answer {
        let own = self.replica.raft().server_metrics().borrow_watched().vote;
        if !self.replica.is_leader()
            || self.replica.is_voter(node)
            || vote.leader_id <= own.leader_id
        {
            return Answer::Refused { reason: "not called for".to_owned() };
        }
        let others = self.replica.voters().into_iter().filter(|id| *id != self.replica.node);
        let alive = others.filter(|id| self.replica.is_alive(*id, Duration::from_secs(1)));
        let Some(heir) = alive.min_by_key(|id| self.replica.answered(*id)) else {
            return Answer::Refused { reason: "no other voter to lead in a later term".to_owned() };
        };
        tracing::warn!(%node, %vote, %heir, "handing over, for a removed node has voted in a later term");
        // A stopped engine is reported where it stops.
        let _is_running = self.replica.transfer_to(heir).await;
        Answer::Done
    }

    /// Asks the leader that a source tells of to outrun this node's vote, if that is in its way.
    async fn ask_to_outrun(&self, alive: Alive) {
        let own = self.replica.raft().server_metrics().borrow_watched().vote;
        let is_ahead = !own.committed && own.leader_id > alive.vote.leader_id;
        let leader = alive.vote.leader_id.node_id;
        if !is_ahead || !alive.vote.committed {
            return;
        }
        if let Some(placement) = self.placement_of(leader) {
            let call = Call::Outrun { node: self.replica.node, vote: own };
            let peer = self.replica.links.peer(leader, &placement);
            let answer = self.replica.links.call(&peer, &call, OPEN_MAX).await;
            tracing::warn!(vote = %own, ?answer, "this node has voted in a later term than its group");
        }
    }

    fn field(&self, lost: Option<NodeId>) -> Field {
        let sessions = self.replica.state.sessions();
        let open: Vec<_> = sessions.borrow().values().map(|peer| peer.node).collect();
        let known: Vec<_> = self.upstream.known();
        let leader = self.leader().map(|(id, _)| id);
        let others = known.into_iter().chain(open.clone()).filter(|id| *id != self.replica.node);
        let others: BTreeSet<_> = others.collect();
        let (voters, peers) = (self.replica.voters(), &self.replica.links.peers);
        let all = || voters.iter().chain(&others).copied();
        let far = all().filter(|id| peers.is_far(*id)).collect();
        let close = all().filter(|id| peers.is_close(*id) && open.contains(id)).collect();
        let linked =
            self.replica.links.transport.round_trips().into_iter().map(|(id, ..)| id).collect();
        Field { me: self.replica.node, leader, voters, others, lost, far, close, linked }
    }
}

/// How following one source ended.
#[derive(Debug)]
enum End {
    /// It does not take this node on; whether it told of nodes that were not known.
    Refused { is_news: bool, reason: String },
    /// It could not be reached, or sent nothing.
    Failed(String),
    /// It has fed this node, and that is over.
    Over(String),
}

/// Follows whenever this node has to. Runs until the node is dropped.
pub(crate) async fn run(shared: Arc<Observers>) {
    let mut begun = None;
    let (mut lost, mut formation) = (None, shared.replica.links.formation());
    loop {
        let (timing, is_calm) = (shared.replica.timing(), shared.is_led() && !shared.must_follow());
        beat::next(if is_calm { pulse::period(&timing) } else { timing.heartbeat }).await;
        if std::mem::replace(&mut formation, shared.replica.links.formation()) != formation {
            begun = None;
        }
        if shared.must_follow() {
            lost = round(&shared, &mut begun, lost).await;
        }
    }
}

/// Asks one source after the other until one has fed this node. Gives the source that is lost then.
async fn round(
    shared: &Observers,
    begun: &mut Option<Begin>,
    lost: Option<NodeId>,
) -> Option<NodeId> {
    let formation = shared.replica.links.formation();
    for attempt in sources::attempts(&shared.field(lost)) {
        let Some(placement) = shared.placement_of(attempt.source) else {
            continue;
        };
        if matches!(shared.replica.links.host.evidence(attempt.source), Evidence::Dead { .. }) {
            continue;
        }
        let peer = shared.replica.links.peer(attempt.source, &placement);
        let end = follow(shared, &peer, attempt, begun).await;
        let source = placement.name;
        match end {
            End::Refused { is_news, reason } => {
                tracing::debug!(source, reason, "a source refuses");
                if is_news {
                    return lost;
                }
            }
            End::Failed(reason) => tracing::debug!(source, reason, "no source"),
            End::Over(reason) => {
                tracing::info!(source, reason, "seeking another source");
                return Some(attempt.source);
            }
        }
        if !shared.must_follow() || shared.replica.links.formation() != formation {
            return None;
        }
    }
    tokio::time::sleep(PAUSE).await;
    None
}

/// Follows one source until that ends.
async fn follow(
    shared: &Observers,
    peer: &Peer,
    attempt: Attempt,
    begun: &mut Option<Begin>,
) -> End {
    let purpose = shared.replica.links.purpose(Class::Follow);
    let opened = timeout(OPEN_MAX, shared.replica.links.transport.open(peer, purpose)).await;
    let (mut sender, receiver, _) = match opened {
        Ok(Ok(opened)) => opened,
        Ok(Err(error)) => return End::Failed(error.to_string()),
        Err(_) => return End::Failed("it does not answer".to_owned()),
    };
    let wanted = |index| Begun { last: foreign_id(shared.replica.node, index), chunks: 0 };
    let wish = Wish {
        node: shared.replica.node,
        applied: shared.replica.state.position().0,
        begun: begun.as_ref().and_then(Begin::stand).or(shared
            .replica
            .state
            .awaited_snapshot()
            .map(wanted)),
        urgency: attempt.urgency,
    };
    if let Err(error) = sender.send(codec::encode(&wish)).await {
        return End::Failed(error.to_string());
    }
    let mut stream = Stream {
        shared,
        source: attempt.source,
        formation: purpose.formation,
        staying: None,
        receiver,
        arrived: 0,
        intake: Intake::new(&shared.replica, begun),
        is_fed: false,
    };
    shared.upstream.begin(attempt.source);
    let end = tokio::select! {
        end = stream.run() => end,
        // What it sends belongs to an incarnation that this node has left.
        () = shared.replica.links.left(purpose.formation) => End::Over("another formation".to_owned()),
    };
    stream.intake.close().await;
    drop(stream.staying.take());
    let told = shared.upstream.end();
    sender.finish();
    if let Some((_, alive)) = told {
        shared.ask_to_outrun(alive).await;
    }
    match end {
        End::Over(reason) if !stream.is_fed => End::Failed(reason),
        End::Refused { .. } | End::Failed(_) | End::Over(_) => end,
    }
}

/// The stream from one source.
struct Stream<'a> {
    shared: &'a Observers,
    source: NodeId,
    formation: FormationId,
    /// Held from the first frame on, so that a dead source does not keep this node from another cluster.
    staying: Option<RwLockReadGuard<'a, ()>>,
    receiver: FrameReceiver,
    /// How many bytes of a frame had arrived when it was last looked.
    arrived: usize,
    intake: Intake<'a>,
    is_fed: bool,
}

impl Stream<'_> {
    async fn run(&mut self) -> End {
        let mut ticks = self.shared.replica.ticker(pulse::period);
        let mut applied = self.shared.replica.state.applied();
        let mut heard = Instant::now();
        loop {
            tokio::select! {
                biased;
                failed = self.intake.failed() => return End::Over(failed),
                frame = self.receiver.receive() => {
                    heard = Instant::now();
                    let frame = match frame {
                        Ok(Some(frame)) => frame,
                        Ok(None) => return End::Over("it has ended the stream".to_owned()),
                        Err(error) => {
                            self.shared.replica.note_failure(&error);
                            return End::Over(error.to_string());
                        }
                    };
                    if let Err(end) = self.take(&frame).await {
                        return end;
                    }
                }
                moved = applied.changed() => {
                    let index = *applied.borrow_and_update();
                    let clock = self.shared.replica.clock.now();
                    self.shared.upstream.reach(clock, index);
                    if moved.is_err() {
                        return End::Over("stopped".to_owned());
                    }
                }
                () = ticks.tick() => {
                    let timing = self.shared.replica.timing();
                    let silence_max = timing.heartbeat.saturating_mul(SILENT_HEARTBEATS);
                    let stale_after = sources::stale_after(timing.election_max);
                    // A large frame on a slow link is not silence.
                    let arrived = self.receiver.arrived();
                    if arrived != self.arrived {
                        (self.arrived, heard) = (arrived, Instant::now());
                    }
                    // In the midst of one, a lost datagram holds up all behind it for as long as the link's queue is.
                    let is_large = self.receiver.awaited() > LARGE;
                    if heard.elapsed() > if is_large { stale_after } else { silence_max } {
                        return End::Over(format!("silent for {:?}", heard.elapsed()));
                    }
                    if let Some(reason) = self.reason_to_leave(heard.elapsed()) {
                        return End::Over(reason.to_owned());
                    }
                }
            }
        }
    }

    async fn take(&mut self, frame: &[u8]) -> Result<(), End> {
        if self.staying.is_none() {
            let staying = self.shared.replica.stay_in(self.formation).await;
            self.staying = Some(staying.ok_or_else(|| End::Over("another formation".to_owned()))?);
        }
        let supply = codec::decode::<Supply>(frame);
        let supply = supply
            .map_err(|error| End::Over(self.shared.replica.cannot_read("the log", &error)))?;
        let taken = match supply {
            Supply::Alive(alive) => {
                self.note(alive);
                Ok(())
            }
            // This node has been elected meanwhile: what comes under its own vote it has sent itself, and to an engine that
            // leads it is a broken invariant.
            Supply::Entries(AppendEntriesRequest { vote, .. }) | Supply::Snapshot { vote, .. }
                if vote.leader_id.node_id == self.shared.replica.node =>
            {
                Err("this node leads".to_owned())
            }
            Supply::Entries(request) => {
                if let Some((index, at)) = Intake::announced(&request) {
                    self.shared.upstream.announce(index, at);
                }
                self.intake.append(request).await
            }
            Supply::Snapshot { vote, meta, from } => self.intake.begin(vote, meta, from),
            Supply::Chunk(chunk) => {
                self.shared.upstream.note_chunk();
                self.intake.chunk(&chunk)
            }
            Supply::SnapshotEnd => self.intake.install().await,
            Supply::Refused { reason, others } => {
                let is_news = self.shared.upstream.meet(others);
                return Err(End::Refused { is_news, reason });
            }
        };
        taken.map_err(End::Over)
    }

    fn note(&mut self, alive: Alive) {
        if !std::mem::replace(&mut self.is_fed, true) {
            tracing::info!(source = %self.source, committed = alive.committed, "following");
        }
        let formation = self.shared.replica.links.formation();
        let (clock, applied) =
            (self.shared.replica.clock.now(), self.shared.replica.state.applied_index());
        self.shared.upstream.tell(formation, alive, clock, applied);
    }

    /// Why this source is to be left, if it is. `silent` is how long nothing has come from it, not even a part of a frame: on a slow
    /// link its next word of the leader waits behind a large frame, and so would that of any other source.
    fn reason_to_leave(&self, silent: Duration) -> Option<&'static str> {
        let shared = self.shared;
        if !shared.must_follow() {
            return Some("this node votes");
        }
        let (since, alive) = shared.upstream.stands()?;
        let patience = sources::stale_after(shared.replica.timing().election_max);
        // A source that was taken as the last resort is left only after a while.
        if since <= patience {
            return None;
        }
        let leader = shared.leader().map(|(id, _)| id);
        if sources::should_spare(self.source, leader, shared.replica.voters().len()) {
            return Some("it leads, and others vote too");
        }
        if since > CLOSER_AFTER
            && shared.replica.links.peers.is_far(self.source)
            && !sources::closer(&shared.field(None)).is_empty()
        {
            return Some("another source is closer");
        }
        let age = alive.map_or(Duration::ZERO, |alive| Duration::from_millis(alive.age_ms));
        if age.saturating_add(silent) > patience {
            return Some("it has not heard of a leader lately");
        }
        let depth = alive.map_or(0, |alive| alive.depth.saturating_add(1));
        (depth > sources::DEPTH_MAX).then_some("too many observers follow each other")
    }
}
