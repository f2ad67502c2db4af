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
use quorate_data::keyspace::Flags;
use quorate_net::pubsub::{
    Draft, Error, Kind, Positions, PubSub, RequestError, Responder, Subscriber,
};
use quorate_net::tunnel::{self, ByteStream, Listener};
use tokio::sync::watch;

use crate::node::{Events, Node};

/// The progress of the log. A light node's reads are linearizable, so it never has to catch up.
#[derive(Debug)]
pub(in crate::node) struct LogPositions {
    progress: Progress,
    notifications: Arc<Notifications>,
    is_light: watch::Receiver<bool>,
}

impl LogPositions {
    pub(in crate::node) fn new(consensus: &Consensus) -> Self {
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

const fn publish_command(kind: Kind) -> &'static str {
    if matches!(kind, Kind::Sharded) { "spublish" } else { "publish" }
}

impl Node {
    /// Publishes a message, queueing it for every subscriber after this node's earlier messages.
    ///
    /// The future resolves to the cluster-wide number of subscriptions that received the message,
    /// like Redis' `PUBLISH`. It need not be awaited.
    ///
    /// That count never includes a node whose session has ended, although the message may be kept
    /// for it.
    ///
    /// # Order
    ///
    /// The messages of one publisher arrive in order, and at most once. They are not replicated
    /// through Raft, so they have no order with writes, except for a subscriber that is causal
    /// (`Subscriber::causal`). When a publish has returned, its message may still be on its way to
    /// other nodes. A subscriber there can therefore get the reply to a later command first.
    ///
    /// # Messages of scripts and transactions
    ///
    /// A message that a script publishes is replicated together with the script's writes. The same
    /// applies to a transaction that writes or watches keys. Such messages arrive after their
    /// writes and in the same order, even if the node that received the command dies.
    ///
    /// - Later messages from the same caller wait for the replicated one, for up to
    ///   `pubsub.causal_wait_max`.
    /// - If an ordinary message must arrive before a replicated one, first await its count of
    ///   receivers. If the connection to a node breaks just then, the replicated message may still
    ///   reach that node first.
    /// - A node that lags behind can deliver the message to a subscriber that subscribed just after
    ///   it was published.
    /// - The message is reported as lost, with `Cause::Links`, in three cases: a node catches up
    ///   from a snapshot and so skips it, a node has 64 MiB of such messages queued, or the message
    ///   exceeds that node's `pubsub.message_max` or `pubsub.name_max`.
    /// - On the Redis port, this order does not hold for a transaction that also subscribes or
    ///   unsubscribes, or that a bridge sends to Redis. Such a transaction publishes ordinary
    ///   messages after its writes.
    ///
    /// # Errors
    /// Fails if the message is too large. Nothing is delivered in that case.
    pub fn publish(
        &self,
        kind: Kind,
        channel: &[u8],
        payload: Bytes,
    ) -> Result<impl Future<Output = u64> + Send + use<>, Error> {
        self.traffic().record_message(publish_command(kind), channel, &payload);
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
        for Draft { kind, channel, payload } in drafts {
            self.traffic().record_message(publish_command(*kind), channel, payload);
        }
        self.pubsub().publish_all(drafts, true)
    }

    /// Publishes a message as one QUIC datagram per interested node, and returns the number of
    /// local subscriptions reached.
    ///
    /// Use this for state that the next message replaces, such as positions. The channel's name and
    /// the payload may have 1,100 bytes together. Losses are counted in the node's statistics, but
    /// are not reported to subscribers. A message never arrives after a newer one from the same
    /// publisher on the same channel. Subscribe with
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
        self.traffic().record_message(publish_command(kind), channel, &payload);
        self.pubsub().publish_unreliable(kind, channel, payload)
    }

