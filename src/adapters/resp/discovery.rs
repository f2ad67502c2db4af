//! Tells clients where the other nodes' Redis ports are.
//!
//! Announces this port's address, chooses the node that SENTINEL names, and publishes
//! `+switch-master`. `node` knows which nodes serve. Invariant: a named node is this one, or has
//! just answered.

use std::collections::BTreeSet;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use futures_util::future::join_all;
use parking_lot::Mutex;
use tokio::net::TcpStream;
use tokio::time::{Instant, timeout};

use super::access::is_host_name;
use super::config::Config;
use super::server::Shared;
use crate::ids::NodeId;
use crate::node::{Node, RedisEndpoint};

/// The name that clients give their master unless the user has chosen another.
const DEFAULT_MASTER_NAME: &[u8] = b"mymaster";
/// How many names of masters are remembered, and how long one may be.
const NAMES_MAX: usize = 64;
const NAME_BYTES_MAX: usize = 256;
/// How long a port may take to answer.
const PROBE_TIMEOUT: Duration = Duration::from_millis(200);

/// What discovery asks of a node: see the methods of [`Node`].
#[async_trait]
pub(super) trait Discovery: Sync {
    /// Where other nodes reach this one.
    fn cluster_ip(&self) -> IpAddr;

    /// After how long a node that is silent is taken for dead.
    fn session_timeout(&self) -> Duration;

    async fn advertise_redis_endpoint(&self, address: Option<SocketAddr>);

    async fn advertise_redis_access(&self, _host: Option<&str>, _needs_tls: bool) {}

    fn redis_host(&self, _node: NodeId) -> Option<String> {
        None
    }

    async fn all_redis_endpoints(&self) -> Vec<RedisEndpoint>;

    async fn redis_endpoints_other_than(&self, known: &[RedisEndpoint]) -> Vec<RedisEndpoint>;

    /// Gives a message to the listeners of this node alone.
    fn announce(&self, channel: &[u8], payload: Bytes);
}

#[async_trait]
impl Discovery for Node {
    fn cluster_ip(&self) -> IpAddr {
        self.address().ip()
    }

    fn session_timeout(&self) -> Duration {
        self.settings().duration(crate::command::settings::Setting::SessionTimeout)
    }

    async fn advertise_redis_endpoint(&self, address: Option<SocketAddr>) {
        self.advertise_redis_endpoint(address).await;
    }

    async fn advertise_redis_access(&self, host: Option<&str>, needs_tls: bool) {
        self.advertise_redis_access(host, needs_tls).await;
    }

    fn redis_host(&self, node: NodeId) -> Option<String> {
        self.redis_host(node)
    }

    async fn all_redis_endpoints(&self) -> Vec<RedisEndpoint> {
        self.all_redis_endpoints().await
    }

    async fn redis_endpoints_other_than(&self, known: &[RedisEndpoint]) -> Vec<RedisEndpoint> {
        self.redis_endpoints_other_than(known).await
    }

    fn announce(&self, channel: &[u8], payload: Bytes) {
        self.pubsub().announce(channel, payload);
    }
}

/// The names by which clients of this node have asked for a master.
pub(super) struct MasterNames(Mutex<BTreeSet<Bytes>>);

impl Default for MasterNames {
    fn default() -> Self {
        Self(Mutex::new(BTreeSet::from([Bytes::from_static(DEFAULT_MASTER_NAME)])))
    }
}

impl MasterNames {
    /// Tells whether there is a master of that name: any is one, unless the configuration names one.
    pub(super) fn is_known(&self, config: &Config, name: &Bytes) -> bool {
        if let Some(only) = &config.master_name {
            return only.as_bytes() == &name[..];
        }
        let mut names = self.0.lock();
        if names.len() < NAMES_MAX && name.len() <= NAME_BYTES_MAX && !names.contains(name) {
            // A copy: the name is a part of the request, whose memory would be kept.
            names.insert(Bytes::copy_from_slice(name));
        }
        true
    }

    /// The names under which the master is listed, and its change is told.
    pub(super) fn names(&self, config: &Config) -> Vec<Bytes> {
        match &config.master_name {
            Some(only) => vec![Bytes::copy_from_slice(only.as_bytes())],
            None => self.0.lock().iter().cloned().collect(),
        }
    }
}

/// The last look at which ports answer.
#[derive(Default)]
pub(super) struct ProbeCache {
    round: tokio::sync::Mutex<Option<ProbeRound>>,
    /// The ports that answered then, or those that serve if they have changed since.
    last: Mutex<Vec<RedisEndpoint>>,
}

impl ProbeCache {
    /// The ports that serve, as far as that is known without waiting.
    pub(super) fn last(&self) -> Vec<RedisEndpoint> {
        self.last.lock().clone()
    }
}

struct ProbeRound {
    began: Instant,
    tried: Vec<RedisEndpoint>,
    answered: Vec<RedisEndpoint>,
}

/// The ports of the nodes that serve and answer, the one that SENTINEL names first. A death may be known a while later than a client
/// sees it, so each other port is tried. One look serves all who asked before it began: node-redis 5 waits for ever for a master that was
/// named and is dead.
pub(super) async fn live_endpoints(shared: &Shared) -> Vec<RedisEndpoint> {
    cached_endpoints(shared, Duration::ZERO).await
}

