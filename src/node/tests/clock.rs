//! Tests of key expiry on nodes whose wall clocks jump or were always wrong.
//!
//! A deadline must pass when its time has elapsed, whichever node leads and whatever its wall clock
//! says.

use std::sync::Arc;
use std::sync::atomic::{AtomicI64, AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use quorate_base::time::{Clock, Timestamp};
use quorate_data::command::{Command, Operation, Reply, Request, Watched};
use quorate_net::transport::{Link, MemoryNetwork, Socket};
use tokio::time::{Instant, sleep, sleep_until, timeout};

use super::{TEST_TIMEOUT, config, exec, node, run, three_nodes};
use crate::node::*;

const DAY: i64 = 86_400_000;

/// Starts a node whose wall clock is offset by `skew`, which can change later.
async fn start(network: &MemoryNetwork, number: u8, skew: &Arc<AtomicI64>) -> Node {
    let true_clock = Clock::simulated(Timestamp::from_millis(1_000_000_000));
    let skew = Arc::clone(skew);
    let clock = Clock::new(move || {
        let offset = skew.load(Ordering::Relaxed);
        Timestamp::from_millis(true_clock.now().as_millis().saturating_add_signed(offset))
    });
    start_with_clock(network, number, config(number, &[1, 2, 3], 3), clock).await
}

async fn start_with_clock(
    network: &MemoryNetwork,
    number: u8,
    config: Config,
    clock: Clock,
) -> Node {
    let socket = Socket::Simulated(network.socket(config.node.listen));
    let (locks, rng_seed) = (quorate_disk::locks::Place::Nowhere, [number; 32]);
    let parts = Parts { socket, clock, rng_seed, locks, disk: None, witness: None };
    Node::assemble(config, parts).await.unwrap()
}

fn parse(words: &[&str]) -> Command {
    let words: Vec<Bytes> =
        words.iter().map(|word| Bytes::copy_from_slice(word.as_bytes())).collect();
    Command::parse(&words).unwrap()
}

async fn exists(node: &Node) -> bool {
    run(node, parse(&["EXISTS", "k"])).await == Ok(Reply::Integer(1))
}

#[tokio::test(start_paused = true)]
#[ignore = "slow; `.ci/long slow-tests` runs it"]
async fn a_ttl_follows_elapsed_time_despite_clock_jumps() {
    for jump in [DAY, -DAY] {
        let network = MemoryNetwork::new(1);
        let skews: [Arc<AtomicI64>; 3] = Default::default();
        let mut nodes = Vec::new();
        for (number, skew) in (1..).zip(&skews) {
            nodes.push(start(&network, number, skew).await);
        }
        for node in &nodes {
            timeout(TEST_TIMEOUT, node.ready()).await.expect("a node is ready in time");
        }
        let set = parse(&["SET", "k", "v", "PX", "60000"]);
        assert_eq!(run(&nodes[0], set).await, Ok(Reply::Ok));
        let started = Instant::now();
        // The leader's and the followers' clocks jump in opposite directions. Then the leader is
        // replaced.
        let leader = nodes[0].consensus().leader().unwrap();
        for (node, skew) in nodes.iter().zip(&skews) {
            skew.store(if node.id() == leader { jump } else { -jump }, Ordering::Relaxed);
        }
        sleep(Duration::from_secs(20)).await;
        assert!(exists(&nodes[0]).await, "a jump of {jump} ms expired it");
        let leader_index = nodes.iter().position(|node| node.id() == leader).unwrap();
        network.isolate(nodes[leader_index].address());
        let survivor = nodes.remove((leader_index + 1) % 3);
        sleep(Duration::from_secs(20)).await;
        assert!(
            exists(&survivor).await,
            "another leader with its clock at {} ms expired it",
            -jump
        );
        assert!(started.elapsed() < Duration::from_secs(50));
        sleep(Duration::from_secs(65) - started.elapsed()).await;
        assert!(!exists(&survivor).await, "it outlives its time");
    }
}

#[tokio::test(start_paused = true)]
async fn a_ttl_elapses_while_the_machine_is_suspended() {
    let network = MemoryNetwork::new(1);
    let slept = Arc::new(AtomicU64::new(0));
    let sleep_time = {
        let slept = Arc::clone(&slept);
        move || Duration::from_millis(slept.load(Ordering::Relaxed))
    };
    let started = Instant::now();
    let steady_sleep_time = sleep_time.clone();
    let wall = Clock::simulated(Timestamp::from_millis(1_000_000_000));
    let clock = Clock::new(move || wall.now().saturating_add(sleep_time()))
        .with_steady(move || started.elapsed() + steady_sleep_time());
    let node = start_with_clock(&network, 1, config(1, &[], 1), clock).await;
    timeout(TEST_TIMEOUT, node.ready()).await.unwrap();
    exec(&node, "SET k v EX 3600").await;
    exec(&node, "SET long v EX 36000").await;
    let expires_at = node.unix_time().await.as_millis() + 36_000_000;
    exec(&node, &format!("SET until v PXAT {expires_at}")).await;
    slept.store(8 * 3_600_000, Ordering::Relaxed);
    assert_eq!(exec(&node, "EXISTS k").await, Reply::Integer(0));
    for key in ["long", "until"] {
        assert_eq!(exec(&node, &format!("TTL {key}")).await, Reply::Integer(7_200), "{key}");
    }
}

/// Starts three nodes with correct clocks and `delay` on every link. Returns the leader first.
async fn three_with_delay(network: &MemoryNetwork, delay: Duration) -> [Node; 3] {
    let mut nodes = three_nodes(network).await;
    let leader = nodes[0].consensus().leader().unwrap();
    nodes.sort_by_key(|node| node.id() != leader);
    let addresses: Vec<_> = nodes.iter().map(Node::address).collect();
    for (from, to) in addresses.iter().flat_map(|from| addresses.iter().map(move |to| (*from, *to)))
    {
        network.set_link(from, to, Link { delay, ..Link::default() });
    }
    nodes
}

#[tokio::test(start_paused = true)]
async fn a_key_with_a_persist_in_flight_is_never_read_as_expired() {
    let network = MemoryNetwork::new(1);
    let [leader, follower, _third] = three_with_delay(&network, Duration::from_millis(10)).await;
    exec(&leader, "SET before v").await;
    let started = Instant::now();
    exec(&leader, "SET k v PX 1000").await;
    sleep_until(started + Duration::from_millis(985)).await;
    let persist = tokio::spawn({
        let leader = leader.clone();
        async move { exec(&leader, "PERSIST k").await }
    });
    // Some of these reads reach the leader after the deadline but before `PERSIST` commits.
    let mut reads = Vec::new();
    for millis in 985..1_020 {
        sleep_until(started + Duration::from_millis(millis)).await;
        let follower = follower.clone();
        reads.push(tokio::spawn(async move { exec(&follower, "EXISTS k").await }));
    }
    for read in reads {
        assert_eq!(read.await.unwrap(), Reply::Integer(1));
    }
    assert_eq!(persist.await.unwrap(), Reply::Integer(1));
}

#[tokio::test(start_paused = true)]
async fn reads_hide_expired_keys_on_every_node() {
    let network = MemoryNetwork::new(1);
    let nodes = three_with_delay(&network, Duration::from_millis(1)).await;
    for (node, consistency) in nodes
        .iter()
        .flat_map(|node| [Consistency::Linearizable, Consistency::Local].map(|it| (node, it)))
    {
        let started = Instant::now();
        exec(node, "SET k v PX 100").await;
        let write_latency = started.elapsed();
        sleep_until(started + write_latency + Duration::from_millis(100)).await;
        let get = Request::One(Operation::new(0, parse(&["GET", "k"])));
        let replies = node.read(&[get], consistency).await.unwrap();
        assert_eq!(replies, [Reply::Nil], "{consistency:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_key_that_expired_before_watch_does_not_abort_the_transaction() {
    let network = MemoryNetwork::new(1);
    let node = node(&network, 1, &[], 1).await;
    timeout(TEST_TIMEOUT, node.ready()).await.unwrap();
    for count in [1, 2_500] {
        for key in 0..count {
            exec(&node, &format!("SET k{key} v PX 5000")).await;
        }
        sleep(Duration::from_secs(5)).await;
        let keys = [Bytes::from(format!("k{}", count - 1))];
        let revision = node.watch(0, &keys).await.unwrap();
        let [key] = keys;
        let watched = vec![Watched { database: 0, key, revision }];
        sleep(Duration::from_secs(1)).await;
        let operations = vec![Operation::new(0, parse(&["SET", "done", "1"]))];
        let replies = node.execute(vec![Request::Transaction { watched, operations }]).await;
        assert_eq!(replies, [Ok(Reply::Array(vec![Reply::Ok]))]);
    }
}
