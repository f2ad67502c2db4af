//! A node that is killed and starts on another host with its data, while a former neighbour still sees its lock.
//!
//! Owns the scenarios. Invariant: every wait has a deadline.

use super::*;
use crate::command::Level;
use crate::consensus::survival::deaths;
use crate::host::{Evidence, MemoryHost};
use crate::keyspace::Keyspace;
use crate::storage::{SimDisk, Survival as PowerCut};

async fn durable(
    network: &MemoryNetwork,
    number: u8,
    host: &MemoryHost,
    disk: &SimDisk,
) -> TestNode {
    let store =
        Store::open(Arc::new(disk.clone()), NodeId::from_random(u64::from(number))).unwrap();
    node_of(network, number, Config::default(), &Place::Memory(host.clone()), store).await
}

#[tokio::test(start_paused = true)]
async fn a_moved_node_keeps_its_session_and_its_old_lock_proves_nothing() {
    let (network, host, disk) = (MemoryNetwork::new(1), MemoryHost::default(), SimDisk::new());
    let mut nodes = vec![
        durable(&network, 1, &host, &SimDisk::new()).await,
        durable(&network, 2, &MemoryHost::default(), &SimDisk::new()).await,
        durable(&network, 3, &host, &disk).await,
    ];
    form(&nodes).await;
    let killed = nodes.remove(2);
    write(&killed, "f", "v").await.unwrap();
    let (id, neighbour) = (killed.candidate.node, &nodes[0].consensus);
    until("all sessions", || neighbour.status().sessions == 3).await;
    network.isolate(address(3));
    let disk = disk.power_cut(PowerCut::Everything);
    host.kill(id);
    let mut dead = neighbour.dead();
    drop(timeout(PATIENCE, dead.wait_for(|dead| dead.contains(&id))).await.unwrap().unwrap());
    until("the end of its session", || neighbour.status().sessions == 2).await;
    let moved = durable(&network, 4, &MemoryHost::default(), &disk).await;
    for node in &nodes {
        node.consensus.set_addresses([(id, address(4))].into());
    }
    until("a session", || moved.consensus.session().is_some()).await;
    let session = moved.consensus.session().unwrap();
    until("a void lock", || neighbour.shared.links.host.evidence(id) == Evidence::Unknown).await;
    // A neighbour of release 0.2.0 reports it dead all the same.
    for node in nodes.iter().filter(|it| it.consensus.with_state(Keyspace::level) < Level::V0_3) {
        deaths::take(&node.consensus.shared, session, true).await;
    }
    write(&moved, "f", "w").await.unwrap();
    assert_eq!(moved.consensus.session(), Some(session));
}
