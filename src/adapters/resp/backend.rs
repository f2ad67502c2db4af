//! The trait through which the Redis port uses a node, so that tests can replace the node.

use std::sync::{Arc, Weak};
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use futures_util::future::BoxFuture;
use tokio::sync::mpsc;

use super::accounts::Accounts;
use super::discovery::Discovery;
use crate::command::eviction::EvictionPolicy;
use crate::command::function::FunctionCommand;
use crate::command::settings::Setting;
use crate::command::{Level, Reply, Request};
use crate::consensus::{Client, CopyGuard, Tracker, Trackers};
use crate::keyspace::{Flags, KeyStats, Keyspace, Size, Snapshot, Usage};
use crate::node::bind::Patterns;
use crate::node::dumps::Dumps;
use crate::node::status::State;
use crate::node::{self, ClientQueryHandler, Node};
use crate::pubsub::{self, Draft, Kind, QueueLimits, RequestError, Subscriber, SubscribersReport};
use crate::time::Timestamp;

#[derive(Clone, Debug, Default)]
pub(super) struct NodeInfo {
    pub(super) node_id: String,
    pub(super) node_name: String,
    /// Whether the node is still joining or syncing.
    pub(super) is_loading: bool,
    pub(super) state: String,
    pub(super) cluster: String,
    pub(super) role: String,
    pub(super) term: u64,
    pub(super) applied: u64,
    pub(super) voters: usize,
    pub(super) members: usize,
}

/// Keeps a node's copy of the state until dropped. Empty for a backend that always has one.
#[derive(Debug, Default)]
pub(super) struct HeldCopy {
    _guard: Option<CopyGuard>,
}

/// The methods of [`Node`] that the port needs.
#[async_trait]
pub(super) trait Backend: Accounts + Discovery + Send + Sync + 'static {
    /// Waits until this node can receive messages from every other node.
    async fn ready(&self);

    fn key_max(&self) -> usize;

    /// Returns the patterns of keys that are bound automatically.
    fn patterns(&self) -> Patterns;

    /// Registers a client to which writes can be bound.
    fn client(&self) -> Client;

    /// Returns the offset from a client's number to its id. Node ids have 52 random bits, so client
    /// ids of different nodes are far apart and still fit a JavaScript number.
    fn client_id_base(&self) -> u64 {
        0
    }

    /// Registers a port to answer queries from the cluster's other ports.
    fn register_port(&self, _port: Weak<dyn ClientQueryHandler>) {}

    async fn query_other_ports(
        &self,
        _asker: &dyn ClientQueryHandler,
        _words: &[Bytes],
        _bytes_max: usize,
    ) -> Vec<u8> {
        Vec::new()
    }

    async fn await_copies(&self, _wanted: usize, _stop: BoxFuture<'_, ()>) -> usize {
        0
    }

    /// Hits, misses and expired keys since the node's start.
    fn key_stats(&self) -> KeyStats {
        KeyStats::default()
    }

    /// Returns `true` if keyspace notification flags can be replicated through the log.
    fn shares_notify_flags(&self) -> bool {
        false
    }

    fn notify_flags(&self) -> Flags;

    fn set_notify_flags(&self, flags: Flags);

    async fn execute(&self, requests: Vec<Request>) -> Vec<Result<Reply, node::Error>>;

    /// Rewrites `reply` as a success if the same library change was just made through another node.
    async fn acknowledge_function(&self, _command: &FunctionCommand, _reply: &mut Reply) {}

    /// Returns the seconds since any node last accessed each `(database, key)`.
    async fn idle_times(&self, _keys: &[(u8, Bytes)]) -> Vec<Option<i64>> {
        Vec::new()
    }

    /// Kills the running Lua script. Returns `false` if there is none.
    async fn kill_script(&self) -> bool {
        false
    }

    async fn watch(&self, database: u8, keys: &[Bytes]) -> Result<u64, node::Error>;

    /// Returns the Unix time against which absolute deadlines are measured.
    async fn unix_time(&self) -> Timestamp;

    fn publish(
        &self,
        kind: Kind,
        channel: &[u8],
        payload: Bytes,
    ) -> Result<BoxFuture<'static, u64>, pubsub::Error>;

    async fn request(
        &self,
        channel: Bytes,
        payload: Bytes,
        timeout: Duration,
    ) -> Result<Bytes, RequestError>;

    /// Batched [`Backend::publish`]. Returns receiver counts for each run of accepted messages, and
    /// an error for each refused message.
    fn publish_all(&self, drafts: &[Draft]) -> Vec<Result<pubsub::Counts, pubsub::Error>>;

    /// Returns `true` if a transaction's messages can be part of its log entry.
    fn logs_messages(&self) -> bool {
        false
    }

    /// Refuses a message that is too large.
    fn check_message(&self, _draft: &Draft) -> Result<(), pubsub::Error> {
        Ok(())
    }

    /// How many subscriptions each message would reach.
    async fn receivers(&self, _drafts: &[Draft]) -> Vec<u64> {
        Vec::new()
    }

    fn subscriber(&self, limits: QueueLimits) -> Subscriber;

    /// Returns the queue sizes and losses of this node's subscribers.
    fn subscribers(&self) -> SubscribersReport;

    async fn channels(&self, kind: Kind, pattern: Option<Bytes>) -> Vec<Bytes>;

    async fn subscriber_counts(&self, kind: Kind, channels: Vec<Bytes>) -> Vec<u64>;

    async fn pattern_count(&self) -> u64;

    fn node_info(&self) -> NodeInfo;

    fn sizes(&self) -> Vec<Size>;

    /// Keeps this node's copy of the state while the guard lives. Returns `None` on a light node.
    fn hold_copy(&self) -> Option<HeldCopy> {
        Some(HeldCopy::default())
    }

    /// Like [`Backend::hold_copy`], but a light node takes a copy. Fails with a client's error text.
    async fn require_copy(&self) -> Result<HeldCopy, String> {
        Ok(HeldCopy::default())
    }

    /// The state as this node has applied it. The caller must hold the copy.
    fn snapshot(&self) -> Snapshot;

    fn revision(&self) -> u64;

    /// Returns the location of RDB files and the result of the last save.
    fn dumps(&self) -> Arc<Dumps>;

    /// Streams an RDB file with the function libraries and, if `has_keys`, the keys.
    async fn rdb_file(&self, has_keys: bool) -> Result<mpsc::Receiver<Bytes>, node::Error>;

    fn usage(&self) -> Usage;

    fn eviction_policy(&self) -> EvictionPolicy {
        EvictionPolicy::NoEviction
    }

    fn evicted_keys(&self) -> u64 {
        0
    }

    /// Registers a client for client-side caching.
    fn track(&self) -> Tracker;

    fn trackers(&self) -> &Trackers;
}

