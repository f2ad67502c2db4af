//! Read indexes: the log position that a node must apply before it answers a linearizable read.
//!
//! This is the leader's side (Raft dissertation, section 6.4); `reads` waits for the state.
//! Invariant: the leader gives an index only after a majority has confirmed, since the request was
//! sent, that their last vote went to this leader.
//!
//! ```text
//! valid lease (see `lease`) ───────────────────────────────────────► commit index
//! the caller voted for this leader, and the two are a majority ────► commit index
//! otherwise, a shared round confirms a majority of each voter set ─► commit index
//! ```
//!
//! In a round, the leader asks the voters for their latest vote until a majority has named it. It
//! asks the majority of the previous round at once, and the other voters only after `SPARE_DELAY`.
//! A voter that asks for a read index sends its own vote with the request, so with up to three
//! voters no further message is needed.
//!
//! Why a majority of votes suffices: a voter that had not voted in a later term when it answered
//! had not done so when the request was sent. A later leader needs a majority, which includes one
//! of these voters, so there was no later leader. Every acknowledged write is therefore in this
//! leader's log, and is known to be committed once an entry of its own term is.
//!
//! Why the engine is not asked: it counts acknowledgements of heartbeats, and `replica::network`
//! lets a late one stand in for a later one. That one may be from before an election. The engine
//! also does not know which commits were delegated to followers.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use openraft::RaftState;
use quorate_base::ids::NodeId;
use tokio::sync::mpsc;

use super::index_queue::{IndexWaiter, QUEUE_MAX};
use super::shared::Requests;
use crate::replica::raft::{Types, Vote};
use crate::replica::wire::{Answer, Call};

const VOTE_TIMEOUT: Duration = Duration::from_millis(500);
/// How long a round waits for the last round's majority, before it asks the other voters too.
const SPARE_DELAY: Duration = Duration::from_millis(5);
/// Maximum number of rounds in flight. Further requests queue up and share the next round.
const ROUNDS_MAX: usize = 4;

/// Confirms leadership for batches of queued requests, until the node is dropped.
pub async fn run(shared: Arc<Requests>, mut inbox: mpsc::Receiver<IndexWaiter>) {
    let mut rounds = FuturesUnordered::new();
    let mut waiting = Vec::new();
    loop {
        tokio::select! {
            biased;
            Some(()) = rounds.next() => {}
            count = inbox.recv_many(&mut waiting, QUEUE_MAX), if rounds.len() < ROUNDS_MAX => {
                if count == 0 {
                    return;
                }
                // Never join a round in flight: its votes may predate these requests.
                rounds.push(round(&shared, std::mem::take(&mut waiting)));
            }
        }
    }
}

async fn round(shared: &Requests, waiting: Vec<IndexWaiter>) {
    let index = shared.index_by_majority().await;
    for IndexWaiter(done) in waiting {
        // The caller may have been cancelled.
        let _gone = done.send(index);
    }
}

/// Answers a read index request by the lease, the caller's own vote, or a round of votes.
pub async fn answer(shared: &Requests, caller: NodeId, vote: Option<Vote>) -> Answer {
    if !shared.replica.is_leader() {
        return Answer::NotLeader { leader: shared.observers.leader() };
    }
    shared.sync_unix_time().await;
    // Read the time first, so that the index covers every TTL extension committed by then.
    let at = shared.replica.state.stamp();
    let mut index = shared.index_by_lease();
    if index.is_none() {
        index = shared.index_by_pair(caller, vote).await;
    }
    if index.is_none() {
        index = shared.read_indexes.index().await;
    }
    match index.filter(|_| shared.replica.may_serve()) {
        Some(index) => {
            if caller != shared.replica.node {
                // The caller now waits for this index, so the outbox must not delay the commit.
                shared.replica.links.flush_commits(caller, index);
            }
            Answer::ReadIndex { index, at }
        }
        None => Answer::NotLeader { leader: shared.observers.leader() },
    }
}

/// The engine state of a leader that has committed an entry of its own term.
#[derive(Debug)]
struct LeaderState {
    vote: Vote,
    /// The commit index, including commits delegated to followers.
    committed: u64,
    /// The voters; two sets while they change.
    configs: Vec<BTreeSet<NodeId>>,
}

impl LeaderState {
    fn from_raft(node: NodeId, state: &RaftState<Types>) -> Option<Self> {
        let (vote, committed) = (*state.vote_ref(), *state.cluster_committed()?);
        let leads = vote.committed && vote.leader_id.node_id == node;
        let configs = state.membership_state.effective().membership().get_joint_config().clone();
        // Before its first commit, a new leader's commit index may miss acknowledged writes.
        let is_own = leads && *committed.committed_leader_id() == vote.leader_id;
        is_own.then(|| Self { vote, committed: committed.index(), configs })
    }

    /// Returns `true` if `nodes` are a majority of every voter set.
    fn is_majority(&self, nodes: &BTreeSet<NodeId>) -> bool {
        let has = |voters: &BTreeSet<_>| nodes.intersection(voters).count() > voters.len() / 2;
        self.configs.iter().all(has)
    }

