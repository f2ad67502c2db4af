//! Runs the status page's requests that need a copy of the data, such as the list of rooms. A node
//! without a copy forwards them to the replica that serves it.
//!
//! Calls and answers are JSON, so other versions can add fields. None needs a leader, and none
//! makes a node take a copy.

use std::time::Duration;

use quorate_cluster::Consensus;
use quorate_data::command::{Reply, Request};
use quorate_data::keyspace::Seen;
use serde::{Deserialize, Serialize};
use serde_json::to_string;
use serde_json::value::{RawValue, to_raw_value};
use tokio::time::{Instant, timeout};

use super::light_updates::LightUpdate;
use super::rooms;
use crate::node::calls::queries::Query;
use crate::node::{Error, Node, health};

/// Shorter than the browser's timeout, so that the page can show the reason.
const CALL_TIMEOUT: Duration = Duration::from_secs(4);

#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum Call {
    /// One page of the rooms that match `find`.
    Rooms { from: usize, find: String },
    /// The verdict on the cluster, and the state of each process.
    Health,
    #[serde(rename = "News")]
    LightUpdate(Box<LightUpdate>),
    /// The rooms that are set aside.
    SetAside,
}

/// A [`Call`] as JSON.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct PageQuery(String);

impl Query for PageQuery {
    type Answer = Result<String, String>;

    async fn run(&self, node: &Node, _: Instant) -> Result<Self::Answer, Error> {
        let json = match serde_json::from_str(&self.0) {
            Ok(Call::Rooms { from, find }) => to_string(&rooms::search(node, from, find).await?),
            Ok(Call::Health) => to_string(&health::for_page(node)),
            Ok(Call::SetAside) => to_string(&rooms::set_aside(node).await),
            Ok(Call::LightUpdate(update)) => {
                node.0.overview.receive_update(*update);
                Ok(String::new())
            }
            Err(error) => Err(error),
        };
        Ok(json.map_err(|error| error.to_string()))
    }
}

/// Returns the answer to `call` as JSON, or the reason why there is none.
pub(crate) async fn call_replica(node: &Node, call: &Call) -> Result<String, String> {
    if node.consensus().is_light() && node.consensus().gateway().borrow().is_none() {
        return Err("this node has neither a copy of the state nor a gateway yet".to_owned());
    }
    let query = PageQuery(to_string(call).map_err(|error| error.to_string())?);
    let answer = timeout(CALL_TIMEOUT, node.query(query)).await;
    let answer = answer.map_err(|_| format!("no replica answered within {CALL_TIMEOUT:?}"))?;
    answer.map_err(|error| error.to_string())?
}

/// Returns the answer to [`Call::Health`]. A light node knows less than its gateway, so it gives
/// its own only if that one does not answer.
pub(crate) async fn page_health(node: &Node) -> Option<Box<RawValue>> {
    if node.consensus().is_light()
        && node.consensus().has_leader()
        && let Ok(Ok(json)) = timeout(super::REPLY_TIMEOUT, call_replica(node, &Call::Health)).await
    {
        return RawValue::from_string(json).ok();
    }
    to_raw_value(&health::for_page(node)).ok()
}

/// Reads the local state; call it only inside a query. Keys past their deadline count as missing,
/// even if the log has not expired them yet.
pub(super) async fn read(node: &Node, requests: &[Request]) -> Vec<Reply> {
    if crate::node::listings::access::reads_counts(requests) {
        // The page must work without a leader, so it shows the counts that it can get.
        let _is_late =
            node.counts().await_counts(Instant::now() + super::REPLY_TIMEOUT / 4).await.is_err();
    }
    let mut seen = Seen { misses: None, is_overdue: false };
    let answers = node.consensus().look(node.consensus().now(), requests, &mut seen);
    Consensus::complete(answers).await
}
