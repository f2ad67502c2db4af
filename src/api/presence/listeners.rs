//! The topics and listeners of all subscriptions of one presence.
//!
//! Each listener has its queue in `pubsub`. Invariant: the source of the messages (`Upstream`) is
//! notified, in order, when a topic gains a listener and when it loses its last.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak};

use bytes::Bytes;
use futures_util::FutureExt;
use futures_util::future::{BoxFuture, ready};
use parking_lot::Mutex;
use quorate_base::ordered::OrdMap;
use quorate_net::pubsub::{Kind, Policy, PubSub, QueueLimits, Subscriber, Subscription as Local};
use tokio::sync::watch;

use super::{Delivery, Error, Subscription};

/// The source of a presence's messages.
pub(super) trait Upstream: std::fmt::Debug + Send + Sync {
    /// Called for each new listener; must not block. The future resolves once all later messages
    /// will be delivered.
    fn subscribe(&self, topic: &Bytes, local: Local) -> BoxFuture<'static, Result<(), Error>>;

    /// Called when a topic loses its last listener.
    fn unsubscribe(&self, topic: &Bytes);
}

/// An upstream for messages published in this process only.
#[derive(Debug)]
pub(super) struct LocalUpstream;

impl Upstream for LocalUpstream {
    fn subscribe(&self, _topic: &Bytes, _local: Local) -> BoxFuture<'static, Result<(), Error>> {
        ready(Ok(())).boxed()
    }

    fn unsubscribe(&self, _topic: &Bytes) {}
}

/// One subscription's queue.
#[derive(Debug)]
pub(super) struct Listener {
    id: u64,
    subscriber: Subscriber,
    ends_when_unsubscribed: AtomicBool,
    /// Set when no more messages will arrive.
    ended: watch::Sender<bool>,
}

#[derive(Debug, Default)]
struct Table {
    next_id: u64,
    /// Invariant: no topic is without a listener.
    topics: OrdMap<Bytes, OrdMap<u64, Weak<Listener>>>,
    listeners: OrdMap<u64, Weak<Listener>>,
    /// Listeners per topic above which a warning is logged; 0 disables it.
    max_listeners: usize,
    is_closed: bool,
}

/// All subscriptions of one presence.
#[derive(Debug)]
pub(super) struct Listeners {
    pub(super) pubsub: PubSub,
    limits: QueueLimits,
    upstream: Box<dyn Upstream>,
    table: Mutex<Table>,
}

impl Listeners {
    pub(super) fn new(
        pubsub: PubSub,
        limits: QueueLimits,
        upstream: Box<dyn Upstream>,
    ) -> Arc<Self> {
        Arc::new(Self { pubsub, limits, upstream, table: Mutex::default() })
    }

    pub(super) fn is_closed(&self) -> bool {
        self.table.lock().is_closed
    }

    pub(super) fn set_max_listeners(&self, limit: usize) {
        self.table.lock().max_listeners = limit;
    }

    pub(super) fn listen(self: &Arc<Self>) -> Subscription {
        let subscriber = self.pubsub.subscriber_with(self.limits);
        let mut table = self.table.lock();
        let id = table.next_id;
        table.next_id = id.wrapping_add(1);
        let ends_when_unsubscribed = AtomicBool::new(false);
        let ended = watch::Sender::new(table.is_closed);
        let listener = Arc::new(Listener { id, subscriber, ends_when_unsubscribed, ended });
        table.listeners.insert(id, Arc::downgrade(&listener));
        drop(table);
        Subscription::new(Arc::clone(self), listener)
    }

