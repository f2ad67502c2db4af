//! The API for bound state, which is removed when its writer ends.
//!
//! Provides the bound scope and this node's clients. `keyspace` decides what is bound and removed.
//! Invariant: a pattern never overrides a caller's own binding.

use super::bind::{BindTo, Patterns};
use super::{Error, Node};
use crate::command::entry::Binding;
use crate::command::{Command, Operation, Reply, Request, ScriptCommand};
use crate::consensus::Client;

/// A node whose writes go with it: keys, hash fields, members of sets and sorted sets, and shares of counters that are written through this
/// are gone on all nodes, in one step, when the session of this process ends: at [`Node::leave`], or when the process has died
/// or has been silent for `cluster.session_timeout`. A counter is lowered by what was added through this.
///
/// A process that was only silent puts them back by itself, except where another write has taken
/// their place, and is told: see [`Event::SessionRenewed`](super::Event::SessionRenewed). Lists and
/// float increments are not bound. A later write of the same key or field that is not bound makes
/// it stay.
#[derive(Clone, Debug)]
pub struct Bound(Node);

impl Bound {
    /// Executes requests as [`Node::execute`] does, and binds what they write.
    ///
    /// # Cancel safety
    /// The requests may still take effect.
    pub async fn execute(&self, mut requests: Vec<Request>) -> Vec<Result<Reply, Error>> {
        each_operation(&mut requests, |operation| operation.binding = Binding::Node);
        self.0.execute_as_bound(requests).await
    }

    /// Executes one command as [`Node::command`] does, and binds what it writes.
    ///
    /// # Errors
    /// As [`Node::command`].
    ///
    /// # Cancel safety
    /// The command may still take effect.
    pub async fn command(&self, command: Command) -> Result<Reply, Error> {
        let operation = Operation { database: 0, binding: Binding::Node, command };
        let request = Request::One(operation);
        self.0.execute_as_bound(vec![request]).await.pop().unwrap_or(Err(Error::Stopped))
    }
}

impl Node {
    /// Gives a handle whose writes go with this process.
    #[must_use]
    #[doc(hidden)]
    pub fn bound(&self) -> Bound {
        Bound(self.clone())
    }

    /// Lets a client in whose writes can go with it, earlier than with the node: give the operations that it writes
    /// [`Client::bind`]. When it is dropped, the node sees to it that they go, however long that takes.
    #[must_use]
    #[doc(hidden)]
    pub fn client(&self) -> Client {
        self.0.consensus.clients().enter()
    }

    /// The patterns of `[[bind]]`.
    #[must_use]
    #[doc(hidden)]
    pub fn patterns(&self) -> &Patterns {
        &self.0.patterns
    }

    /// Binds to the node what matches a pattern and is not bound yet.
    pub(super) fn bind_by_pattern(&self, requests: &mut [Request]) {
        let patterns = &self.0.patterns;
        if patterns.is_empty() {
            return;
        }
        each_operation(requests, |operation| {
            let is_unbound = operation.binding == Binding::None;
            if let Command::Script(ScriptCommand::Run(run)) = &mut operation.command {
                let to_node = |(pattern, _)| (pattern, Binding::Node);
                run.bindings = patterns.all().filter(|_| is_unbound).map(to_node).collect();
            }
            if let Some(BindTo::Connection | BindTo::Node) =
                is_unbound.then(|| patterns.to(&operation.command)).flatten()
            {
                operation.binding = Binding::Node;
            }
        });
    }
}

fn each_operation(requests: &mut [Request], mut change: impl FnMut(&mut Operation)) {
    for request in requests {
        match request {
            Request::One(operation) => change(operation),
            Request::Transaction { operations, .. } => operations.iter_mut().for_each(&mut change),
        }
    }
}
