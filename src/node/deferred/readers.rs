//! The side of a reader: it recalls the markers that it finds, and waits until they are gone.
//!
//! This runs on a replica, also for its light nodes. Invariant: only the state ends a wait, never
//! an owner's answer or silence. A dead or cut-off owner loses its marker with its listings.

use std::time::Duration;

use futures_util::{StreamExt, stream};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tokio::time::{Instant, sleep};

use super::{MARKERS_KEY, RECALL_QUERY};
use crate::command::Level;
use crate::ids::NodeId;
use crate::keyspace::{Notification, What};
use crate::node::queries::Query;
use crate::node::{Error, Node};
use crate::rooms::ROOMS_KEY;

/// How long owners write every count after the last read. It covers a reader that comes once a
/// minute.
const READER_TTL: Duration = Duration::from_secs(90);
/// How often a recall is repeated, since it can be lost.
const RECALL_INTERVAL: Duration = Duration::from_millis(250);
const RECALLS_AT_ONCE: usize = 256;
/// The pause between two looks at the markers begins with this, and doubles.
const POLL_MIN: Duration = Duration::from_millis(1);
const POLL_MAX: Duration = Duration::from_millis(32);

/// What a replica remembers of its readers.
#[derive(Debug, Default)]
pub(in crate::node) struct Readers {
    pub(super) read_at: Mutex<Option<Instant>>,
    recalled_at: Mutex<Option<Instant>>,
}

/// Waits until the log has every count that was acknowledged before. Needs feature level 5.
#[derive(Serialize, Deserialize)]
pub(in crate::node) struct AwaitCounts;

impl Query for AwaitCounts {
    type Answer = ();

    async fn run(&self, node: &Node, deadline: Instant) -> Result<(), Error> {
        node.confirm(deadline).await?;
        node.await_counts(deadline).await
    }
}

impl Node {
    /// Returns `true` if counts were read here lately, or if somebody may see them without a recall:
    /// a node of an earlier release, a caching client, a follower, or a subscriber of keyspace
    /// notifications.
    pub(in crate::node) fn has_count_readers(&self) -> bool {
        let read_at = *self.0.count_readers.read_at.lock();
        let change = Notification { database: 0, key: ROOMS_KEY.into(), what: What::SetFields };
        read_at.is_some_and(|at| at.elapsed() < READER_TTL)
            || self.level() < Level::V0_5
            || self.consensus().trackers().has_clients()
            || self.consensus().is_followed(&(0, ROOMS_KEY.into()))
            || change.is_in(self.notify_flags())
    }

    /// Notes a reader, and recalls the markers in this node's copy. Returns `true` if it has none.
    pub(in crate::node) fn request_counts(&self) -> bool {
        let readers = &self.0.count_readers;
        *readers.read_at.lock() = Some(Instant::now());
        let owners = self.marked_owners();
        if owners.is_empty() {
            return true;
        }
        let mut recalled_at = readers.recalled_at.lock();
        if recalled_at.is_none_or(|at| at.elapsed() >= RECALL_INTERVAL) {
            *recalled_at = Some(Instant::now());
            self.spawn("recall of counts", recall(self.clone(), owners));
        }
        false
    }

    /// Waits until this node's copy has no marker. Call this after the read has been confirmed.
    pub(in crate::node) async fn await_counts(&self, deadline: Instant) -> Result<(), Error> {
        let mut pause = POLL_MIN;
        while !self.request_counts() {
            if Instant::now() >= deadline {
                return Err(Error::TryAgain);
            }
            sleep(pause).await;
            pause = POLL_MAX.min(pause * 2);
        }
        Ok(())
    }

    /// Returns the nodes with a marker. Other fields of the hash are ignored, because no recall
    /// would remove them.
    fn marked_owners(&self) -> Vec<NodeId> {
        self.consensus().with_state(|state| {
            let fields = state.owners(0, MARKERS_KEY.as_bytes()).into_iter();
            let marked = fields.filter_map(|(field, owners)| {
                let session = owners.first()?.session;
                let node = state.sessions().get(&session)?.node;
                let field = field.filter(|field| *field == node.to_string())?;
                state.owned_field(session, MARKERS_KEY, field).map(|_| node)
            });
            marked.collect()
        })
    }
}

async fn recall(node: Node, owners: Vec<NodeId>) {
    let node = &node;
    let ask = |owner: NodeId| async move {
        if let Err(error) = node.query_one(owner, RECALL_QUERY).await {
            tracing::debug!(%owner, error, "a reader of listings waits for a silent node");
        }
    };
    stream::iter(owners).for_each_concurrent(RECALLS_AT_ONCE, ask).await;
}
