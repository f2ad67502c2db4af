//! The shared state of the observer tasks: this node's source, its followers, and its contact with
//! a leader.
//!
//! An observer learns the leader from its source. If the engine disagrees, the later term wins.

use std::sync::Arc;
use std::time::Duration;

use openraft::async_runtime::watch::WatchReceiver;
use quorate_base::ids::{NodeId, Placement};
use quorate_base::time::timeouts;
use tokio::time::{sleep, timeout};

use super::contact::LeaderContact;
use super::followers::Followers;
use super::sources;
use super::upstream::Upstream;
use crate::replica::raft::Vote;
use crate::replica::shared::Replica;

/// Interval for polling the leader, since a source's report triggers no event.
const POLL_INTERVAL: Duration = Duration::from_millis(5);
/// Most calls to the leader end within this time, and then cost no wakeup for that poll.
const FIRST_POLL_DELAY: Duration = Duration::from_millis(40);

pub struct Observers {
    pub replica: Arc<Replica>,
    pub contact: LeaderContact,
    pub upstream: Upstream,
    pub followers: Followers,
}

impl Observers {
    pub fn new(replica: Arc<Replica>) -> Self {
        let contact = LeaderContact::default();
        let upstream = Upstream::default();
        Self { replica, contact, upstream, followers: Followers::default() }
    }

    pub fn leader(&self) -> Option<(NodeId, Placement)> {
        let metrics = self.replica.raft().server_metrics();
        let metrics = metrics.borrow_watched();
        let leader = match self.newer_leader(metrics.vote) {
            Some(newer) => newer?,
            None => metrics.current_leader?,
        };
        Some((leader, metrics.membership_config.get_node(&leader)?.clone()))
    }

    /// Returns each member's last replicated index. Empty unless this node leads.
    pub(crate) fn match_indexes(&self) -> Vec<(NodeId, u64)> {
        let metrics = self.replica.raft().metrics();
        let metrics = metrics.borrow_watched();
        let members = metrics.replication.iter().flatten();
        members.map(|(id, last)| (*id, last.map_or(0, |last| last.index()))).collect()
    }

    /// Waits for a leader other than `known`.
    pub(crate) async fn leader_changed(&self, known: NodeId) {
        let mut metrics = self.replica.raft().server_metrics();
        let mut pause = FIRST_POLL_DELAY;
        while self.leader().is_none_or(|(id, _)| id == known) {
            // Poll as well: the change may come from the source instead of the engine.
            if let Ok(Err(_)) =
                timeout(std::mem::replace(&mut pause, POLL_INTERVAL), metrics.changed()).await
            {
                // The engine has stopped. Subscribe to its replacement.
                sleep(POLL_INTERVAL).await;
                metrics = self.replica.raft().server_metrics();
            }
        }
    }

    /// Returns the source's leader if the source has a newer vote. `Some(None)` means that this
    /// vote's election is still undecided.
    fn newer_leader(&self, own_vote: Vote) -> Option<Option<NodeId>> {
        let vote = self.upstream.vote().filter(|vote| vote.leader_id > own_vote.leader_id)?;
        Some(vote.committed.then_some(vote.leader_id.node_id))
    }

    /// Returns `true` if a leader with a quorum was seen recently.
    pub fn has_live_leader(&self) -> bool {
        self.has_live_leader_for(Duration::ZERO)
    }

    /// Returns `true` if [`Self::has_live_leader`] holds for `time` more, whatever happens.
    fn has_live_leader_for(&self, time: Duration) -> bool {
        let max_age = self.replica.timing().election_max;
        if self.replica.is_leader() {
            return self.freshness().0.saturating_add(time) <= max_age;
        }
        let max_age = if self.replica.votes() { max_age } else { sources::stale_after(max_age) };
        self.contact.last_quorum().is_some_and(|at| at.elapsed() + time <= max_age)
    }

    /// Returns the interval for a task that polls for the loss of the leader. It skips a poll that
    /// could not find one.
    pub fn poll_interval(&self) -> Duration {
        // On an observer, the poll itself renews the time of the last quorum.
        let margin =
            if self.replica.votes() { timeouts::POLL_INTERVAL } else { timeouts::REST_INTERVAL };
        let may_rest = self.has_live_leader_for(margin);
        if may_rest { timeouts::REST_INTERVAL } else { timeouts::POLL_INTERVAL }
    }

    /// Returns the time since the voter at the start of this node's relay chain heard from a
    /// leader, and the number of hops to that voter (zero if it is this node).
    pub fn freshness(&self) -> (Duration, u8) {
        if self.replica.is_leader() {
            // A sole voter is its own quorum. A leader that has lost its vote is not.
            let alone = self.replica.is_sole_voter();
            let age = if alone { Some(Duration::ZERO) } else { self.replica.quorum_age() };
            return (age.unwrap_or(Duration::MAX), 0);
        }
        let direct = self.replica.votes().then(|| (self.contact.silence(), 0));
        let chain = self.upstream.chain_freshness();
        let best = direct.into_iter().chain(chain).min_by_key(|(age, _)| *age);
        best.unwrap_or((Duration::MAX, u8::MAX))
    }

    pub fn placement_of(&self, node: NodeId) -> Option<Placement> {
        if let Some(placement) = self.replica.membership().get_node(&node) {
            return Some(placement.clone());
        }
        let sessions = self.replica.state.sessions();
        let by_session = sessions.borrow().values().find(|peer| peer.node == node).cloned();
        let known = || self.upstream.placement(node);
        by_session.map(|peer| peer.placement).or_else(known)
    }
}
