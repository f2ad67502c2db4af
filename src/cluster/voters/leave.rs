//! Lets a node leave without interrupting the cluster: it hands over its leadership and its vote
//! while it keeps serving, and then ends its session.
//!
//! Invariant: a node stays for as long as `reasons_to_stay.rs` gives a reason. Every other step of
//! a leave takes bounded time, even if no other node replies.
//!
//! # Steps
//!
//! 1. The node announces its leave to all Raft members while its ports are still open. From then on
//!    it is not given a vote.
//! 2. If it is the leader, it brings its successor up to date and transfers leadership.
//! 3. The leader gives the node's vote to a spare node, or drops the vote. The leaving node stays a
//!    learner, because the replies to its last calls come from the log. That costs two more
//!    entries.
//! 4. The ports close, one entry ends the session, and the process exits.
//!
//! Until step 4 the node serves as before, but reports that it is not ready. If all voters leave at
//! once, none of them exits before one of the remaining nodes votes and leads.
//!
//! A node that was cut off when it was given a vote may learn of that vote only in step 4. It then
//! waits like any other voter before it exits.
//!
//! # Timeouts
//!
//! | timeout | what it ends | why that loses nothing |
//! |---|---|---|
//! | 200 ms after the last reason to stay, or 1.5 s without a leader | the wait for a hand-over | No node in reach can take over, or the others do not need this vote. A cluster that was halted before stays halted, and a voter leaves its journal behind. |
//! | 5 s | the wait for light nodes to move to other gateways | They move afterwards, and send their pending calls again. |
//! | 1 s | the wait for the end of the session | The session expires. |
//! | 60 s after the last announcement | the other nodes' record of the leave | A node that is still waiting repeats the announcement every second. |
//! | 60 s | the leader's wait for one promoted node or one learner to catch up | Another node is tried as well, and both transfers continue. |
//! | `snapshot_idle_timeout` without a byte | a transfer of the state | The transfer resumes at the same source. |
//! | 10 s without a leader | a call of `drain()` | The drain continues, and a later leave waits again. |
//!
//! The timeouts of 200 ms, 1 s and 1.5 s grow with the round trip to the farthest node.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use openraft::async_runtime::watch::WatchReceiver;
use quorate_base::ids::{NodeId, Placement, SessionId};
use quorate_base::time::timeouts;
use quorate_data::command::Action;
use quorate_disk::locks::Evidence;
use quorate_raft::replica::engine::Phase;
use quorate_raft::replica::raft::StoredMembership;
use quorate_raft::replica::wire::{Answer, Call};
use tokio::time::{Instant, sleep, timeout, timeout_at};

use super::reasons_to_stay::{Departure, LEADER_TIMEOUT, Reason, ScaledTimeout};
use super::shared::Voters;

/// After this, the session is left to expire.
const END_SESSION_TIMEOUT: ScaledTimeout = ScaledTimeout { millis: 1_000, round_trips: 10 };
/// How long the leader tries to demote a leaving voter before it answers. The voter asks again.
const DEMOTION_TIMEOUT: ScaledTimeout = ScaledTimeout { millis: 1_200, round_trips: 5 };
/// How long a leaving gateway waits for its light nodes to move. The rest move when it has gone.
const MOVE_TIMEOUT: Duration = timeouts::SILENCE_TIMEOUT;
/// A hand-over that takes longer than this is logged, and is polled at [`timeouts::POLL_INTERVAL`].
const SLOW_AFTER: Duration = Duration::from_secs(2);
const WARN_INTERVAL: Duration = Duration::from_secs(10);
const ANNOUNCE_TIMEOUT: ScaledTimeout = ScaledTimeout { millis: 100, round_trips: 1 };
/// A leave is announced again at this interval, because other nodes forget it after a minute.
const ANNOUNCE_INTERVAL: Duration = Duration::from_secs(1);
/// Matches every current and future session of a process.
const ANY_SESSION: Option<SessionId> = Some(SessionId(u64::MAX));

