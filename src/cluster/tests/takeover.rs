//! Tests of a cluster whose two voters share a host but cannot reach each other: one continues
//! alone, and the other then follows it.
//!
//! Both processes keep running here; the simulator also covers a stopped process.

use std::time::Duration;

use quorate_disk::locks::Place;
use quorate_net::transport::Link;
use tokio::time::Instant;

use super::recovery::{World, epoch, gossip_until};
use super::*;
use crate::DiscoveryState;
use crate::recovery::machine::Event;
use crate::recovery::machine::change::{Change, Start};
use crate::recovery::machine::observation::Observation;

async fn take_over(shared: &Recovery, other: NodeId, next: FormationId) -> Result<bool, Error> {
    let before = shared.replica.links.formation();
    let start = Start { before, next, rival: Some(other), ..Start::default() };
    shared.driver.change(Change::Found(Box::new(start))).await
}

/// Partitions two nodes and waits for a takeover. Returns the winner and the loser.
async fn partition_pair<'a>(world: &World, nodes: &'a [TestNode]) -> (&'a TestNode, &'a TestNode) {
    let address_of = |number: usize| nodes[number].candidate.placement.address;
    world.network.cut(address_of(0), address_of(1));
    world.network.cut(address_of(1), address_of(0));
    until("one to go on", || nodes.iter().any(|node| epoch(node) == 2)).await;
    let (winner, loser): (Vec<_>, Vec<_>) = nodes.iter().partition(|node| epoch(node) == 2);
    (winner[0], loser[0])
}

