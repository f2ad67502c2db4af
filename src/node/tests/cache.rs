//! Tests of the cluster as a cache: the eviction of unused keys, and invalidations for clients that
//! cache values.

use bytes::Bytes;
use bytesize::ByteSize;
use quorate_cluster::{Invalidations, Tracker};
use quorate_data::command::entry::Binding;
use quorate_data::command::{Operation, Reply, Request};
use quorate_net::transport::MemoryNetwork;
use tokio::time::{Instant, sleep, timeout};

use super::bound::three_leader_last;
use super::{TEST_TIMEOUT, address, command, config, exec, start};
use crate::node::Node;
use crate::node::config::EvictionPolicy;

async fn until(what: &str, mut condition: impl AsyncFnMut() -> bool) {
    let deadline = Instant::now() + TEST_TIMEOUT;
    while !condition().await {
        assert!(Instant::now() < deadline, "{what}");
        sleep(TEST_TIMEOUT / 1000).await;
    }
}

fn request(line: &str) -> Request {
    Request::One(Operation::new(0, command(line)))
}

/// Writes keys of 1 KB in one pipeline.
async fn fill(node: &Node, prefix: &str, count: usize) {
    let value = "v".repeat(1000);
    let requests = (0..count).map(|number| request(&format!("SET {prefix}{number} {value}")));
    assert!(node.execute(requests.collect()).await.iter().all(|it| *it == Ok(Reply::Ok)));
}

async fn next_invalidation(tracker: &Tracker) -> Invalidations {
    timeout(TEST_TIMEOUT, tracker.inbox.filled()).await.expect("an invalidation in time");
    tracker.inbox.take().unwrap()
}

async fn cache_key(node: &Node, tracker: &Tracker) {
    tracker.track(&["k".into()]);
    assert!(matches!(exec(node, "GET k").await, Reply::Bulk(_)));
}

async fn expect_key(tracker: &Tracker) {
    assert_eq!(Vec::from_iter(next_invalidation(tracker).await.keys), [Bytes::from("k")]);
}

#[tokio::test(start_paused = true)]
#[ignore = "slow; `.ci/long slow-tests` runs it"]
async fn keys_read_on_a_follower_survive_eviction_across_a_leader_change() {
    for policy in ["allkeys-lru", "allkeys-lfu"] {
        let network = MemoryNetwork::new(1);
        let ([reader, writer, leader], numbers) = three_leader_last(&network).await;
        exec(&writer, &format!("QUORATE.SET state_max 256KiB eviction_policy {policy}")).await;
        let _claim = leader.claim(b"room").await.unwrap().unwrap();
        fill(&writer, "hot", 10).await;
        let hot = "EXISTS hot0 hot1 hot2 hot3 hot4 hot5 hot6 hot7 hot8 hot9";
        for round in 0..12 {
            assert_eq!(exec(&reader, hot).await, Reply::Integer(10), "{policy}, round {round}");
            sleep(TEST_TIMEOUT / 50).await;
            if round == 8 {
                assert!(reader.owner(b"room").await.unwrap().is_some());
                network.isolate(address(numbers[2]));
                until("a leader", async || writer.command(command("DEL x")).await.is_ok()).await;
            }
            fill(&writer, &format!("cold{round}:"), 80).await;
            assert!(writer.usage().used <= 256 * 1024);
        }
        assert!(writer.status().evicted_keys > 700);
        assert!(writer.usage().used > 240 * 1024, "no more is evicted than is needed");

        exec(&writer, "QUORATE.SET state_max 64KiB").await;
        until("the lower limit", async || reader.usage().used <= 64 * 1024).await;
        assert!(reader.usage().used > 60 * 1024);
    }
}

#[tokio::test(start_paused = true)]
async fn the_configuration_sets_the_policy() {
    let mut config = config(1, &[], 1);
    config.cluster.state_max = ByteSize::kib(64);
    config.cluster.eviction_policy = EvictionPolicy::AllkeysRandom;
    let node = start(&MemoryNetwork::new(1), 1, config).await;
    until("a limit", async || node.usage().limit.is_some()).await;
    fill(&node, "k", 200).await;
    assert!(node.usage().used <= 64 * 1024 && node.status().state_is_evictable);
}

