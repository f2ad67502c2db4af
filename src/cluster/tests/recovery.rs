//! Tests that a cluster recovers after a majority of its in-memory voters has died on one host.
//!
//! The decision itself is tested in `fast_decision`.

use std::time::Duration;

use quorate_data::command::{Command, Operation};
use quorate_disk::locks::{MemoryHost, Place};
use quorate_net::transport::{Link, MemoryNetwork};
use tokio::time::Instant;

use super::*;

pub(super) struct World {
    pub(super) network: MemoryNetwork,
    host: MemoryHost,
}

impl World {
    pub(super) fn new() -> Self {
        Self { network: MemoryNetwork::new(1), host: MemoryHost::default() }
    }

    pub(super) async fn nodes(&self, count: u8) -> Vec<TestNode> {
        let mut nodes = Vec::new();
        for number in 1..=count {
            nodes.push(self.node(number).await);
        }
        form(&nodes).await;
        nodes
    }

    pub(super) async fn node(&self, number: u8) -> TestNode {
        node_on(&self.network, number, Config::default(), &Place::Memory(self.host.clone())).await
    }

    /// Simulates `kill -9` as the other nodes observe it.
    pub(super) fn kill(&self, node: &TestNode) {
        self.network.isolate(node.candidate.placement.address);
        self.host.kill(node.candidate.node);
    }
}

pub(super) fn epoch(node: &TestNode) -> u64 {
    node.consensus.shared.replica.links.formation().epoch
}

