//! The shared state of the observer tasks: this node's source, its followers, and its contact with
//! a leader.
//!
//! Also says which node leads; an observer learns that from its source. Invariant: of two leaders,
//! the one with the later term counts.

use std::sync::Arc;
use std::time::Duration;

use openraft::async_runtime::watch::WatchReceiver;
use tokio::time::{sleep, timeout};

use super::contact::LeaderContact;
use super::followers::Followers;
use super::sources;
use super::upstream::Upstream;
use crate::consensus::replica::raft::Vote;
use crate::consensus::replica::shared::Replica;
use crate::ids::{NodeId, Placement};

/// How often a task looks for a leader when no event announces one.
const POLL_INTERVAL: Duration = Duration::from_millis(5);

/// The state that the tasks of this module share, and that of each lower layer.
pub(crate) struct Observers {
    pub(crate) replica: Arc<Replica>,
    pub(crate) contact: LeaderContact,
    pub(crate) upstream: Upstream,
    pub(crate) followers: Followers,
}

impl Observers {
    pub(crate) fn new(replica: Arc<Replica>) -> Self {
        let (contact, upstream) = (LeaderContact::default(), Upstream::default());
        Self { replica, contact, upstream, followers: Followers::default() }
    }

    /// The leader that this node knows of.
    pub(crate) fn leader(&self) -> Option<(NodeId, Placement)> {
        let metrics = self.replica.raft().server_metrics();
        let metrics = metrics.borrow_watched();
        let leader = match self.newer_leader(metrics.vote) {
            Some(newer) => newer?,
            None => metrics.current_leader?,
        };
        Some((leader, metrics.membership_config.get_node(&leader)?.clone()))
    }

    /// The index up to which each member has the log. Empty unless this node leads.
    pub(crate) fn match_indexes(&self) -> Vec<(NodeId, u64)> {
        let metrics = self.replica.raft().metrics();
        let metrics = metrics.borrow_watched();
        let members = metrics.replication.iter().flatten();
        members.map(|(id, last)| (*id, last.map_or(0, |last| last.index()))).collect()
    }

    /// Waits until this node knows of another leader than `known`.
    pub(crate) async fn leader_changed(&self, known: NodeId) {
        let mut metrics = self.replica.raft().server_metrics();
        while self.leader().is_none_or(|(id, _)| id == known) {
            // What tells of a change may be the engine, or a member that this node follows.
            if let Ok(Err(_)) = timeout(POLL_INTERVAL, metrics.changed()).await {
                sleep(POLL_INTERVAL).await;
                metrics = self.replica.raft().server_metrics();
            }
        }
    }

    /// The leader that this node's source knows of, if that is newer than what the engine knows.
    fn newer_leader(&self, own_vote: Vote) -> Option<Option<NodeId>> {
        let vote = self.upstream.vote().filter(|vote| vote.leader_id > own_vote.leader_id)?;
        Some(vote.committed.then_some(vote.leader_id.node_id))
    }

    /// Tells whether this node has a leader that a quorum answers, as far as it can know.
    pub(crate) fn has_live_leader(&self) -> bool {
        let max_age = self.replica.timing().election_max;
        if self.replica.is_leader() {
            return self.freshness().0 <= max_age;
        }
        let max_age = if self.replica.votes() { max_age } else { sources::stale_after(max_age) };
        self.contact.last_quorum().is_some_and(|at| at.elapsed() <= max_age)
    }

    /// How long ago this node, or the voter at the beginning of the chain that feeds it, heard of a leader; and how many nodes
    /// stand between this one and that voter.
    pub(crate) fn freshness(&self) -> (Duration, u8) {
        if self.replica.is_leader() {
            // A sole voter needs no other node's answer; else the last one of a majority counts.
            let alone = self.replica.voters().len() <= 1;
            let age = if alone { Some(Duration::ZERO) } else { self.replica.quorum_age() };
            return (age.unwrap_or(Duration::MAX), 0);
        }
        let direct = self.replica.votes().then(|| (self.contact.silence(), 0));
        let chain = self.upstream.chain_freshness();
        let best = direct.into_iter().chain(chain).min_by_key(|(age, _)| *age);
        best.unwrap_or((Duration::MAX, u8::MAX))
    }

    /// Where a node is reached, as far as this one knows.
    pub(crate) fn placement_of(&self, node: NodeId) -> Option<Placement> {
        if let Some(placement) = self.replica.membership().get_node(&node) {
            return Some(placement.clone());
        }
        let sessions = self.replica.state.sessions();
        let by_session = sessions.borrow().values().find(|peer| peer.node == node).cloned();
        let known = || self.upstream.placement(node);
        by_session.map(|peer| peer.placement).or_else(known)
    }
}
