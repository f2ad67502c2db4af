//! Lets a Redis Cluster client send the same `FUNCTION` command, such as `FUNCTION LOAD`, to every
//! node.
//!
//! Such a client expects each node to have its own libraries. Here they are shared, so the second
//! node would reply that the library exists already. `keyspace/lua/repeats.rs` remembers recent
//! changes, and this file turns the error of a repeat into a success. Invariant: only the reply is
//! changed.

use quorate_base::ids::NodeId;
use quorate_data::command::Reply;
use quorate_data::command::function::FunctionCommand;
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

use crate::node::calls::queries::Query;
use crate::node::{Error, Node};

/// Returns the reply that a client of `node` gets for a library change.
#[derive(Serialize, Deserialize)]
pub(in crate::node) struct AcknowledgeFunction {
    node: NodeId,
    command: FunctionCommand,
    reply: Reply,
}

impl Query for AcknowledgeFunction {
    type Answer = Reply;

    async fn run(&self, node: &Node, _deadline: Instant) -> Result<Reply, Error> {
        let mut reply = self.reply.clone();
        node.consensus()
            .with_state(|state| state.acknowledge_function(self.node, &self.command, &mut reply));
        Ok(reply)
    }
}

/// Rewrites `reply` as a success if the same library change was just made through another node.
pub(crate) async fn acknowledge_function(
    node: &Node,
    command: &FunctionCommand,
    reply: &mut Reply,
) {
    if matches!(
        command,
        FunctionCommand::List { .. } | FunctionCommand::Dump | FunctionCommand::Stats
    ) {
        return;
    }
    let query =
        AcknowledgeFunction { node: node.id(), command: command.clone(), reply: reply.clone() };
    // Without an answer, the client gets the logged reply.
    if let Ok(amended) = node.query(query).await {
        *reply = amended;
    }
}
