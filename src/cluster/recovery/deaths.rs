//! Detects at once that another process on this host has died, because the kernel has released its
//! lock file. Ends that process's session without waiting for `session_timeout`, and starts an
//! election if it was the leader.
//!
//! It informs this node and the leader, which may run on another host. Invariant: a session is
//! reported only if its process has certainly exited. An in-memory node never restarts, so a free
//! lock is proof. A durable node may restart on another host, so its lock must also have been seen
//! held during that session or leadership.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use openraft::async_runtime::watch::WatchReceiver;
use openraft::raft::TransferLeaderRequest;
use quorate_base::ids::{NodeId, SessionId};
use quorate_base::ordered::{OrdMap, OrdSet};
use quorate_base::time::{beat, timeouts};
use quorate_data::command::Action;
use quorate_disk::locks::{self, Evidence, OpenLocks};
use quorate_raft::replica::raft::Vote;
use quorate_raft::replica::roster::{SessionPeer, SessionPeers};
use quorate_raft::replica::wire::{Answer, Call};
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout};

use super::machine::silence::POLL_INTERVAL;
use super::shared::Recovery;

/// Timeout and retry interval for reporting a death to the same leader.
const REPORT_INTERVAL: Duration = Duration::from_millis(500);
/// Timeout for calls to other voters while replacing a dead leader.
const CALL_TIMEOUT: Duration = Duration::from_millis(50);
/// How long the chosen candidate gets to start an election before this node starts one.
const SUCCESSOR_TIMEOUT: Duration = Duration::from_millis(100);
/// How long the locks are polled after a file event.
const FAST_POLL_WINDOW: Duration = Duration::from_millis(100);
/// The kernel reports a closed file shortly before it releases the file's lock.
const UNLOCK_DELAY: Duration = Duration::from_millis(1);
/// The same on a light node, whose checks only end a session sooner.
const LIGHT_IDLE_INTERVAL: Duration = timeouts::UPKEEP_INTERVAL.saturating_mul(2);
/// Above this many sessions, only the locks of voters and of nodes with this host name are read.
const SCAN_MAX: usize = 64;

/// Handles another node's report that a session's process is dead.
pub(crate) async fn handle_report(
    shared: &Recovery,
    session: SessionId,
    is_durable: bool,
) -> Answer {
    if !shared.replica.is_leader() {
        return Answer::NotLeader { leader: shared.observers.leader() };
    }
    end_session(shared, session, is_durable).await;
    Answer::Done
}

async fn end_session(shared: &Recovery, session: SessionId, is_durable: bool) {
    let node =
        shared.replica.state.with(|keyspace| keyspace.sessions().get(&session).map(|s| s.node));
    let Some(node) = node.filter(|node| *node != shared.replica.node) else {
        return;
    };
    if !is_durable {
        shared.voters.tracker.record_dead(node);
    }
    tracing::warn!(%session, %node, "ending the session of a process that is proven dead");
    // Times out without a quorum. The death is then reported again.
    let _late = timeout(REPORT_INTERVAL, shared.requests.propose(Action::Expire { session })).await;
}

/// Decides when the lock files are checked again.
struct LockPoller {
    locks: locks::Watch,
    sessions: watch::Receiver<SessionPeers>,
    /// The end of fast polling after a file event.
    poll_until: Instant,
    /// The sessions whose locks may be on this machine.
    nearby: SessionPeers,
}

impl LockPoller {
    /// Waits until the next check is due. Polls after a file event and while a dead process still
    /// has a session (`has_dead`); otherwise waits for an event or the idle interval.
    async fn next(&mut self, shared: &Recovery, vote: Option<Vote>, has_dead: bool) {
        let is_following = shared.replica.state.is_following();
        if has_dead || Instant::now() < self.poll_until {
            sleep(if is_following { POLL_INTERVAL } else { FAST_POLL_WINDOW }).await;
            if self.sessions.borrow_and_update().has_changed() {
                self.nearby = nearby_sessions(shared);
            }
            return;
        }
        let sessions = &mut self.sessions;
        let nearby = &mut self.nearby;
        let nearby_changed = async {
            while sessions.changed().await.is_ok()
                && std::mem::replace(nearby, nearby_sessions(shared)) == *nearby
            {}
        };
        tokio::select! {
            biased;
            // A process may have died before its session was open.
            () = nearby_changed => {}
            () = self.locks.changed(), if is_following || !self.locks.is_polling() => {
                self.poll_until = Instant::now() + FAST_POLL_WINDOW;
                sleep(UNLOCK_DELAY).await;
            }
            // The lock of a new leader must be seen held before it can prove a death.
            () = vote_changed(shared, vote) => {}
            () = beat::next(if is_following { timeouts::IDLE_INTERVAL } else { LIGHT_IDLE_INTERVAL }) => {}
        }
    }
}

