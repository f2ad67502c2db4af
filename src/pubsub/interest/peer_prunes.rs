//! The publisher's side: a bounded table of which peers have pruned which channel.
//!
//! Invariant: when it is full, the least used prune is forgotten, and that peer gets the channel's
//! messages again.

use std::cell::Cell;
use std::collections::BTreeMap;

use indexmap::{Equivalent, IndexMap};

use super::{Limits, Name};
use crate::ids::NodeId;
use crate::pubsub::Kind;

/// How many used channels in a row are spared before one is forgotten all the same.
const EVICTION_SCAN_MAX: usize = 64;

/// What peers have pruned.
#[derive(Debug, Default)]
pub(super) struct PeerPrunes {
    channels: IndexMap<Name, Pruners>,
    /// How many channels each peer has pruned.
    counts: BTreeMap<NodeId, u64>,
    /// Invariant: the sum of all counts.
    pruned: usize,
    /// Invariant: the sum of the names' lengths, each once.
    bytes: u64,
    /// The channel that is looked at first when one is to be forgotten.
    clock_hand: usize,
}

/// Who has pruned one channel.
#[derive(Debug)]
struct Pruners {
    /// In order; never empty.
    peers: Vec<NodeId>,
    /// Whether something was published since it was last looked at.
    is_used: Cell<bool>,
}

/// A name to look up without making one.
#[derive(Hash)]
struct NameRef<'a>(Kind, &'a [u8]);

impl Equivalent<Name> for NameRef<'_> {
    fn equivalent(&self, (kind, channel): &Name) -> bool {
        self.0 == *kind && self.1 == channel
    }
}

impl PeerPrunes {
    /// Gives who has pruned a channel, in order.
    pub(super) fn get(&self, kind: Kind, channel: &[u8]) -> &[NodeId] {
        if self.channels.is_empty() {
            return &[];
        }
        let Some(pruners) = self.channels.get(&NameRef(kind, channel)) else { return &[] };
        pruners.is_used.set(true);
        &pruners.peers
    }

    /// Notes a peer's prune, and forgets others if there is no space.
    pub(super) fn insert(&mut self, limits: Limits, peer: NodeId, name: Name) {
        let size = name.1.len() as u64;
        let entry = self.channels.entry(name);
        let pruners = entry.or_insert_with(|| {
            self.bytes += size;
            Pruners { peers: Vec::with_capacity(1), is_used: Cell::new(true) }
        });
        let Err(index) = pruners.peers.binary_search(&peer) else { return };
        pruners.peers.insert(index, peer);
        *self.counts.entry(peer).or_default() += 1;
        self.pruned += 1;
        while self.pruned > limits.prunes || self.bytes > limits.bytes {
            self.evict_one();
        }
    }

    /// Forgets the channel that this node published to least recently, or nearly so.
    fn evict_one(&mut self) {
        for _ in 0..EVICTION_SCAN_MAX {
            let Some((_, pruners)) = self.channels.get_index(self.clock_hand) else {
                self.clock_hand = 0;
                continue;
            };
            if !pruners.is_used.replace(false) {
                break;
            }
            self.clock_hand += 1;
        }
        self.clock_hand = self.clock_hand.min(self.channels.len().saturating_sub(1));
        if let Some(((_, channel), pruners)) = self.channels.swap_remove_index(self.clock_hand) {
            self.bytes -= channel.len() as u64;
            pruners.peers.into_iter().for_each(|peer| self.decrement(peer, 1));
        }
    }

    /// Forgets one prune of a peer.
    pub(super) fn remove(&mut self, peer: NodeId, name: &Name) {
        let Some(pruners) = self.channels.get_mut(name) else { return };
        let Ok(index) = pruners.peers.binary_search(&peer) else { return };
        pruners.peers.remove(index);
        if pruners.peers.is_empty() {
            self.channels.swap_remove(name);
            self.bytes -= name.1.len() as u64;
        }
        self.decrement(peer, 1);
    }

    /// Forgets all prunes of a peer.
    pub(super) fn clear(&mut self, peer: NodeId) {
        let Some(count) = self.counts.get(&peer).copied() else { return };
        let bytes = &mut self.bytes;
        self.channels.retain(|(_, channel), pruners| {
            pruners.peers.retain(|pruner| *pruner != peer);
            if pruners.peers.is_empty() {
                *bytes -= channel.len() as u64;
            }
            !pruners.peers.is_empty()
        });
        self.decrement(peer, count);
    }

    fn decrement(&mut self, peer: NodeId, amount: u64) {
        self.pruned -= usize::try_from(amount).unwrap_or(usize::MAX);
        if let Some(count) = self.counts.get_mut(&peer) {
            *count -= amount;
            if *count == 0 {
                self.counts.remove(&peer);
            }
        }
    }

    /// Gives how many channels a peer has pruned.
    pub(super) fn count(&self, peer: NodeId) -> u64 {
        self.counts.get(&peer).copied().unwrap_or(0)
    }

    /// Checks the sums against what they stand for, and the bound.
    #[cfg(test)]
    pub(super) fn check(&self, limits: Limits) {
        let pruned: usize = self.channels.values().map(|pruners| pruners.peers.len()).sum();
        let bytes: u64 = self.channels.keys().map(|(_, channel)| channel.len() as u64).sum();
        let counted: u64 = self.counts.values().sum();
        assert_eq!((pruned, bytes, pruned as u64), (self.pruned, self.bytes, counted));
        assert!(pruned <= limits.prunes && bytes <= limits.bytes, "{pruned} {bytes}");
        assert!(self.channels.values().all(|pruners| pruners.peers.is_sorted()));
        assert!(self.channels.values().all(|pruners| !pruners.peers.is_empty()));
    }
}
