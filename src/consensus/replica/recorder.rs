//! The trait through which a node writes its journal and reads the journals of other nodes.
//!
//! `rendezvous` implements it. Invariant: an entry is recorded before a caller hears of its effect.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;

use futures_util::future::BoxFuture;

use crate::command::Entry;
use crate::keyspace::{Keyspace, Limits};

/// How far the state and the log of a node reach.
#[derive(Debug)]
pub(crate) struct Reach {
    pub(crate) epoch: u64,
    pub(crate) applied: u64,
    /// Those of its cluster, for a journal whose state has no settings yet.
    pub(crate) limits: Limits,
    /// The rest of its log, which may not be committed. None for an entry that is not for the state.
    pub(crate) unapplied: BTreeMap<u64, Option<Arc<Entry>>>,
}

impl Reach {
    /// Tells whether the node has the committed entry at `index` of its epoch, which is `entry` if that is known.
    pub(crate) fn has(&self, index: u64, entry: Option<&Entry>) -> bool {
        let is_same = |own: &Option<Arc<Entry>>| entry.is_none() || own.as_deref() == entry;
        index <= self.applied || self.unapplied.get(&index).is_some_and(is_same)
    }
}

/// The state in the journal of a dead process.
#[derive(Debug)]
pub(crate) struct Inherited {
    pub(crate) epoch: u64,
    pub(crate) index: u64,
    pub(crate) keyspace: Keyspace,
}

/// Hears how the state changes. The task that applies entries calls it, so it must be quick.
pub(crate) trait Recorder: fmt::Debug + Send + Sync {
    /// The entry at `index` was applied. The state is locked meanwhile.
    fn applied(&self, index: u64, entry: &Entry);

    /// A snapshot has replaced the state: later entries do not continue the earlier ones. The state is locked meanwhile.
    fn replaced(&self, index: u64);

    /// Other nodes vote than before.
    fn voters_changed(&self);

    /// Gives the epoch and the index at which the newest journal of a dead process ends.
    fn left_behind(&self) -> BoxFuture<'_, Option<(u64, u64)>>;

    /// Gives the newest state that a dead process has left in a journal, if it goes beyond `own`. The caller must then install it.
    /// An error says which file cannot be read, and what to do.
    fn inherit(&self, own: Reach) -> BoxFuture<'_, Result<Option<Inherited>, String>>;
}
