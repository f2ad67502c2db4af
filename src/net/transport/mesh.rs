//! Tracks which connections belong to the *mesh*, the lasting, probed links between replicas, and
//! closes the others when unused. Light nodes are outside the mesh.
//!
//! A connection is *on demand* while either of its ends is outside the mesh. Each end reports its
//! own role on the hello stream, which stays open for that:
//!
//! ```text
//! hello or welcome | role | role | …        role: one byte, 0 in the mesh, 1 outside
//! ```
//!
//! A node is in the mesh until it says otherwise.
//!
//! Because the ends report their roles, a connection survives a promotion or a demotion. With the
//! default settings, a connection on demand behaves as follows:
//!
//! | situation | behaviour |
//! |---|---|
//! | It is idle. | Only QUIC's keep-alive is sent, after 10 s. There are no probes or alarms. |
//! | The peer is silent. | Streams fail about 2 s after an unanswered send, or within 13 s on an idle link. The next use dials at once. |
//! | It is unused. | The dialler closes it 8 to 16 s after the last call, or about 40 s after the last byte stream. |
//! | The peer has too many handshakes under way. | The next dial waits 160 to 320 ms, and later ones up to 1 s. Nodes that the peer dials itself, such as voters, have handshake slots of their own. |

use std::net::SocketAddr;
use std::sync::Arc;

use bytes::Bytes;
use quinn::Connection;
use quorate_base::ids::NodeId;

use super::close::UNUSED;
use super::frame::{FrameReceiver, FrameSender};
use super::health::Health;
use super::monitor::Dialler;
use super::{Class, Error, Shared, hello};

const INSIDE: &[u8] = &[0];
const OUTSIDE: &[u8] = &[1];

/// The first stream of a connection.
#[derive(Debug)]
pub(super) struct HelloStream {
    sender: FrameSender,
    receiver: FrameReceiver,
    /// Whether this node last told the peer that it is in the mesh.
    is_in_mesh: bool,
}

impl HelloStream {
    pub(super) fn new(
        (stream, recv): (quinn::SendStream, quinn::RecvStream),
        address: SocketAddr,
    ) -> Self {
        // Fails only if the stream is already closed.
        let _closed = stream.set_priority(Class::Control.priority());
        // Use a separate `Health`. With that of the connection, this stream would fail when the
        // peer is silent for a while, and would keep an idle connection open.
        let breaker = Arc::new(Health::default()).breaker(address);
        Self {
            sender: FrameSender::new(stream, breaker.clone(), Class::Control, hello::SIZE_MAX),
            receiver: FrameReceiver::new(recv, breaker, Class::Control, hello::SIZE_MAX),
            is_in_mesh: true,
        }
    }

    /// Sends the hello or the reply to it, and this node's role in the same packet.
    pub(super) async fn send(&mut self, shared: &Shared, frame: Bytes) -> Result<(), Error> {
        self.is_in_mesh = shared.is_in_mesh();
        let mut frames = vec![frame];
        frames.extend((!self.is_in_mesh).then_some(Bytes::from_static(OUTSIDE)));
        self.sender.send_all(&mut frames).await
    }

    pub(super) async fn receive(&mut self, what: &'static str) -> Result<Bytes, Error> {
        self.receiver.receive().await?.ok_or(Error::Malformed { what })
    }

    /// Exchanges changes of role with the peer, and moves the connection into or out of the mesh.
    /// Never returns.
    pub(super) async fn track_roles(
        &mut self,
        shared: &Shared,
        peer: NodeId,
        connection: &Connection,
        health: &Arc<Health>,
        dialler: Dialler,
    ) {
        let mut local = shared.in_mesh.subscribe();
        local.mark_changed();
        let first = self.receiver.receive_ready(1).unwrap_or_default();
        let mut is_peer_outside = first.iter().any(|it| *it == OUTSIDE);
        let mut is_open = true;
        health.set_on_demand(is_peer_outside || !self.is_in_mesh);
        shared.liveness.add(peer, connection, health, dialler);
        loop {
            tokio::select! {
                biased;
                // Cannot fail, because `shared` owns the sender.
                _ = local.changed() => self.report(shared.is_in_mesh()).await,
                role = self.receiver.receive(), if is_open => match role {
                    Ok(Some(role)) => is_peer_outside = role == OUTSIDE,
                    Ok(None) | Err(_) => is_open = false,
                },
            }
            if health.set_on_demand(is_peer_outside || !self.is_in_mesh) {
                shared.liveness.regroup(peer);
            }
        }
    }

    async fn report(&mut self, is_in_mesh: bool) {
        if std::mem::replace(&mut self.is_in_mesh, is_in_mesh) != is_in_mesh {
            let role = Bytes::from_static(if is_in_mesh { INSIDE } else { OUTSIDE });
            // This fails only if the connection has ended.
            let _stopped = self.sender.send(role).await;
        }
    }
}

/// Closes a dialled connection once it is on demand and unused.
///
/// Only the dialler opens streams, so the close cannot cross a new stream on the wire.
pub(super) async fn close_when_unused(connection: &Connection, health: &Arc<Health>) {
    let timer = health.idle_timer();
    while connection.close_reason().is_none() {
        timer.tick().await;
        health.close_if_unused(|| connection.close(UNUSED, b""));
    }
}
