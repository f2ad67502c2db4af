//! Byte streams between the nodes of the cluster.
//!
//! Invariant: a stream closes when the session of either end does, so a peer's death is visible as
//! soon as the cluster detects it. A resumable stream pauses instead, until its user gives up.

use std::collections::BTreeSet;

use super::Node;
use crate::base::ids::{NodeId, SessionId};
use crate::cluster::SessionPeers;
use crate::net::transport::Peer;
use crate::net::tunnel::{ByteStream, Error, Listener};

impl Node {
    /// Listens for byte streams that nodes open to `service` on this node.
    ///
    /// # Errors
    /// Fails if `service` already has a listener here, or its name exceeds 255 bytes.
    pub fn listen(&self, service: &[u8]) -> Result<Listener, Error> {
        self.0.tunnels.listen(service)
    }

    /// Opens a byte stream to a service of a node, which may be this one. Cost: one round trip.
    ///
    /// # Errors
    /// Returns [`Error::Refused`] if the service has no listener or the node runs release 0.2.0,
    /// and [`Error::Unreachable`] if the node is not a member or does not reply within 5 s.
    ///
    /// # Cancel safety
    /// This method is cancel safe, though the peer may see a stream that closes immediately.
    pub async fn connect(&self, node: NodeId, service: &[u8]) -> Result<ByteStream, Error> {
        self.connect_with_cause(node, service).await.map_err(|error| match error {
            Error::NoListener(text) => Error::Refused(text),
            Error::Refused(_) | Error::Unreachable(_) => error,
        })
    }

    /// Like [`Node::connect`], but tells a missing listener from other refusals.
    ///
    /// # Errors
    /// Fails like [`Node::connect`], or with [`Error::NoListener`].
    #[doc(hidden)]
    pub async fn connect_with_cause(
        &self,
        node: NodeId,
        service: &[u8],
    ) -> Result<ByteStream, Error> {
        let find = || {
            let sessions = self.consensus().sessions();
            let sessions = sessions.borrow();
            sessions.values().find(|peer| peer.node == node).map(|peer| peer.placement.address)
        };
        // This node may not have applied the peer's session yet.
        if find().is_none() {
            let confirmed = self.confirm(self.consensus().deadline()).await;
            confirmed.map_err(|error| Error::Unreachable(error.to_string()))?;
        }
        let not_a_member =
            || Error::Unreachable(format!("node {node} is no member of the cluster"));
        let peer = Peer { id: Some(node), address: find().ok_or_else(not_a_member)? };
        let mut sessions = self.consensus().sessions();
        // A frozen process's session expires before a dial to it times out.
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
    let mut known = Vec::new();
    sessions.mark_changed();
    loop {
        tokio::select! {
            biased;
            () = node.ends() => break,
            changed = sessions.changed() => if changed.is_err() { break },
        }
        let ended = update(&mut known, &sessions.borrow_and_update());
        if !ended.is_empty() {
            node.0.tunnels.disconnect(|other| ended.contains(&other), "its session has ended");
        }
    }
    node.0.tunnels.stop();
}

/// Brings `known` up to date, and returns the nodes whose session has ended.
fn update(known: &mut Vec<(SessionId, NodeId)>, open: &SessionPeers) -> BTreeSet<NodeId> {
    // Both are sorted, so one pass compares them.
    let mut ids = open.keys().peekable();
    let ended = known.drain(..).filter(|(session, _)| {
        while ids.next_if(|id| **id < *session).is_some() {}
        ids.next_if(|id| **id == *session).is_none()
    });
    let ended = ended.map(|(_, node)| node).collect();
    known.extend(open.iter().map(|(session, peer)| (*session, peer.node)));
    ended
}
