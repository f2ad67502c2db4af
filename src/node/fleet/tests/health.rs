//! Tests of the verdict on a fleet whose machines stop, crash and return.

use super::*;
use crate::node::status::{ProcessState, Severity};

async fn until_well(nodes: &[Node]) {
    let is_well = |it: &Node| it.status().health.severity == Severity::Ok;
    wait_until("all is well", || nodes.iter().all(is_well)).await;
}

fn state_of(viewer: &Node, node: &Node) -> Option<ProcessState> {
    viewer.status().members.iter().find(|it| it.id == node.id()).map(|it| it.state)
}

#[tokio::test(start_paused = true)]
async fn a_listed_machine_that_stops_in_order_is_a_problem_until_it_is_back() {
    let mut world = World::new(&[1, 2, 3]);
    let mut nodes = world.fleet(&[1, 2, 3]).await;
    until_well(&nodes).await;
    let last = nodes.remove(2);
    last.leave().await;
    world.network.remove(last.address());
    let is_reported = || {
        let words = ["One more failure can halt the cluster", "at 10.0.0.3:7000"];
        nodes.iter().all(|node| is_ready(node) && words.iter().all(|it| has_problem(node, it)))
    };
    wait_until("the machine is missed", is_reported).await;
    assert_holds("it stays a problem", 90, is_reported).await;
    assert_eq!(nodes[0].status().voters.len(), 2);
    assert_eq!(state_of(&nodes[0], &last), Some(ProcessState::Left));
    nodes.push(world.start((3, 0)).await);
    until_well(&nodes).await;
}

#[tokio::test(start_paused = true)]
async fn a_crash_is_a_warning_that_stays_and_a_second_one_is_critical() {
    let mut world = World::new(&[1, 2, 3]);
    let nodes = world.fleet(&[1, 2, 3]).await;
    until_well(&nodes).await;
    let severity = || nodes[0].status().health.severity;
    world.kill(&nodes[2]).await;
    wait_until("it is noticed", || severity() != Severity::Ok).await;
    assert_holds("the warning has no gap", 30, || severity() >= Severity::Warning).await;
    assert_eq!(
        (severity(), state_of(&nodes[0], &nodes[2])),
        (Severity::Warning, Some(ProcessState::Gone))
    );
    world.kill(&nodes[1]).await;
    wait_until("it halts", || has_problem(&nodes[0], "refused: 1 of 3 voters answers")).await;
    assert_holds("nobody leads, and no advice needs other settings", 30, || {
        let status = nodes[0].status();
        status.health.severity == Severity::Critical
            && status.members.iter().all(|it| it.role != Some(Role::Leader))
            && !format!("{:?}", (status.health, status.node.reason)).contains("lost_majority")
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn the_first_node_says_for_how_many_it_waits() {
    let first = World::new(&[1, 2, 3]).start((1, 0)).await;
    let title = || first.status().health.notices[0].title.clone();
    wait_until("it counts them", || title().ends_with("waits for 2 more nodes")).await;
}

#[tokio::test(start_paused = true)]
async fn every_replica_reports_the_stall_of_another() {
    let mut world = World::new(&[1, 2, 3]);
    let nodes = world.fleet(&[1, 2, 3]).await;
    nodes[1].report_blocked_program(Instant::now());
    let is_stalled = |viewer| state_of(viewer, &nodes[1]) == Some(ProcessState::Stalled);
    wait_until("all know it", || nodes.iter().all(is_stalled)).await;
    assert!(nodes[0].status().health.notices[0].title.ends_with(" is stalled"));
    assert_eq!([0, 1].map(|index| has_problem(&nodes[index], "is stalled")), [false, true]);
    nodes[1].resume_program().await;
    until_well(&nodes).await;
}
