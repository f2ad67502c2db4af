//! Remembers the nodes whose sessions this node has ended for their silence, while it led.
//!
//! Such a node may only be stalled or cut off. Replicas that leave wait for it, because it may be
//! the only one that can take the state; see `voters/stay.rs`.

use std::collections::VecDeque;
use std::net::SocketAddr;

use parking_lot::Mutex;

use crate::ids::NodeId;

/// Beyond this, the node that has been silent longest is forgotten.
const NODES_MAX: usize = 1024;

#[derive(Debug, Default)]
pub(crate) struct TimedOut(Mutex<VecDeque<(NodeId, SocketAddr)>>);

impl TimedOut {
    pub(super) fn record(&self, node: NodeId, address: SocketAddr) {
        let mut nodes = self.0.lock();
        if nodes.len() >= NODES_MAX {
            nodes.pop_front();
        }
        nodes.push_back((node, address));
    }

    /// Forgets the node at `address`, which is back or has been replaced by another process.
    pub(super) fn forget(&self, address: SocketAddr) {
        self.0.lock().retain(|(_, other)| *other != address);
    }

    pub(crate) fn nodes(&self) -> Vec<(NodeId, SocketAddr)> {
        self.0.lock().iter().copied().collect()
    }
}
