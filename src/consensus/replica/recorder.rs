//! What a node tells the keeper of its journal.
//!
//! Owns the trait. Writes nothing; `rendezvous` does. Invariant: an entry is recorded before a caller hears of its effect.

use std::fmt;

use crate::command::Entry;

/// Hears how the state changes. The task that applies entries calls it, so it must be quick.
pub(crate) trait Recorder: fmt::Debug + Send + Sync {
    /// The entry at `index` was applied. The state is locked meanwhile.
    fn applied(&self, index: u64, entry: &Entry);

    /// A snapshot has replaced the state: later entries do not continue the earlier ones. The state is locked meanwhile.
    fn replaced(&self, index: u64);

    /// Other nodes vote than before.
    fn voters_changed(&self);
}
