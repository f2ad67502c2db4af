//! Helpers and basic tests that run whole nodes on an in-memory network under a paused clock.

pub(super) mod bound;
mod cache;
mod causal;
mod claims;
mod clock;
mod durable;
mod idle;
mod jobs;
mod light;
mod log_size;
mod logged_messages;
mod operators;
mod panics;
mod random;
mod removals;
mod script_pubsub;
mod stops;
mod tunnels;
mod users;

use std::net::SocketAddr;
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use quorate_base::time::{Clock, Timestamp};
use quorate_cluster::test_hook::{Deed, Look, Seen, TestHook};
use quorate_data::command::entry::{Operation, Request};
use quorate_data::command::{Command, HashCommand, Reply};
use quorate_net::pubsub::Kind;
use quorate_net::transport::{MemoryNetwork, Secret, Socket};
use tokio::time::{Instant, timeout};

use super::*;

pub(super) const TEST_TIMEOUT: Duration = Duration::from_secs(60);

pub(super) fn address(number: u8) -> SocketAddr {
    SocketAddr::from(([10, 0, 0, number], 7000))
}

pub(super) fn config(number: u8, seeds: &[u8], expect: u16) -> Config {
    let mut config = Config::default();
    config.cluster.secret = Some(Secret::generate([7; 32]));
    config.cluster.bootstrap_expect = expect;
    config.node.name = Some(format!("node-{number}").parse().unwrap());
    config.node.listen = address(number);
    config.node.seeds = seeds.iter().map(|seed| address(*seed).to_string()).collect();
    config
}

pub(super) async fn node(network: &MemoryNetwork, number: u8, seeds: &[u8], expect: u16) -> Node {
    start(network, number, config(number, seeds, expect)).await
}

pub(super) async fn start(network: &MemoryNetwork, number: u8, config: Config) -> Node {
    start_with_test_hook(network, number, config, None).await
}

async fn start_with_test_hook(
    network: &MemoryNetwork,
    number: u8,
    config: Config,
    witness: Option<Arc<dyn TestHook>>,
) -> Node {
    Node::assemble(config, Parts { witness, ..parts(network, number) }).await.unwrap()
}

pub(super) fn parts(network: &MemoryNetwork, number: u8) -> Parts {
    let socket = Socket::Simulated(network.socket(address(number)));
    let clock = Clock::simulated(Timestamp::from_millis(1_000_000));
    let locks = quorate_disk::locks::Place::Nowhere;
    Parts { socket, clock, rng_seed: [number; 32], locks, disk: None, witness: None }
}

pub(super) async fn three_nodes(network: &MemoryNetwork) -> [Node; 3] {
    let nodes = [
        node(network, 1, &[1, 2, 3], 3).await,
        node(network, 2, &[1, 2, 3], 3).await,
        node(network, 3, &[1, 2, 3], 3).await,
    ];
    for node in &nodes {
        timeout(TEST_TIMEOUT, node.ready()).await.expect("a node is ready in time");
    }
    nodes
}

pub(super) fn hset(field: &str) -> Command {
    let pairs = vec![(Bytes::from(field.to_owned()), Bytes::from_static(b"v"))];
    let key = Bytes::from_static(b"h");
    Command::Hash(HashCommand::Set { key, pairs, reply_ok: false })
}

pub(super) fn hget(field: &str) -> Command {
    let key = Bytes::from_static(b"h");
    let field = Bytes::from(field.to_owned());
    Command::Hash(HashCommand::Get { key, field })
}

/// Parses a space-separated command line.
pub(super) fn command(words: &str) -> Command {
    let words: Vec<Bytes> = words.split(' ').map(|word| word.to_owned().into()).collect();
    Command::parse(&words).unwrap()
}

pub(super) async fn exec(node: &Node, words: &str) -> Reply {
    run(node, command(words)).await.unwrap()
}

