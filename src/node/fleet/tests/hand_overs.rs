//! Tests that departing nodes stay until others have received the data, even if that takes long.
//! They also cover on which machines copies and votes are kept, and a recovery without any copy.

use std::num::NonZeroU32;

use futures_util::future::join_all;
use quorate_cluster::{KeptState, RecoveryMode};
use tokio::time::timeout;

use super::*;

const KEYS: i64 = 30;
const LONG: Duration = Duration::from_secs(600);

/// Starts three replicas and `light` light nodes, and writes [`KEYS`] keys of `size` bytes.
async fn filled_fleet(world: &mut World, light: u8, size: usize) -> (Vec<Node>, Vec<Node>) {
    world.copy = CopyMode::Count(3);
    let mut replicas = world.fleet(&[1, 2, 3]).await;
    for machine in 4..4 + light {
        replicas.push(world.start((machine, 0)).await);
    }
    until_one_cluster(&replicas).await;
    let light = replicas.split_off(3);
    wait_until("they are light", || !light.iter().any(Node::has_copy)).await;
    for key in 0..KEYS {
        exec(&replicas[0], &format!("SET {key} {}", "v".repeat(size))).await;
    }
    (replicas, light)
}

/// Limits each link to the nodes on `machines` to `rate` bytes a second.
fn throttle(world: &World, machines: &[u8], rate: u32) {
    let link = Link { rate: NonZeroU32::new(rate), ..Link::default() };
    for to in machines {
        (1..16)
            .for_each(|from| world.network.set_link(address((from, 0)), address((*to, 0)), link));
    }
}

async fn leave_all(world: &World, nodes: &[Node]) {
    let leave = async |node: &Node| {
        node.leave().await;
        world.network.remove(node.address());
    };
    timeout(LONG, join_all(nodes.iter().map(leave))).await.expect("the leaves end");
}

#[tokio::test(start_paused = true)]
#[ignore = "slow; `.ci/long slow-tests` runs it"]
async fn replicas_stay_for_as_long_as_a_successor_receives_the_state() {
    let mut world = World::new(&[1]);
    let (replicas, light) = filled_fleet(&mut world, 2, 100_000).await;
    // The transfer outlasts every timeout of a promotion, and the memory of an announced leave.
    throttle(&world, &[4, 5], 40_000);
    let meanwhile = async {
        sleep(Duration::from_secs(40)).await;
        assert!(replicas.iter().all(|node| node.status().node.state == State::Leaving));
        assert_eq!(exec(&replicas[0], "SET late 1").await, Reply::Ok);
    };
    tokio::join!(leave_all(&world, &replicas), meanwhile);
    assert_eq!(exec(&light[0], "DBSIZE").await, Reply::Integer(KEYS + 1));
}

#[tokio::test(start_paused = true)]
#[ignore = "slow; `.ci/long slow-tests` runs it"]
async fn a_cut_during_the_hand_over_does_not_end_it() {
    for is_leader_cut in [false, true] {
        let mut world = World::new(&[1]);
        let (replicas, light) = filled_fleet(&mut world, 1, 30_000).await;
        throttle(&world, &[4], 100_000);
        let cut = async {
            sleep(Duration::from_secs(3)).await;
            world.cut(&[1, 2, 3], &[4]);
            if is_leader_cut {
                world.cut(&[1], &[2, 3]);
                world.cut(&[2], &[3]);
            }
            sleep(Duration::from_secs(20)).await;
            world.network.heal();
        };
        tokio::join!(leave_all(&world, &replicas), cut);
        assert_eq!(exec(&light[0], "DBSIZE").await, Reply::Integer(KEYS));
        world.kill(&light[0]).await;
    }
}

#[tokio::test(start_paused = true)]
#[ignore = "slow; `.ci/long slow-tests` runs it"]
async fn replicas_wait_for_a_new_node_that_has_no_session_yet() {
    let mut world = World::new(&[1]);
    let old = world.fleet(&[1, 2]).await;
    for key in 0..KEYS {
        exec(&old[0], &format!("SET {key} {}", "v".repeat(100_000))).await;
    }
    throttle(&world, &[3], 100_000);
    let new = world.start((3, 0)).await;
    wait_until("it receives the state", || new.consensus().fetched_formation().is_some()).await;
    sleep(Duration::from_secs(3)).await;
    assert!(new.consensus().session().is_none());
    leave_all(&world, &old).await;
    assert_eq!(exec(&new, "DBSIZE").await, Reply::Integer(KEYS));
}

