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
pub(crate) const SNAPSHOT_TTL: Duration = Duration::from_secs(30);

/// One follower.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Follower {
    pub(crate) node: NodeId,
    /// The next entry that it needs.
    pub(crate) next: u64,
}

/// A snapshot in use.
#[derive(Clone, Debug)]
pub(crate) struct SnapshotInUse {
    pub(crate) meta: SnapshotMeta,
    pub(crate) snapshot: SnapshotData,
    pub(crate) last_used: Instant,
}

/// What this node does for its followers.
#[derive(Debug, Default)]
pub(crate) struct Followers {
    pub(crate) ring: Mutex<Ring>,
    /// The index behind which there is a frame; moves with each.
    pub(crate) head: watch::Sender<u64>,
    /// By the number of their stream.
    slots: Mutex<BTreeMap<u64, Follower>>,
    pub(crate) count: watch::Sender<usize>,
    pub(crate) snapshot: Mutex<Option<SnapshotInUse>>,
}

/// A follower's place; gives it up when dropped.
pub(crate) struct FollowerSlot<'a> {
    followers: &'a Followers,
    pub(crate) number: u64,
}

impl Drop for FollowerSlot<'_> {
    fn drop(&mut self) {
        let mut slots = self.followers.slots.lock();
        slots.remove(&self.number);
        self.followers.count.send_replace(slots.len());
    }
}

impl Followers {
    /// The followers.
    pub(crate) fn nodes(&self) -> Vec<NodeId> {
        self.slots.lock().values().map(|follower| follower.node).collect()
    }

    /// The follower that has this place.
    pub(crate) fn node(&self, number: u64) -> Option<NodeId> {
        self.slots.lock().get(&number).map(|follower| follower.node)
    }

    /// How many followers there are.
    pub(crate) fn active_count(&self) -> usize {
        self.slots.lock().len()
    }

    /// The first entry that each follower still needs from the log.
    pub(crate) fn next_indexes(&self) -> Vec<u64> {
        self.slots.lock().values().map(|follower| follower.next).collect()
    }

    /// Gives a follower its place, if `admit` agrees to that many.
    pub(crate) fn register<E>(
        &self,
        follower: Follower,
        applied: u64,
        admit: impl FnOnce(usize) -> Result<(), E>,
    ) -> Result<FollowerSlot<'_>, E> {
        let mut slots = self.slots.lock();
        // A node that comes again has lost its earlier stream, whether or not this side has seen that.
        slots.retain(|_, other| other.node != follower.node);
        admit(slots.len())?;
        if slots.is_empty() {
            self.ring.lock().reset(Some(applied));
        }
        let number = slots.last_key_value().map_or(0, |(last, _)| last.saturating_add(1));
        slots.insert(number, follower);
        self.count.send_replace(slots.len());
        drop(slots);
        Ok(FollowerSlot { followers: self, number })
    }

    pub(crate) fn set_next(&self, number: u64, next: u64) -> bool {
        let mut slots = self.slots.lock();
        let slot = slots.get_mut(&number);
        slot.map(|follower| follower.next = next).is_some()
    }

    /// Forgets what was made of a state that this node no longer goes on from.
    pub(crate) fn clear_cache(&self, applied: u64) {
        *self.snapshot.lock() = None;
        self.ring.lock().reset(Some(applied));
    }

    pub(crate) fn expire_snapshot(&self) {
        self.snapshot.lock().take_if(|cached| cached.last_used.elapsed() > SNAPSHOT_TTL);
    }
}
