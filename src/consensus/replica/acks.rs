//! Tracks the followers' acknowledgements, and which entries a follower may commit without asking
//! the leader.
//!
//! That requires the follower and the leader to form a majority, which the caller checks.
//! Invariant: once a follower may commit an entry, reads wait for that entry.

use std::collections::BTreeMap;

use parking_lot::Mutex;

use super::log::LogStore;
use super::raft::{LogId, Vote};
use crate::ids::NodeId;

#[derive(Debug, Default)]
struct Inner {
    /// The last entry that each voter has acknowledged.
    matched: BTreeMap<NodeId, LogId>,
    /// The last entry that a follower was told to commit itself.
    delegated: Option<LogId>,
}

/// The acknowledgements of this node's followers.
#[derive(Debug)]
pub(crate) struct Acks {
    log: LogStore,
    inner: Mutex<Inner>,
}

impl Acks {
    pub(super) fn new(log: LogStore) -> Self {
        Self { log, inner: Mutex::default() }
    }

    /// Notes that a follower has all up to an entry. If that is new, tells how many other voters had the entry before it.
    pub(super) fn record(
        &self,
        follower: NodeId,
        id: LogId,
        is_voter: impl Fn(NodeId) -> bool,
    ) -> Option<usize> {
        let mut inner = self.inner.lock();
        match inner.matched.insert(follower, id) {
            Some(before) if before == id => return None,
            Some(_) => {}
            None => inner.matched.retain(|node, _| *node == follower || is_voter(*node)),
        }
        let others = inner.matched.iter().filter(|(node, last)| **node != follower && **last >= id);
        Some(others.filter(|(node, _)| is_voter(**node)).count())
    }

    /// Tells whether a follower may commit an entry of this leader as soon as it has it, and notes that it may.
    pub(super) fn delegate(&self, id: LogId) -> bool {
        let mut inner = self.inner.lock();
        let is_current =
            self.log.vote().is_some_and(|vote| vote.leader_id == *id.committed_leader_id());
        if is_current {
            inner.delegated = inner.delegated.max(Some(id));
        }
        is_current
    }

    /// Up to which index followers may have committed entries of this leadership by themselves.
    pub(crate) fn delegated(&self, vote: Vote) -> u64 {
        let delegated = self.inner.lock().delegated;
        delegated
            .filter(|id| *id.committed_leader_id() == vote.leader_id)
            .map_or(0, |id| id.index())
    }

    /// Forgets what belongs to the log of another incarnation.
    pub(super) fn clear(&self) {
        let mut inner = self.inner.lock();
        inner.matched.clear();
        inner.delegated = None;
    }
}
