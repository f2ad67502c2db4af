//! Tests of nodes that keep their data on a simulated disk: power cuts, restarts, other addresses,
//! damage and full disks.
//!
//! Every acknowledged write must survive every restart.

use std::cell::Cell;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use quorate_base::time::{Clock, Timestamp};
use quorate_data::command::Reply;
use quorate_disk::log::{Disk, SimDisk, Survival};
use quorate_net::pubsub::Kind;
use quorate_net::transport::{MemoryNetwork, Socket};
use tokio::time::{Instant, timeout};

use super::{TEST_TIMEOUT, address, config, exec, hget, hset, run};
use crate::node::*;

/// Returns another seed for each start of a test. With the seed of its previous process, a node
/// would draw the same nonce, and so continue that process's session.
fn next_rng_seed() -> [u8; 32] {
    thread_local!(static STARTS: Cell<u8> = const { Cell::new(0) });
    STARTS.set(STARTS.get().wrapping_add(1));
    [STARTS.get(); 32]
}

/// One run of a cluster. Node `n` of round `r` uses address `10 * r + n`.
struct Round(u8);

impl Round {
    async fn start(
        &self,
        network: &MemoryNetwork,
        number: u8,
        count: u8,
        disk: &SimDisk,
    ) -> Result<Node, StartError> {
        let seeds: Vec<u8> = (1..=count).map(|number| self.0 * 10 + number).collect();
        let host = self.0 * 10 + number;
        let seeds = if count == 1 { &[][..] } else { &seeds };
        let mut config = config(host, seeds, u16::from(count));
        // Small, so that a short load makes snapshots.
        config.consensus.snapshot_log_bytes = bytesize::ByteSize::kib(16);
        let socket = Socket::Simulated(network.socket(address(host)));
        let clock = Clock::simulated(Timestamp::from_millis(1_000_000 * u64::from(self.0 + 1)));
        let disk: Arc<dyn Disk> = Arc::new(disk.clone());
        let locks = quorate_disk::locks::Place::Nowhere;
        let rng_seed = next_rng_seed();
        let parts = Parts { socket, clock, rng_seed, locks, disk: Some(disk), witness: None };
        Node::assemble(config, parts).await
    }

    async fn start_all(&self, network: &MemoryNetwork, disks: &[SimDisk]) -> Vec<Node> {
        let count = u8::try_from(disks.len()).unwrap();
        let mut nodes = Vec::new();
        for (disk, number) in disks.iter().zip(1..) {
            nodes.push(self.start(network, number, count, disk).await.unwrap());
        }
        for node in &nodes {
            timeout(TEST_TIMEOUT, node.ready()).await.expect("ready in time");
        }
        nodes
    }

    /// Cuts the power of all nodes, and returns their disks for the next round.
    fn cut_power(
        &self,
        network: &MemoryNetwork,
        disks: &[SimDisk],
        survival: Survival,
    ) -> Vec<SimDisk> {
        for number in (1..).take(disks.len()) {
            network.remove(address(self.0 * 10 + number));
        }
        disks.iter().map(|disk| disk.power_cut(survival)).collect()
    }
}

fn value() -> Reply {
    Reply::Bulk(Bytes::from_static(b"v"))
}

#[tokio::test(start_paused = true)]
async fn acknowledged_writes_survive_a_power_cut_on_all_nodes() {
    let network = MemoryNetwork::new(1);
    let mut disks = vec![SimDisk::new(), SimDisk::new(), SimDisk::new()];
    let mut written: Vec<String> = Vec::new();
    let mut ids = None;
    for (round, survival) in [
        Survival::Nothing,
        Survival::Sectors(7),
        Survival::Everything,
        Survival::Prefix(600),
        Survival::Sectors(8),
    ]
    .into_iter()
    .enumerate()
    {
        let cluster = Round(u8::try_from(round).unwrap());
        let nodes = cluster.start_all(&network, &disks).await;
        let current_ids: Vec<_> = nodes.iter().map(Node::id).collect();
        assert_eq!(
            *ids.get_or_insert_with(|| current_ids.clone()),
            current_ids,
            "a node keeps its id"
        );
        for field in &written {
            assert_eq!(run(&nodes[0], hget(field)).await, Ok(value()), "{field} in round {round}");
        }
        for number in 0..60 {
            let field = format!("{round}/{number}/{}", "x".repeat(300));
            assert_eq!(run(&nodes[number % 3], hset(&field)).await, Ok(Reply::Integer(1)));
            written.push(field);
        }
        // Leave some unacknowledged writes in flight during the power cut.
        for (number, node) in nodes.iter().enumerate() {
            let node = node.clone();
            let field = format!("unknown {number}");
            tokio::spawn(async move { run(&node, hset(&field)).await });
        }
        tokio::task::yield_now().await;
        disks = cluster.cut_power(&network, &disks, survival);
    }
    let has_snapshot =
        |disk: &SimDisk| disk.list().unwrap().iter().any(|name| name.starts_with("snapshot-"));
    assert!(disks.iter().any(has_snapshot), "the log was cut");
}

