//! The reader's side of deferred player counts: before a room listing is read, it asks the
//! processes that keep newer counts in memory to write them, and waits until they have.
//!
//! Such a process has a *marker* in the replicated state, and the request is a *recall*. This runs
//! on a replica, also for the nodes without a copy that it serves. Invariant: only the state ends a
//! wait, never an owner's answer or silence. A dead or cut-off owner loses its marker with its
//! listings.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::{StreamExt, stream};
use parking_lot::Mutex;
use quorate_base::ids::NodeId;
use quorate_data::command::bound::Exchange;
use quorate_data::command::{BoundCommand, Operation, Request};
use quorate_data::keyspace::{Keyspace, Notification, What};
use serde::{Deserialize, Serialize};
use tokio::time::{Instant, sleep};

use super::{DEFERRING, DeferredCounts, MARKERS_KEY, RECALL_QUERY, RECALLED};
use crate::node::calls::queries::Query;
use crate::node::listings::{ROOMS_KEY, access};
use crate::node::{Error, Node};

/// How long owners write every count after the last read. It covers a reader that comes once a
/// minute.
const READER_TTL: Duration = Duration::from_secs(90);
/// How often a recall is repeated, since it can be lost.
const RECALL_INTERVAL: Duration = Duration::from_millis(250);
/// For how long after the first read a local one waits for the owners.
const LOCAL_WAIT: Duration = Duration::from_millis(250);
const RECALLS_AT_ONCE: usize = 256;
/// The pause between two looks at the markers begins with this, and doubles.
const POLL_MIN: Duration = Duration::from_millis(1);
const POLL_MAX: Duration = Duration::from_millis(32);

/// A replica's record of recent reads of counts.
#[derive(Debug, Default)]
pub(super) struct Readers {
    pub(super) read_at: Mutex<Option<Instant>>,
    /// When the first reader came after a time without any.
    first_read_at: Mutex<Option<Instant>>,
    recalled_at: Mutex<Option<Instant>>,
    /// When a write last waited for the counts. A light node notes this too.
    pub(super) awaited_at: Mutex<Option<Instant>>,
}

/// Waits until the log has every count that was acknowledged before.
#[derive(Serialize, Deserialize)]
pub(in crate::node) struct AwaitCounts;

impl Query for AwaitCounts {
    type Answer = ();

    async fn run(&self, node: &Node, deadline: Instant) -> Result<(), Error> {
        node.quorum().confirm(deadline).await?;
        node.counts().await_counts(deadline).await
    }
}

impl DeferredCounts {
    /// Returns `true` if counts were read here lately, or if somebody may see them without a recall:
    /// a caching client, a follower, or a subscriber of keyspace notifications.
    pub(super) fn has_readers(&self) -> bool {
        let read_at = *self.readers.read_at.lock();
        read_at.is_some_and(|at| at.elapsed() < READER_TTL)
            || self.consensus.trackers().has_clients()
            || self.consensus.is_followed(&(0, ROOMS_KEY.into()))
            || self.notifies_of_counts()
    }

    fn notifies_of_counts(&self) -> bool {
        let change = Notification { database: 0, key: ROOMS_KEY.into(), what: What::SetFields };
        change.is_in(self.notifier.flags())
    }

    /// Returns `true` if a stored script or library names the listings. This searches all their
    /// code, so it is asked before deferring begins and not for each count.
    pub(super) fn has_reading_code(&self) -> bool {
        let Some(_copy) = self.consensus.hold_copy() else { return false };
        self.consensus.with_state(Keyspace::stored_code).iter().any(access::names_rooms)
    }

    /// Recalls the markers if this node sends notifications of hashes. It is called regularly,
    /// because [`Node::set_notify_flags`] may run outside the runtime, where it can send nothing.
    pub(in crate::node) fn request_counts_for_notifications(self: &Arc<Self>) {
        if self.notifies_of_counts()
            && let Some(_copy) = self.consensus.hold_copy()
        {
            self.request_counts();
        }
    }