/// Like [`resign`], and then gives this node's light nodes time to move to other gateways.
///
/// # Cancel safety
/// Cancel safe. A hand-over that has started continues.
pub(crate) fn hand_over(shared: &Arc<Voters>) -> BoxFuture<'_, ()> {
    Box::pin(async move {
        resign(shared).await;
        if shared.replica.state.is_light() {
            shared.request_leave(false, Instant::now() + ANNOUNCE_TIMEOUT.duration(shared)).await;
            return;
        }
        let feeds = &shared.replica.state.feeds;
        let deadline = Instant::now() + MOVE_TIMEOUT;
        let can_move = || {
            shared.observers.has_live_leader()
                && (shared.has_other_gateway(true) || shared.has_successor())
        };
        while !feeds.is_empty() && Instant::now() < deadline && can_move() {
            sleep(timeouts::FAST_POLL_INTERVAL).await;
        }
        shared.run_hand_over_hook().await;
    })
}

/// Announces the leave, and waits until this node's vote and copy are no longer needed.
///
/// The node keeps serving meanwhile. The wait has no time limit: a successor may need minutes to
/// receive a large state, and the replicas that leave may have its only copies.
pub(crate) fn resign(shared: &Voters) -> BoxFuture<'_, ()> {
    Box::pin(async move {
        let started = shared.departure.lock().get_or_insert_with(Departure::new).started;
        shared.tracker.record_leaver(shared.replica.node, ANY_SESSION);
        let keep_announcing = async {
            loop {
                sleep(ANNOUNCE_INTERVAL).await;
                announce_if_due(shared).await;
            }
        };
        let wait = async {
            tokio::select! {
                biased;
                () = wait_while_needed(shared, started) => {}
                () = keep_announcing => {}
            }
            shared.replica.votes()
        };
        // Observers announce their leave too, so that they are not promoted.
        let ((), votes) = tokio::join!(announce_if_due(shared), wait);
        if let Some(departure) = &mut *shared.departure.lock() {
            departure.has_resigned = true;
            departure.resigned_with_vote = votes;
        }
    })
}

async fn wait_while_needed(shared: &Voters, started: Instant) {
    let mut metrics = shared.replica.raft().server_metrics();
    let mut next_warning = Instant::now() + SLOW_AFTER;
    while !shared.replica.state.is_light() && !has_failed(shared) {
        let Some(reason) = shared.reason_to_stay() else { return };
        if Instant::now() >= next_warning {
            next_warning = Instant::now() + WARN_INTERVAL;
            let waited = Duration::from_secs(started.elapsed().as_secs());
            tracing::warn!(?waited, "this node cannot leave yet: {reason}");
        }
        if shared.replica.is_leader() {
            if shared.is_alone() && !shared.has_successor() {
                return;
            }
        } else if shared.replica.votes() && ask_for_demotion(shared, reason).await {
            shared.confirm_leave();
            // The answer can overtake the entry that removes the vote.
            let has_no_vote = async {
                while shared.replica.votes() && shared.has_successor() {
                    sleep(timeouts::FAST_POLL_INTERVAL).await;
                }
            };
            if timeout(ANNOUNCE_TIMEOUT.duration(shared), has_no_vote).await.is_err()
                || shared.replica.votes()
            {
                return shared.release();
            }
            continue;
        }
        let pause = if started.elapsed() < SLOW_AFTER {
            timeouts::FAST_POLL_INTERVAL
        } else {
            timeouts::POLL_INTERVAL
        };
        if let Ok(Err(_)) = timeout(pause, metrics.changed()).await {
            // The engine stopped and may be replaced, so subscribe again.
            sleep(timeouts::FAST_POLL_INTERVAL).await;
            metrics = shared.replica.raft().server_metrics();
        }
    }
}

/// Returns `true` if the engine has stopped for good. It then serves nobody by staying.
fn has_failed(shared: &Voters) -> bool {
    let phase = || shared.replica.engines.phase();
    let before = phase();
    // Another thread may begin a restart meanwhile, which stops the engine on purpose.
    before != Phase::Restarting && shared.replica.check_running().is_err() && phase() == before
}

