//! Byte streams between the nodes of the cluster.
//!
//! Finds a node's address, and decides when its streams break. `tunnel` carries the bytes.
//! Invariant: a stream ends with the session of either end, so a peer's death shows as soon as the
//! cluster knows of it.

use super::Node;
use crate::ids::NodeId;
use crate::transport::Peer;
use crate::tunnel::{ByteStream, Error, Listener};

impl Node {
    /// Takes the byte streams that nodes open to `service` on this node.
    ///
    /// # Errors
    /// When this node listens to it already, or the name has more than 255 bytes.
    pub fn listen(&self, service: &[u8]) -> Result<Listener, Error> {
        self.0.tunnels.listen(service)
    }

    /// Opens a byte stream to a service of a node, which may be this one. Cost: one round trip.
    ///
    /// # Errors
    /// [`Error::Refused`] when the service has no listener there, or the node runs
    /// release 0.2.0.
    /// [`Error::Unreachable`] when it is no member, or does not answer within 5 s.
    ///
    /// # Cancel safety
    /// Safe: the other end may see a stream that ends at once.
    pub async fn connect(&self, node: NodeId, service: &[u8]) -> Result<ByteStream, Error> {
        let find = || {
            let sessions = self.consensus().sessions();
            let sessions = sessions.borrow();
            sessions.values().find(|peer| peer.node == node).map(|peer| peer.placement.address)
        };
        // This node may not have applied the start of the other one yet.
        if find().is_none() {
            let confirmed = self.confirm(self.consensus().deadline()).await;
            confirmed.map_err(|error| Error::Unreachable(error.to_string()))?;
        }
        let not_a_member =
            || Error::Unreachable(format!("node {node} is no member of the cluster"));
        let peer = Peer { id: Some(node), address: find().ok_or_else(not_a_member)? };
        let mut sessions = self.consensus().sessions();
        // A dial to a frozen process takes longer than its session.
        tokio::select! {
            biased;
            stream = self.0.tunnels.connect(node, &peer, service) => stream,
            _ended = sessions.wait_for(|open| open.values().all(|it| it.node != node)) => Err(not_a_member()),
        }
    }
}

/// Breaks the streams of nodes whose session ends. Runs until the node leaves or stops.
pub(super) async fn run(node: Node) {
    let mut sessions = node.consensus().sessions();
    let mut before = sessions.borrow_and_update().clone();
    loop {
        tokio::select! {
            biased;
            () = node.ends() => break,
            changed = sessions.changed() => if changed.is_err() { break },
        }
        let current = sessions.borrow_and_update().clone();
        for (_, peer) in before.iter().filter(|(session, _)| !current.contains_key(session)) {
            node.0.tunnels.disconnect(|other| other == peer.node, "its session has ended");
        }
        before = current;
    }
    node.0.tunnels.stop();
}
