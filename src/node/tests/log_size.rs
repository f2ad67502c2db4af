//! Tests that the log counts what its entries take in memory, so that its limit bounds a node.

use bytes::Bytes;
use quorate_data::command::Command;
use quorate_data::command::script::Write;
use quorate_net::transport::MemoryNetwork;

use super::{node, run};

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