#[async_trait]
impl Backend for Node {
    async fn ready(&self) {
        self.ready().await;
    }

    fn key_max(&self) -> usize {
        Self::key_max(self)
    }

    fn patterns(&self) -> Patterns {
        self.patterns().clone()
    }

    fn client(&self) -> Client {
        self.client()
    }

    fn client_id_base(&self) -> u64 {
        self.id().as_u64()
    }

    fn register_port(&self, port: Weak<dyn ClientQueryHandler>) {
        self.add_query_handler(port);
    }

    async fn query_other_ports(
        &self,
        asker: &dyn ClientQueryHandler,
        words: &[Bytes],
        bytes_max: usize,
    ) -> Vec<u8> {
        self.query_other_ports(asker, words, bytes_max).await
    }

    async fn await_copies(&self, wanted: usize, stop: BoxFuture<'_, ()>) -> usize {
        self.wait_for_replicas(wanted, stop).await
    }

    fn key_stats(&self) -> KeyStats {
        self.consensus().key_stats()
    }

    fn shares_notify_flags(&self) -> bool {
        self.level() >= Level::V0_3
    }

    fn notify_flags(&self) -> Flags {
        self.notify_flags()
    }

    fn set_notify_flags(&self, flags: Flags) {
        self.set_notify_flags(flags);
    }

    async fn execute(&self, requests: Vec<Request>) -> Vec<Result<Reply, node::Error>> {
        self.execute_as_bound(requests).await
    }

    async fn acknowledge_function(&self, command: &FunctionCommand, reply: &mut Reply) {
        self.acknowledge_function(command, reply).await;
    }

    async fn idle_times(&self, keys: &[(u8, Bytes)]) -> Vec<Option<i64>> {
        self.idle_times(keys).await
    }

