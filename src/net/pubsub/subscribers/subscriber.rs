//! The handle through which a client subscribes and receives messages.
//!
//! Invariants: after `subscribe` has returned, every later publish on a linked node arrives; after
//! `unsubscribe` has returned, nothing more enters the queue.

use std::fmt;
use std::sync::Arc;

use bytes::Bytes;

use super::queue::{Queue, QueueReport};
use super::table::SubscriberId;
use crate::pubsub::hub::{Hub, Listener};
use crate::pubsub::interest::actions::GraftWait;
use crate::pubsub::light::calls::SyncWait;
use crate::pubsub::{Delivery, Error, Kind, Policy};

/// A set of subscriptions with one bounded queue. Dropping it unsubscribes from everything.
pub struct Subscriber {
    hub: Arc<Hub>,
    id: SubscriberId,
    queue: Arc<Queue>,
}

impl Subscriber {
    pub(in crate::pubsub) const fn new(hub: Arc<Hub>, id: SubscriberId, queue: Arc<Queue>) -> Self {
        Self { hub, id, queue }
    }

    /// Enables causal delivery: each new message is held until this node has applied the publishing
    /// node's earlier writes, so that a local read sees them. Order is preserved. After
    /// `causal_wait_max` the message is delivered anyway, with
    /// [`is_ahead`](crate::pubsub::Message::is_ahead) set.
    ///
    /// Without this, a message about a write can reach another node before the write does.
    /// `pubsub.causal_wait_max` is 1 s by default.
    #[must_use = "it gives the subscriber back"]
    pub fn causal(self) -> Self {
        self.set_causal(true);
        self
    }

    /// Enables or disables [causal delivery](Subscriber::causal). Disabling releases held messages.
    pub fn set_causal(&self, is_causal: bool) {
        self.queue.set_causal(is_causal);
    }

    /// Returns `true` if causal delivery is enabled.
    #[must_use]
    pub fn is_causal(&self) -> bool {
        self.queue.gate.is_causal()
    }

    /// Subscribes with [`Policy::Disconnect`]. Takes effect on this node immediately, and on all
    /// linked nodes once [`Subscription::in_effect`] completes.
    ///
    /// # Errors
    /// [`Error::NameTooLong`], [`Error::SubscriberFull`] and [`Error::TableFull`] at a limit;
    /// [`Error::Closed`] when this subscriber has overflowed or the node has stopped.
    pub fn subscribe(&self, kind: Kind, name: &[u8]) -> Result<Subscription, Error> {
        self.subscribe_with(kind, name, Policy::Disconnect)
    }

    /// Subscribes with an overflow policy. If already subscribed, changes the policy for new
    /// messages.
    ///
    /// # Errors
    /// See [`Subscriber::subscribe`].
    pub fn subscribe_with(
        &self,
        kind: Kind,
        name: &[u8],
        policy: Policy,
    ) -> Result<Subscription, Error> {
        let listener = Listener { queue: Arc::clone(&self.queue), policy };
        let mut state = self.hub.state();
        let is_new = state.table.subscribe(self.id, kind, name, listener)?;
        let wait = state.on_subscribed(self.id, kind, name);
        state.on_subscriptions_changed(kind, name);
        let sync = self.hub.begin_sync(&mut state);
        drop(state);
        Ok(Subscription { is_new, sync, wait: wait.map(|wait| GraftWait::new(&self.hub, wait)) })
    }

    /// Unsubscribes, or returns `false` if not subscribed. Earlier messages stay queued: drain them
    /// with [`Subscriber::try_receive`] before confirming to a client.
    #[must_use = "a client is told whether it was subscribed"]
    pub fn unsubscribe(&self, kind: Kind, name: &[u8]) -> bool {
        let mut state = self.hub.state();
        let was_subscribed = state.table.unsubscribe(self.id, kind, name);
        state.on_subscriptions_changed(kind, name);
        was_subscribed
    }

    /// On a light node, waits until the messages that the gateway has counted have arrived, and
    /// until it no longer counts the subscriptions that have ended.
    #[doc(hidden)]
    pub async fn synced(&self) {
        self.hub.sync().await;
    }

