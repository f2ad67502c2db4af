//! The long entry that is being applied, such as one that adds a million members to a set.
//!
//! It is applied to a fork of the state, while reads use the state before it. `requests/reveal.rs`
//! decides when it becomes visible. Invariant: a long entry is visible only after that permission.

use std::collections::BTreeMap;
use std::io;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use tokio::runtime::{Handle, RuntimeFlavor};
use tokio::sync::watch;

use super::raft::LogId;
use crate::ids::NodeId;

/// From how many elements on an entry takes long: some milliseconds.
pub(crate) const LONG_EFFORT: usize = 8192;

/// An entry whose work is done and that no client has seen yet.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ReadyEntry {
    pub(crate) id: LogId,
    /// How long the work took.
    pub(crate) took: Duration,
}

/// The entry of this node that takes long, if there is one.
#[derive(Debug, Default)]
pub(crate) struct LongEntry {
    /// The entry that is worked on, until it is seen.
    pub(crate) hidden: watch::Sender<Option<LogId>>,
    pub(crate) ready: watch::Sender<Option<ReadyEntry>>,
    /// The last entry that may be seen.
    pub(crate) allowed: watch::Sender<Option<LogId>>,
    /// Up to which entry other voters are ready.
    pub(crate) ready_voters: watch::Sender<BTreeMap<NodeId, u64>>,
    /// Whether there is a task that asks the leader.
    pub(crate) has_task: AtomicBool,
    /// The last entry that was shown without asking. Reads wait until the leader has shown it too.
    replayed: AtomicU64,
}

impl LongEntry {
    /// Tells whether an entry of so many elements is to be worked on beside the state.
    pub(super) fn needs_fork(&self, id: LogId, effort: usize) -> bool {
        if effort < LONG_EFFORT {
            return false;
        }
        let has_task = self.has_task.load(Ordering::SeqCst);
        if !has_task {
            // The engine applies the log again before the node has begun.
            self.replayed.store(id.index(), Ordering::SeqCst);
        }
        has_task
    }

    /// Up to which entry the leader must have come for a read here.
    pub(crate) fn replayed(&self) -> u64 {
        self.replayed.load(Ordering::SeqCst)
    }

    /// Forgets what belongs to a log that is gone.
    pub(super) fn reset(&self) {
        self.replayed.store(0, Ordering::SeqCst);
        self.ready_voters.send_replace(BTreeMap::new());
    }

    /// Notes that an entry is worked on.
    pub(crate) fn hide(&self, id: LogId) {
        self.hidden.send_replace(Some(id));
    }

    /// Notes that the work on an entry is done.
    pub(super) fn mark_ready(&self, id: LogId, took: Duration) {
        self.ready.send_replace(Some(ReadyEntry { id, took }));
    }

    /// Forgets the entry of an engine that has stopped.
    pub(crate) fn abandon(&self) {
        self.ready.send_if_modified(|ready| ready.take().is_some());
        self.hidden.send_if_modified(|hidden| hidden.take().is_some());
    }

    /// Waits until an entry may be seen.
    pub(super) async fn wait(&self, id: LogId) {
        let mut allowed = self.allowed.subscribe();
        // The sender lives as long as this.
        let _allowed = allowed.wait_for(|allowed| *allowed == Some(id)).await.is_ok();
    }

    /// Notes that an entry is hidden no more. Comes before any client sees it: a read index is then
    /// given only behind it.
    pub(crate) fn reveal(&self, id: LogId) {
        self.ready.send_if_modified(|ready| ready.take_if(|ready| ready.id == id).is_some());
        self.hidden.send_if_modified(|hidden| hidden.take_if(|hidden| *hidden == id).is_some());
    }
}

/// Does work that takes long on a thread of its own, if there are several.
pub(crate) async fn run_blocking<T: Send + 'static>(
    work: impl FnOnce() -> T + Send + 'static,
) -> io::Result<T> {
    if Handle::current().runtime_flavor() == RuntimeFlavor::CurrentThread {
        return Ok(work());
    }
    tokio::task::spawn_blocking(work).await.map_err(io::Error::other)
}

#[cfg(test)]
mod tests {
    use super::super::raft::Vote;
    use super::*;

    #[test]
    fn reads_after_a_replayed_long_entry_wait_for_the_leader() {
        let leader = Vote::new(1, NodeId::from_random(1)).leader_id;
        let id = |index| LogId::new(leader, index);
        let long = LongEntry::default();
        assert!(!long.needs_fork(id(7), LONG_EFFORT - 1));
        assert_eq!(long.replayed(), 0);
        assert!(!long.needs_fork(id(8), LONG_EFFORT));
        assert_eq!(long.replayed(), 8);
        long.has_task.store(true, Ordering::SeqCst);
        assert!(long.needs_fork(id(9), LONG_EFFORT));
        assert_eq!(long.replayed(), 8);
    }
}
