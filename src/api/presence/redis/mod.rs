//! A presence against a Redis server, or a Redis Cluster.
//!
//! `link` holds the command connection and `pubsub_link` the subscriber connection. Invariant: a
//! call with an unknown outcome is retried only if it is idempotent.

mod config;
mod link;
mod pubsub_link;
mod value;

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use quorate_base::ordered::ColdSort;
use quorate_data::command::Reply;
use quorate_net::pubsub::{self, PubSub};

pub use self::config::RedisConfig;
use self::link::Link;
use self::pubsub_link::PubSubLink;
use self::value::Outcome;
use super::async_impl::async_impl;
use super::budget::RetryBudget;
use super::listeners::Listeners;
use super::request::is_idempotent;
use super::typed_reply::TypedReply;
use super::{Asked, Error, Presence, Subscription};

/// A presence backed by Redis. Clones are cheap and share state.
///
/// Uses one connection for commands, one for messages once subscribed, and one per blocking call.
/// After a disconnect it reconnects, resubscribes, and reports a possible loss to every
/// subscription.
///
/// If your program installs a default cryptography provider for rustls, do so before you open a
/// `rediss://` address, which would otherwise install one.
///
/// ```no_run
/// use quorate::presence::{Presence, RedisConfig, RedisPresence};
///
/// # async fn open() -> Result<(), quorate::presence::Error> {
/// let presence = RedisPresence::open(&RedisConfig::at("redis://127.0.0.1:6379/2"))?;
/// presence.set("greeting", "hello".into()).await?;
/// # Ok(())
/// # }
/// ```
#[derive(Clone)]
pub struct RedisPresence(Arc<Inner>);

struct Inner {
    link: Link,
    retry_timeout: Duration,
    listeners: Arc<Listeners>,
}

impl fmt::Debug for RedisPresence {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("RedisPresence").finish_non_exhaustive()
    }
}

/// Returns `true` if any call is not idempotent, so that the connection must be verified first.
fn needs_live_link(calls: &[&Asked]) -> bool {
    !calls.iter().all(|call| call.commands.iter().all(|words| is_idempotent(words)))
}

impl RedisPresence {
    /// Opens a presence; requires a Tokio runtime. Connects lazily: calls wait for the server.
    ///
    /// # Errors
    /// [`Error::Setting`] when an address, a certificate or a database cannot be used.
    pub fn open(config: &RedisConfig) -> Result<Self, Error> {
        let pubsub = PubSub::local(pubsub::Config::default());
        let pubsub_link = PubSubLink::start(config, pubsub.clone())?;
        let listeners = Listeners::new(pubsub, config.subscription, Box::new(pubsub_link));
        let inner = Inner { link: Link::new(config)?, retry_timeout: config.patience, listeners };
        Ok(Self(Arc::new(inner)))
    }

    fn ensure_open(&self) -> Result<(), Error> {
        if self.0.listeners.is_closed() { Err(Error::ShutDown) } else { Ok(()) }
    }

    /// Sends `calls` once, without retrying.
    async fn send(&self, calls: &[&Asked]) -> Vec<Outcome> {
        let (generation, wire) = match self.0.link.connection(needs_live_link(calls)).await {
            Ok(wire) => wire,
            Err(error) => {
                let text = format!("TRYAGAIN the server cannot be reached: {error}");
                return calls.iter().map(|_| Outcome::Retry(text.clone())).collect();
            }
        };
        let outcomes = wire.send_all(calls).await;
        if outcomes.iter().any(|outcome| matches!(outcome, Outcome::Unknown(_))) {
            self.0.link.discard(generation).await;
        } else {
            self.0.link.record_reply(generation).await;
        }
        outcomes
    }