#[tokio::test(start_paused = true)]
async fn a_ttl_elapses_while_all_nodes_are_down() {
    let network = MemoryNetwork::new(1);
    let disks = vec![SimDisk::new(), SimDisk::new(), SimDisk::new()];
    let started = Instant::now();
    let nodes = Round(0).start_all(&network, &disks).await;
    for (key, seconds) in [("gone", 500), ("left", 1_020)] {
        assert_eq!(exec(&nodes[0], &format!("SET {key} v EX {seconds}")).await, Reply::Ok);
    }
    // Elections take a random time, in both rounds.
    let first_round_time = started.elapsed();
    let started = Instant::now();
    let disks = Round(0).cut_power(&network, &disks, Survival::Everything);
    // By the wall clock, the next round begins a thousand seconds after this one.
    let nodes = Round(1).start_all(&network, &disks).await;
    exec(&nodes[1], "SET stamped v").await;
    assert_eq!(exec(&nodes[0], "EXISTS gone").await, Reply::Integer(0));
    let ttl = exec(&nodes[2], "TTL left").await;
    let expected = Duration::from_secs(20) + first_round_time - started.elapsed();
    let is_near = |seconds: i64| seconds.unsigned_abs().abs_diff(expected.as_secs()) <= 1;
    assert!(matches!(ttl, Reply::Integer(seconds) if is_near(seconds)), "{ttl:?}, {expected:?}");
    tokio::time::sleep(expected + Duration::from_secs(2)).await;
    assert_eq!(exec(&nodes[0], "EXISTS left").await, Reply::Integer(0));
}

#[tokio::test(start_paused = true)]
async fn one_of_three_comes_back_under_another_address() {
    let network = MemoryNetwork::new(1);
    let disks = vec![SimDisk::new(), SimDisk::new(), SimDisk::new()];
    let nodes = Round(0).start_all(&network, &disks).await;
    assert_eq!(run(&nodes[0], hset("before")).await, Ok(Reply::Integer(1)));
    network.remove(address(3));
    let disk = disks[2].power_cut(Survival::Nothing);
    assert_eq!(run(&nodes[0], hset("meanwhile")).await, Ok(Reply::Integer(1)));
    let round = Round(0);
    let socket = Socket::Simulated(network.socket(address(33)));
    let clock = Clock::simulated(Timestamp::from_millis(2_000_000));
    let (old_disk, locks): (Arc<dyn Disk>, _) =
        (Arc::new(disk), quorate_disk::locks::Place::Nowhere);
    let parts =
        Parts { socket, clock, rng_seed: [33; 32], locks, disk: Some(old_disk), witness: None };
    let restarted = Node::assemble(config(33, &[1, 2, 33], 3), parts).await.unwrap();
    assert_eq!(restarted.id(), nodes[2].id());
    timeout(TEST_TIMEOUT, restarted.ready()).await.expect("ready in time");
    for field in ["before", "meanwhile"] {
        assert_eq!(run(&restarted, hget(field)).await, Ok(value()));
    }
    // With node 2 gone, the quorum needs the restarted node at its new address.
    network.remove(address(round.0 * 10 + 2));
    assert_eq!(run(&nodes[0], hset("after")).await, Ok(Reply::Integer(1)));
    assert_eq!(run(&restarted, hget("after")).await, Ok(value()));
}