#[tokio::test(start_paused = true)]
async fn a_whole_fleet_stops_although_its_successors_leave_later() {
    for delay in [0, 50, 3_000].map(Duration::from_millis) {
        let mut world = World::new(&[1]);
        let (replicas, light) = filled_fleet(&mut world, 2, 30_000).await;
        throttle(&world, &[4, 5], 100_000);
        let later = async {
            sleep(delay).await;
            leave_all(&world, &light).await;
        };
        tokio::join!(leave_all(&world, &replicas), later);
    }
}

#[tokio::test(start_paused = true)]
async fn a_drain_moves_the_copies_and_ends_with_the_votes() {
    let mut world = World::new(&[1]);
    let (replicas, light) = filled_fleet(&mut world, 1, 60_000).await;
    throttle(&world, &[4], 100_000);
    timeout(LONG, join_all(replicas.iter().map(Node::drain))).await.unwrap();
    wait_until("the light node votes alone", || light[0].status().voters == [light[0].id()]).await;
    assert!(light[0].has_copy());
}

#[tokio::test(start_paused = true)]
async fn a_state_that_cannot_move_in_time_is_reported_with_the_time_to_allow() {
    let mut world = World::new(&[1]);
    let (replicas, light) = filled_fleet(&mut world, 1, 0).await;
    light[0].0.fleet.capacity.send_modify(|own| own.copy_rate = Some(10_000));
    exec(&replicas[0], "SETRANGE large 600000 x").await;
    let is_reported = |node| has_problem(node, "s between the signal and the kill");
    wait_until("the report", || is_reported(&replicas[1]) && is_reported(&light[0])).await;
    exec(&replicas[0], "DEL large").await;
    wait_until("its end", || !is_reported(&replicas[1]) && !is_reported(&light[0])).await;
}

#[tokio::test(start_paused = true)]
#[ignore = "slow; `.ci/long slow-tests` runs it"]
async fn containers_are_spread_over_the_kernels_that_they_share() {
    let mut world = World::new(&[1]);
    world.copy = CopyMode::Auto;
    world.has_host_names = false;
    // The first ten containers run on one machine. Each has a folder of its own.
    let kernel = |container: u8| u64::from(container.saturating_sub(10));
    world.machines = (0..16).map(|it| MemoryHost::booted(kernel(it))).collect();
    let nodes = world.fleet(&Vec::from_iter(1..=12)).await;
    wait_until("each machine has one vote", || {
        let voters = nodes[0].status().voters;
        voters.len() == 3 && nodes[10..].iter().all(|node| voters.contains(&node.id()))
    })
    .await;
    assert!(!has_problem(&nodes[0], "votes"));
}

#[tokio::test(start_paused = true)]
async fn a_majority_on_one_machine_is_reported_until_it_is_spread() {
    let mut world = World::new(&[1]);
    let mut nodes = Vec::new();
    for port in 0..3 {
        nodes.push(world.start((1, port)).await);
        until_one_cluster(&nodes).await;
    }
    wait_until("three vote", || nodes[0].status().voters.len() == 3).await;
    assert_holds("one machine cannot spread", 20, || !has_problem(&nodes[0], "votes")).await;
    nodes.iter().for_each(|node| node.consensus().pause_voter_changes(true));
    let _others = [world.start((2, 0)).await, world.start((3, 0)).await];
    wait_until("the report", || has_problem(&nodes[1], "(machine-1) has 3 of 3 votes")).await;
    nodes.iter().for_each(|node| node.consensus().pause_voter_changes(false));
    wait_until("its end", || !has_problem(&nodes[1], "votes")).await;
}

#[tokio::test(start_paused = true)]
#[ignore = "slow; `.ci/long slow-tests` runs it"]
async fn a_recovery_without_any_copy_brings_back_every_light_node() {
    let mut world = World::new(&[1, 4]);
    let (replicas, light) = filled_fleet(&mut world, 7, 1).await;
    light[6].bound().command(command("SET mine 1")).await.unwrap();
    for node in &replicas {
        world.kill(node).await;
    }
    sleep(Duration::from_secs(15)).await;
    for mode in [RecoveryMode::DryRun, RecoveryMode::Execute] {
        assert_holds("they wait", 3, || !light.iter().any(is_ready)).await;
        let recovery = light[2].consensus().recover_with(mode).await.unwrap();
        assert_eq!(recovery.state, KeptState::Nothing);
    }
    until_one_cluster(&light).await;
    until(&light[0], "KEYS *", &Reply::Array(vec![bulk("mine")])).await;
}

