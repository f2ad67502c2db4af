//! What this node knows about its current source and other possible sources.
//!
//! Includes the lag behind the current source. Invariant: this state is bounded, whatever a source
//! sends.

use std::collections::BTreeMap;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

use super::lag::{Lag, Marks};
use crate::consensus::replica::raft::Vote;
use crate::consensus::replica::wire::Alive;
use crate::ids::{FormationId, NodeId, Placement};
use crate::time::Timestamp;

/// How many possible sources are remembered beside the voters.
const KNOWN_MAX: usize = 1024;
/// For how long, unless they are told of again. Each dead one would delay the search for a source.
const KNOWN_FOR: Duration = Duration::from_secs(30);

/// The source of this node.
#[derive(Clone, Copy, Debug)]
struct Source {
    node: NodeId,
    since: Instant,
    /// When and what it last told of itself.
    told: Option<(Instant, Alive)>,
}

#[derive(Debug, Default)]
struct Inner {
    source: Option<Source>,
    marks: Marks,
    /// How many chunks of snapshots came since the start.
    chunks: u64,
    /// The last entry that any source told to be committed, and the incarnation that it belongs to.
    furthest: (FormationId, u64),
    /// Nodes of this incarnation that gossip or a source told of, and when.
    known: BTreeMap<NodeId, (Placement, Instant)>,
}

/// What this node knows of its sources.
#[derive(Debug, Default)]
pub(crate) struct Upstream(Mutex<Inner>);

impl Upstream {
    /// Notes that this node turns to another source.
    pub(crate) fn begin(&self, source: NodeId) {
        self.0.lock().source = Some(Source { node: source, since: Instant::now(), told: None });
    }

    /// Notes what the source tells of itself in this incarnation; `clock` and `applied` are this
    /// node's.
    pub(crate) fn tell(
        &self,
        formation: FormationId,
        alive: Alive,
        clock: Timestamp,
        applied: u64,
    ) {
        let mut inner = self.0.lock();
        let known = if inner.furthest.0 == formation { inner.furthest.1 } else { 0 };
        inner.furthest = (formation, known.max(alive.committed));
        if let Some(upstream) = &mut inner.source {
            upstream.told = Some((Instant::now(), alive));
        }
        inner.marks.announce(Instant::now(), alive.committed, None);
        inner.marks.reach(clock, applied);
    }

    /// Notes that the source has sent the entry `index`, with the leader's stamp on it.
    pub(crate) fn announce(&self, index: u64, at: Option<Timestamp>) {
        self.0.lock().marks.announce(Instant::now(), index, at);
    }

    /// Notes that all up to `applied` is applied here.
    pub(crate) fn reach(&self, clock: Timestamp, applied: u64) {
        self.0.lock().marks.reach(clock, applied);
    }

    /// For how long this node has had its source, and what that last told.
    pub(crate) fn stands(&self) -> Option<(Duration, Option<Alive>)> {
        let upstream = self.0.lock().source?;
        Some((upstream.since.elapsed(), upstream.told.map(|(_, alive)| alive)))
    }

    /// The nodes of this incarnation that gossip or a source told of.
    pub(crate) fn known(&self) -> Vec<NodeId> {
        self.0.lock().known.keys().copied().collect()
    }

    /// Where a node is reached that gossip or a source told of.
    pub(crate) fn placement(&self, node: NodeId) -> Option<Placement> {
        self.0.lock().known.get(&node).map(|(placement, _)| placement.clone())
    }

    /// Learns of nodes of this incarnation.
    pub(crate) fn meet(&self, nodes: impl IntoIterator<Item = (NodeId, Placement)>) -> bool {
        let mut inner = self.0.lock();
        let now = Instant::now();
        inner.known.retain(|_, (_, at)| now.duration_since(*at) < KNOWN_FOR);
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
    pub(crate) fn furthest(&self, formation: FormationId) -> u64 {
        let (of, index) = self.0.lock().furthest;
        if of == formation { index } else { 0 }
    }

    /// The source that feeds this node.
    pub(crate) fn node(&self) -> Option<NodeId> {
        self.0.lock().source.filter(|up| up.told.is_some()).map(|up| up.node)
    }

    pub(crate) fn note_chunk(&self) {
        let mut inner = self.0.lock();
        inner.chunks = inner.chunks.saturating_add(1);
    }

    /// How many chunks of snapshots came since the start.
    pub(crate) fn chunks(&self) -> u64 {
        self.0.lock().chunks
    }

    /// How far this node is behind its source.
    pub(crate) fn lag(&self, applied: u64) -> Lag {
        self.0.lock().marks.lag(Instant::now(), applied)
    }

    /// Forgets the source; gives what it last told.
    pub(crate) fn end(&self) -> Option<(Instant, Alive)> {
        let mut inner = self.0.lock();
        inner.marks.forget();
        inner.source.take()?.told
    }

    /// How long ago the voter at the beginning of this node's chain heard of a leader, and how long the chain is.
    pub(crate) fn chain(&self) -> Option<(Duration, u8)> {
        let (at, alive) = self.0.lock().source?.told?;
        let age = Duration::from_millis(alive.age_ms).saturating_add(at.elapsed());
        Some((age, alive.depth.saturating_add(1)))
    }

    /// The newest vote that the source knows of.
    pub(crate) fn vote(&self) -> Option<Vote> {
        let (_, alive) = self.0.lock().source?.told?;
        Some(alive.vote)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_node_that_nobody_tells_of_is_forgotten() {
        let upstream = Upstream::default();
        let [gone, stays] =
            [1, 2].map(|number| (NodeId::from_random(number), Placement::default()));
        upstream.meet([gone, stays.clone()]);
        tokio::time::advance(KNOWN_FOR).await;
        upstream.meet([stays.clone()]);
        assert_eq!(upstream.known(), [stays.0]);
    }
}