    /// Returns `true` if the caller voted for this leader and the two are a majority.
    fn is_pair_quorum(&self, leader: NodeId, caller: NodeId, vote: Option<Vote>) -> bool {
        vote == Some(self.vote) && self.is_majority(&BTreeSet::from([leader, caller]))
    }
}

impl Requests {
    /// Returns this node's last vote, unless it has promised to leave its formation.
    pub fn given_vote(&self) -> Option<Vote> {
        self.replica.log.vote().filter(|_| !self.replica.yield_promise.is_active())
    }

    async fn leader_state(&self) -> Option<LeaderState> {
        let node = self.replica.node;
        let query = move |state: &RaftState<Types>| LeaderState::from_raft(node, state);
        // Read before the engine's state: a delegation under a later vote would overwrite it.
        let delegated =
            self.replica.log.vote().map(|vote| (vote, self.replica.links.acks.delegated(vote)));
        let mut leader = self.replica.raft().with_raft_state(query).await.ok()??;
        let (_, delegated) =
            delegated.filter(|(vote, _)| vote.leader_id == leader.vote.leader_id)?;
        leader.committed = leader.committed.max(delegated);
        (!self.replica.yield_promise.is_active()).then_some(leader)
    }

    /// Returns the commit index if this leader and the caller's `vote` make a majority.
    pub async fn index_by_pair(&self, caller: NodeId, vote: Option<Vote>) -> Option<u64> {
        vote.filter(|vote| vote.leader_id.node_id == self.replica.node)?;
        let leader = self.leader_state().await?;
        leader.is_pair_quorum(self.replica.node, caller, vote).then_some(leader.committed)
    }

    /// Returns the commit index once a majority confirms this leader, and acquires a lease.
    pub async fn index_by_majority(&self) -> Option<u64> {
        // Start the lease before asking, so that network delay can only shorten it.
        let start = self.replica.lease_stamp();
        self.replica.links.acks.note_read();
        let leader = self.leader_state().await?;
        let mut confirmed = BTreeSet::from([self.replica.node]);
        let voters: BTreeSet<_> = leader.configs.iter().flatten().copied().collect();
        let others = voters.into_iter().filter(|id| *id != self.replica.node);
        let last = self.replica.lease.last_majority();
        let is_spare = |id| leader.is_majority(&last) && !last.contains(&id);
        let mut replies: FuturesUnordered<_> =
            others.map(|id| self.vote_of(id, is_spare(id))).collect();
        let mut promised = self.replica.timing().election_max;
        while !leader.is_majority(&confirmed) {
            let (voter, vote, holds_for) = replies.next().await?;
            if vote == Some(leader.vote) {
                confirmed.insert(voter);
                promised = promised.min(holds_for);
            }
        }
        self.replica.lease.set_last_majority(confirmed);
        // A leader that is being removed will soon hand over, so it takes no lease.
        let stays = leader.configs.iter().all(|voters| voters.contains(&self.replica.node));
        if stays && self.replica.config.leader_lease {
            self.replica.lease.acquire(start, leader.vote, leader.committed, promised);
        }
        Some(leader.committed)
    }

    /// Requests a voter's last vote and the duration of its promise.
    async fn vote_of(&self, voter: NodeId, is_spare: bool) -> (NodeId, Option<Vote>, Duration) {
        if is_spare {
            tokio::time::sleep(SPARE_DELAY).await;
        }
        let call = async {
            let peer = self.replica.links.peer(voter, &self.observers.placement_of(voter)?);
            let reply =
                self.replica.links.call(&peer, &Call::GivenVote, VOTE_TIMEOUT).await.ok()?;
            let Answer::GivenVote { vote, holds_for } = reply else { return None };
            Some((vote, holds_for))
        };
        let (vote, holds_for) = call.await.unwrap_or_default();
        (voter, vote, holds_for)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn set(ids: &[u64]) -> BTreeSet<NodeId> {
        ids.iter().map(|id| NodeId::from_random(*id)).collect()
    }

    /// Returns the state of node 1 as the leader.
    fn leader_state(configs: &[&[u64]]) -> LeaderState {
        let vote = Vote::new_committed(1, NodeId::from_random(1));
        LeaderState { vote, committed: 1, configs: configs.iter().map(|ids| set(ids)).collect() }
    }

    #[test]
    fn a_joint_configuration_needs_a_majority_of_both_sets() {
        for (confirmed, configs, expected) in [
            (&[1, 2][..], &[&[1, 2][..]][..], true),
            (&[1, 2], &[&[1, 2, 3]], true),
            (&[1, 2], &[&[1, 3]], false),
            (&[1, 2], &[&[1]], true),
            (&[1], &[&[1]], true),
            (&[1, 2], &[&[1, 2, 3, 4]], false),
            (&[1, 2, 9], &[&[1, 2, 3, 4]], false),
            (&[1, 2, 4], &[&[1, 2, 3, 4]], true),
            (&[1, 2], &[&[1, 2, 3], &[1, 2, 4]], true),
            (&[1, 2], &[&[1, 2, 3], &[1, 3, 4]], false),
            (&[1, 2], &[&[1, 2, 3], &[1, 2, 3, 4, 5]], false),
        ] {
            let leader = leader_state(configs);
            assert_eq!(leader.is_majority(&set(confirmed)), expected, "{confirmed:?}: {leader:?}");
        }
    }
}
