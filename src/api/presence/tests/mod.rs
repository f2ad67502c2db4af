//! Tests of [`LocalPresence`] and of a presence over a single node.
//!
//! The conformance suite compares the replies of all calls.

mod pipeline;
mod seats;

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use quorate_base::time::{Clock, Timestamp};
use quorate_data::command::{Command, Reply};
use quorate_disk::locks::Place;
use quorate_net::transport::{MemoryNetwork, Secret, Socket};
use tokio::time::{Instant, timeout};

use super::budget::RetryBudget;
use super::driver::{ClusterDriver, Driver, Row};
use super::request::ParsedRequest;
use super::{Asked, ClusterPresence, Config, Error, LocalPresence, Presence, Queue, Subscription};
use crate::node::calls::bind::{Bind, BindTo};
use crate::node::{self, Node, Parts};

async fn in_time<T>(work: impl Future<Output = T>) -> T {
    timeout(Duration::from_secs(30), work).await.expect("it takes too long")
}

async fn payload(subscription: &Subscription) -> Option<Bytes> {
    in_time(subscription.next()).await.and_then(super::Delivery::payload)
}

async fn single_node() -> ClusterPresence {
    let mut config = node::Config::default();
    config.node.listen = ([127, 0, 0, 1], 0).into();
    ClusterPresence::new(Node::start(config).await.unwrap())
}

fn both(cluster: ClusterPresence) -> [Arc<dyn Presence>; 2] {
    [Arc::new(LocalPresence::default()), Arc::new(cluster)]
}

#[tokio::test(start_paused = true)]
async fn local_keys_expire_by_the_given_clock() {
    let presence = LocalPresence::new(Clock::simulated(Timestamp::from_millis(1_000_000)));
    presence.setex("k", "v".into(), 2).await.unwrap();
    assert_eq!(presence.hincrbyex("h", "f", 2, 1).await, Ok(2));
    tokio::time::advance(Duration::from_millis(1_500)).await;
    assert!(presence.exists("k").await.unwrap() && !presence.exists("h").await.unwrap());
    tokio::time::advance(Duration::from_millis(500)).await;
    assert_eq!(presence.get("k").await, Ok(None));
}

#[tokio::test(start_paused = true)]
async fn wall_clock_jump_does_not_affect_relative_expiry() {
    let offset = Arc::new(AtomicU64::new(0));
    let right = Clock::simulated(Timestamp::from_millis(1_000_000));
    let read = Arc::clone(&offset);
    let wall =
        move || right.now().saturating_add(Duration::from_millis(read.load(Ordering::Relaxed)));
    let presence = LocalPresence::new(Clock::new(wall));
    presence.setex("k", "v".into(), 2).await.unwrap();
    offset.store(8 * 3_600_000, Ordering::Relaxed);
    tokio::time::advance(Duration::from_millis(1_500)).await;
    assert!(presence.exists("k").await.unwrap());
    tokio::time::advance(Duration::from_millis(500)).await;
    assert!(!presence.exists("k").await.unwrap());
}

#[tokio::test(start_paused = true)]
async fn timed_out_or_cancelled_wait_is_removed() {
    let presence = LocalPresence::new(Clock::simulated(Timestamp::from_millis(1_000_000)));
    assert_eq!(presence.brpop(&["l"], Some(Duration::from_millis(50))).await, Ok(None));
    assert!(timeout(Duration::from_millis(50), presence.brpop(&["l"], None)).await.is_err());
    assert_eq!(presence.rpush("l", vec!["e".into()]).await, Ok(1), "nobody waits");
    assert_eq!(presence.brpop(&["m", "l"], None).await, Ok(Some(("l".into(), "e".into()))));
}

#[tokio::test(start_paused = true)]
async fn stall_does_not_consume_the_retry_budget() {
    let mut budget = RetryBudget::new(Duration::from_secs(2));
    budget.charge(tokio::time::advance(Duration::from_secs(60))).await;
    assert!(budget.spent() <= Duration::from_millis(500), "{:?}", budget.spent());
    assert!(budget.back_off().await, "a stall is no reason to give up");
    let started = Instant::now();
    assert_eq!(budget.timeout(std::future::pending::<()>()).await, None);
    assert!(started.elapsed() < Duration::from_secs(2) && !budget.back_off().await);
    budget.charge(tokio::time::sleep(Duration::from_secs(60))).await;
    assert!(budget.spent() >= Duration::from_secs(60), "time in which it ran does count");
}

fn address(number: u8) -> std::net::SocketAddr {
    ([10, 0, 0, number], 7000).into()
}

