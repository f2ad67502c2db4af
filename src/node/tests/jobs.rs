//! Tests of jobs taken by a blocking pop when the worker is isolated, leaves or is cancelled.

use std::future::pending;
use std::time::Duration;

use quorate_data::command::Reply;
use quorate_data::command::entry::Operation;
use quorate_net::transport::MemoryNetwork;
use tokio::time::timeout;

use super::bound::{bulk, three_leader_last, until};
use super::{TEST_TIMEOUT, address, command, exec};
use crate::node::Node;

fn pop() -> Operation {
    Operation::new(0, command("BRPOP jobs 0"))
}

fn list(elements: &[&str]) -> Reply {
    Reply::Array(elements.iter().map(|element| bulk(element)).collect())
}

/// Waits until the counts of `(blocked clients, unconfirmed pops)` equal `expected`.
async fn until_counts(node: &Node, expected: (usize, usize)) {
    let counts = async {
        while node.consensus().wait_counts() != expected {
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    };
    let result = timeout(TEST_TIMEOUT, counts).await;
    assert!(result.is_ok(), "{:?} and not {expected:?}", node.consensus().wait_counts());
}

#[tokio::test(start_paused = true)]
async fn the_job_of_an_isolated_worker_goes_to_the_next_worker() {
    let network = MemoryNetwork::new(1);
    let (nodes, numbers) = three_leader_last(&network).await;
    let isolated = nodes[0].clone();
    let other = &nodes[1];
    let pop_task = tokio::spawn(async move { isolated.wait(pop(), pending()).await });
    until_counts(other, (1, 0)).await;
    network.isolate(address(numbers[0]));
    assert_eq!(exec(other, "LPUSH jobs first second").await, Reply::Integer(2));
    assert_eq!(other.consensus().wait_counts(), (0, 1), "it was given to the one that is lost");
    until(other, "LRANGE jobs 0 -1", &list(&["second", "first"])).await;
    let served = timeout(TEST_TIMEOUT, other.wait(pop(), pending())).await.unwrap();
    assert_eq!(served, Ok(list(&["jobs", "first"])));
    until_counts(other, (0, 0)).await;
    pop_task.abort();
}

#[tokio::test(start_paused = true)]
async fn a_job_is_requeued_when_its_future_or_receipt_is_dropped() {
    let network = MemoryNetwork::new(1);
    let (nodes, _) = three_leader_last(&network).await;
    let node = &nodes[0];
    let other = &nodes[1];
    let mut pending_pop = Box::pin(node.wait(pop(), pending()));
    assert!(timeout(Duration::from_secs(1), &mut pending_pop).await.is_err());
    until_counts(other, (1, 0)).await;
    exec(other, "LPUSH jobs a").await;
    until_counts(node, (0, 1)).await;
    drop(pending_pop);
    until(other, "LRANGE jobs 0 -1", &list(&["a"])).await;
    let popped = timeout(TEST_TIMEOUT, node.wait_unconfirmed(pop(), pending())).await.unwrap();
    let (reply, receipt) = popped.unwrap();
    assert_eq!(reply, list(&["jobs", "a"]));
    assert_eq!(exec(other, "LLEN jobs").await, Reply::Integer(0));
    drop(receipt);
    until(other, "LRANGE jobs 0 -1", &list(&["a"])).await;
}

#[tokio::test(start_paused = true)]
async fn a_job_confirmed_before_a_leave_is_not_requeued() {
    let network = MemoryNetwork::new(1);
    let (nodes, _) = three_leader_last(&network).await;
    let node = &nodes[0];
    let other = &nodes[1];
    exec(other, "RPUSH jobs a b").await;
    let popped = timeout(TEST_TIMEOUT, node.wait(pop(), pending())).await.unwrap();
    assert_eq!(popped, Ok(list(&["jobs", "b"])));
    node.leave().await;
    until_counts(other, (0, 0)).await;
    assert_eq!(exec(other, "LRANGE jobs 0 -1").await, list(&["a"]));
}
