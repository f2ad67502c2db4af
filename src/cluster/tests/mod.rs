//! Tests of whole Raft groups, on an in-memory network with a paused clock.
//!
//! The scenarios use the module's public API. Every wait has a deadline.

mod append;
mod bootstrap;
mod compaction;
mod features;
mod frozen;
mod gateway;
mod golden;
mod intake;
mod lease;
mod long_entries;
mod moved;
mod observers;
mod outbox;
mod protected;
mod read_index;
mod recovery;
mod scripts;
mod stop;
mod store;
mod takeover;
mod voters;

use std::net::SocketAddr;
use std::time::Duration;

use bytes::Bytes;
use quorate_data::command::cluster::Capacity;
use quorate_data::command::{Action, Command, HashCommand, Level, Operation, Reply, Request};
use quorate_data::keyspace::Limits;
use quorate_disk::locks::Place;
use quorate_net::transport::{Credentials, Identity, Link, MemoryNetwork, Secret, Socket};
use quorate_raft::replica::elections::{self, Hold};
use quorate_raft::replica::wire::Answer;
use tokio::time::{Instant, timeout};

use super::*;

pub(super) const TEST_TIMEOUT: Duration = Duration::from_secs(30);

pub(super) struct TestNode {
    pub(super) consensus: Consensus,
    pub(super) transport: Transport,
    pub(super) candidate: Candidate,
    /// How far the node's wall clock is set ahead.
    pub(super) skew: watch::Sender<Duration>,
}

pub(super) fn address(number: u8) -> SocketAddr {
    SocketAddr::from(([10, 0, 0, number], 7000))
}

pub(super) async fn node(network: &MemoryNetwork, number: u8) -> TestNode {
    node_with(network, number, Config::default()).await
}

pub(super) async fn node_with(network: &MemoryNetwork, number: u8, config: Config) -> TestNode {
    node_on(network, number, config, &Place::Nowhere).await
}

pub(super) async fn node_on(
    network: &MemoryNetwork,
    number: u8,
    config: Config,
    locks: &Place,
) -> TestNode {
    let store = Store::in_memory(NodeId::from_random(u64::from(number)));
    node_with_store(network, number, config, locks, store).await
}

pub(super) async fn node_with_store(
    network: &MemoryNetwork,
    number: u8,
    config: Config,
    locks: &Place,
    store: Store,
) -> TestNode {
    start(network, number, config, locks, store, (Voting::default(), "")).await
}

/// Starts a node with the given voting settings and host name.
pub(super) async fn start(
    network: &MemoryNetwork,
    number: u8,
    config: Config,
    locks: &Place,
    store: Store,
    (voting, host): (Voting, &str),
) -> TestNode {
    let value_max = Limits::default().value_max;
    let local = LocalSettings {
        configured: quorate_raft::config::settings(&Timing::default(), &voting, value_max),
        capacity: Capacity { value_max: 16 << 20, state_max: u64::MAX },
        budget: Budget::default(),
        supported: Level::NEWEST,
        allowed: Level::NEWEST,
        level_wait: LEVEL_WAIT,
        policy: FleetPolicy::default(),
    };
    start_as(network, number, config, locks, store, (local, host)).await
}

fn config_with(edit: impl FnOnce(&mut Config)) -> Config {
    let mut config = Config::default();
    edit(&mut config);
    config
}

