//! Pub/sub: messages to subscribers on this node, and over one ordered peer stream to each other
//! node. Does not use Raft.
//!
//! The node decides which peers to link. Once a subscription is in effect, every later publish on a
//! linked node is delivered to it. A publisher's messages arrive in order, each at most once. A
//! light node has no peer streams, and goes through its gateway: see `light`.
//!
//! ```text
//!  publish ──► hub (one lock) ──► table ──► queue ──► Subscriber::receive
//!                 │  ▲                                                     pure: table, patterns, backlog, losses,
//!                 ▼  └───────────── server ◄── incoming peer stream              interest, gather, arrivals, wire
//!              outbox ──► peer stream ──► the peer
//! ```
//!
//! Messages bypass Raft because games send far more messages than writes, and because Redis too
//! promises only delivery at most once. The price is that messages and writes are not ordered with
//! each other, except for causal subscribers (`subscribers/causal.rs`). Only the messages of
//! scripts and transactions go through the log (`subscribers/announce.rs`).
//!
//! # The way of a message
//!
//! A *peer stream* carries the messages from one node to another, in order. Each pair of replicas
//! has one in each direction, and together they form the *mesh*.
//!
//! 1. A message is given to the subscribers of this node, and sent once to each other node that may
//!    have subscribers (`publish.rs`, `interest/mod.rs`). It is encoded once for all nodes.
//! 2. On each node, the subscribers share one copy of it (`subscribers/deliver.rs`).
//! 3. Each subscriber has a bounded queue. When that is full, the subscription's policy decides
//!    what happens (`subscribers/queue.rs`).
//! 4. Losses are counted, and reported to the subscriber before its next message
//!    (`subscribers/losses.rs`).
//!
//! `peers/mod.rs` explains what happens when a peer stream breaks. `datagram` has unreliable
//! messages, and `requests` has requests that one responder answers.

mod config;
mod datagram;
mod error;
#[cfg(any(test, feature = "testing"))]
#[doc(hidden)]
pub mod fixtures;
mod hub;
mod interest;
mod light;
mod message;
mod peers;
mod publish;
mod queries;
mod replies;
mod report;
mod requests;
mod subscribers;
#[cfg(test)]
mod tests;
mod traffic;

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::FutureExt;
use quorate_base::ids::NodeId;
use quorate_base::task;
use tokio::time::{Instant, timeout, timeout_at};

pub use self::config::{Config, Policy, QueueLimits};
pub use self::datagram::UNRELIABLE_MAX;
#[doc(hidden)]
pub use self::datagram::UnreliableReport;
pub use self::error::Error;
use self::hub::{Hub, State};
#[doc(hidden)]
pub use self::light::roster::Roster;
#[doc(hidden)]
pub use self::light::stamp::LogPlace;
#[doc(hidden)]
pub use self::message::Draft;
pub use self::message::{Cause, Delivery, Kind, Lost, Message};
use self::peers::peer_stream::{Links, PeerStream};
#[doc(hidden)]
pub use self::queries::count::Counts;
#[doc(hidden)]
pub use self::queries::reach::Reach;
#[doc(hidden)]
pub use self::report::{PeerStreamReport, SlowSubscriber, SubscribersReport};
pub use self::requests::{Request, RequestError, Responder, Unit};
#[doc(hidden)]
pub use self::subscribers::causal::Positions;
use self::subscribers::causal::Stateless;
pub use self::subscribers::queue::{Counters, QueueReport};
pub use self::subscribers::subscriber::{Meter, Subscriber, Subscription};
#[doc(hidden)]
pub use self::traffic::Traffic;
use crate::transport::{Inbound, Transport};

/// How long [`PubSub::stop`] waits for the peer streams to flush.
const STOP_TIMEOUT: Duration = Duration::from_secs(1);

/// Pub/sub on one node. Cheap to clone; dropping the last clone ends all subscribers and streams.
#[derive(Clone, Debug)]
#[doc(hidden)]
pub struct PubSub(Arc<Handle>);

/// Stops the hub when the last [`PubSub`] is dropped. Tasks and subscribers hold only the [`Hub`].
#[derive(Debug)]
struct Handle(Arc<Hub>);

