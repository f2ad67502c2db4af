//! Request/reply over Redis pub/sub, with one reply channel per request.
//!
//! As in ioredis, each side has a subscriber and a publisher connection. Commands are written
//! immediately, and many may be in flight.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex, PoisonError};

use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::net::tcp::{OwnedReadHalf, OwnedWriteHalf};
use tokio::sync::{Mutex as AsyncMutex, mpsc, oneshot};
use tokio::task::JoinHandle;

use crate::harness::client::encode;
use crate::harness::failure::{Failure, Outcome};
use crate::harness::reply::{Reply, decode};

/// How many messages may wait for the responder.
const BACKLOG: usize = 65_536;
/// How many channels are named in one SUBSCRIBE.
const BATCH: usize = 256;

/// A connection with a shared writer and a background reader task.
#[derive(Debug)]
struct Connection {
    writer: AsyncMutex<OwnedWriteHalf>,
    reader: JoinHandle<()>,
}

impl Connection {
    /// Connects, and passes every reply to `on_reply`.
    async fn open(
        address: SocketAddr,
        on_reply: impl FnMut(Reply) + Send + 'static,
    ) -> Outcome<Self> {
        let stream = TcpStream::connect(address).await?;
        stream.set_nodelay(true)?;
        let (reader, writer) = stream.into_split();
        let reader = tokio::spawn(read(reader, on_reply));
        Ok(Self { writer: AsyncMutex::new(writer), reader })
    }

    async fn send(&self, words: &[&[u8]]) -> Outcome {
        Ok(self.writer.lock().await.write_all(&encode(words)).await?)
    }
}

impl Drop for Connection {
    fn drop(&mut self) {
        self.reader.abort();
    }
}

/// Reads replies until the connection closes.
async fn read(mut reader: OwnedReadHalf, mut on_reply: impl FnMut(Reply)) {
    let mut unread = Vec::new();
    loop {
        let mut start = 0;
        while let Ok(Some((reply, length))) = decode(unread.get(start..).unwrap_or_default()) {
            start += length;
            on_reply(reply);
        }
        unread.drain(..start);
        match reader.read_buf(&mut unread).await {
            Ok(0) | Err(_) => return,
            Ok(_) => {}
        }
    }
}

/// Splits a pub/sub push into its kind, its channel, and its payload or count.
fn parse_push(reply: &Reply) -> Option<(&[u8], &[u8], &Reply)> {
    let [kind, channel, body] = reply.elements()? else { return None };
    Some((kind.bytes()?, channel.bytes()?, body))
}

#[derive(Debug, Default)]
struct PendingRequest {
    subscribed: Option<oneshot::Sender<()>>,
    reply: Option<oneshot::Sender<Vec<u8>>>,
}

type PendingRequests = Arc<Mutex<BTreeMap<Vec<u8>, PendingRequest>>>;

#[derive(Debug)]
pub(super) struct Requester {
    subscriber: Connection,
    publisher: Connection,
    slots: PendingRequests,
}

impl Requester {
    pub(super) async fn connect(address: SocketAddr) -> Outcome<Self> {
        let slots = PendingRequests::default();
        let waiting = Arc::clone(&slots);
        let subscriber = Connection::open(address, move |reply| {
            let Some((kind, channel, body)) = parse_push(&reply) else { return };
            let mut slots = waiting.lock().unwrap_or_else(PoisonError::into_inner);
            let Some(slot) = slots.get_mut(channel) else { return };
            // The caller may have timed out.
            if kind == b"subscribe" {
                let _ignored = slot.subscribed.take().map(|done| done.send(()));
            } else if kind == b"message" {
                let payload = body.bytes().unwrap_or_default().to_vec();
                let _ignored = slot.reply.take().map(|done| done.send(payload));
            }
        })
        .await?;
        let publisher = Connection::open(address, drop).await?;
        Ok(Self { subscriber, publisher, slots })
    }