pub(super) async fn run(node: &Node, command: Command) -> Result<Reply, Error> {
    timeout(TEST_TIMEOUT, node.command(command)).await.expect("an answer in time")
}

#[tokio::test(start_paused = true)]
async fn a_node_without_seeds_is_ready_alone() {
    let network = MemoryNetwork::new(1);
    let node = node(&network, 1, &[], 1).await;
    timeout(TEST_TIMEOUT, node.ready()).await.unwrap();
    assert_eq!(run(&node, hset("f")).await, Ok(Reply::Integer(1)));
    assert_eq!(run(&node, hget("f")).await, Ok(Reply::Bulk(Bytes::from_static(b"v"))));
    assert_eq!(node.status().node.state, status::State::Ready);
}

#[tokio::test(start_paused = true)]
async fn three_nodes_form_one_cluster_and_agree() {
    let network = MemoryNetwork::new(1);
    let nodes = three_nodes(&network).await;
    for (round, writer) in nodes.iter().enumerate() {
        let field = format!("f{round}");
        assert_eq!(run(writer, hset(&field)).await, Ok(Reply::Integer(1)));
        for reader in &nodes {
            let read = run(reader, hget(&field)).await;
            assert_eq!(read, Ok(Reply::Bulk(Bytes::from_static(b"v"))));
        }
    }
    let status = nodes[0].status();
    assert_eq!(status.voters.len(), 3);
    assert_eq!(status.sessions, 3);
    assert!(status.members.iter().all(|member| member.alive));
}

