//! Forwards published messages in both directions.
//!
//! The relay gets an echo of each message that it publishes, and skips it by matching channel and
//! payload. Identical messages are interchangeable, so it does not matter which copy is skipped.
//! Invariant: each message is forwarded at most once.

use std::collections::HashMap;
use std::collections::hash_map::Entry;
use std::hash::BuildHasher;
use std::io;
use std::sync::Arc;

use bytes::Bytes;
use parking_lot::Mutex;
use quorate_data::command::bridge::Primary;
use quorate_data::resp::Value;
use quorate_net::pubsub::{Delivery, Kind, Message, Subscriber};
use tokio::sync::{mpsc, oneshot};
use tokio::task::JoinSet;
use tokio::time::sleep;

use super::error::Error;
use super::link::{Link, Pipeline, RETRY_DELAY};
use super::shared::Shared;
use super::subscribers;

const BATCH_BYTES_MAX: u64 = 256 * 1024;
/// Maximum number of messages awaiting their echo. Beyond it, the relay reconnects.
const ECHOES_MAX: usize = 1024 * 1024;

type FlushRequests = mpsc::Receiver<oneshot::Sender<()>>;

/// Relays messages in both directions until dropped.
#[derive(Debug)]
pub(super) struct MessageRelay {
    flushes: mpsc::Sender<oneshot::Sender<()>>,
    _tasks: JoinSet<!>,
}

impl MessageRelay {
    pub(super) fn start(shared: &Arc<Shared>) -> Self {
        let (flushes, requests) = mpsc::channel(1);
        let mut tasks = JoinSet::new();
        tasks.spawn(shared.node.task("bridge messages").watch(run(Arc::clone(shared), requests)));
        tasks.spawn(
            shared.node.task("bridge subscribers").watch(subscribers::mirror(Arc::clone(shared))),
        );
        Self { flushes, _tasks: tasks }
    }

    /// Waits until the relay is connected and has forwarded all messages published in Redis so far.
    pub(super) async fn flush(&self) {
        loop {
            let (done, flushed) = oneshot::channel();
            // A reconnect drops the pending request, so retry until one completes.
            if self.flushes.send(done).await.is_err() || flushed.await.is_ok() {
                return;
            }
        }
    }
}

/// Counts, by hash, the messages that the bridge published on one side and has not received back.
#[derive(Default)]
struct Echoes(Mutex<HashMap<u64, u64>>);

impl Echoes {
    fn expect(&self, channel: &[u8], payload: &[u8]) -> Result<(), Error> {
        let mut counts = self.0.lock();
        if counts.len() >= ECHOES_MAX {
            return Err(io::Error::other(format!("{ECHOES_MAX} messages are under way")).into());
        }
        let hash = counts.hasher().hash_one((channel, payload));
        *counts.entry(hash).or_default() += 1;
        Ok(())
    }

    /// Consumes one expected echo of the message. Returns `false` if none was expected.
    fn take(&self, channel: &[u8], payload: &[u8]) -> bool {
        let mut counts = self.0.lock();
        let hash = counts.hasher().hash_one((channel, payload));
        let Entry::Occupied(mut count) = counts.entry(hash) else { return false };
        *count.get_mut() -= 1;
        if *count.get() == 0 {
            count.remove();
        }
        true
    }
}

async fn run(shared: Arc<Shared>, mut flushes: FlushRequests) -> ! {
    let mut is_reported = false;
    loop {
        let relay = async {
            let mut listener = shared.connect().await?;
            let publisher = shared.connect().await?;
            listener.request(&[b"PSUBSCRIBE", b"*"]).await?;
            let subscriber = shared.node.subscriber();
            subscriber.subscribe(Kind::Pattern, b"*").map_err(io::Error::other)?.in_effect().await;
            is_reported = false;
            let forwarder = Forwarder {
                shared: &shared,
                in_cluster: Echoes::default(),
                in_redis: Echoes::default(),
            };
            tokio::select! {
                result = forwarder.forward_in(listener, &mut flushes) => result,
                result = forwarder.forward_out(&subscriber, publisher) => result,
            }
        };
        let Err(error) = relay.await;
        if !std::mem::replace(&mut is_reported, true) {
            tracing::warn!(%error, "bridge: messages are not relayed until the connection to Redis is back");
        }
        sleep(RETRY_DELAY).await;
    }
}

