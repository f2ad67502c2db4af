//! The followers that this node feeds, and the data kept ready for them.
//!
//! Holds their slots, the latest frames, and the snapshot from which a broken stream can resume.
//! `relay.rs` does the sending. Invariant: a node has one slot, however often it connects.

use std::collections::BTreeMap;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::time::Instant;

use super::ring::Ring;
use crate::consensus::replica::raft::SnapshotMeta;
use crate::consensus::replica::snapshots::SnapshotData;
use crate::ids::NodeId;

/// How long a snapshot that no follower is fetching is kept for one that comes back.
pub(crate) const HELD_MAX: Duration = Duration::from_secs(30);

/// One follower.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Fed {
    pub(crate) node: NodeId,
    /// The next entry that it needs.
    pub(crate) next: u64,
}

/// A snapshot in use.
#[derive(Clone, Debug)]
pub(crate) struct SnapshotInUse {
    pub(crate) meta: SnapshotMeta,
    pub(crate) snapshot: SnapshotData,
    pub(crate) used: Instant,
}

/// What this node does for its followers.
#[derive(Debug, Default)]
pub(crate) struct Followers {
    pub(crate) ring: Mutex<Ring>,
    /// The index behind which there is a frame; moves with each.
    pub(crate) head: watch::Sender<u64>,
    /// By the number of their stream.
    fed: Mutex<BTreeMap<u64, Fed>>,
    pub(crate) count: watch::Sender<usize>,
    pub(crate) held: Mutex<Option<SnapshotInUse>>,
}

/// A follower's place; gives it up when dropped.
pub(crate) struct FollowerSlot<'a> {
    followers: &'a Followers,
    pub(crate) number: u64,
}

impl Drop for FollowerSlot<'_> {
    fn drop(&mut self) {
        let mut fed = self.followers.fed.lock();
        fed.remove(&self.number);
        self.followers.count.send_replace(fed.len());
    }
}

impl Followers {
    /// The followers.
    pub(crate) fn nodes(&self) -> Vec<NodeId> {
        self.fed.lock().values().map(|fed| fed.node).collect()
    }

    /// The follower that has this place.
    pub(crate) fn node(&self, number: u64) -> Option<NodeId> {
        self.fed.lock().get(&number).map(|fed| fed.node)
    }

    /// How many followers there are.
    pub(crate) fn fed(&self) -> usize {
        self.fed.lock().len()
    }

    /// The first entry that each follower still needs from the log.
    pub(crate) fn needed(&self) -> Vec<u64> {
        self.fed.lock().values().map(|fed| fed.next).collect()
    }

    /// Gives a follower its place, if `admit` agrees to that many.
    pub(crate) fn enter<E>(
        &self,
        fed: Fed,
        applied: u64,
        admit: impl FnOnce(usize) -> Result<(), E>,
    ) -> Result<FollowerSlot<'_>, E> {
        let mut all = self.fed.lock();
        // A node that comes again has lost its earlier stream, whether or not this side has seen that.
        all.retain(|_, other| other.node != fed.node);
        admit(all.len())?;
        if all.is_empty() {
            self.ring.lock().reset(Some(applied));
        }
        let number = all.last_key_value().map_or(0, |(last, _)| last.saturating_add(1));
        all.insert(number, fed);
        self.count.send_replace(all.len());
        drop(all);
        Ok(FollowerSlot { followers: self, number })
    }

    pub(crate) fn note(&self, number: u64, next: u64) -> bool {
        let mut fed = self.fed.lock();
        let place = fed.get_mut(&number);
        place.map(|fed| fed.next = next).is_some()
    }

    /// Forgets what was made of a state that this node no longer goes on from.
    pub(crate) fn forget(&self, applied: u64) {
        *self.held.lock() = None;
        self.ring.lock().reset(Some(applied));
    }

    pub(crate) fn forget_unused(&self) {
        self.held.lock().take_if(|held| held.used.elapsed() > HELD_MAX);
    }
}
