//! A planned leave: the node first hands over leadership and its vote while it still serves, and
//! then ends its session.
//!
//! Has the leaving node's side and the leader's side. The plan decides where the votes go.
//! Invariant: a leave ends in bounded time, even if no other node answers.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use openraft::async_runtime::watch::WatchReceiver;
use tokio::time::{Instant, sleep, timeout, timeout_at};

use super::plan::Step;
use super::shared::Voters;
use crate::command::Action;
use crate::consensus::replica::raft::StoredMembership;
use crate::consensus::replica::wire::{Answer, Call};
use crate::host::Evidence;
use crate::ids::{NodeId, Placement, SessionId};

/// How long a node tries to give its lead and its vote away. Two changes of the voters and one of the leader must fit.
const HAND_OVER_TIMEOUT: ScaledTimeout = ScaledTimeout { millis: 1_500, round_trips: 25 };
/// How long it waits for its session to be ended.
const END_SESSION_TIMEOUT: ScaledTimeout = ScaledTimeout { millis: 1_000, round_trips: 10 };
/// How long a leader works on letting one go before it says that it has not.
const DEMOTION_TIMEOUT: ScaledTimeout = ScaledTimeout { millis: 1_200, round_trips: 5 };
/// How long a leader that leaves waits for a node to hand over to, while there is none.
const SUCCESSOR_TIMEOUT: ScaledTimeout = ScaledTimeout { millis: 200, round_trips: 5 };
/// How often is looked again where nothing tells of a change.
const POLL_INTERVAL: Duration = Duration::from_millis(10);
/// How long the others may take to hear of it before the first step is taken all the same.
const ANNOUNCE_TIMEOUT: ScaledTimeout = ScaledTimeout { millis: 100, round_trips: 1 };
/// A longer round trip stretches no limit further.
const ROUND_TRIP_MAX: Duration = Duration::from_millis(250);
/// Stands for every session that a process has or still gets.
const ANY_SESSION: Option<SessionId> = Some(SessionId(u64::MAX));

/// A time limit that grows with the round trip to the farthest node, which may be the one that takes over.
#[derive(Clone, Copy)]
struct ScaledTimeout {
    millis: u64,
    round_trips: u32,
}

impl ScaledTimeout {
    fn duration(self, shared: &Voters) -> Duration {
        let farthest = shared.replica.links.peers.farthest().min(ROUND_TRIP_MAX);
        Duration::from_millis(self.millis) + farthest * self.round_trips
    }
}

/// Gives the lead and the vote of this node to others, while it goes on to work: requests, reads and waits are served
/// as before. Comes back when that is done, or when it cannot be done within [`HAND_OVER_MAX`].
///
/// # Cancel safety
/// Safe; what was begun goes on.
pub(crate) async fn hand_over(shared: &Arc<Voters>) {
    shared.tracker.record_leaver(shared.replica.node, ANY_SESSION);
    // A node without a vote tells the voters too, so that it gets none.
    tokio::join!(announce_leave(shared), resign(shared));
}

async fn resign(shared: &Voters) {
    let started = Instant::now();
    let deadline = || started + HAND_OVER_TIMEOUT.duration(shared);
    let mut metrics = shared.replica.raft().server_metrics();
    let mut successor_wait = SuccessorWait::default();
    while shared.replica.voters().contains(&shared.replica.node) && Instant::now() < deadline() {
        if shared.replica.is_leader() {
            if successor_wait.has_expired(shared) || shared.is_alone() {
                break;
            }
        } else if shared.request_leave(false, deadline()).await {
            shared.is_leave_confirmed.store(true, Ordering::SeqCst);
            break;
        }
        if let Ok(Err(_)) = timeout(POLL_INTERVAL, metrics.changed()).await {
            // The engine has stopped; another may take its place.
            sleep(POLL_INTERVAL).await;
            metrics = shared.replica.raft().server_metrics();
        }
    }
}

