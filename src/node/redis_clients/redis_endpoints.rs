//! Keeps the list of the Redis ports that are serving anywhere in the cluster, so that Sentinel and
//! Redis Cluster clients can be directed to a live node.
//!
//! The code that opens a port announces its address here. Invariant: every node lists the
//! longest-serving node first, so clients that follow the first one move only when they must.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use quorate_base::ids::NodeId;
use quorate_base::time::beat;
use quorate_cluster::{Consensus, SessionPeers};
use quorate_net::gossip::{Member, Membership, State, View};
use serde::{Deserialize, Serialize};
use tokio::sync::watch;
use tokio::time::{Instant, timeout};

use super::ports::{OpenPorts, Ports};
use crate::node::calls::queries::Query;
use crate::node::calls::quorum::Quorum;
use crate::node::handles::Handles;
use crate::node::lifetime::life_watch::LifeWatch;
use crate::node::peers::members::Members;
use crate::node::{Error, Node};

/// The gossip fact that holds the Redis port's address; empty if there is none.
const ADDRESS_FACT: &str = "resp";
/// Gossip facts for the port's host name and TLS requirement; empty if unset.
pub(in crate::node) const HOST_FACT: &str = "resp_host";
pub(in crate::node) const TLS_FACT: &str = "resp_tls";
/// How long to wait for gossip about a node that has just joined.
const GOSSIP_TIMEOUT: Duration = Duration::from_secs(1);
/// How often a node with a Redis port looks for new ports of light nodes, unless a client asks.
const DIRECTORY_INTERVAL: Duration = Duration::from_secs(10);

/// The Redis port of a serving node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RedisEndpoint {
    /// The node that serves the port.
    pub node: NodeId,
    /// Whether the port belongs to the local node.
    pub is_own: bool,
    /// The address for Redis clients.
    pub address: SocketAddr,
    /// The address of the node's cluster port.
    pub cluster: SocketAddr,
}

/// The serving ports of replicas and light nodes, oldest first.
pub(in crate::node) type Directory = Vec<ListedEndpoint>;

#[derive(Debug, Serialize, Deserialize)]
pub(in crate::node) struct ListedEndpoint {
    node: NodeId,
    address: SocketAddr,
    cluster: SocketAddr,
    host: Option<String>,
}

/// Returns the ports that the clients of `node` can use.
#[derive(Serialize, Deserialize)]
pub(in crate::node) struct ListEndpoints {
    node: NodeId,
    /// The node's own ports, whose announcement may still be on its way.
    ports: OpenPorts,
}

impl Query for ListEndpoints {
    type Answer = Directory;

    async fn run(&self, node: &Node, _deadline: Instant) -> Result<Directory, Error> {
        let mut view = node.0.ports.view_of_ports(|_| true);
        let dead = node.consensus().dead().borrow().clone();
        let sessions = node.consensus().sessions();
        let sessions = sessions.borrow();
        if let Some(asker) = sessions.values().find(|peer| peer.node == self.node) {
            view.insert(self.node, self.ports.member(self.node, &asker.placement));
        }
        let list = |RedisEndpoint { node, address, cluster, .. }| {
            let host = view.get(&node).and_then(|member| fact(member, HOST_FACT));
            ListedEndpoint { node, address, cluster, host: host.map(str::to_owned) }
        };
        Ok(serving_endpoints(self.node, &sessions, &dead, &view).into_iter().map(list).collect())
    }
}

/// Announces this node's Redis port, and lists those of all serving nodes.
pub(crate) struct RedisEndpoints {
    /// The serving Redis ports as last listed, in a fleet with light nodes.
    directory: watch::Sender<Option<Directory>>,
    id: NodeId,
    consensus: Consensus,
    membership: Arc<Membership>,
    life: LifeWatch,
    members: Members,
    quorum: Quorum,
    ports: Arc<Ports>,
}

impl RedisEndpoints {
    pub(in crate::node) fn new(handles: &Handles, ports: &Arc<Ports>) -> Self {
        Self {
            directory: watch::Sender::default(),
            id: handles.id,
            consensus: handles.consensus.clone(),
            membership: Arc::clone(&handles.membership),
            life: handles.life.clone(),
            members: handles.members.clone(),
            quorum: handles.quorum.clone(),
            ports: Arc::clone(ports),
        }
    }

    pub(in crate::node) async fn advertise(&self, address: Option<SocketAddr>) {
        self.ports.update(|own| own.redis = address);
        let text = address.map(|address| address.to_string()).unwrap_or_default();
        if let Err(error) = self.membership.set_fact(ADDRESS_FACT, &text).await {
            tracing::warn!(%error, "cannot announce this node's Redis port to the other nodes");
        }
    }