/// Simulates gossip-driven join steps until `ready` returns `true`.
pub(super) async fn gossip_until(what: &str, nodes: &[&TestNode], mut ready: impl FnMut() -> bool) {
    let deadline = Instant::now() + Duration::from_secs(30);
    while !ready() {
        assert!(Instant::now() < deadline, "waited in vain for {what}");
        for node in nodes {
            let others = nodes.iter().filter(|other| other.candidate.node != node.candidate.node);
            let others: Vec<_> = others
                .map(|other| Candidate {
                    formation: other.consensus.formation(),
                    ..other.candidate.clone()
                })
                .collect();
            node.consensus.step_towards_cluster(&others, None).await;
        }
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
}

#[tokio::test(start_paused = true)]
async fn the_survivor_of_two_processes_on_a_host_keeps_every_write() {
    for victim in 0..2 {
        let world = World::new();
        let nodes = world.nodes(2).await;
        let dead = &nodes[victim];
        let alive = &nodes[1 - victim];
        for round in 0..50 {
            write(&nodes[round % 2], &format!("f{round}"), "v").await.unwrap();
        }
        world.kill(dead);
        let killed_at = Instant::now();
        assert_eq!(write(alive, "after", "v").await, Ok(vec![Reply::Integer(1)]));
        assert!(killed_at.elapsed() < Duration::from_secs(1), "{:?}", killed_at.elapsed());
        for round in 0..50 {
            assert_eq!(read(alive, &format!("f{round}")).await, bulk("v"));
        }
        let status = alive.consensus.status();
        assert_eq!((status.formation.epoch, status.voters.len()), (2, 1));
        assert!(status.origin.unwrap().contains("1 of 2 voters"));
        until("the end of the dead one's session", || alive.consensus.status().sessions == 1).await;
        assert!(killed_at.elapsed() < Duration::from_secs(1), "{:?}", killed_at.elapsed());
        assert!(alive.consensus.shared.replica.check_running().is_ok());
    }
}

#[tokio::test(start_paused = true)]
async fn a_lagging_node_does_not_recover_from_a_stale_voter_set() {
    let world = World::new();
    let voter = world.node(1).await;
    let late = world.node(2).await;
    voter.consensus.form_alone().await.unwrap();
    voter.consensus.shared.voters.tracker.pause();
    let value = "x".repeat(512 * 1024);
    for round in 0..40 {
        write(&voter, &format!("f{round}"), &value).await.unwrap();
    }
    world.network.set_default(Link { delay: Duration::from_millis(20), ..Link::default() });
    let formation = voter.consensus.formation();
    let seed = Candidate { formation, ..voter.candidate.clone() };
    late.consensus.step_towards_cluster(std::slice::from_ref(&seed), None).await;
    let log_len = || late.consensus.shared.replica.log.size().0;
    until("some of the log", || log_len() > 5).await;
    assert!(log_len() < 40, "{}", log_len());
    world.kill(&voter);
    tokio::time::sleep(Duration::from_secs(5)).await;
    assert_eq!((epoch(&late), late.consensus.status().role), (1, Role::Observer));
    let reason = late.consensus.shared.machine().halt_reason(Instant::now()).unwrap();
    assert!(reason.contains("committed entries"), "{reason}");
}

#[tokio::test(start_paused = true)]
async fn writes_in_flight_when_the_leader_dies_apply_once() {
    let world = World::new();
    let nodes = world.nodes(2).await;
    let leader = nodes[0].consensus.status().leader.unwrap();
    let (dead, alive): (Vec<_>, Vec<_>) = nodes.iter().partition(|n| n.candidate.node == leader);
    let writer = alive[0].consensus.clone();
    let writes = tokio::spawn(async move {
        let mut done = 0i64;
        for _ in 0..200 {
            let increment = vec![Command::parse(&["INCR".into(), "n".into()]).unwrap()];
            let requests = increment.into_iter().map(|c| Request::One(Operation::new(0, c)));
            let replies = writer.submit(requests.collect()).await.unwrap();
            done += 1;
            assert_eq!(replies, [Reply::Integer(done)]);
        }
    });
    tokio::time::sleep(Duration::from_millis(5)).await;
    world.kill(dead[0]);
    writes.await.unwrap();
    assert_eq!(epoch(alive[0]), 2);
}

#[tokio::test(start_paused = true)]
async fn two_survivors_of_five_agree_on_one_epoch_and_keep_their_clients_answers() {
    let world = World::new();
    let nodes = world.nodes(5).await;
    for (round, node) in nodes.iter().enumerate() {
        write(node, &format!("f{round}"), "v").await.unwrap();
    }
    let sessions: Vec<_> = nodes[3..].iter().map(|node| node.consensus.session()).collect();
    nodes[..3].iter().for_each(|node| world.kill(node));
    let killed_at = Instant::now();
    let (first, second) = tokio::join!(write(&nodes[3], "a", "v"), write(&nodes[4], "b", "v"));
    assert_eq!((first, second), (Ok(vec![Reply::Integer(1)]), Ok(vec![Reply::Integer(1)])));
    assert!(killed_at.elapsed() < Duration::from_secs(1), "{:?}", killed_at.elapsed());
    assert_eq!(nodes[3].consensus.formation(), nodes[4].consensus.formation());
    assert_eq!(epoch(&nodes[3]), 2);
    for (round, _) in nodes.iter().enumerate() {
        for survivor in &nodes[3..] {
            assert_eq!(read(survivor, &format!("f{round}")).await, bulk("v"));
        }
    }
    let sessions_after: Vec<_> = nodes[3..].iter().map(|node| node.consensus.session()).collect();
    assert_eq!(sessions_after, sessions, "a survivor's session goes on");
}

#[tokio::test(start_paused = true)]
async fn a_node_that_follows_does_not_go_back_to_an_older_epoch_or_form_another() {
    let world = World::new();
    let node = world.node(1).await;
    let shared = &node.consensus.shared;
    let old = FormationId::first(7);
    let next = old.next(8);
    shared.replica.links.set_formation(next);
    let other = Candidate {
        node: NodeId::from_random(2),
        placement: Placement::new("other", address(2)),
        formation: Some(old),
        is_forming: false,
    };
    let expect = Some(Expect { nodes: 2, voters: 2 });
    node.consensus.step_towards_cluster(&[other], expect).await;
    assert_eq!(shared.replica.links.formation(), next);
    assert!(!shared.replica.has_entries());
}

#[tokio::test(start_paused = true)]
async fn without_host_locks_recovery_needs_an_operator() {
    let network = MemoryNetwork::new(1);
    let mut nodes = Vec::new();
    for number in 1..=3 {
        nodes.push(node_on(&network, number, Config::default(), &Place::Nowhere).await);
    }
    form(&nodes).await;
    write(&nodes[0], "f", "v").await.unwrap();
    let refused = nodes[0].consensus.recover().await.unwrap_err();
    assert!(refused.to_string().contains("leader with a quorum"), "{refused}");
    let address = |node: &TestNode| node.candidate.placement.address;
    network.isolate(address(&nodes[1]));
    network.isolate(address(&nodes[2]));
    tokio::time::sleep(Duration::from_secs(20)).await;
    assert_eq!(epoch(&nodes[0]), 1);
    let recovered = nodes[0].consensus.recover().await.unwrap();
    assert_eq!((recovered.voters, recovered.formation.epoch), (3, 2));
    assert!(recovered.formation.follows(recovered.before));
    assert_eq!(write(&nodes[0], "g", "v").await, Ok(vec![Reply::Integer(1)]));
    // One node of the old epoch returns without a quorum and follows the new epoch.
    network.isolate(address(&nodes[2]));
    network.heal();
    network.isolate(address(&nodes[2]));
    let reachable: Vec<_> = nodes[..2].iter().collect();
    gossip_until("the other to follow", &reachable, || epoch(&nodes[1]) == 2).await;
    gossip_until("a session", &reachable, || nodes[1].consensus.session().is_some()).await;
    assert_eq!(read(&nodes[1], "g").await, bulk("v"));
    assert_eq!(write(&nodes[1], "h", "v").await, Ok(vec![Reply::Integer(1)]));
    assert!(nodes[1].consensus.shared.replica.check_running().is_ok());
}

#[tokio::test(start_paused = true)]
async fn a_quorum_of_the_old_epoch_yields_to_a_recovery_and_their_logs_do_not_mix() {
    let network = MemoryNetwork::new(1);
    let mut nodes = Vec::new();
    for number in 1..=3 {
        nodes.push(node_on(&network, number, Config::default(), &Place::Nowhere).await);
    }
    form(&nodes).await;
    network.isolate(nodes[0].candidate.placement.address);
    tokio::time::sleep(Duration::from_secs(5)).await;
    nodes[0].consensus.recover().await.unwrap();
    write(&nodes[1], "old", "v").await.unwrap();
    write(&nodes[0], "new", "v").await.unwrap();
    network.heal();
    let all: Vec<_> = nodes.iter().collect();
    let is_merged = || nodes.iter().all(|it| epoch(it) == 2 && it.consensus.shared.is_current());
    gossip_until("one cluster", &all, is_merged).await;
    assert_ne!(read(&nodes[2], "new").await, Reply::Nil);
    assert_eq!(read(&nodes[0], "old").await, Reply::Nil);
    assert!(nodes[1].consensus.take_diverged().unwrap().is_replaced, "its writes are to be saved");
}

#[tokio::test(start_paused = true)]
async fn the_session_of_a_dead_process_ends_at_once() {
    let world = World::new();
    let nodes = world.nodes(3).await;
    let leader = nodes[0].consensus.status().leader.unwrap();
    let dead = nodes.iter().find(|node| node.candidate.node != leader).unwrap();
    let alive = nodes.iter().find(|node| node.candidate.node == leader).unwrap();
    world.kill(dead);
    let killed_at = Instant::now();
    until("two sessions", || alive.consensus.status().sessions == 2).await;
    assert!(killed_at.elapsed() < Duration::from_millis(200), "{:?}", killed_at.elapsed());
    assert!(alive.consensus.shared.voters.is_gone(dead.candidate.node));
    assert_eq!(epoch(alive), 1, "a majority lives");
}

#[tokio::test(start_paused = true)]
async fn a_leader_that_is_proven_dead_is_succeeded_at_once_and_its_session_ends() {
    let world = World::new();
    let nodes = world.nodes(3).await;
    let leader = nodes[0].consensus.status().leader.unwrap();
    let (dead, alive): (Vec<_>, Vec<_>) = nodes.iter().partition(|n| n.candidate.node == leader);
    write(dead[0], "before", "v").await.unwrap();
    world.kill(dead[0]);
    let killed_at = Instant::now();
    for node in &alive {
        write(node, "after", "v").await.unwrap();
    }
    until("the end of the session", || alive.iter().all(|n| n.consensus.status().sessions == 2))
        .await;
    // Faster than an election timeout.
    assert!(killed_at.elapsed() < Duration::from_millis(200), "{:?}", killed_at.elapsed());
    assert_eq!(read(alive[0], "before").await, bulk("v"));
    assert!(alive.iter().all(|node| epoch(node) == 1));
}

#[tokio::test(start_paused = true)]
async fn the_voter_with_the_longest_log_succeeds_a_dead_leader() {
    for behind in 0..2 {
        let world = World::new();
        let nodes = world.nodes(3).await;
        let leader = nodes[0].consensus.status().leader.unwrap();
        let (dead, alive): (Vec<_>, Vec<_>) =
            nodes.iter().partition(|n| n.candidate.node == leader);
        let address_of = |node: &TestNode| node.candidate.placement.address;
        world.network.cut(address_of(dead[0]), address_of(alive[behind]));
        write(dead[0], "before", "v").await.unwrap();
        let last = |node: &TestNode| node.consensus.shared.replica.log.last_index();
        assert!(last(alive[behind]) < last(alive[1 - behind]));
        world.network.heal();
        world.kill(dead[0]);
        let killed_at = Instant::now();
        write(alive[behind], "after", "v").await.unwrap();
        // Faster than an election timeout.
        assert!(
            killed_at.elapsed() < Duration::from_millis(200),
            "{behind}: {:?}",
            killed_at.elapsed()
        );
        assert_eq!(read(alive[behind], "before").await, bulk("v"));
    }
}

#[tokio::test(start_paused = true)]
async fn a_leader_on_another_host_is_told_of_a_death() {
    let network = MemoryNetwork::new(1);
    let host = MemoryHost::default();
    let mut nodes = Vec::new();
    for number in 1..=3 {
        let place = if number == 1 { Place::Nowhere } else { Place::Memory(host.clone()) };
        nodes.push(node_on(&network, number, Config::default(), &place).await);
    }
    form(&nodes).await;
    let leader = nodes[0].consensus.status().leader.unwrap();
    if leader != nodes[0].candidate.node {
        let old_leader = nodes.iter().find(|node| node.candidate.node == leader).unwrap();
        assert!(old_leader.consensus.shared.replica.transfer_to(nodes[0].candidate.node).await);
        until("another leader", || nodes[0].consensus.shared.replica.is_leader()).await;
    }
    write(&nodes[1], "f", "v").await.unwrap();
    network.isolate(nodes[2].candidate.placement.address);
    host.kill(nodes[2].candidate.node);
    let killed_at = Instant::now();
    until("two sessions", || nodes[0].consensus.status().sessions == 2).await;
    assert!(killed_at.elapsed() < Duration::from_millis(500), "{:?}", killed_at.elapsed());
    assert!(nodes[0].consensus.shared.voters.is_gone(nodes[2].candidate.node));
}
