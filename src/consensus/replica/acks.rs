//! What a leader's followers have acknowledged, and what they may conclude without asking it.
//!
//! Owns the leases that this node has granted and the entries that it lets a follower commit. Both need a follower that is a majority
//! together with the leader; the callers check that. Invariant: while a follower's lease holds, no entry that it lacks is committed.
//!
//! ```text
//! another follower acknowledges an entry   the engine hears of it when each holder of a lease has the entry too
//! a follower is to commit an entry itself  only if no other one holds a lease; reads wait for the entry from then on
//! another node asks for this node's vote   the engine hears of it when the leases are over
//! ```
//!
//! Any other leader needs the vote of this node or that of the holder, and a vote ends the holder's lease.

use std::collections::BTreeMap;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::time::{Instant, timeout_at};

use super::log::LogStore;
use super::raft::{LogId, Vote};
use crate::ids::NodeId;

#[derive(Debug, Default)]
struct Inner {
    /// The last entry that each voter has acknowledged.
    matched: BTreeMap<NodeId, LogId>,
    /// Until when each holder may use its lease.
    leases: BTreeMap<NodeId, Instant>,
    /// No lease is granted while this is above zero.
    recalls: usize,
    /// The last entry that a follower was told to commit itself.
    delegated: Option<LogId>,
}

impl Inner {
    /// When the last lease ends whose holder is `asked_for`; none if all are over.
    fn end_of_leases(&self, asked_for: impl Fn(NodeId) -> bool) -> Option<Instant> {
        let ends = self.leases.iter().filter(|(holder, _)| asked_for(**holder));
        ends.map(|(_, end)| *end).max().filter(|end| *end > Instant::now())
    }
}

/// The acknowledgements of this node's followers.
#[derive(Debug)]
pub(crate) struct Acks {
    log: LogStore,
    inner: Mutex<Inner>,
    changed: Notify,
}

/// No lease is granted while this lives.
#[derive(Debug)]
pub(crate) struct Recall<'a>(&'a Acks);

impl Drop for Recall<'_> {
    fn drop(&mut self) {
        self.0.inner.lock().recalls -= 1;
    }
}

impl Acks {
    pub(super) fn new(log: LogStore) -> Self {
        Self { log, inner: Mutex::default(), changed: Notify::new() }
    }

    /// Notes that a follower has all up to an entry. If that is new, tells how many other voters had the entry before it.
    pub(super) fn note(
        &self,
        follower: NodeId,
        id: LogId,
        votes: impl Fn(NodeId) -> bool,
    ) -> Option<usize> {
        let mut inner = self.inner.lock();
        match inner.matched.insert(follower, id) {
            Some(before) if before == id => return None,
            Some(_) => {}
            None => inner.matched.retain(|node, _| *node == follower || votes(*node)),
        }
        let others = inner.matched.iter().filter(|(node, has)| **node != follower && **has >= id);
        let earlier = others.filter(|(node, _)| votes(**node)).count();
        drop(inner);
        self.changed.notify_waiters();
        Some(earlier)
    }

    /// Waits until each holder of a lease has an entry, or its lease is over.
    pub(super) async fn wait_for_holders(&self, id: LogId) {
        let lacks = |inner: &Inner, holder| inner.matched.get(&holder).is_none_or(|has| *has < id);
        self.outwait(lacks).await;
    }

    async fn outwait(&self, hinders: impl Fn(&Inner, NodeId) -> bool) {
        loop {
            let changed = self.changed.notified();
            let end = {
                let inner = self.inner.lock();
                inner.end_of_leases(|holder| hinders(&inner, holder))
            };
            let Some(end) = end else { return };
            // Either is a reason to look again.
            let _is_over = timeout_at(end, changed).await.is_err();
        }
    }

    /// Grants a lease to a follower that has the whole log. One that lags gets none, so that it cannot hold writes up for ever.
    pub(crate) fn grant(&self, follower: NodeId, time: Duration) -> bool {
        let mut inner = self.inner.lock();
        let has_all =
            self.log.last_id().is_some_and(|id| inner.matched.get(&follower) == Some(&id));
        let is_granted = has_all && inner.recalls == 0;
        if is_granted {
            let now = Instant::now();
            inner.leases.retain(|_, end| *end > now);
            inner.leases.insert(follower, now + time);
        }
        is_granted
    }

    /// Tells whether a follower holds a lease.
    pub(super) fn is_holder(&self, follower: NodeId) -> bool {
        self.inner.lock().end_of_leases(|holder| holder == follower).is_some()
    }

    /// Grants no more leases, and waits until all are over but that of `candidate`, who has ended its own.
    pub(crate) async fn recall(&self, candidate: Option<NodeId>) -> Recall<'_> {
        self.inner.lock().recalls += 1;
        let recall = Recall(self);
        self.outwait(|_, holder| Some(holder) != candidate).await;
        recall
    }

    /// Ends the lease of a node that is gone for good.
    pub(crate) fn release(&self, holder: NodeId) {
        self.inner.lock().leases.remove(&holder);
        self.changed.notify_waiters();
    }

    /// Tells whether a follower may commit an entry of this leader as soon as it has it, and notes that it may.
    pub(super) fn delegate(&self, follower: NodeId, id: LogId) -> bool {
        let mut inner = self.inner.lock();
        let may = self.log.vote().is_some_and(|vote| vote.leader_id == *id.committed_leader_id())
            && inner.end_of_leases(|holder| holder != follower).is_none();
        if may {
            inner.delegated = inner.delegated.max(Some(id));
        }
        may
    }

    /// Up to which index followers may have committed entries of this leadership by themselves.
    pub(crate) fn delegated(&self, vote: Vote) -> u64 {
        let delegated = self.inner.lock().delegated;
        delegated
            .filter(|id| *id.committed_leader_id() == vote.leader_id)
            .map_or(0, |id| id.index())
    }

    /// Forgets what belongs to the log of another formation.
    pub(super) fn forget(&self) {
        let mut inner = self.inner.lock();
        inner.matched.clear();
        inner.delegated = None;
    }
}