    /// Subscribes to a reply channel, publishes the request, waits for the reply and unsubscribes.
    pub(super) async fn request(
        &self,
        id: u64,
        channel: &[u8],
        payload: &[u8],
    ) -> Outcome<Vec<u8>> {
        let name = format!("ipc:{id}").into_bytes();
        let (subscribed_tx, subscribed) = oneshot::channel();
        let (reply_tx, reply) = oneshot::channel();
        let slot = PendingRequest { subscribed: Some(subscribed_tx), reply: Some(reply_tx) };
        self.slots().insert(name.clone(), slot);
        let closed = |_| Failure::new("the connection has ended");
        self.subscriber.send(&[b"SUBSCRIBE", &name]).await?;
        subscribed.await.map_err(closed)?;
        let request = [&name, &b" "[..], payload].concat();
        self.publisher.send(&[b"PUBLISH", channel, &request]).await?;
        let reply = reply.await.map_err(closed);
        self.slots().remove(&name);
        self.subscriber.send(&[b"UNSUBSCRIBE", &name]).await?;
        reply
    }

    fn slots(&self) -> std::sync::MutexGuard<'_, BTreeMap<Vec<u8>, PendingRequest>> {
        self.slots.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// A responder that echoes every request.
#[derive(Debug)]
pub(super) struct Echo {
    subscriber: Connection,
    acknowledged: AsyncMutex<mpsc::Receiver<()>>,
    reply_task: JoinHandle<Outcome>,
}

impl Drop for Echo {
    fn drop(&mut self) {
        self.reply_task.abort();
    }
}

impl Echo {
    pub(super) async fn connect(address: SocketAddr) -> Outcome<Self> {
        let (ack_tx, acknowledged) = mpsc::channel(BACKLOG);
        let (message_tx, mut messages) = mpsc::channel::<Vec<u8>>(BACKLOG);
        let subscriber = Connection::open(address, move |reply| {
            let Some((kind, _, body)) = parse_push(&reply) else { return };
            // A full backlog drops the request, which then times out.
            if kind == b"message" {
                let _full = message_tx.try_send(body.bytes().unwrap_or_default().to_vec());
            } else {
                let _full = ack_tx.try_send(());
            }
        })
        .await?;
        let publisher = Connection::open(address, drop).await?;
        let reply_task = tokio::spawn(async move {
            while let Some(request) = messages.recv().await {
                let at = request.iter().position(|byte| *byte == b' ').unwrap_or_default();
                let (channel, payload) = request.split_at(at);
                publisher
                    .send(&[b"PUBLISH", channel, payload.get(1..).unwrap_or_default()])
                    .await?;
            }
            Ok(())
        });
        Ok(Self { subscriber, acknowledged: AsyncMutex::new(acknowledged), reply_task })
    }

    /// Starts replying on `count` channels, numbered from `<prefix>:0`.
    pub(super) async fn listen(&self, prefix: &str, count: usize) -> Outcome {
        self.send_batched(b"SUBSCRIBE", prefix, count).await
    }

    /// Undoes [`Echo::listen`].
    pub(super) async fn unlisten(&self, prefix: &str, count: usize) -> Outcome {
        self.send_batched(b"UNSUBSCRIBE", prefix, count).await
    }

    async fn send_batched(&self, command: &[u8], prefix: &str, count: usize) -> Outcome {
        let names: Vec<String> =
            (0..count).map(|number| super::channel_name(prefix, number)).collect();
        let mut acknowledged = self.acknowledged.lock().await;
        for batch in names.chunks(BATCH) {
            let mut words = vec![command];
            words.extend(batch.iter().map(String::as_bytes));
            self.subscriber.send(&words).await?;
            for _ in batch {
                let ended = || Failure::new("the connection has ended");
                acknowledged.recv().await.ok_or_else(ended)?;
            }
        }
        Ok(())
    }
}
