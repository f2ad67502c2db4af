//! Publishes and subscribes for a call queue, and passes incoming messages to JavaScript.
//!
//! Invariants: one queue's messages reach JavaScript in arrival order, across all its channels;
//! while JavaScript is busy, they wait in the node's bounded queue, which drops and counts the
//! oldest.

use std::collections::BTreeMap;
use std::pin::pin;
use std::sync::Arc;

use bytes::Bytes;
use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use parking_lot::Mutex;
use quorate::Node;
use quorate::node::Event;
use quorate::presence::{ClusterPresence, Presence as _};
use quorate::pubsub::{
    Cause, Delivery, Error, Kind, Policy, Reach, Request, Responder, Subscriber,
};
use tokio::task::unconstrained;

use crate::call;
use crate::port::{Item, Kind as ItemKind, Port};
use crate::value::{Failure, Value};

/// Maximum bytes of messages per delivery to JavaScript.
const BATCH_BYTES_MAX: u64 = 1024 * 1024;

type PendingValue = BoxFuture<'static, Value>;

/// What a published message resolves to.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Count {
    /// Null, without waiting for other nodes.
    None,
    /// The number of receivers on the nodes that have answered.
    Answered,
    /// The number of receivers, or null unless every node has answered.
    Exact,
}

/// Publishes a message. `Err` holds a future for a result that is not ready yet.
///
/// The message is in flight on return, because call queues run only on a ready node. Uncounted
/// messages go through the presence, which fails a Colyseus remote call at once if it has no
/// subscriber.
pub(crate) fn publish(
    node: &Node,
    presence: &ClusterPresence,
    channel: &[u8],
    payload: Bytes,
    count: Count,
) -> Result<Value, PendingValue> {
    if let (Ok(topic), Count::None) = (str::from_utf8(channel), count) {
        let presence = presence.clone();
        let topic = topic.to_owned();
        // Opt out of Tokio's cooperative budget: a forced yield would reorder messages.
        let mut future = unconstrained(async move {
            match presence.publish(&topic, payload).await {
                Ok(()) => Value::Null,
                Err(error) => call::presence_error(&error),
            }
        })
        .boxed();
        return (&mut future).now_or_never().ok_or(future);
    }
    if matches!(count, Count::Exact) {
        let value = |it: Reach| if it.is_whole { Value::number(it.count) } else { Value::Null };
        node.traffic().record_message("publish", channel, &payload);
        return match node.pubsub().publish_reaching(Kind::Channel, channel, payload) {
            Ok(reach) => Err(reach.map(value).boxed()),
            Err(error) => Ok(error_value(&error)),
        };
    }
    match node.publish(Kind::Channel, channel, payload) {
        Ok(receivers) if matches!(count, Count::Answered) => {
            Err(receivers.map(Value::number).boxed())
        }
        Ok(_) => Ok(Value::Null),
        Err(error) => Ok(error_value(&error)),
    }
}

/// Subscribes. Takes effect locally on return, and on all nodes when the future in `Err` resolves.
pub(crate) fn subscribe(
    subscriber: &Subscriber,
    kind: Kind,
    name: &[u8],
) -> Result<Value, PendingValue> {
    match subscriber.subscribe_with(kind, name, Policy::DropOldest) {
        Ok(subscription) => Err(subscription.in_effect().map(Value::Boolean).boxed()),
        Err(error) => Ok(error_value(&error)),
    }
}

pub(crate) fn error_value(error: &Error) -> Value {
    let code = match error {
        Error::Closed => "STOPPED",
        Error::MessageTooLarge { .. }
        | Error::DatagramTooLarge { .. }
        | Error::NameTooLong { .. } => "TOOLARGE",
        Error::SubscriberFull { .. } | Error::TableFull { .. } => "FULL",
        Error::Overflow { .. } | Error::NotAttached { .. } => "ERR",
    };
    Value::Error(Failure::new(code, error.to_string()))
}

/// The destination and format of a call queue's messages.
pub(crate) struct MessageSink {
    pub(crate) call_queue: u32,
    pub(crate) as_buffers: bool,
    pub(crate) port: Arc<Port>,
}

/// Forwards a subscriber's messages to JavaScript until the node stops.
pub(crate) async fn deliver(sink: MessageSink, subscriber: Arc<Subscriber>) {
    let MessageSink { call_queue, as_buffers, port } = sink;
    let mut batch = Vec::new();
    while let Ok(first) = subscriber.receive().await {
        batch.push(first);
        // Any error resurfaces in the next `receive`.
        let _more = subscriber.try_receive_many(&mut batch, BATCH_BYTES_MAX);
        port.put(batch.drain(..).map(|delivery| item(call_queue, as_buffers, delivery)));
        port.wait_for_space().await;
    }
}