/// The same, but a look that began up to `age_max` ago serves too.
pub(super) async fn cached_endpoints(shared: &Shared, age_max: Duration) -> Vec<RedisEndpoint> {
    let requested_at = Instant::now();
    let endpoints = shared.backend.all_redis_endpoints().await;
    let mut last = shared.probes.round.lock().await;
    if let Some(round) = &*last
        && requested_at.saturating_duration_since(round.began) <= age_max
        && round.tried == endpoints
    {
        return round.answered.clone();
    }
    let began = Instant::now();
    let probes = endpoints
        .iter()
        .map(async |endpoint| endpoint.is_own || is_reachable(endpoint.address).await);
    let mut answers = join_all(probes).await.into_iter();
    let tried = endpoints.clone();
    let answered: Vec<RedisEndpoint> =
        endpoints.into_iter().filter(|_| answers.next().unwrap_or_default()).collect();
    shared.probes.last.lock().clone_from(&answered);
    *last = Some(ProbeRound { began, tried, answered: answered.clone() });
    answered
}

/// The host name of a port, if its node has told one.
pub(super) fn host_name(shared: &Shared, endpoint: &RedisEndpoint) -> Option<String> {
    shared.backend.redis_host(endpoint.node).filter(|name| is_host_name(name))
}

/// What clients dial to reach a port: its host name, or else its IP address.
pub(super) fn host(shared: &Shared, endpoint: &RedisEndpoint) -> String {
    host_name(shared, endpoint).unwrap_or_else(|| endpoint.address.ip().to_string())
}

async fn is_reachable(address: SocketAddr) -> bool {
    matches!(timeout(PROBE_TIMEOUT, TcpStream::connect(address)).await, Ok(Ok(_)))
}

/// Tells the other nodes where this port is, and the listeners of this node when the master changes. Runs until it is dropped.
pub(super) async fn run(shared: Arc<Shared>) {
    let backend = &shared.backend;
    let address = advertised_address(&shared.config, shared.address, backend.cluster_ip());
    let access = &shared.access;
    backend.advertise_redis_access(access.advertise_host.as_deref(), access.tls.is_some()).await;
    backend.advertise_redis_endpoint(Some(address)).await;
    let mut endpoints = Vec::new();
    let mut master: Option<String> = None;
    loop {
        endpoints = backend.redis_endpoints_other_than(&endpoints).await;
        shared.probes.last.lock().clone_from(&endpoints);
        let Some(first) = endpoints.first() else { continue };
        let first = format!("{} {}", host(&shared, first), first.address.port());
        if let Some(before) = master.replace(first.clone())
            && before != first
        {
            announce_switch(&shared, &before, &first);
        }
    }
}

/// ```text
/// +switch-master  name old-ip old-port new-ip new-port
/// ```
/// Source: <https://redis.io/docs/latest/operate/oss_and_stack/management/sentinel/>, "Pub/Sub messages".
fn announce_switch(shared: &Shared, before: &str, now: &str) {
    let addresses = format!(" {before} {now}");
    for name in shared.masters.names(&shared.config) {
        let message = [&name[..], addresses.as_bytes()].concat();
        shared.backend.announce(b"+switch-master", Bytes::from(message));
    }
}

/// The address that clients of other nodes are told: the configured one, or that of the listener. A listener that is open on all
/// addresses is reached by the one that the cluster uses.
fn advertised_address(config: &Config, bound: SocketAddr, cluster: IpAddr) -> SocketAddr {
    match config.advertise {
        Some(address) if address.port() == 0 => SocketAddr::new(address.ip(), bound.port()),
        Some(address) => address,
        None if bound.ip().is_unspecified() => SocketAddr::new(cluster, bound.port()),
        None => bound,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn advertised_address_is_routable() {
        for (advertise, bound, expected) in [
            (None, "127.0.0.1:6379", "127.0.0.1:6379"),
            (None, "10.0.0.5:6379", "10.0.0.5:6379"),
            (None, "0.0.0.0:6380", "10.0.0.1:6380"),
            (None, "[::]:6380", "10.0.0.1:6380"),
            (Some("192.0.2.1:7000"), "0.0.0.0:6379", "192.0.2.1:7000"),
            (Some("192.0.2.1:0"), "0.0.0.0:6379", "192.0.2.1:6379"),
        ] {
            let advertise = advertise.map(|address| address.parse().unwrap());
            let config = Config { advertise, ..Config::default() };
            let actual =
                advertised_address(&config, bound.parse().unwrap(), "10.0.0.1".parse().unwrap());
            assert_eq!(actual.to_string(), expected);
        }
    }

    #[test]
    fn names_of_masters_are_remembered_up_to_a_limit() {
        let (masters, any) = (MasterNames::default(), Config::default());
        for number in 0..NAMES_MAX * 2 {
            assert!(masters.is_known(&any, &Bytes::from(number.to_string())));
        }
        assert!(masters.is_known(&any, &Bytes::from(vec![b'x'; NAME_BYTES_MAX + 1])));
        assert_eq!(masters.names(&any).len(), NAMES_MAX);
        let one = Config { master_name: Some("game".to_owned()), ..Config::default() };
        assert!(masters.is_known(&one, &Bytes::from("game")));
        assert!(!masters.is_known(&one, &Bytes::from("mymaster")));
        assert_eq!(masters.names(&one), ["game"]);
    }
}