    pub(super) fn add(
        &self,
        listener: &Arc<Listener>,
        topic: &str,
    ) -> BoxFuture<'static, Result<(), Error>> {
        let topic = Bytes::copy_from_slice(topic.as_bytes());
        let mut table = self.table.lock();
        if table.is_closed {
            return ready(Err(Error::ShutDown)).boxed();
        }
        let local = listener.subscriber.subscribe_with(Kind::Channel, &topic, Policy::DropOldest);
        let local = match local {
            Ok(local) => local,
            Err(error) => return ready(Err(error.into())).boxed(),
        };
        let most = table.max_listeners;
        let listeners = table.topics.entry(topic.clone()).or_default();
        listeners.insert(listener.id, Arc::downgrade(listener));
        if most > 0 && listeners.len() == most.saturating_add(1) {
            let topic = String::from_utf8_lossy(&topic);
            tracing::warn!(%topic, most, "presence: more subscriptions than set_max_listeners allows; is there a leak?");
        }
        self.upstream.subscribe(&topic, local)
    }

    pub(super) fn remove(&self, listener: &Listener, topic: &str) -> bool {
        let mut table = self.table.lock();
        let was_subscribed = listener.subscriber.unsubscribe(Kind::Channel, topic.as_bytes());
        self.detach(&mut table, listener, topic.as_bytes());
        was_subscribed
    }

    /// Unregisters a dropped subscription.
    pub(super) fn forget(&self, listener: &Listener) {
        let mut table = self.table.lock();
        table.listeners.remove(&listener.id);
        for topic in listener.topics() {
            let _was_subscribed = listener.subscriber.unsubscribe(Kind::Channel, &topic);
            self.detach(&mut table, listener, &topic);
        }
    }

    pub(super) fn unsubscribe(&self, topic: &str) {
        let mut table = self.table.lock();
        let Some((topic, listeners)) = table.topics.remove_entry(topic.as_bytes()) else {
            return;
        };
        for listener in listeners.values().filter_map(Weak::upgrade) {
            let _was_subscribed = listener.subscriber.unsubscribe(Kind::Channel, &topic);
            if listener.ends_when_unsubscribed.load(Ordering::Relaxed) {
                listener.ended.send_replace(true);
            }
        }
        self.upstream.unsubscribe(&topic);
    }

    /// Ends all current and future subscriptions.
    pub(super) fn close(&self) {
        let mut table = self.table.lock();
        table.is_closed = true;
        for listener in table.listeners.values().filter_map(Weak::upgrade) {
            for topic in listener.topics() {
                let _was_subscribed = listener.subscriber.unsubscribe(Kind::Channel, &topic);
            }
            listener.ended.send_replace(true);
        }
        for topic in std::mem::take(&mut table.topics).into_keys() {
            self.upstream.unsubscribe(&topic);
        }
    }

    fn detach(&self, table: &mut Table, listener: &Listener, topic: &[u8]) {
        let Some(listeners) = table.topics.get_mut(topic) else {
            return;
        };
        listeners.remove(&listener.id);
        if listeners.is_empty()
            && let Some((topic, _)) = table.topics.remove_entry(topic)
        {
            self.upstream.unsubscribe(&topic);
        }
    }
}

impl Listener {
    pub(super) fn end_when_unsubscribed(&self) {
        self.ends_when_unsubscribed.store(true, Ordering::Relaxed);
    }

    pub(super) fn topics(&self) -> Vec<Bytes> {
        self.subscriber.subscriptions(Kind::Channel)
    }

    pub(super) fn try_next(&self) -> Option<Delivery> {
        // An error means that the node has stopped, so there are no more messages.
        self.subscriber.try_receive().ok().flatten().map(Delivery::from)
    }

    pub(super) async fn next(&self) -> Option<Delivery> {
        let mut ended = self.ended.subscribe();
        loop {
            if let Some(next) = self.try_next() {
                return Some(next);
            }
            if *ended.borrow_and_update() {
                return None;
            }
            tokio::select! {
                received = self.subscriber.receive() => return received.ok().map(Delivery::from),
                // Loop again to drain queued messages before reporting the end.
                _ended = ended.changed() => {}
            }
        }
    }

    pub(super) fn take_more(&self, first: Delivery, bytes_max: u64) -> Vec<Delivery> {
        let mut more = Vec::new();
        // An error means that the node has stopped, so there are no more messages.
        let _ended = self.subscriber.try_receive_many(&mut more, bytes_max);
        std::iter::once(first).chain(more.into_iter().map(Delivery::from)).collect()
    }
}