    /// Returns `true` if `writes` must wait for [`AwaitCounts`], because they read listings or
    /// overwrite one. Call [`Self::record_await`] after that wait.
    ///
    /// An owner's compare-and-swap cannot tell that its listing was overwritten with the same text.
    /// So such a writer counts as a reader. It asks only now and then, since readers are remembered.
    pub(in crate::node) fn must_await(&self, writes: &[Request]) -> bool {
        let awaited_at = &self.readers.awaited_at;
        let is_due = || awaited_at.lock().is_none_or(|at| at.elapsed() >= READER_TTL / 9);
        access::reads_counts(writes) || access::overwrites_listing(writes) && is_due()
    }

    pub(in crate::node) fn record_await(&self) {
        *self.readers.awaited_at.lock() = Some(Instant::now());
    }

    /// Waits briefly for the owners to write their counts, for a read that must work without them.
    pub(in crate::node) async fn await_counts_briefly(self: &Arc<Self>) {
        if self.request_counts() {
            return;
        }
        let first_read_at = *self.readers.first_read_at.lock();
        if let Some(at) = first_read_at {
            let _is_late = self.await_counts(at + LOCAL_WAIT).await.is_err();
        }
    }

    /// Notes a reader, and recalls the markers in this node's copy. Returns `true` if it has none.
    pub(in crate::node) fn request_counts(self: &Arc<Self>) -> bool {
        let readers = &self.readers;
        let earlier = readers.read_at.lock().replace(Instant::now());
        if earlier.is_none_or(|at| at.elapsed() >= READER_TTL) {
            *readers.first_read_at.lock() = Some(Instant::now());
        }
        let owners: Vec<_> = self.markers().into_iter().map(|(owner, _)| owner).collect();
        if owners.is_empty() {
            return true;
        }
        let mut recalled_at = readers.recalled_at.lock();
        if recalled_at.is_none_or(|at| at.elapsed() >= RECALL_INTERVAL) {
            *recalled_at = Some(Instant::now());
            self.tasks.task("recall of counts").spawn(Arc::clone(self).recall(owners));
            self.tasks.task("recall of counts").spawn(Arc::clone(self).recall_through_log());
        }
        false
    }

    /// Waits until this node's copy has no marker. Call this after the read has been confirmed.
    pub(crate) async fn await_counts(self: &Arc<Self>, deadline: Instant) -> Result<(), Error> {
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

    /// Returns the owner and the value of each marker. Other fields of the hash are ignored,
    /// because no recall would remove them.
    fn markers(&self) -> Vec<(NodeId, Bytes)> {
        self.consensus.with_state(|state| {
            let fields = state.owners(0, MARKERS_KEY.as_bytes()).into_iter();
            let marked = fields.filter_map(|(field, owners)| {
                let session = owners.first()?.session;
                let node = state.sessions().get(&session)?.node;
                let field = field.filter(|field| *field == node.to_string())?;
                state.owned_field(session, MARKERS_KEY, field).map(|value| (node, value))
            });
            marked.collect()
        })
    }

    async fn recall(self: Arc<Self>, owners: Vec<NodeId>) {
        let counts = &self;
        let ask = |owner: NodeId| async move {
            if let Err(error) = counts.ask(owner, RECALL_QUERY).await {
                tracing::debug!(%owner, error, "a reader of listings waits for a silent node");
            }
        };
        stream::iter(owners).for_each_concurrent(RECALLS_AT_ONCE, ask).await;
    }

    /// Changes the markers that outlast a recall. An owner that reaches the leader but not this node
    /// keeps its session, so without this the readers here would fail for as long as that lasts.
    async fn recall_through_log(self: Arc<Self>) {
        sleep(RECALL_INTERVAL).await;
        let markers = self.consensus.hold_copy().map(|_copy| self.markers()).unwrap_or_default();
        let mut fields = Vec::new();
        for (owner, held) in markers {
            if held == DEFERRING {
                let field = owner.to_string().into();
                fields.push(Exchange { field, held, value: Some(RECALLED.into()) });
            }
        }
        if fields.is_empty() {
            return;
        }
        let command = BoundCommand::Exchange { key: MARKERS_KEY.into(), fields };
        let request = Request::One(Operation::new(0, command.into()));
        if let Err(error) = self.consensus.submit(vec![request]).await {
            tracing::debug!(%error, "a recall of counts was lost, and is repeated while readers wait");
        }
    }
}
