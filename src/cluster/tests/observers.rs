//! Tests of observers, which follow the log without a vote: they join, lose the node that relays
//! the log to them, and become voters.
//!
//! Every scenario ends with equal states on all nodes.

use std::collections::BTreeSet;
use std::num::NonZeroU32;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use openraft::ChangeMembers;
use quorate_net::transport::{Link, MemoryNetwork};
use quorate_raft::replica::wire::Call;
use tokio::time::timeout;

use super::*;

/// Starts a node that joins the cluster of `member`.
async fn join(network: &MemoryNetwork, number: u8, member: &TestNode, config: Config) -> TestNode {
    let node = node_with(network, number, config).await;
    node.consensus.shared.voters.tracker.pause();
    let formation = member.consensus.formation();
    assert!(formation.is_some());
    let seed = Candidate { formation, ..member.candidate.clone() };
    node.consensus.step_towards_cluster(std::slice::from_ref(&seed), None).await;
    node
}

async fn voters(network: &MemoryNetwork, count: u8, config: &Config) -> Vec<TestNode> {
    let mut nodes = Vec::new();
    for number in 1..=count {
        nodes.push(node_with(network, number, config.clone()).await);
    }
    // These tests change the voter set manually.
    nodes.iter().for_each(|node| node.consensus.shared.voters.tracker.pause());
    form(&nodes).await;
    nodes
}

fn leader(nodes: &[TestNode]) -> &TestNode {
    let leads = |node: &&TestNode| node.consensus.status().role == Role::Leader;
    nodes.iter().find(leads).unwrap()
}

fn by_id(nodes: &[TestNode], id: NodeId) -> &TestNode {
    nodes.iter().find(|node| node.candidate.node == id).unwrap()
}

/// Waits until all nodes reach the same applied index, then compares their states.
async fn until_equal<'a>(nodes: impl Iterator<Item = &'a TestNode> + Clone) {
    let applied = || nodes.clone().map(|n| n.consensus.status().applied).collect::<BTreeSet<_>>();
    until("the same position", || applied().len() == 1).await;
    let digest =
        |node: &TestNode| node.consensus.shared.replica.state.with(|k| k.snapshot().digest());
    assert_eq!(nodes.map(digest).collect::<BTreeSet<_>>().len(), 1);
}

async fn until_following<'a>(nodes: impl Iterator<Item = &'a TestNode> + Clone) {
    let has_source = |node: &TestNode| node.consensus.status().follows.is_some();
    let has_session = |node: &TestNode| node.consensus.session().is_some();
    until("everybody fed", || nodes.clone().all(|node| has_source(node) && has_session(node)))
        .await;
}

/// Spawns a write loop. The returned closure stops it and returns the acknowledged count.
fn spawn_writer(node: &TestNode) -> impl AsyncFnOnce() -> u64 + use<> {
    let consensus = node.consensus.clone();
    let stop = Arc::new(AtomicBool::new(false));
    let stopped = Arc::clone(&stop);
    let writer = tokio::spawn(async move {
        let mut count = 0;
        while !stopped.load(Ordering::SeqCst) {
            let field = format!("load{}", count % 100);
            if consensus.submit(vec![hset(&field, &count.to_string())]).await.is_ok() {
                count += 1;
            }
        }
        count
    });
    async move || {
        stop.store(true, Ordering::SeqCst);
        writer.await.unwrap()
    }
}

fn small_log_config() -> Config {
    config_with(|it| it.snapshot_log_bytes = bytesize::ByteSize::kib(16))
}

#[tokio::test(start_paused = true)]
async fn observers_join_under_load_and_serve_reads_and_writes() {
    let network = MemoryNetwork::new(1);
    let nodes = voters(&network, 3, &Config::default()).await;
    write(&nodes[0], "before", "1").await.unwrap();
    let stop = spawn_writer(&nodes[1]);
    let mut observers = Vec::new();
    for number in 4..8 {
        observers.push(join(&network, number, &nodes[0], Config::default()).await);
    }
    until_following(observers.iter()).await;
    for (number, observer) in observers.iter().enumerate() {
        assert_eq!(read(observer, "before").await, bulk("1"));
        write(observer, &format!("own{number}"), "v").await.unwrap();
        assert_eq!(read(observer, &format!("own{number}")).await, bulk("v"));
        assert_eq!(observer.consensus.status().role, Role::Observer);
    }
    assert!(stop().await > 0);
    until_equal(nodes.iter().chain(&observers)).await;
    assert_eq!(leader(&nodes).consensus.status().members.len(), 3);
    let lag = observers[0].consensus.status().lag;
    assert!(lag.entries == 0 && lag.delay_p99 < Duration::from_millis(100), "{lag:?}");
}

