//! Finds out whether the object store works, and how much of the log it has, while the leader runs
//! release 0.7 or earlier.
//!
//! Such a leader reports only an error text, which this file classifies. Invariant: no other code
//! reads the text of a store's failure.

use quorate_disk::object_store::Error;
use quorate_raft::replica::wire::{FailureKind, PermitReply, StoreFailure, StoreState, Stored};

use super::shared::FleetStore;

/// The words by which those releases tell their failures apart, in the order in which they count.
const PHRASES: [(&str, FailureKind); 5] = [
    ("old objects cannot be removed", FailureKind::NotPruned),
    ("its first snapshot is not stored yet", FailureKind::NoSnapshot),
    ("it has later writes than the data folders", FailureKind::NewerCopy),
    // Some stores answer 403 when a quota is used up.
    ("QuotaExceeded)", FailureKind::Unusable),
    ("; it refuses this key", FailureKind::KeyRefused),
];

fn read_failure(text: &str) -> StoreFailure {
    let known = PHRASES.iter().find(|(phrase, _)| text.contains(phrase));
    StoreFailure::new(known.map_or(FailureKind::Unusable, |it| it.1), text)
}

/// Returns the store's state as far as an old leader's reply tells it.
pub(super) fn state_of(reply: &PermitReply) -> StoreState {
    StoreState {
        failure: reply.failure.as_deref().map(read_failure),
        stored: Stored::Untold,
        complete_at: reply.complete_at,
        ignores_refused_key: false,
    }
}

impl FleetStore {
    /// Returns `true` if an old leader or gateway has given `why` for a store that is not just slow.
    pub(crate) fn is_old_failure(&self, why: &str) -> bool {
        self.state().stored == Stored::Untold
            && !why.starts_with("an upload takes more than")
            && !matches!(read_failure(why).kind, FailureKind::NoSnapshot | FailureKind::NotPruned)
    }

    /// Reads from the head how far the store has the log.
    pub(super) async fn read_stored(&self) -> Result<Stored, Error> {
        let unset = || Error::Failed("this node does not have the store's setting".to_owned());
        let remote = self.remote(&self.address().ok_or_else(unset)?)?;
        Ok(remote.read_head().await?.stored())
    }
}

#[cfg(test)]
mod tests {
    use quorate_disk::object_store::Cause;

    use super::super::renewal::NO_SNAPSHOT_YET;
    use super::super::shared::NEWER_CHAIN;
    use super::super::upload::not_pruned;
    use super::*;

    /// Followers of 0.7 read this release's texts in the same way.
    #[test]
    fn each_text_is_read_as_its_kind() {
        let refusal = Error::rejected(Cause::KeyRefused, "403 (AccessDenied)");
        for failure in [
            StoreFailure::from(&refusal),
            StoreFailure::from(&refusal.clone().in_doubt()),
            StoreFailure::from(&Error::rejected(Cause::Busy, 429)),
            StoreFailure::unusable("403 (QuotaExceeded); it refuses this key"),
            StoreFailure::new(FailureKind::NoSnapshot, NO_SNAPSHOT_YET),
            StoreFailure::new(FailureKind::NewerCopy, NEWER_CHAIN),
            not_pruned(&refusal),
        ] {
            assert_eq!(read_failure(&failure.text), failure);
        }
    }
}