#[tokio::test(start_paused = true)]
async fn a_message_published_anywhere_reaches_a_fresh_subscriber() {
    let network = MemoryNetwork::new(1);
    let nodes = three_nodes(&network).await;
    for round in 0..100u32 {
        let channel = Bytes::from(format!("reply-{round}"));
        let listener = &nodes[round as usize % 3];
        let subscriber = listener.subscriber();
        subscriber.subscribe(Kind::Channel, &channel).unwrap().in_effect().await;
        for publisher in &nodes {
            let payload = Bytes::from_static(b"m");
            let count = publisher.publish(Kind::Channel, &channel, payload).unwrap().await;
            assert_eq!(count, 1, "round {round}");
            let delivery = timeout(TEST_TIMEOUT, subscriber.receive()).await.unwrap().unwrap();
            assert_eq!(delivery.message().unwrap().channel, channel);
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_late_joiner_receives_messages_once_it_is_ready() {
    let network = MemoryNetwork::new(1);
    let first = node(&network, 1, &[], 1).await;
    timeout(TEST_TIMEOUT, first.ready()).await.unwrap();
    let late = node(&network, 2, &[1], 1).await;
    timeout(TEST_TIMEOUT, late.ready()).await.unwrap();
    let subscriber = late.subscriber();
    subscriber.subscribe(Kind::Channel, b"c").unwrap().in_effect().await;
    let receivers = first.publish(Kind::Channel, b"c", Bytes::from_static(b"m")).unwrap();
    assert_eq!(receivers.await, 1);
    assert_eq!(late.status().raft.role, status::Role::Observer);
}

#[tokio::test(start_paused = true)]
async fn leaving_one_by_one_leaves_the_last_in_charge() {
    let network = MemoryNetwork::new(1);
    let [first, second, third] = three_nodes(&network).await;
    first.leave().await;
    assert_eq!(run(&second, hset("a")).await, Ok(Reply::Integer(1)));
    second.leave().await;
    assert_eq!(run(&third, hset("b")).await, Ok(Reply::Integer(1)));
    assert_eq!(third.status().voters, [third.id()]);
}

#[tokio::test(start_paused = true)]
async fn without_a_majority_writes_fail_but_messages_work() {
    let network = MemoryNetwork::new(1);
    let [first, second, third] = three_nodes(&network).await;
    network.isolate(address(2));
    network.isolate(address(3));
    let result = run(&first, hset("a")).await;
    assert!(
        matches!(result, Err(Error::ClusterDown { alive: 1, voters: 3 } | Error::Unknown)),
        "{result:?}"
    );
    let subscriber = first.subscriber();
    subscriber.subscribe(Kind::Channel, b"c").unwrap().in_effect().await;
    assert_eq!(first.publish(Kind::Channel, b"c", Bytes::new()).unwrap().await, 1);
    network.heal();
    let deadline = Instant::now() + TEST_TIMEOUT;
    while run(&first, hset("b")).await.is_err() {
        assert!(Instant::now() < deadline, "the cluster did not come back");
    }
    drop((second, third));
}

#[tokio::test(start_paused = true)]
async fn a_read_after_a_failed_write_does_not_use_stale_local_state() {
    let network = MemoryNetwork::new(1);
    let [first, second, third] = three_nodes(&network).await;
    run(&first, hset("a")).await.unwrap();
    network.isolate(address(3));
    // The majority continues, so the isolated node's state becomes stale.
    let deadline = Instant::now() + TEST_TIMEOUT;
    let delete = Command::parse(&["DEL".into(), "h".into()]).unwrap();
    while run(&first, delete.clone()).await.is_err() {
        assert!(Instant::now() < deadline, "two of three go on");
    }
    let requests = [hset("b"), hget("a")].map(|it| Request::One(Operation::new(0, it)));
    let replies = timeout(TEST_TIMEOUT * 4, third.execute(requests.into())).await.unwrap();
    assert!(replies.iter().all(Result::is_err), "{replies:?}");
    drop(second);
}

#[derive(Debug, Default)]
struct EventLog(Mutex<Vec<Seen>>);

impl TestHook for EventLog {
    fn see(&self, event: Seen) {
        self.0.lock().push(event);
    }

    fn look(&self, index: u64) -> Look {
        if index.is_multiple_of(2) { Look::Closely } else { Look::Away }
    }
}

#[tokio::test(start_paused = true)]
async fn a_test_hook_observes_the_election_and_each_stage_of_an_entry_in_order() {
    let network = MemoryNetwork::new(1);
    let event_log = Arc::new(EventLog::default());
    let witness: Arc<dyn TestHook> = Arc::<EventLog>::clone(&event_log);
    let node = start_with_test_hook(&network, 1, config(1, &[], 1), Some(witness)).await;
    timeout(TEST_TIMEOUT, node.ready()).await.unwrap();
    run(&node, hset("a")).await.unwrap();
    let events = event_log.0.lock();
    let is_election = |event: &Seen| matches!(event, Seen::Voted(vote) if vote.is_elected);
    let elected = events.iter().position(is_election).expect("it was elected");
    let is_reply =
        |effect: &Deed| matches!(effect.event, quorate_data::keyspace::Event::Replied { .. });
    let is_applied_write = |event: &Seen| matches!(event, Seen::Applied(applied) if applied.deed.as_ref().is_some_and(is_reply));
    let applied = events.iter().position(is_applied_write).expect("the write was applied");
    let Seen::Applied(write) = &events[applied] else { unreachable!("it is one") };
    let mark = write.logged.mark;
    let index_of =
        |predicate: &dyn Fn(&Seen) -> bool| events.iter().position(predicate).expect("it was told");
    let appended =
        index_of(&|event| matches!(event, Seen::Appended(all) if all.contains(&write.logged)));
    let durable = index_of(&|event| matches!(event, Seen::Durable(last) if *last >= mark));
    let committed = index_of(&|event| matches!(event, Seen::Committed(last) if *last >= mark));
    assert!(elected < appended && appended < durable && durable < committed);
    assert!(committed < applied);
    let faults = |event: &Seen| {
        if let Seen::State(_, _, faults) = event { Some(faults.clone()) } else { None }
    };
    let faults: Vec<_> = events.iter().filter_map(faults).collect();
    assert!(!faults.is_empty() && faults.iter().all(Vec::is_empty), "{faults:?}");
}