    /// Creates a subscriber with its own bounded queue.
    ///
    /// Subscribe after [`Node::ready`] returns to receive every later publish from any node. A
    /// [causal](Subscriber::causal) subscriber delays each message until this node has applied the
    /// publishing node's earlier writes, so that a [local read](crate::Db::local) sees them.
    ///
    /// # Lost messages
    ///
    /// When the connection between two nodes breaks, as when a process is stopped or cut off, the
    /// publisher keeps the messages, and delivers them in order once it is back. It keeps up to
    /// `pubsub.outbox_max` (32 MiB) for each node, and for up to 60 s after that node's session has
    /// ended. A subscription that is made during the break may get those messages too, although
    /// they are older than it.
    ///
    /// Messages are lost beyond these limits, when a subscriber is too slow, or when a process
    /// ends. A broken connection also loses those under way if either end is a light node. The
    /// subscriber gets `Delivery::Lost` before its next message. If you keep a copy of some data up
    /// to date through messages, read that data again after a loss, or use `Db::follow` instead.
    ///
    /// The number of lost messages is unknown if a process has died with unsent messages, or if
    /// this process was out of the cluster for `cluster.session_timeout`. `INFO pubsub` and the
    /// metrics have the totals of a node.
    #[must_use]
    pub fn subscriber(&self) -> Subscriber {
        self.pubsub().subscriber()
    }

    /// Sends a request to at most one responder on `channel`, preferring a local one, and waits for
    /// its reply.
    ///
    /// Costs one round trip between nodes, plus one if a responder must first be located.
    ///
    /// The responder can be anywhere in the cluster, and is added with `Node::respond`. Several
    /// responders on the same node take turns. Redis clients send `QUORATE.REQUEST channel payload
    /// timeout-ms`.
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
        self.traffic().record_message("quorate.request", channel, &payload);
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
    ///
    /// The flags, the names of the events and their order are the same as in Redis. `CONFIG SET
    /// notify-keyspace-events` applies to all nodes, and from then on overrides the setting
    /// `node.notify_keyspace_events`.
    ///
    /// - All notifications of a transaction arrive together.
    /// - `expired` is sent when the cluster removes the key, whether or not a client reads it.
    /// - The flag `m` (key misses) covers only reads. Redis also reports the misses of commands
    ///   that write.
    /// - A node that is starting sends no notifications until it has caught up with the cluster. If
    ///   it cannot send some later on, subscribers get `Delivery::Lost` with `Cause::Keyspace`.
    /// - A node with flags of its own keeps a copy of the state from then on. If it cannot, as with
    ///   `copy=never`, it logs a warning, and you need `CONFIG SET` instead.
    pub fn set_notify_flags(&self, flags: Flags) {
        self.0.notifier.set_flags(flags);
    }

    /// Subscribes to future events. A receiver more than 1,024 events behind gets
    /// [`Event::Missed`](crate::node::Event::Missed).
    #[must_use]
    pub fn events(&self) -> Events {
        self.0.events.subscribe()
    }

    /// Listens for byte streams that nodes open to `service` on this node.
    ///
    /// Up to 4,096 streams can wait for `Listener::accept`. Further ones are refused.
    ///
    /// # Errors
    /// Fails if `service` already has a listener here, or its name exceeds 255 bytes.
    pub fn listen(&self, service: &[u8]) -> Result<Listener, tunnel::Error> {
        self.0.streams.listen(service)
    }

    /// Opens a byte stream to a service of a node, which may be this one. Cost: one round trip.
    ///
    /// The stream works like a TCP connection, but runs over the cluster's encrypted port, so you
    /// open no other. Use it, for example, to forward a player to the owner of a claim
    /// (`Node::owner`). A node can have 16,384 streams open to each other node, and further ones
    /// are refused.
    ///
    /// # Errors
    /// Returns [`Error::Refused`](tunnel::Error::Refused) if the service has no listener, and
    /// [`Error::Unreachable`](tunnel::Error::Unreachable) if the node is not a member or does not
    /// reply within 5 s.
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
