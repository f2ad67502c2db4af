//! Gathers the data for the page that shows the whole cluster.
//!
//! ```text
//! page ──► reports ──────────────► each replica, and some of the light nodes
//!      ──► events and profiles ──► each replica ◄── news ── its light nodes
//!      ──► rooms and keys ───────► this node's copy, or its gateway's
//! ```
//!
//! No timer runs while nobody looks. Invariants: replies are bounded in size and time, and a node
//! that does not reply is still listed.

mod history;
mod key;
mod moves;
mod news;
mod owners;
mod process;
mod recording;
mod remote;
mod replica_count;
mod report;
mod rooms;
#[cfg(test)]
mod tests;

use std::collections::BTreeSet;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::join_all;
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::value::{RawValue, to_raw_value};
use tokio::time::Instant;

pub(crate) use self::history::Entry;
pub use self::history::{Happening, History, Kind};
pub(crate) use self::moves::ROOM_PREFIX;
pub(crate) use self::news::Profile;
pub(crate) use self::process::Process;
pub(super) use self::process::process_facts;
pub(crate) use self::remote::{Call, PageQuery};
pub(crate) use self::rooms::RUST_ROOMS_KEY;
use super::Node;
use super::deferred::{READERS_QUERY, RECALL_QUERY};
use crate::base::ids::NodeId;

const REPLY_TIMEOUT: Duration = Duration::from_secs(1);
const REPLY_BYTES_MAX: usize = 2 * 1024 * 1024;
/// The most light nodes that one refresh of the page asks. Must match `ASKED_MAX` in `light.js`.
const LIGHT_REPORTS_MAX: usize = 100;

const REPORT_QUERY: &[u8] = b"report";
const HISTORY_QUERY: &[u8] = b"history";
/// Release 0.2.0 declines this query and the next.
const POSITION_QUERY: &[u8] = b"position";
const MOVES_QUERY: &[u8] = b"moves";
/// Releases without light nodes decline this query and the next.
const PROFILES_QUERY: &[u8] = b"profiles";
/// Followed by a [`Profile`] to store.
const PROFILE_PREFIX: &[u8] = b"profile ";

/// One node's reply to a report query.
#[derive(Debug, Serialize)]
pub struct NodeAnswer {
    /// The node's id.
    pub id: String,
    /// The reply's latency in microseconds.
    pub micros: u64,
    /// The node's report as raw JSON, or `None` if the query failed.
    pub report: Option<Box<RawValue>>,
    /// The reason why the query failed.
    pub error: Option<String>,
}

/// The earlier name of [`NodeAnswer`].
pub use self::NodeAnswer as Told;

fn channel(node: NodeId) -> String {
    format!("quorate:node:{node}")
}

/// Parses a JSON list, skipping items that only a later version understands.
fn parse_known_items<T: DeserializeOwned>(list: &str) -> Vec<T> {
    let items: Vec<&RawValue> = serde_json::from_str(list).unwrap_or_default();
    items.into_iter().filter_map(|item| serde_json::from_str(item.get()).ok()).collect()
}

impl Node {
    /// Collects a report from every replica and up to 100 light nodes, within about a second.
    /// Costs one request and about 1 KiB per node.
    ///
    /// # Cancel safety
    /// This method is cancel safe.
    #[doc(hidden)]
    pub async fn reports(&self) -> Vec<NodeAnswer> {
        self.reports_of(None).await
    }

    /// Like [`Node::reports`], but asks only the `wanted` light nodes if there are too many.
    pub(crate) async fn reports_of(&self, wanted: Option<BTreeSet<NodeId>>) -> Vec<NodeAnswer> {
        let mut nodes = self.replica_nodes();
        let sessions = self.0.consensus.sessions();
        let mut light: Vec<_> = sessions.borrow().values().map(|peer| peer.node).collect();
        light.retain(|node| !nodes.contains(node));
        if let Some(wanted) = wanted.filter(|_| light.len() > LIGHT_REPORTS_MAX) {
            light.retain(|node| wanted.contains(node));
        }
        nodes.extend(light.into_iter().take(LIGHT_REPORTS_MAX).chain([self.0.id]));
        let to_answer = |(id, micros, answer): (NodeId, u64, Result<Box<RawValue>, String>)| {
            let (report, error) = match answer {
                Ok(report) => (Some(report), None),
                Err(error) => (None, Some(error)),
            };
            NodeAnswer { id: id.to_string(), micros, report, error }
        };
        self.query_all(nodes, REPORT_QUERY).await.into_iter().map(to_answer).collect()
    }

