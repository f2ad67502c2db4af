//! The addresses of an embedded node's HTTP port and Redis port.
//!
//! Invariant: an address is announced to other nodes only while this process listens on it.

use std::net::SocketAddr;

use parking_lot::Mutex;

use super::Node;
use super::client_queries::QueryHandlers;
use crate::membership::Facts;

const HTTP_FACT: &str = "http";

#[derive(Debug, Default)]
pub(super) struct Addresses {
    http: Mutex<Option<SocketAddr>>,
    redis: Mutex<Option<SocketAddr>>,
    pub(super) query_handlers: QueryHandlers,
    pub(super) locks: Mutex<super::port_locks::PortLocks>,
}

impl Node {
    /// Returns the HTTP address, if [`Ports`](crate::adapters::Ports) has opened that port. Another
    /// process of this machine may be serving it.
    #[must_use]
    pub fn http_address(&self) -> Option<SocketAddr> {
        *self.0.ports.http.lock()
    }

    /// Returns the address of the Redis port. See [`Node::http_address`].
    #[must_use]
    pub fn redis_address(&self) -> Option<SocketAddr> {
        *self.0.ports.redis.lock()
    }

    pub(crate) fn set_http_address(&self, address: SocketAddr) {
        *self.0.ports.http.lock() = Some(address);
    }

    pub(crate) fn set_redis_address(&self, address: SocketAddr) {
        *self.0.ports.redis.lock() = Some(address);
    }

    /// Gossips this process's HTTP address, or withdraws it with `None`.
    pub(crate) async fn announce_http_port(&self, address: Option<SocketAddr>) {
        let text = address.map(|address| address.to_string()).unwrap_or_default();
        self.0.membership.put(HTTP_FACT, &text).await;
    }

    /// Returns `true` if a live member on this machine announces `port` in the selected fact.
    pub(crate) fn is_announced_locally(
        &self,
        select_fact: fn(&Facts) -> Option<SocketAddr>,
        port: u16,
    ) -> bool {
        let host = self.0.config.node.host.as_deref();
        let is_local = |facts: &Facts| {
            facts.address.ip() == self.address().ip() || Some(facts.host.as_str()) == host
        };
        let view = self.0.membership.view();
        let mut neighbours = view.values().filter(|member| member.alive && is_local(&member.facts));
        neighbours
            .any(|member| select_fact(&member.facts).is_some_and(|address| address.port() == port))
    }
}
