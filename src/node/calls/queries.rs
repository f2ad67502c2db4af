//! Lets code that reads the state work on every node, whether or not the node has a copy of it.
//!
//! A replica runs a [`Query`] on its own copy. A light node has none, so it sends the query to its
//! *gateway*, the replica that serves it, and gets the result back.
//!
//! ```text
//! query: tag, time left, the query's fields      answer: its result
//! ```
//!
//! Invariant: a query may run again at another gateway, so repeating it must be harmless.
//!
//! On a light node, a read, a `WATCH`, a search for rooms, and the owner or the saved state of a
//! claim each cost one query. The gateway executes the reads, so `INFO` counts their hits and
//! misses there, and a single reply can have at most 192 MiB (`reads.rs`). Some calls need more:
//!
//! - `XREAD BLOCK` resolves `$` in one query, and blocks in a second one (`streams.rs`).
//! - The vacant claims come in batches from a blocking query. A new gateway lists all vacant names
//!   again (`vacant_claims.rs`).
//! - A pipeline with `EVALSHA` or `FCALL` first asks whether that code mentions `PUBSUB`
//!   (`script_pubsub.rs`).
//!
//! `SENTINEL`, `CLUSTER` and `CLIENT LIST` include light nodes like replicas, because light nodes
//! announce their ports by a hidden claim (`claimed_facts.rs`).

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use quorate_base::codec;
use quorate_cluster::{Consensus, CopyGuard};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use tokio::time::{Instant, sleep};

use super::quorum::Quorum;
use super::reads::{Read, Watch};
use super::removals::OwnsAlone;
use super::streams::{AwaitEntries, ReadStreams};
use crate::node::browse::prefixes::ListKeys;
use crate::node::browse::value::ReadKey;
use crate::node::game_rooms::deferred::AwaitCounts;
use crate::node::game_rooms::matchmaking::{MatchInCrowd, MatchRoom};
use crate::node::game_rooms::rooms::{
    FindRooms, LocateRooms, RoomSessions, SearchTable, TableSessions,
};
use crate::node::overview::PageQuery;
use crate::node::ownership::claims::{OwnerOf, SavedState, SurveyClaims};
use crate::node::ownership::vacant_claims::AwaitVacancies;
use crate::node::redis_clients::functions::AcknowledgeFunction;
use crate::node::redis_clients::idle_time::IdleTimes;
use crate::node::redis_clients::ports::{IsPortAnnounced, NodesWithClients};
use crate::node::redis_clients::redis_endpoints::ListEndpoints;
use crate::node::redis_clients::script_pubsub::MayCallPubSub;
use crate::node::{Error, Node};

/// How long to wait after a gateway could not answer.
const RETRY_DELAY: Duration = Duration::from_millis(50);

/// Work that needs a copy of the state. Each query must be listed in `queries!`.
pub(crate) trait Query: Tagged + Serialize + DeserializeOwned + Send + Sync {
    type Answer: Serialize + DeserializeOwned + Send;

    /// Runs on a replica, under a guard that keeps it from becoming light. Must not start another
    /// query: that one would wait for a pending demotion, which waits for this guard.
    fn run(
        &self,
        node: &Node,
        deadline: Instant,
    ) -> impl Future<Output = Result<Self::Answer, Error>> + Send;
}

pub(crate) trait Tagged {
    const TAG: Tag;
}

macro_rules! queries {
    ($($name:ident),* $(,)?) => {
        /// Names the type of a query on the wire.
        #[derive(Debug, Serialize, Deserialize)]
        pub(crate) enum Tag { $($name),* }

        $(impl Tagged for $name {
            const TAG: Tag = Tag::$name;
        })*

        fn dispatch(node: Node, query: Bytes) -> BoxFuture<'static, Bytes> {
            match codec::decode_prefix(&query) {
                $(Ok((Tag::$name, _)) => Box::pin(answer::<$name>(node, query)),)*
                Err(error) => Box::pin(std::future::ready(refuse(&error))),
            }
        }
    };
}

// The position is the number on the wire, so add new queries at the end.
queries! {
    Read,
    Watch,
    ReadStreams,
    AwaitEntries,
    OwnerOf,
    SavedState,
    AwaitVacancies,
    FindRooms,
    RoomSessions,
    MayCallPubSub,
    AcknowledgeFunction,
    IdleTimes,
    ListEndpoints,
    IsPortAnnounced,
    NodesWithClients,
    PageQuery,
    SurveyClaims,
    AwaitCounts,
    LocateRooms,
    OwnsAlone,
    SearchTable,
    TableSessions,
    MatchRoom,
    ListKeys,
    ReadKey,
    MatchInCrowd,
}