/// Returns `true` if the leader has removed this node's vote, or has found that none can take it.
async fn ask_for_demotion(shared: &Voters, reason: Reason) -> bool {
    let is_pointless = async {
        while shared.reason_to_stay() == Some(reason) {
            sleep(timeouts::POLL_INTERVAL).await;
        }
    };
    let deadline = Instant::now() + LEADER_TIMEOUT.duration(shared);
    tokio::select! {
        biased;
        is_done = shared.request_leave(false, deadline) => is_done,
        () = is_pointless => false,
    }
}

/// Waits up to `max_wait` until the other nodes of this host have exited and lost their votes and
/// sessions, and a leader is known. This node then holds every write they acknowledged.
pub(crate) fn wait_until_last(shared: &Voters, max_wait: Duration) -> BoxFuture<'_, ()> {
    Box::pin(async move {
        let others = || {
            let sessions = shared.replica.state.sessions().borrow().clone();
            let with_session = sessions.into_values().map(|peer| peer.node);
            let all = with_session
                .chain(shared.replica.voters())
                .filter(|node| *node != shared.replica.node);
            all.collect::<BTreeSet<_>>()
        };
        let evidence = |node: &NodeId| shared.replica.links.host.evidence(*node);
        let initial_peers = others();
        let is_done = || {
            // A leaving node whose session has already ended may still await this node's reply.
            let mut leaving = shared.leavers();
            leaving.remove(&shared.replica.node);
            let is_alive = |node: &NodeId| matches!(evidence(node), Evidence::Alive);
            let any_alive = initial_peers.iter().any(is_alive) || leaving.iter().any(is_alive);
            let any_member =
                others().iter().any(|node| !matches!(evidence(node), Evidence::Unknown));
            shared.replica.state.is_light()
                || !any_alive && !any_member && shared.observers.leader().is_some()
        };
        let deadline = Instant::now() + max_wait;
        while !is_done() && Instant::now() < deadline {
            sleep(timeouts::FAST_POLL_INTERVAL).await;
        }
    })
}

/// Hands any leader, voter or gateway role to other nodes, then ends the session.
pub(crate) fn leave(shared: &Arc<Voters>) -> BoxFuture<'_, ()> {
    Box::pin(async move {
        shared.replica.state.pending.retire();
        hand_over(shared).await;
        let replica = &shared.replica;
        let is_promoted = replica.state.is_light()
            && replica.recorded_role().is_some_and(|(_, role)| role.has_copy());
        end_session(shared).await;
        let is_confirmed = shared.has_confirmation();
        let knew_of_vote = shared.departure.lock().as_ref().is_some_and(|it| it.resigned_with_vote);
        if replica.votes() && !(knew_of_vote && is_confirmed) {
            // A leader that heard of the leave late may have given this node a vote meanwhile, or the
            // node was cut off when it got one. The leader ends a session even if the vote cannot move.
            resign(shared).await;
        } else if is_promoted || !is_confirmed {
            // Voters that leave too would otherwise await this node as their successor for ever.
            notify_members(shared, &shared.leave_call(false), END_SESSION_TIMEOUT).await;
        }
    })
}

async fn end_session(shared: &Voters) {
    let end_timeout = END_SESSION_TIMEOUT.duration(shared);
    // Flush receipts first, or ending the session would put back items that clients have confirmed.
    let deadline = Instant::now() + end_timeout / 4;
    while !shared.replica.state.pending.receipts.is_settled() && Instant::now() < deadline {
        sleep(timeouts::FAST_POLL_INTERVAL).await;
    }
    let Some(session) = shared.replica.state.pending.known_session() else {
        // The leader may have opened a session or granted a vote that this node has not yet seen.
        shared.request_leave(false, Instant::now() + end_timeout).await;
        return;
    };
    if shared.replica.is_leader() {
        // No node took over. Release the session's state in case another node joins later.
        let expire = shared.requests.propose(Action::Expire { session });
        let _ended = timeout(end_timeout / 4, expire).await.is_ok();
        if !shared.has_successor() {
            // The other voters may not know that the light nodes have left too.
            notify_members(shared, &shared.leave_call(true), ANNOUNCE_TIMEOUT).await;
        }
        return;
    }
    let deadline = Instant::now() + end_timeout;
    while Instant::now() < deadline {
        if shared.request_leave(true, deadline).await {
            return shared.confirm_leave();
        }
        sleep(timeouts::FAST_POLL_INTERVAL).await;
    }
    // When the whole fleet stops, the leader may be gone first, and no node is left to see the session.
    if shared.replica.state.is_light() || shared.has_successor() {
        tracing::warn!("the leader did not confirm the leave; the session will expire");
    }
}

