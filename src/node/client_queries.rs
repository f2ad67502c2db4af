//! Queries from one Redis port to all others in the cluster, such as `CLIENT LIST`.
//!
//! ```text
//! query: the command's arguments, then EOF      reply: the output of the node's ports, then EOF
//! ```
//!
//! Queries use byte streams, which Redis clients cannot open. Replies are bounded in size and time,
//! and a node that does not reply is logged.

use std::fmt;
use std::io;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use futures_util::{StreamExt, stream};
use parking_lot::Mutex;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::sync::{Semaphore, watch};
use tokio::time::timeout;

use super::Node;
use super::ports::NodesWithClients;
use crate::base::codec;
use crate::base::ids::NodeId;
use crate::cluster::SessionPeers;
use crate::net::tunnel::{self, ByteStream, Listener};

const SERVICE: &[u8] = b"quorate.clients";
const QUERY_BYTES_MAX: u64 = 256 * 1024;
const CONCURRENT_QUERIES_MAX: usize = 16;
/// How many nodes one command asks at a time.
const FAN_OUT_MAX: usize = 128;
const IDLE_TIMEOUT: Duration = Duration::from_secs(2);
const QUERY_TIMEOUT: Duration = Duration::from_secs(10);

pub(crate) trait ClientQueryHandler: Send + Sync {
    /// Returns complete lines, or an empty string for an unknown query.
    fn answer<'a>(&'a self, words: &'a [Bytes]) -> BoxFuture<'a, String>;
}

/// This node's Redis ports. `None` until the first one opens.
#[derive(Default)]
pub(super) struct QueryHandlers(Mutex<Option<Vec<Weak<dyn ClientQueryHandler>>>>);

impl fmt::Debug for QueryHandlers {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("QueryHandlers")
    }
}

impl Node {
    /// Registers a port to answer queries until it is dropped.
    pub(crate) fn add_query_handler(&self, port: Weak<dyn ClientQueryHandler>) {
        let mut ports = self.0.ports.query_handlers.0.lock();
        let ports = ports.get_or_insert_with(|| {
            match self.listen(SERVICE) {
                Ok(listener) => self.spawn("client queries", accept(self.clone(), listener)),
                Err(error) => tracing::warn!(%error, "other nodes cannot list this node's clients"),
            }
            Vec::new()
        });
        ports.retain(|port| port.strong_count() > 0);
        ports.push(port);
        self.0.ports.own.send_modify(|own| own.has_clients = true);
    }

    /// Concatenates the replies of all ports except `origin`. Stops reading beyond `bytes_max`.
    pub(crate) async fn query_other_ports(
        &self,
        origin: &dyn ClientQueryHandler,
        words: &[Bytes],
        bytes_max: usize,
    ) -> Vec<u8> {
        let mut answers = self.query_local_ports(words, Some(origin)).await.into_bytes();
        let query = codec::encode(&words);
        let budget = AtomicUsize::new(bytes_max);
        let query = &query;
        let budget = &budget;
        let others = self.peers_with_clients().await;
        let send = |node| async move {
            timeout(QUERY_TIMEOUT, self.query_node(node, SERVICE, query, budget)).await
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

    /// Returns the live peers, without the light nodes that are known to have no Redis port. Asking
    /// those would open a link to each.
    async fn peers_with_clients(&self) -> Vec<NodeId> {
        let mut nodes = self.live_peers();
        if self.has_light_nodes()
            && let Ok(Ok(wanted)) = timeout(IDLE_TIMEOUT, self.query(NodesWithClients)).await
        {
            nodes.retain(|node| wanted.contains(node));
        }
        nodes
    }

    /// Returns the other nodes that have a session and are not known to be dead.
    pub(super) fn live_peers(&self) -> Vec<NodeId> {
        self.live_among(&self.consensus().sessions())
    }

    /// Like [`Node::live_peers`], without light nodes.
    pub(super) fn live_replicas(&self) -> Vec<NodeId> {
        self.live_among(&self.consensus().replicas())
    }

    fn live_among(&self, sessions: &watch::Receiver<SessionPeers>) -> Vec<NodeId> {
        let dead = self.consensus().dead().borrow().clone();
        let mut nodes: Vec<_> = sessions.borrow().values().map(|peer| peer.node).collect();
        nodes.retain(|node| *node != self.id() && !dead.contains(node));
        nodes
    }

    pub(super) async fn query_node(
        &self,
        node: NodeId,
        service: &[u8],
        query: &[u8],
        budget: &AtomicUsize,
    ) -> io::Result<Vec<u8>> {
        let mut stream = match timeout(IDLE_TIMEOUT, self.connect(node, service)).await? {
            Ok(stream) => stream,
            // The node has no Redis port, or runs release 0.2.0.
            Err(tunnel::Error::Refused(_) | tunnel::Error::NoListener(_)) => return Ok(Vec::new()),
            Err(error @ tunnel::Error::Unreachable(_)) => return Err(io::Error::other(error)),
        };
        stream.write_all(query).await?;
        stream.shutdown().await?;
        let mut answer = Vec::new();
        loop {
            let count = timeout(IDLE_TIMEOUT, stream.read_buf(&mut answer)).await??;
            let spend = |budget: usize| budget.checked_sub(count);
            if count == 0 || budget.try_update(Ordering::Relaxed, Ordering::Relaxed, spend).is_err()
            {
                return Ok(answer);
            }
        }
    }

    async fn query_local_ports(
        &self,
        words: &[Bytes],
        except: Option<&dyn ClientQueryHandler>,
    ) -> String {
        let ports = self.0.ports.query_handlers.0.lock().clone().unwrap_or_default();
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
}

async fn accept(node: Node, mut listener: Listener) {
    let permits = Arc::new(Semaphore::new(CONCURRENT_QUERIES_MAX));
    while let Ok(permit) = Arc::clone(&permits).acquire_owned().await
        && let Some(stream) = listener.accept().await
    {
        let node = node.clone();
        node.task("client query").spawn(async move {
            // Outlast the caller's timeout, so that a truncated reply never looks complete.
            let result = timeout(QUERY_TIMEOUT * 2, serve_query(&node, stream)).await;
            if let Err(error) = result.unwrap_or_else(|elapsed| Err(elapsed.into())) {
                tracing::warn!(%error, "another node did not get its answer about this node's clients");
            }
            drop(permit);
        });
    }
}

async fn serve_query(node: &Node, mut stream: ByteStream) -> io::Result<()> {
    let mut query = Vec::new();
    (&mut stream).take(QUERY_BYTES_MAX).read_to_end(&mut query).await?;
    let words: Vec<Bytes> = codec::decode(&query).map_err(io::Error::other)?;
    stream.write_all(node.query_local_ports(&words, None).await.as_bytes()).await
}
