//! Gathers the data for the status page, the web dashboard that shows the whole cluster.
//!
//! The node that serves the page asks the others. A *light* node has no copy of the state, and
//! sends what it knows to its *gateway*, the replica that serves it.
//!
//! ```text
//! page ──► reports ──────────────► each replica, and some of the light nodes
//!      ──► events and profiles ──► each replica ◄── updates ── its light nodes
//!      ──► rooms ────────────────► this node's copy, or its gateway's
//! ```
//!
//! No timer runs while nobody looks. Invariants: replies are bounded in size and time, and a node
//! that does not reply is still listed.
//!
//! Because figures are gathered only while the page is open, it has no chart of earlier trouble.
//! Prometheus can keep that history from the metrics.

mod history;
mod light_updates;
mod moves;
pub(super) mod owners;
pub(super) mod process;
mod recording;
mod remote;
mod replica_count;
mod report;
mod rooms;
#[cfg(test)]
mod tests;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::join_all;
use quorate_base::ids::NodeId;
use quorate_base::task;
use quorate_cluster::Consensus;
use quorate_net::gossip::Membership;
use quorate_net::pubsub::PubSub;
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::value::{RawValue, to_raw_value};
use tokio::time::Instant;

pub(crate) use self::history::{Entry, Identity};
pub use self::history::{Happening, History, Kind};
pub(crate) use self::light_updates::Profile;
pub(super) use self::light_updates::announce_leave;
pub(crate) use self::moves::ROOM_PREFIX;
pub(super) use self::process::process_facts;
pub(super) use self::recording::Recorder;
pub(crate) use self::remote::{Call, PageQuery, call_replica, page_health};
pub(crate) use self::replica_count::ReplicaCounter;
pub(crate) use self::rooms::{RUST_ROOMS_KEY, listings};
use super::Node;
use crate::node::game_rooms::deferred::{READERS_QUERY, RECALL_QUERY};
use crate::node::handles::Handles;
use crate::node::peers::members::Members;
use crate::node::status::ProcessState;

pub(super) const REPLY_TIMEOUT: Duration = Duration::from_secs(1);
const REPLY_BYTES_MAX: usize = 2 * 1024 * 1024;
/// The most light nodes that one refresh of the page asks. Must match `ASKED_MAX` in `light.js`.
const LIGHT_REPORTS_MAX: usize = 100;

const REPORT_QUERY: &[u8] = b"report";
const HISTORY_QUERY: &[u8] = b"history";
const POSITION_QUERY: &[u8] = b"position";
const MOVES_QUERY: &[u8] = b"moves";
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

fn channel(node: NodeId) -> String {
    format!("quorate:node:{node}")
}

/// Parses a JSON list, skipping items that only a later version understands.
pub(super) fn parse_known_items<T: DeserializeOwned>(list: &str) -> Vec<T> {
    let items: Vec<&RawValue> = serde_json::from_str(list).unwrap_or_default();
    items.into_iter().filter_map(|item| serde_json::from_str(item.get()).ok()).collect()
}

/// Collects the cluster's recent events and the profiles of light nodes from the replicas.
pub(crate) struct Overview {
    id: NodeId,
    consensus: Consensus,
    membership: Arc<Membership>,
    pubsub: PubSub,
    members: Members,
    tasks: task::Owner,
    recorder: Arc<Recorder>,
}

impl Overview {
    pub(super) fn new(handles: &Handles, recorder: &Arc<Recorder>) -> Self {
        Self {
            id: handles.id,
            consensus: handles.consensus.clone(),
            membership: Arc::clone(&handles.membership),
            pubsub: handles.pubsub.clone(),
            members: handles.members.clone(),
            tasks: handles.transport.task_owner().clone(),
            recorder: Arc::clone(recorder),
        }
    }

    /// Like [`Node::history`], with the fields that only the page reads.
    pub(crate) async fn history_entries(&self) -> Vec<Entry> {
        let (mut all, moves) = tokio::join!(self.gather(HISTORY_QUERY), self.gather(MOVES_QUERY));
        all.extend(moves::summarize(moves));
        history::merge(all)
    }

    /// Asks all replicas at once, and concatenates the lists in their answers.
    async fn gather<T: DeserializeOwned>(&self, query: &'static [u8]) -> Vec<T> {
        let mut nodes = self.members.replica_nodes();
        // A light node has passed its own events to its gateway, which knows more about them.
        if !self.consensus.is_light() {
            nodes.insert(self.id);
        }
        let answers = join_all(nodes.into_iter().map(|node| self.ask(node, query))).await;
        answers.into_iter().flatten().flat_map(|it| parse_known_items(it.get())).collect()
    }

    /// Sends a query of [`Self::answer`] to `node`, which may be this one.
    async fn ask(&self, node: NodeId, query: &[u8]) -> Result<Box<RawValue>, String> {
        if node == self.id {
            return self.answer(query).ok_or_else(not_understood);
        }
        ask_peer(&self.pubsub, node, query).await
    }