#[tokio::test(start_paused = true)]
async fn an_observer_whose_source_dies_moves_on_and_misses_nothing() {
    let network = MemoryNetwork::new(1);
    let nodes = voters(&network, 3, &Config::default()).await;
    let observer = join(&network, 9, &nodes[0], Config::default()).await;
    until_following([&observer].into_iter()).await;
    let stop = spawn_writer(leader(&nodes));
    let source = observer.consensus.status().follows.unwrap();
    network.isolate(by_id(&nodes, source).candidate.placement.address);
    let moved = |node: &TestNode| node.consensus.status().follows.is_some_and(|id| id != source);
    until("another source", || moved(&observer)).await;
    write(&observer, "own", "v").await.unwrap();
    assert_eq!(read(&observer, "own").await, bulk("v"));
    assert!(stop().await > 0);
    network.heal();
    until_equal(nodes.iter().chain([&observer])).await;
    assert_eq!(observer.consensus.status().chunks, 0);
}

#[tokio::test(start_paused = true)]
async fn an_observer_learns_of_the_next_leader() {
    let network = MemoryNetwork::new(1);
    let nodes = voters(&network, 3, &Config::default()).await;
    let observer = join(&network, 9, &nodes[0], Config::default()).await;
    until_following([&observer].into_iter()).await;
    let dead = leader(&nodes);
    network.isolate(dead.candidate.placement.address);
    let since = Instant::now();
    write(&observer, "own", "v").await.unwrap();
    assert!(since.elapsed() < Duration::from_secs(3), "{:?}", since.elapsed());
    let new_leader = observer.consensus.status().leader.unwrap();
    assert_ne!(new_leader, dead.candidate.node);
    assert_eq!(by_id(&nodes, new_leader).consensus.status().role, Role::Leader);
    assert_eq!(read(&observer, "own").await, bulk("v"));
    // If its source became the leader, the observer switches to the isolated voter once it returns.
    network.heal();
    until_equal(nodes.iter().chain([&observer])).await;
    let avoids_leader = || observer.consensus.status().follows != Some(new_leader);
    until("a source that does not lead", avoids_leader).await;
}

#[tokio::test(start_paused = true)]
async fn twelve_observers_share_the_voters_that_do_not_lead() {
    let network = MemoryNetwork::new(1);
    let nodes = voters(&network, 3, &Config::default()).await;
    let mut observers = Vec::new();
    for number in 10..22 {
        observers
            .push(join(&network, number, &nodes[usize::from(number) % 3], Config::default()).await);
    }
    until_following(observers.iter()).await;
    let observer_count = |node: &TestNode| node.consensus.status().feeds;
    assert_eq!(observer_count(leader(&nodes)), 0);
    let shares: Vec<_> = nodes.iter().map(observer_count).filter(|count| *count > 0).collect();
    assert_eq!(shares.iter().sum::<usize>(), 12);
    assert!(shares.iter().all(|share| (5..=7).contains(share)), "{shares:?}");
    write(&observers[0], "own", "v").await.unwrap();
    until_equal(nodes.iter().chain(&observers)).await;
}

#[tokio::test(start_paused = true)]
async fn observers_feed_each_other_when_the_voters_are_full() {
    let config = config_with(|it| {
        it.followers_max = 2;
        it.followers_of_leader_max = 1;
    });
    let network = MemoryNetwork::new(1);
    let nodes = voters(&network, 3, &config).await;
    let mut observers = Vec::new();
    for number in 10..20 {
        observers.push(join(&network, number, &nodes[0], config.clone()).await);
    }
    until_following(observers.iter()).await;
    assert!(leader(&nodes).consensus.status().feeds <= 1);
    assert!(observers.iter().any(|node| node.consensus.status().feeds > 0));
    write(&observers[9], "own", "v").await.unwrap();
    until_equal(nodes.iter().chain(&observers)).await;
}

/// Starts `count` voters with a compacted log, about six chunks of state, and slow links.
async fn with_large_state(network: &MemoryNetwork, count: u8) -> Vec<TestNode> {
    let nodes = voters(network, count, &small_log_config()).await;
    let value = "x".repeat(512 * 1024);
    for round in 0..12 {
        write(&nodes[0], &format!("f{round}"), &value).await.unwrap();
    }
    let is_compacted = |node: &TestNode| node.consensus.shared.replica.log.purged().is_some();
    until("a log without its beginning", || nodes.iter().all(is_compacted)).await;
    network.set_default(Link { delay: Duration::from_millis(20), ..Link::default() });
    nodes
}

