//! Tests that commands which return a random element vary, even if neither the data nor the clock
//! changes.

use std::collections::BTreeSet;

use quorate_data::command::{Operation, Reply, Request};
use quorate_net::transport::MemoryNetwork;

use super::{command, exec, three_nodes};
use crate::node::Consistency;

#[tokio::test(start_paused = true)]
async fn random_reads_differ_in_a_pipeline_in_a_transaction_and_between_nodes() {
    let network = MemoryNetwork::new(1);
    let nodes = three_nodes(&network).await;
    for (write, pair) in [("SADD s", false), ("HSET h", true), ("ZADD z", true), ("MSET", true)] {
        let word = |n| if pair { format!(" {n} {n}") } else { format!(" {n}") };
        exec(&nodes[0], &format!("{write}{}", (0..1000).map(word).collect::<String>())).await;
    }
    for node in &nodes {
        assert_eq!(exec(node, "DBSIZE").await, Reply::Integer(1003));
    }
    for read in
        ["SRANDMEMBER s", "SRANDMEMBER s -2", "HRANDFIELD h", "ZRANDMEMBER z 2", "RANDOMKEY"]
    {
        let operation = Operation::new(0, command(read));
        let pipeline = vec![Request::One(operation.clone()); 10];
        let transaction =
            [Request::Transaction { watched: Vec::new(), operations: vec![operation; 10] }];
        let mut samples = Vec::new();
        for node in &nodes {
            samples.extend(node.read(&pipeline, Consistency::Local).await.unwrap());
            for request in pipeline.chunks(1) {
                samples.extend(node.read(request, Consistency::Local).await.unwrap());
            }
            let replies = node.read(&transaction, Consistency::Local).await.unwrap();
            let [Reply::Array(replies)] = &replies[..] else { panic!("{replies:?}") };
            samples.extend_from_slice(replies);
        }
        let distinct: BTreeSet<_> = samples.iter().map(|reply| format!("{reply:?}")).collect();
        assert!(distinct.len() > 75, "{read}: {} of {}", distinct.len(), samples.len());
    }
}
