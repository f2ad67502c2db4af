//! Tests of pub/sub: several nodes over real QUIC on the memory network, with a paused clock.

mod answer;
mod causal;
mod delivery;
mod faults;
mod light;
mod patterns;
mod queue;
mod reach;
mod requests;
mod routes;
mod switches;
mod table;
mod unreliable;

use std::time::Duration;

use bytes::Bytes;
use tokio::time::{Instant, timeout};

use super::fixtures::*;
use super::peers::wire::{self, Control, Hello, Repeat};
use super::*;
use crate::transport::{Class, MemoryNetwork};

/// Publishes to a channel without asking for the count.
fn publish(node: &PubSub, channel: &str, payload: impl Into<Bytes>) {
    drop(node.publish(Kind::Channel, channel.as_bytes(), payload.into(), false).unwrap());
}

/// Subscribes without waiting for grafts, for tests in which nothing is pruned.
fn listen(subscriber: &Subscriber, kind: Kind, name: &str) {
    let subscription = subscriber.subscribe(kind, name.as_bytes()).unwrap();
    assert!(subscription.is_new(), "{name}");
}

/// Returns the next queued message, skipping loss reports.
fn try_next(subscriber: &Subscriber) -> Option<Message> {
    while let Some(delivery) = subscriber.try_receive().unwrap() {
        if let Delivery::Message(message) = delivery {
            return Some(message);
        }
    }
    None
}

async fn next_message(subscriber: &Subscriber) -> Message {
    let delivery = timeout(TIMEOUT, subscriber.receive()).await;
    let delivery = delivery.expect("nothing came").expect("the subscriber has ended");
    delivery.message().expect("nothing is missing")
}

async fn next_payload(subscriber: &Subscriber) -> Bytes {
    next_message(subscriber).await.payload
}

/// Waits until a condition holds.
async fn wait_until(what: &str, mut condition: impl FnMut() -> bool) {
    let deadline = Instant::now() + TIMEOUT;
    while !condition() {
        assert!(Instant::now() < deadline, "{what} did not come");
        tokio::time::sleep(Duration::from_millis(1)).await;
    }
}

/// Returns the first frame of a stream that starts at message `next`, and repeats none.
fn hello(attempt: u64, next: u64) -> Bytes {
    let hello = Hello { generation: 1, attempt, peer_stream: 1, next };
    wire::control(&Control::Resume { hello, repeat: Repeat { origin: 1, first: next } })
}

/// Returns a node's report about its peer.
fn report(node: &PubSub, peer: u8) -> PeerStreamReport {
    let reports = node.peer_stream_report();
    *reports.iter().find(|report| report.peer == id(peer)).expect("a peer stream")
}