    /// Announces the Redis port's host name and TLS requirement. Call this before advertising its
    /// address.
    pub(crate) async fn advertise_redis_access(&self, host: Option<&str>, needs_tls: bool) {
        self.ports.update(|own| {
            (own.redis_host, own.needs_tls) = (host.map(str::to_owned), needs_tls);
        });
        let tls = needs_tls.then_some("yes");
        for (name, text) in [(HOST_FACT, host), (TLS_FACT, tls)] {
            if text.is_some() || self.fact_of(self.id, name).is_some() {
                self.membership.put(name, text.unwrap_or_default()).await;
            }
        }
    }

    pub(crate) fn redis_host(&self, node: NodeId) -> Option<String> {
        match &*self.directory.borrow() {
            Some(directory) => directory.iter().find(|listed| listed.node == node)?.host.clone(),
            None => self.fact_of(node, HOST_FACT),
        }
    }

    /// Refreshes the directory while this node has a Redis port.
    pub(in crate::node) async fn keep_directory(&self, node: &Node) {
        let mut own = self.ports.watch_own();
        self.life.ready().await;
        while own.wait_for(|own| own.redis.is_some()).await.is_ok() {
            self.refresh_directory(node).await;
            beat::next(DIRECTORY_INTERVAL).await;
        }
    }

    /// Lists the ports anew, or drops the directory if gossip reaches all nodes.
    async fn refresh_directory(&self, node: &Node) {
        if !self.members.has_light_nodes() {
            self.directory.send_if_modified(|directory| directory.take().is_some());
            return;
        }
        let query = ListEndpoints { node: self.id, ports: self.ports.watch_own().borrow().clone() };
        // Without an answer, the last directory is the best guess.
        if let Ok(directory) = node.query_by(&query, Instant::now() + GOSSIP_TIMEOUT).await {
            self.directory.send_replace(Some(directory));
        }
    }

    fn fact_of(&self, node: NodeId, name: &str) -> Option<String> {
        fact(self.membership.view().get(&node)?, name).map(str::to_owned)
    }

    /// Like [`Self::all_serving`], but without waiting.
    fn serving(&self) -> Vec<RedisEndpoint> {
        if self.quorum.quorum_error().is_some() {
            return Vec::new();
        }
        let mut excluded = self.consensus.dead().borrow().clone();
        if self.life.is_leaving() {
            excluded.insert(self.id);
        }
        let sessions = self.consensus.sessions();
        let directory = self.directory.borrow();
        let Some(directory) = &*directory else {
            let view = self.membership.view();
            return serving_endpoints(self.id, &sessions.borrow(), &excluded, &view);
        };
        let open: BTreeSet<_> = sessions.borrow().values().map(|peer| peer.node).collect();
        let endpoint = |&ListedEndpoint { node, address, cluster, .. }: &ListedEndpoint| {
            let serves = open.contains(&node) && !excluded.contains(&node);
            serves.then_some(RedisEndpoint { node, is_own: node == self.id, address, cluster })
        };
        directory.iter().filter_map(endpoint).collect()
    }

    /// See [`Node::all_redis_endpoints`].
    pub(in crate::node) async fn all_serving(&self, node: &Node) -> Vec<RedisEndpoint> {
        let converged = self.watch_endpoints(|| self.has_gossip_for_all().then_some(()));
        let _timed_out = timeout(GOSSIP_TIMEOUT, converged).await;
        self.refresh_directory(node).await;
        self.serving()
    }

    fn has_gossip_for_all(&self) -> bool {
        let view = self.membership.view();
        let state = |node| view.get(node).map(|member: &Member| member.facts.state);
        let is_known = |node| matches!(state(node), Some(State::Ready | State::Leaving));
        self.consensus.linked_replicas().values().all(|peer| is_known(&peer.node))
    }

    /// See [`Node::redis_endpoints_other_than`].
    pub(in crate::node) async fn other_than(&self, known: &[RedisEndpoint]) -> Vec<RedisEndpoint> {
        self.watch_endpoints(|| Some(self.serving()).filter(|endpoints| endpoints != known)).await
    }

    /// Calls `check` whenever the endpoints may have changed, until it returns `Some`.
    async fn watch_endpoints<T>(&self, check: impl Fn() -> Option<T>) -> T {
        let mut sessions = self.consensus.sessions();
        let mut deaths = self.consensus.dead();
        let mut views = self.membership.changes();
        let mut life = self.life.subscribe();
        let mut directories = self.directory.subscribe();
        loop {
            directories.mark_unchanged();
            sessions.mark_unchanged();
            deaths.mark_unchanged();
            views.mark_unchanged();
            life.mark_unchanged();
            if let Some(value) = check() {
                return value;
            }
            let changed = tokio::select! {
                changed = sessions.changed() => changed,
                changed = deaths.changed() => changed,
                changed = views.changed() => changed,
                changed = life.changed() => changed,
                changed = directories.changed() => changed,
            };
            if changed.is_err() {
                // The node has stopped: nothing changes any more.
                std::future::pending::<()>().await;
            }
        }
    }
}

