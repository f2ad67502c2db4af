//! The command connection to Redis, which reconnects after a break.
//!
//! Does not retry commands. Invariant: on one connection, commands run in the order in which they
//! were sent.

use std::time::Duration;

use bytes::Bytes;
use redis::aio::{ConnectionLike, MultiplexedConnection};
use redis::cluster::{ClusterClient, ClusterConfig};
use redis::cluster_async::ClusterConnection;
use redis::{AsyncConnectionConfig, Client, Cmd, Pipeline, RedisError, RedisResult, Value};
use tokio::sync::Mutex;
use tokio::time::Instant;

use super::super::{Asked, Error};
use super::config::RedisConfig;
use super::value::{Outcome, command, transaction};

/// Idle time after which a connection is pinged before it carries a non-idempotent command.
const PING_AFTER: Duration = Duration::from_millis(500);

/// Effectively infinite, because the server enforces a blocking command's timeout.
const NO_TIMEOUT: Duration = Duration::from_secs(365 * 24 * 60 * 60);

/// One connection. Clones share it.
#[derive(Clone)]
pub(super) enum RedisConnection {
    Standalone(MultiplexedConnection),
    Cluster(ClusterConnection),
}

impl RedisConnection {
    async fn query(&mut self, command: &Cmd) -> RedisResult<Value> {
        match self {
            Self::Standalone(connection) => connection.req_packed_command(command).await,
            Self::Cluster(connection) => connection.req_packed_command(command).await,
        }
    }

    async fn send(&mut self, call: &Asked) -> Outcome {
        if !call.is_transaction {
            let words = call.commands.first().map_or(&[][..], Vec::as_slice);
            return Outcome::new(self.query(&command(words)).await);
        }
        let pipeline = transaction(&call.commands);
        // Skip the replies to MULTI and to each queued command.
        let before = call.commands.len().saturating_add(1);
        let sent = match self {
            Self::Standalone(connection) => {
                connection.req_packed_commands(&pipeline, before, 1).await
            }
            Self::Cluster(connection) => connection.req_packed_commands(&pipeline, before, 1).await,
        };
        Outcome::new(sent.map(|values| values.into_iter().next().unwrap_or_default()))
    }

    pub(super) async fn send_all(mut self, calls: &[&Asked]) -> Vec<Outcome> {
        let mut outcomes = Vec::with_capacity(calls.len());
        // A cluster pipeline could span servers, so send those commands one by one.
        let can_pipeline = |one: &&Asked, other: &&Asked| {
            !matches!(self, Self::Cluster(_)) && !one.is_transaction && !other.is_transaction
        };
        let runs: Vec<&[&Asked]> = calls.chunk_by(can_pipeline).collect();
        for run in runs {
            match run {
                [one] => outcomes.push(self.send(one).await),
                many => outcomes.extend(self.send_pipeline(many).await),
            }
        }
        outcomes
    }

    async fn send_pipeline(&mut self, many: &[&Asked]) -> Vec<Outcome> {
        let mut pipeline = Pipeline::with_capacity(many.len());
        for call in many {
            let words = call.commands.first().map_or(&[][..], Vec::as_slice);
            pipeline.add_command(command(words));
        }
        let sent = match self {
            Self::Standalone(connection) => {
                connection.req_packed_commands(&pipeline, 0, many.len()).await
            }
            Self::Cluster(connection) => {
                connection.req_packed_commands(&pipeline, 0, many.len()).await
            }
        };
        match sent {
            Ok(values) => values.into_iter().map(|value| Outcome::new(Ok(value))).collect(),
            Err(error) => many.iter().map(|_| Outcome::new(Err(error.clone()))).collect(),
        }
    }
}

struct ActiveConnection {
    wire: RedisConnection,
    generation: u64,
    last_reply: Instant,
}

/// Opens connections and caches the shared one.
pub(super) struct Link {
    client: Client,
    cluster: Option<ClusterClient>,
    connect_timeout: Duration,
    reply_timeout: Duration,
    current: Mutex<(u64, Option<ActiveConnection>)>,
}

impl Link {
    pub(super) fn new(config: &RedisConfig) -> Result<Self, Error> {
        let client = config.clients()?.into_iter().next();
        let text = || "servers: none".to_owned();
        Ok(Self {
            client: client.ok_or_else(|| Error::Setting { text: text() })?,
            cluster: config.cluster()?,
            connect_timeout: config.connect_timeout,
            reply_timeout: config.reply_timeout,
            current: Mutex::default(),
        })
    }

    /// Returns the shared connection and its generation, reconnecting if needed. With `verify`,
    /// pings an idle connection first.
    pub(super) async fn connection(
        &self,
        verify: bool,
    ) -> Result<(u64, RedisConnection), RedisError> {
        let mut guard = self.current.lock().await;
        let (next, current) = &mut *guard;
        if let Some(active) = current
            && (!verify
                || active.last_reply.elapsed() < PING_AFTER
                || is_alive(&mut active.wire).await)
        {
            return Ok((active.generation, active.wire.clone()));
        }
        *current = None;
        let wire = self.connect(self.reply_timeout).await?;
        *next = next.saturating_add(1);
        let active =
            ActiveConnection { wire: wire.clone(), generation: *next, last_reply: Instant::now() };
        *current = Some(active);
        Ok((*next, wire))
    }

    pub(super) async fn record_reply(&self, generation: u64) {
        if let Some(active) =
            self.current.lock().await.1.as_mut().filter(|c| c.generation == generation)
        {
            active.last_reply = Instant::now();
        }
    }

    /// Discards the connection, unless it has already been replaced.
    pub(super) async fn discard(&self, generation: u64) {
        let current = &mut self.current.lock().await.1;
        if current.as_ref().is_some_and(|active| active.generation == generation) {
            *current = None;
        }
    }

    /// Opens a dedicated connection for a blocking command.
    pub(super) async fn dedicated(&self) -> Result<RedisConnection, RedisError> {
        self.connect(NO_TIMEOUT).await
    }

    async fn connect(&self, reply_timeout: Duration) -> Result<RedisConnection, RedisError> {
        if let Some(cluster) = &self.cluster {
            let config = ClusterConfig::new()
                .set_connection_timeout(self.connect_timeout)
                .set_response_timeout(reply_timeout);
            let connection = cluster.get_async_connection_with_config(config).await?;
            return Ok(RedisConnection::Cluster(connection));
        }
        let config = AsyncConnectionConfig::new()
            .set_connection_timeout(Some(self.connect_timeout))
            .set_response_timeout(Some(reply_timeout));
        let connection = self.client.get_multiplexed_async_connection_with_config(&config).await?;
        Ok(RedisConnection::Standalone(connection))
    }
}

async fn is_alive(wire: &mut RedisConnection) -> bool {
    wire.query(&command(&[Bytes::from_static(b"PING")])).await.is_ok()
}