impl Drop for Handle {
    fn drop(&mut self) {
        self.0.stop();
    }
}

impl PubSub {
    /// Starts pub/sub for a standalone process without peers.
    #[must_use]
    pub fn local(config: Config) -> Self {
        Self(Arc::new(Handle(Arc::new(Hub::new(config, None, Arc::new(Stateless))))))
    }

    /// Starts pub/sub over `transport`, with no peers linked yet.
    ///
    /// `generation` must increase with each restart under the same node id. The transport's
    /// `frame_max.publish` must exceed `message_max` by 64 bytes. `positions` reports this node's
    /// log progress, for [causal](Subscriber::causal) subscribers.
    ///
    /// Pass incoming [`Class::Publish`](crate::transport::Class::Publish) streams to
    /// [`PubSub::handle`].
    #[must_use]
    pub fn start(
        config: Config,
        transport: Transport,
        generation: u64,
        positions: Arc<dyn Positions>,
    ) -> Self {
        let node = transport.identity().node;
        let links = Links { transport, node, generation };
        let inbox = links.transport.datagrams();
        let hub = Arc::new(Hub::new(config, Some(links), positions));
        hub.task("message datagrams").spawn(Arc::clone(&hub).receive(inbox));
        hub.task("message routing").spawn(light::switch::run(Arc::clone(&hub)));
        Self(Arc::new(Handle(hub)))
    }

    /// Prepares a task whose panic fails the node.
    #[doc(hidden)]
    pub fn task(&self, name: &'static str) -> task::Task {
        self.hub().task(name)
    }

    /// Creates a subscriber with the configured queue limits.
    #[must_use]
    pub fn subscriber(&self) -> Subscriber {
        self.subscriber_with(self.hub().config.subscriber)
    }

    /// Creates a subscriber with the given queue limits.
    #[must_use]
    pub fn subscriber_with(&self, limits: QueueLimits) -> Subscriber {
        self.hub().subscriber(limits)
    }

    /// Publishes a message. On return it is queued for every local subscriber and linked peer,
    /// after this node's earlier messages. [`Kind::Pattern`] is treated as [`Kind::Channel`].
    ///
    /// The future need not be awaited. It yields the number of subscriptions reached: cluster-wide
    /// if `want_count`, otherwise on this node. It waits up to `count_timeout` for connected peers.
    ///
    /// # Errors
    /// [`Error::NameTooLong`], [`Error::MessageTooLarge`] or [`Error::Closed`]. Nothing is
    /// delivered.
    pub fn publish(
        &self,
        kind: Kind,
        channel: &[u8],
        payload: Bytes,
        want_count: bool,
    ) -> Result<impl Future<Output = u64> + Send + use<>, Error> {
        let count = self.hub().publish(kind, channel, payload, want_count)?;
        Ok(async move { count.wait_one().await.count })
    }

    /// Publishes several messages in order. Cheaper than calling [`PubSub::publish`] for each,
    /// because wakeups of peer streams and subscribers are batched.
    ///
    /// # Errors
    /// Each message fails independently, with the errors of [`PubSub::publish`].
    pub fn publish_all(
        &self,
        drafts: &[Draft],
        want_count: bool,
    ) -> Vec<Result<impl Future<Output = u64> + Send + use<>, Error>> {
        let mut results = Vec::with_capacity(drafts.len());
        for run in self.hub().publish_all(drafts, want_count) {
            match run {
                Ok(run) => {
                    let indices = 0..run.len();
                    let counts = run.wait_all().map(Arc::new).shared();
                    results.extend(indices.map(|at| {
                        Ok(counts.clone().map(move |counts| counts.get(at).copied().unwrap_or(0)))
                    }));
                }
                Err(error) => results.push(Err(error)),
            }
        }
        results
    }

    /// Like [`PubSub::publish_all`], but with one result per run of messages to the same channel.
    #[doc(hidden)]
    pub fn publish_runs(&self, drafts: &[Draft]) -> Vec<Result<Counts, Error>> {
        self.hub().publish_all(drafts, true)
    }

