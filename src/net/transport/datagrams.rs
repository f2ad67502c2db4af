//! Unreliable messages as QUIC datagrams, sent only on established links.
//!
//! ```text
//! body | class u8      at most DATAGRAM_MAX + 1 bytes, to fit QUIC's minimum MTU of 1,200
//! ```
//!
//! The inbox is bounded and drops are counted. Nothing is dialled, resent or reordered, and neither
//! side ever waits for the other.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use bytes::{BufMut, Bytes, BytesMut};
use tokio::sync::mpsc;
use tokio::sync::mpsc::error::TrySendError;
use tokio::time::Instant;

use super::pace::Pacer;
use super::{Class, Error, Peer, Remote, Shared};

/// Maximum size of a datagram's body. A 1,200-byte packet leaves 1,162 bytes for body and class.
pub const DATAGRAM_MAX: usize = 1_150;
/// Maximum number of queued incoming datagrams. Further datagrams are dropped.
const INBOX_MAX: usize = 4_096;

/// A datagram from a peer.
#[derive(Clone, Debug)]
pub struct Datagram {
    /// The sender.
    pub remote: Arc<Remote>,
    /// The traffic class.
    pub class: Class,
    /// The payload, in an allocation of its own.
    pub body: Bytes,
}

/// The datagrams that peers send to this node, in order of arrival.
#[derive(Debug)]
pub struct Datagrams(mpsc::Receiver<Datagram>);

impl Datagrams {
    /// Waits for datagrams and appends up to `limit` of them to `datagrams`. Returns the number
    /// appended, or 0 once the receiver is closed.
    ///
    /// # Cancel safety
    /// This method is cancel safe: cancelling it loses no datagrams.
    pub async fn receive(&mut self, datagrams: &mut Vec<Datagram>, limit: usize) -> usize {
        self.0.recv_many(datagrams, limit).await
    }
}

/// Datagram counters of this node since it started.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct DatagramReport {
    /// Datagrams queued on a link for sending.
    pub sent: u64,
    /// Sends that evicted older unsent datagrams from a full buffer.
    pub displaced: u64,
    /// Datagrams refused to keep them from starving a link's streams.
    pub held_back: u64,
    /// Datagrams received.
    pub received: u64,
    /// Received datagrams dropped because the inbox was full.
    pub overflowed: u64,
    /// Received datagrams that could not be decoded.
    pub malformed: u64,
}

#[derive(Debug)]
pub(super) struct DatagramState {
    sent: AtomicU64,
    displaced: AtomicU64,
    held_back: AtomicU64,
    received: AtomicU64,
    overflowed: AtomicU64,
    malformed: AtomicU64,
    inbox_tx: mpsc::Sender<Datagram>,
    inbox: parking_lot::Mutex<Option<Datagrams>>,
}

impl Default for DatagramState {
    fn default() -> Self {
        let (inbox_tx, inbox) = mpsc::channel(INBOX_MAX);
        Self {
            sent: AtomicU64::new(0),
            displaced: AtomicU64::new(0),
            held_back: AtomicU64::new(0),
            received: AtomicU64::new(0),
            overflowed: AtomicU64::new(0),
            malformed: AtomicU64::new(0),
            inbox_tx,
            inbox: parking_lot::Mutex::new(Some(Datagrams(inbox))),
        }
    }
}

impl DatagramState {
    /// Returns the inbox. Later calls return a closed receiver.
    pub(super) fn take_inbox(&self) -> Datagrams {
        self.inbox.lock().take().unwrap_or_else(|| Datagrams(mpsc::channel(1).1))
    }

    pub(super) fn report(&self) -> DatagramReport {
        let value = |count: &AtomicU64| count.load(Ordering::Relaxed);
        DatagramReport {
            sent: value(&self.sent),
            displaced: value(&self.displaced),
            held_back: value(&self.held_back),
            received: value(&self.received),
            overflowed: value(&self.overflowed),
            malformed: value(&self.malformed),
        }
    }

    pub(super) fn receive(&self, remote: &Arc<Remote>, datagram: &[u8]) {
        count(&self.received);
        let decoded = datagram.split_last().and_then(|(class, body)| Some((decode(*class)?, body)));
        let Some((class, body)) = decoded else {
            return count(&self.malformed);
        };
        // Copy, so that the body does not pin a receive buffer shared by many packets.
        let body = Bytes::copy_from_slice(body);
        let datagram = Datagram { remote: Arc::clone(remote), class, body };
        match self.inbox_tx.try_send(datagram) {
            Ok(()) => {}
            Err(TrySendError::Full(_) | TrySendError::Closed(_)) => count(&self.overflowed),
        }
    }
}

fn count(count: &AtomicU64) {
    count.fetch_add(1, Ordering::Relaxed);
}

fn encode(class: Class) -> u8 {
    let numbered = (0..).zip(Class::ALL).find(|(_, known)| *known == class);
    numbered.expect("ALL has every class").0
}

fn decode(byte: u8) -> Option<Class> {
    Class::ALL.get(usize::from(byte)).copied()
}

/// Sends the datagrams of one connection.
#[derive(Debug)]
pub(super) struct DatagramSender {
    connection: quinn::Connection,
    pacer: parking_lot::Mutex<Pacer>,
    /// Free space of the send buffer when it is empty.
    capacity: usize,
}

impl DatagramSender {
    pub(super) fn new(connection: &quinn::Connection) -> Arc<Self> {
        let capacity = connection.datagram_send_buffer_space();
        Arc::new(Self {
            connection: connection.clone(),
            pacer: parking_lot::Mutex::default(),
            capacity,
        })
    }
}

fn sender_to(shared: &Shared, peer: &Peer) -> Option<Arc<DatagramSender>> {
    // Between a light node and a replica, only one side may have dialled. Without an outgoing link,
    // use the peer's connection.
    let Some(link) = shared.links.get(peer) else {
        return shared.inbound.datagram_sender(peer.id?);
    };
    link.health.record_use();
    Some(Arc::clone(&link.datagrams))
}

pub(super) fn send(
    shared: &Shared,
    peer: &Peer,
    class: Class,
    mut body: BytesMut,
) -> Result<(), Error> {
    if body.len() > DATAGRAM_MAX {
        let size = body.len() as u64;
        let limit = DATAGRAM_MAX as u64;
        return Err(Error::TooLarge { class, size, limit });
    }
    let Some(link) = sender_to(shared, peer) else {
        return Err(Error::NotSent { reason: format!("no link to {} is up", peer.address) });
    };
    body.put_u8(encode(class));
    let space = link.connection.datagram_send_buffer_space();
    if !link.pacer.lock().admits(Instant::now(), space >= link.capacity) {
        count(&shared.datagrams.held_back);
        return Err(Error::NotSent {
            reason: "the link is left to streams for a while".to_owned(),
        });
    }
    if space < body.len() {
        count(&shared.datagrams.displaced);
    }
    let sent = link.connection.send_datagram(body.freeze());
    sent.map_err(|error| Error::NotSent { reason: error.to_string() })?;
    count(&shared.datagrams.sent);
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn classes_keep_their_bytes() {
        for (byte, class) in (0..).zip(Class::ALL) {
            assert_eq!((encode(class), decode(byte)), (byte, Some(class)));
        }
        assert_eq!(encode(Class::Publish), 5);
        assert_eq!(decode(u8::MAX), None);
    }
}