async fn start_as(
    network: &MemoryNetwork,
    number: u8,
    config: Config,
    locks: &Place,
    store: Store,
    (local, host): (LocalSettings, &str),
) -> TestNode {
    let id = store.node();
    let is_durable = store.is_durable();
    let name = format!("node-{number}");
    let secret = Secret::generate([7; 32]);
    let credentials = Credentials::Secret { current: secret, previous: None };
    let cluster = "test".parse().unwrap();
    let identity =
        Identity { cluster, node: id, name: name.clone(), advertise: None, settings: Vec::new() };
    let socket = Socket::Simulated(network.socket(address(number)));
    let parts = quorate_net::transport::Parts { socket, rng_seed: [number; 32] };
    let (transport, mut incoming) =
        Transport::start(quorate_net::transport::Config::default(), credentials, identity, parts)
            .await
            .unwrap();
    let placement = Placement { host: host.to_owned(), ..Placement::new(name, address(number)) };
    let (skew, ahead) = watch::channel(Duration::ZERO);
    let exact = Clock::simulated(Timestamp::from_millis(1_000_000));
    let clock = Clock::new(move || exact.now().saturating_add(*ahead.borrow()));
    let parts = Parts {
        config,
        store,
        placement: placement.clone(),
        transport: transport.clone(),
        submission_max: 16 << 20,
        clock,
        rng_seed: [number; 32],
        host: locks.hold(id, is_durable).unwrap(),
        witness: None,
    };
    let consensus = Consensus::start(parts, local).await.unwrap();
    let serving = consensus.clone();
    tokio::spawn(async move {
        while let Some(inbound) = incoming.accept().await {
            let serving = serving.clone();
            tokio::spawn(async move { serving.serve(inbound).await });
        }
    });
    let candidate = Candidate { node: id, placement, formation: None, is_forming: true };
    TestNode { consensus, transport, candidate, skew }
}

/// Waits until `ready` holds.
pub(super) async fn until(what: &str, ready: impl FnMut() -> bool) {
    poll_until(Duration::from_millis(10), what, ready).await;
}

async fn poll_until(interval: Duration, what: &str, mut ready: impl FnMut() -> bool) {
    let deadline = Instant::now() + TEST_TIMEOUT;
    while !ready() {
        assert!(Instant::now() < deadline, "waited in vain for {what}");
        tokio::time::sleep(interval).await;
    }
}

pub(super) async fn form(nodes: &[TestNode]) {
    let expect = Some(Expect { nodes: nodes.len(), voters: nodes.len() });
    for node in nodes {
        let others: Vec<_> = nodes
            .iter()
            .map(|other| other.candidate.clone())
            .filter(|other| other.node != node.candidate.node)
            .collect();
        node.consensus.step_towards_cluster(&others, expect).await;
    }
    until("sessions", || nodes.iter().all(|node| node.consensus.session().is_some())).await;
}

pub(super) fn hset(field: &str, value: &str) -> Request {
    let pairs = vec![(Bytes::from(field.to_owned()), Bytes::from(value.to_owned()))];
    let key = Bytes::from_static(b"h");
    let command = Command::Hash(HashCommand::Set { key, pairs, reply_ok: false });
    Request::One(Operation::new(0, command))
}

pub(super) fn hget(field: &str) -> Request {
    let key = Bytes::from_static(b"h");
    let field = Bytes::from(field.to_owned());
    let command = Command::Hash(HashCommand::Get { key, field });
    Request::One(Operation::new(0, command))
}

pub(super) async fn write(node: &TestNode, field: &str, value: &str) -> Result<Vec<Reply>, Error> {
    timeout(TEST_TIMEOUT, node.consensus.submit(vec![hset(field, value)])).await.unwrap()
}

pub(super) async fn read(node: &TestNode, field: &str) -> Reply {
    let at = timeout(TEST_TIMEOUT, node.consensus.confirm_read()).await.unwrap().unwrap();
    node.consensus.read(at, &[hget(field)]).remove(0)
}

pub(super) fn bulk(text: &str) -> Reply {
    Reply::Bulk(Bytes::from(text.to_owned()))
}

#[tokio::test(start_paused = true)]
async fn one_node_forms_a_cluster_at_once() {
    let network = MemoryNetwork::new(1);
    let node = node(&network, 1).await;
    node.consensus.form_alone().await.unwrap();
    assert_eq!(write(&node, "f", "v").await, Ok(vec![Reply::Integer(1)]));
    assert_eq!(read(&node, "f").await, bulk("v"));
}

#[tokio::test(start_paused = true)]
async fn failed_bootstrap_attempts_do_not_leak_streams() {
    let network = MemoryNetwork::new(1);
    let nodes = [node(&network, 1).await, node(&network, 2).await];
    let [first, second] = &nodes;
    let others = [second.candidate.clone()];
    let expect = Some(Expect { nodes: 2, voters: 2 });
    let shared = &second.consensus.shared;
    let elsewhere = FormationId::first(7);
    let stranger = NodeId::from_random(77);
    // More attempts than a link allows open streams.
    for _ in 0..80 {
        let settings = *shared.replica.state.settings.borrow();
        let promised =
            shared.bootstrap_promise.promise(&shared.replica, stranger, elsewhere, settings);
        assert!(matches!(promised, Answer::Done));
        let started = Instant::now();
        first.consensus.step_towards_cluster(&others, expect).await;
        assert!(
            started.elapsed() < Duration::from_secs(1),
            "an attempt took {:?}",
            started.elapsed()
        );
    }
    shared.bootstrap_promise.withdraw(&shared.replica, elsewhere);
    form(&nodes).await;
}