    /// Publishes a message that may be lost, for state that the next message replaces. Returns the
    /// number of local subscriptions reached.
    ///
    /// Sends one QUIC datagram to each connected peer that may have subscribers. For one publisher
    /// and channel, an older message never follows a newer one, but there is no ordering with other
    /// messages. Losses are counted in [`PeerStreamReport::unreliable`] and not reported to
    /// subscribers.
    ///
    /// # Errors
    /// [`Error::DatagramTooLarge`] when channel and payload have more than [`UNRELIABLE_MAX`]
    /// bytes; otherwise as [`PubSub::publish`].
    pub fn publish_unreliable(
        &self,
        kind: Kind,
        channel: &[u8],
        payload: Bytes,
    ) -> Result<u64, Error> {
        self.hub().publish_unreliable(kind, channel, payload)
    }

    /// Sends a request to at most one responder of `channel` and waits for the reply. A local
    /// responder is preferred over one on a linked peer.
    ///
    /// Costs one round trip, plus another if this node must first find the peer with a responder.
    ///
    /// # Errors
    /// Use [`RequestError::effect_is_none`] to check whether the request is safe to retry.
    ///
    /// # Cancel safety
    /// A cancelled request may still reach a responder. Its reply is discarded.
    pub async fn request(
        &self,
        channel: &[u8],
        payload: Bytes,
        timeout: Duration,
    ) -> Result<Bytes, RequestError> {
        self.hub().request(channel, payload, timeout).await
    }

    /// Adds a responder for `channel`. On return, later requests on any linked node can reach it.
    /// On a light node, see [`Responder::in_effect`].
    ///
    /// # Errors
    /// [`Error::NameTooLong`], [`Error::TableFull`] and [`Error::Closed`].
    pub fn respond(&self, channel: &[u8]) -> Result<Responder, Error> {
        self.hub().respond(channel)
    }

    /// Returns this node's number of pending requests and number of responders.
    #[must_use]
    pub fn request_counts(&self) -> (usize, usize) {
        self.hub().state().requests.counts()
    }

    /// Starts the peer stream to a member or updates its address. Redials until it is unlinked.
    pub fn link(&self, peer: NodeId, address: SocketAddr) {
        // `None` if this node is standalone, has stopped or is `peer` itself.
        let _outbox = self.hub().link(peer, address, true);
    }

    /// Closes the peer stream to a former member and drops its queued messages.
    pub fn unlink(&self, peer: NodeId) {
        self.hub().unlink(peer);
    }

    /// Reports [`Cause::Links`] to all subscribers after this node was out of the cluster, since
    /// other nodes may have joined, published and left meanwhile.
    pub fn was_apart(&self) {
        self.hub().state().report_unknown_losses();
    }

    /// Reports that a linked peer's process has died, which immediately ends the requests and
    /// counts waiting on it. Its peer stream remains until unlinked and resumes if it reconnects.
    pub fn died(&self, peer: NodeId) {
        self.hub().state().mark_dead(peer);
    }

    /// Links `peer` and waits until its peer stream to this node is up, so that all its later
    /// messages arrive here. A joining node attaches to every member before it reports ready.
    ///
    /// # Errors
    /// [`Error::NotAttached`] after `attach_timeout`, or when the peer is unlinked meanwhile;
    /// [`Error::Closed`].
    ///
    /// # Cancel safety
    /// This method is cancel safe. The peer stays linked.
    pub async fn attach(&self, peer: NodeId, address: SocketAddr) -> Result<(), Error> {
        let outbox = self.hub().link(peer, address, true).ok_or(Error::Closed)?;
        self.hub().attach(peer, &outbox).await
    }

    /// Like [`PubSub::attach`], but does nothing unless `peer` is linked.
    #[doc(hidden)]
    pub async fn attach_linked(&self, peer: NodeId) -> Result<(), Error> {
        let outbox = self.hub().state().peer_streams.get(&peer).map(|it| Arc::clone(&it.outbox));
        let Some(outbox) = outbox else { return Ok(()) };
        self.hub().attach(peer, &outbox).await
    }

    /// Spawns a task that serves an incoming peer stream until it ends.
    pub fn handle(&self, inbound: Inbound) {
        let hub = Arc::clone(self.hub());
        if inbound.purpose == light::wire::PURPOSE {
            hub.task("light node messages").spawn(light::serve::serve(hub, inbound));
        } else {
            hub.task("incoming messages").spawn(peers::server::serve(hub, inbound));
        }
    }