/// The echo state of both directions, for the lifetime of one pair of connections.
struct Forwarder<'a> {
    shared: &'a Shared,
    in_cluster: Echoes,
    in_redis: Echoes,
}

impl Forwarder<'_> {
    async fn forward_in(&self, mut link: Link, flushes: &mut FlushRequests) -> Result<!, Error> {
        let mut flush = None;
        loop {
            let push = tokio::select! {
                push = link.value() => push?,
                Some(done) = flushes.recv(), if flush.is_none() => {
                    flush = Some(done);
                    link.send(&Pipeline::of(&[b"PING"])).await?;
                    continue;
                }
            };
            if let Value::Array(words) = push
                && let [_, _, Value::Bulk(channel), Value::Bulk(payload)] = words.as_slice()
            {
                self.publish(channel, payload)?;
            } else if let Some(done) = flush.take() {
                // `PONG` follows all earlier messages. The caller may have stopped waiting.
                let _sent = done.send(());
            }
        }
    }

    fn publish(&self, channel: &[u8], payload: &[u8]) -> Result<(), Error> {
        let node = &self.shared.node;
        if is_notification(channel) {
            // Each side emits its own keyspace events. Forward only expiry events, because the
            // replication stream reports an expiry as a plain deletion.
            let is_expiry = channel.ends_with(b"__:expired")
                || (channel.starts_with(b"__keyspace@") && payload == b"expired");
            if !is_expiry || self.shared.mark().is_none_or(|mark| mark.primary != Primary::Redis) {
                return Ok(());
            }
        } else if self.in_redis.take(channel, payload) {
            return Ok(());
        }
        self.in_cluster.expect(channel, payload)?;
        let owned = Bytes::copy_from_slice(payload);
        if let Err(error) = node.pubsub().publish(Kind::Channel, channel, owned, false) {
            self.in_cluster.take(channel, payload);
            tracing::warn!(%error, "bridge: a message of Redis was not published");
        }
        Ok(())
    }

    async fn forward_out(&self, subscriber: &Subscriber, mut link: Link) -> Result<!, Error> {
        loop {
            let mut deliveries = vec![subscriber.receive().await.map_err(io::Error::other)?];
            subscriber
                .try_receive_many(&mut deliveries, BATCH_BYTES_MAX)
                .map_err(io::Error::other)?;
            let mut pipeline = Pipeline::default();
            for Message { channel, payload, .. } in
                deliveries.into_iter().filter_map(Delivery::message)
            {
                if !self.in_cluster.take(&channel, &payload) && !is_notification(&channel) {
                    self.in_redis.expect(&channel, &payload)?;
                    pipeline.push(&[b"PUBLISH", &channel, &payload]);
                }
            }
            // Redis closes idle connections if its `timeout` is set.
            if link.discard().is_err() {
                link = self.shared.connect().await?;
            }
            link.run(&pipeline).await?;
        }
    }
}

fn is_notification(channel: &[u8]) -> bool {
    channel.starts_with(b"__keyspace@") || channel.starts_with(b"__keyevent@")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_message_is_an_echo_as_often_as_it_was_published() {
        let echoes = Echoes::default();
        for payload in [b"1", b"2", b"1"] {
            echoes.expect(b"c", payload).unwrap();
        }
        assert!(!echoes.take(b"c1", b""));
        let is_echo = [b"1", b"1", b"1", b"2"].map(|payload| echoes.take(b"c", payload));
        assert_eq!(is_echo, [true, true, false, true]);
        assert!(echoes.0.lock().is_empty());
    }
}