/// Announces the leave to all Raft members, so that none transfers leadership to this node.
async fn announce_if_due(shared: &Voters) {
    let is_due = shared.departure.lock().as_mut().is_some_and(|departure| {
        departure.announced.take_if(|at| at.elapsed() >= ANNOUNCE_INTERVAL);
        let is_due = departure.announced.is_none();
        departure.announced.get_or_insert_with(Instant::now);
        is_due
    });
    // A light node tells only the leader, through its gateway.
    if is_due && !shared.replica.state.is_light() {
        shared.tracker.record_leaver(shared.replica.node, ANY_SESSION);
        notify_members(shared, &shared.leave_call(false), ANNOUNCE_TIMEOUT).await;
    }
}

/// Sends `call` to the other Raft members, as far as this node knows them in either role.
async fn notify_members(shared: &Voters, call: &Call, max_wait: ScaledTimeout) {
    let replica = &shared.replica;
    let members = match replica.light_trace() {
        Some(trace) => trace.position.holders,
        None => replica.membership().nodes().map(|(node, it)| (*node, it.clone())).collect(),
    };
    let max_wait = max_wait.duration(shared);
    let notify = |(node, placement): &(NodeId, Placement)| {
        let peer = replica.links.peer(*node, placement);
        async move { replica.links.call(&peer, call, max_wait).await.is_ok() }
    };
    let others = members.iter().filter(|(node, _)| *node != replica.node);
    futures_util::future::join_all(others.map(notify)).await;
}

/// Sends the list of leaving replicas to the next leader, so that they get no vote. It has missed
/// their announcements if it was outside the Raft group then.
pub(super) async fn pass_on_leavers(shared: &Voters, successor: NodeId) {
    let replica = &shared.replica;
    let membership = shared.replica.membership();
    let Some(placement) = membership.get_node(&successor) else { return };
    let peer = replica.links.peer(successor, placement);
    let replicas = replica.state.replicas().borrow().clone();
    let leavers = shared.tracker.lock().leavers.clone();
    let mut calls = Vec::new();
    for (node, (_, session)) in leavers {
        let is_candidate =
            membership.get_node(&node).is_some() || replicas.values().any(|it| it.node == node);
        // Without a session, the call would also match the next one of a node with a data folder.
        if is_candidate && session.is_some() && node != replica.node && node != successor {
            calls.push(Call::Leave { node, session, is_end: false });
        }
    }
    let max_wait = ANNOUNCE_TIMEOUT.duration(shared);
    let mut sent = Vec::new();
    for call in &calls {
        sent.push(replica.links.call(&peer, call, max_wait));
    }
    futures_util::future::join_all(sent).await;
}

impl Voters {
    fn is_alone(&self) -> bool {
        let sessions = self.replica.state.sessions();
        let others =
            sessions.borrow().values().filter(|peer| peer.node != self.replica.node).count();
        others == 0 && self.replica.voters().iter().all(|id| *id == self.replica.node)
    }

    fn is_whole_cluster(&self, nodes: &BTreeSet<NodeId>) -> bool {
        let sessions = self.replica.state.sessions();
        let have_sessions = sessions.borrow().values().all(|peer| nodes.contains(&peer.node));
        have_sessions && self.replica.voters().is_subset(nodes)
    }

