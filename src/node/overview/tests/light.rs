//! Tests of the status and the status page in a cluster where some nodes have no copy of the data
//! (light nodes).

use std::future::pending;

use futures_util::TryStreamExt;
use quorate_cluster::CopyMode;
use serde_json::json;

use super::*;
use crate::node::monitoring::operator::{self, Request};
use crate::node::overview::process::ProcessState;
use crate::node::overview::{Call, call_replica, process};
use crate::node::tests::parts;

async fn start_as(network: &MemoryNetwork, number: u8, mode: CopyMode) -> Node {
    let parts = parts(network, number);
    let config = config(number, &[1, 2, 3], if number <= 3 { 3 } else { 1 });
    let node = Node::assemble_with_copy(config, parts, mode).await.unwrap();
    timeout(TEST_TIMEOUT, node.ready()).await.unwrap();
    node
}

/// Starts three voters and two light nodes.
async fn fleet(network: &MemoryNetwork) -> ([Node; 3], [Node; 2]) {
    let voters = three_nodes(network).await;
    let light =
        [start_as(network, 4, CopyMode::Never).await, start_as(network, 5, CopyMode::Never).await];
    for node in voters.iter().chain(&light) {
        wait_for(async || status(node), |status| status["counts"]["light"] == 2).await;
    }
    (voters, light)
}

fn status(node: &Node) -> Value {
    serde_json::from_str(&node.status_json(true)).unwrap()
}

async fn call(node: &Node, call: &Call) -> Value {
    serde_json::from_str(&call_replica(node, call).await.unwrap()).unwrap()
}

async fn wait_for(read: impl AsyncFn() -> Value, predicate: impl Fn(&Value) -> bool) -> Value {
    let deadline = Instant::now() + 2 * TEST_TIMEOUT;
    loop {
        let value = read().await;
        if predicate(&value) {
            return value;
        }
        assert!(Instant::now() < deadline, "{value}");
        sleep(Duration::from_millis(250)).await;
    }
}

#[tokio::test(start_paused = true)]
async fn status_and_wait_tell_light_nodes_from_replicas() {
    let network = MemoryNetwork::new(1);
    let (voters, [light, _other]) = fleet(&network).await;
    let seen = wait_for(async || status(&light), |status| status["node"]["state"] == "ready").await;
    let counts = json!({
        "members": 5, "alive": 5, "replicas": 3, "replicas_alive": 3, "light": 2, "served": 0,
    });
    assert_eq!((&seen["counts"], &seen["raft"]["role"]), (&counts, &json!("observer")));
    let members = seen["members"].as_array().unwrap();
    assert_eq!(members.iter().filter(|member| member["copy"] == false).count(), 2);
    assert_eq!((&seen["node"]["copy"], light.quorum().quorum_error()), (&json!(false), None));

    let gateway = voters.iter().find(|it| seen["node"]["gateway"] == it.id().to_string());
    let summary = gateway.unwrap().status_with(false);
    assert!(summary.counts.served > 0 && summary.members.is_empty(), "{summary:?}");
    assert_eq!(summary.lanes.len(), 2);

    light.command(command("SET a 1")).await.unwrap();
    assert_eq!(
        timeout(TEST_TIMEOUT, light.replica_counter().wait_for_replicas(3, pending())).await,
        Ok(3)
    );
    assert_eq!(
        voters[0].replica_counter().wait_for_replicas(4, sleep(Duration::from_secs(1))).await,
        2
    );

    network.isolate(address(1));
    network.isolate(address(2));
    wait_for(
        async || status(&light),
        |it| it["node"]["state"] == "halted" && light.quorum().quorum_error().is_some(),
    )
    .await;
}

