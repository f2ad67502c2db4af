//! One connection's subscriber, with its counts and its `QUORATE.SUBSCRIBER` options.
//!
//! Encodes each message or loss notice as one complete push. RESP2 clients get no loss notices,
//! because they do not expect them.

use std::collections::VecDeque;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use parking_lot::Mutex;
use quorate_data::resp::{Encoder, Version};
use quorate_net::pubsub::{
    Cause, Delivery, Error, Kind, Lost, Message, Policy, QueueLimits, QueueReport, Subscriber,
};

use super::backend::Backend;

#[derive(Default)]
pub(super) struct Subscriptions {
    /// Opened with the first subscription.
    pub(super) subscriber: Option<Subscriber>,
    pub(super) channels: usize,
    pub(super) patterns: usize,
    pub(super) sharded: usize,
    pub(super) options: SubscriberOptions,
    /// Subscriptions that are in effect on this node, and whose replies are due, oldest first.
    pub(super) unconfirmed: VecDeque<Unconfirmed>,
}

/// A subscription that is confirmed once it is in effect on all nodes.
pub(super) struct Unconfirmed {
    pub(super) kind: Kind,
    pub(super) name: Bytes,
    /// The number of subscriptions that the confirmation reports.
    pub(super) count: usize,
    /// The lock is never taken; it only makes the connection `Sync`.
    pub(super) in_effect: Mutex<BoxFuture<'static, Result<(), Error>>>,
}

/// The `QUORATE.SUBSCRIBER` settings.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct SubscriberOptions {
    /// The overflow policy for new subscriptions.
    pub(super) policy: Policy,
    /// Whether to push loss notices (RESP3 only).
    pub(super) reports_losses: bool,
    /// Whether delivery waits until this node has applied the publisher's earlier writes.
    pub(super) is_causal: bool,
}

impl Default for SubscriberOptions {
    fn default() -> Self {
        Self { policy: Policy::Disconnect, reports_losses: true, is_causal: false }
    }
}

impl Subscriptions {
    /// Returns the subscriber, creating it on first use.
    pub(super) fn open(&mut self, backend: &dyn Backend, limits: QueueLimits) -> &Subscriber {
        let is_causal = self.options.is_causal;
        self.subscriber.get_or_insert_with(|| {
            let subscriber = backend.subscriber(limits);
            subscriber.set_causal(is_causal);
            subscriber
        })
    }

    /// The new policy applies only to later subscriptions.
    pub(super) fn set_options(&mut self, options: SubscriberOptions) {
        self.options = options;
        if let Some(subscriber) = &self.subscriber {
            subscriber.set_causal(options.is_causal);
        }
    }

    pub(super) const fn is_active(&self) -> bool {
        self.channels > 0 || self.patterns > 0 || self.sharded > 0
    }

    /// Returns the count for a subscribe reply. Sharded channels are counted separately.
    pub(super) const fn reported_count(&self, kind: Kind) -> usize {
        match kind {
            Kind::Channel | Kind::Pattern => self.channels.saturating_add(self.patterns),
            Kind::Sharded => self.sharded,
        }
    }

    pub(super) const fn count_mut(&mut self, kind: Kind) -> &mut usize {
        match kind {
            Kind::Channel => &mut self.channels,
            Kind::Pattern => &mut self.patterns,
            Kind::Sharded => &mut self.sharded,
        }
    }

    pub(super) fn report(&self) -> QueueReport {
        self.subscriber.as_ref().map_or_else(QueueReport::default, |sub| sub.meter().read())
    }

    /// On a light node, waits until the gateway has delivered the messages that it has counted, and
    /// knows the current subscriptions. Otherwise `PUBLISH` could count a subscriber that never
    /// gets the message.
    pub(super) async fn sync_with_gateway(&self) {
        if let Some(subscriber) = &self.subscriber {
            subscriber.synced().await;
        }
    }

    /// Waits for a message. Never resolves without a subscriber.
    pub(super) async fn receive(&self) -> Result<Delivery, Error> {
        match &self.subscriber {
            Some(subscriber) => subscriber.receive().await,
            None => std::future::pending().await,
        }
    }

    /// Resolves when the queue overflows. Ignores node shutdown, after which queued messages can
    /// still be received.
    pub(super) async fn overflowed(&self) -> Error {
        if let Some(subscriber) = &self.subscriber
            && let overflow @ Error::Overflow { .. } = subscriber.ended().await
        {
            return overflow;
        }
        std::future::pending().await
    }

    pub(super) fn write(&self, delivery: &Delivery, to: &mut Encoder<'_>) {
        match delivery {
            Delivery::Message(message) => write_message(message, to),
            Delivery::Lost(lost)
                if self.options.reports_losses && to.version() == Version::Resp3 =>
            {
                write_lost(lost, to);
            }
            Delivery::Lost(_) => {}
        }
    }
}

fn write_message(message: &Message, to: &mut Encoder<'_>) {
    let (name, count): (&[u8], usize) = match message.kind {
        Kind::Channel => (b"message", 3),
        Kind::Pattern => (b"pmessage", 4),
        Kind::Sharded => (b"smessage", 3),
    };
    to.push(count);
    to.bulk(name);
    if message.kind == Kind::Pattern {
        to.bulk(message.pattern.as_deref().unwrap_or_default());
    }
    to.bulk(&message.channel);
    to.bulk(&message.payload);
}

/// ```text
/// > quorate.lost  slow | link | keyspace  count or nil  id of the publisher's node or nil
/// ```
/// The count is nil if it cannot be known: a process has died with unsent messages, or this node
/// was out of the cluster for `cluster.session_timeout`. The id is given only for the loss of a
/// single publisher's link.
fn write_lost(lost: &Lost, to: &mut Encoder<'_>) {
    let (cause, publisher): (&[u8], _) = match lost.cause {
        Cause::Slow => (b"slow", None),
        Cause::Link { publisher } => (b"link", Some(publisher.to_string())),
        Cause::Links => (b"link", None),
        Cause::Keyspace => (b"keyspace", None),
    };
    to.push(4);
    to.bulk(b"quorate.lost");
    to.bulk(cause);
    match lost.count {
        Some(count) => to.unsigned(count),
        None => to.nil(),
    }
    match publisher {
        Some(publisher) => to.bulk(publisher.as_bytes()),
        None => to.nil(),
    }
}

#[cfg(test)]
mod tests {
    use bytes::BytesMut;
    use quorate_base::ids::NodeId;

    use super::*;

    #[test]
    fn losses_are_pushed_on_resp3_only() {
        let publisher = NodeId::from_random(0xa1);
        let subscriptions = Subscriptions::default();
        for (cause, count, expected) in [
            (Cause::Slow, Some(3), "$4|slow|:3|_|"),
            (Cause::Link { publisher }, Some(7), "$4|link|:7|$13|00000000000a1|"),
            (Cause::Link { publisher }, None, "$4|link|_|$13|00000000000a1|"),
            (Cause::Links, None, "$4|link|_|_|"),
            (Cause::Keyspace, Some(2), "$8|keyspace|:2|_|"),
        ] {
            let delivery = Delivery::Lost(Lost { cause, count });
            let expected = format!(">4|$12|quorate.lost|{expected}").replace('|', "\r\n");
            for (version, expected) in [(Version::Resp3, &expected[..]), (Version::Resp2, "")] {
                let mut out = BytesMut::new();
                subscriptions.write(&delivery, &mut Encoder::new(&mut out, version));
                assert_eq!(out, expected);
            }
        }
    }
}
