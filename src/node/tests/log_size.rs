//! Tests that the log counts what its entries take in memory, so that its limit bounds a node, and
//! that a pipeline makes no long entry.

use bytes::Bytes;
use quorate_cluster::LONG_EFFORT;
use quorate_data::command::script::Write;
use quorate_data::command::{Command, Operation, Reply, Request};
use quorate_net::transport::MemoryNetwork;

use super::{command, exec, node, run};

#[tokio::test(start_paused = true)]
async fn each_write_of_a_script_and_each_argument_counts() {
    let node = node(&MemoryNetwork::new(1), 1, &[], 1).await;
    node.ready().await;
    let script = vec!["EVAL", "for _ = 1, 1000 do redis.call('INCR', 'n') end", "0"];
    let push = [&["RPUSH", "list"][..], &["x"; 1000]].concat();
    for (words, size) in [(script, size_of::<Write>()), (push, size_of::<Bytes>())] {
        let words: Vec<_> = words.into_iter().map(Bytes::from).collect();
        let before = node.status().raft.log_bytes;
        run(&node, Command::parse(&words).unwrap()).await.unwrap();
        let grown = node.status().raft.log_bytes - before;
        assert!(grown >= 1000 * size as u64, "{grown} bytes for 1,000 items of {size}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_pipeline_of_small_writes_is_split_into_short_entries() {
    let node = node(&MemoryNetwork::new(1), 1, &[], 1).await;
    node.ready().await;
    exec(&node, "SET first 1").await;
    let count = 3 * LONG_EFFORT / 10;
    let push = Request::One(Operation::new(0, command("RPUSH list 0 1 2 3 4 5 6 7 8 9")));
    let before = node.consensus().status().applied;
    let replies = node.execute(vec![push; count]).await;
    assert!(replies.into_iter().eq((1..=count).map(|pushes| Ok(Reply::count(10 * pushes)))));
    let entries = node.consensus().status().applied - before;
    assert!((3..10).contains(&entries), "{entries}");
}

#[tokio::test(start_paused = true)]
async fn edits_of_one_large_string_share_an_entry() {
    let node = node(&MemoryNetwork::new(1), 1, &[], 1).await;
    node.ready().await;
    exec(&node, "SETBIT seen 16000000 1").await;
    let edit = Request::One(Operation::new(0, command("SETBIT seen 5 0")));
    let before = node.consensus().status().applied;
    assert_eq!(node.execute(vec![edit; 1000]).await, vec![Ok(Reply::count(0)); 1000]);
    let entries = node.consensus().status().applied - before;
    assert!(entries < 4, "{entries}");
}
