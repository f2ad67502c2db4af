//! Lets clients discover the Redis ports of other nodes.
//!
//! Advertises this port, picks the master for SENTINEL, and publishes `+switch-master`. Invariant:
//! a reported node is either this one or has just answered a probe.
//!
//! The nodes imitate Sentinel and Redis Cluster, because those are the only ways in which unchanged
//! clients find another server. The price of naming only ports that answer is a TCP connection to
//! each other port whenever clients ask.

use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use futures_util::future::join_all;
use parking_lot::Mutex;
use quorate_base::ids::NodeId;
use quorate_base::ordered::OrdSet;
use tokio::net::TcpStream;
use tokio::time::{Instant, timeout};

use super::access::is_host_name;
use super::config::Config;
use super::server::Shared;
use crate::node::{Node, RedisEndpoint};

const DEFAULT_MASTER_NAME: &[u8] = b"mymaster";
/// Limits on the number and length of remembered master names.
const NAMES_MAX: usize = 64;
const NAME_BYTES_MAX: usize = 256;
const PROBE_TIMEOUT: Duration = Duration::from_millis(200);

/// The methods of [`Node`] that discovery needs.
pub(super) trait Discovery: Sync {
    /// Returns the IP address at which other nodes reach this one.
    fn cluster_ip(&self) -> IpAddr;

    /// Returns how long a node may be silent before it is considered dead.
    fn session_timeout(&self) -> Duration;

    fn advertise_redis_endpoint(&self, address: Option<SocketAddr>) -> BoxFuture<'_, ()>;

    fn advertise_redis_access<'a>(
        &'a self,
        _host: Option<&'a str>,
        _needs_tls: bool,
    ) -> BoxFuture<'a, ()> {
        Box::pin(async move {})
    }

    fn redis_host(&self, _node: NodeId) -> Option<String> {
        None
    }

    fn all_redis_endpoints(&self) -> BoxFuture<'_, Vec<RedisEndpoint>>;

    fn redis_endpoints_other_than<'a>(
        &'a self,
        known: &'a [RedisEndpoint],
    ) -> BoxFuture<'a, Vec<RedisEndpoint>>;

    /// Publishes a message to local subscribers only.
    fn announce(&self, channel: &[u8], payload: Bytes);
}

impl Discovery for Node {
    fn cluster_ip(&self) -> IpAddr {
        self.address().ip()
    }

    fn session_timeout(&self) -> Duration {
        self.settings().duration(quorate_data::command::settings::Setting::SessionTimeout)
    }

    fn advertise_redis_endpoint(&self, address: Option<SocketAddr>) -> BoxFuture<'_, ()> {
        Box::pin(self.advertise_redis_endpoint(address))
    }

    fn advertise_redis_access<'a>(
        &'a self,
        host: Option<&'a str>,
        needs_tls: bool,
    ) -> BoxFuture<'a, ()> {
        Box::pin(self.redis_directory().advertise_redis_access(host, needs_tls))
    }

    fn redis_host(&self, node: NodeId) -> Option<String> {
        self.redis_directory().redis_host(node)
    }

    fn all_redis_endpoints(&self) -> BoxFuture<'_, Vec<RedisEndpoint>> {
        Box::pin(self.all_redis_endpoints())
    }

    fn redis_endpoints_other_than<'a>(
        &'a self,
        known: &'a [RedisEndpoint],
    ) -> BoxFuture<'a, Vec<RedisEndpoint>> {
        Box::pin(self.redis_endpoints_other_than(known))
    }

    fn announce(&self, channel: &[u8], payload: Bytes) {
        self.pubsub().announce(channel, payload);
    }
}

/// The master names that this node's clients have queried.
pub(super) struct MasterNames(Mutex<OrdSet<Bytes>>);

impl Default for MasterNames {
    fn default() -> Self {
        Self(Mutex::new(OrdSet::from([Bytes::from_static(DEFAULT_MASTER_NAME)])))
    }
}

impl MasterNames {
    /// Checks `name` against the configured master. Without one, accepts and records any name.
    pub(super) fn is_known(&self, config: &Config, name: &Bytes) -> bool {
        if let Some(only) = &config.master_name {
            return only.as_bytes() == &name[..];
        }
        let mut names = self.0.lock();
        if names.len() < NAMES_MAX && name.len() <= NAME_BYTES_MAX && !names.contains(name) {
            // Copy, because `name` would keep the whole request buffer alive.
            names.insert(Bytes::copy_from_slice(name));
        }
        true
    }

    /// Returns the names used to list the master and announce failovers.
    pub(super) fn names(&self, config: &Config) -> Vec<Bytes> {
        match &config.master_name {
            Some(only) => vec![Bytes::copy_from_slice(only.as_bytes())],
            None => self.0.lock().iter().cloned().collect(),
        }
    }
}

#[derive(Default)]
pub(super) struct ProbeCache {
    round: tokio::sync::Mutex<Option<ProbeRound>>,
    /// The ports that answered the last probe, or the advertised ports if those changed since.
    last: Mutex<Vec<RedisEndpoint>>,
}

impl ProbeCache {
    /// Returns the last known live ports without probing.
    pub(super) fn last(&self) -> Vec<RedisEndpoint> {
        self.last.lock().clone()
    }
}

struct ProbeRound {
    began: Instant,
    tried: Vec<RedisEndpoint>,
    answered: Vec<RedisEndpoint>,
}

/// Returns the reachable Redis ports. The first has served longest, and is the SENTINEL master.
///
/// Other ports are probed, because a client may notice a death before the cluster does, and
/// node-redis 5 waits forever for a dead master. Callers that arrive before a probe round starts
/// share its result.
pub(super) async fn live_endpoints(shared: &Shared) -> Vec<RedisEndpoint> {
    cached_endpoints(shared, Duration::ZERO).await
}

/// Like [`live_endpoints`], but reuses a probe round that started up to `age_max` ago.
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

pub(super) fn host_name(shared: &Shared, endpoint: &RedisEndpoint) -> Option<String> {
    shared.backend.redis_host(endpoint.node).filter(|name| is_host_name(name))
}

pub(super) fn host(shared: &Shared, endpoint: &RedisEndpoint) -> String {
    host_name(shared, endpoint).unwrap_or_else(|| endpoint.address.ip().to_string())
}

async fn is_reachable(address: SocketAddr) -> bool {
    matches!(timeout(PROBE_TIMEOUT, TcpStream::connect(address)).await, Ok(Ok(_)))
}

/// Advertises this port and notifies local subscribers of master changes. Runs until dropped.
pub(super) async fn run(shared: Arc<Shared>) {
    let backend = &shared.backend;
    let address = advertised_address(&shared.config, shared.address, backend.cluster_ip());
    let config = &shared.config;
    backend.advertise_redis_access(config.advertise_host.as_deref(), config.tls.is_some()).await;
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
/// Source: <https://redis.io/docs/latest/operate/oss_and_stack/management/sentinel/>, "Pub/Sub
/// messages".
fn announce_switch(shared: &Shared, before: &str, now: &str) {
    let addresses = format!(" {before} {now}");
    for name in shared.masters.names(&shared.config) {
        let message = [&name[..], addresses.as_bytes()].concat();
        shared.backend.announce(b"+switch-master", Bytes::from(message));
    }
}

/// Returns `config.advertise`, or the bound address with a wildcard replaced by the cluster IP.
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
        let masters = MasterNames::default();
        let any = Config::default();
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