#[tokio::test(start_paused = true)]
async fn a_write_on_one_node_is_read_on_every_other() {
    let network = MemoryNetwork::new(1);
    let nodes = [node(&network, 1).await, node(&network, 2).await, node(&network, 3).await];
    form(&nodes).await;
    for (round, writer) in nodes.iter().enumerate() {
        let value = format!("value-{round}");
        write(writer, "f", &value).await.unwrap();
        for reader in &nodes {
            assert_eq!(read(reader, "f").await, bulk(&value));
        }
    }
}

#[tokio::test(start_paused = true)]
async fn writes_survive_the_death_of_the_leader() {
    let network = MemoryNetwork::new(1);
    let nodes = [node(&network, 1).await, node(&network, 2).await, node(&network, 3).await];
    form(&nodes).await;
    let leader = nodes[0].consensus.status().leader.unwrap();
    let (dead, alive): (Vec<_>, Vec<_>) =
        nodes.iter().partition(|node| node.candidate.node == leader);
    write(alive[0], "before", "1").await.unwrap();
    network.isolate(dead[0].candidate.placement.address);
    // Both survivors write while there is no leader. The writes are resent to the next one.
    let (first, second) = tokio::join!(write(alive[0], "a", "1"), write(alive[1], "b", "1"));
    assert_eq!((first, second), (Ok(vec![Reply::Integer(1)]), Ok(vec![Reply::Integer(1)])));
    assert_eq!(read(alive[1], "before").await, bulk("1"));
    network.heal();
    // The old leader's session has ended meanwhile; it opens another by itself.
    assert_eq!(write(dead[0], "c", "1").await, Ok(vec![Reply::Integer(1)]));
}

#[tokio::test(start_paused = true)]
async fn a_leader_does_not_trust_its_own_clock_while_the_other_voters_are_silent() {
    let network = MemoryNetwork::new(1);
    let nodes = scripts::three_voters(&network).await;
    let leader = nodes.iter().find(lease::leads).unwrap();
    write(leader, "f", "before").await.unwrap();
    let offset = || leader.consensus.with_state(|state| state.offset()).unwrap();
    let before = offset();
    network.isolate(leader.candidate.placement.address);
    leader.skew.send_replace(Duration::from_hours(8));
    let heal = async {
        // The leader waits 200 ms for a clock, and an election takes longer than this.
        tokio::time::sleep(Duration::from_millis(250)).await;
        network.heal();
    };
    tokio::join!(write(leader, "f", "after"), heal).0.unwrap();
    assert!(offset().distance(before) < Duration::from_secs(1));
}

#[tokio::test(start_paused = true)]
async fn a_late_joiner_receives_the_existing_state() {
    let network = MemoryNetwork::new(1);
    let first = node(&network, 1).await;
    first.consensus.form_alone().await.unwrap();
    write(&first, "f", "v").await.unwrap();
    let late = node(&network, 2).await;
    let formation = first.consensus.formation();
    let known = Candidate { formation, ..first.candidate.clone() };
    late.consensus.step_towards_cluster(std::slice::from_ref(&known), None).await;
    until("a session", || late.consensus.session().is_some()).await;
    assert_eq!(read(&late, "f").await, bulk("v"));
    assert_eq!(late.consensus.status().role, Role::Observer);
    assert_eq!(write(&late, "g", "v").await, Ok(vec![Reply::Integer(1)]));
}

