//! The trait through which the Redis port uses a node, so that tests can replace the node.

use std::sync::{Arc, Weak};
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use quorate_base::task;
use quorate_base::time::{Clock, Timestamp};
use quorate_cluster::{Client, CopyGuard, Tracker, Trackers};
use quorate_data::command::eviction::EvictionPolicy;
use quorate_data::command::function::FunctionCommand;
use quorate_data::command::settings::Setting;
use quorate_data::command::{Reply, Request};
use quorate_data::keyspace::{Flags, KeyStats, Keyspace, Size, Snapshot, Usage};
use quorate_net::pubsub::{
    self, Draft, Kind, QueueLimits, RequestError, Subscriber, SubscribersReport,
};
use tokio::sync::mpsc;

use super::accounts::Accounts;
use super::discovery::Discovery;
use crate::node::calls::bind::Patterns;
use crate::node::redis_clients::dumps::Dumps;
use crate::node::status::{Role, State};
use crate::node::traffic::Traffic;
use crate::node::{self, ClientQueryHandler, Node};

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

/// Keeps the node from giving up its copy of the state until this is dropped. Empty for a backend
/// that always has a copy.
#[derive(Debug, Default)]
pub(super) struct HeldCopy {
    _guard: Option<CopyGuard>,
}

/// The methods of [`Node`] that the port needs.
pub(super) trait Backend: Accounts + Discovery + Send + Sync + 'static {
    /// Waits until this node can receive messages from every other node.
    fn ready(&self) -> BoxFuture<'_, ()>;

    /// Prepares a task whose panic fails the node.
    fn task(&self, name: &'static str) -> task::Task {
        task::Owner::default().task(name)
    }

    fn key_max(&self) -> usize;

    /// Returns the counters, monitors and slow log that the node's interfaces share.
    fn traffic(&self) -> Arc<Traffic> {
        Arc::new(Traffic::new(Clock::system()))
    }

    fn uptime(&self) -> Duration {
        Duration::ZERO
    }

    /// Returns how long a write may take.
    fn request_timeout(&self) -> Duration {
        quorate_cluster::Config::default().request_timeout
    }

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

    fn query_other_ports<'a>(
        &'a self,
        _asker: &'a dyn ClientQueryHandler,
        _words: &'a [Bytes],
        _bytes_max: usize,
    ) -> BoxFuture<'a, Vec<u8>> {
        Box::pin(async move { Vec::new() })
    }

    fn await_copies<'a>(
        &'a self,
        _wanted: usize,
        _stop: BoxFuture<'a, ()>,
    ) -> BoxFuture<'a, usize> {
        Box::pin(async move { 0 })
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

    fn execute(&self, requests: Vec<Request>) -> BoxFuture<'_, Vec<Result<Reply, node::Error>>>;

    /// Rewrites `reply` as a success if the same library change was just made through another node.
    fn acknowledge_function<'a>(
        &'a self,
        _command: &'a FunctionCommand,
        _reply: &'a mut Reply,
    ) -> BoxFuture<'a, ()> {
        Box::pin(async move {})
    }

    /// Returns the seconds since any node last accessed each `(database, key)`.
    fn idle_times<'a>(&'a self, _keys: &'a [(u8, Bytes)]) -> BoxFuture<'a, Vec<Option<i64>>> {
        Box::pin(async move { Vec::new() })
    }

    /// Kills the running Lua script. Returns `false` if there is none.
    fn kill_script(&self) -> BoxFuture<'_, bool> {
        Box::pin(async move { false })
    }

    fn watch<'a>(
        &'a self,
        database: u8,
        keys: &'a [Bytes],
    ) -> BoxFuture<'a, Result<u64, node::Error>>;

    /// Returns the Unix time against which absolute deadlines are measured.
    fn unix_time(&self) -> BoxFuture<'_, Timestamp>;

    fn publish(
        &self,
        kind: Kind,
        channel: &[u8],
        payload: Bytes,
    ) -> Result<BoxFuture<'static, u64>, pubsub::Error>;

    fn request(
        &self,
        channel: Bytes,
        payload: Bytes,
        timeout: Duration,
    ) -> BoxFuture<'_, Result<Bytes, RequestError>>;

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
    fn receivers<'a>(&'a self, _drafts: &'a [Draft]) -> BoxFuture<'a, Vec<u64>> {
        Box::pin(async move { Vec::new() })
    }

    fn subscriber(&self, limits: QueueLimits) -> Subscriber;

    /// Returns the queue sizes and losses of this node's subscribers.
    fn subscribers(&self) -> SubscribersReport;

    fn channels(&self, kind: Kind, pattern: Option<Bytes>) -> BoxFuture<'_, Vec<Bytes>>;

    fn subscriber_counts(&self, kind: Kind, channels: Vec<Bytes>) -> BoxFuture<'_, Vec<u64>>;

    fn pattern_count(&self) -> BoxFuture<'_, u64>;

    fn node_info(&self) -> NodeInfo;

    fn sizes(&self) -> Vec<Size>;

    /// Keeps this node's copy of the state while the guard lives. Returns `None` on a light node.
    fn hold_copy(&self) -> Option<HeldCopy> {
        Some(HeldCopy::default())
    }

    /// Like [`Backend::hold_copy`], but a light node takes a copy. Fails with a client's error text.
    fn require_copy(&self) -> BoxFuture<'_, Result<HeldCopy, String>> {
        Box::pin(async move { Ok(HeldCopy::default()) })
    }

    /// The state as this node has applied it. The caller must hold a guard from `hold_copy` or
    /// `require_copy`.
    fn snapshot(&self) -> Snapshot;

    fn revision(&self) -> u64;

    /// Returns the location of RDB files and the result of the last save.
    fn dumps(&self) -> Arc<Dumps>;

    /// Streams an RDB file with the function libraries and, if `has_keys`, the keys.
    fn rdb_file(&self, has_keys: bool)
    -> BoxFuture<'_, Result<mpsc::Receiver<Bytes>, node::Error>>;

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

