//! The pub/sub connection to Redis, which reconnects and subscribes again.
//!
//! `pubsub` delivers the messages locally. Invariant: after a disconnect, every topic is
//! resubscribed, and every listener gets a loss notice before any new message.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::{BoxFuture, ready};
use futures_util::{FutureExt, StreamExt};
use parking_lot::Mutex;
use quorate_base::ordered::{OrdMap, OrdSet};
use quorate_base::task;
use quorate_net::pubsub::{PubSub, Subscription as Local};
use redis::aio::{PubSubSink, PubSubStream};
use redis::{Client, RedisError};
use tokio::sync::{Notify, watch};
use tokio::time::{sleep, timeout};

use super::super::Error;
use super::super::budget::RetryBudget;
use super::super::listeners::Upstream;
use super::config::RedisConfig;

/// The initial and maximum delay between connection attempts.
const BACKOFF: (Duration, Duration) = (Duration::from_millis(50), Duration::from_secs(2));

/// Maximum number of topics per SUBSCRIBE or UNSUBSCRIBE.
const BATCH_LEN_MAX: usize = 500;

/// The topics that have listeners, and whether the server has confirmed each.
#[derive(Debug, Default)]
struct Topics {
    wanted: Mutex<OrdMap<Bytes, watch::Sender<bool>>>,
    changed: Notify,
    ended: Notify,
}

/// Forwards subscriptions to the server. Closes the connection on drop.
#[derive(Debug)]
pub(super) struct PubSubLink {
    topics: Arc<Topics>,
    retry_timeout: Duration,
}

impl PubSubLink {
    /// Spawns the connection task, which connects once there is a topic.
    pub(super) fn start(config: &RedisConfig, pubsub: PubSub) -> Result<Self, Error> {
        let topics = Arc::new(Topics::default());
        let task = Task {
            clients: config.clients()?,
            topics: Arc::clone(&topics),
            pubsub,
            connect_timeout: config.connect_timeout,
            reply_timeout: config.reply_timeout,
        };
        task::spawn(task.run());
        Ok(Self { topics, retry_timeout: config.patience })
    }
}

impl Upstream for PubSubLink {
    fn subscribe(&self, topic: &Bytes, _local: Local) -> BoxFuture<'static, Result<(), Error>> {
        let mut wanted = self.topics.wanted.lock();
        let confirmed = wanted.entry(topic.clone()).or_insert_with(|| watch::Sender::new(false));
        let mut confirmed = confirmed.subscribe();
        drop(wanted);
        if *confirmed.borrow_and_update() {
            return ready(Ok(())).boxed();
        }
        self.topics.changed.notify_one();
        let limit = self.retry_timeout;
        async move {
            let mut budget = RetryBudget::new(limit);
            match budget.timeout(confirmed.wait_for(|confirmed| *confirmed)).await {
                // Also succeeds if the topic was unsubscribed meanwhile.
                Some(_known_or_gone) => Ok(()),
                None => {
                    let text = "TRYAGAIN the server does not confirm the subscription".to_owned();
                    Err(Error::Unavailable { text, waited: budget.spent() })
                }
            }
        }
        .boxed()
    }

    fn unsubscribe(&self, topic: &Bytes) {
        self.topics.wanted.lock().remove(topic);
        self.topics.changed.notify_one();
    }
}

impl Drop for PubSubLink {
    fn drop(&mut self) {
        self.topics.ended.notify_one();
    }
}

struct Task {
    clients: Vec<Client>,
    topics: Arc<Topics>,
    pubsub: PubSub,
    connect_timeout: Duration,
    reply_timeout: Duration,
}

impl Task {
    async fn run(self) {
        let topics = Arc::clone(&self.topics);
        tokio::select! {
            () = topics.ended.notified() => {}
            () = self.reconnect_loop() => {}
        }
    }