/// Starts voters with the numbers from 1 on.
async fn fleet<const N: usize>(network: &MemoryNetwork) -> [Node; N] {
    let numbers = 1..=u8::try_from(N).unwrap();
    let mut nodes = Vec::new();
    for number in numbers.clone() {
        let mut config = node::Config::default();
        config.cluster.secret = Some(Secret::generate([7; 32]));
        config.cluster.bootstrap_expect = (*numbers.end()).into();
        config.node.listen = address(number);
        config.node.seeds = numbers.clone().map(|seed| address(seed).to_string()).collect();
        let socket = Socket::Simulated(network.socket(address(number)));
        let clock = Clock::simulated(Timestamp::from_millis(1_000_000));
        let (locks, rng_seed) = (Place::Nowhere, [number; 32]);
        let parts = Parts { socket, clock, rng_seed, locks, disk: None, witness: None };
        nodes.push(Node::assemble(config, parts).await.unwrap());
    }
    for node in &nodes {
        in_time(node.ready()).await;
    }
    nodes.try_into().unwrap()
}

/// Starts two nodes, then isolates the second.
async fn without_a_majority(network: &MemoryNetwork) -> (Node, Node) {
    let [one, two] = fleet(network).await;
    network.isolate(address(2));
    (one, two)
}

#[tokio::test(start_paused = true)]
async fn queued_calls_keep_their_own_deadline_without_a_majority() {
    let network = MemoryNetwork::new(1);
    let (node, _other) = without_a_majority(&network).await;
    let presence: Arc<dyn Presence> = Arc::new(ClusterPresence::new(node.clone()));
    let (queue, work) = Queue::new(100, async move { Ok(presence) });
    tokio::spawn(work);
    let driver = ClusterDriver::new(node.clone());
    let row = Row::parse(r#"{"roomId":"r","processId":"p"}"#).unwrap();
    let mut calls = tokio::task::JoinSet::new();
    for round in 0..30 {
        let words = |text: &str| text.split(' ').map(|w| w.to_owned().into()).collect();
        let set = queue.submit(Asked::one(words("SET k v")));
        let get = words("GET k");
        let get = queue.submit(Asked::one(get));
        let driver = driver.clone();
        let row = row.clone();
        let called = Instant::now();
        calls.spawn(async move { ("set", set.await.is_err(), called.elapsed()) });
        calls.spawn(async move { ("get", get.await.is_err(), called.elapsed()) });
        calls.spawn(async move {
            let is_error = match round % 3 {
                0 => driver.persist(&row).await.is_err(),
                1 => driver.remove("r").await.is_err(),
                _ => driver.has("r").await.is_err(),
            };
            ("room", is_error, called.elapsed())
        });
        tokio::time::sleep(Duration::from_millis(700)).await;
    }
    while let Some(ended) = calls.join_next().await {
        let (name, is_error, took) = ended.unwrap();
        assert!(is_error, "{name}");
        let min = Duration::from_secs(8);
        let max = Duration::from_secs(11);
        assert!((min..max).contains(&took), "{name} took {took:?}");
    }
}

#[test]
fn only_idempotent_commands_may_be_retried() {
    let words = |text: &str| text.split(' ').map(|word| word.to_owned().into()).collect::<Vec<_>>();
    let parsed = |call: &Asked| ParsedRequest::new(call, 0, 64, |_| false).unwrap();
    for (text, may_repeat) in [
        ("GET k", true),
        ("SET k v", true),
        ("set k v", true),
        ("SET k v NX", false),
        ("SET k v GET", false),
        ("HSET k f v", true),
        ("HSETNX k f v", false),
        ("HDEL k f", true),
        ("DEL k", true),
        ("INCR k", false),
        ("HINCRBY k f 1", false),
        ("RPUSH k v", false),
        ("RPOP k", false),
        ("SPOP k", false),
    ] {
        assert_eq!(parsed(&Asked::one(words(text))).is_idempotent, may_repeat, "{text}");
        let both = Asked::transaction(vec![words("EXPIRE k 1"), words(text)]);
        assert_eq!(parsed(&both).is_idempotent, may_repeat, "EXPIRE and {text}");
    }
    let refused =
        parsed(&Asked::transaction(vec![words("GET"), words("GET k"), words("EXPIRE k x")]));
    let Reply::Array(replies) = refused.complete(Reply::Array(vec![Reply::Nil])) else {
        panic!("a transaction has an array");
    };
    let is_error = |reply: &Reply| matches!(reply, Reply::Error(_));
    assert_eq!(replies.iter().map(is_error).collect::<Vec<_>>(), [true, false, true]);
    let long = Asked::one(vec!["SET".into(), "k".repeat(65).into(), "v".into()]);
    assert!(
        ParsedRequest::new(&long, 0, 64, |_| false).unwrap_err().to_string().contains("65 bytes")
    );
}

#[tokio::test]
async fn subscriptions_receive_until_unsubscribe_or_shutdown() {
    for presence in both(single_node().await) {
        let first = in_time(presence.subscribe("t")).await.unwrap();
        let second = in_time(presence.subscribe("t")).await.unwrap();
        let multi_topic = presence.listen();
        for topic in ["t", "u"] {
            in_time(multi_topic.add(topic)).await.unwrap();
        }
        assert_eq!(in_time(presence.channels("*")).await.unwrap(), ["t", "u"]);
        presence.publish("t", "1".into()).await.unwrap();
        presence.publish("u", "2".into()).await.unwrap();
        presence.publish("t", "3".into()).await.unwrap();
        drop(second);
        in_time(presence.unsubscribe("t")).await.unwrap();
        presence.publish("t", "4".into()).await.unwrap();
        presence.publish("u", "5".into()).await.unwrap();
        assert_eq!(
            [payload(&first).await, payload(&first).await],
            [Some("1".into()), Some("3".into())]
        );
        assert_eq!(in_time(first.next()).await, None);
        for expected in ["1", "2", "3", "5"] {
            assert_eq!(payload(&multi_topic).await, Some(expected.into()));
        }
        assert_eq!(multi_topic.topics(), ["u"]);
        in_time(presence.shutdown()).await;
        assert_eq!(in_time(multi_topic.next()).await, None);
        assert_eq!(presence.get("k").await, Err(Error::ShutDown));
        assert_eq!(multi_topic.add("v").await, Err(Error::ShutDown));
    }
}

#[tokio::test]
async fn queue_keeps_the_order_of_unawaited_calls() {
    let (open, opened) = tokio::sync::oneshot::channel::<()>();
    let presence: Arc<dyn Presence> = Arc::new(single_node().await);
    let (queue, work) = Queue::new(5_000, async move {
        opened.await.map_err(|_| Error::ShutDown)?;
        Ok(presence)
    });
    tokio::spawn(work);
    let submit = |text: &str| {
        queue.submit(Asked::one(text.split(' ').map(|word| word.to_owned().into()).collect()))
    };
    let listen = queue.presence();
    let mut replies = Vec::new();
    for number in 0..1000 {
        replies.push((submit(&format!("SET k {number}")), Reply::Ok));
        replies.push((submit("GET k"), Reply::Bulk(number.to_string().into())));
    }
    open.send(()).unwrap();
    let news = in_time(in_time(listen).await.unwrap().subscribe("news")).await.unwrap();
    let set = submit("SET done 1");
    let published = queue.publish("news".into(), "done".into());
    for (reply, expected) in replies {
        assert_eq!(in_time(reply).await, Ok(expected));
    }
    assert_eq!(payload(&news).await, Some("done".into()));
    assert_eq!(in_time(set).await, Ok(Reply::Ok));
    in_time(published).await.unwrap();
    assert_eq!(
        in_time(queue.wait(vec!["BRPOP".into(), "l".into(), "0.01".into()])).await,
        Ok(Reply::NilArray)
    );
    let mut refused =
        (0..6_000).filter_map(|_| futures_util::FutureExt::now_or_never(submit("GET k")));
    assert!(
        refused.next_back().is_some_and(|reply| reply == Err(Error::QueueFull { waiting: 5_000 }))
    );
}

#[tokio::test]
async fn writes_are_bound_only_by_handle_or_pattern() {
    let presence = single_node().await;
    let bind = vec![Bind { key: "room*".into(), to: BindTo::Node }];
    let config = Config { bind, ..Config::default() };
    let by_pattern = ClusterPresence::with(presence.node().clone(), &config).unwrap();
    let set =
        |key: &str| Command::parse(&["SET".into(), key.to_owned().into(), "v".into()]).unwrap();
    assert!(by_pattern.binds(&set("roomcount")) && !by_pattern.binds(&set("other")));
    assert!(by_pattern.bound().binds(&set("other")) && !presence.binds(&set("roomcount")));
    let bind = vec![Bind { key: "[".into(), to: BindTo::Node }];
    let wrong =
        ClusterPresence::with(presence.node().clone(), &Config { bind, ..Config::default() });
    assert!(matches!(wrong, Err(Error::Setting { .. })));
}
