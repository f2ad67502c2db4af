//! A handle for writes that are deleted automatically when this process leaves the cluster or dies,
//! such as a list of the players who are online. Such data is called *bound* to its writer.
//!
//! Invariant: a `[[bind]]` pattern of the configuration never overrides a caller's explicit
//! binding.

use quorate_data::command::entry::Binding;
use quorate_data::command::{Command, Operation, Reply, Request};

use crate::node::{Error, Node};

/// A node handle whose writes are removed when this process's session ends.
///
/// The session ends at [`Node::leave`], when the process dies, or after `cluster.session_timeout`
/// of silence. Its keys, hash fields, and set and sorted set members are then removed atomically on
/// all nodes, and its increments are subtracted from counters.
///
/// A process that was only unresponsive restores its data automatically, except where it was
/// overwritten; see [`Event::SessionRenewed`](crate::node::Event::SessionRenewed). Lists and float
/// increments are not bound. A later unbound write makes a key or field permanent.
#[derive(Clone, Debug)]
pub struct Bound(pub(in crate::node) Node);

impl Bound {
    /// Executes requests as [`Node::execute`] does, and binds what they write.
    ///
    /// # Cancel safety
    /// The requests may still take effect.
    pub async fn execute(&self, mut requests: Vec<Request>) -> Vec<Result<Reply, Error>> {
        for operation in requests.iter_mut().flat_map(Request::as_mut_slice) {
            operation.binding = Binding::Node;
        }
        self.0.execute_as_bound(requests).await
    }

    /// Executes one command as [`Node::command`] does, and binds what it writes.
    ///
    /// # Errors
    /// See [`Node::command`].
    ///
    /// # Cancel safety
    /// The command may still take effect.
    pub async fn command(&self, command: Command) -> Result<Reply, Error> {
        let operation = Operation { database: 0, binding: Binding::Node, command };
        let request = Request::One(operation);
        self.0.execute_as_bound(vec![request]).await.pop().unwrap_or(Err(Error::Stopped))
    }
}
