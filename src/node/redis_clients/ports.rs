//! Records the addresses of this node's HTTP port and Redis port, and announces them to the other
//! nodes.
//!
//! A replica announces its ports by gossip. A light node (one without a copy of the state) does not
//! gossip, and uses `claimed_facts.rs` instead. Invariant: an address is announced to other nodes
//! only while this process listens on it.

use std::collections::BTreeSet;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

use parking_lot::Mutex;
use quorate_base::ids::{NodeId, Placement};
use quorate_cluster::Consensus;
use quorate_net::gossip::{Facts, Member, Membership, State, View};
use serde::{Deserialize, Serialize};
use tokio::sync::watch;
use tokio::time::Instant;

use super::redis_endpoints::{HOST_FACT, TLS_FACT};
use crate::node::calls::queries::Query;
use crate::node::handles::Handles;
use crate::node::peers::claimed_facts;
use crate::node::peers::members::Members;
use crate::node::{Error, Node, RedisEndpoint};

const HTTP_FACT: &str = "http";
/// The start of a light node's claim. Its encoded id and [`OpenPorts`] follow.
const CLAIM_PREFIX: &[u8] = b"\0quorate:ports:";

/// The ports on which a process listens.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(in crate::node) struct OpenPorts {
    http: Option<SocketAddr>,
    pub(in crate::node) redis: Option<SocketAddr>,
    pub(in crate::node) redis_host: Option<String>,
    pub(in crate::node) needs_tls: bool,
    /// Whether it has opened any Redis port, even a private one.
    pub(in crate::node) has_clients: bool,
}

impl OpenPorts {
    /// Builds the gossip entry of a ready node with these ports.
    pub(in crate::node) fn member(&self, id: NodeId, placement: &Placement) -> Member {
        let mut facts = Facts::new(placement.name.as_str(), placement.address, State::Ready);
        (facts.http, facts.resp, facts.host) = (self.http, self.redis, placement.host.clone());
        facts.others.extend(self.redis_host.clone().map(|host| (HOST_FACT.to_owned(), host)));
        facts.others.extend(self.needs_tls.then(|| (TLS_FACT.to_owned(), "yes".to_owned())));
        Member { id, facts, alive: true }
    }
}

/// The number of a port, with its protocol.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) enum PortNumber {
    Http(u16),
    Redis(u16),
}

/// The addresses of this node's ports.
pub(crate) struct Ports {
    http: Mutex<Option<SocketAddr>>,
    redis: Mutex<Option<SocketAddr>>,
    /// What this node announces to the others.
    own: watch::Sender<OpenPorts>,
    consensus: Consensus,
    membership: Arc<Membership>,
    members: Members,
}

impl Ports {
    pub(in crate::node) fn new(handles: &Handles) -> Self {
        Self {
            http: Mutex::default(),
            redis: Mutex::default(),
            own: watch::Sender::default(),
            consensus: handles.consensus.clone(),
            membership: Arc::clone(&handles.membership),
            members: handles.members.clone(),
        }
    }

    /// Returns a receiver of the ports on which this process listens.
    pub(in crate::node) fn watch_own(&self) -> watch::Receiver<OpenPorts> {
        self.own.subscribe()
    }

    pub(in crate::node) fn update(&self, change: impl FnOnce(&mut OpenPorts)) {
        self.own.send_modify(change);
    }

    pub(crate) fn set_http_address(&self, address: SocketAddr) {
        *self.http.lock() = Some(address);
    }

    pub(crate) fn set_redis_address(&self, address: SocketAddr) {
        *self.redis.lock() = Some(address);
    }

    /// Announces this process's HTTP address, or withdraws it with `None`.
    pub(crate) async fn announce_http_port(&self, address: Option<SocketAddr>) {
        self.own.send_modify(|own| own.http = address);
        let text = address.map(|address| address.to_string()).unwrap_or_default();
        self.membership.put(HTTP_FACT, &text).await;
    }

    /// Returns the members of gossip, and the light nodes that pass `is_wanted` and have a port.
    /// The caller must keep this node a replica meanwhile, with a `CopyGuard`.
    pub(in crate::node) fn view_of_ports(&self, is_wanted: impl Fn(&Placement) -> bool) -> View {
        let mut view = View::clone(&self.membership.view());
        let replicas = self.members.replica_nodes();
        claimed_facts::visit(&self.consensus, CLAIM_PREFIX, |id, placement, ports: OpenPorts| {
            if is_wanted(placement) && !(replicas.contains(&id) && view.contains_key(&id)) {
                view.insert(id, ports.member(id, placement));
            }
        });
        view
    }
}