    async fn kill_script(&self) -> bool {
        self.kill_script().await
    }

    async fn watch(&self, database: u8, keys: &[Bytes]) -> Result<u64, node::Error> {
        self.watch(database, keys).await
    }

    async fn unix_time(&self) -> Timestamp {
        self.unix_time().await
    }

    fn publish(
        &self,
        kind: Kind,
        channel: &[u8],
        payload: Bytes,
    ) -> Result<BoxFuture<'static, u64>, pubsub::Error> {
        Ok(Box::pin(self.publish(kind, channel, payload)?))
    }

    fn publish_all(&self, drafts: &[Draft]) -> Vec<Result<pubsub::Counts, pubsub::Error>> {
        self.pubsub().publish_runs(drafts)
    }

    async fn request(
        &self,
        channel: Bytes,
        payload: Bytes,
        timeout: Duration,
    ) -> Result<Bytes, RequestError> {
        self.request(&channel, payload, timeout).await
    }

    fn logs_messages(&self) -> bool {
        self.logs_messages()
    }

    fn check_message(&self, draft: &Draft) -> Result<(), pubsub::Error> {
        self.pubsub().check(draft)
    }

    async fn receivers(&self, drafts: &[Draft]) -> Vec<u64> {
        self.pubsub().receivers(drafts).await
    }

    fn subscriber(&self, limits: QueueLimits) -> Subscriber {
        self.pubsub().subscriber_with(limits)
    }

    fn subscribers(&self) -> SubscribersReport {
        self.pubsub().subscribers_report()
    }

    async fn channels(&self, kind: Kind, pattern: Option<Bytes>) -> Vec<Bytes> {
        self.channels(kind, pattern).await
    }

    async fn subscriber_counts(&self, kind: Kind, channels: Vec<Bytes>) -> Vec<u64> {
        self.subscriber_counts(kind, channels).await
    }

    async fn pattern_count(&self) -> u64 {
        self.pattern_count().await
    }

    fn sizes(&self) -> Vec<Size> {
        self.sizes()
    }

    fn hold_copy(&self) -> Option<HeldCopy> {
        self.consensus().hold_copy().map(|guard| HeldCopy { _guard: Some(guard) })
    }

    async fn require_copy(&self) -> Result<HeldCopy, String> {
        match self.consensus().require_copy().await {
            Ok(guard) => Ok(HeldCopy { _guard: Some(guard) }),
            Err(reason) => Err(format!("ERR this command needs a copy of the state: {reason}")),
        }
    }

    fn snapshot(&self) -> Snapshot {
        self.consensus().with_state(Keyspace::snapshot)
    }

    fn revision(&self) -> u64 {
        self.consensus().revision()
    }

    fn dumps(&self) -> Arc<Dumps> {
        self.dumps()
    }

    async fn rdb_file(&self, has_keys: bool) -> Result<mpsc::Receiver<Bytes>, node::Error> {
        if has_keys { self.backup_for_redis().await } else { self.libraries_for_redis().await }
    }

    fn usage(&self) -> Usage {
        self.usage()
    }

    fn eviction_policy(&self) -> EvictionPolicy {
        let Some(_copy) = self.consensus().hold_copy() else {
            let number = self.settings().get(Setting::EvictionPolicy);
            return EvictionPolicy::from_number(number).unwrap_or_default();
        };
        self.consensus().eviction_policy()
    }

    fn evicted_keys(&self) -> u64 {
        self.consensus().evicted_keys()
    }

    fn track(&self) -> Tracker {
        self.track()
    }

    fn trackers(&self) -> &Trackers {
        self.consensus().trackers()
    }

    fn node_info(&self) -> NodeInfo {
        let summary = self.status_summary();
        let status = summary.status;
        NodeInfo {
            node_id: status.node.id.to_string(),
            node_name: status.node.name,
            is_loading: matches!(status.node.state, State::Joining | State::Syncing),
            state: format!("{:?}", status.node.state).to_lowercase(),
            cluster: status.cluster.id.to_string(),
            role: format!("{:?}", status.raft.role).to_lowercase(),
            term: status.raft.term,
            applied: status.raft.applied,
            voters: status.voters.len(),
            members: summary.counts.members,
        }
    }
}
