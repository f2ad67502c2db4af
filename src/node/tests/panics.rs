//! Tests that a panic in any running task fails its node, and that the reason names the task.

use std::time::Duration;

use quorate_cluster::CopyMode;
use quorate_net::transport::MemoryNetwork;
use tokio::runtime::Builder;
use tokio::time::{sleep, timeout};

use super::{TEST_TIMEOUT, config, exec, parts};
use crate::node::Node;
use crate::node::status::State;

async fn join(network: &MemoryNetwork, number: u8, seeds: &[u8], mode: CopyMode) -> Node {
    let start = Node::assemble_with_copy(config(number, seeds, 1), parts(network, number), mode);
    let node = start.await.unwrap();
    timeout(TEST_TIMEOUT, node.ready()).await.unwrap();
    node
}

/// Starts a replica and a light node, and makes a task of each panic that is not in its list yet.
/// Returns `false` if neither has such a task.
async fn panic_in_next_tasks(tried: &mut [Vec<&'static str>; 2]) -> bool {
    quorate_base::task::Faults::enable();
    let network = MemoryNetwork::new(1);
    let replica = join(&network, 1, &[], CopyMode::Always).await;
    let light = join(&network, 2, &[1], CopyMode::Never).await;
    exec(&light, "SET key value").await;
    let _listener = replica.listen(b"service").unwrap();
    let _stream = light.connect(replica.id(), b"service").await.unwrap();
    // A task of the start could be cancelled before it gets to its panic.
    sleep(Duration::from_millis(500)).await;
    assert!(replica.has_copy() && !light.has_copy());

    let mut planted = Vec::new();
    for (node, tried) in [&replica, &light].into_iter().zip(tried) {
        let faults = &node.task_owner().faults;
        if let Some(name) = faults.running().into_iter().find(|name| !tried.contains(name)) {
            faults.plant_panic(name);
            tried.push(name);
            planted.push((node, name));
        }
    }
    for (node, name) in &planted {
        let reason = timeout(TEST_TIMEOUT, node.stopped()).await.ok();
        assert_eq!(reason, Some(format!("the task '{name}' has panicked")));
        assert_ne!(node.status().node.state, State::Ready, "{name}");
    }
    !planted.is_empty()
}

#[test]
fn a_panic_in_each_task_fails_the_node_with_its_name() {
    let mut tried = [Vec::new(), Vec::new()];
    loop {
        // Dropping the runtime ends all tasks of this round.
        let runtime = Builder::new_current_thread().enable_all().start_paused(true).build();
        if !runtime.unwrap().block_on(Box::pin(panic_in_next_tasks(&mut tried))) {
            break;
        }
    }
    let [replica, light] = tried;
    println!("replica: {replica:?}\nlight node: {light:?}");
    // A layer whose tasks had another owner would be missing from the lists.
    for name in ["claims", "writer", "cluster port", "message datagrams"] {
        assert!(replica.contains(&name) && light.contains(&name), "{name}");
    }
    assert!(replica.contains(&"gossip rounds"));
    assert!(light.contains(&"tunnel link"));
}
