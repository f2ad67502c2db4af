//! Makes commands such as `CLIENT LIST` and `CLIENT KILL` cover the whole cluster. Each Redis port
//! knows only its own connections, so the port that gets the command forwards it to all others.
//!
//! ```text
//! query: the command's arguments, then EOF      reply: the output of the node's ports, then EOF
//! ```
//!
//! Queries use byte streams, which Redis clients cannot open. Replies are bounded in size and time,
//! and a node that does not reply is logged.
//!
//! Asking the nodes keeps connections out of the log. The price is a message to every node for each
//! such command, and that client ids are unique only with high probability. An id is the node's
//! random id plus a counter, so among a million clients on 100 nodes, two collide with a chance of
//! 1 in 10^7.

use std::io;
use std::sync::atomic::AtomicUsize;
use std::sync::{Arc, Weak};
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use futures_util::{StreamExt, stream};
use parking_lot::Mutex;
use quorate_base::ids::NodeId;
use quorate_base::{codec, task};
use quorate_net::tunnel::{ByteStream, Listener};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::sync::Semaphore;
use tokio::time::timeout;

use super::ports::{NodesWithClients, Ports};
use crate::node::Node;
use crate::node::handles::Handles;
use crate::node::peers::tunnels::ByteStreams;

const SERVICE: &[u8] = b"quorate.clients";
const QUERY_BYTES_MAX: u64 = 256 * 1024;
const CONCURRENT_QUERIES_MAX: usize = 16;
/// How many nodes one command asks at a time.
const FAN_OUT_MAX: usize = 128;
/// How long to wait for the list of light nodes that have a Redis port.
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(2);
const QUERY_TIMEOUT: Duration = Duration::from_secs(10);

pub(crate) trait ClientQueryHandler: Send + Sync {
    /// Returns complete lines, or an empty string for an unknown query.
    fn answer<'a>(&'a self, words: &'a [Bytes]) -> BoxFuture<'a, String>;
}

/// Passes queries between this node's Redis ports and all others.
pub(crate) struct ClientQueries {
    /// This node's Redis ports. `None` until the first one opens.
    handlers: Mutex<Option<Vec<Weak<dyn ClientQueryHandler>>>>,
    tasks: task::Owner,
    streams: Arc<ByteStreams>,
    ports: Arc<Ports>,
}

impl ClientQueries {
    pub(in crate::node) fn new(
        handles: &Handles,
        streams: &Arc<ByteStreams>,
        ports: &Arc<Ports>,
    ) -> Self {
        Self {
            handlers: Mutex::default(),
            tasks: handles.transport.task_owner().clone(),
            streams: Arc::clone(streams),
            ports: Arc::clone(ports),
        }
    }

    /// Registers a port to answer queries until it is dropped.
    pub(crate) fn add_query_handler(self: &Arc<Self>, port: Weak<dyn ClientQueryHandler>) {
        let mut ports = self.handlers.lock();
        let ports = ports.get_or_insert_with(|| {
            match self.streams.listen(SERVICE) {
                Ok(listener) => {
                    self.tasks.task("client queries").spawn(Arc::clone(self).accept(listener));
                }
                Err(error) => tracing::warn!(%error, "other nodes cannot list this node's clients"),
            }
            Vec::new()
        });
        ports.retain(|port| port.strong_count() > 0);
        ports.push(port);
        self.ports.update(|own| own.has_clients = true);
    }

    /// Concatenates the replies of all ports except `origin`. Stops reading beyond `bytes_max`.
    pub(crate) async fn query_other_ports(
        &self,
        node: &Node,
        origin: &dyn ClientQueryHandler,
        words: &[Bytes],
        bytes_max: usize,
    ) -> Vec<u8> {
        let mut answers = self.query_local_ports(words, Some(origin)).await.into_bytes();
        let query = codec::encode(&words);
        let budget = AtomicUsize::new(bytes_max);
        let query = &query;
        let budget = &budget;
        let others = peers_with_clients(node).await;
        let send = |node| async move {
            timeout(QUERY_TIMEOUT, self.streams.query(node, SERVICE, query, budget)).await
        };
        let calls: Vec<_> = others.iter().copied().map(send).collect();
        let results: Vec<_> = stream::iter(calls).buffered(FAN_OUT_MAX).collect().await;
        for (node, answer) in others.iter().zip(results) {
            match answer.unwrap_or_else(|elapsed| Err(elapsed.into())) {
                Ok(answer) => answers.extend(answer),
                Err(error) => {
                    tracing::warn!(%node, %error, "a CLIENT command left out the clients of a node that did not answer");
                }
            }
        }
        answers
    }

    async fn query_local_ports(
        &self,
        words: &[Bytes],
        except: Option<&dyn ClientQueryHandler>,
    ) -> String {
        let ports = self.handlers.lock().clone().unwrap_or_default();
        let mut answers = String::new();
        for port in ports {
            if let Some(port) = port.upgrade()
                && !except.is_some_and(|origin| std::ptr::addr_eq(origin, Arc::as_ptr(&port)))
            {
                answers += &port.answer(words).await;
            }
        }
        answers
    }

    async fn accept(self: Arc<Self>, mut listener: Listener) {
        let permits = Arc::new(Semaphore::new(CONCURRENT_QUERIES_MAX));
        while let Ok(permit) = Arc::clone(&permits).acquire_owned().await
            && let Some(stream) = listener.accept().await
        {
            let queries = Arc::clone(&self);
            self.tasks.task("client query").spawn(async move {
                // Outlast the caller's timeout, so that a truncated reply never looks complete.
                let result = timeout(QUERY_TIMEOUT * 2, queries.serve_query(stream)).await;
                if let Err(error) = result.unwrap_or_else(|elapsed| Err(elapsed.into())) {
                    tracing::warn!(%error, "another node did not get its answer about this node's clients");
                }
                drop(permit);
            });
        }
    }

    async fn serve_query(&self, mut stream: ByteStream) -> io::Result<()> {
        let mut query = Vec::new();
        (&mut stream).take(QUERY_BYTES_MAX).read_to_end(&mut query).await?;
        let words: Vec<Bytes> = codec::decode(&query).map_err(io::Error::other)?;
        stream.write_all(self.query_local_ports(&words, None).await.as_bytes()).await
    }
}

/// Returns the live peers, without the light nodes that are known to have no Redis port. Asking
/// those would open a link to each.
async fn peers_with_clients(node: &Node) -> Vec<NodeId> {
    let mut nodes = node.members().live_peers();
    if node.members().has_light_nodes()
        && let Ok(Ok(wanted)) = timeout(LOOKUP_TIMEOUT, node.query(NodesWithClients)).await
    {
        nodes.retain(|peer| wanted.contains(peer));
    }
    nodes
}