    /// Returns the sorted names of the channels with a direct subscriber anywhere in the cluster,
    /// optionally filtered by `pattern`. For [`Kind::Pattern`], returns the subscribed patterns.
    /// Peers that disconnect or do not reply within `count_timeout` are left out.
    pub async fn channels(&self, kind: Kind, pattern: Option<Bytes>) -> Vec<Bytes> {
        self.hub().names(kind, pattern).await.0.into_iter().collect()
    }

    /// Like [`PubSub::channels`], but returns `None` unless every peer has replied.
    #[doc(hidden)]
    pub async fn all_names(&self, kind: Kind, pattern: Option<Bytes>) -> Option<Vec<Bytes>> {
        let (names, is_complete) = self.hub().names(kind, pattern).await;
        is_complete.then(|| names.into_iter().collect())
    }

    /// Returns the cluster-wide number of direct subscribers of each channel. Unresponsive peers
    /// are left out, as in [`PubSub::channels`].
    pub async fn subscriber_counts(&self, kind: Kind, channels: Vec<Bytes>) -> Vec<u64> {
        let counts = self.hub().subscriber_counts(kind, channels, None).await;
        counts.iter().map(|reach| reach.count).collect()
    }

    /// Returns how many subscriptions in the cluster each message would reach. A peer replies only
    /// after it has delivered the messages that this node published through the log.
    #[doc(hidden)]
    pub async fn receivers(&self, drafts: &[Draft]) -> Vec<u64> {
        self.hub().receivers(drafts.iter().map(|it| (it.kind, it.channel.clone())).collect()).await
    }

    /// Returns the number of distinct subscribed patterns, gathered as in [`PubSub::channels`].
    pub async fn pattern_count(&self) -> u64 {
        self.hub().names(Kind::Pattern, None).await.0.len() as u64
    }

    /// Returns statistics of the peer streams, ordered by peer.
    #[must_use]
    pub fn peer_stream_report(&self) -> Vec<PeerStreamReport> {
        self.hub().state().report()
    }

    /// Returns statistics of this node's subscribers. Takes O(subscribers) time.
    #[must_use]
    pub fn subscribers_report(&self) -> SubscribersReport {
        self.hub().subscribers_report()
    }

    /// Returns the totals of this node's subscribers, in constant time.
    #[doc(hidden)]
    #[must_use]
    pub fn subscriber_totals(&self) -> Counters {
        self.hub().totals.counters()
    }

    /// Returns up to `limit` lagging local subscribers, most losses first. Takes O(subscribers)
    /// time.
    #[must_use]
    pub fn slowest(&self, limit: usize) -> Vec<SlowSubscriber> {
        self.hub().slowest(limit)
    }

    /// Returns this node's message counters.
    #[must_use]
    pub fn traffic(&self) -> Traffic {
        self.hub().state().traffic
    }

    /// Stops pub/sub. Subscribers can still drain their queues, and peer streams get 1 s to flush.
    /// Before that, light nodes that still use this node get 1 s to move away.
    pub async fn stop(&self) {
        let is_idle = |state: &State| !state.awaits_light_nodes() && !state.intake.is_switching();
        let _timed_out = timeout(STOP_TIMEOUT, self.hub().wait_for(is_idle)).await;
        self.hub().stop();
        let tasks: Vec<_> = self
            .hub()
            .state()
            .peer_streams
            .values_mut()
            .filter_map(PeerStream::take_task)
            .collect();
        let deadline = Instant::now() + STOP_TIMEOUT;
        for task in tasks {
            let _timed_out = timeout_at(deadline, task).await;
        }
        let _timed_out = timeout_at(deadline, self.hub().wait_for(State::is_uplink_closed)).await;
    }

    /// Waits until pub/sub has stopped.
    #[doc(hidden)]
    pub async fn stopped(&self) {
        self.hub().stopped().await;
    }

    fn hub(&self) -> &Arc<Hub> {
        let Handle(hub) = &*self.0;
        hub
    }
}