#[tokio::test(start_paused = true)]
async fn a_snapshot_resumes_where_the_stream_broke() {
    let network = MemoryNetwork::new(1);
    let nodes = with_large_state(&network, 1).await;
    let observer = join(&network, 9, &nodes[0], small_log_config()).await;
    let chunks = || observer.consensus.status().chunks;
    until("some chunks", || chunks() >= 3).await;
    let total =
        nodes[0].consensus.shared.replica.state.with(|k| k.snapshot().chunks().count() as u64);
    assert!(chunks() < total, "{} of {total}", chunks());
    network.isolate(observer.candidate.placement.address);
    until("a broken stream", || observer.consensus.status().follows.is_none()).await;
    assert_eq!(observer.consensus.status().applied, 0);
    network.heal();
    until_following([&observer].into_iter()).await;
    until_equal(nodes.iter().chain([&observer])).await;
    assert_eq!(chunks(), total);
    write(&observer, "own", "v").await.unwrap();
}

#[tokio::test(start_paused = true)]
#[ignore = "slow; `.ci/long slow-tests` runs it"]
async fn a_snapshot_completes_if_a_chunk_outlasts_the_leader_contact_timeout() {
    let network = MemoryNetwork::new(1);
    let nodes = with_large_state(&network, 3).await;
    // Half a MiB takes 2.9 s.
    let slow = Link { rate: NonZeroU32::new(180_000), ..Link::default() };
    for node in &nodes {
        network.set_link(node.candidate.placement.address, address(9), slow);
    }
    let observer = join(&network, 9, &nodes[0], small_log_config()).await;
    until("half of the snapshot", || observer.consensus.status().chunks >= 6).await;
    until_following([&observer].into_iter()).await;
    until_equal(nodes.iter().chain([&observer])).await;
}

#[tokio::test(start_paused = true)]
#[ignore = "slow; `.ci/long slow-tests` runs it"]
async fn a_snapshot_completes_if_a_chunk_outlasts_the_stall_timeout() {
    let network = MemoryNetwork::new(1);
    let nodes = with_large_state(&network, 3).await;
    let voter = nodes.iter().find(|node| node.consensus.status().role == Role::Follower).unwrap();
    network.isolate(voter.candidate.placement.address);
    let before = voter.consensus.status().applied;
    let value = "y".repeat(512 * 1024);
    for round in 0..4 {
        write(leader(&nodes), &format!("f{round}"), &value).await.unwrap();
    }
    let purged = || leader(&nodes).consensus.shared.replica.log.purged();
    let is_compacted = || purged().is_some_and(|id| id.index() > before);
    until("a log that the voter cannot go on from", is_compacted).await;
    // Half a MiB takes 13 s.
    let slow = Link { rate: NonZeroU32::new(40_000), ..Link::default() };
    for node in &nodes {
        network.set_link(node.candidate.placement.address, voter.candidate.placement.address, slow);
        network.set_link(node.candidate.placement.address, address(9), slow);
    }
    network.heal();
    let observer = join(&network, 9, &nodes[0], small_log_config()).await;
    let caught_up = |node: &TestNode| node.consensus.status().applied > before;
    let both = async {
        while !caught_up(voter) || !caught_up(&observer) {
            tokio::time::sleep(Duration::from_secs(1)).await;
        }
    };
    timeout(Duration::from_secs(400), both).await.expect("6 MiB take 160 s");
    // If the voter's session expired on the slow link, the observer has replaced it by now.
    let is_served = || observer.consensus.status().follows.is_some() || observer.consensus.votes();
    until("an observer that follows or votes", is_served).await;
    until_equal(nodes.iter().chain([&observer])).await;
}

