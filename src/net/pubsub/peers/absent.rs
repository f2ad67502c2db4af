//! Keeps the messages for replicas whose session has ended, because they may only be stopped.
//!
//! Nothing waits for such a peer, and no count includes it. Invariant: it gets the kept messages
//! only if it still knows the peer stream, so a restarted process gets none.
//!
//! The returning peer still reports a loss of unknown size. A change of gateway does not wait for
//! it, so a light node's later messages may overtake the kept ones, which are then dropped.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use quorate_base::ids::NodeId;

use super::outbox::Outbox;
use crate::pubsub::hub::{Hub, State};

/// How long messages are kept for a peer without a session.
const ABSENCE_MAX: Duration = Duration::from_secs(60);
/// Maximum number of absent peers. Their outboxes share the memory of a message.
const PEERS_MAX: usize = 8;

#[derive(Debug)]
struct AbsentPeer {
    node: NodeId,
    address: SocketAddr,
    /// The id of the peer stream that began the numbering.
    origin: u64,
    outbox: Arc<Outbox>,
}

/// The absent peers, oldest first.
#[derive(Debug, Default)]
pub(crate) struct AbsentPeers(Vec<AbsentPeer>);

impl AbsentPeers {
    pub(crate) const fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(crate) fn push_messages(&self, frames: &[Bytes]) {
        for peer in &self.0 {
            peer.outbox.push_messages(frames);
        }
    }

    pub(crate) fn remove(&mut self, node: NodeId) {
        self.0.retain(|peer| peer.node != node);
    }

    /// Returns the origin and the outbox with which the peer stream of a returning peer continues.
    pub(super) fn take(&mut self, node: NodeId, address: SocketAddr) -> Option<(u64, Outbox)> {
        let peer = self.0.remove(self.0.iter().position(|peer| peer.node == node)?);
        (peer.address == address).then(|| (peer.origin, peer.outbox.take_over()))
    }
}

impl Hub {
    /// Unlinks a former replica. Keeps its messages, unless it is known to have died or left.
    pub(crate) fn unlink_absent(self: &Arc<Self>, state: &mut State, node: NodeId) {
        let may_return = state.arrivals.get(node).is_none_or(|arrival| !arrival.is_clean);
        let stream = state.peer_streams.get(&node).filter(|it| may_return && it.may_resume());
        if let Some(stream) = stream.filter(|_| !state.is_stopped) {
            let outbox = Arc::new(stream.outbox.take_over());
            let hub = Arc::downgrade(self);
            let kept = Arc::downgrade(&outbox);
            let stopped = self.stopped();
            let peers = &mut state.absent.0;
            peers.push(AbsentPeer { node, address: stream.address, origin: stream.origin, outbox });
            if peers.len() > PEERS_MAX {
                peers.remove(0);
            }
            self.task("messages for an absent peer").spawn(async move {
                let _timed_out = tokio::time::timeout(ABSENCE_MAX, stopped).await;
                if let Some(hub) = hub.upgrade() {
                    hub.state().absent.0.retain(|it| Arc::as_ptr(&it.outbox) != kept.as_ptr());
                }
            });
        }
        state.unlink(node);
    }
}
