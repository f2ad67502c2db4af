//! Keeps the changes of a split brain's losing side from being merged twice, although several nodes
//! have a copy of them.
//!
//! A *marker* in the replicated state records how far that side's history (its *branch*) has been
//! merged. The marker is a reserved claim, that is, a named lock with saved data, so only one node
//! merges a branch at a time. Its data is two revisions of the branch, `<merged> <begun>`.
//! Invariant: `begun` rises before a change is applied, and `merged` after the conflicts are saved.

use std::time::Duration;

use quorate_base::ids::FormationId;
use quorate_base::time::timeouts;
use quorate_data::keyspace::Keyspace;
use quorate_data::keyspace::merge::MARKER_PREFIX;
use tokio::time::{Instant, sleep};

use crate::node::{Claim, ClaimError, Node};

/// A marker must outlast every stored copy of its branch.
const RETENTION: Duration = Duration::from_secs(365 * 24 * 60 * 60);
/// An upper bound for the size of a marker in the state.
const SIZE_MAX: u64 = 1024;
/// How long to wait for another node to release the marker before proceeding without it.
const ACQUIRE_TIMEOUT: Duration = timeouts::TRANSFER_TIMEOUT.saturating_mul(2);

/// An exclusive lock on merging a branch, released on drop.
pub(super) struct Marker(Claim);

fn name(formation: FormationId) -> Vec<u8> {
    format!("{MARKER_PREFIX}{}", formation.branch()).into_bytes()
}

fn parse(saved: &[u8]) -> Option<(u64, u64)> {
    let (merged, begun) = str::from_utf8(saved).ok()?.split_once(' ')?;
    Some((merged.parse().ok()?, begun.parse().ok()?))
}

impl Marker {
    /// Acquires the marker. Returns `None` if the state is full or another node holds it too long.
    pub(super) async fn acquire(node: &Node, formation: FormationId) -> Option<Self> {
        let deadline = Instant::now() + ACQUIRE_TIMEOUT;
        let fits = || {
            Self::read(node, formation) != (0, 0)
                || node.consensus().with_state(Keyspace::space_for_merge) >= SIZE_MAX
        };
        while fits() {
            match node.take_claim(&name(formation), RETENTION, true).await {
                Ok(Some(claim)) => return Some(Self(claim)),
                Ok(None) if Instant::now() < deadline => {}
                Err(ClaimError::Unanswered(_)) => {}
                Ok(None) | Err(_) => break,
            }
            sleep(timeouts::RETRY_INTERVAL).await;
        }
        None
    }

    /// Returns `merged` and `begun` from this node's state.
    pub(super) fn read(node: &Node, formation: FormationId) -> (u64, u64) {
        let saved = node.consensus().with_claims(|claims, _| claims.saved(&name(formation)));
        saved.and_then(|saved| parse(&saved)).unwrap_or_default()
    }

    /// Raises the stored revisions to at least `merged` and `begun`. Returns `true` on success.
    pub(super) async fn raise(&self, merged: u64, begun: u64) -> bool {
        let before = self.0.saved().and_then(|saved| parse(saved)).unwrap_or_default();
        // A fixed width, so that only the first save needs space.
        let text = format!("{:020} {:020}", merged.max(before.0), begun.max(before.1));
        loop {
            match self.0.save(text.clone().into()).await {
                Err(ClaimError::Unanswered(_)) => sleep(timeouts::RETRY_INTERVAL).await,
                result => return result.is_ok(),
            }
        }
    }
}
