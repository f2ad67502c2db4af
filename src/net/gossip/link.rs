//! chitchat's transport: sends through a callback and receives through a bounded inbox.
//!
//! Never blocks or returns an error to chitchat, which would stop gossiping for good. The next
//! round makes up for a lost message.

use std::fmt;
use std::net::SocketAddr;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;

use async_trait::async_trait;
use bytes::Bytes;
use chitchat::{ChitchatMessage, Deserializable as _, Serializable as _};
use parking_lot::Mutex;
use tokio::sync::mpsc;

use super::Error;
use super::digest::{DigestGuard, is_empty_ack, is_syn};
use super::rounds::Signals;

const INBOX_MAX: usize = 1_024;

/// A callback that sends a gossip message to an advertised address, or drops it. Must not block.
#[derive(Clone)]
pub struct Wire(Arc<dyn Fn(SocketAddr, Bytes) + Send + Sync>);

impl Wire {
    /// Creates a `Wire` from a send callback.
    #[must_use]
    pub fn new(send: impl Fn(SocketAddr, Bytes) + Send + Sync + 'static) -> Self {
        Self(Arc::new(send))
    }
}

impl fmt::Debug for Wire {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Wire")
    }
}

/// A message and the advertised address of the node it came from.
type Envelope = (SocketAddr, ChitchatMessage);

#[derive(Debug)]
pub(super) struct Inbox {
    messages: mpsc::Sender<Envelope>,
    digests: Arc<DigestGuard>,
}

impl Inbox {
    pub(super) fn put(&self, from: SocketAddr, bytes: &[u8]) -> Result<(), Error> {
        let rewritten = self.digests.on_receive(bytes);
        let message = decode(&rewritten).ok_or(Error::Malformed { size: bytes.len() })?;
        // Dropping is safe: the next round carries the same information.
        let _dropped = self.messages.try_send((from, message));
        Ok(())
    }
}

/// The transport from which chitchat opens its one socket.
pub(super) struct GossipTransport {
    wire: Wire,
    digests: Arc<DigestGuard>,
    inbox: Mutex<Option<mpsc::Receiver<Envelope>>>,
    signals: Arc<Signals>,
}

impl GossipTransport {
    pub(super) fn new(wire: Wire, cluster: &str, signals: Arc<Signals>) -> (Self, Inbox) {
        let (messages, inbox) = mpsc::channel(INBOX_MAX);
        let digests = Arc::new(DigestGuard::new(cluster));
        let inbox = Mutex::new(Some(inbox));
        (Self { wire, digests: Arc::clone(&digests), inbox, signals }, Inbox { messages, digests })
    }
}

/// Decodes exactly one message. chitchat's decoder may panic on malformed input.
fn decode(bytes: &[u8]) -> Option<ChitchatMessage> {
    let mut rest = bytes;
    let message = catch_unwind(AssertUnwindSafe(|| ChitchatMessage::deserialize(&mut rest).ok()));
    message.ok().flatten().filter(|_| rest.is_empty())
}

#[async_trait]
impl chitchat::transport::Transport for GossipTransport {
    async fn open(
        &self,
        listen_addr: SocketAddr,
    ) -> anyhow::Result<Box<dyn chitchat::transport::Socket>> {
        let inbox = self.inbox.lock().take();
        let inbox = inbox.ok_or_else(|| anyhow::anyhow!("{listen_addr} is open already"))?;
        let digests = Arc::clone(&self.digests);
        let signals = Arc::clone(&self.signals);
        Ok(Box::new(GossipSocket {
            wire: self.wire.clone(),
            digests,
            inbox,
            signals,
            has_delivered: false,
        }))
    }
}

struct GossipSocket {
    wire: Wire,
    digests: Arc<DigestGuard>,
    inbox: mpsc::Receiver<Envelope>,
    signals: Arc<Signals>,
    /// Whether the previous `recv` returned a message.
    has_delivered: bool,
}

#[async_trait]
impl chitchat::transport::Socket for GossipSocket {
    async fn send(&mut self, to: SocketAddr, message: ChitchatMessage) -> anyhow::Result<()> {
        let message = message.serialize_to_vec();
        self.digests.on_send(&message);
        if is_syn(&message) && !self.signals.may_contact(to) {
            return Ok(());
        }
        // Empty ACKs are a third of an idle cluster's messages, and each would wake a peer.
        if !is_empty_ack(&message) {
            (self.wire.0)(to, message.into());
        }
        Ok(())
    }

    async fn recv(&mut self) -> anyhow::Result<Envelope> {
        // chitchat calls `recv` again only after it has processed the previous message.
        if std::mem::take(&mut self.has_delivered) {
            self.signals.changed.notify_one();
        }
        match self.inbox.recv().await {
            Some(envelope) => {
                self.has_delivered = true;
                Ok(envelope)
            }
            // All senders are gone; that must not end the engine.
            None => std::future::pending().await,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn garbage_fails_to_decode() {
        for nonsense in [&b""[..], b"x", &[0xff; 200], &[0; 200]] {
            assert!(decode(nonsense).is_none());
        }
        let mut bytes = ChitchatMessage::BadCluster.serialize_to_vec();
        assert!(decode(&bytes).is_some());
        bytes.push(0);
        assert!(decode(&bytes).is_none());
    }
}