impl Node {
    /// Returns the HTTP address, if that port has been opened. Another process of this machine may
    /// be serving it.
    #[must_use]
    pub fn http_address(&self) -> Option<SocketAddr> {
        *self.0.ports.http.lock()
    }

    /// Returns the address of the Redis port. See [`Node::http_address`].
    #[must_use]
    pub fn redis_address(&self) -> Option<SocketAddr> {
        *self.0.ports.redis.lock()
    }

    /// Returns `true` if a live node on this machine announces `port`.
    pub(crate) async fn is_announced_locally(
        &self,
        port: PortNumber,
        deadline: Instant,
    ) -> Result<bool, Error> {
        let host = self.config().node.host.as_deref().map(str::to_owned);
        self.query_by(&IsPortAnnounced { ip: self.address().ip(), host, port }, deadline).await
    }

    /// Announces the address of this node's Redis port, or withdraws it with `None`.
    pub(crate) async fn advertise_redis_endpoint(&self, address: Option<SocketAddr>) {
        self.0.redis_endpoints.advertise(address).await;
    }

    /// Returns the Redis ports of all serving nodes, oldest first. It first waits up to a second for
    /// gossip about every replica, and looks up the ports of light nodes. The list is empty if
    /// gossip shows no live majority of voters, since no node can serve then.
    ///
    /// # Cancel safety
    /// This method is cancel safe.
    pub(crate) async fn all_redis_endpoints(&self) -> Vec<RedisEndpoint> {
        self.0.redis_endpoints.all_serving(self).await
    }

    /// Waits until the serving ports differ from `known`, and returns them.
    ///
    /// # Cancel safety
    /// This method is cancel safe.
    pub(crate) async fn redis_endpoints_other_than(
        &self,
        known: &[RedisEndpoint],
    ) -> Vec<RedisEndpoint> {
        self.0.redis_endpoints.other_than(known).await
    }
}

/// Returns `true` if a live node on the given machine announces a port.
#[derive(Serialize, Deserialize)]
pub(in crate::node) struct IsPortAnnounced {
    ip: IpAddr,
    host: Option<String>,
    port: PortNumber,
}

impl Query for IsPortAnnounced {
    type Answer = bool;

    async fn run(&self, node: &Node, _deadline: Instant) -> Result<bool, Error> {
        let is_there = |address: SocketAddr, host: &str| {
            address.ip() == self.ip || Some(host) == self.host.as_deref()
        };
        let view =
            node.0.ports.view_of_ports(|placement| is_there(placement.address, &placement.host));
        Ok(view.values().any(|Member { facts, alive, .. }| {
            let (address, port) = match self.port {
                PortNumber::Http(port) => (facts.http, port),
                PortNumber::Redis(port) => (facts.resp, port),
            };
            let has_port = address.is_some_and(|address| address.port() == port);
            *alive && has_port && is_there(facts.address, &facts.host)
        }))
    }
}

/// Returns the nodes that may have Redis clients: all replicas, and the light nodes with a port.
#[derive(Serialize, Deserialize)]
pub(in crate::node) struct NodesWithClients;

impl Query for NodesWithClients {
    type Answer = BTreeSet<NodeId>;

    async fn run(&self, node: &Node, deadline: Instant) -> Result<Self::Answer, Error> {
        node.quorum().confirm(deadline).await?;
        let mut nodes = node.members().replica_nodes();
        claimed_facts::visit(node.consensus(), CLAIM_PREFIX, |id, _, ports: OpenPorts| {
            nodes.extend(ports.has_clients.then_some(id));
        });
        Ok(nodes)
    }
}

/// Shares ports with the nodes that gossip does not reach, until this node ends.
pub(in crate::node) async fn run(node: Node) {
    tokio::select! {
        biased;
        () = node.ends() => {}
        () = claimed_facts::announce(&node, CLAIM_PREFIX, node.0.ports.watch_own()) => {}
        () = node.0.redis_endpoints.keep_directory(&node) => {}
    }
}
