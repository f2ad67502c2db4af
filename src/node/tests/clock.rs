//! Nodes whose wall clocks jump or were always wrong.
//!
//! A deadline must pass when its time has elapsed, whichever node leads and whatever its wall clock
//! says.

use std::sync::Arc;
use std::sync::atomic::{AtomicI64, AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use tokio::time::{Instant, sleep, sleep_until, timeout};

use super::{PATIENCE, ask, config, node, run, three};
use crate::command::{Command, Operation, Reply, Request, Watched};
use crate::node::*;
use crate::time::{Clock, Timestamp};
use crate::transport::{Link, MemoryNetwork, Socket};

const DAY: i64 = 86_400_000;

/// Starts a node whose wall clock is off by what it is told later.
async fn start(network: &MemoryNetwork, number: u8, skew: &Arc<AtomicI64>) -> Node {
    let (right, skew) = (Clock::simulated(Timestamp::from_millis(1_000_000_000)), Arc::clone(skew));
    let clock = Clock::new(move || {
        let off = skew.load(Ordering::Relaxed);
        Timestamp::from_millis(right.now().as_millis().saturating_add_signed(off))
    });
    start_by(network, number, config(number, &[1, 2, 3], 3), clock).await
}

async fn start_by(network: &MemoryNetwork, number: u8, config: Config, clock: Clock) -> Node {
    let socket = Socket::Simulated(network.socket(config.node.listen));
    let (locks, rng_seed) = (crate::host::Place::Nowhere, [number; 32]);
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
async fn a_deadline_passes_when_its_time_has_gone_by_whatever_the_clocks_say() {
    for first in [DAY, -DAY] {
        let network = MemoryNetwork::new(1);
        let skews: [Arc<AtomicI64>; 3] = Default::default();
        let mut nodes = Vec::new();
        for (number, skew) in (1..).zip(&skews) {
            nodes.push(start(&network, number, skew).await);
        }
        for node in &nodes {
            timeout(PATIENCE, node.ready()).await.expect("a node is ready in time");
        }
        let set = parse(&["SET", "k", "v", "PX", "60000"]);
        assert_eq!(run(&nodes[0], set).await, Ok(Reply::Ok));
        let begin = Instant::now();
        // The leader's clock jumps, the others' go the other way; then it is cut off and one of them leads.
        let leader = nodes[0].consensus().leader().unwrap();
        for (node, skew) in nodes.iter().zip(&skews) {
            skew.store(if node.id() == leader { first } else { -first }, Ordering::Relaxed);
        }
        sleep(Duration::from_secs(20)).await;
        assert!(exists(&nodes[0]).await, "a jump of {first} ms expired it");
        let place = nodes.iter().position(|node| node.id() == leader).unwrap();
        network.isolate(nodes[place].address());
        let survivor = nodes.remove((place + 1) % 3);
        sleep(Duration::from_secs(20)).await;
        assert!(
            exists(&survivor).await,
            "another leader with its clock at {} ms expired it",
            -first
        );
        assert!(begin.elapsed() < Duration::from_secs(50));
        sleep(Duration::from_secs(65) - begin.elapsed()).await;
        assert!(!exists(&survivor).await, "it outlives its time");
    }
}

#[tokio::test(start_paused = true)]
async fn what_expires_after_some_time_is_gone_when_its_machine_has_slept_for_longer() {
    let network = MemoryNetwork::new(1);
    let slept = Arc::new(AtomicU64::new(0));
    let asleep = {
        let slept = Arc::clone(&slept);
        move || Duration::from_millis(slept.load(Ordering::Relaxed))
    };
    let (begun, also_asleep) = (Instant::now(), asleep.clone());
    let wall = Clock::simulated(Timestamp::from_millis(1_000_000_000));
    let clock = Clock::new(move || wall.now().saturating_add(asleep()))
        .with_steady(move || begun.elapsed() + also_asleep());
    let node = start_by(&network, 1, config(1, &[], 1), clock).await;
    timeout(PATIENCE, node.ready()).await.unwrap();
    ask(&node, "SET k v EX 3600").await;
    ask(&node, "SET long v EX 36000").await;
    let until = node.unix_time().await.as_millis() + 36_000_000;
    ask(&node, &format!("SET until v PXAT {until}")).await;
    slept.store(8 * 3_600_000, Ordering::Relaxed);
    assert_eq!(ask(&node, "EXISTS k").await, Reply::Integer(0));
    for key in ["long", "until"] {
        assert_eq!(ask(&node, &format!("TTL {key}")).await, Reply::Integer(7_200), "{key}");
    }
}

/// Lets three nodes start whose clocks are right, with long ways between them; gives the leader first.
async fn three_apart(network: &MemoryNetwork, delay: Duration) -> [Node; 3] {
    let mut nodes = three(network).await;
    let leader = nodes[0].consensus().leader().unwrap();
    nodes.sort_by_key(|node| node.id() != leader);
    let places: Vec<_> = nodes.iter().map(Node::address).collect();
    for (from, to) in places.iter().flat_map(|from| places.iter().map(move |to| (*from, *to))) {
        network.set_link(from, to, Link { delay, ..Link::default() });
    }
    nodes
}

#[tokio::test(start_paused = true)]
async fn a_key_that_an_entry_under_way_keeps_is_never_seen_gone() {
    let network = MemoryNetwork::new(1);
    let [leader, follower, _third] = three_apart(&network, Duration::from_millis(10)).await;
    ask(&leader, "SET before v").await;
    let begun = Instant::now();
    ask(&leader, "SET k v PX 1000").await;
    sleep_until(begun + Duration::from_millis(985)).await;
    let persist = tokio::spawn({
        let leader = leader.clone();
        async move { ask(&leader, "PERSIST k").await }
    });
    // Some of these questions come to the leader behind the deadline and before the entry is committed.
    let mut reads = Vec::new();
    for millis in 985..1_020 {
        sleep_until(begun + Duration::from_millis(millis)).await;
        let follower = follower.clone();
        reads.push(tokio::spawn(async move { ask(&follower, "EXISTS k").await }));
    }
    for read in reads {
        assert_eq!(read.await.unwrap(), Reply::Integer(1));
    }
    assert_eq!(persist.await.unwrap(), Reply::Integer(1));
}

#[tokio::test(start_paused = true)]
async fn every_read_hides_what_is_due_on_every_node() {
    let network = MemoryNetwork::new(1);
    let nodes = three_apart(&network, Duration::from_millis(1)).await;
    for (node, consistency) in nodes
        .iter()
        .flat_map(|node| [Consistency::Linearizable, Consistency::Local].map(|it| (node, it)))
    {
        let begun = Instant::now();
        ask(node, "SET k v PX 100").await;
        let stamped = begun.elapsed();
        sleep_until(begun + stamped + Duration::from_millis(100)).await;
        let get = Request::One(Operation::new(0, parse(&["GET", "k"])));
        let replies = node.read(&[get], consistency).await.unwrap();
        assert_eq!(replies, [Reply::Nil], "{consistency:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_key_that_was_gone_before_the_watch_aborts_nothing() {
    let network = MemoryNetwork::new(1);
    let node = node(&network, 1, &[], 1).await;
    timeout(PATIENCE, node.ready()).await.unwrap();
    for count in [1, 2_500] {
        for key in 0..count {
            ask(&node, &format!("SET k{key} v PX 5000")).await;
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