#[tokio::test(start_paused = true)]
async fn a_restarted_node_is_ready_only_once_it_reaches_its_peers() {
    let network = MemoryNetwork::new(1);
    let disks = vec![SimDisk::new(), SimDisk::new(), SimDisk::new()];
    let nodes = Round(0).start_all(&network, &disks).await;
    network.remove(address(1));
    let disk = disks[0].power_cut(Survival::Everything);
    network.isolate(address(1));
    let restarted = Round(0).start(&network, 1, 3, &disk).await.unwrap();
    let while_isolated = timeout(Duration::from_secs(5), restarted.ready()).await;
    assert!(while_isolated.is_err(), "ready by the session of the process before it");
    network.heal();
    timeout(TEST_TIMEOUT, restarted.ready()).await.expect("ready in time");
    let listener = restarted.subscriber();
    let subscription = listener.subscribe(Kind::Channel, b"news").unwrap();
    subscription.in_effect().await;
    let sent = nodes[1].publish(Kind::Channel, b"news", "hi".into()).unwrap();
    assert_eq!(sent.await, 1);
}

#[tokio::test(start_paused = true)]
async fn a_restarted_node_can_publish_even_if_its_clock_did_not_advance() {
    let network = MemoryNetwork::new(1);
    let disks = vec![SimDisk::new(), SimDisk::new(), SimDisk::new()];
    let nodes = Round(0).start_all(&network, &disks).await;
    let listener = nodes[0].subscriber();
    listener.subscribe(Kind::Channel, b"news").unwrap().in_effect().await;
    let publish =
        async |node: &Node| node.publish(Kind::Channel, b"news", "x".into()).unwrap().await;
    assert_eq!(publish(&nodes[2]).await, 1);
    let session = nodes[2].consensus().session();
    network.remove(address(3));
    let disk = disks[2].power_cut(Survival::Everything);
    let restarted = Round(0).start(&network, 3, 3, &disk).await.unwrap();
    timeout(TEST_TIMEOUT, restarted.ready()).await.expect("ready in time");
    assert!(restarted.consensus().session() > session, "it has opened a session of its own");
    assert_eq!(publish(&restarted).await, 1);
}

#[tokio::test(start_paused = true)]
async fn a_single_node_resumes_from_its_disk_and_a_wiped_disk_gets_a_new_id() {
    let network = MemoryNetwork::new(1);
    let disk = SimDisk::new();
    let first = Round(0).start_all(&network, std::slice::from_ref(&disk)).await.remove(0);
    assert_eq!(run(&first, hset("f")).await, Ok(Reply::Integer(1)));
    let formation = first.consensus().formation();
    let disk = Round(0).cut_power(&network, &[disk], Survival::Nothing).remove(0);
    let restarted = Round(1).start_all(&network, std::slice::from_ref(&disk)).await.remove(0);
    assert_eq!(run(&restarted, hget("f")).await, Ok(value()));
    assert_eq!((restarted.id(), restarted.consensus().formation()), (first.id(), formation));
    let other = Round(2).start_all(&network, &[SimDisk::new()]).await.remove(0);
    assert_ne!(other.id(), first.id());
    assert_eq!(run(&other, hget("f")).await, Ok(Reply::Nil));
}

#[tokio::test(start_paused = true)]
async fn a_sync_failure_stops_the_node_and_a_corrupt_file_prevents_its_start() {
    let network = MemoryNetwork::new(1);
    let disk = SimDisk::new();
    let node = Round(0).start_all(&network, std::slice::from_ref(&disk)).await.remove(0);
    for number in 0..60 {
        let field = format!("{number}{}", "x".repeat(500));
        assert_eq!(run(&node, hset(&field)).await, Ok(Reply::Integer(1)));
    }
    disk.fail_syncs(true);
    let writer = node.clone();
    let write_task = tokio::spawn(async move { run(&writer, hset("never")).await });
    let why = timeout(TEST_TIMEOUT, node.stopped()).await.unwrap();
    assert!(why.starts_with("simulated/log-") && why.contains("cannot sync it"), "{why}");
    assert!(timeout(TEST_TIMEOUT, write_task).await.unwrap().unwrap().is_err());

    let disk = disk.power_cut(Survival::Nothing);
    let mut names = disk.list().unwrap();
    let newest = names.iter().filter(|name| name.starts_with("snapshot-")).max().cloned();
    // An older snapshot that was not yet removed is not read.
    names.retain(|name| !name.starts_with("snapshot-") || Some(name) == newest.as_ref());
    for name in names {
        let damaged = disk.fork();
        assert!(damaged.flip_bit(&name, 30, 3));
        let error = Round(1).start(&network, 1, 1, &damaged).await.unwrap_err();
        let text = error.to_string();
        assert!(text.contains(&format!("simulated/{name}: damaged at byte")), "{text}");
        assert!(!error.is_configuration() && !text.contains('\n'), "{text}");
        network.remove(address(11));
    }
}