#[tokio::test(start_paused = true)]
async fn a_leaver_hands_over_and_is_gone_from_the_group() {
    let network = MemoryNetwork::new(1);
    let nodes = [node(&network, 1).await, node(&network, 2).await, node(&network, 3).await];
    form(&nodes).await;
    let leader = nodes[0].consensus.status().leader.unwrap();
    let (leaving, remaining): (Vec<_>, Vec<_>) =
        nodes.iter().partition(|node| node.candidate.node == leader);
    leaving[0].consensus.leave().await;
    leaving[0].consensus.stop().await;
    leaving[0].transport.close("leaving").await;
    assert_eq!(write(remaining[0], "f", "v").await, Ok(vec![Reply::Integer(1)]));
    until("two voters", || remaining[0].consensus.status().voters.len() == 2).await;
}

/// Forms a cluster of three with a log limit of `log_kib`, and isolates one follower.
async fn with_isolated_follower(
    network: &MemoryNetwork,
    log_kib: u64,
) -> (Vec<TestNode>, TestNode) {
    let snapshot_log_bytes = bytesize::ByteSize::kib(log_kib);
    let config = config_with(|it| it.snapshot_log_bytes = snapshot_log_bytes);
    let mut nodes = Vec::new();
    for number in 1..=3 {
        nodes.push(node_with(network, number, config.clone()).await);
    }
    form(&nodes).await;
    let leader = nodes[0].consensus.status().leader.unwrap();
    let at = nodes.iter().position(|node| node.candidate.node != leader).unwrap();
    let behind = nodes.swap_remove(at);
    network.isolate(behind.candidate.placement.address);
    (nodes, behind)
}

/// Simulates a node that becomes leader after a snapshot skipped its session's start and end.
#[tokio::test(start_paused = true)]
async fn a_leader_replaces_an_announced_session_that_has_expired() {
    let network = MemoryNetwork::new(1);
    let node = node(&network, 1).await;
    node.consensus.form_alone().await.unwrap();
    until("a session", || node.consensus.session().is_some()).await;
    let shared = &node.consensus.shared;
    let expired = shared.replica.state.pending.session().unwrap();
    shared.replica.state.pending.begin_session(7);
    let ended = shared.requests.propose(Action::Expire { session: expired });
    assert!(matches!(ended.await, Answer::Done));
    shared.replica.state.pending.announce_session(7, expired);
    until("another session", || node.consensus.session().is_some_and(|id| id != expired)).await;
    assert_eq!(write(&node, "f", "v").await, Ok(vec![Reply::Integer(1)]));
}

#[tokio::test(start_paused = true)]
async fn a_leader_does_not_reject_a_session_that_it_has_yet_to_apply() {
    let network = MemoryNetwork::new(1);
    let nodes = [node(&network, 1).await, node(&network, 2).await, node(&network, 3).await];
    form(&nodes).await;
    nodes.iter().for_each(|node| node.consensus.shared.voters.tracker.pause());
    let (old, mut others): (Vec<_>, Vec<_>) =
        nodes.iter().partition(|node| node.consensus.status().role == Role::Leader);
    let old = old[0];
    let next = others.remove(0);
    let third = others.remove(0);
    let at = |node: &TestNode| node.candidate.placement.address;
    let interval = Duration::from_millis(1);
    hold_elections(&third.consensus);
    // The followers receive the entry, but never learn that it is committed.
    network.cut(at(next), at(old));
    network.cut(at(third), at(old));
    let id = NodeId::from_random(9);
    let placement = Placement::new("guest", address(9));
    let proposing = old.consensus.shared.clone();
    let session = SessionId(proposing.replica.log.last_index() + 1);
    tokio::spawn(async move {
        proposing.requests.open_session(9, id, placement, Default::default()).await
    });
    poll_until(interval, "its entry", || {
        next.consensus.shared.replica.log.last_index() >= session.0
    })
    .await;
    network.isolate(at(old));
    // Keep the next leader from committing right after its election.
    let slow = Link { delay: Duration::from_millis(50), ..Link::default() };
    network.set_link(at(third), at(next), slow);
    poll_until(interval, "its election", || next.consensus.shared.replica.is_leader()).await;
    network.isolate(at(third));
    let next = &next.consensus.shared;
    let is_applied =
        || next.replica.state.with(|keyspace| keyspace.sessions().contains_key(&session));
    let renew = || next.requests.renew_session(session);
    for _ in 0..100 {
        assert!(!is_applied() && matches!(renew(), Answer::NotLeader { .. }));
        tokio::time::sleep(Duration::from_millis(1)).await;
    }
    network.heal();
    network.isolate(at(old));
    poll_until(interval, "the state", is_applied).await;
    assert!(matches!(renew(), Answer::Done));
}

