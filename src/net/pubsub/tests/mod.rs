//! Tests of pub/sub: several nodes over real QUIC on the memory network, with a paused clock.

mod answer;
mod causal;
mod delivery;
mod faults;
pub(crate) mod light;
mod patterns;
mod queue;
mod reach;
mod requests;
mod routes;
mod switches;
mod table;
mod unreliable;

use std::net::SocketAddr;
use std::time::Duration;

use bytes::Bytes;
use tokio::time::{Instant, timeout};

use super::*;
use crate::base::ids::NodeId;
use crate::net::transport::{
    Class, Credentials, Identity, Incoming, MemoryNetwork, Parts, Secret, Socket,
};

/// Generous timeout for events that are expected to happen.
const TIMEOUT: Duration = Duration::from_secs(20);

pub(crate) fn id(number: u8) -> NodeId {
    NodeId::from_random(number.into())
}

pub(crate) fn address(number: u8) -> SocketAddr {
    SocketAddr::from(([10, 0, 0, number], 7_400))
}

/// Starts a node's transport without pub/sub.
async fn bare_transport(network: &MemoryNetwork, number: u8) -> (Transport, Incoming) {
    let socket = Socket::Simulated(network.socket(address(number)));
    let credentials = Credentials::Secret { current: Secret::generate([1; 32]), previous: None };
    let identity = Identity {
        cluster: "game".parse().unwrap(),
        node: id(number),
        name: format!("n{number}"),
        advertise: None,
        settings: Vec::new(),
    };
    let parts = Parts { socket, rng_seed: [number; 32] };
    let started =
        Transport::start(crate::net::transport::Config::default(), credentials, identity, parts);
    started.await.unwrap()
}

/// Starts a transport and a pub/sub instance that serves its incoming streams.
async fn node_with(
    network: &MemoryNetwork,
    number: u8,
    config: Config,
    generation: u64,
) -> (Transport, PubSub) {
    let (transport, mut incoming) = bare_transport(network, number).await;
    let pubsub = PubSub::start(config, transport.clone(), generation, Arc::new(Stateless));
    let handler = pubsub.clone();
    tokio::spawn(async move {
        while let Some(inbound) = incoming.accept().await {
            assert_eq!(inbound.purpose.class, Class::Publish);
            handler.handle(inbound);
        }
    });
    (transport, pubsub)
}

/// Starts one node.
async fn node(network: &MemoryNetwork, number: u8) -> PubSub {
    node_with(network, number, Config::default(), 1).await.1
}

/// Starts nodes 1 to `count`, each with a peer stream to each other.
pub(crate) async fn nodes(network: &MemoryNetwork, count: u8) -> Vec<PubSub> {
    let mut nodes = Vec::new();
    for number in 1..=count {
        nodes.push(node(network, number).await);
    }
    for (number, node) in (1..).zip(&nodes) {
        for peer in (1..=count).filter(|peer| *peer != number) {
            timeout(TIMEOUT, node.attach(id(peer), address(peer))).await.unwrap().unwrap();
        }
    }
    nodes
}

/// Publishes to a channel without asking for the count.
fn publish(node: &PubSub, channel: &str, payload: impl Into<Bytes>) {
    drop(node.publish(Kind::Channel, channel.as_bytes(), payload.into(), false).unwrap());
}

/// Publishes to a channel and waits for the count.
pub(crate) async fn count(node: &PubSub, kind: Kind, channel: &str) -> u64 {
    node.publish(kind, channel.as_bytes(), Bytes::from_static(b"x"), true).unwrap().await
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

/// Returns a node's report about its peer.
fn report(node: &PubSub, peer: u8) -> PeerStreamReport {
    let reports = node.peer_stream_report();
    *reports.iter().find(|report| report.peer == id(peer)).expect("a peer stream")
}
