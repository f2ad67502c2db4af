//! Tracks followers' acknowledgements, and the entries that they may commit on their own.
//!
//! A commit may be delegated only if the follower and the leader form a majority, which the caller
//! checks. From then on, reads wait for that entry.

use std::time::Duration;

use parking_lot::Mutex;
use quorate_base::ids::NodeId;
use quorate_base::ordered::OrdMap;
use tokio::time::Instant;

use super::log::LogStore;
use super::raft::{LogId, Vote};

/// While reads go on, a leader renews its lease more often than this.
const READ_PAUSE: Duration = Duration::from_millis(200);

#[derive(Debug, Default)]
struct Inner {
    /// The last entry that each voter has acknowledged.
    matched: OrdMap<NodeId, LogId>,
    /// The last entry whose commit was delegated to a follower.
    delegated: Option<LogId>,
    /// When this leader last asked the voters for the sake of reads.
    last_read: Option<Instant>,
}

#[derive(Debug)]
pub(crate) struct Acks {
    log: LogStore,
    inner: Mutex<Inner>,
}

impl Acks {
    pub(super) fn new(log: LogStore) -> Self {
        Self { log, inner: Mutex::default() }
    }

    /// Records an acknowledgement up to `id`. Returns how many other voters had already
    /// acknowledged it, or `None` for a duplicate.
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
            // Prune former voters whenever the map grows.
            None => inner.matched.retain(|node, _| *node == follower || is_voter(*node)),
        }
        let others = inner.matched.iter().filter(|(node, last)| **node != follower && **last >= id);
        Some(others.filter(|(node, _)| is_voter(**node)).count())
    }

    /// Delegates the commit of `id` to a follower. Returns `false` unless the entry is from the
    /// current leadership.
    pub(super) fn delegate(&self, id: LogId) -> bool {
        let mut inner = self.inner.lock();
        let is_current =
            self.log.vote().is_some_and(|vote| vote.leader_id == *id.committed_leader_id());
        if is_current {
            inner.delegated = inner.delegated.max(Some(id));
        }
        is_current
    }

    /// Notes that reads may be answered from a lease for a while.
    pub(crate) fn note_read(&self) {
        self.inner.lock().last_read = Some(Instant::now());
    }

    pub(super) fn has_reads(&self) -> bool {
        self.inner.lock().last_read.is_some_and(|at| at.elapsed() < READ_PAUSE)
    }

    /// Returns the highest index that followers may have committed on their own under `vote`.
    pub(crate) fn delegated(&self, vote: Vote) -> u64 {
        let delegated = self.inner.lock().delegated;
        delegated
            .filter(|id| *id.committed_leader_id() == vote.leader_id)
            .map_or(0, |id| id.index())
    }

    /// Resets the state for a new formation.
    pub(super) fn clear(&self) {
        let mut inner = self.inner.lock();
        inner.matched.clear();
        inner.delegated = None;
    }
}