    /// Returns the recent cluster events known to the replicas that reply, newest first.
    ///
    /// # Cancel safety
    /// This method is cancel safe.
    #[doc(hidden)]
    pub async fn history(&self) -> Vec<Happening> {
        self.history_entries().await.into_iter().map(|entry| entry.happening).collect()
    }

    /// As [`Node::history`], with the fields that only the page reads.
    pub(crate) async fn history_entries(&self) -> Vec<Entry> {
        let (mut all, moves) = tokio::join!(self.gather(HISTORY_QUERY), self.gather(MOVES_QUERY));
        all.extend(moves::summarize(moves));
        history::merge(all)
    }

    async fn gather<T: DeserializeOwned>(&self, query: &'static [u8]) -> Vec<T> {
        let mut nodes = self.replica_nodes();
        // A light node has passed its own events to its gateway, which knows more about them.
        if !self.consensus().is_light() {
            nodes.insert(self.0.id);
        }
        let answers = self.query_all(nodes, query).await.into_iter();
        answers
            .filter_map(|(_, _, answer)| answer.ok())
            .flat_map(|it| parse_known_items(it.get()))
            .collect()
    }

    /// Sends `query` to all `nodes` at once.
    async fn query_all(
        &self,
        nodes: BTreeSet<NodeId>,
        query: &'static [u8],
    ) -> Vec<(NodeId, u64, Result<Box<RawValue>, String>)> {
        let timed_query = |node: NodeId| async move {
            let started = Instant::now();
            let answer = self.query_one(node, query).await;
            let micros = u64::try_from(started.elapsed().as_micros()).unwrap_or(u64::MAX);
            (node, micros, answer)
        };
        join_all(nodes.into_iter().map(timed_query)).await
    }

    pub(super) async fn query_one(
        &self,
        node: NodeId,
        query: &[u8],
    ) -> Result<Box<RawValue>, String> {
        if node == self.0.id {
            return self.answer_query(query).ok_or_else(|| "not understood".to_owned());
        }
        let channel = channel(node);
        let query = Bytes::copy_from_slice(query);
        let answer = self.request(channel.as_bytes(), query, REPLY_TIMEOUT).await;
        let answer = answer.map_err(|error| error.to_string())?;
        if answer.len() > REPLY_BYTES_MAX {
            let size = answer.len();
            return Err(format!("answer of {size} bytes exceeds {REPLY_BYTES_MAX}"));
        }
        serde_json::from_slice(&answer).map_err(|error| format!("its answer is not JSON: {error}"))
    }

    /// Returns this node's reply to `query`, or `None` if the query is unknown.
    fn answer_query(&self, query: &[u8]) -> Option<Box<RawValue>> {
        let text = match query {
            REPORT_QUERY => to_raw_value(&self.local_report()),
            HISTORY_QUERY => to_raw_value(&self.local_history()),
            MOVES_QUERY => to_raw_value(&self.0.history.moves()),
            POSITION_QUERY => to_raw_value(&self.position()),
            READERS_QUERY => to_raw_value(&(self.has_count_readers() || self.has_reading_code())),
            RECALL_QUERY => {
                self.recall_counts();
                to_raw_value(&())
            }
            PROFILES_QUERY => {
                to_raw_value(&Vec::from_iter(self.0.history.profiles.lock().values()))
            }
            _ => {
                let json = query.strip_prefix(PROFILE_PREFIX)?;
                self.store_profile(serde_json::from_slice(json).ok()?);
                to_raw_value(&())
            }
        };
        text.ok()
    }
}

pub(super) async fn serve(node: Node) {
    // Peers can find the responder only once they are linked to this node. The sessions that appear
    // during the initial catch-up must not be recorded as joins.
    node.ready().await;
    let record = async {
        tokio::select! {
            biased;
            () = node.ends() => {}
            () = recording::run(&node) => {}
            () = news::run(&node) => {}
        }
    };
    tokio::join!(respond(&node), record);
}

async fn respond(node: &Node) {
    let responder = match node.respond(channel(node.0.id).as_bytes()) {
        Ok(responder) => responder,
        Err(error) => {
            return tracing::warn!(%error, "other nodes cannot show this node's figures on their page");
        }
    };
    while let Some(request) = responder.next().await {
        // Dropping an unknown request declines it.
        if let Some(text) = node.answer_query(request.payload())
            && let Err(error) = request.reply(Bytes::copy_from_slice(text.get().as_bytes()))
        {
            tracing::debug!(%error, "a report was not sent");
        }
    }
}
