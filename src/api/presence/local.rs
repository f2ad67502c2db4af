//! A presence for a single process, without a network.
//!
//! Wraps a keyspace with a clock, blocking commands and pub/sub. Replies match a cluster's.

use std::sync::Arc;

use bytes::Bytes;
use parking_lot::Mutex;
use quorate_base::ids::WaitId;
use quorate_base::time::Clock;
use quorate_data::command::{Operation, Reply};
use quorate_data::keyspace::Limits;
use quorate_net::pubsub::{self, Kind, PubSub, QueueLimits};
use tokio::time::timeout;

use super::async_impl::async_impl;
use super::listeners::{Listeners, LocalUpstream};
use super::local_state::{BlockingOutcome, State};
use super::request::{ParsedRequest, parse};
use super::{Asked, Error, Presence, Subscription, typed_reply};

/// An in-process presence, for tests and single-process games. Clones are cheap and share state.
///
/// ```
/// use quorate::presence::{LocalPresence, Presence};
///
/// # #[tokio::main(flavor = "current_thread")]
/// # async fn main() -> Result<(), quorate::presence::Error> {
/// let presence = LocalPresence::default();
/// let lobby = presence.subscribe("$lobby").await?;
/// assert!(presence.hset("rooms", "r1", "chess".into()).await?);
/// presence.publish("$lobby", "r1,0".into()).await?;
/// assert_eq!(lobby.next().await.and_then(|news| news.payload()), Some("r1,0".into()));
/// # Ok(())
/// # }
/// ```
#[derive(Clone, Debug)]
pub struct LocalPresence(Arc<Inner>);

#[derive(Debug)]
struct Inner {
    clock: Clock,
    state: Mutex<State>,
    listeners: Arc<Listeners>,
}

/// Cancels a blocking command on drop.
struct WaitGuard<'a>(&'a Inner, WaitId);

impl Drop for WaitGuard<'_> {
    fn drop(&mut self) {
        let Self(inner, wait) = self;
        inner.state.lock().end_wait(inner.clock.read(), *wait);
    }
}

impl LocalPresence {
    /// Creates an empty presence that uses `clock` for expiry.
    #[must_use]
    pub fn new(clock: Clock) -> Self {
        let pubsub = PubSub::local(pubsub::Config::default());
        let listeners = Listeners::new(pubsub, QueueLimits::default(), Box::new(LocalUpstream));
        let state = Mutex::new(State::new(Limits::default(), clock.read()));
        Self(Arc::new(Inner { clock, state, listeners }))
    }

    fn ensure_open(&self) -> Result<(), Error> {
        if self.0.listeners.is_closed() { Err(Error::ShutDown) } else { Ok(()) }
    }

    fn execute_one(&self, call: &Asked) -> Result<Reply, Error> {
        self.ensure_open()?;
        Ok(match ParsedRequest::new(call, 0, usize::MAX, |_| false) {
            Ok(parsed) => {
                let reply =
                    self.0.state.lock().execute(self.0.clock.read(), parsed.request.clone());
                parsed.complete(reply)
            }
            Err(error) => error.into(),
        })
    }
}

impl Default for LocalPresence {
    fn default() -> Self {
        Self::new(Clock::system())
    }
}

async_impl!(
impl Presence for LocalPresence {
    async fn execute(&self, calls: Vec<Asked>) -> Vec<Result<Reply, Error>> {
        calls.iter().map(|call| self.execute_one(call)).collect()
    }

    async fn wait(&self, words: Vec<Bytes>) -> Result<Reply, Error> {
        self.ensure_open()?;
        let command = match parse(&words, usize::MAX) {
            Ok(command) => command,
            Err(error) => return Ok(error.into()),
        };
        let time = command.timeout();
        let outcome = self.0.state.lock().wait(self.0.clock.read(), Operation::new(0, command));
        let (wait, mut served) = match outcome {
            BlockingOutcome::Ready(reply) => return Ok(reply),
            BlockingOutcome::Blocked(wait, served) => (wait, served),
        };
        let waiter = WaitGuard(&self.0, wait);
        let reply = match time {
            None => (&mut served).await,
            Some(time) => match timeout(time, &mut served).await {
                Ok(reply) => reply,
                Err(_elapsed) => {
                    // Cancelling sends the timeout reply, unless an element arrived first.
                    drop(waiter);
                    served.await
                }
            },
        };
        reply.map_err(|_| Error::ShutDown)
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
        self.ensure_open()?;
        let published =
            self.0.listeners.pubsub.publish(Kind::Channel, topic.as_bytes(), payload, false);
        published.map(drop).map_err(Error::from)
    }

    async fn channels(&self, pattern: &str) -> Result<Vec<String>, Error> {
        self.ensure_open()?;
        let pattern = Bytes::copy_from_slice(pattern.as_bytes());
        let channels = self.0.listeners.pubsub.channels(Kind::Channel, Some(pattern)).await;
        Ok(channels.iter().map(typed_reply::text).collect())
    }

    fn set_max_listeners(&self, limit: usize) {
        self.0.listeners.set_max_listeners(limit);
    }

    async fn shutdown(&self) {
        self.0.listeners.close();
    }
}
);