#[tokio::test(start_paused = true)]
async fn a_session_renewed_while_another_expires_stays_open() {
    let network = MemoryNetwork::new(1);
    let nodes = [node(&network, 1).await, node(&network, 2).await, node(&network, 3).await];
    form(&nodes).await;
    nodes.iter().for_each(|node| node.consensus.shared.voters.tracker.pause());
    let leader = nodes.iter().find(|node| node.consensus.status().role == Role::Leader).unwrap();
    let shared = &leader.consensus.shared;
    let mut guests = Vec::new();
    // Sessions expire in batches of 32, so the last one has to wait for the others.
    for number in 8..=40 {
        let id = NodeId::from_random(number);
        let placement = Placement::new("guest", address(9));
        let opened = shared.requests.open_session(number, id, placement, Default::default()).await;
        let Answer::Opened { session } = opened else { panic!("{opened:?}") };
        guests.push(session);
    }
    // All sessions now fall silent, and slow links make each expiry take a while.
    until("them", || {
        guests.iter().all(|guest| shared.requests.session_clocks.idle_time(*guest).is_some())
    })
    .await;
    guests.iter().for_each(|guest| shared.requests.session_clocks.touch(*guest));
    let slow = Link { delay: Duration::from_millis(20), ..Link::default() };
    let at = |node: &TestNode| node.candidate.placement.address;
    nodes.iter().for_each(|node| network.set_link(at(leader), at(node), slow));
    let interval = Duration::from_millis(1);
    let is_silent = || {
        shared.requests.session_clocks.idle_time(guests[0])
            > Some(shared.replica.timing().session_timeout)
    };
    poll_until(interval, "their time", is_silent).await;
    let before = shared.replica.log.last_index();
    poll_until(interval, "the end of one", || shared.replica.log.last_index() > before).await;
    let is_open =
        |guest| shared.replica.state.with(|keyspace| keyspace.sessions().contains_key(&guest));
    assert!(is_open(guests[0]) && is_open(guests[32]));
    for _ in 0..100 {
        shared.requests.session_clocks.touch(guests[32]);
        tokio::time::sleep(Duration::from_millis(10)).await;
        assert!(is_open(guests[32]));
    }
    assert!(!is_open(guests[0]));
}

#[tokio::test(start_paused = true)]
async fn a_session_renewed_while_its_expiry_waits_for_a_script_stays_open() {
    let network = MemoryNetwork::new(1);
    let nodes = [node(&network, 1).await, node(&network, 2).await, node(&network, 3).await];
    form(&nodes).await;
    nodes.iter().for_each(|node| node.consensus.shared.voters.tracker.pause());
    let leader = nodes.iter().find(|node| node.consensus.status().role == Role::Leader).unwrap();
    let shared = &leader.consensus.shared;
    let open = async |number| {
        let id = NodeId::from_random(number);
        let placement = Placement::new("guest", address(9));
        let opened = shared.requests.open_session(number, id, placement, Default::default()).await;
        let Answer::Opened { session } = opened else { panic!("{opened:?}") };
        session
    };
    let (returns, stays_silent) = (open(8).await, open(9).await);
    let clocks = &shared.requests.session_clocks;
    until("their clocks", || clocks.idle_time(stays_silent).is_some()).await;
    clocks.touch(returns);
    clocks.touch(stays_silent);

    let script = shared.requests.hold_proposals().await;
    let long_due = Some(shared.replica.timing().session_timeout * 5);
    until("their timeout", || clocks.idle_time(returns) > long_due).await;
    assert!(matches!(shared.requests.renew_session(returns), Answer::Done));
    // Silence while the leader is held up does not count.
    until("more time", || clocks.idle_time(returns) > long_due).await;
    drop(script);
    until("the silent one's end", || !shared.replica.state.is_open(stays_silent)).await;
    assert!(shared.replica.state.is_open(returns));
}