    async fn execute_with_retry(
        &self,
        calls: &[Asked],
        budget: &mut RetryBudget,
    ) -> Vec<Result<Reply, Error>> {
        let mut answers: Vec<Option<Result<Reply, Error>>> = calls.iter().map(|_| None).collect();
        loop {
            let pending_index =
                |(index, answer): (usize, &Option<_>)| answer.is_none().then_some(index);
            let indices: Vec<usize> = (0..).zip(&answers).filter_map(pending_index).collect();
            let pending: Vec<&Asked> =
                indices.iter().filter_map(|index| calls.get(*index)).collect();
            let outcomes = budget.charge(self.send(&pending)).await;
            let is_done = outcomes.iter().all(|outcome| matches!(outcome, Outcome::Replied(_)));
            let is_last = is_done || !budget.back_off().await;
            for ((index, call), outcome) in indices.iter().zip(pending).zip(outcomes) {
                let (may_repeat, answer) = match outcome {
                    Outcome::Replied(reply) => (false, Ok(reply)),
                    Outcome::Retry(text) => {
                        (true, Err(Error::Unavailable { text, waited: budget.spent() }))
                    }
                    Outcome::Unknown(text) => {
                        (!needs_live_link(&[call]), Err(Error::Unknown { text }))
                    }
                };
                if let Some(slot) = answers.get_mut(*index).filter(|_| is_last || !may_repeat) {
                    *slot = Some(answer);
                }
            }
            if answers.iter().all(Option::is_some) {
                return answers.into_iter().flatten().collect();
            }
        }
    }
}

async_impl!(
impl Presence for RedisPresence {
    async fn execute(&self, calls: Vec<Asked>) -> Vec<Result<Reply, Error>> {
        self.execute_after(Duration::ZERO, calls).await
    }

    async fn execute_after(
        &self,
        waited: Duration,
        calls: Vec<Asked>,
    ) -> Vec<Result<Reply, Error>> {
        if let Err(error) = self.ensure_open() {
            return calls.iter().map(|_| Err(error.clone())).collect();
        }
        self.execute_with_retry(&calls, &mut RetryBudget::with_spent(waited, self.0.retry_timeout))
            .await
    }

    async fn wait(&self, words: Vec<Bytes>) -> Result<Reply, Error> {
        self.ensure_open()?;
        let mut budget = RetryBudget::new(self.0.retry_timeout);
        let call = Asked::one(words);
        loop {
            let outcome = match budget.charge(self.0.link.dedicated()).await {
                Ok(wire) => wire.send_all(&[&call]).await.pop(),
                Err(error) => {
                    Some(Outcome::Retry(format!("TRYAGAIN the server cannot be reached: {error}")))
                }
            };
            match outcome {
                Some(Outcome::Replied(reply)) => return Ok(reply),
                Some(Outcome::Retry(text)) => {
                    if !budget.back_off().await {
                        return Err(Error::Unavailable { text, waited: budget.spent() });
                    }
                }
                Some(Outcome::Unknown(text)) => return Err(Error::Unknown { text }),
                None => return Err(Error::ShutDown),
            }
        }
    }

    fn listen(&self) -> Subscription {
        self.0.listeners.listen()
    }

    async fn unsubscribe(&self, topic: &str) -> Result<(), Error> {
        self.ensure_open()?;
        self.0.listeners.unsubscribe(topic);
        Ok(())
    }

    async fn publish(&self, topic: &str, payload: Bytes) -> Result<(), Error> {
        let topic = Bytes::copy_from_slice(topic.as_bytes());
        let reply = self.command(vec![Bytes::from_static(b"PUBLISH"), topic, payload]).await?;
        TypedReply::new("PUBLISH", reply)?.number().map(drop)
    }

    async fn channels(&self, pattern: &str) -> Result<Vec<String>, Error> {
        let pattern = Bytes::copy_from_slice(pattern.as_bytes());
        let words = vec![Bytes::from_static(b"PUBSUB"), Bytes::from_static(b"CHANNELS"), pattern];
        let channels = TypedReply::new("PUBSUB", self.command(words).await?)?.values()?;
        let mut names: Vec<String> = channels.iter().map(super::typed_reply::text).collect();
        names.cold_sort();
        Ok(names)
    }

    fn set_max_listeners(&self, limit: usize) {
        self.0.listeners.set_max_listeners(limit);
    }

    async fn shutdown(&self) {
        self.0.listeners.close();
    }
}
);
