//! Fixtures of the presence suite: backends, unique key names and in-process nodes.
//!
//! Calls rotate over the presences, so that consecutive calls reach different nodes.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use quorate::Node;
use quorate::node::{Config, Parts};
use quorate::presence::{ClusterPresence, Error, Presence, Subscription};
use quorate::time::Clock;
use quorate_cluster::CopyMode;
use quorate_disk::locks::Place;
use quorate_net::transport::{Secret, Socket};
use tokio::time::timeout;

use super::ensure_eq;
use crate::harness::failure::{Failure, Outcome};
use crate::harness::rng::Rng;

/// Timeout for a whole check, and for each message it awaits.
pub const TIMEOUT: Duration = Duration::from_secs(60);

/// A set of presences that share the same data.
#[derive(Debug)]
pub struct Backend {
    /// The backend's label in test names.
    pub name: &'static str,
    presences: Vec<Arc<dyn Presence>>,
    next_index: AtomicUsize,
    next_name: AtomicUsize,
}

impl Backend {
    /// Creates a backend from presences that share the same data.
    ///
    /// # Errors
    /// When `presences` is empty.
    pub fn new(name: &'static str, presences: Vec<Arc<dyn Presence>>) -> Outcome<Self> {
        if presences.is_empty() {
            return Err(Failure::new("a suite without a presence"));
        }
        Ok(Self {
            name,
            presences,
            next_index: AtomicUsize::new(0),
            next_name: AtomicUsize::new(0),
        })
    }

    /// Returns the next presence, round-robin.
    #[must_use]
    pub fn any(&self) -> &dyn Presence {
        self.at(self.next_index.fetch_add(1, Ordering::Relaxed)).as_ref()
    }

    /// Returns the presence at `number`, wrapping around.
    ///
    /// # Panics
    /// Never: there is at least one.
    #[must_use]
    pub fn at(&self, number: usize) -> &Arc<dyn Presence> {
        let index = number.checked_rem(self.presences.len()).unwrap_or_default();
        self.presences.get(index).expect("there is at least one presence")
    }

    /// Returns a unique key or topic name.
    #[must_use]
    pub fn name(&self, prefix: &str) -> String {
        format!("{prefix}:{}", self.next_name.fetch_add(1, Ordering::Relaxed))
    }

    /// Runs a check with a timeout.
    ///
    /// # Errors
    /// When the check fails or times out.
    pub async fn run(&self, check: super::Check) -> Outcome {
        let result = timeout(TIMEOUT, check.1(self)).await;
        result.unwrap_or_else(|_| Err(Failure::new(format!("it takes longer than {TIMEOUT:?}"))))
    }
}

/// Returns the topic and payload of the next message.
///
/// # Errors
/// On a timeout, a loss notice, or the end of the subscription.
pub async fn payload(subscription: &Subscription) -> Outcome<(String, bytes::Bytes)> {
    let next = timeout(TIMEOUT, subscription.next()).await;
    let next = next.map_err(|_| Failure::new("no message comes"))?;
    match next.map(quorate::presence::Delivery::message) {
        Some(Some(message)) => Ok((message.topic().to_owned(), message.payload)),
        other => Err(Failure::new(format!("{other:?} in place of a message"))),
    }
}

/// A cluster of in-process nodes.
#[derive(Debug)]
pub struct Nodes {
    /// The nodes under test.
    pub nodes: Vec<Node>,
    /// The nodes that have the copies if those under test are light, and otherwise none.
    pub replicas: Vec<Node>,
}

impl Nodes {
    /// Starts `count` nodes and waits until they are ready.
    ///
    /// # Errors
    /// When a node does not start.
    pub async fn start(count: usize) -> Outcome<Self> {
        Self { nodes: Vec::new(), replicas: Vec::new() }.grow(count).await
    }

    /// Starts three replicas and `count` light nodes, and waits until they are ready.
    ///
    /// # Errors
    /// When a node does not start, or has the wrong role.
    pub async fn start_light(count: usize) -> Outcome<Self> {
        Self { nodes: Vec::new(), replicas: Self::start(3).await?.nodes }.grow(count).await
    }

    async fn grow(mut self, count: usize) -> Outcome<Self> {
        for _ in 0..count {
            let node = self.join().await?;
            let ready = timeout(TIMEOUT, node.ready()).await;
            ready.map_err(|_| Failure::new("a node does not get ready"))?;
            ensure_eq("has_copy", node.has_copy(), self.replicas.is_empty())?;
            self.nodes.push(node);
        }
        Ok(self)
    }

    /// Opens a presence over each node.
    #[must_use]
    pub fn presences(&self) -> Vec<Arc<dyn Presence>> {
        let open = |node: &Node| Arc::new(ClusterPresence::new(node.clone())) as Arc<dyn Presence>;
        self.nodes.iter().map(open).collect()
    }

    /// Starts another node, without waiting until it is ready.
    ///
    /// # Errors
    /// When the node does not start.
    pub async fn join(&self) -> Outcome<Node> {
        start(self.replicas.first().or(self.nodes.first()), !self.replicas.is_empty()).await
    }

    /// Makes all nodes leave.
    pub async fn leave(self) {
        for node in self.replicas.into_iter().chain(self.nodes).rev() {
            node.leave().await;
        }
    }
}

async fn start(seed: Option<&Node>, is_light: bool) -> Outcome<Node> {
    let mut config = Config::default();
    config.node.listen = ([127, 0, 0, 1], 0).into();
    config.node.seeds = seed.map(|node| node.address().to_string()).into_iter().collect();
    config.cluster.secret = Some(Secret::generate([5; 32]));
    let node = if is_light {
        let socket = Socket::Real(std::net::UdpSocket::bind(config.node.listen)?);
        let (clock, rng_seed, locks) = (Clock::system(), Rng::new(None).bytes(), Place::Nowhere);
        let parts = Parts { socket, clock, rng_seed, locks, disk: None, witness: None };
        Node::assemble_with_copy(config, parts, CopyMode::Never).await
    } else {
        Node::start(config).await
    };
    node.map_err(|error| Failure::new(error.to_string()))
}

/// Shuts the presences down and checks that they refuse further calls. Must run last.
///
/// # Errors
/// When a presence still accepts a call.
pub async fn check_shutdown(backend: &Backend) -> Outcome {
    for number in 0..3 {
        let presence = backend.at(number);
        let listener = presence.listen();
        presence.shutdown().await;
        presence.shutdown().await;
        ensure_eq("the end", listener.next().await, None)?;
        ensure_eq("a call behind the end", presence.get("k").await, Err(Error::ShutDown))?;
        ensure_eq(
            "a message behind the end",
            presence.publish("t", "v".into()).await,
            Err(Error::ShutDown),
        )?;
        let late = presence.brpop(&["l"], None).await;
        ensure_eq("a wait behind the end", late, Err(Error::ShutDown))?;
        let late = presence.subscribe("t").await.map(|_| ());
        ensure_eq("a subscription behind the end", late, Err(Error::ShutDown))?;
    }
    Ok(())
}