/// Why a gateway has no answer.
#[derive(Serialize, Deserialize)]
enum Failure {
    /// The gateway has no leader, or is stopping.
    Unavailable,
    /// The query or its answer cannot be decoded.
    Unreadable(String),
}

/// The result of [`hold_or_ask`].
pub(in crate::node) enum Source<A> {
    Copy(CopyGuard),
    Gateway(A),
}

impl Node {
    /// Runs a query on this node's copy, or else in one round trip to its gateway.
    pub(crate) async fn query<Q: Query>(&self, query: Q) -> Result<Q::Answer, Error> {
        self.query_by(&query, self.consensus().deadline()).await
    }

    /// Like [`Node::query`], with an explicit deadline. Boxed to keep the callers' futures small.
    pub(in crate::node) fn query_by<'a, Q: Query>(
        &'a self,
        query: &'a Q,
        deadline: Instant,
    ) -> BoxFuture<'a, Result<Q::Answer, Error>> {
        Box::pin(async move {
            match hold_or_ask(self.consensus(), self.quorum(), query, Some(deadline)).await? {
                Source::Copy(_copy) => query.run(self, deadline).await,
                Source::Gateway(answer) => Ok(answer),
            }
        })
    }
}

/// Returns a guard for this node's copy if it has or gets one, and else the gateway's answer.
///
/// Use this for a query that blocks. Running it under the guard would hold up a demotion.
pub(in crate::node) async fn hold_or_ask<Q: Query>(
    consensus: &Consensus,
    quorum: &Quorum,
    query: &Q,
    deadline: Option<Instant>,
) -> Result<Source<Q::Answer>, Error> {
    loop {
        if let Some(copy) = consensus.hold_copy() {
            return Ok(Source::Copy(copy));
        }
        let time_left = deadline.map(|at| at.saturating_duration_since(Instant::now()));
        let encoded = codec::encode(&(Q::TAG, time_left, query));
        let answer = consensus.ask_gateway(encoded, deadline).await;
        match answer.map_err(|error| quorum.read_error(error))?.map(decode_answer) {
            Some(Ok(answer)) => return Ok(Source::Gateway(answer)),
            Some(Err(Failure::Unreadable(error))) => {
                tracing::error!(query = ?Q::TAG, %error, "a query to the gateway failed");
                return Err(Error::TryAgain);
            }
            Some(Err(Failure::Unavailable)) => sleep(RETRY_DELAY).await,
            // This node's role has changed.
            None => {}
        }
        if deadline.is_some_and(|at| at <= Instant::now()) {
            return Err(quorum.read_error(quorate_cluster::Error::TryAgain));
        }
    }
}

fn decode_answer<A: DeserializeOwned>(answer: Bytes) -> Result<A, Failure> {
    codec::decode(&answer).unwrap_or_else(|error| Err(Failure::Unreadable(error.to_string())))
}

/// Starts answering the queries of light nodes.
pub(in crate::node) fn serve(node: &Node) {
    // The node owns the handler, so a strong reference would keep it alive forever.
    let inner = Arc::downgrade(&node.0);
    node.consensus().set_query_handler(Arc::new(move |query| match inner.upgrade() {
        Some(inner) => dispatch(Node(inner), query),
        None => Box::pin(std::future::ready(encode_failure(Failure::Unavailable))),
    }));
}

async fn answer<Q: Query>(node: Node, query: Bytes) -> Bytes {
    let (_, time_left, query) = match codec::decode::<(Tag, Option<Duration>, Q)>(&query) {
        Ok(decoded) => decoded,
        Err(error) => return refuse(&error),
    };
    let limit = node.config().consensus.request_timeout;
    let deadline = Instant::now() + time_left.map_or(limit, |time| time.min(limit));
    codec::encode(&query.run(&node, deadline).await.map_err(|_| Failure::Unavailable))
}

fn refuse(error: &codec::Error) -> Bytes {
    encode_failure(Failure::Unreadable(error.to_string()))
}

fn encode_failure(failure: Failure) -> Bytes {
    codec::encode(&Err::<(), _>(failure))
}
