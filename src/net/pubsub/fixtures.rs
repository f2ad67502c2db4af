//! Starts pub/sub nodes on the memory network, for the tests of this layer and of those above it.

#![expect(clippy::unwrap_used, reason = "only tests call this")]

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use quorate_base::ids::NodeId;
use tokio::sync::watch;
use tokio::time::{sleep, timeout};

use super::{Config, Kind, Positions, PubSub, Reach, Roster, Stateless, Subscriber};
use crate::transport::{
    Class, Credentials, Identity, Incoming, MemoryNetwork, Parts, Peer, Secret, Socket, Transport,
};

/// Generous timeout for events that are expected to happen.
pub(super) const TIMEOUT: Duration = Duration::from_secs(20);

pub fn id(number: u8) -> NodeId {
    NodeId::from_random(number.into())
}

pub fn address(number: u8) -> SocketAddr {
    SocketAddr::from(([10, 0, 0, number], 7_400))
}

/// Starts a node's transport without pub/sub.
pub(super) async fn bare_transport(network: &MemoryNetwork, number: u8) -> (Transport, Incoming) {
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
        Transport::start(crate::transport::Config::default(), credentials, identity, parts);
    started.await.unwrap()
}

/// Starts a transport and a pub/sub instance that serves its incoming streams.
pub(super) async fn node_with(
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
pub(super) async fn node(network: &MemoryNetwork, number: u8) -> PubSub {
    node_with(network, number, Config::default(), 1).await.1
}

/// Starts nodes 1 to `count`, each with a peer stream to each other.
pub async fn nodes(network: &MemoryNetwork, count: u8) -> Vec<PubSub> {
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

/// Publishes to a channel and waits for the count.
pub async fn count(node: &PubSub, kind: Kind, channel: &str) -> u64 {
    node.publish(kind, channel.as_bytes(), Bytes::from_static(b"x"), true).unwrap().await
}

pub(super) async fn reach(node: &PubSub, channel: &'static str) -> Reach {
    node.listeners(Kind::Channel, vec![channel.into()]).await[0]
}

/// Log positions that a test sets directly.
#[derive(Debug, Default)]
pub(super) struct MockPositions {
    pub(super) written: watch::Sender<u64>,
    pub(super) applied: watch::Sender<u64>,
}

impl Positions for MockPositions {
    fn written(&self) -> u64 {
        *self.written.borrow()
    }

    fn applied(&self) -> u64 {
        *self.applied.borrow()
    }

    fn reached(&self, position: u64) -> BoxFuture<'_, ()> {
        let mut applied = self.applied.subscribe();
        Box::pin(async move {
            let _reached = applied.wait_for(|applied| *applied >= position).await;
        })
    }
}

/// Replicas and light nodes whose roles a test sets directly.
#[derive(Debug)]
pub struct Fleet {
    pub network: MemoryNetwork,
    pub(super) nodes: BTreeMap<u8, (PubSub, Arc<MockPositions>)>,
    /// The gateway of each node with a session. A replica has its own number.
    pub(super) gateways: BTreeMap<u8, u8>,
}

impl Fleet {
    /// Starts nodes 1, 2, … with the given gateways.
    pub async fn start(rng_seed: u64, gateways: &[u8], config: Config) -> Self {
        let network = MemoryNetwork::new(rng_seed);
        let mut nodes = BTreeMap::new();
        let gateways: BTreeMap<u8, u8> = (1..).zip(gateways.iter().copied()).collect();
        for &number in gateways.keys() {
            let (transport, mut incoming) = bare_transport(&network, number).await;
            transport.set_in_mesh(gateways[&number] == number);
            let log = Arc::new(MockPositions::default());
            let pubsub = PubSub::start(config.clone(), transport, 1, log.clone());
            nodes.insert(number, (pubsub.clone(), log));
            tokio::spawn(async move {
                while let Some(inbound) = incoming.accept().await {
                    pubsub.handle(inbound);
                }
            });
        }
        let fleet = Self { network, nodes, gateways };
        fleet.nodes.values().for_each(|(node, _)| node.begin_serving());
        fleet.settle().await;
        fleet
    }

    pub fn node(&self, number: u8) -> &PubSub {
        &self.nodes[&number].0
    }

    pub(super) fn replicas(&self) -> Vec<u8> {
        self.gateways.iter().filter(|(node, at)| node == at).map(|(node, _)| *node).collect()
    }

    pub(super) fn roster(&self, number: u8) -> Roster {
        let gateway = Some(self.gateways[&number]).filter(|gateway| *gateway != number);
        Roster {
            replicas: self.replicas().into_iter().map(|it| (id(it), address(it))).collect(),
            members: self.gateways.keys().copied().map(id).collect(),
            is_light: gateway.is_some(),
            gateway: gateway.map(|it| Peer { id: Some(id(it)), address: address(it) }),
        }
    }

    pub(super) fn tell_all(&self) {
        self.gateways.keys().for_each(|it| self.node(*it).set_roster(self.roster(*it)));
    }

    /// Sets each node's roster, and waits until all are attached.
    pub(super) async fn settle(&self) {
        self.tell_all();
        let settle = async {
            for node in self.gateways.keys().map(|it| self.node(*it)) {
                node.settled().await;
                while !reach(node, "any").await.is_whole {
                    sleep(Duration::from_millis(10)).await;
                }
            }
        };
        let links =
            || Vec::from_iter(self.nodes.values().map(|it| it.0.peer_stream_report().len()));
        assert!(
            timeout(TIMEOUT, settle).await.is_ok(),
            "unsettled: {:?} {:?}",
            self.gateways,
            links()
        );
    }

    pub async fn subscribe(&self, number: u8, kind: Kind, name: &str) -> Subscriber {
        let subscriber = self.node(number).subscriber();
        subscriber.subscribe(kind, name.as_bytes()).unwrap().in_effect().await;
        subscriber
    }
}
