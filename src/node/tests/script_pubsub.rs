//! Tests that `PUBSUB` in a Lua script sees the subscribers at other nodes.

use std::pin::pin;
use std::time::Duration;

use bytes::Bytes;
use quorate_data::command::{Command, Operation, Reply, Request};
use quorate_net::transport::MemoryNetwork;
use tokio::time::timeout;

use super::logged_messages::{by_role, listen};
use super::{command, exec, run, three_nodes};

fn eval(script: &'static str) -> Command {
    Command::parse(&["eval", script, "0"].map(Bytes::from)).unwrap()
}

const NUMSUB_SCRIPT: &str = "redis.call('incr', 'n') return redis.call('pubsub', 'numsub', 'c')[2]";

#[tokio::test(start_paused = true)]
async fn a_script_that_calls_pubsub_takes_effect_once_and_in_order() {
    let network = MemoryNetwork::new(1);
    let nodes = three_nodes(&network).await;
    let (_, caller, other) = by_role(&nodes);
    let _subscriber = listen(other).await;
    let count = Operation::new(0, eval(NUMSUB_SCRIPT));
    let increment = Operation::new(0, command("INCR n"));
    let operations = vec![increment.clone(), count.clone(), increment.clone()];
    let transaction = Request::Transaction { watched: Vec::new(), operations };
    let increment = Request::One(increment);
    let requests = vec![increment.clone(), Request::One(count), transaction, increment];
    let transaction_reply = Reply::Array([3, 1, 5].map(Reply::Integer).into());
    let expected = [Reply::Integer(1), Reply::Integer(1), transaction_reply, Reply::Integer(6)];
    assert_eq!(caller.execute(requests).await, expected.map(Ok));
}

#[tokio::test(start_paused = true)]
async fn a_silent_node_holds_up_only_the_script_and_gives_no_false_zero() {
    let network = MemoryNetwork::new(2);
    let nodes = three_nodes(&network).await;
    let (leader, caller, other) = by_role(&nodes);
    let _subscriber = listen(other).await;
    network.cut(other.address(), caller.address());
    let mut script_run = pin!(run(caller, eval(NUMSUB_SCRIPT)));
    assert!(timeout(Duration::from_millis(200), &mut script_run).await.is_err());
    for node in [leader, caller] {
        tokio::select! {
            reply = &mut script_run => panic!("answered without the silent node: {reply:?}"),
            reply = exec(node, "INCRBY n 0") => assert_eq!(reply, Reply::Integer(0)),
        }
    }
    network.heal();
    assert_eq!(script_run.await, Ok(Reply::Integer(1)));
    assert_eq!(exec(leader, "GET n").await, Reply::Bulk("1".into()));
}

#[tokio::test(start_paused = true)]
async fn a_script_with_new_queries_in_every_run_has_no_effect() {
    let network = MemoryNetwork::new(3);
    let nodes = three_nodes(&network).await;
    // The revision seeds `math.random`, so each run queries a different channel.
    let script = "redis.call('incr', 'n') return redis.call('pubsub', 'numsub', math.random())";
    let Ok(Reply::Error(error)) = run(&nodes[0], eval(script)).await else { panic!("it ended") };
    assert!(error.to_string().contains("each of 8 runs"), "{error}");
    assert_eq!(exec(&nodes[0], "GET n").await, Reply::Nil);
}