#[tokio::test(start_paused = true)]
async fn megabytes_of_state_cross_a_slow_and_lossy_link_and_replication_goes_on() {
    const ROUNDS: usize = 12;
    let network = MemoryNetwork::new(1);
    let (nodes, behind) = with_isolated_follower(&network, 64).await;
    let away = behind.candidate.placement.address;
    let value = "x".repeat(512 * 1024);
    for round in 0..ROUNDS {
        write(&nodes[0], &format!("f{round}"), &value).await.unwrap();
    }
    let is_short = |node: &TestNode| node.consensus.shared.replica.log.purged().is_some();
    until("logs without their beginnings", || nodes.iter().all(is_short)).await;
    let bad = Link {
        delay: Duration::from_millis(10),
        jitter: Duration::from_millis(5),
        loss: 0.005,
        duplication: 0.01,
        ..Link::default()
    };
    for node in &nodes {
        let other = node.candidate.placement.address;
        network.set_link(other, away, bad);
        network.set_link(away, other, bad);
    }
    network.heal();
    // These writes must be replicated after the snapshot.
    for round in 0..50 {
        write(&nodes[0], "counted", &round.to_string()).await.unwrap();
    }
    let last = nodes[0].consensus.status().applied;
    until("all of it", || behind.consensus.status().applied >= last).await;
    assert_eq!(write(&behind, "own", "v").await, Ok(vec![Reply::Integer(1)]));
    assert_eq!(read(&behind, &format!("f{}", ROUNDS - 1)).await, bulk(&value));
    assert_eq!(read(&nodes[0], "own").await, bulk("v"));
}

/// Writes through `node` for `time`. Every write must succeed.
async fn write_for(node: &TestNode, time: Duration) {
    let until = Instant::now() + time;
    for round in 0.. {
        if Instant::now() >= until {
            return;
        }
        write(node, "counted", &format!("{round}")).await.unwrap();
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_partial_partition_or_a_returning_follower_causes_no_election() {
    let network = MemoryNetwork::new(1);
    let mut nodes = Vec::new();
    for number in 1..=5 {
        nodes.push(node(&network, number).await);
    }
    form(&nodes).await;
    write(&nodes[0], "before", "v").await.unwrap();
    let first = nodes[0].consensus.status();
    let at = nodes.iter().position(|node| Some(node.candidate.node) == first.leader).unwrap();
    nodes.swap(0, at);
    let addresses: Vec<_> = nodes.iter().map(|node| node.candidate.placement.address).collect();
    // The third node reaches all others, but the two halves cannot reach each other.
    for (one, other) in [(0, 3), (0, 4), (1, 3), (1, 4)] {
        network.cut(addresses[one], addresses[other]);
        network.cut(addresses[other], addresses[one]);
    }
    write_for(&nodes[0], Duration::from_secs(5)).await;
    network.heal();
    network.isolate(addresses[1]);
    write_for(&nodes[0], Duration::from_secs(5)).await;
    network.heal();
    write_for(&nodes[0], Duration::from_secs(2)).await;
    for node in &nodes {
        let status = node.consensus.status();
        assert_eq!((status.leader, status.term), (first.leader, first.term), "{status:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_restarted_engine_knows_its_voters_at_once() {
    let network = MemoryNetwork::new(1);
    let nodes = [node(&network, 1).await, node(&network, 2).await, node(&network, 3).await];
    form(&nodes).await;
    let shared = &nodes[2].consensus.shared;
    until("the follower votes", || shared.replica.voters().len() == 3).await;
    shared.replica.state.round_trip.send_replace(Duration::from_millis(200));
    let before = shared.replica.engines.phase();
    shared.driver.change(crate::recovery::machine::change::Change::Retime).await.unwrap();
    assert_ne!(shared.replica.engines.phase(), before);
    assert_eq!(shared.replica.voters().len(), 3);
}

#[tokio::test(start_paused = true)]
async fn the_end_of_a_task_is_noticed() {
    let network = MemoryNetwork::new(1);
    let node = node(&network, 1).await;
    node.consensus.tasks.lock().abort_all();
    let failed = timeout(TEST_TIMEOUT, node.consensus.failed()).await.unwrap();
    assert!(matches!(failed, Error::Fatal(_)), "{failed:?}");
}

/// Keeps a node from standing for election on a timeout.
fn hold_elections(consensus: &Consensus) {
    elections::hold(&consensus.shared.replica.raft(), Hold::Fleet, true);
}
