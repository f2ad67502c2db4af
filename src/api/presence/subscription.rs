//! One subscription: an ordered queue of messages and loss reports.
//!
//! `listeners` tracks the topics, and `pubsub` has the queue. Invariant: a loss is reported before
//! the next message.

use std::sync::Arc;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use quorate_net::pubsub;

use super::Error;
use super::listeners::{Listener, Listeners};

/// A subscription to one or more topics. When its bounded queue is full, the oldest messages are
/// dropped and the loss is reported. Unsubscribes on drop.
#[derive(Debug)]
#[must_use = "it listens only as long as it is held"]
pub struct Subscription {
    listeners: Arc<Listeners>,
    listener: Arc<Listener>,
}

/// A received message. Cheap to clone: all subscribers in a process share the payload.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Message {
    /// Invariant: UTF-8, since only text was subscribed to.
    topic: Bytes,
    /// The published bytes.
    pub payload: Bytes,
}

impl Message {
    /// Returns the topic to which the message was published.
    #[must_use]
    pub fn topic(&self) -> &str {
        std::str::from_utf8(&self.topic).unwrap_or_default()
    }
}

/// An item received from a [`Subscription`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Delivery {
    /// A message.
    Message(Message),
    /// Messages were lost because a connection broke or the subscriber was too slow. The gap may
    /// lie anywhere among the queued messages, and may concern other topics.
    Lost {
        /// The number of lost messages, if known.
        count: Option<u64>,
    },
}

impl Delivery {
    /// Returns the message, or `None` for a loss notice.
    #[must_use]
    pub fn message(self) -> Option<Message> {
        match self {
            Self::Message(message) => Some(message),
            Self::Lost { .. } => None,
        }
    }

    /// Returns the payload, or `None` for a loss notice.
    #[must_use]
    pub fn payload(self) -> Option<Bytes> {
        self.message().map(|message| message.payload)
    }
}

impl From<pubsub::Delivery> for Delivery {
    fn from(delivery: pubsub::Delivery) -> Self {
        match delivery {
            pubsub::Delivery::Message(pubsub::Message { channel, payload, .. }) => {
                Self::Message(Message { topic: channel, payload })
            }
            pubsub::Delivery::Lost(lost) => Self::Lost { count: lost.count },
        }
    }
}

impl Subscription {
    pub(super) const fn new(listeners: Arc<Listeners>, listener: Arc<Listener>) -> Self {
        Self { listeners, listener }
    }

    /// Makes the subscription end when its topic is unsubscribed.
    pub(super) fn single_topic(self) -> Self {
        self.listener.end_when_unsubscribed();
        self
    }

    /// Adds a topic; idempotent. Takes effect at once for this process's messages, and for all
    /// processes when the future resolves. Dropping the future does not remove the topic.
    ///
    /// # Errors
    /// Fails with [`Error::Messages`] at a limit, [`Error::Unavailable`] on timeout, or
    /// [`Error::ShutDown`].
    pub fn add(&self, topic: &str) -> BoxFuture<'static, Result<(), Error>> {
        self.listeners.add(&self.listener, topic)
    }

    /// Removes a topic, keeping its queued messages. Returns `false` if it was not subscribed.
    pub fn remove(&self, topic: &str) -> bool {
        self.listeners.remove(&self.listener, topic)
    }

    /// Returns the topics in arbitrary order.
    #[must_use]
    pub fn topics(&self) -> Vec<String> {
        self.listener.topics().iter().map(super::typed_reply::text).collect()
    }

    /// Waits for the next message or loss notice. Returns `None` once the presence is shut down,
    /// the node has stopped, or [`Presence::unsubscribe`](super::Presence::unsubscribe) has removed
    /// the only topic.
    ///
    /// # Cancel safety
    /// Safe: a message is taken only when it is returned.
    pub async fn next(&self) -> Option<Delivery> {
        self.listener.next().await
    }

    /// Returns the next message or loss notice without waiting.
    #[must_use]
    pub fn try_next(&self) -> Option<Delivery> {
        self.listener.try_next()
    }

    /// Like [`Subscription::next`], but also takes queued deliveries up to about `bytes_max`.
    /// Returns an empty batch once the subscription has ended.
    ///
    /// # Cancel safety
    /// Safe.
    pub async fn next_batch(&self, bytes_max: u64) -> Vec<Delivery> {
        match self.listener.next().await {
            Some(first) => self.listener.take_more(first, bytes_max),
            None => Vec::new(),
        }
    }
}

impl Drop for Subscription {
    fn drop(&mut self) {
        self.listeners.forget(&self.listener);
    }
}