    async fn reconnect_loop(&self) {
        let mut delay = BACKOFF.0;
        let mut attempt = 0_usize;
        loop {
            while self.topics.wanted.lock().is_empty() {
                self.topics.changed.notified().await;
            }
            let mut had_topics = false;
            let client =
                self.clients.get(attempt.checked_rem(self.clients.len()).unwrap_or_default());
            let Some(client) = client else {
                return;
            };
            let error = match timeout(self.connect_timeout, client.get_async_pubsub()).await {
                Ok(Ok(connection)) => {
                    let (sink, stream) = connection.split();
                    self.serve(sink, stream, &mut had_topics).await.err()
                }
                Ok(Err(error)) => Some(error),
                Err(_elapsed) => None,
            };
            if had_topics {
                let error = error.map_or_else(|| "it is closed".to_owned(), |e| e.to_string());
                tracing::warn!(
                    error,
                    "presence: lost the connection for messages; some may be missing"
                );
                self.on_disconnect();
                delay = BACKOFF.0;
            }
            attempt = attempt.wrapping_add(1);
            sleep(delay).await;
            delay = delay.saturating_mul(2).min(BACKOFF.1);
        }
    }

    /// Receives messages until the connection breaks. Sets `had_topics` once a topic is subscribed.
    async fn serve(
        &self,
        mut sink: PubSubSink,
        mut stream: PubSubStream,
        had_topics: &mut bool,
    ) -> Result<(), RedisError> {
        let mut subscribed = OrdSet::new();
        loop {
            let reconciled = self.reconcile(&mut sink, &mut subscribed);
            match timeout(self.reply_timeout, reconciled).await {
                Ok(reconciled) => reconciled?,
                Err(_elapsed) => return Ok(()),
            }
            *had_topics |= !subscribed.is_empty();
            tokio::select! {
                message = timeout(self.reply_timeout, stream.next()) => match message {
                    Ok(Some(message)) => self.deliver(&message),
                    Ok(None) => return Ok(()),
                    // Idle for too long: check that the server is alive.
                    Err(_elapsed) => match timeout(self.reply_timeout, sink.ping::<redis::Value>()).await {
                        Ok(pong) => drop(pong?),
                        Err(_elapsed) => return Ok(()),
                    },
                },
                () = self.topics.changed.notified() => {}
            }
            while let Some(Some(message)) = stream.next().now_or_never() {
                self.deliver(&message);
            }
        }
    }

    fn deliver(&self, message: &redis::Msg) {
        let payload = Bytes::copy_from_slice(message.get_payload_bytes());
        self.pubsub.announce(message.get_channel_name().as_bytes(), payload);
    }

    /// Syncs the server's subscriptions with the wanted topics, and marks them as confirmed.
    async fn reconcile(
        &self,
        sink: &mut PubSubSink,
        subscribed: &mut OrdSet<Bytes>,
    ) -> Result<(), RedisError> {
        let (new, old) = {
            let wanted = self.topics.wanted.lock();
            let new = wanted.keys().filter(|topic| !subscribed.contains(*topic));
            let old = subscribed.iter().filter(|topic| !wanted.contains_key(*topic));
            (new.cloned().collect::<Vec<_>>(), old.cloned().collect::<Vec<_>>())
        };
        for chunk in old.chunks(BATCH_LEN_MAX) {
            sink.unsubscribe(names(chunk)).await?;
            for topic in chunk {
                subscribed.remove(topic);
            }
        }
        for chunk in new.chunks(BATCH_LEN_MAX) {
            sink.subscribe(names(chunk)).await?;
            subscribed.extend(chunk.iter().cloned());
        }
        let wanted = self.topics.wanted.lock();
        // Not just `new`: a topic may have been removed and re-added since the last sync.
        for (_, confirmed) in wanted.iter().filter(|(topic, _)| subscribed.contains(*topic)) {
            confirmed.send_if_modified(|confirmed| !std::mem::replace(confirmed, true));
        }
        Ok(())
    }

    /// Marks all topics as unconfirmed and reports a possible loss.
    fn on_disconnect(&self) {
        for confirmed in self.topics.wanted.lock().values() {
            confirmed.send_replace(false);
        }
        self.pubsub.announce_lost(&[b""], None);
    }
}

fn names(topics: &[Bytes]) -> Vec<&[u8]> {
    topics.iter().map(|topic| &topic[..]).collect()
}
