//! Measures an idle fleet's traffic. Counts on the in-memory network are machine-independent.

use std::time::Duration;

use quorate_net::transport::MemoryNetwork;
use tokio::time::{sleep, timeout};

use super::{TEST_TIMEOUT, address, node};
use crate::node::Node;

const NODE_COUNT: u8 = 12;

async fn packet_rate_per_node(network: &MemoryNetwork, nodes: &[Node]) -> u64 {
    let before = network.trace().sent;
    sleep(Duration::from_secs(10)).await;
    (network.trace().sent - before) / 10 / nodes.len() as u64
}

#[tokio::test(start_paused = true)]
async fn an_idle_fleet_is_quiet_and_detects_a_death_in_about_two_seconds() {
    let network = MemoryNetwork::new(1);
    let mut nodes = Vec::new();
    for number in 1..=NODE_COUNT {
        nodes.push(node(&network, number, &[1, 2, 3], 3).await);
    }
    for node in &nodes {
        timeout(TEST_TIMEOUT, node.ready()).await.expect("ready in time");
    }
    sleep(Duration::from_secs(5)).await;
    let rate = packet_rate_per_node(&network, &nodes).await;
    assert!(rate <= 55, "{rate} packets a second for each node");
    let index = nodes.iter().rposition(|node| !node.consensus().votes()).unwrap();
    let dead = nodes.remove(index);
    network.remove(address(u8::try_from(index).unwrap() + 1));
    sleep(Duration::from_millis(2_200)).await;
    for node in &nodes {
        let view = node.0.handles.membership.view();
        assert!(view.values().all(|member| member.alive == (member.id != dead.id())), "{view:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_node_that_leaves_the_mesh_is_never_listed_as_dead() {
    let [a, _b, c] = super::three_nodes(&MemoryNetwork::new(1)).await;
    let mut views = a.0.handles.membership.changes();
    for (is_active, count) in [(false, 2), (true, 3), (false, 2)] {
        sleep(Duration::from_secs(3)).await;
        c.0.handles.transport.set_in_mesh(is_active);
        c.0.handles.membership.set_active(is_active).await;
        let seen = views.wait_for(|view| {
            assert!(view.values().all(|member| member.alive), "{view:?}");
            view.len() == count
        });
        timeout(TEST_TIMEOUT, seen).await.unwrap().unwrap();
    }
}