#[tokio::test(start_paused = true)]
async fn a_node_that_yields_while_it_leaves_does_not_use_the_session_of_another() {
    let mut world = World::new(&[1, 2]);
    world.cut(&[1], &[2]);
    let old = world.fleet(&[1]).await.remove(0);
    let young = world.fleet(&[2]).await.remove(0);
    let session = old.consensus().session();
    assert_eq!(young.consensus().session(), session, "both founders have the same session id");
    young.consensus().retire();
    world.network.heal();
    wait_until("it has yielded", || young.status().voters == old.status().voters).await;
    wait_until("it drops the id", || young.consensus().session().is_none()).await;
    assert!(young.command(command("INCR count")).await.is_err());
    young.leave().await;
    assert_eq!(exec(&old, "INCR count").await, Reply::Integer(1));
    assert_eq!(old.consensus().session(), session);
}

#[tokio::test(start_paused = true)]
async fn an_observer_passes_on_the_last_copy_after_all_voters_have_died() {
    let mut world = World::new(&[1, 4]);
    let (voters, light) = filled_fleet(&mut world, 1, 1).await;
    voters.iter().for_each(|node| node.consensus().pause_voter_changes(true));
    world.copy = CopyMode::Always;
    let observer = [world.start((5, 0)).await];
    until_one_cluster(&observer).await;
    assert_holds("one stays light", 2, || !light[0].has_copy()).await;
    for node in &voters {
        world.kill(node).await;
    }
    wait_until("the light node has a copy", || light[0].has_copy()).await;
    leave_all(&world, &observer).await;
    light[0].consensus().recover_with(RecoveryMode::Execute).await.unwrap();
    until_one_cluster(&light).await;
    assert_eq!(exec(&light[0], "DBSIZE").await, Reply::Integer(KEYS));
}

#[tokio::test(start_paused = true)]
async fn new_nodes_accept_a_light_nodes_proof_that_all_replicas_are_dead() {
    let mut world = World::new(&[1, 2, 3, 4]);
    let (replicas, mut nodes) = filled_fleet(&mut world, 1, 1).await;
    assert!(!replicas.iter().any(|node| has_problem(node, "has begun empty")));
    nodes[0].bound().command(command("SET mine 1")).await.unwrap();
    for node in &replicas {
        world.kill(node).await;
    }
    world.config.cluster.join_only = true;
    for machine in 1..=3 {
        nodes.push(world.start((machine, 0)).await);
    }
    until_one_cluster(&nodes).await;
    until(&nodes[1], "KEYS *", &Reply::Array(vec![bulk("mine")])).await;
    assert!(has_problem(&nodes[0], "has begun empty"), "{:?}", nodes[0].status().problems);
}

#[tokio::test(start_paused = true)]
#[ignore = "slow; `.ci/long slow-tests` runs it"]
async fn a_light_node_allows_no_empty_start_while_an_observer_is_cut_off() {
    let mut world = World::new(&[1, 2, 3, 4]);
    let (voters, mut nodes) = filled_fleet(&mut world, 1, 1).await;
    voters.iter().for_each(|node| node.consensus().pause_voter_changes(true));
    world.copy = CopyMode::Always;
    let observer = [world.start((5, 0)).await];
    until_one_cluster(&observer).await;
    assert_holds("one stays light", 2, || !nodes[0].has_copy()).await;
    for node in &voters {
        world.kill(node).await;
    }
    world.cut(&[5], &[1, 2, 3, 4]);
    world.config.cluster.join_only = true;
    for machine in 1..=3 {
        nodes.push(world.start((machine, 0)).await);
    }
    assert_holds("they wait", 40, || !nodes[1..].iter().any(is_ready)).await;
    world.network.heal();
    until_one_cluster(&nodes).await;
    assert_eq!(exec(&nodes[1], "DBSIZE").await, Reply::Integer(KEYS));
}
