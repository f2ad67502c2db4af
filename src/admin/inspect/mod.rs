//! The commands that show a running cluster's data and traffic, through its cluster port.
//!
//! `cli.rs` and `proxy.rs` open Redis connections, `monitor.rs` follows the commands of all nodes,
//! and `keys.rs` lists the keys by prefix. Invariant: none of them joins the cluster, so none takes
//! a copy of the state or a vote.

mod cli;
mod keys;
mod monitor;
mod proxy;
mod reply_text;
#[cfg(test)]
mod tests;
mod top;

use std::io;

use parking_lot::Mutex;
use quorate_net::transport::Remote;
use quorate_net::tunnel::ByteStream;
use tokio::io::AsyncWriteExt;

pub use self::cli::Cli;
pub use self::keys::Keys;
pub use self::monitor::Monitor;
pub use self::proxy::Proxy;
use super::arguments::FleetSelector;
use super::fleet::{Client, NodePreference, resolve_seeds};
use super::target::{self, Environment, Target};
use super::{Failure, http, plain};
use crate::node::config::Password;
use crate::node::monitoring::operator::Request;

/// The way to a cluster, which outlasts any of its nodes.
struct Fleet {
    selector: FleetSelector,
    environment: Environment,
    client: Client,
    /// The node that has answered last.
    node: Mutex<Remote>,
}

impl FleetSelector {
    fn target(&self, environment: &Environment) -> Result<Target, Failure> {
        target::find(self.url.as_deref(), self.cluster.as_ref(), environment)
    }

    fn preference(&self) -> NodePreference<'_> {
        self.node.as_deref().map_or(NodePreference::Any, NodePreference::Named)
    }
}

/// Runs `work` on the cluster that `selector` names, and then closes the links to its nodes.
fn with_fleet<T>(
    selector: &FleetSelector,
    work: impl AsyncFnOnce(&Fleet) -> Result<T, Failure>,
) -> Result<T, Failure> {
    super::runtime()?.block_on(async {
        let fleet = Fleet::open(selector, Environment::read()).await?;
        let result = work(&fleet).await;
        fleet.client.close().await;
        result
    })
}

impl Fleet {
    async fn open(selector: &FleetSelector, environment: Environment) -> Result<Self, Failure> {
        let target = selector.target(&environment).map_err(|failure| {
            let FleetSelector { url, cluster, .. } = selector;
            let is_named = url.is_some() || cluster.is_some() || environment.url.is_some();
            if is_named || matches!(failure, Failure::Usage(_)) || http::is_closed(&environment.http) {
                return failure;
            }
            Failure::Usage(format!(
                "this command needs the secret of a cluster, in QUORATE_URL. Without one, use redis-cli on the Redis port of the node at {0}, or open {0}/data",
                environment.http
            ))
        })?;
        let (client, node) = Client::open(&target, selector.preference()).await?;
        Ok(Self { selector: selector.clone(), environment, client, node: Mutex::new(node) })
    }

    /// Sends `request` to the node that has answered last, or else to one that is found anew.
    async fn request(&self, request: Request) -> Result<ByteStream, Failure> {
        let last = self.node.lock().clone();
        if let Ok(stream) = self.client.request(&last, request).await {
            return Ok(stream);
        }
        let to_failure = |reason: String| Failure::Fatal(plain(&reason));
        // A deploy changes the addresses behind DNS, and the ports of this machine's processes.
        let seeds = resolve_seeds(&self.selector.target(&self.environment)?).await?;
        let node =
            self.client.choose(seeds, self.selector.preference()).await.map_err(to_failure)?;
        *self.node.lock() = node.clone();
        self.client.request(&node, request).await.map_err(to_failure)
    }

    /// Opens a Redis connection on which `password`, if there is one, gives all rights.
    async fn redis(&self, password: Option<&Password>) -> Result<ByteStream, Failure> {
        let password = password.map_or(&[][..], Password::reveal);
        let length = u16::try_from(password.len()).map_err(|_| {
            Failure::Usage(format!("the password exceeds the limit of {} bytes", u16::MAX))
        })?;
        let mut stream = self.request(Request::Redis).await?;
        let setup = [&length.to_be_bytes(), password].concat();
        stream.write_all(&setup).await.map_err(|error| self.broken(&error))?;
        Ok(stream)
    }

    fn broken(&self, error: &io::Error) -> Failure {
        let name = &self.node.lock().name;
        Failure::Fatal(plain(&format!("the connection to node {name} has ended: {error}")))
    }
}