#[tokio::test(start_paused = true)]
async fn the_page_of_a_light_node_shows_rooms_and_all_reports() {
    let network = MemoryNetwork::new(1);
    let (voters, [light, other]) = fleet(&network).await;
    other.bound().command(command(r#"HSET roomcaches r1 {"roomId":"r1"}"#)).await.unwrap();
    let rooms = Call::Rooms { from: 0, find: "node-5".to_owned() };
    wait_for(async || call(&light, &rooms).await, |it| it["rooms"][0]["process"] == "node-5").await;
    let are_ready = |all: &Value| (0..5).all(|index| all[index][1]["state"] == "ready");
    wait_for(async || json!(reports(&light).await), are_ready).await;
    let verdict = json!(crate::node::overview::page_health(&light).await);
    let id = voters[0].id().to_string();
    let row = verdict["processes"].as_array().unwrap().iter().find(|it| it["id"] == id).unwrap();
    assert_eq!(row["name"], "node-1");
    assert_eq!(row["version"], env!("CARGO_PKG_VERSION"), "only the gateway has that from gossip");
}

#[tokio::test(start_paused = true)]
async fn replicas_learn_of_the_stalls_moves_and_leaves_of_light_nodes() {
    let network = MemoryNetwork::new(1);
    let (voters, [light, other]) = fleet(&network).await;
    let id = light.id().to_string();
    let profiles = async || json!(voters[0].overview().profiles().await);
    light.stall_program(Instant::now());
    wait_for(&profiles, |it| it[&id]["is_stalled"] == true).await;
    for voter in &voters {
        let names_it = |it: &Value| it["health"]["notices"][0]["title"] == "node-4 is stalled";
        wait_for(async || status(voter), names_it).await;
    }
    light.resume_program().await;
    wait_for(&profiles, |it| it[&id]["is_stalled"] == false).await;
    until(&voters[0], |it| it.text.starts_with("node-4 stalled for ")).await;

    light.claim(b"room:1").await.unwrap().unwrap().release(Some("saved".into())).await.unwrap();
    let _claim = other.claim(b"room:1").await.unwrap().unwrap();
    for node in [&voters[0], &other] {
        until(node, |it| it.text == "room 1 moved from node-4 to node-5").await;
    }
    light.leave().await;
    network.isolate(address(5));
    until(&voters[0], |it| it.text == "node-5 stopped answering and was removed").await;
    for voter in &voters {
        let entries =
            voter.overview().local_history().into_iter().filter(|it| it.node.as_ref() == Some(&id));
        assert_eq!(Vec::from_iter(entries.map(|it| it.happening.kind)), [Kind::Joined, Kind::Left]);
    }
}

#[tokio::test(start_paused = true)]
async fn a_light_node_relays_a_backup() {
    let network = MemoryNetwork::new(1);
    let (_voters, [light, _other]) = fleet(&network).await;
    light.command(command("SET a needle")).await.unwrap();
    for format in [Request::Backup, Request::Rdb] {
        let chunks = operator::backup(&light, format).await.unwrap();
        let bytes = chunks.try_collect::<Vec<_>>().await.unwrap().concat();
        assert_eq!(bytes.starts_with(b"REDIS"), format == Request::Rdb);
        assert!(bytes.windows(6).any(|it| it == b"needle"));
    }
}

#[tokio::test(start_paused = true)]
async fn a_node_that_cannot_take_a_copy_makes_complete_backups() {
    let network = MemoryNetwork::new(1);
    let (_voters, [light, _other]) = fleet(&network).await;
    light.command(command("SET a needle")).await.unwrap();
    let folder = tempfile::tempdir().unwrap();
    let path = folder.path().join("backup");
    for (chunks, is_rdb) in [(light.backup().await, false), (light.backup_for_redis().await, true)]
    {
        let mut chunks = chunks.unwrap();
        let mut bytes = Vec::new();
        while let Some(chunk) = chunks.recv().await {
            bytes.extend(chunk);
        }
        assert_eq!(bytes.starts_with(b"REDIS"), is_rdb);
        assert!(bytes.windows(6).any(|it| it == b"needle"));
        std::fs::write(&path, bytes).unwrap();
        quorate_cluster::Backup::read(&path, Default::default()).unwrap();
    }
    assert!(!light.has_copy());
    network.isolate(light.address());
    assert_ne!(light.backup().await.unwrap_err(), crate::node::Error::Stopped);
}

#[tokio::test(start_paused = true)]
async fn a_demotion_is_not_a_death() {
    let network = MemoryNetwork::new(1);
    let start_one = |number| start_as(&network, number, CopyMode::Count(3));
    let voters = futures_util::future::join_all((1..=3).map(start_one)).await;
    let node = start_one(4).await;
    let copy = node.consensus().require_copy().await.unwrap();
    let is_gossiped =
        || voters[0].0.handles.membership.view().get(&node.id()).is_some_and(|it| it.alive);
    wait_for(async || status(&node), |_| is_gossiped()).await;
    drop(copy);
    wait_for(async || status(&node), |it| it["node"]["copy"] == false).await;
    let seen = wait_for(async || status(&voters[0]), |_| !is_gossiped()).await;
    assert_eq!((&seen["counts"]["alive"], &seen["problems"]), (&json!(4), &json!([])));
    assert_eq!(process::processes(voters[0].members())[&node.id()].life, ProcessState::Running);
    let history = voters[0].history().await;
    assert!(history.iter().all(|it| it.kind > Kind::Gone), "{history:?}");
}
