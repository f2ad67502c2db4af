//! Tests of the typed API through its public items.

mod builder;
mod calls;
mod commands;
mod messages;
mod tick;

use std::net::SocketAddr;
use std::time::Duration;

use tokio::time::timeout;

use crate::api::{Db, Effect, Error, ErrorKind};
use crate::host::Place;
use crate::node::{Config, Node, Parts};
use crate::time::{Clock, Timestamp};
use crate::transport::{MemoryNetwork, Secret, Socket};

const TIMEOUT: Duration = Duration::from_secs(60);

/// Starts a node of a simulated cluster of `size` nodes.
async fn start(network: &MemoryNetwork, number: u8, size: u8, mut config: Config) -> Node {
    let address = |number: u8| SocketAddr::from(([10, 0, 0, number], 7000));
    config.cluster.secret = Some(Secret::generate([7; 32]));
    config.cluster.bootstrap_expect = size.into();
    config.node.listen = address(number);
    config.node.seeds = (1..=size).filter(|_| size > 1).map(|it| address(it).to_string()).collect();
    let socket = Socket::Simulated(network.socket(address(number)));
    let clock = Clock::simulated(Timestamp::from_millis(1_000_000));
    let (locks, rng_seed) = (Place::Nowhere, [number; 32]);
    let parts = Parts { socket, clock, rng_seed, locks, disk: None, witness: None };
    Node::assemble(config, parts).await.unwrap()
}

async fn cluster<const N: usize>(network: &MemoryNetwork, config: &Config) -> [Db; N] {
    let size = u8::try_from(N).unwrap();
    let mut dbs = Vec::new();
    for number in 1..=size {
        dbs.push(start(network, number, size, config.clone()).await.db());
    }
    for db in &dbs {
        timeout(TIMEOUT, db.node().ready()).await.unwrap();
    }
    dbs.try_into().unwrap()
}

async fn nodes<const N: usize>() -> [Db; N] {
    cluster(&MemoryNetwork::new(1), &Config::default()).await
}

fn failure<T: std::fmt::Debug>(result: Result<T, Error>) -> (ErrorKind, Effect) {
    let error = result.unwrap_err();
    (error.kind(), error.effect())
}
