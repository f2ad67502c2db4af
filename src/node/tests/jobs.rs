//! Jobs that a worker takes by a blocking pop, when its process is cut off or leaves, or the worker
//! ends.

use std::future::pending;
use std::time::Duration;

use tokio::time::timeout;

use super::bound::{bulk, three_by_rank, until};
use super::{PATIENCE, address, ask, command};
use crate::command::Reply;
use crate::command::entry::Operation;
use crate::node::Node;
use crate::transport::MemoryNetwork;

fn pop() -> Operation {
    Operation::new(0, command("BRPOP jobs 0"))
}

fn list(elements: &[&str]) -> Reply {
    Reply::Array(elements.iter().map(|element| bulk(element)).collect())
}

/// Waits until so many clients wait, and so many have not confirmed what they took.
async fn until_counts(node: &Node, expected: (usize, usize)) {
    let counts = async {
        while node.consensus().wait_counts() != expected {
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    };
    let found = timeout(PATIENCE, counts).await;
    assert!(found.is_ok(), "{:?} and not {expected:?}", node.consensus().wait_counts());
}

#[tokio::test(start_paused = true)]
async fn a_job_for_a_worker_whose_process_is_cut_off_goes_to_the_next() {
    let network = MemoryNetwork::new(1);
    let (nodes, numbers) = three_by_rank(&network).await;
    let (lost, other) = (nodes[0].clone(), &nodes[1]);
    let waiting = tokio::spawn(async move { lost.wait(pop(), pending()).await });
    until_counts(other, (1, 0)).await;
    network.isolate(address(numbers[0]));
    assert_eq!(ask(other, "LPUSH jobs first second").await, Reply::Integer(2));
    assert_eq!(other.consensus().wait_counts(), (0, 1), "it was given to the one that is lost");
    until(other, "LRANGE jobs 0 -1", &list(&["second", "first"])).await;
    let served = timeout(PATIENCE, other.wait(pop(), pending())).await.unwrap();
    assert_eq!(served, Ok(list(&["jobs", "first"])));
    until_counts(other, (0, 0)).await;
    waiting.abort();
}

#[tokio::test(start_paused = true)]
async fn a_job_goes_back_when_its_worker_goes_away_or_gives_it_back() {
    let network = MemoryNetwork::new(1);
    let (nodes, _) = three_by_rank(&network).await;
    let (node, other) = (&nodes[0], &nodes[1]);
    let mut gone = Box::pin(node.wait(pop(), pending()));
    assert!(timeout(Duration::from_secs(1), &mut gone).await.is_err());
    until_counts(other, (1, 0)).await;
    ask(other, "LPUSH jobs a").await;
    until_counts(node, (0, 1)).await;
    drop(gone);
    until(other, "LRANGE jobs 0 -1", &list(&["a"])).await;
    let taken = timeout(PATIENCE, node.wait_unconfirmed(pop(), pending())).await.unwrap();
    let (reply, receipt) = taken.unwrap();
    assert_eq!(reply, list(&["jobs", "a"]));
    assert_eq!(ask(other, "LLEN jobs").await, Reply::Integer(0));
    drop(receipt);
    until(other, "LRANGE jobs 0 -1", &list(&["a"])).await;
}

#[tokio::test(start_paused = true)]
async fn what_a_process_took_before_it_left_does_not_come_back() {
    let network = MemoryNetwork::new(1);
    let (nodes, _) = three_by_rank(&network).await;
    let (node, other) = (&nodes[0], &nodes[1]);
    ask(other, "RPUSH jobs a b").await;
    let taken = timeout(PATIENCE, node.wait(pop(), pending())).await.unwrap();
    assert_eq!(taken, Ok(list(&["jobs", "b"])));
    node.leave().await;
    until_counts(other, (0, 0)).await;
    assert_eq!(ask(other, "LRANGE jobs 0 -1").await, list(&["a"]));
}