/// Waits until the other processes of this host that take part have ended and neither vote nor have a session, and this node has a
/// leader: a node that is to be the last one has all that they answered then. Comes back after `most` at the latest.
pub(crate) async fn wait_until_last(shared: &Voters, max_wait: Duration) {
    let others = || {
        let sessions = shared.replica.state.sessions().borrow().clone();
        let with_session = sessions.into_values().map(|peer| peer.node);
        let all =
            with_session.chain(shared.replica.voters()).filter(|node| *node != shared.replica.node);
        all.collect::<BTreeSet<_>>()
    };
    let evidence = |node: &NodeId| shared.replica.links.host.evidence(*node);
    let initial_peers = others();
    let is_done = || {
        // Those whose session has ended, now or before this began, still wait for this node's answer.
        let mut leaving = shared.leavers();
        leaving.remove(&shared.replica.node);
        let is_alive = |node: &NodeId| matches!(evidence(node), Evidence::Alive);
        let any_alive = initial_peers.iter().any(is_alive) || leaving.iter().any(is_alive);
        let any_member = others().iter().any(|node| !matches!(evidence(node), Evidence::Unknown));
        !any_alive && !any_member && shared.observers.leader().is_some()
    };
    let deadline = Instant::now() + max_wait;
    while !is_done() && Instant::now() < deadline {
        sleep(POLL_INTERVAL).await;
    }
}

/// Leaves the group: hands over if that was not done before, and ends the session. Comes back in
/// bounded time, whether or not any node has answered.
pub(crate) async fn leave(shared: &Arc<Voters>) {
    shared.replica.state.pending.retire();
    hand_over(shared).await;
    let end_timeout = END_SESSION_TIMEOUT.duration(shared);
    // What clients have confirmed would go back with the session.
    let deadline = Instant::now() + end_timeout / 4;
    while !shared.replica.state.pending.receipts.is_settled() && Instant::now() < deadline {
        sleep(POLL_INTERVAL).await;
    }
    let Some(session) = shared.replica.state.pending.known_session() else {
        // Its session may be open although it has not heard so, and the leader may have given it a vote.
        shared.request_leave(false, Instant::now() + end_timeout).await;
        return;
    };
    if shared.replica.is_leader() {
        // No node took over. What the session holds ends with it, in case a node joins later.
        let expire = shared.requests.propose(Action::Expire { session });
        let _ended = timeout(end_timeout / 4, expire).await.is_ok();
        return;
    }
    let deadline = Instant::now() + end_timeout;
    while Instant::now() < deadline {
        if shared.request_leave(true, deadline).await {
            return shared.is_leave_confirmed.store(true, Ordering::SeqCst);
        }
        sleep(POLL_INTERVAL).await;
    }
    tracing::warn!("leaving without a word from the leader; the session ends by itself");
}

/// Tells all voters that this node leaves, so that none of them hands leadership to it.
async fn announce_leave(shared: &Voters) {
    let membership = shared.replica.membership();
    let notify = |(node, placement): (&NodeId, &Placement)| {
        let peer = shared.replica.links.peer(*node, placement);
        async move {
            shared
                .replica
                .links
                .call(&peer, &shared.leave_call(false), ANNOUNCE_TIMEOUT.duration(shared))
                .await
                .is_ok()
        }
    };
    let others = membership.nodes().filter(|(node, _)| **node != shared.replica.node);
    futures_util::future::join_all(others.map(notify)).await;
}

/// For how long a leader has seen no node that could take over.
#[derive(Default)]
struct SuccessorWait {
    since: Option<Instant>,
}

impl SuccessorWait {
    /// Tells whether a successor has been missing for so long that none will come. Is to be asked
    /// again and again.
    fn has_expired(&mut self, shared: &Voters) -> bool {
        if shared.plan().is_none_or(|plan| plan.step != Step::Idle) {
            self.since = None;
            return false;
        }
        self.since.get_or_insert_with(Instant::now).elapsed() > SUCCESSOR_TIMEOUT.duration(shared)
    }
}

impl Voters {
    /// Tells whether no other node votes, and none could.
    fn is_alone(&self) -> bool {
        let sessions = self.replica.state.sessions();
        let others =
            sessions.borrow().values().filter(|peer| peer.node != self.replica.node).count();
        others == 0 && self.replica.voters().iter().all(|id| *id == self.replica.node)
    }