#[tokio::test(start_paused = true)]
async fn one_of_a_partitioned_pair_takes_over_and_the_other_rejoins() {
    for writer in 0..2 {
        let world = World::new();
        let nodes = world.nodes(2).await;
        for round in 0..50 {
            write(&nodes[round % 2], &format!("f{round}"), "v").await.unwrap();
        }
        let partitioned_at = Instant::now();
        let (winner, loser) = partition_pair(&world, &nodes).await;
        assert_eq!(write(winner, "after", "v").await, Ok(vec![Reply::Integer(1)]));
        assert!(
            partitioned_at.elapsed() < Duration::from_secs(3),
            "{:?}",
            partitioned_at.elapsed()
        );
        // A write sent during the partition is applied once, or its outcome is unknown.
        let late = nodes[writer].consensus.clone();
        let late = tokio::spawn(async move { late.submit(vec![hset("late", "v")]).await });
        tokio::time::sleep(Duration::from_secs(5)).await;
        assert_eq!((epoch(winner), epoch(loser)), (2, 1), "it has yet to reach the other");
        let halted = loser.consensus.status().halted.unwrap();
        assert!(halted.contains("went on without this one"), "{halted}");
        world.network.heal();
        until("the other to follow", || epoch(loser) == 2 && loser.consensus.session().is_some())
            .await;
        assert_eq!(
            winner.consensus.formation(),
            Some(loser.consensus.shared.replica.links.formation())
        );
        assert!(matches!(late.await.unwrap(), Ok(_) | Err(Error::Unknown)));
        for node in [winner, loser] {
            for round in 0..50 {
                assert_eq!(read(node, &format!("f{round}")).await, bulk("v"));
            }
            assert_eq!(read(node, "after").await, bulk("v"));
        }
        until("two voters", || nodes.iter().all(|node| node.consensus.status().voters.len() == 2))
            .await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_loser_that_is_cut_off_before_the_snapshot_waits_until_the_winner_is_dead() {
    let world = World::new();
    let nodes = world.nodes(2).await;
    write(&nodes[0], "f", "v").await.unwrap();
    for node in &nodes {
        assert_eq!(read(node, "f").await, bulk("v"));
    }
    let (winner, loser) = partition_pair(&world, &nodes).await;
    write(winner, "g", "v").await.unwrap();
    let shared = &loser.consensus.shared;
    let discovery = DiscoveryState { is_settled: true, may_bootstrap: true, ..Default::default() };
    shared.observe(Observation::Discovered(Box::new(discovery)));
    let next = winner.consensus.formation().unwrap();
    let member = Candidate { formation: Some(next), ..winner.candidate.clone() };
    shared.driver.ask(Event::SuccessorSeen { next, members: vec![member] }).await.unwrap();
    // Gossip loses the winner.
    loser.consensus.step_towards_cluster(&[], None).await;

    tokio::time::sleep(TEST_TIMEOUT).await;
    assert_eq!(loser.consensus.formation(), None);
    let reason = loser.consensus.wait_reason().unwrap();
    assert!(reason.contains(&winner.candidate.placement.address.to_string()), "{reason}");

    world.kill(winner);
    until("a later epoch", || epoch(loser) == 3 && loser.consensus.has_leader()).await;
    assert_ne!(shared.replica.links.formation().branch(), next.branch());
    assert_eq!(read(loser, "f").await, bulk("v"));
    assert!(loser.consensus.take_warning().unwrap().contains("later writes may be lost"));
}

#[tokio::test(start_paused = true)]
#[ignore = "slow; `.ci/long slow-tests` runs it"]
async fn takeover_works_after_three_voters_shrink_to_two() {
    for victim in 0..3 {
        let world = World::new();
        let mut nodes = world.nodes(3).await;
        write(&nodes[victim], "f", "v").await.unwrap();
        world.kill(&nodes.remove(victim));
        let has_two = |node: &TestNode| node.consensus.shared.replica.voters().len() == 2;
        until("two voters", || nodes.iter().all(has_two)).await;
        let (winner, _) = partition_pair(&world, &nodes).await;
        assert_eq!(write(winner, "g", "v").await, Ok(vec![Reply::Integer(1)]));
        assert_eq!(read(winner, "f").await, bulk("v"));
    }
}

#[tokio::test(start_paused = true)]
async fn a_short_partition_causes_no_takeover() {
    let world = World::new();
    let nodes = world.nodes(2).await;
    write(&nodes[0], "f", "v").await.unwrap();
    for _ in 0..5 {
        world.network.isolate(nodes[1].candidate.placement.address);
        tokio::time::sleep(Duration::from_millis(800)).await;
        world.network.heal();
        write(&nodes[0], "g", "v").await.unwrap();
        // The follower learns of the quorum after the write. An earlier cut would extend this one.
        let has_recovered = |node: &TestNode| node.consensus.shared.machine().silence().is_zero();
        let recovered = until("both to see a quorum", || nodes.iter().all(has_recovered));
        // The clock is simulated. A retraction that waits for the next report takes longer.
        timeout(Duration::from_millis(250), recovered).await.unwrap();
    }
    assert_eq!((epoch(&nodes[0]), epoch(&nodes[1])), (1, 1));
}

#[tokio::test(start_paused = true)]
async fn the_loser_skips_an_epoch_if_the_winner_dies_without_sharing_its_state() {
    let world = World::new();
    let nodes = world.nodes(2).await;
    write(&nodes[0], "f", "v").await.unwrap();
    let (winner, loser) = partition_pair(&world, &nodes).await;
    world.kill(winner);
    assert!(write(loser, "g", "v").await.is_ok());
    assert_eq!(read(loser, "f").await, bulk("v"));
    assert_eq!(epoch(loser), 3);
}

#[tokio::test(start_paused = true)]
async fn the_loser_waits_if_the_dead_winner_had_shared_its_state() {
    let world = World::new();
    let nodes = world.nodes(2).await;
    let (winner, loser) = partition_pair(&world, &nodes).await;
    write(winner, "f", "v").await.unwrap();
    let third = world.node(3).await;
    let both = [winner, &third];
    gossip_until("a session", &both, || third.consensus.session().is_some()).await;
    until("the end of the other's session", || winner.consensus.status().sessions == 2).await;
    world.kill(winner);
    until("a halt that is told", || {
        let halted = loser.consensus.status().halted;
        halted.is_some_and(|halted| halted.contains("has died since"))
    })
    .await;
    assert_eq!(epoch(loser), 1);
    until("the third to go on", || epoch(&third) == 3).await;
    assert_eq!(read(&third, "f").await, bulk("v"));
    world.network.heal();
    world.kill(winner);
    gossip_until("the other to follow", &[loser, &third], || epoch(loser) == 3).await;
    gossip_until("a session", &[loser, &third], || loser.consensus.session().is_some()).await;
    assert_eq!(read(loser, "f").await, bulk("v"));
}

#[tokio::test(start_paused = true)]
async fn takeover_is_abandoned_if_already_claimed_or_the_vote_may_be_lost() {
    let world = World::new();
    let nodes = world.nodes(2).await;
    let leads = |node: &&TestNode| node.consensus.shared.replica.is_leader();
    let (leaders, others): (Vec<_>, Vec<_>) = nodes.iter().partition(leads);
    let leader = &leaders[0].consensus.shared;
    let other = &others[0].consensus.shared;
    let before = leader.replica.links.formation();
    leader.voters.tracker.pause();
    let address_of = |shared: &Recovery| shared.replica.placement.address;
    world.network.cut(address_of(leader), address_of(other));
    world.network.cut(address_of(other), address_of(leader));
    // Start removing the leader from the voter set.
    let voters = [other.replica.node].into();
    let replica = Arc::clone(&leader.replica);
    let planned_on = *replica.membership().log_id();
    let change_task =
        tokio::spawn(async move { replica.set_voters(voters, planned_on).await.is_ok() });
    let has_change = || leader.replica.membership().membership().get_joint_config().len() == 2;
    until("the change in the log", has_change).await;
    assert_eq!(take_over(leader, other.replica.node, before.next(7)).await, Ok(false));
    assert_eq!(leader.replica.links.host.claim_over(before).unwrap(), None);
    assert!(!change_task.await.unwrap(), "its engine has stopped");
    // The leader claims the formation first.
    assert!(leader.replica.links.host.claim(before, before.next(8), leader.replica.node).unwrap());
    assert_eq!(take_over(other, leader.replica.node, before.next(9)).await, Ok(false));
    leader.replica.links.host.settle(before);
    world.network.heal();
    for node in &nodes {
        write(node, "f", "v").await.unwrap();
        assert_eq!(epoch(node), 1);
        assert!(node.consensus.shared.replica.check_running().is_ok());
    }
}

#[tokio::test(start_paused = true)]
async fn either_node_can_take_over_while_the_second_is_being_promoted() {
    for survivor in 0..2 {
        let world = World::new();
        let nodes = [world.node(1).await, world.node(2).await];
        let first = &nodes[0];
        let second = &nodes[1];
        first.consensus.form_alone().await.unwrap();
        write(first, "f", "v").await.unwrap();
        // Slow the links enough to observe the joint configuration.
        world.network.set_default(Link { delay: Duration::from_millis(50), ..Link::default() });
        let formation = first.consensus.formation();
        let seed = Candidate { formation, ..first.candidate.clone() };
        second.consensus.step_towards_cluster(std::slice::from_ref(&seed), None).await;
        let membership = || nodes[survivor].consensus.shared.replica.membership();
        until("the change", || membership().membership().get_joint_config().len() == 2).await;
        for node in &nodes {
            world.network.isolate(node.candidate.placement.address);
        }
        let alone = &nodes[survivor].consensus;
        let other = nodes[1 - survivor].candidate.node;
        let next = alone.shared.replica.links.formation().next(7);
        assert_eq!(take_over(&alone.shared, other, next).await, Ok(true));
        assert_eq!(write(&nodes[survivor], "g", "v").await, Ok(vec![Reply::Integer(1)]));
        assert_eq!(read(&nodes[survivor], "f").await, bulk("v"));
    }
}

#[tokio::test(start_paused = true)]
async fn two_on_different_hosts_wait_for_each_other() {
    let network = MemoryNetwork::new(1);
    let mut nodes = Vec::new();
    for number in 1..=2 {
        let address_of = Place::Memory(quorate_disk::locks::MemoryHost::default());
        nodes.push(node_on(&network, number, Config::default(), &address_of).await);
    }
    form(&nodes).await;
    write(&nodes[0], "f", "v").await.unwrap();
    network.isolate(nodes[1].candidate.placement.address);
    tokio::time::sleep(Duration::from_secs(20)).await;
    assert_eq!((epoch(&nodes[0]), epoch(&nodes[1])), (1, 1));
    let halted = nodes[0].consensus.status().halted.unwrap();
    assert!(halted.contains("no leader with a quorum of the 2 voters"), "{halted}");
    let replies = nodes[0].consensus.read(nodes[0].consensus.now(), &[hget("f")]);
    assert_eq!(replies, [bulk("v")], "local reads go on");
    network.heal();
    write(&nodes[0], "g", "v").await.unwrap();
    until("the end of the halt", || nodes[0].consensus.status().halted.is_none()).await;
    assert_eq!(epoch(&nodes[0]), 1);
}

#[tokio::test(start_paused = true)]
async fn a_takeover_waits_for_the_lease_that_it_has_just_promised() {
    let world = World::new();
    let nodes = world.nodes(2).await;
    let leads = |node: &&TestNode| node.consensus.shared.replica.is_leader();
    let (leaders, others): (Vec<_>, Vec<_>) = nodes.iter().partition(leads);
    let leader = &leaders[0].consensus.shared;
    let other = &others[0].consensus.shared;
    leaders[0].consensus.confirm_read().await.unwrap();
    assert!(leader.requests.confirm_by_lease().await.is_some());
    world.network.isolate(leader.replica.placement.address);
    // The follower decided to take over before the leader woke up.
    assert_eq!(
        take_over(other, leader.replica.node, other.replica.links.formation().next(7)).await,
        Ok(true)
    );
    assert!(leader.requests.confirm_by_lease().await.is_none());
}

#[tokio::test(start_paused = true)]
async fn a_leave_with_a_session_id_of_an_earlier_formation_ends_no_other_session() {
    let world = World::new();
    let nodes = world.nodes(2).await;
    let (winner, loser) = partition_pair(&world, &nodes).await;
    write(winner, "before", "v").await.unwrap();
    let session = winner.consensus.session();
    let voters = &winner.consensus.shared.voters;
    leave::handle_leave(voters, loser.candidate.node, session, true).await;
    write(winner, "after", "v").await.unwrap();
    assert_eq!(winner.consensus.session(), session);
}