    /// Answers a query about events or profiles. Returns `None` for any other query.
    fn answer(&self, query: &[u8]) -> Option<Box<RawValue>> {
        let history = self.recorder.history();
        let text = match query {
            HISTORY_QUERY => to_raw_value(&self.local_history()),
            MOVES_QUERY => to_raw_value(&history.moves()),
            PROFILES_QUERY => to_raw_value(&Vec::from_iter(history.profiles.lock().values())),
            _ => {
                let json = query.strip_prefix(PROFILE_PREFIX)?;
                self.store_profile(serde_json::from_slice(json).ok()?);
                to_raw_value(&())
            }
        };
        text.ok()
    }

    /// Returns this node's events, and the voter decisions that it made as leader.
    fn local_history(&self) -> Vec<Entry> {
        let decisions = self.consensus.decisions().into_iter().map(|decision| {
            let at_ms = decision.at.as_millis();
            Entry::new(at_ms, Kind::Votes, format!("votes {at_ms}"), decision.text)
        });
        self.recorder.history().read().into_iter().chain(decisions).collect()
    }
}

/// Like [`Node::reports`], but asks only the `wanted` light nodes if there are too many.
pub(crate) async fn reports_of(node: &Node, wanted: Option<BTreeSet<NodeId>>) -> Vec<NodeAnswer> {
    let mut nodes = node.members().replica_nodes();
    let sessions = node.consensus().sessions();
    let mut light: Vec<_> = sessions.borrow().values().map(|peer| peer.node).collect();
    light.retain(|id| !nodes.contains(id));
    if let Some(wanted) = wanted.filter(|_| light.len() > LIGHT_REPORTS_MAX) {
        light.retain(|id| wanted.contains(id));
    }
    nodes.extend(light.into_iter().take(LIGHT_REPORTS_MAX).chain([node.id()]));
    // A process answers only once it is ready, so no other answer says anything about its speed.
    let processes = process::processes(node.members());
    let is_running = |id| processes.get(&id).is_some_and(|it| it.life == ProcessState::Running);
    let is_running = &is_running;
    let ask = |id: NodeId| async move {
        let started = Instant::now();
        let answer = if id == node.id() {
            answer_query(node, REPORT_QUERY).ok_or_else(not_understood)
        } else {
            ask_peer(node.pubsub(), id, REPORT_QUERY).await
        };
        if is_running(id) && node.life().is_serving() {
            node.0.health.pings.record(id, started.elapsed(), answer.is_ok());
        } else {
            node.0.health.pings.forget(id);
        }
        let micros = u64::try_from(started.elapsed().as_micros()).unwrap_or(u64::MAX);
        let (report, error) = match answer {
            Ok(report) => (Some(report), None),
            Err(error) => (None, Some(error)),
        };
        NodeAnswer { id: id.to_string(), micros, report, error }
    };
    join_all(nodes.into_iter().map(ask)).await
}

/// Sends `query` to another node, and returns its JSON answer.
pub(super) async fn ask_peer(
    pubsub: &PubSub,
    node: NodeId,
    query: &[u8],
) -> Result<Box<RawValue>, String> {
    let channel = channel(node);
    let query = Bytes::copy_from_slice(query);
    let answer = pubsub.request(channel.as_bytes(), query, REPLY_TIMEOUT).await;
    let answer = answer.map_err(|error| error.to_string())?;
    if answer.len() > REPLY_BYTES_MAX {
        let size = answer.len();
        return Err(format!("answer of {size} bytes exceeds {REPLY_BYTES_MAX}"));
    }
    serde_json::from_slice(&answer).map_err(|error| format!("its answer is not JSON: {error}"))
}

/// Returns the error for a query that this node does not know.
pub(super) fn not_understood() -> String {
    "not understood".to_owned()
}

/// Returns this node's reply to `query`, or `None` if the query is unknown.
fn answer_query(node: &Node, query: &[u8]) -> Option<Box<RawValue>> {
    match query {
        REPORT_QUERY => to_raw_value(&report::local_report(node)).ok(),
        POSITION_QUERY => to_raw_value(&replica_count::position(node.consensus())).ok(),
        READERS_QUERY | RECALL_QUERY => node.0.counts.answer(query),
        _ => node.0.overview.answer(query),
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
            () = node.0.recorder.run() => {}
            () = light_updates::run(&node) => {}
        }
    };
    tokio::join!(respond(&node), record);
}

async fn respond(node: &Node) {
    let responder = match node.respond(channel(node.id()).as_bytes()) {
        Ok(responder) => responder,
        Err(error) => {
            return tracing::warn!(%error, "other nodes cannot show this node's figures on their page");
        }
    };
    while let Some(request) = responder.next().await {
        // Dropping an unknown request declines it.
        if let Some(text) = answer_query(node, request.payload())
            && let Err(error) = request.reply(Bytes::copy_from_slice(text.get().as_bytes()))
        {
            tracing::debug!(%error, "a report was not sent");
        }
    }
}