    /// Tells whether every voter and every node with a session is among these.
    fn is_whole_cluster(&self, nodes: &BTreeSet<NodeId>) -> bool {
        let sessions = self.replica.state.sessions();
        let have_sessions = sessions.borrow().values().all(|peer| nodes.contains(&peer.node));
        have_sessions && self.replica.voters().is_subset(nodes)
    }

    /// The call that says that this node leaves. Only a node with a data folder can come back under its id, with a later session.
    fn leave_call(&self, is_end: bool) -> Call {
        let is_permanent = !is_end && !self.replica.log.is_durable();
        let current = self.replica.state.pending.known_session();
        let session = if is_permanent { ANY_SESSION } else { current };
        Call::Leave { node: self.replica.node, session, is_end }
    }

    /// Asks the leader to let this node go, or to end its session; tells whether it did.
    async fn request_leave(&self, is_end: bool, deadline: Instant) -> bool {
        let Some((leader, placement)) =
            self.observers.leader().filter(|(id, _)| *id != self.replica.node)
        else {
            return false;
        };
        let peer = self.replica.links.peer(leader, &placement);
        let call = self.leave_call(is_end);
        let max_wait = deadline.saturating_duration_since(Instant::now());
        tokio::select! {
            answer = self.replica.links.call(&peer, &call, max_wait) => matches!(answer, Ok(Answer::Done)),
            // Another leader was found while this one did not answer.
            () = self.observers.leader_changed(leader) => false,
        }
    }
}

/// Answers a node that leaves with this session. First it asks for its vote to be given to others, at the end for the
/// session's end.
pub(crate) async fn handle_leave(
    shared: &Voters,
    node: NodeId,
    session: Option<SessionId>,
    is_end: bool,
) -> Answer {
    // It may not have heard of its own session yet.
    let open_session = || {
        let sessions = shared.replica.state.sessions();
        sessions.borrow().iter().find(|(_, peer)| peer.node == node).map(|(session, _)| *session)
    };
    shared.tracker.record_leaver(node, session.or_else(open_session));
    if !shared.replica.is_leader() || node == shared.replica.node {
        return Answer::NotLeader { leader: shared.observers.leader() };
    }
    let Some(session) = session.filter(|_| is_end) else {
        return wait_for_demotion(shared, node, DEMOTION_TIMEOUT.duration(shared)).await;
    };
    // One that has not been let go goes with its vote, which those who stay may need: this is the last time to move it.
    let reply = wait_for_demotion(shared, node, END_SESSION_TIMEOUT.duration(shared) / 2).await;
    if matches!(reply, Answer::NotLeader { .. }) {
        return reply;
    }
    shared.requests.propose(Action::Expire { session }).await
}

/// Waits until a node that leaves has no vote any more, or needs not to be waited for.
async fn wait_for_demotion(shared: &Voters, node: NodeId, max_wait: Duration) -> Answer {
    let mut metrics = shared.replica.raft().metrics();
    let deadline = Instant::now() + max_wait;
    let mut successor_wait = SuccessorWait::default();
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
        let leavers = shared.leavers();
        if shared.is_whole_cluster(&leavers)
            || shared.replica.voters().is_subset(&leavers) && successor_wait.has_expired(shared)
        {
            // All go, so that nothing is left to be kept up; or those who stay cannot take over.
            return Answer::Done;
        }
        if !shared.replica.is_leader() {
            return Answer::NotLeader { leader: shared.observers.leader() };
        }
        if Instant::now() >= deadline {
            let reason = shared.plan().map_or_else(String::new, |decision| decision.reason);
            return Answer::Refused { reason };
        }
        let next_poll = (Instant::now() + POLL_INTERVAL).min(deadline);
        if let Ok(Err(_)) = timeout_at(next_poll, metrics.changed()).await {
            // This engine has stopped, and decides nothing any more.
            return Answer::NotLeader { leader: None };
        }
    }
}