fn item(call_queue: u32, as_buffers: bool, delivery: Delivery) -> Item {
    match delivery {
        Delivery::Message(message) => {
            let pattern = message.pattern.map_or(Value::Null, Value::Text);
            let payload = Value::bulk(message.payload, as_buffers);
            let value = Value::Array(vec![Value::Text(message.channel), payload, pattern]);
            Item { kind: ItemKind::Message, to: call_queue, value }
        }
        Delivery::Lost(lost) => {
            let count = lost.count.map_or(Value::Null, Value::number);
            let cause = match lost.cause {
                Cause::Slow => "slow",
                Cause::Link { .. } | Cause::Links => "link",
                Cause::Keyspace => "keyspace",
            };
            let publisher = match lost.cause {
                Cause::Link { publisher } => Value::text(publisher.to_string()),
                Cause::Slow | Cause::Links | Cause::Keyspace => Value::Null,
            };
            let value = Value::Array(vec![Value::text(cause), count, publisher]);
            Item { kind: ItemKind::Lost, to: call_queue, value }
        }
    }
}

pub(crate) async fn forward_events(node: Node, port: Arc<Port>) {
    let mut events = node.events();
    let mut failed = pin!(node.stopped());
    let put = |value| port.send(ItemKind::Event, 0, value);
    loop {
        tokio::select! {
            // A leave after a failure ends the events, and the failure must still be reported.
            biased;
            reason = &mut failed => {
                put(stopped_event(reason, true));
                return;
            }
            event = events.next() => match event {
                Some(event) => put(event_value(&event)),
                None => return,
            },
        }
        port.wait_for_space().await;
    }
}

/// Builds the event for a node that has failed or could not start.
pub(crate) fn stopped_event(reason: String, was_started: bool) -> Value {
    Value::Array(vec![Value::text("stopped"), Value::text(reason), Value::Boolean(was_started)])
}

fn event_value(event: &Event) -> Value {
    let text = |text: &dyn std::fmt::Display| Value::text(text.to_string());
    let (name, details) = match event {
        Event::SessionLost { session } => ("sessionLost", vec![text(session)]),
        Event::SessionRenewed { old, new, restored, lost } => (
            "sessionRenewed",
            vec![text(old), text(new), Value::number(*restored), Value::number(lost.len())],
        ),
        Event::LeaderChanged { leader } => {
            let leader = leader.as_ref().map_or(Value::Null, |leader| text(leader));
            ("leaderChanged", vec![leader])
        }
        Event::Halted => ("halted", Vec::new()),
        Event::Resumed => ("resumed", Vec::new()),
        Event::BoundTaken { session, node, count } => {
            ("boundTaken", vec![text(session), text(node), Value::number(*count)])
        }
        Event::NotificationsLost { count: lost } => {
            ("notificationsLost", vec![lost.map_or(Value::Null, Value::number)])
        }
        Event::Missed { count: missed } => ("missed", vec![Value::number(*missed)]),
    };
    let mut all = vec![Value::text(name)];
    all.extend(details);
    Value::Array(all)
}

/// Requests delivered to JavaScript that await a reply.
#[derive(Default)]
pub(crate) struct PendingRequests {
    /// The next id, and the requests by id.
    state: Mutex<(u32, BTreeMap<u32, Request>)>,
}

impl PendingRequests {
    fn insert(&self, request: Request) -> u32 {
        let mut state = self.state.lock();
        let number = state.0;
        state.0 = state.0.wrapping_add(1);
        state.1.insert(number, request);
        number
    }

    /// Removes a request. Dropping it without a reply declines it.
    pub(crate) fn take(&self, number: u32) -> Option<Request> {
        self.state.lock().1.remove(&number)
    }
}

/// Forwards a responder's requests to JavaScript until the node stops.
pub(crate) async fn respond(
    number: u32,
    responder: Responder,
    requests: Arc<PendingRequests>,
    port: Arc<Port>,
) {
    while let Some(request) = responder.next().await {
        let payload = Value::Bytes(request.payload().clone());
        let id = Value::Number(i64::from(requests.insert(request)));
        let value = Value::Array(vec![id, payload]);
        port.send(ItemKind::Request, number, value);
        port.wait_for_space().await;
    }
}
