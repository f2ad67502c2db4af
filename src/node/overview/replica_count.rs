//! Implements Redis' `WAIT`: counts the other replicas that have applied this node's writes.
//!
//! It polls the nodes' applied indexes. Invariant: a node counts only by its own reply, in the same
//! formation (unbroken Raft history), and while it is not known to be gone.

use std::pin::pin;
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use quorate_base::ids::{FormationId, NodeId};
use quorate_base::ordered::OrdSet;
use quorate_cluster::Consensus;
use quorate_net::pubsub::PubSub;
use tokio::time::{Instant, sleep};

use super::{POSITION_QUERY, ask_peer};
use crate::node::handles::Handles;
use crate::node::peers::members::Members;

/// Backoff between polls of a node. The member list is also rechecked every [`BACKOFF_MAX`].
const BACKOFF_MIN: Duration = Duration::from_millis(1);
const BACKOFF_MAX: Duration = Duration::from_millis(100);

/// A formation id and a log index.
pub(super) type Position = (String, u64);

/// Returns this node's applied position, or `None` between formations or without a copy.
pub(super) fn position(consensus: &Consensus) -> Option<Position> {
    let _copy = consensus.hold_copy()?;
    let formation = consensus.formation().filter(|_| !consensus.is_between_clusters())?;
    consensus.note_interest();
    let applied = consensus.applied_index();
    // Check again, in case the formation changed while the index was read.
    (consensus.formation() == Some(formation)).then(|| (formation.to_string(), applied))
}

/// Asks the other replicas how far they have applied the log.
pub(crate) struct ReplicaCounter {
    consensus: Consensus,
    pubsub: PubSub,
    members: Members,
}

impl ReplicaCounter {
    pub(in crate::node) fn new(handles: &Handles) -> Self {
        Self {
            consensus: handles.consensus.clone(),
            pubsub: handles.pubsub.clone(),
            members: handles.members.clone(),
        }
    }

    /// Waits until `wanted` other replicas have applied all writes acknowledged here, or `stop`
    /// resolves, and returns their number. If `wanted` is 0, counts for at most 100 ms.
    ///
    /// # Cancel safety
    /// This method is cancel safe.
    pub(crate) async fn wait_for_replicas(
        &self,
        wanted: usize,
        stop: impl Future<Output = ()>,
    ) -> usize {
        let Some(formation) = self.consensus.formation() else { return 0 };
        let index = self.consensus.progress().written();
        let started = Instant::now();
        let voters = self.consensus.brief_status().voters;
        let mut polled = OrdSet::new();
        let mut confirmed = OrdSet::new();
        let mut polls = FuturesUnordered::new();
        let mut stop = pin!(stop);
        let mut is_stopped = false;
        loop {
            // The writes may not have survived a change of formation.
            if self.consensus.formation() != Some(formation) {
                return 0;
            }
            let mut others = self.members.live_replicas();
            polled.retain(|node| others.contains(node));
            confirmed.retain(|node| polled.contains(node));
            let is_late = started.elapsed() >= BACKOFF_MAX;
            let required = if wanted == 0 { others.len() } else { wanted };
            if is_stopped || confirmed.len() >= required || (wanted == 0 && is_late) {
                return confirmed.len();
            }
            // If the voters suffice, poll only them at first to spare a large fleet.
            if !is_late && required < voters.len() {
                others.retain(|node| voters.contains(node));
            }
            others.retain(|node| polled.insert(*node));
            polls.extend(others.into_iter().map(|node| self.poll_replica(node, formation, index)));
            tokio::select! {
                biased;
                Some(replica) = polls.next() => confirmed.extend(replica),
                () = &mut stop => is_stopped = true,
                () = sleep(BACKOFF_MAX) => {}
            }
        }
    }

    /// Returns `node` once it has applied `index`, or `None` once it is gone.
    async fn poll_replica(
        &self,
        node: NodeId,
        formation: FormationId,
        index: u64,
    ) -> Option<NodeId> {
        let formation = formation.to_string();
        let mut backoff = BACKOFF_MIN;
        loop {
            let position = self.position_of(node).await;
            if position.is_some_and(|(reported, applied)| reported == formation && applied >= index)
            {
                return Some(node);
            }
            sleep(backoff).await;
            backoff = BACKOFF_MAX.min(backoff * 2);
            if !self.members.live_replicas().contains(&node) {
                return None;
            }
        }
    }

    async fn position_of(&self, node: NodeId) -> Option<Position> {
        let answer = ask_peer(&self.pubsub, node, POSITION_QUERY).await.ok()?;
        serde_json::from_str(answer.get()).ok()?
    }
}
