//! Tests that a node which restarts on another host is not taken for dead because of the lock file
//! that it has left on the old one.

use quorate_disk::locks::{Evidence, MemoryHost};
use quorate_disk::log::{SimDisk, Survival as PowerCut};

use super::*;

async fn durable_node(
    network: &MemoryNetwork,
    number: u8,
    host: &MemoryHost,
    disk: &SimDisk,
) -> TestNode {
    let store =
        Store::open(Arc::new(disk.clone()), NodeId::from_random(u64::from(number))).unwrap();
    node_with_store(network, number, Config::default(), &Place::Memory(host.clone()), store).await
}

#[tokio::test(start_paused = true)]
async fn a_moved_node_keeps_its_session_and_its_old_lock_proves_nothing() {
    let network = MemoryNetwork::new(1);
    let host = MemoryHost::default();
    let disk = SimDisk::new();
    let mut nodes = vec![
        durable_node(&network, 1, &host, &SimDisk::new()).await,
        durable_node(&network, 2, &MemoryHost::default(), &SimDisk::new()).await,
        durable_node(&network, 3, &host, &disk).await,
    ];
    form(&nodes).await;
    let killed = nodes.remove(2);
    write(&killed, "f", "v").await.unwrap();
    let id = killed.candidate.node;
    let neighbour = &nodes[0].consensus;
    until("all sessions", || neighbour.status().sessions == 3).await;
    network.isolate(address(3));
    let disk = disk.power_cut(PowerCut::Everything);
    host.kill(id);
    let mut dead = neighbour.dead();
    drop(timeout(TEST_TIMEOUT, dead.wait_for(|dead| dead.contains(&id))).await.unwrap().unwrap());
    until("the end of its session", || neighbour.status().sessions == 2).await;
    let moved = durable_node(&network, 4, &MemoryHost::default(), &disk).await;
    for node in &nodes {
        node.consensus.set_addresses([(id, address(4))].into());
    }
    until("a session", || moved.consensus.session().is_some()).await;
    let session = moved.consensus.session().unwrap();
    until("a void lock", || neighbour.shared.replica.links.host.evidence(id) == Evidence::Unknown)
        .await;
    write(&moved, "f", "w").await.unwrap();
    assert_eq!(moved.consensus.session(), Some(session));
}

/// Starts three durable voters. The last is newly elected and shares `host` with the first.
async fn led_by_a_neighbour(
    network: &MemoryNetwork,
    host: &MemoryHost,
    disk: &SimDisk,
) -> [TestNode; 3] {
    let nodes = [
        durable_node(network, 1, host, &SimDisk::new()).await,
        durable_node(network, 2, &MemoryHost::default(), &SimDisk::new()).await,
        durable_node(network, 3, host, disk).await,
    ];
    form(&nodes).await;
    until("all sessions", || nodes.iter().all(|it| it.consensus.status().sessions == 3)).await;
    for successor in [&nodes[1], &nodes[2]] {
        let leader = nodes.iter().find(|node| node.consensus.shared.replica.is_leader()).unwrap();
        assert!(leader.consensus.shared.replica.transfer_to(successor.candidate.node).await);
        let follows =
            |node: &TestNode| node.consensus.status().leader == Some(successor.candidate.node);
        until("another leader", || nodes.iter().all(follows)).await;
        write(successor, "f", "v").await.unwrap();
    }
    nodes
}

#[tokio::test(start_paused = true)]
async fn a_durable_leader_that_dies_right_after_its_election_is_succeeded_without_a_timeout() {
    let network = MemoryNetwork::new(1);
    let host = MemoryHost::default();
    let [neighbour, other, killed] = led_by_a_neighbour(&network, &host, &SimDisk::new()).await;
    for node in [&neighbour, &other] {
        hold_elections(&node.consensus);
    }
    network.isolate(address(3));
    host.kill(killed.candidate.node);
    write(&neighbour, "f", "w").await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn an_old_lock_forces_no_election_against_a_leader_that_has_moved() {
    let network = MemoryNetwork::new(1);
    let host = MemoryHost::default();
    let disk = SimDisk::new();
    let [neighbour, _other, killed] = led_by_a_neighbour(&network, &host, &disk).await;
    let id = killed.candidate.node;
    let term = neighbour.consensus.status().term;
    let neighbour = &neighbour.consensus;
    hold_elections(neighbour);
    // Without a quorum, the session of the killed process stays open.
    network.isolate(address(2));
    network.isolate(address(3));
    let disk = disk.power_cut(PowerCut::Everything);
    host.kill(id);
    until("an election that fails", || neighbour.status().term > term).await;
    // The neighbour applies the new session a few polls after it learns of the new leader.
    let slow = Link { delay: Duration::from_millis(40), ..Link::default() };
    network.set_link(address(4), address(1), slow);
    network.set_link(address(1), address(4), slow);
    let moved = durable_node(&network, 4, &MemoryHost::default(), &disk).await;
    let is_elected = || {
        // Simulate a stale lock file that cannot be removed.
        drop(Place::Memory(host.clone()).hold(id, true).unwrap());
        moved.consensus.shared.replica.is_leader()
    };
    poll_until(Duration::from_millis(1), "the moved node to lead", is_elected).await;
    let term = moved.consensus.status().term;
    until("a session", || moved.consensus.session().is_some()).await;
    write(&moved, "f", "w").await.unwrap();
    assert_eq!((neighbour.status().leader, neighbour.status().term), (Some(id), term));
}