impl Backend for Node {
    fn task(&self, name: &'static str) -> task::Task {
        self.task_owner().task(name)
    }

    fn ready(&self) -> BoxFuture<'_, ()> {
        Box::pin(self.ready())
    }

    fn key_max(&self) -> usize {
        Self::key_max(self)
    }

    fn traffic(&self) -> Arc<Traffic> {
        Arc::clone(self.traffic())
    }

    fn uptime(&self) -> Duration {
        self.uptime()
    }

    fn request_timeout(&self) -> Duration {
        self.config().consensus.request_timeout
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
        self.client_queries().add_query_handler(port);
    }

    fn query_other_ports<'a>(
        &'a self,
        asker: &'a dyn ClientQueryHandler,
        words: &'a [Bytes],
        bytes_max: usize,
    ) -> BoxFuture<'a, Vec<u8>> {
        Box::pin(self.client_queries().query_other_ports(self, asker, words, bytes_max))
    }

    fn await_copies<'a>(&'a self, wanted: usize, stop: BoxFuture<'a, ()>) -> BoxFuture<'a, usize> {
        Box::pin(async move { self.replica_counter().wait_for_replicas(wanted, stop).await })
    }

    fn key_stats(&self) -> KeyStats {
        self.consensus().key_stats()
    }

    fn shares_notify_flags(&self) -> bool {
        true
    }

    fn notify_flags(&self) -> Flags {
        self.notify_flags()
    }

    fn set_notify_flags(&self, flags: Flags) {
        self.set_notify_flags(flags);
    }

    fn execute(&self, requests: Vec<Request>) -> BoxFuture<'_, Vec<Result<Reply, node::Error>>> {
        Box::pin(self.execute_as_bound(requests))
    }

    fn acknowledge_function<'a>(
        &'a self,
        command: &'a FunctionCommand,
        reply: &'a mut Reply,
    ) -> BoxFuture<'a, ()> {
        Box::pin(node::redis_clients::functions::acknowledge_function(self, command, reply))
    }

    fn idle_times<'a>(&'a self, keys: &'a [(u8, Bytes)]) -> BoxFuture<'a, Vec<Option<i64>>> {
        Box::pin(node::redis_clients::idle_time::idle_times(self, keys))
    }

    fn kill_script(&self) -> BoxFuture<'_, bool> {
        Box::pin(self.kill_script())
    }

    fn watch<'a>(
        &'a self,
        database: u8,
        keys: &'a [Bytes],
    ) -> BoxFuture<'a, Result<u64, node::Error>> {
        Box::pin(self.watch(database, keys))
    }

    fn unix_time(&self) -> BoxFuture<'_, Timestamp> {
        Box::pin(self.unix_time())
    }

    fn publish(
        &self,
        kind: Kind,
        channel: &[u8],
        payload: Bytes,
    ) -> Result<BoxFuture<'static, u64>, pubsub::Error> {
        Ok(Box::pin(self.pubsub().publish(kind, channel, payload, true)?))
    }

    fn publish_all(&self, drafts: &[Draft]) -> Vec<Result<pubsub::Counts, pubsub::Error>> {
        self.pubsub().publish_runs(drafts)
    }

    fn request(
        &self,
        channel: Bytes,
        payload: Bytes,
        timeout: Duration,
    ) -> BoxFuture<'_, Result<Bytes, RequestError>> {
        Box::pin(async move { self.pubsub().request(&channel, payload, timeout).await })
    }

    fn logs_messages(&self) -> bool {
        true
    }

    fn check_message(&self, draft: &Draft) -> Result<(), pubsub::Error> {
        self.pubsub().check(draft)
    }

    fn receivers<'a>(&'a self, drafts: &'a [Draft]) -> BoxFuture<'a, Vec<u64>> {
        Box::pin(self.pubsub().receivers(drafts))
    }

    fn subscriber(&self, limits: QueueLimits) -> Subscriber {
        self.pubsub().subscriber_with(limits)
    }

    fn subscribers(&self) -> SubscribersReport {
        self.pubsub().subscribers_report()
    }

    fn channels(&self, kind: Kind, pattern: Option<Bytes>) -> BoxFuture<'_, Vec<Bytes>> {
        Box::pin(self.channels(kind, pattern))
    }

    fn subscriber_counts(&self, kind: Kind, channels: Vec<Bytes>) -> BoxFuture<'_, Vec<u64>> {
        Box::pin(self.subscriber_counts(kind, channels))
    }

    fn pattern_count(&self) -> BoxFuture<'_, u64> {
        Box::pin(self.pattern_count())
    }

    fn sizes(&self) -> Vec<Size> {
        self.sizes()
    }

    fn hold_copy(&self) -> Option<HeldCopy> {
        self.consensus().hold_copy().map(|guard| HeldCopy { _guard: Some(guard) })
    }

    fn require_copy(&self) -> BoxFuture<'_, Result<HeldCopy, String>> {
        Box::pin(async move {
            match self.consensus().require_copy().await {
                Ok(guard) => Ok(HeldCopy { _guard: Some(guard) }),
                Err(reason) => Err(format!("ERR this command needs a copy of the state: {reason}")),
            }
        })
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

    fn rdb_file(
        &self,
        has_keys: bool,
    ) -> BoxFuture<'_, Result<mpsc::Receiver<Bytes>, node::Error>> {
        Box::pin(async move {
            if has_keys { self.backup_for_redis().await } else { self.libraries_for_redis().await }
        })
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
        self.caching().track()
    }

    fn trackers(&self) -> &Trackers {
        self.consensus().trackers()
    }

    fn node_info(&self) -> NodeInfo {
        let (node, raft, counts) = self.brief_status();
        NodeInfo {
            node_id: node.id.to_string(),
            node_name: node.name,
            is_loading: matches!(node.state, State::Joining | State::Syncing),
            state: format!("{:?}", node.state).to_lowercase(),
            cluster: self.config().cluster.id.to_string(),
            role: format!("{:?}", Role::from(raft.role)).to_lowercase(),
            term: raft.term,
            applied: raft.applied,
            voters: raft.voters.len(),
            members: counts.members,
        }
    }
}
