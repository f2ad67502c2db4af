//! The followers that this node relays the log to, and the data cached for them.
//!
//! Holds their slots, the latest frames, and the snapshot from which a broken stream can resume.
//! `relay.rs` does the sending. Invariant: a node has one slot, however often it connects.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use quorate_base::ids::NodeId;
use quorate_base::ordered::OrdMap;
use tokio::sync::watch;
use tokio::time::Instant;

use super::ring_buffer::RingBuffer;
use crate::replica::raft::SnapshotMeta;
use crate::replica::snapshots::SnapshotData;

/// How long an unused snapshot is cached, so that a follower can resume its transfer.
pub(crate) const SNAPSHOT_TTL: Duration = Duration::from_secs(30);

#[derive(Clone, Copy, Debug)]
pub(crate) struct Follower {
    pub(crate) node: NodeId,
    /// Index of the next entry to send.
    pub(crate) next: u64,
}

/// A snapshot shared by all current transfers.
#[derive(Clone, Debug)]
pub(crate) struct SnapshotInUse {
    pub(crate) meta: SnapshotMeta,
    pub(crate) snapshot: SnapshotData,
    pub(crate) last_used: Instant,
}

#[derive(Debug, Default)]
pub struct Followers {
    pub ring: Mutex<RingBuffer>,
    /// Index of the last entry in the ring. Changes with each new frame.
    pub(crate) head: watch::Sender<u64>,
    /// The followers by slot number.
    slots: Mutex<OrdMap<u64, Follower>>,
    /// Never reused, so that a replaced stream cannot remove its successor's slot.
    next_slot: AtomicU64,
    pub(crate) count: watch::Sender<usize>,
    /// When a slot was last given up.
    left_at: Mutex<Option<Instant>>,
    pub(crate) snapshot: Mutex<Option<SnapshotInUse>>,
}

/// A follower's registration, removed on drop.
pub(crate) struct FollowerSlot<'a> {
    followers: &'a Followers,
    pub(crate) number: u64,
}

impl Drop for FollowerSlot<'_> {
    fn drop(&mut self) {
        let mut slots = self.followers.slots.lock();
        slots.remove(&self.number);
        *self.followers.left_at.lock() = Some(Instant::now());
        self.followers.count.send_replace(slots.len());
    }
}

impl Followers {
    pub fn nodes(&self) -> Vec<NodeId> {
        self.slots.lock().values().map(|follower| follower.node).collect()
    }

    pub(crate) fn node(&self, number: u64) -> Option<NodeId> {
        self.slots.lock().get(&number).map(|follower| follower.node)
    }

    pub fn active_count(&self) -> usize {
        self.slots.lock().len()
    }

    /// Returns when this node has last had a follower, if ever.
    pub fn served_at(&self) -> Option<Instant> {
        if self.active_count() > 0 { Some(Instant::now()) } else { *self.left_at.lock() }
    }

    /// The first entry that each follower still needs from the log.
    pub(crate) fn next_indexes(&self) -> Vec<u64> {
        self.slots.lock().values().map(|follower| follower.next).collect()
    }

    /// Registers a follower if `admit`, given the number of other followers, accepts it.
    pub(crate) fn register<E>(
        &self,
        follower: Follower,
        applied: u64,
        admit: impl FnOnce(usize) -> Result<(), E>,
    ) -> Result<FollowerSlot<'_>, E> {
        let mut slots = self.slots.lock();
        // A node that reconnects has lost its previous stream, even if that still looks open.
        slots.retain(|_, other| other.node != follower.node);
        admit(slots.len())?;
        if slots.is_empty() {
            // The ring is not filled while there are no followers, so its head is stale.
            self.ring.lock().reset(Some(applied));
        }
        let number = self.next_slot.fetch_add(1, Ordering::Relaxed);
        debug_assert!(
            slots.values().all(|other| other.node != follower.node),
            "a node must have only one slot"
        );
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

    pub fn clear_cache(&self, applied: u64) {
        *self.snapshot.lock() = None;
        self.ring.lock().reset(Some(applied));
    }

    pub(crate) fn expire_snapshot(&self) {
        self.snapshot.lock().take_if(|cached| cached.last_used.elapsed() > SNAPSHOT_TTL);
    }
}