/// Waits until this node's vote changes. Never returns if the engine has stopped.
async fn vote_changed(shared: &Recovery, vote: Option<Vote>) {
    let mut metrics = shared.replica.raft().server_metrics();
    while Some(metrics.borrow_watched().vote) == vote {
        if metrics.changed().await.is_err() {
            std::future::pending::<()>().await;
        }
    }
}

fn leadership(shared: &Recovery) -> (Vote, Option<NodeId>) {
    let metrics = shared.replica.raft().server_metrics();
    let metrics = metrics.borrow_watched();
    (metrics.vote, metrics.current_leader)
}

/// Monitors this host's locks until the node is dropped.
pub(crate) async fn run(shared: Arc<Recovery>) {
    tokio::join!(end_sessions(Arc::clone(&shared)), keep_lock(&shared));
}

/// Protects this process's lock file from sweepers of temporary files.
async fn keep_lock(shared: &Recovery) {
    let host = &shared.replica.links.host;
    let mut renewed = Instant::now();
    let mut has_warned = false;
    loop {
        beat::next(timeouts::UPKEEP_INTERVAL).await;
        if let Err(error) = host.repair(shared.replica.log.is_durable())
            && !std::mem::replace(&mut has_warned, true)
        {
            tracing::warn!(%error, "the lock file of this process is gone, and cannot be created again");
        }
        if renewed.elapsed() > timeouts::TOUCH_INTERVAL {
            renewed = Instant::now();
            host.renew();
        }
    }
}

async fn end_sessions(shared: Arc<Recovery>) {
    let locks = shared.replica.links.host.watch();
    let sessions = shared.replica.state.sessions();
    let mut poller = LockPoller {
        locks,
        sessions,
        poll_until: Instant::now(),
        nearby: nearby_sessions(&shared),
    };
    let mut has_dead = false;
    let mut reported: OrdMap<SessionId, (NodeId, Instant)> = OrdMap::new();
    let mut attempt = None;
    let mut seen_alive = OrdSet::new();
    let mut files = OpenLocks::default();
    let mut last_vote = None;
    let mut verified_vote = None;
    loop {
        poller.next(&shared, last_vote, has_dead).await;
        // Read the vote first, so the lock's owner is the process that won it, or a later one.
        let (vote, leader) = leadership(&shared);
        let host = &shared.replica.links.host;
        if leader.is_some_and(|id| files.evidence(host, id) == Evidence::Alive) {
            verified_vote = Some(vote);
        }
        last_vote = Some(vote);
        let open = &poller.nearby;
        reported.retain(|session, (_, at)| {
            open.contains_key(session) && at.elapsed() < REPORT_INTERVAL
        });
        let dead = find_dead(&shared, open, &mut files, &mut seen_alive);
        has_dead = !dead.is_empty();
        shared.dead.send_if_modified(|known| {
            let now: BTreeSet<NodeId> = dead.iter().map(|(_, node, _)| *node).collect();
            let is_new = *known != now;
            *known = now;
            is_new
        });
        replace_dead_leader(&shared, &dead, verified_vote, &mut attempt).await;
        for (session, node, is_durable) in dead {
            if !is_still_owner(&shared, node, session) {
                continue;
            }
            let is_leader = shared.replica.is_leader();
            let leader =
                if is_leader { Some(shared.replica.node) } else { shared.requests.leader() };
            // Report to a newly elected leader at once, without waiting for the retry interval.
            let Some(leader) =
                leader.filter(|id| reported.get(&session).is_none_or(|(to, _)| to != id))
            else {
                continue;
            };
            if is_leader && !shared.observers.has_live_leader() {
                continue;
            }
            reported.insert(session, (leader, Instant::now()));
            if is_leader {
                end_session(&shared, session, is_durable).await;
            } else {
                report_to_leader(&shared, session, is_durable).await;
            }
        }
    }
}

/// Returns `false` if `session` may be of an earlier formation. Its id can belong to a living node
/// in the current one.
fn is_still_owner(shared: &Recovery, node: NodeId, session: SessionId) -> bool {
    let state = &shared.replica.state;
    (state.is_light() || state.awaited_snapshot().is_none()) && state.node_of(session) == Some(node)
}

/// Returns the sessions whose locks may be on this machine.
fn nearby_sessions(shared: &Recovery) -> SessionPeers {
    let state = &shared.replica.state;
    let host = &shared.replica.placement.host;
    let voters = shared.replica.voters();
    let all = state.sessions();
    let all = all.borrow();
    let is_near = |it: &SessionPeer| {
        all.len() <= SCAN_MAX || it.placement.host == *host || voters.contains(&it.node)
    };
    all.iter().filter(|(_, it)| is_near(it)).map(|(id, peer)| (*id, peer.clone())).collect()
}