    /// Returns the subscribed names of one kind, in arbitrary order.
    #[must_use]
    pub fn subscriptions(&self, kind: Kind) -> Vec<Bytes> {
        self.hub.state().table.subscriptions(self.id, kind)
    }

    /// Returns the number of subscribed channels and patterns, as `SUBSCRIBE` and `PSUBSCRIBE` do.
    #[must_use]
    pub fn count(&self) -> usize {
        let state = self.hub.state();
        state.table.count_of(self.id, Kind::Channel) + state.table.count_of(self.id, Kind::Pattern)
    }

    /// Returns the number of subscribed sharded channels, as `SSUBSCRIBE` does.
    #[must_use]
    pub fn sharded_count(&self) -> usize {
        self.hub.state().table.count_of(self.id, Kind::Sharded)
    }

    /// Waits for the next message or loss report. Each publisher's messages arrive in order.
    ///
    /// # Errors
    /// [`Error::Overflow`] if this subscriber was too slow, or [`Error::Closed`] if the node has
    /// stopped. Both are final.
    ///
    /// # Cancel safety
    /// This method is cancel safe: cancelling it loses no message.
    pub async fn receive(&self) -> Result<Delivery, Error> {
        self.queue.receive().await
    }

    /// Returns the next delivery without waiting, or `None` if none is ready.
    ///
    /// # Errors
    /// See [`Subscriber::receive`].
    pub fn try_receive(&self) -> Result<Option<Delivery>, Error> {
        self.queue.try_receive()
    }

    /// Appends ready deliveries to `buffer`, up to about `bytes_max` bytes, and returns their
    /// number, which may be 0. Cheaper than calling [`Subscriber::try_receive`] repeatedly.
    ///
    /// # Errors
    /// See [`Subscriber::receive`]. Nothing is appended on error.
    pub fn try_receive_many(
        &self,
        buffer: &mut Vec<Delivery>,
        bytes_max: u64,
    ) -> Result<usize, Error> {
        self.queue.try_receive_many(buffer, bytes_max)
    }

    /// Waits until the subscriber ends and returns the reason, without consuming queued messages.
    ///
    /// # Cancel safety
    /// This method is cancel safe.
    pub async fn ended(&self) -> Error {
        self.queue.ended().await
    }

    /// Returns a handle for monitoring this subscriber's queue.
    #[must_use]
    pub fn meter(&self) -> Meter {
        Meter(Arc::clone(&self.queue))
    }
}

/// A read-only handle to the size and loss counters of a subscriber's queue.
#[derive(Clone, Debug)]
pub struct Meter(Arc<Queue>);

impl Meter {
    /// Returns the queue's current statistics.
    #[must_use]
    pub fn read(&self) -> QueueReport {
        self.0.report()
    }
}

/// A subscription that is in effect on this node already.
#[derive(Debug)]
#[must_use = "publishes on other nodes are sure to arrive only once this has been awaited"]
pub struct Subscription {
    is_new: bool,
    /// `None` if the subscription is already in effect on all nodes.
    wait: Option<GraftWait>,
    /// The wait for the gateway of a light node.
    sync: Option<SyncWait>,
}

impl Subscription {
    /// Returns `true` if the subscription did not exist before.
    #[must_use]
    pub const fn is_new(&self) -> bool {
        self.is_new
    }

    /// Waits until the subscription is in effect on every linked node, and returns
    /// [`Subscription::is_new`]. Takes one round trip if publishers had been told to stop sending
    /// the channel, and otherwise completes immediately. A light node adds one to its gateway.
    ///
    /// # Cancel safety
    /// This method is cancel safe. The subscription still takes effect.
    pub async fn in_effect(self) -> bool {
        if let Some(mut wait) = self.wait {
            wait.wait().await;
        }
        if let Some(sync) = self.sync {
            sync.confirm().await;
        }
        self.is_new
    }
}

impl fmt::Debug for Subscriber {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Subscriber").field("id", &self.id).finish_non_exhaustive()
    }
}

impl Drop for Subscriber {
    fn drop(&mut self) {
        let mut state = self.hub.state();
        // Keep the listener so that it is dropped after the hub's lock is released.
        let _listener = state.remove_subscriber(self.id);
        drop(state);
    }
}
