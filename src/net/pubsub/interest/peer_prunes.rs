//! The publisher's side: a bounded table of which peers have *pruned* which channel, that is, asked
//! not to be sent it.
//!
//! A full table evicts a rarely used channel, whose peers then receive its messages again.

use std::cell::Cell;

use indexmap::{Equivalent, IndexMap};
use quorate_base::ids::NodeId;
use quorate_base::ordered::OrdMap;

use super::{Limits, Name};
use crate::pubsub::Kind;

/// Maximum number of recently used channels that one eviction skips.
const EVICTION_SCAN_MAX: usize = 64;

/// The channels that peers have pruned at this node.
#[derive(Debug, Default)]
pub(super) struct PeerPrunes {
    channels: IndexMap<Name, Pruners>,
    counts: OrdMap<NodeId, u64>,
    /// The sum of `counts`.
    pruned: usize,
    /// Total length of the distinct channel names.
    bytes: u64,
    /// Index of the next eviction candidate in the CLOCK algorithm.
    clock_hand: usize,
}

#[derive(Debug)]
struct Pruners {
    /// Sorted and never empty.
    peers: Vec<NodeId>,
    /// Whether the channel was published to since the clock hand last passed it.
    is_used: Cell<bool>,
}

/// A borrowed [`Name`], for lookups without allocation.
#[derive(Hash)]
struct NameRef<'a>(Kind, &'a [u8]);

impl Equivalent<Name> for NameRef<'_> {
    fn equivalent(&self, (kind, channel): &Name) -> bool {
        self.0 == *kind && self.1 == channel
    }
}

impl PeerPrunes {
    /// Returns the sorted peers that have pruned `channel`, and marks it as used.
    pub(super) fn get(&self, kind: Kind, channel: &[u8]) -> &[NodeId] {
        if self.channels.is_empty() {
            return &[];
        }
        let Some(pruners) = self.channels.get(&NameRef(kind, channel)) else { return &[] };
        pruners.is_used.set(true);
        &pruners.peers
    }

    /// Records a peer's prune, evicting channels if the table is full.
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

    /// Evicts approximately the least recently published channel.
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

    pub(super) fn count(&self, peer: NodeId) -> u64 {
        self.counts.get(&peer).copied().unwrap_or(0)
    }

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