#[tokio::test(start_paused = true)]
async fn a_snapshot_restarts_when_its_source_is_gone() {
    let network = MemoryNetwork::new(1);
    let nodes = with_large_state(&network, 3).await;
    let observer = join(&network, 9, &nodes[0], small_log_config()).await;
    until("some chunks", || observer.consensus.status().chunks >= 3).await;
    let source = observer.consensus.status().follows.unwrap();
    network.isolate(by_id(&nodes, source).candidate.placement.address);
    until_following([&observer].into_iter()).await;
    let alive = nodes.iter().filter(|node| node.candidate.node != source);
    until_equal(alive.chain([&observer])).await;
    write(&observer, "own", "v").await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn a_removed_voter_continues_as_an_observer() {
    let network = MemoryNetwork::new(1);
    let nodes = voters(&network, 3, &Config::default()).await;
    let stop = spawn_writer(leader(&nodes));
    let removed = nodes.iter().find(|n| n.consensus.status().role == Role::Follower).unwrap();
    let change = ChangeMembers::RemoveVoters([removed.candidate.node].into());
    leader(&nodes).consensus.shared.replica.raft().change_membership(change, false).await.unwrap();
    until_following([removed].into_iter()).await;
    write(removed, "own", "v").await.unwrap();
    assert_eq!(read(removed, "own").await, bulk("v"));
    assert!(stop().await > 0);
    until_equal(nodes.iter()).await;
    assert_eq!(removed.consensus.status().role, Role::Observer);
}

#[tokio::test(start_paused = true)]
async fn a_voter_removed_while_isolated_returns_as_an_observer() {
    let network = MemoryNetwork::new(1);
    let nodes = voters(&network, 3, &Config::default()).await;
    let removed = nodes.iter().find(|n| n.consensus.status().role == Role::Follower).unwrap();
    network.isolate(removed.candidate.placement.address);
    let change = ChangeMembers::RemoveVoters([removed.candidate.node].into());
    let change =
        leader(&nodes).consensus.shared.replica.raft().change_membership(change, false).await;
    change.unwrap();
    for round in 0..20 {
        write(leader(&nodes), &format!("f{round}"), "v").await.unwrap();
    }
    tokio::time::sleep(Duration::from_secs(5)).await;
    assert_eq!(removed.consensus.status().role, Role::Follower);
    network.heal();
    let observes = || removed.consensus.status().role == Role::Observer;
    until("the removal to come through", observes).await;
    until_following([removed].into_iter()).await;
    write(removed, "own", "v").await.unwrap();
    until_equal(nodes.iter()).await;
}

#[tokio::test(start_paused = true)]
async fn an_observer_under_load_becomes_a_voter_without_a_snapshot() {
    let network = MemoryNetwork::new(1);
    let nodes = voters(&network, 3, &Config::default()).await;
    let observer = join(&network, 9, &nodes[0], Config::default()).await;
    until_following([&observer].into_iter()).await;
    let stop = spawn_writer(&nodes[0]);
    let stop_observer = spawn_writer(&observer);
    tokio::time::sleep(Duration::from_millis(200)).await;
    let id = observer.candidate.node;
    let placement = observer.candidate.placement.clone();
    let raft = leader(&nodes).consensus.shared.replica.raft();
    let joined = timeout(TEST_TIMEOUT, raft.add_learner(id, placement, true)).await.unwrap();
    joined.unwrap();
    let change = ChangeMembers::AddVoterIds([id].into());
    raft.change_membership(change, true).await.unwrap();
    until("a fourth voter", || observer.consensus.status().voters.len() == 4).await;
    until("no source", || observer.consensus.status().follows.is_none()).await;
    assert_eq!(observer.consensus.status().role, Role::Follower);
    assert!(stop().await > 0 && stop_observer().await > 0);
    until_equal(nodes.iter().chain([&observer])).await;
    let status = observer.consensus.status();
    assert_eq!((status.chunks, observer.consensus.shared.replica.snapshot_index()), (0, 0));
}

#[tokio::test(start_paused = true)]
async fn a_removed_voter_that_stood_for_election_comes_back_as_an_observer() {
    let network = MemoryNetwork::new(1);
    let nodes = voters(&network, 3, &Config::default()).await;
    let removed = nodes.iter().find(|n| n.consensus.status().role == Role::Follower).unwrap();
    network.isolate(removed.candidate.placement.address);
    let raft = removed.consensus.shared.replica.raft();
    for _ in 0..3 {
        raft.trigger().elect(false).await.unwrap();
        tokio::time::sleep(Duration::from_secs(1)).await;
    }
    let change = ChangeMembers::RemoveVoters([removed.candidate.node].into());
    let change =
        leader(&nodes).consensus.shared.replica.raft().change_membership(change, false).await;
    change.unwrap();
    write(leader(&nodes), "f", "v").await.unwrap();
    let before = leader(&nodes).consensus.status().term;
    assert!(removed.consensus.status().term > before);
    network.heal();
    let observes = || removed.consensus.status().role == Role::Observer;
    until("the removal to come through", observes).await;
    until_following([removed].into_iter()).await;
    write(removed, "own", "v").await.unwrap();
    until_equal(nodes.iter()).await;
    assert!(leader(&nodes).consensus.status().term > before);
}

#[tokio::test(start_paused = true)]
async fn the_relay_pause_does_not_delay_sequential_writes_of_an_observer() {
    let network = MemoryNetwork::new(1);
    let relay_pause = Duration::from_secs(10);
    let config = config_with(|it| it.relay_pause = relay_pause);
    let voters = voters(&network, 3, &config).await;
    let observer = join(&network, 4, &voters[0], config).await;
    until_following([&observer].into_iter()).await;
    tokio::time::sleep(relay_pause).await;
    let started = Instant::now();
    for round in 0..10 {
        write(&observer, &format!("f{round}"), "v").await.unwrap();
    }
    assert!(started.elapsed() < relay_pause, "{:?}", started.elapsed());
    // Further writes are batched.
    for round in 0..10 {
        write(&voters[0], &format!("g{round}"), "v").await.unwrap();
    }
    until_equal([&voters[0], &observer].into_iter()).await;
}

#[tokio::test(start_paused = true)]
async fn a_new_observer_soon_leaves_a_far_voter_for_a_near_one() {
    let network = MemoryNetwork::new(1);
    let mut nodes = voters(&network, 3, &Config::default()).await;
    nodes.sort_by_key(|node| node.consensus.status().role == Role::Leader);
    let [near, far] = [&nodes[0], &nodes[1]];
    let slow = Link { delay: Duration::from_millis(60), ..Link::default() };
    network.set_link(far.candidate.placement.address, address(10), slow);
    let observer = join(&network, 10, far, Config::default()).await;
    until_following([&observer].into_iter()).await;
    let follows =
        |node: &TestNode| observer.consensus.status().follows == Some(node.candidate.node);
    assert!(follows(far));
    // A whole node has a link to each replica for its messages.
    let links = &observer.consensus.shared.replica.links;
    let peer = links.peer(near.candidate.node, &near.candidate.placement);
    links.call(&peer, &Call::Clock, TEST_TIMEOUT).await.unwrap();
    timeout(Duration::from_secs(1), until("the near voter", || follows(near))).await.unwrap();
    write(&observer, "own", "v").await.unwrap();
    until_equal(nodes.iter().chain([&observer])).await;
}

#[tokio::test(start_paused = true)]
async fn a_live_source_that_appears_is_tried_before_the_remaining_dead_ones() {
    let network = MemoryNetwork::new(1);
    let nodes = voters(&network, 1, &Config::default()).await;
    let source = &nodes[0];
    let joiner = node(&network, 2).await;
    let shared = &joiner.consensus.shared;
    let dead = (10..16).map(|number| {
        let placement =
            Placement { address: address(number), ..source.candidate.placement.clone() };
        (NodeId::from_random(number.into()), placement)
    });
    shared.observers.upstream.add_known(dead);
    let settings = *source.consensus.shared.replica.state.settings.borrow();
    let sent = network.trace().sent;
    shared.replica.enter(source.consensus.shared.replica.links.formation(), settings);
    until("a dial to a dead node", || network.trace().sent > sent).await;

    joiner.transport.reach(source.candidate.placement.address).await.unwrap();
    let Candidate { node, placement, .. } = source.candidate.clone();
    shared.observers.upstream.add_known([(node, placement)]);
    let appeared = Instant::now();
    until("a source", || joiner.consensus.status().follows.is_some()).await;
    // In virtual time. Three attempts at each dead node would take 18 seconds.
    assert!(appeared.elapsed() < Duration::from_secs(3), "{:?}", appeared.elapsed());
}

#[tokio::test(start_paused = true)]
async fn a_node_that_learns_of_its_vote_while_it_leaves_stays_for_the_quorum() {
    let network = MemoryNetwork::new(1);
    let nodes = voters(&network, 1, &Config::default()).await;
    let leader = &nodes[0];
    let dying = join(&network, 2, leader, Config::default()).await;
    let leaver = join(&network, 3, leader, Config::default()).await;
    until_following([&dying, &leaver].into_iter()).await;

    network.isolate(leaver.candidate.placement.address);
    let added = [&dying, &leaver].map(|it| (it.candidate.node, it.candidate.placement.clone()));
    let raft = leader.consensus.shared.replica.raft();
    raft.change_membership(ChangeMembers::AddVoters(added.into()), true).await.unwrap();
    leaver.consensus.hand_over().await;
    assert!(!leaver.consensus.shared.replica.votes());

    network.heal();
    network.isolate(dying.candidate.placement.address);
    // The leader's planner is paused, so the vote cannot move.
    timeout(Duration::from_secs(5), leaver.consensus.leave()).await.unwrap_err();
    assert!(leaver.consensus.shared.replica.votes());
}