fn fact<'a>(member: &'a Member, name: &str) -> Option<&'a str> {
    member.facts.others.get(name).map(String::as_str).filter(|text| !text.is_empty())
}

/// Returns the ports of live, ready nodes, oldest session first. Only ports with this node's TLS
/// mode are listed, since a client cannot switch modes.
fn serving_endpoints(
    local: NodeId,
    sessions: &SessionPeers,
    excluded: &BTreeSet<NodeId>,
    view: &View,
) -> Vec<RedisEndpoint> {
    let own_ip = view.get(&local).map(|member| member.facts.address.ip());
    let own_tls = view.get(&local).and_then(|member| fact(member, TLS_FACT));
    let endpoint = |member: &Member| {
        let facts = &member.facts;
        let address = facts.resp?;
        // Clients of this machine reach a loopback address only if the other node runs here, too.
        let is_same_host = facts.address.ip().is_loopback() || Some(facts.address.ip()) == own_ip;
        let serves =
            member.alive && facts.state == State::Ready && fact(member, TLS_FACT) == own_tls;
        let is_own = member.id == local;
        let is_usable = serves && (is_same_host || !address.ip().is_loopback());
        is_usable.then_some(RedisEndpoint {
            node: member.id,
            is_own,
            address,
            cluster: facts.address,
        })
    };
    let nodes = sessions.values().map(|peer| peer.node).filter(|node| !excluded.contains(node));
    nodes.filter_map(|node| endpoint(view.get(&node)?)).collect()
}

#[cfg(test)]
mod tests {
    use quorate_base::ids::{Placement, SessionId};
    use quorate_cluster::SessionPeer;
    use quorate_net::gossip::Facts;

    use super::*;

    fn id(number: u64) -> NodeId {
        NodeId::from_random(number)
    }

    fn member(number: u64, cluster: &str, resp: Option<&str>) -> Member {
        let mut facts = Facts::new("n", cluster.parse().unwrap(), State::Ready);
        facts.resp = resp.map(|address| address.parse().unwrap());
        Member { id: id(number), facts, alive: true }
    }

    fn ports(local: u64, join_order: &[u64], excluded: &[u64], members: &[Member]) -> Vec<u16> {
        let peer = |number: &u64| SessionPeer {
            node: id(*number),
            placement: Placement::new("n", "10.0.0.1:1".parse().unwrap()),
        };
        let sessions =
            join_order.iter().map(peer).zip(1..).map(|(peer, age)| (SessionId(age), peer));
        let view = members.iter().map(|member| (member.id, member.clone())).collect();
        let excluded = excluded.iter().map(|number| id(*number)).collect();
        let endpoints = serving_endpoints(id(local), &sessions.collect(), &excluded, &view);
        assert!(endpoints.iter().all(|endpoint| endpoint.is_own == (endpoint.node == id(local))));
        endpoints.iter().map(|endpoint| endpoint.address.port()).collect()
    }

    #[test]
    fn the_oldest_session_comes_first_on_every_node() {
        let members = [1, 2, 3]
            .map(|n| member(n, &format!("10.0.0.{n}:7"), Some(&format!("10.0.0.{n}:{n}"))));
        for local in 1..=3 {
            assert_eq!(ports(local, &[2, 3, 1], &[], &members), [2, 3, 1]);
        }
        assert_eq!(ports(1, &[2, 1], &[], &members), [2, 1], "3 has no session");
    }

    #[test]
    fn dead_leaving_and_portless_nodes_are_omitted() {
        let mut members: Vec<_> =
            (1..=5).map(|n| member(n, "127.0.0.1:7", Some(&format!("127.0.0.1:{n}")))).collect();
        members[0].alive = false;
        members[1].facts.state = State::Leaving;
        members[2].facts.resp = None;
        assert_eq!(ports(5, &[1, 2, 3, 4, 5], &[4], &members), [5]);
    }

    #[test]
    fn tls_and_plain_ports_do_not_list_each_other() {
        let mut members =
            [1, 2, 3].map(|n| member(n, "127.0.0.1:7", Some(&format!("127.0.0.1:{n}"))));
        for member in &mut members[1..] {
            member.facts.others.insert(TLS_FACT.to_owned(), "yes".to_owned());
        }
        assert_eq!(ports(1, &[1, 2, 3], &[], &members), [1]);
        assert_eq!(ports(3, &[1, 2, 3], &[], &members), [2, 3]);
    }

    #[test]
    fn a_loopback_port_of_another_machine_is_left_out() {
        let members = [
            member(1, "10.0.0.1:7", Some("127.0.0.1:1")),
            member(2, "10.0.0.2:7", Some("127.0.0.1:2")),
            member(3, "10.0.0.1:8", Some("127.0.0.1:3")),
        ];
        assert_eq!(ports(1, &[1, 2, 3], &[], &members), [1, 3]);
        assert_eq!(ports(2, &[1, 2, 3], &[], &members), [2]);
    }
}