    /// Builds the leave request. Only a durable node can return under its id with a later session.
    fn leave_call(&self, is_end: bool) -> Call {
        let is_permanent = !is_end && !self.replica.log.is_durable();
        let current = self.replica.state.pending.known_session();
        let session = if is_permanent { ANY_SESSION } else { current };
        Call::Leave { node: self.replica.node, session, is_end }
    }

    /// Asks the leader to demote this node and, if `is_end`, end its session. `true` on success.
    async fn request_leave(&self, is_end: bool, deadline: Instant) -> bool {
        let Some(leader) = self.requests.leader() else { return false };
        let call = self.leave_call(is_end);
        let max_wait = deadline.saturating_duration_since(Instant::now());
        tokio::select! {
            answer = self.requests.call_leader(&call, max_wait) => matches!(answer, Some(Answer::Done)),
            () = self.requests.path().interrupted(&self.requests, leader) => false,
        }
    }
}

/// Handles a leave request: demotes `node` and, if `is_end`, ends its session.
pub(crate) async fn handle_leave(
    shared: &Voters,
    node: NodeId,
    session: Option<SessionId>,
    is_end: bool,
) -> Answer {
    // A node that comes from another formation may still name the session that it had there.
    let is_own = |id: &SessionId| shared.replica.state.node_of(*id).is_none_or(|it| it == node);
    let session = session.filter(is_own);
    // The leaving node may not know its session yet.
    let open_session = || {
        let sessions = shared.replica.state.sessions();
        sessions.borrow().iter().find(|(_, peer)| peer.node == node).map(|(session, _)| *session)
    };
    shared.tracker.record_leaver(node, session.or_else(open_session));
    shared.requests.departed.record_leave(node);
    if !shared.replica.is_leader() || node == shared.replica.node {
        let leader = shared.observers.leader();
        if is_end && leader.as_ref().is_some_and(|(id, _)| *id == node) {
            shared.release();
        }
        return Answer::NotLeader { leader };
    }
    let Some(session) = session.filter(|_| is_end) else {
        return wait_for_demotion(shared, node, DEMOTION_TIMEOUT.duration(shared)).await;
    };
    // If the hand-over failed, this is the last chance to move a vote that the quorum may need.
    let reply = wait_for_demotion(shared, node, END_SESSION_TIMEOUT.duration(shared) / 2).await;
    if matches!(reply, Answer::NotLeader { .. }) {
        return reply;
    }
    shared.requests.propose(Action::Expire { session }).await
}

/// Waits until `node` is no longer a voter, or until no node can replace it.
async fn wait_for_demotion(shared: &Voters, node: NodeId, max_wait: Duration) -> Answer {
    let mut metrics = shared.replica.raft().metrics();
    let deadline = Instant::now() + max_wait;
    loop {
        {
            let metrics = metrics.borrow_watched();
            let voters =
                |membership: &StoredMembership| membership.voter_ids().collect::<BTreeSet<_>>();
            let is_voter = voters(&metrics.committed_membership_config).contains(&node)
                || voters(&metrics.membership_config).contains(&node);
            if !is_voter {
                return Answer::Done;
            }
        }
        if !shared.replica.is_leader() {
            return Answer::NotLeader { leader: shared.observers.leader() };
        }
        // Either the whole cluster is leaving, or the remaining nodes cannot take over.
        if shared.is_departing()
            && !shared.replica.state.permit.is_attached_or_attaching()
            && !shared.has_successor()
            && (shared.is_whole_cluster(&shared.leavers())
                || shared.observers.has_live_leader() && shared.reason_to_stay().is_none())
        {
            shared.release();
            return Answer::Done;
        }
        if Instant::now() >= deadline {
            let reason = shared.plan().map_or_else(String::new, |decision| decision.reason);
            return Answer::Refused { reason };
        }
        let next_poll = (Instant::now() + timeouts::FAST_POLL_INTERVAL).min(deadline);
        if let Ok(Err(_)) = timeout_at(next_poll, metrics.changed()).await {
            // The engine has stopped.
            return Answer::NotLeader { leader: None };
        }
    }
}
