//! Routes a connection's commands on a node with a bridge to a Redis.
//!
//! While Redis is the primary, key commands and a few others go there. Logins and subscriptions
//! stay local, so a switchover disconnects no client. A command runs under a *permit*, which delays
//! a switchover until it is dropped. Invariant: a permit is never held while waiting for a client
//! to read.

use bytes::Bytes;

use super::connection::Connection;
use super::driver::{CloseReason, Driver};
use crate::server::migration::{Proxy, RawCommand, RoutePermit};

/// The port's own commands that Redis should answer instead.
const FORWARDED: [&str; 5] =
    ["function|kill", "pubsub|channels", "pubsub|numsub", "script|kill", "spublish"];

impl Connection {
    /// Copies the raw command if it may have to be forwarded to Redis.
    pub(super) fn verbatim(&self, words: &[Bytes]) -> Option<RawCommand> {
        self.proxy.as_ref().map(|_| RawCommand { database: self.database, words: words.to_vec() })
    }

    /// Waits until commands may run. Returns `None` without a bridge.
    pub(super) async fn permit(&mut self) -> Option<RoutePermit> {
        let permit = Box::pin(self.proxy.as_mut()?.acquire(self.version)).await;
        if let Some(tracking) = self.tracking.as_mut().filter(|_| permit.is_redis()) {
            tracking.invalidate_all();
        }
        Some(permit)
    }

    /// Returns the Redis proxy if `permit` routes commands there.
    pub(super) fn redis(&mut self, permit: Option<&RoutePermit>) -> Option<&mut Proxy> {
        self.proxy.as_deref_mut().filter(|_| permit.is_some_and(RoutePermit::is_redis))
    }
}

impl Driver {
    /// Forwards a port command to Redis if required. Returns `true` if it was forwarded.
    pub(super) async fn forward(
        &mut self,
        name: &str,
        words: &[Bytes],
        is_silent: bool,
    ) -> Result<bool, CloseReason> {
        if !FORWARDED.contains(&name) {
            return Ok(false);
        }
        self.flush().await?;
        let connection = &mut self.connection;
        let command = connection.verbatim(words);
        let permit = connection.permit().await;
        let Some(redis) = connection.redis(permit.as_ref()) else { return Ok(false) };
        let reply = redis.execute(command.as_slice()).await.pop();
        drop(permit);
        connection.out.add_bytes(reply.filter(|_| !is_silent).unwrap_or_default());
        self.drain().await.map(|()| true)
    }
}
