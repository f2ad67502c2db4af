//! Benchmarks writes and reads end to end, on up to three nodes with real QUIC on loopback.
//!
//! Budget, with all nodes and clients on two shared cores: a single write takes about two round
//! trips (0.1 to 0.2 ms). 64 or 256 concurrent writers reach at least 100,000 writes a second,
//! because they share log entries. Linearizable reads are no slower than writes, alone or 64 at
//! once.
//!
//! Durable nodes share one disk here, so a single write costs at least two sequential syncs (0.1 to
//! 0.2 ms each). 256 writers share frames and should reach a third of the in-memory rate.
//!
//! Compare only within one run: the machine is shared.

use std::hint::black_box;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use criterion::{BenchmarkId, Criterion, Throughput, criterion_group, criterion_main};
use quorate::command::{Command, Operation, Reply, Request};
use quorate::node::{Config, Node};
use quorate::storage::{Disk, RealDisk};
use quorate::transport::Secret;
use tempfile::TempDir;
use tokio::runtime::Runtime;
use tokio::time::Instant;

const VALUE: &[u8] = &[b'x'; 100];
const READY_TIMEOUT: Duration = Duration::from_secs(30);

fn request(words: &[&[u8]]) -> Request {
    let words: Vec<_> = words.iter().map(|word| Bytes::copy_from_slice(word)).collect();
    let command = Command::parse(&words).expect("a well-formed command");
    Request::One(Operation::new(0, command))
}

fn disk(folders: &TempDir, number: u8) -> Arc<dyn Disk> {
    let folder = folders.path().join(number.to_string());
    Arc::new(RealDisk::open(&folder).expect("a folder of its own"))
}

/// Starts `count` nodes and returns them, leader first. With `folders`, the nodes are durable.
async fn cluster(count: u16, folders: Option<&TempDir>) -> Vec<Node> {
    let secret = Secret::generate([7; 32]);
    let sockets: Vec<_> = (0..count)
        .map(|_| std::net::UdpSocket::bind("127.0.0.1:0").expect("a free port"))
        .collect();
    let addresses: Vec<_> =
        sockets.iter().map(|socket| socket.local_addr().expect("bound").to_string()).collect();
    let mut nodes = Vec::new();
    for (socket, number) in sockets.into_iter().zip(1u8..) {
        let mut config = Config::default();
        config.cluster.secret = Some(secret.clone());
        config.cluster.bootstrap_expect = count;
        if count > 1 {
            config.node.seeds.clone_from(&addresses);
        }
        let parts = quorate::node::Parts {
            socket: quorate::transport::Socket::Real(socket),
            clock: quorate::time::Clock::system(),
            rng_seed: [number; 32],
            locks: quorate::host::Place::Nowhere,
            disk: folders.map(|folders| disk(folders, number)),
            witness: None,
        };
        nodes.push(Node::assemble(config, parts).await.expect("a node starts"));
    }
    for node in &nodes {
        tokio::time::timeout(READY_TIMEOUT, node.ready()).await.expect("ready in time");
    }
    let leader = nodes.iter().position(|node| node.status().raft.leader == Some(node.id()));
    nodes.swap(0, leader.expect("somebody leads"));
    nodes
}

/// Runs `total` requests from `clients` tasks and returns the elapsed time.
async fn time_write(node: &Node, clients: usize, total: u64, request: &Request) -> Duration {
    let per_client = total.div_ceil(clients as u64);
    let start = Instant::now();
    let tasks: Vec<_> = (0..clients)
        .map(|_| {
            let (node, request) = (node.clone(), request.clone());
            tokio::spawn(async move {
                for _ in 0..per_client {
                    let replies = node.execute(vec![request.clone()]).await;
                    assert!(matches!(replies.first(), Some(Ok(Reply::Ok | Reply::Bulk(_)))));
                    black_box(replies);
                }
            })
        })
        .collect();
    for task in tasks {
        task.await.expect("no client fails");
    }
    start.elapsed()
}

fn bench(criterion: &mut Criterion) {
    let runtime = Runtime::new().expect("a runtime");
    for (count, is_durable) in [(1, false), (3, false), (1, true), (3, true)] {
        let folders = is_durable.then(|| TempDir::new().expect("a temporary folder"));
        let suffix = if is_durable { "-durable" } else { "" };
        let nodes = runtime.block_on(cluster(count, folders.as_ref()));
        let set = request(&[b"SET", b"key", VALUE]);
        let get = request(&[b"GET", b"key"]);
        runtime.block_on(time_write(&nodes[0], 1, 1, &set));
        let roles = if count == 1 { &["leader"][..] } else { &["leader", "follower"][..] };
        for (role, node) in roles.iter().zip(&nodes) {
            for (name, request) in [("set", &set), ("get", &get)] {
                let mut group =
                    criterion.benchmark_group(format!("{count}-nodes{suffix}/{role}/{name}"));
                group.sample_size(10).measurement_time(Duration::from_secs(3));
                group.throughput(Throughput::Elements(1));
                for clients in [1, 64, 256] {
                    let id = BenchmarkId::from_parameter(clients);
                    group.bench_function(id, |bencher| {
                        bencher.iter_custom(|total| {
                            runtime.block_on(time_write(node, clients, total, request))
                        });
                    });
                }
                group.finish();
            }
        }
    }
}

criterion_group!(benches, bench);
criterion_main!(benches);
