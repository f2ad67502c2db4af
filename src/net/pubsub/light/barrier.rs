//! Waits until everything that is under way between this replica and its peers has arrived.
//!
//! This *barrier* sends `Attach` to each peer and waits for its `Attached`. Streams are ordered, so
//! the answer proves that all earlier messages in both directions have arrived. Without it, a
//! change of gateway could lose or reorder messages.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use quorate_base::ids::NodeId;
use tokio::time::{Instant, timeout};

use crate::pubsub::hub::{Hub, State};

pub(super) const BARRIER_TIMEOUT: Duration = Duration::from_secs(2);
/// How long a barrier waits for the last messages of a peer that has left.
const LEAVER_TIMEOUT: Duration = Duration::from_millis(500);

impl Hub {
    /// Returns `true` once all earlier messages to and from each peer have arrived.
    pub(super) async fn barrier(self: &Arc<Self>) -> bool {
        let peers: BTreeSet<NodeId> = {
            let mut state = self.state();
            state.replies.clear();
            state.peer_streams.keys().chain(state.return_paths.keys()).copied().collect()
        };
        !join_all(peers.into_iter().map(|peer| self.barrier_with(peer))).await.contains(&false)
    }

    async fn barrier_with(self: &Arc<Self>, peer: NodeId) -> bool {
        let deadline = Instant::now() + BARRIER_TIMEOUT;
        let mut pending = self.start_attach(peer);
        let working_outbox = |state: &State| {
            let stream = state.peer_streams.get(&peer).filter(|stream| !stream.is_broken())?;
            stream.outbox.is_open().then(|| Arc::clone(&stream.outbox))
        };
        let has_ended = |state: &State| {
            let has_retired = state.fleet.is_light(peer) && !state.peer_streams.contains_key(&peer);
            has_retired || !state.return_paths.contains_key(&peer)
        };
        while Instant::now() < deadline {
            let outbox = working_outbox(&self.state());
            if let Some(outbox) = outbox {
                if pending.try_once(&outbox, deadline).await {
                    return true;
                }
                continue;
            }
            let changed = self.wait_for(|it| has_ended(it) || working_outbox(it).is_some());
            if timeout(LEAVER_TIMEOUT, changed).await.is_err() {
                return false;
            }
            let state = self.state();
            if has_ended(&state) {
                // The losses of an unlinked peer have been reported.
                return !state.peer_streams.contains_key(&peer)
                    || state.arrivals.get(peer).is_some_and(|arrival| arrival.is_clean);
            }
        }
        false
    }

    /// Like [`Hub::barrier`], but also waits for the messages from log entries up to `position`.
    pub(super) async fn drain(self: &Arc<Self>, position: u64) -> bool {
        let log = timeout(BARRIER_TIMEOUT, self.positions.notified(position));
        let (is_complete, log) = tokio::join!(self.barrier(), log);
        is_complete && log == Ok(true)
    }

    /// Returns an upper bound on the log position that this replica has delivered.
    pub(super) fn log_position(&self) -> u64 {
        // A node without a log reports the maximum.
        let applied = Some(self.positions.applied()).filter(|applied| *applied != u64::MAX);
        applied.unwrap_or(0).max(self.state().downlinks.announced_index)
    }
}
