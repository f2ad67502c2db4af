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
const HAND_OVER_MAX: Limit = Limit { millis: 1_500, round_trips: 25 };
/// How long it waits for its session to be ended.
const GOODBYE_MAX: Limit = Limit { millis: 1_000, round_trips: 10 };
/// How long a leader works on letting one go before it says that it has not.
const LET_GO_MAX: Limit = Limit { millis: 1_200, round_trips: 5 };
/// How long a leader that leaves waits for a node to hand over to, while there is none.
const NOBODY_MAX: Limit = Limit { millis: 200, round_trips: 5 };
/// How often is looked again where nothing tells of a change.
const LOOK: Duration = Duration::from_millis(10);
/// How long the others may take to hear of it before the first step is taken all the same.
const TOLD_MAX: Limit = Limit { millis: 100, round_trips: 1 };
/// A longer round trip stretches no limit further.
const ROUND_TRIP_MAX: Duration = Duration::from_millis(250);
/// Stands for every session that a process has or still gets.
const ANY_SESSION: Option<SessionId> = Some(SessionId(u64::MAX));

/// A time limit that grows with the round trip to the farthest node, which may be the one that takes over.
#[derive(Clone, Copy)]
struct Limit {
    millis: u64,
    round_trips: u32,
}

impl Limit {
    fn at(self, shared: &Voters) -> Duration {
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
    shared.memory.note_leaver(shared.replica.node, ANY_SESSION);
    // A node without a vote tells the voters too, so that it gets none.
    tokio::join!(tell(shared), give_vote(shared));
}

async fn give_vote(shared: &Voters) {
    let begun = Instant::now();
    let until = || begun + HAND_OVER_MAX.at(shared);
    let mut metrics = shared.replica.raft().server_metrics();
    let mut nobody = Nobody::default();
    while shared.replica.voters().contains(&shared.replica.node) && Instant::now() < until() {
        if shared.replica.is_leader() {
            if nobody.takes_over(shared) || shared.is_alone() {
                break;
            }
        } else if shared.ask_to_go(false, until()).await {
            shared.is_let_go.store(true, Ordering::SeqCst);
            break;
        }
        if let Ok(Err(_)) = timeout(LOOK, metrics.changed()).await {
            // The engine has stopped; another may take its place.
            sleep(LOOK).await;
            metrics = shared.replica.raft().server_metrics();
        }
    }
}

/// Waits until the other processes of this host that take part have ended and neither vote nor have a session, and this node has a
/// leader: a node that is to be the last one has all that they answered then. Comes back after `most` at the latest.
pub(crate) async fn outlast(shared: &Voters, most: Duration) {
    let others = || {
        let sessions = shared.replica.state.sessions().borrow().clone();
        let with_session = sessions.into_values().map(|peer| peer.node);
        let all =
            with_session.chain(shared.replica.voters()).filter(|node| *node != shared.replica.node);
        all.collect::<BTreeSet<_>>()
    };
    let evidence = |node: &NodeId| shared.replica.links.host.evidence(*node);
    let at_first = others();
    let is_done = || {
        // Those whose session has ended, now or before this began, still wait for this node's answer.
        let mut leaving = shared.leavers();
        leaving.remove(&shared.replica.node);
        let lives = |node: &NodeId| matches!(evidence(node), Evidence::Alive);
        let lives = at_first.iter().any(lives) || leaving.iter().any(lives);
        let counts = others().iter().any(|node| !matches!(evidence(node), Evidence::Unknown));
        !lives && !counts && shared.observers.leader().is_some()
    };
    let until = Instant::now() + most;
    while !is_done() && Instant::now() < until {
        sleep(LOOK).await;
    }
}

/// Leaves the group: hands over if that was not done before, and ends the session. Comes back in
/// bounded time, whether or not any node has answered.
pub(crate) async fn leave(shared: &Arc<Voters>) {
    shared.replica.state.pending.retire();
    hand_over(shared).await;
    let goodbye_max = GOODBYE_MAX.at(shared);
    // What clients have confirmed would go back with the session.
    let until = Instant::now() + goodbye_max / 4;
    while !shared.replica.state.pending.receipts.is_settled() && Instant::now() < until {
        sleep(LOOK).await;
    }
    let Some(session) = shared.replica.state.pending.known_session() else {
        // Its session may be open although it has not heard so, and the leader may have given it a vote.
        shared.ask_to_go(false, Instant::now() + goodbye_max).await;
        return;
    };
    if shared.replica.is_leader() {
        // No node took over. What the session holds ends with it, in case a node joins later.
        let ended = shared.requests.propose(Action::Expire { session });
        let _ended = timeout(goodbye_max / 4, ended).await.is_ok();
        return;
    }
    let until = Instant::now() + goodbye_max;
    while Instant::now() < until {
        if shared.ask_to_go(true, until).await {
            return shared.is_let_go.store(true, Ordering::SeqCst);
        }
        sleep(LOOK).await;
    }
    tracing::warn!("leaving without a word from the leader; the session ends by itself");
}

/// Tells all voters that this node leaves, so that none of them hands leadership to it.
async fn tell(shared: &Voters) {
    let membership = shared.replica.membership();
    let tell = |(node, placement): (&NodeId, &Placement)| {
        let peer = shared.replica.links.peer(*node, placement);
        async move {
            shared
                .replica
                .links
                .call(&peer, &shared.goodbye(false), TOLD_MAX.at(shared))
                .await
                .is_ok()
        }
    };
    let others = membership.nodes().filter(|(node, _)| **node != shared.replica.node);
    futures_util::future::join_all(others.map(tell)).await;
}

/// For how long a leader has seen no node that could take over.
#[derive(Default)]
struct Nobody {
    since: Option<Instant>,
}

impl Nobody {
    /// Tells whether a successor has been missing for so long that none will come. Is to be asked
    /// again and again.
    fn takes_over(&mut self, shared: &Voters) -> bool {
        if shared.plan().is_none_or(|plan| plan.step != Step::Rest) {
            self.since = None;
            return false;
        }
        self.since.get_or_insert_with(Instant::now).elapsed() > NOBODY_MAX.at(shared)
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
    fn are_all(&self, nodes: &BTreeSet<NodeId>) -> bool {
        let sessions = self.replica.state.sessions();
        let have_sessions = sessions.borrow().values().all(|peer| nodes.contains(&peer.node));
        have_sessions && self.replica.voters().is_subset(nodes)
    }

    /// The call that says that this node leaves. Only a node with a data folder can come back under its id, with a later session.
    fn goodbye(&self, is_end: bool) -> Call {
        let is_for_good = !is_end && !self.replica.log.is_durable();
        let known = self.replica.state.pending.known_session();
        let session = if is_for_good { ANY_SESSION } else { known };
        Call::Leave { node: self.replica.node, session, is_end }
    }

    /// Asks the leader to let this node go, or to end its session; tells whether it did.
    async fn ask_to_go(&self, is_end: bool, until: Instant) -> bool {
        let Some((leader, placement)) =
            self.observers.leader().filter(|(id, _)| *id != self.replica.node)
        else {
            return false;
        };
        let peer = self.replica.links.peer(leader, &placement);
        let call = self.goodbye(is_end);
        let most = until.saturating_duration_since(Instant::now());
        tokio::select! {
            answer = self.replica.links.call(&peer, &call, most) => matches!(answer, Ok(Answer::Done)),
            // Another leader was found while this one did not answer.
            () = self.observers.other_leader(leader) => false,
        }
    }
}

/// Answers a node that leaves with this session. First it asks for its vote to be given to others, at the end for the
/// session's end.
pub(crate) async fn let_go(
    shared: &Voters,
    node: NodeId,
    session: Option<SessionId>,
    is_end: bool,
) -> Answer {
    // It may not have heard of its own session yet.
    let open = || {
        let sessions = shared.replica.state.sessions();
        sessions.borrow().iter().find(|(_, peer)| peer.node == node).map(|(session, _)| *session)
    };
    shared.memory.note_leaver(node, session.or_else(open));
    if !shared.replica.is_leader() || node == shared.replica.node {
        return Answer::NotLeader { leader: shared.observers.leader() };
    }
    let Some(session) = session.filter(|_| is_end) else {
        return take_vote(shared, node, LET_GO_MAX.at(shared)).await;
    };
    // One that has not been let go goes with its vote, which those who stay may need: this is the last time to move it.
    let taken = take_vote(shared, node, GOODBYE_MAX.at(shared) / 2).await;
    if matches!(taken, Answer::NotLeader { .. }) {
        return taken;
    }
    shared.requests.propose(Action::Expire { session }).await
}

/// Waits until a node that leaves has no vote any more, or needs not to be waited for.
async fn take_vote(shared: &Voters, node: NodeId, most: Duration) -> Answer {
    let mut metrics = shared.replica.raft().metrics();
    let until = Instant::now() + most;
    let mut nobody = Nobody::default();
    loop {
        {
            let metrics = metrics.borrow_watched();
            let voters =
                |membership: &StoredMembership| membership.voter_ids().collect::<BTreeSet<_>>();
            let votes = voters(&metrics.committed_membership_config).contains(&node)
                || voters(&metrics.membership_config).contains(&node);
            if !votes {
                return Answer::Done;
            }
        }
        let leavers = shared.leavers();
        if shared.are_all(&leavers)
            || shared.replica.voters().is_subset(&leavers) && nobody.takes_over(shared)
        {
            // All go, so that nothing is left to be kept up; or those who stay cannot take over.
            return Answer::Done;
        }
        if !shared.replica.is_leader() {
            return Answer::NotLeader { leader: shared.observers.leader() };
        }
        if Instant::now() >= until {
            let reason = shared.plan().map_or_else(String::new, |decision| decision.reason);
            return Answer::Refused { reason };
        }
        let soon = (Instant::now() + LOOK).min(until);
        if let Ok(Err(_)) = timeout_at(soon, metrics.changed()).await {
            // This engine has stopped, and decides nothing any more.
            return Answer::NotLeader { leader: None };
        }
    }
}
