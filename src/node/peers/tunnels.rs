//! Opens byte streams, which work like TCP connections, to a named service on another node.
//!
//! Invariant: a stream closes when the cluster ends the session of either node, so a peer's death
//! is visible as soon as the cluster detects it. A resumable stream pauses instead, until its user
//! gives up.

use std::collections::BTreeSet;
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use quorate_base::ids::{NodeId, SessionId};
use quorate_cluster::{Consensus, SessionPeers};
use quorate_net::transport::{Inbound, Peer};
use quorate_net::tunnel::{ByteStream, Error, Listener, Tunnels};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::time::timeout;

use crate::node::calls::quorum::Quorum;
use crate::node::handles::Handles;
use crate::node::lifetime::life_watch::LifeWatch;

/// How long a queried node may take to accept the stream, or to send more of its reply.
const QUERY_IDLE_TIMEOUT: Duration = Duration::from_secs(2);

/// Opens and accepts byte streams, and addresses their other ends by node id.
pub(in crate::node) struct ByteStreams {
    tunnels: Tunnels,
    consensus: Consensus,
    life: LifeWatch,
    quorum: Quorum,
}

impl ByteStreams {
    pub(in crate::node) fn new(handles: &Handles) -> Self {
        Self {
            tunnels: Tunnels::new(handles.transport.clone()),
            consensus: handles.consensus.clone(),
            life: handles.life.clone(),
            quorum: handles.quorum.clone(),
        }
    }

    pub(in crate::node) fn listen(&self, service: &[u8]) -> Result<Listener, Error> {
        self.tunnels.listen(service)
    }

    #[cfg(test)]
    pub(in crate::node) const fn tunnels(&self) -> &Tunnels {
        &self.tunnels
    }

    /// Hands a stream that another node has opened to the listener of its service.
    pub(in crate::node) async fn serve(&self, inbound: Inbound) {
        self.tunnels.serve(inbound).await;
    }

    /// See [`Node::connect_with_cause`](crate::node::Node::connect_with_cause).
    pub(in crate::node) async fn connect(
        &self,
        node: NodeId,
        service: &[u8],
    ) -> Result<ByteStream, Error> {
        let find = || {
            let sessions = self.consensus.sessions();
            let sessions = sessions.borrow();
            sessions.values().find(|peer| peer.node == node).map(|peer| peer.placement.address)
        };
        // This node may not have applied the peer's session yet.
        if find().is_none() {
            let confirmed = self.quorum.confirm(self.consensus.deadline()).await;
            confirmed.map_err(|error| Error::Unreachable(error.to_string()))?;
        }
        let not_a_member =
            || Error::Unreachable(format!("node {node} is no member of the cluster"));
        let peer = Peer { id: Some(node), address: find().ok_or_else(not_a_member)? };
        let mut sessions = self.consensus.sessions();
        // A frozen process's session expires before a dial to it times out.
        tokio::select! {
            biased;
            stream = self.tunnels.connect(node, &peer, service) => stream,
            _ended = sessions.wait_for(|open| open.values().all(|it| it.node != node)) => Err(not_a_member()),
        }
    }

    /// Sends `query` to a service of `node`, and reads the reply until it ends or `budget` bytes are
    /// used up. The reply is empty if the node does not have the service.
    pub(in crate::node) async fn query(
        &self,
        node: NodeId,
        service: &[u8],
        query: &[u8],
        budget: &AtomicUsize,
    ) -> io::Result<Vec<u8>> {
        let mut stream = match timeout(QUERY_IDLE_TIMEOUT, self.connect(node, service)).await? {
            Ok(stream) => stream,
            // The node does not listen, or takes no more streams.
            Err(Error::Refused(_) | Error::NoListener(_)) => return Ok(Vec::new()),
            Err(error) => return Err(io::Error::other(error)),
        };
        stream.write_all(query).await?;
        stream.shutdown().await?;
        let mut answer = Vec::new();
        loop {
            let count = timeout(QUERY_IDLE_TIMEOUT, stream.read_buf(&mut answer)).await??;
            let spend = |budget: usize| budget.checked_sub(count);
            if count == 0 || budget.try_update(Ordering::Relaxed, Ordering::Relaxed, spend).is_err()
            {
                return Ok(answer);
            }
        }
    }

    /// Breaks the streams of nodes whose session ends. Runs until the node leaves or stops.
    pub(in crate::node) async fn run(self: Arc<Self>) {
        let mut sessions = self.consensus.sessions();
        let mut known = Vec::new();
        sessions.mark_changed();
        loop {
            tokio::select! {
                biased;
                () = self.life.ends() => break,
                changed = sessions.changed() => if changed.is_err() { break },
            }
            let ended = update(&mut known, &sessions.borrow_and_update());
            if !ended.is_empty() {
                self.tunnels.disconnect(|other| ended.contains(&other), "its session has ended");
            }
        }
        self.tunnels.stop();
    }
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
