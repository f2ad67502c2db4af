//! The node's API for communication that is not stored: publish and subscribe, requests with
//! replies, byte streams between nodes, and notifications of events.
//!
//! Invariant: subscriptions are made only once every other node has a stream to this one.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use quorate_base::ids::NodeId;
use quorate_cluster::{Consensus, Notifications, Progress};
use quorate_data::command::Level;
use quorate_data::keyspace::Flags;
use quorate_net::pubsub::{
    Draft, Error, Kind, Positions, PubSub, RequestError, Responder, Subscriber,
};
use quorate_net::tunnel::{self, ByteStream, Listener};
use tokio::sync::watch;

use super::{Events, Node};

/// The progress of the log. A light node's reads are linearizable, so it never has to catch up.
#[derive(Debug)]
pub(super) struct LogPositions {
    progress: Progress,
    notifications: Arc<Notifications>,
    is_light: watch::Receiver<bool>,
}

impl LogPositions {
    pub(super) fn new(consensus: &Consensus) -> Self {
        let notifications = Arc::clone(consensus.notifications());
        Self { progress: consensus.progress(), notifications, is_light: consensus.watch_light() }
    }

    /// Waits until `position` is applied here. Returns `false` as soon as this node is light.
    async fn apply(&self, position: u64) -> bool {
        let mut is_light = self.is_light.clone();
        let becomes_light = async { is_light.wait_for(|is_light| *is_light).await.is_ok() };
        tokio::select! {
            biased;
            true = becomes_light => false,
            () = self.progress.reached(position) => true,
        }
    }
}

impl Positions for LogPositions {
    fn written(&self) -> u64 {
        self.progress.written()
    }

    fn applied(&self) -> u64 {
        if *self.is_light.borrow() { u64::MAX } else { self.progress.applied() }
    }

    fn reached(&self, position: u64) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            self.apply(position).await;
        })
    }

    fn announced(&self, position: u64) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            self.apply(position).await;
            self.notifications.delivered().await;
        })
    }

    fn notified(&self, position: u64) -> BoxFuture<'_, bool> {
        Box::pin(async move {
            let is_applied = self.apply(position).await;
            self.notifications.flushed().await;
            is_applied
        })
    }
}

impl Node {
    /// Publishes a message, queueing it for every subscriber after this node's earlier messages.
    ///
    /// The future resolves to the cluster-wide number of subscriptions that received the message,
    /// like Redis' `PUBLISH`. It need not be awaited.
    ///
    /// # Errors
    /// Fails if the message is too large. Nothing is delivered in that case.
    pub fn publish(
        &self,
        kind: Kind,
        channel: &[u8],
        payload: Bytes,
    ) -> Result<impl Future<Output = u64> + Send + use<>, Error> {
        self.pubsub().publish(kind, channel, payload, true)
    }

    /// Publishes several messages in order, more cheaply than repeated calls to [`Node::publish`].
    ///
    /// # Errors
    /// Each message can fail as in [`Node::publish`], without affecting the others.
    #[doc(hidden)]
    pub fn publish_all(
        &self,
        drafts: &[Draft],
    ) -> Vec<Result<impl Future<Output = u64> + Send + use<>, Error>> {
        self.pubsub().publish_all(drafts, true)
    }

    /// Publishes a message as one QUIC datagram per interested node, and returns the number of
    /// local subscriptions reached.
    ///
    /// Use this for state that the next message replaces, such as positions. Messages may be lost
    /// silently, but are never reordered within a channel. Subscribe with
    /// [`Policy::LatestOnly`](quorate_net::pubsub::Policy::LatestOnly) to replace queued messages too.
    ///
    /// # Errors
    /// Fails if channel and payload exceed [`UNRELIABLE_MAX`](quorate_net::pubsub::UNRELIABLE_MAX) bytes.
    pub fn publish_unreliable(
        &self,
        kind: Kind,
        channel: &[u8],
        payload: Bytes,
    ) -> Result<u64, Error> {
        self.pubsub().publish_unreliable(kind, channel, payload)
    }

    /// Creates a subscriber with its own bounded queue.
    ///
    /// Subscribe after [`Node::ready`] returns to receive every later publish from any node. A
    /// [causal](Subscriber::causal) subscriber delays each message until this node has applied the
    /// publishing node's earlier writes, so that a [local read](crate::Db::local) sees them.
    #[must_use]
    pub fn subscriber(&self) -> Subscriber {
        self.pubsub().subscriber()
    }

