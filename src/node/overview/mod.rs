//! Gathers a report from every node, for the page that shows the whole cluster.
//!
//! ```text
//! page ──► Node::reports ──► one request to each node ──► its Report
//! ```
//!
//! Nothing is cached, so a node does no work until it is asked. Invariants: an answer is bounded in
//! size and time; a node that does not answer is still listed.

mod history;
mod moves;
mod owners;
mod process;
mod recording;
mod replica_count;
mod report;
#[cfg(test)]
mod tests;

use std::time::Duration;

use bytes::Bytes;
use futures_util::future::join_all;
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::value::RawValue;
use tokio::time::Instant;

pub(crate) use self::history::Entry;
pub use self::history::{Happening, History, Kind};
pub(super) use self::moves::ROOM_PREFIX;
pub(crate) use self::owners::ElementOwner;
pub(super) use self::process::process_facts;
pub(crate) use self::process::{Process, ProcessState};
use super::Node;
use crate::ids::NodeId;

/// How long a node may take to answer.
const REPLY_TIMEOUT: Duration = Duration::from_secs(1);
/// How large an answer may be.
const REPLY_BYTES_MAX: usize = 64 * 1024;

const REPORT_QUERY: &[u8] = b"report";
const HISTORY_QUERY: &[u8] = b"history";
/// Release 0.2.0 declines these questions.
const POSITION_QUERY: &[u8] = b"position";
const MOVES_QUERY: &[u8] = b"moves";

/// What came back from one node.
#[derive(Debug, Serialize)]
pub struct NodeAnswer {
    /// The node, as text.
    pub id: String,
    /// How many microseconds it took to answer.
    pub micros: u64,
    /// Its report, as it wrote it; none when it gave none.
    pub report: Option<Box<RawValue>>,
    /// Why there is none.
    pub error: Option<String>,
}

/// The earlier name of [`NodeAnswer`].
pub use self::NodeAnswer as Told;

fn channel(node: NodeId) -> String {
    format!("quorate:node:{node}")
}

/// The items of a JSON list that this version can read. A later version may send others among them.
fn parse_known_items<T: DeserializeOwned>(list: &str) -> Vec<T> {
    let items: Vec<&RawValue> = serde_json::from_str(list).unwrap_or_default();
    items.into_iter().filter_map(|item| serde_json::from_str(item.get()).ok()).collect()
}

impl Node {
    /// Asks every node that has a session how it fares. Comes back within about a second. Cost: one request and about 1 KiB for
    /// each node.
    ///
    /// # Cancel safety
    /// Safe.
    #[doc(hidden)]
    pub async fn reports(&self) -> Vec<NodeAnswer> {
        let to_answer = |(id, micros, answer): (NodeId, u64, Result<Box<RawValue>, String>)| {
            let (report, error) = match answer {
                Ok(report) => (Some(report), None),
                Err(error) => (None, Some(error)),
            };
            NodeAnswer { id: id.to_string(), micros, report, error }
        };
        self.query_all(REPORT_QUERY).await.into_iter().map(to_answer).collect()
    }

    /// Gives what has happened in the cluster of late, as far as the nodes that answer know, the latest first.
    ///
    /// # Cancel safety
    /// Safe.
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

    /// Joins the lists with which the nodes answer a question.
    async fn gather<T: DeserializeOwned>(&self, query: &'static [u8]) -> Vec<T> {
        let answers = self.query_all(query).await.into_iter();
        answers
            .filter_map(|(_, _, answer)| answer.ok())
            .flat_map(|it| parse_known_items(it.get()))
            .collect()
    }

    /// Puts a question to every node, this one included.
    async fn query_all(
        &self,
        query: &'static [u8],
    ) -> Vec<(NodeId, u64, Result<Box<RawValue>, String>)> {
        let sessions = self.0.consensus.sessions().borrow().clone();
        let mut nodes: Vec<_> = sessions.values().map(|peer| peer.node).collect();
        nodes.push(self.0.id);
        nodes.sort();
        nodes.dedup();
        let timed_query = |node: NodeId| async move {
            let started = Instant::now();
            let answer = self.query_one(node, query).await;
            let micros = u64::try_from(started.elapsed().as_micros()).unwrap_or(u64::MAX);
            (node, micros, answer)
        };
        join_all(nodes.into_iter().map(timed_query)).await
    }

    async fn query_one(&self, node: NodeId, query: &'static [u8]) -> Result<Box<RawValue>, String> {
        if node == self.0.id {
            return self.answer_query(query).ok_or_else(|| "not understood".to_owned());
        }
        let (channel, query) = (channel(node), Bytes::from_static(query));
        let answer = self.request(channel.as_bytes(), query, REPLY_TIMEOUT).await;
        let answer = answer.map_err(|error| error.to_string())?;
        if answer.len() > REPLY_BYTES_MAX {
            let size = answer.len();
            return Err(format!("answer of {size} bytes exceeds {REPLY_BYTES_MAX}"));
        }
        serde_json::from_slice(&answer).map_err(|error| format!("its answer is not JSON: {error}"))
    }

    /// The answer to a question that this version knows.
    fn answer_query(&self, query: &[u8]) -> Option<Box<RawValue>> {
        let text = match query {
            REPORT_QUERY => serde_json::value::to_raw_value(&self.local_report()),
            HISTORY_QUERY => serde_json::value::to_raw_value(&self.local_history()),
            MOVES_QUERY => serde_json::value::to_raw_value(&self.0.history.moves()),
            POSITION_QUERY => serde_json::value::to_raw_value(&self.position()),
            _ => return None,
        };
        text.ok()
    }
}

/// Answers what other nodes ask. Runs until the node stops.
pub(super) async fn serve(node: Node) {
    // Others find a responder only on a node that they are linked to.
    node.ready().await;
    let responder = match node.respond(channel(node.0.id).as_bytes()) {
        Ok(responder) => responder,
        Err(error) => {
            return tracing::warn!(%error, "other nodes cannot show this node's figures on their page");
        }
    };
    while let Some(request) = responder.next().await {
        // What is not understood is declined.
        if let Some(text) = node.answer_query(request.payload())
            && let Err(error) = request.reply(Bytes::copy_from_slice(text.get().as_bytes()))
        {
            tracing::debug!(%error, "a report was not sent");
        }
    }
}
