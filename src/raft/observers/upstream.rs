//! Tracks which node relays the log to this observer (its *source*), and which others could.
//!
//! Includes the lag behind the current source. Invariant: this state is bounded, whatever a source
//! sends.

use std::time::Duration;

use parking_lot::Mutex;
use quorate_base::ids::{FormationId, NodeId, Placement};
use quorate_base::ordered::OrdMap;
use quorate_base::time::Timestamp;
use tokio::time::Instant;

use super::lag::{Lag, LagTracker};
use crate::replica::raft::Vote;
use crate::replica::wire::SourceStatus;

/// Maximum number of possible sources remembered in addition to the voters.
const KNOWN_MAX: usize = 1024;
/// How long to remember a source after its last report. Dead ones slow down the search.
const KNOWN_TTL: Duration = Duration::from_secs(30);
const SWITCH_PAUSE_MIN: Duration = Duration::from_millis(250);

#[derive(Clone, Copy, Debug)]
struct Source {
    node: NodeId,
    since: Instant,
    /// The source's last status, and when it arrived.
    status: Option<(Instant, SourceStatus)>,
}

#[derive(Debug, Default)]
struct Inner {
    source: Option<Source>,
    lag: LagTracker,
    /// When this node last left a far source early, and the pause before it may again.
    last_early_switch: Option<(Instant, Duration)>,
    /// Total number of snapshot chunks received.
    chunks: u64,
    /// The size of the state in the last whole snapshot, and how long that took to arrive.
    last_transfer: Option<(u64, Duration)>,
    /// The highest commit index that any source has reported, and its formation.
    max_commit: (FormationId, u64),
    /// Nodes of this formation reported by gossip or a source, with the time of the report.
    known: OrdMap<NodeId, (Placement, Instant)>,
}

#[derive(Debug, Default)]
pub struct Upstream(Mutex<Inner>);

impl Upstream {
    pub(crate) fn set_source(&self, source: NodeId) {
        self.0.lock().source = Some(Source { node: source, since: Instant::now(), status: None });
    }

    /// Records the source's status. `clock` and `applied` are this node's.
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

    pub(crate) fn announce(&self, index: u64, at: Option<Timestamp>) {
        self.0.lock().lag.announce(Instant::now(), index, at);
    }

    pub(crate) fn set_applied(&self, clock: Timestamp, applied: u64) {
        self.0.lock().lag.set_applied(clock, applied);
    }

    /// Returns how long this node has followed its source, and the source's last status.
    pub(crate) fn source_status(&self) -> Option<(Duration, Option<SourceStatus>)> {
        let upstream = self.0.lock().source?;
        Some((upstream.since.elapsed(), upstream.status.map(|(_, alive)| alive)))
    }

    /// Records an early switch to a nearer source, or returns `false` if the last one is too
    /// recent. The pause between repeated switches doubles up to `pause_max`.
    pub(crate) fn try_early_switch(&self, pause_max: Duration) -> bool {
        let mut inner = self.0.lock();
        let pause = match inner.last_early_switch {
            Some((at, pause)) if at.elapsed() < pause => return false,
            Some((at, pause)) if at.elapsed() < pause_max * 2 => pause_max.min(pause * 2),
            Some(_) | None => SWITCH_PAUSE_MIN,
        };
        inner.last_early_switch = Some((Instant::now(), pause));
        true
    }

    pub fn known_nodes(&self) -> Vec<NodeId> {
        self.0.lock().known.keys().copied().collect()
    }

    pub(crate) fn placement(&self, node: NodeId) -> Option<Placement> {
        self.0.lock().known.get(&node).map(|(placement, _)| placement.clone())
    }

    /// Adds possible sources of this formation. Returns `true` if any is new.
    pub fn add_known(&self, nodes: impl IntoIterator<Item = (NodeId, Placement)>) -> bool {
        let mut inner = self.0.lock();
        let now = Instant::now();
        inner.known.retain(|_, (_, at)| now.duration_since(*at) < KNOWN_TTL);
        let before = inner.known.len();
        for (node, placement) in nodes {
            if inner.known.len() < KNOWN_MAX || inner.known.contains_key(&node) {
                inner.known.insert(node, (placement, now));
            }
        }
        debug_assert!(inner.known.len() <= KNOWN_MAX, "the list of sources must stay bounded");
        inner.known.len() > before
    }

    pub fn forget_known(&self) {
        self.0.lock().known.clear();
    }

    /// Returns the highest commit index that a source has reported in `formation`.
    pub fn max_commit(&self, formation: FormationId) -> u64 {
        let (reported_in, index) = self.0.lock().max_commit;
        if reported_in == formation { index } else { 0 }
    }

    /// Returns the current source, once it has accepted this node.
    pub fn node(&self) -> Option<NodeId> {
        self.0.lock().source.filter(|up| up.status.is_some()).map(|up| up.node)
    }

    pub(crate) fn count_chunk(&self) {
        let mut inner = self.0.lock();
        inner.chunks = inner.chunks.saturating_add(1);
    }

    pub fn chunks(&self) -> u64 {
        self.0.lock().chunks
    }

    pub(crate) fn record_transfer(&self, bytes: u64, time: Duration) {
        self.0.lock().last_transfer = Some((bytes, time));
    }

    pub fn last_transfer(&self) -> Option<(u64, Duration)> {
        self.0.lock().last_transfer
    }

    pub fn lag(&self, applied: u64) -> Lag {
        self.0.lock().lag.lag(Instant::now(), applied)
    }

    pub fn clear_source(&self) -> Option<(Instant, SourceStatus)> {
        let mut inner = self.0.lock();
        inner.lag.clear_pending();
        inner.source.take()?.status
    }

    /// Returns the age of the relay chain's last leader contact, and the chain's length.
    pub(crate) fn chain_freshness(&self) -> Option<(Duration, u8)> {
        let (at, alive) = self.0.lock().source?.status?;
        let age = Duration::from_millis(alive.age_ms).saturating_add(at.elapsed());
        Some((age, alive.depth.saturating_add(1)))
    }

    /// The newest vote that the source knows of.
    pub fn vote(&self) -> Option<Vote> {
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
