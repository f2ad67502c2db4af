//! Tests that Redis' administrative commands cover the whole cluster: `WAIT`, client queries,
//! notification flags and hit counts.

use futures_util::future::BoxFuture;
use quorate_data::command::{ClusterCommand, Level};
use quorate_data::keyspace::Flags;
use quorate_data::keyspace::KeyStats;
use tokio::time::sleep;

use super::*;

#[tokio::test(start_paused = true)]
async fn wait_counts_only_nodes_that_applied_the_write() {
    let network = MemoryNetwork::new(1);
    let nodes = three_nodes(&network).await;
    for node in &nodes {
        exec(node, "INCR n").await;
        assert_eq!(node.replica_counter().wait_for_replicas(2, sleep(TEST_TIMEOUT)).await, 2);
        assert_eq!(
            node.replica_counter().wait_for_replicas(3, sleep(Duration::from_secs(1))).await,
            2
        );
        assert_eq!(node.replica_counter().wait_for_replicas(0, sleep(TEST_TIMEOUT)).await, 2);
    }
    // This node still answers queries, but applies no entries.
    nodes[2].consensus().stop().await;
    exec(&nodes[0], "INCR n").await;
    assert_eq!(
        nodes[0].replica_counter().wait_for_replicas(2, sleep(Duration::from_secs(1))).await,
        1
    );
}

struct FakePort(Option<&'static str>);

impl ClientQueryHandler for FakePort {
    fn answer<'a>(&'a self, _: &'a [Bytes]) -> BoxFuture<'a, String> {
        Box::pin(async move {
            let Some(text) = self.0 else { return std::future::pending().await };
            text.to_owned()
        })
    }
}

#[tokio::test(start_paused = true)]
async fn client_queries_skip_unresponsive_and_portless_nodes() {
    let network = MemoryNetwork::new(1);
    let nodes = three_nodes(&network).await;
    let open_port = |node: &Node, text| {
        let port: Arc<dyn ClientQueryHandler> = Arc::new(FakePort(text));
        node.client_queries().add_query_handler(Arc::downgrade(&port));
        port
    };
    let origin = open_port(&nodes[0], Some("a"));
    let _local = open_port(&nodes[0], Some("b"));
    let _remote = open_port(&nodes[1], Some("c"));
    assert_eq!(
        nodes[0].client_queries().query_other_ports(&nodes[0], &*origin, &[], 100).await,
        b"bc"
    );
    let _silent = open_port(&nodes[2], None);
    assert_eq!(
        nodes[0].client_queries().query_other_ports(&nodes[0], &*origin, &[], 100).await,
        b"bc"
    );
}

#[tokio::test(start_paused = true)]
async fn notification_flags_hold_for_all_nodes_and_for_one_that_joins_later() {
    let network = MemoryNetwork::new(1);
    let nodes = three_nodes(&network).await;
    let flags: Flags = "E$".parse().unwrap();
    let set = Command::Cluster(ClusterCommand::Notify(flags.bits()));
    assert_eq!(set.level(), Level::V0_3);
    assert_eq!(run(&nodes[0], set.clone()).await, Ok(Reply::Ok));
    let late = node(&network, 4, &[1], 1).await;
    timeout(TEST_TIMEOUT, late.ready()).await.unwrap();
    nodes[1].set_notify_flags(Flags::NONE);
    assert_eq!(nodes[1].notify_flags(), Flags::NONE);
    assert_eq!(late.notify_flags(), flags);
    run(&nodes[0], set).await.unwrap();
    for node in nodes.iter().chain([&late]) {
        exec(node, "GET k").await;
        assert_eq!((node.notify_flags(), node.consensus().notifications().flags()), (flags, flags));
    }
}

#[tokio::test(start_paused = true)]
async fn hits_are_counted_locally_and_expirations_on_every_node() {
    let network = MemoryNetwork::new(1);
    let nodes = three_nodes(&network).await;
    exec(&nodes[0], "SET k v").await;
    exec(&nodes[0], "MGET k k missing").await;
    // Reads between writes go through the log.
    let lines = ["SET brief v PX 10", "GET k", "GET missing", "INCR n"];
    nodes[1].execute(lines.map(|it| Request::One(Operation::new(0, command(it)))).into()).await;
    sleep(Duration::from_secs(5)).await;
    for (node, (hits, misses)) in nodes.iter().zip([(2, 1), (1, 1), (0, 0)]) {
        assert_eq!(node.consensus().key_stats(), KeyStats { hits, misses, expired: 1 });
    }
}