/// Returns the sessions of dead processes, with their node and whether it is durable.
///
/// A durable node that moves to another host leaves a free lock here, which must not end its new
/// session. So its lock counts only for the sessions in `seen_alive`, which were open while the
/// lock was held. The lock's owner was then the session's process or a later one, so its death
/// proves that the session's process has exited.
fn find_dead(
    shared: &Recovery,
    open: &SessionPeers,
    files: &mut OpenLocks,
    seen_alive: &mut OrdSet<SessionId>,
) -> Vec<(SessionId, NodeId, bool)> {
    seen_alive.retain(|session| open.contains_key(session));
    files.retain(&|node| open.values().any(|peer| peer.node == node));
    let mut dead = Vec::new();
    for (session, peer) in open.iter().filter(|(_, peer)| peer.node != shared.replica.node) {
        match files.evidence(&shared.replica.links.host, peer.node) {
            Evidence::Alive => {
                seen_alive.insert(*session);
            }
            Evidence::Dead { is_durable } if !is_durable || seen_alive.contains(session) => {
                dead.push((*session, peer.node, is_durable));
            }
            Evidence::Dead { .. } | Evidence::Unknown => {}
        }
    }
    dead
}

/// Starts an election at once if the leader is proven dead, by simulating a leadership transfer.
///
/// The candidate is the responding voter with the newest log, since others may not win. Only the
/// first live voter on this host does this, to avoid a split vote. If it is stalled, the normal
/// election timeout applies. Terms and logs decide as in any election.
///
/// This election ignores the leader's lease, and a durable leader may have restarted and won again
/// on another host. So it counts as dead only while the vote equals `verified_vote`, the last one
/// under which its lock was seen held.
async fn replace_dead_leader(
    shared: &Recovery,
    dead: &[(SessionId, NodeId, bool)],
    verified_vote: Option<Vote>,
    attempt: &mut Option<(Vote, NodeId, Instant)>,
) {
    let is_dead = |id: &NodeId| dead.iter().any(|(_, node, _)| node == id);
    let raft = shared.replica.raft();
    let (vote, leader) = leadership(shared);
    let is_leader_dead = dead.iter().any(|(_, node, is_durable)| {
        Some(*node) == leader && (!is_durable || verified_vote == Some(vote))
    });
    let voters = shared.replica.voters();
    let is_majority_alive = voters.iter().filter(|id| !is_dead(id)).count() > voters.len() / 2;
    let lives_here = |id: &NodeId| {
        *id == shared.replica.node || shared.replica.links.host.evidence(*id) == Evidence::Alive
    };
    let is_due = is_leader_dead
        && is_majority_alive
        && voters.iter().find(|id| lives_here(id)) == Some(&shared.replica.node);
    if !is_due {
        return;
    }
    let best = best_candidate(shared, voters.into_iter().filter(|id| !is_dead(id))).await;
    let first = attempt.filter(|(under, candidate, _)| (*under, *candidate) == (vote, best));
    let (.., since) = *attempt.insert(first.unwrap_or((vote, best, Instant::now())));
    // Do not keep waiting for a candidate that is stuck, for example on its disk.
    let candidate = if since.elapsed() < SUCCESSOR_TIMEOUT { best } else { shared.replica.node };
    tracing::info!(?leader, %candidate, "the leader is proven dead: having a voter stand for election");
    let transfer = TransferLeaderRequest::new(vote, candidate, None);
    if candidate == shared.replica.node {
        // `tasks::failed` reports a stopped engine.
        let _stopped = raft.handle_transfer_leader(transfer).await;
    } else if let Some(placement) = shared.observers.placement_of(candidate) {
        let peer = shared.replica.links.peer(candidate, &placement);
        // The next poll retries until the leader changes.
        let _late =
            shared.replica.links.call(&peer, &Call::TransferLeader(transfer), CALL_TIMEOUT).await;
    }
}

/// Returns the voter with the newest log, preferring this node in a tie.
async fn best_candidate(shared: &Recovery, voters: impl Iterator<Item = NodeId>) -> NodeId {
    let last_of = async |voter: NodeId| {
        let peer = shared.replica.links.peer(voter, &shared.observers.placement_of(voter)?);
        let reply = shared.replica.links.call(&peer, &Call::Survey, CALL_TIMEOUT).await.ok()?;
        let Answer::Surveyed { last, .. } = reply else { return None };
        Some((last, voter))
    };
    let replies = join_all(voters.filter(|id| *id != shared.replica.node).map(last_of)).await;
    let local = shared.replica.log.last_id();
    let best = replies.into_iter().flatten().filter(|(last, _)| *last > local).max();
    best.map_or(shared.replica.node, |(_, voter)| voter)
}

async fn report_to_leader(shared: &Recovery, session: SessionId, is_durable: bool) {
    let Some(leader) = shared.requests.leader() else { return };
    // A leader on this host checks the locks itself.
    if shared.replica.links.host.evidence(leader) != Evidence::Unknown {
        return;
    }
    let call = Call::Dead { session, is_durable };
    // The report is repeated while the session is open.
    let _answer = shared.requests.call_leader(&call, REPORT_INTERVAL).await;
}