#[tokio::test(start_paused = true)]
async fn every_kind_of_change_invalidates_a_cached_key() {
    let network = MemoryNetwork::new(1);
    let ([reader, writer, leader], numbers) = three_leader_last(&network).await;
    let tracker = reader.caching().track();
    exec(&writer, "SET k 1").await;
    cache_key(&reader, &tracker).await;
    tracker.inbox.take();
    for (setup, trigger) in [("SET k 1", "APPEND k 2"), ("SET k 1 PX 3000", "DEL other")] {
        exec(&reader, setup).await;
        tracker.inbox.take();
        cache_key(&reader, &tracker).await;
        exec(&writer, trigger).await;
        expect_key(&tracker).await;
    }
    exec(&reader, "SET k 1").await;
    cache_key(&reader, &tracker).await;
    exec(&writer, "QUORATE.SET state_max 64KiB eviction_policy allkeys-lru").await;
    for round in 0..4 {
        sleep(TEST_TIMEOUT / 50).await;
        fill(&writer, &format!("cold{round}:"), 40).await;
    }
    expect_key(&tracker).await;
    exec(&writer, "FLUSHALL").await;
    assert!(next_invalidation(&tracker).await.is_all);

    // The leader's session expires, which removes its bound key.
    let bound = Operation { database: 0, binding: Binding::Node, command: command("SET k 1") };
    assert_eq!(leader.execute(vec![Request::One(bound)]).await, [Ok(Reply::Ok)]);
    assert_eq!(exec(&reader, "EXISTS k").await, Reply::Integer(1));
    cache_key(&reader, &tracker).await;
    network.isolate(address(numbers[2]));
    let invalid = next_invalidation(&tracker).await;
    assert!(invalid.is_all || invalid.keys.contains(&b"k"[..]));
}

#[tokio::test(start_paused = true)]
async fn an_isolated_node_invalidates_all_cached_keys() {
    // A follower, and a leader that does not know of its successor.
    for rank in [0, 2] {
        let network = MemoryNetwork::new(1);
        let (nodes, numbers) = three_leader_last(&network).await;
        let tracker = nodes[rank].caching().track();
        exec(&nodes[rank], "SET k 1").await;
        cache_key(&nodes[rank], &tracker).await;
        sleep(TEST_TIMEOUT / 10).await;
        assert_eq!(tracker.inbox.take(), None, "a healthy node invalidates nothing");
        network.isolate(address(numbers[rank]));
        // The paused clock makes this time exact.
        let limit = std::time::Duration::from_millis(1510);
        timeout(limit, tracker.inbox.cut_off()).await.expect("the time that the manual states");
        assert!(next_invalidation(&tracker).await.is_all);
    }
}

#[tokio::test(start_paused = true)]
async fn installing_a_snapshot_invalidates_all_cached_keys() {
    let network = MemoryNetwork::new(1);
    let mut nodes = Vec::new();
    for number in 1..=3 {
        let mut config = config(number, &[1, 2, 3], 3);
        config.consensus.snapshot_log_bytes = ByteSize::kib(64);
        nodes.push(start(&network, number, config).await);
    }
    until("a leader", async || nodes[0].command(command("SET k 1")).await.is_ok()).await;
    // Bypass the staleness task, so that only the snapshot can cause an invalidation.
    let (tracker, _) = nodes[0].consensus().trackers().open();
    cache_key(&nodes[0], &tracker).await;
    network.isolate(address(1));
    until("a leader", async || nodes[1].command(command("SET k 2")).await.is_ok()).await;
    for _ in 0..10 {
        fill(&nodes[1], "filler", 50).await;
        sleep(TEST_TIMEOUT / 200).await;
    }
    assert_eq!(tracker.inbox.take(), None);
    network.heal();
    assert!(next_invalidation(&tracker).await.is_all);
}

#[tokio::test(start_paused = true)]
async fn tracking_continues_after_a_recovery() {
    let network = MemoryNetwork::new(1);
    let ([survivor, ..], numbers) = &three_leader_last(&network).await;
    let (tracker, _) = survivor.consensus().trackers().open();
    exec(survivor, "SET k 1").await;
    cache_key(survivor, &tracker).await;
    network.isolate(address(numbers[0]));
    until("a recovery", async || survivor.recover().await.is_ok()).await;
    until("a write", async || survivor.command(command("SET k 2")).await.is_ok()).await;
    let invalid = next_invalidation(&tracker).await;
    assert!(invalid.is_all || invalid.keys.contains(&b"k"[..]));
}