    /// Sends a request to at most one responder on `channel`, preferring a local one, and waits for
    /// its reply.
    ///
    /// Costs one round trip between nodes, plus one if a responder must first be located.
    ///
    /// # Errors
    /// Fails immediately if the channel has no responder or its process is known to be dead. See
    /// [`RequestError`] for other cases, and [`RequestError::effect_is_none`] for whether a
    /// responder may have received the request.
    ///
    /// # Cancel safety
    /// A responder may still receive a cancelled request; its reply is dropped.
    pub async fn request(
        &self,
        channel: &[u8],
        payload: Bytes,
        timeout: Duration,
    ) -> Result<Bytes, RequestError> {
        self.pubsub().request(channel, payload, timeout).await
    }

    /// Adds a responder for `channel`, visible to every later request on any node. Call this only
    /// after [`Node::ready`] returns. On a light node, see [`Responder::in_effect`].
    ///
    /// # Errors
    /// Fails if there are too many responders, the name is too long, or the node has stopped.
    pub fn respond(&self, channel: &[u8]) -> Result<Responder, Error> {
        self.pubsub().respond(channel)
    }

    /// Returns the underlying pub/sub handle, for the Redis port.
    #[must_use]
    #[doc(hidden)]
    pub fn pubsub(&self) -> &PubSub {
        &self.0.handles.pubsub
    }

    /// Returns the channels that match `pattern` and have a subscriber anywhere in the cluster.
    pub async fn channels(&self, kind: Kind, pattern: Option<Bytes>) -> Vec<Bytes> {
        self.pubsub().channels(kind, pattern).await
    }

    /// Returns the cluster-wide number of subscribers of each channel.
    pub async fn subscriber_counts(&self, kind: Kind, channels: Vec<Bytes>) -> Vec<u64> {
        self.pubsub().subscriber_counts(kind, channels).await
    }

    /// Returns the number of distinct subscribed patterns in the cluster.
    pub async fn pattern_count(&self) -> u64 {
        self.pubsub().pattern_count().await
    }

    /// Returns the keyspace notifications that are enabled on this node.
    #[must_use]
    pub fn notify_flags(&self) -> Flags {
        self.0.notifier.flags()
    }

    /// Sets this node's keyspace notifications, until it stops or a client sets them cluster-wide.
    pub fn set_notify_flags(&self, flags: Flags) {
        self.0.notifier.set_flags(flags);
    }

    pub(crate) fn logs_messages(&self) -> bool {
        self.consensus().level() >= Level::V0_3
    }

    /// Subscribes to future events. A receiver more than 1,024 events behind gets
    /// [`Event::Missed`](super::Event::Missed).
    #[must_use]
    pub fn events(&self) -> Events {
        self.0.events.subscribe()
    }

    /// Listens for byte streams that nodes open to `service` on this node.
    ///
    /// # Errors
    /// Fails if `service` already has a listener here, or its name exceeds 255 bytes.
    pub fn listen(&self, service: &[u8]) -> Result<Listener, tunnel::Error> {
        self.0.streams.listen(service)
    }

    /// Opens a byte stream to a service of a node, which may be this one. Cost: one round trip.
    ///
    /// # Errors
    /// Returns [`Error::Refused`](tunnel::Error::Refused) if the service has no listener or the node runs release 0.2.0,
    /// and [`Error::Unreachable`](tunnel::Error::Unreachable) if the node is not a member or does not reply within 5 s.
    ///
    /// # Cancel safety
    /// This method is cancel safe, though the peer may see a stream that closes immediately.
    pub async fn connect(&self, node: NodeId, service: &[u8]) -> Result<ByteStream, tunnel::Error> {
        match self.connect_with_cause(node, service).await {
            Err(tunnel::Error::NoListener(text)) => Err(tunnel::Error::Refused(text)),
            other => other,
        }
    }

    /// Like [`Node::connect`], but tells a missing listener from other refusals.
    ///
    /// # Errors
    /// Fails like [`Node::connect`], or with [`Error::NoListener`](tunnel::Error::NoListener).
    #[doc(hidden)]
    pub async fn connect_with_cause(
        &self,
        node: NodeId,
        service: &[u8],
    ) -> Result<ByteStream, tunnel::Error> {
        self.0.streams.connect(node, service).await
    }
}
