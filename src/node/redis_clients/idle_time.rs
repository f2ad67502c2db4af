//! Answers Redis' `OBJECT IDLETIME`, the time since a key was last used, for the whole cluster.
//!
//! Only the replica that served a read knows of it, so all replicas are queried, as in
//! `client_queries.rs`. Invariant: a node that does not answer is logged.

use std::io;
use std::sync::Arc;
use std::sync::atomic::AtomicUsize;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::join_all;
use futures_util::{StreamExt, stream};
use quorate_base::codec;
use quorate_base::ids::NodeId;
use quorate_cluster::Consensus;
use quorate_data::command::entry::DATABASES;
use quorate_data::command::{Command, InspectCommand, Operation, Reply, Request};
use quorate_net::tunnel::ByteStream;
use serde::{Deserialize, Serialize};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::time::{Instant, timeout};

use crate::node::calls::queries::Query;
use crate::node::calls::reads::LocalCopy;
use crate::node::handles::Handles;
use crate::node::lifetime::life_watch::LifeWatch;
use crate::node::peers::members::Members;
use crate::node::peers::tunnels::ByteStreams;
use crate::node::{Error, Node};

const SERVICE: &[u8] = b"quorate.idle";
const QUERY_BYTES_MAX: usize = 4 * 1024 * 1024;
const CONCURRENT_QUERIES_MAX: usize = 4;
const QUERY_TIMEOUT: Duration = Duration::from_secs(2);

/// Returns the idle time of each `(database, key)` across all replicas.
#[derive(Serialize, Deserialize)]
pub(in crate::node) struct IdleTimes(Vec<(u8, Bytes)>);

impl Query for IdleTimes {
    type Answer = Vec<Option<i64>>;

    async fn run(&self, node: &Node, _deadline: Instant) -> Result<Self::Answer, Error> {
        Ok(node.0.idle_times.gather_idle_times(&self.0).await)
    }
}

/// Returns the seconds since any node last used each `(database, key)`, or `None` if missing.
pub(crate) async fn idle_times(node: &Node, keys: &[(u8, Bytes)]) -> Vec<Option<i64>> {
    if keys.is_empty() {
        return Vec::new();
    }
    node.query(IdleTimes(keys.to_vec())).await.unwrap_or_else(|error| {
        tracing::warn!(%error, "OBJECT IDLETIME left out the other nodes");
        Vec::new()
    })
}

/// Collects the idle times of keys from the replicas, and answers their queries for this node's.
pub(in crate::node) struct IdleTimeService {
    consensus: Consensus,
    life: LifeWatch,
    members: Members,
    copy: LocalCopy,
    streams: Arc<ByteStreams>,
}

impl IdleTimeService {
    pub(in crate::node) fn new(
        handles: &Handles,
        copy: &LocalCopy,
        streams: &Arc<ByteStreams>,
    ) -> Self {
        Self {
            consensus: handles.consensus.clone(),
            life: handles.life.clone(),
            members: handles.members.clone(),
            copy: copy.clone(),
            streams: Arc::clone(streams),
        }
    }

    async fn gather_idle_times(&self, keys: &[(u8, Bytes)]) -> Vec<Option<i64>> {
        let mut times = self.local_idle_times(keys).await;
        if times.iter().flatten().all(|seconds| *seconds == 0) {
            return times;
        }
        let query = codec::encode(&keys);
        let others = self.members.live_replicas();
        let ask = |node: &NodeId| timeout(QUERY_TIMEOUT, self.idle_times_at(*node, &query));
        for (node, answer) in others.iter().zip(join_all(others.iter().map(ask)).await) {
            match answer.unwrap_or_else(|elapsed| Err(elapsed.into())) {
                Ok(answer) => {
                    for (time, theirs) in times.iter_mut().zip(answer) {
                        *time = time.map(|ours| ours.min(theirs.unwrap_or(ours)));
                    }
                }
                Err(error) => tracing::warn!(%node, %error, "OBJECT IDLETIME left out a node"),
            }
        }
        times
    }

    async fn idle_times_at(&self, node: NodeId, query: &[u8]) -> io::Result<Vec<Option<i64>>> {
        let budget = AtomicUsize::new(QUERY_BYTES_MAX);
        let answer = self.streams.query(node, SERVICE, query, &budget).await?;
        if answer.is_empty() {
            return Err(io::Error::other("it gave no answer, and may run an older release"));
        }
        codec::decode(&answer).map_err(io::Error::other)
    }

    async fn local_idle_times(&self, keys: &[(u8, Bytes)]) -> Vec<Option<i64>> {
        let request = |(database, key): &(u8, Bytes)| {
            let command = Command::Inspect(InspectCommand::Idle { key: key.clone() });
            Request::One(Operation::new(database % DATABASES, command))
        };
        let requests: Vec<_> = keys.iter().map(request).collect();
        let replies = self.copy.reader(false).read_local(&requests).await.replies;
        let seconds = |reply| if let Reply::Integer(it) = reply { Some(it) } else { None };
        replies.into_iter().map(seconds).collect()
    }

    /// Answers the queries of other replicas until the node leaves.
    pub(in crate::node) async fn run(self: Arc<Self>) {
        let listener = match self.streams.listen(SERVICE) {
            Ok(listener) => listener,
            Err(error) => return tracing::warn!(%error, "other nodes cannot ask for idle times"),
        };
        let queries = stream::unfold(listener, |mut listener| async move {
            listener.accept().await.map(|query| (query, listener))
        });
        let service = &self;
        let serve = queries.for_each_concurrent(CONCURRENT_QUERIES_MAX, |query| async move {
            // The node that asks logs a failure.
            let _ignored = timeout(QUERY_TIMEOUT, service.answer(query)).await;
        });
        self.life.run_until_end(serve).await;
    }

    async fn answer(&self, mut stream: ByteStream) -> io::Result<()> {
        let mut query = Vec::new();
        (&mut stream).take(QUERY_BYTES_MAX as u64).read_to_end(&mut query).await?;
        let keys: Vec<(u8, Bytes)> = codec::decode(&query).map_err(io::Error::other)?;
        let times = match self.consensus.hold_copy() {
            Some(_copy) => self.local_idle_times(&keys).await,
            None => vec![None; keys.len()],
        };
        stream.write_all(&codec::encode(&times)).await
    }
}
