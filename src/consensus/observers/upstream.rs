//! What this node knows about its current source and other possible sources.
//!
//! Includes the lag behind the current source. Invariant: this state is bounded, whatever a source
//! sends.

use std::collections::BTreeMap;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

use super::lag::{Lag, LagTracker};
use crate::consensus::replica::raft::Vote;
use crate::consensus::replica::wire::SourceStatus;
use crate::ids::{FormationId, NodeId, Placement};
use crate::time::Timestamp;

/// How many possible sources are remembered beside the voters.
const KNOWN_MAX: usize = 1024;
/// For how long, unless they are told of again. Each dead one would delay the search for a source.
const KNOWN_TTL: Duration = Duration::from_secs(30);

/// The source of this node.
#[derive(Clone, Copy, Debug)]
struct Source {
    node: NodeId,
    since: Instant,
    /// When and what it last told of itself.
    status: Option<(Instant, SourceStatus)>,
}

#[derive(Debug, Default)]
struct Inner {
    source: Option<Source>,
    lag: LagTracker,
    /// How many chunks of snapshots came since the start.
    chunks: u64,
    /// The last entry that any source told to be committed, and the incarnation that it belongs to.
    max_commit: (FormationId, u64),
    /// Nodes of this incarnation that gossip or a source told of, and when.
    known: BTreeMap<NodeId, (Placement, Instant)>,
}

/// What this node knows of its sources.
#[derive(Debug, Default)]
pub(crate) struct Upstream(Mutex<Inner>);

impl Upstream {
    /// Notes that this node turns to another source.
    pub(crate) fn set_source(&self, source: NodeId) {
        self.0.lock().source = Some(Source { node: source, since: Instant::now(), status: None });
    }

    /// Notes what the source tells of itself in this incarnation; `clock` and `applied` are this
    /// node's.
    pub(crate) fn record_status(
        &self,
        formation: FormationId,
        alive: SourceStatus,
        clock: Timestamp,
        applied: u64,
    ) {
        let mut inner = self.0.lock();
        let known = if inner.max_commit.0 == formation { inner.max_commit.1 } else { 0 };
        inner.max_commit = (formation, known.max(alive.committed));
        if let Some(upstream) = &mut inner.source {
            upstream.status = Some((Instant::now(), alive));
        }
        inner.lag.announce(Instant::now(), alive.committed, None);
        inner.lag.set_applied(clock, applied);
    }

    /// Notes that the source has sent the entry `index`, with the leader's stamp on it.
    pub(crate) fn announce(&self, index: u64, at: Option<Timestamp>) {
        self.0.lock().lag.announce(Instant::now(), index, at);
    }

    /// Notes that all up to `applied` is applied here.
    pub(crate) fn set_applied(&self, clock: Timestamp, applied: u64) {
        self.0.lock().lag.set_applied(clock, applied);
    }

    /// For how long this node has had its source, and what that last told.
    pub(crate) fn source_status(&self) -> Option<(Duration, Option<SourceStatus>)> {
        let upstream = self.0.lock().source?;
        Some((upstream.since.elapsed(), upstream.status.map(|(_, alive)| alive)))
    }

    /// The nodes of this incarnation that gossip or a source told of.
    pub(crate) fn known_nodes(&self) -> Vec<NodeId> {
        self.0.lock().known.keys().copied().collect()
    }

    /// Where a node is reached that gossip or a source told of.
    pub(crate) fn placement(&self, node: NodeId) -> Option<Placement> {
        self.0.lock().known.get(&node).map(|(placement, _)| placement.clone())
    }

    /// Learns of nodes of this incarnation.
    pub(crate) fn add_known(&self, nodes: impl IntoIterator<Item = (NodeId, Placement)>) -> bool {
        let mut inner = self.0.lock();
        let now = Instant::now();
        inner.known.retain(|_, (_, at)| now.duration_since(*at) < KNOWN_TTL);
        let before = inner.known.len();
        for (node, placement) in nodes {
            if inner.known.len() < KNOWN_MAX || inner.known.contains_key(&node) {
                inner.known.insert(node, (placement, now));
            }
        }
        inner.known.len() > before
    }

    /// Forgets the nodes of an incarnation that this node has left.
    pub(crate) fn forget_known(&self) {
        self.0.lock().known.clear();
    }

    /// The last entry of an incarnation that this node has ever been told to be committed.
    pub(crate) fn max_commit(&self, formation: FormationId) -> u64 {
        let (reported_in, index) = self.0.lock().max_commit;
        if reported_in == formation { index } else { 0 }
    }

    /// The source that feeds this node.
    pub(crate) fn node(&self) -> Option<NodeId> {
        self.0.lock().source.filter(|up| up.status.is_some()).map(|up| up.node)
    }

    pub(crate) fn count_chunk(&self) {
        let mut inner = self.0.lock();
        inner.chunks = inner.chunks.saturating_add(1);
    }

    /// How many chunks of snapshots came since the start.
    pub(crate) fn chunks(&self) -> u64 {
        self.0.lock().chunks
    }

    /// How far this node is behind its source.
    pub(crate) fn lag(&self, applied: u64) -> Lag {
        self.0.lock().lag.lag(Instant::now(), applied)
    }

    /// Forgets the source; gives what it last told.
    pub(crate) fn clear_source(&self) -> Option<(Instant, SourceStatus)> {
        let mut inner = self.0.lock();
        inner.lag.clear_pending();
        inner.source.take()?.status
    }

    /// How long ago the voter at the beginning of this node's chain heard of a leader, and how long the chain is.
    pub(crate) fn chain_freshness(&self) -> Option<(Duration, u8)> {
        let (at, alive) = self.0.lock().source?.status?;
        let age = Duration::from_millis(alive.age_ms).saturating_add(at.elapsed());
        Some((age, alive.depth.saturating_add(1)))
    }

    /// The newest vote that the source knows of.
    pub(crate) fn vote(&self) -> Option<Vote> {
        let (_, alive) = self.0.lock().source?.status?;
        Some(alive.vote)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_source_expires_unless_it_is_reported_again() {
        let upstream = Upstream::default();
        let [gone, stays] =
            [1, 2].map(|number| (NodeId::from_random(number), Placement::default()));
        upstream.add_known([gone, stays.clone()]);
        tokio::time::advance(KNOWN_TTL).await;
        upstream.add_known([stays.clone()]);
        assert_eq!(upstream.known_nodes(), [stays.0]);
    }
}
