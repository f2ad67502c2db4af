//! The long entry that is being applied, such as one that adds a million members to a set.
//!
//! The entry is applied to a fork while reads use the previous state. It becomes visible only when
//! `requests/reveal.rs` allows it.

use std::collections::BTreeMap;
use std::io;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use tokio::runtime::{Handle, RuntimeFlavor};
use tokio::sync::watch;

use super::raft::LogId;
use crate::ids::NodeId;

/// Number of elements from which an entry counts as long: a few milliseconds of work.
pub(crate) const LONG_EFFORT: usize = 8192;

/// An entry that is applied to the fork but not yet visible.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ReadyEntry {
    pub(crate) id: LogId,
    /// Time spent applying the entry.
    pub(crate) took: Duration,
}

/// The progress of the long entry being applied, if any.
#[derive(Debug, Default)]
pub(crate) struct LongEntry {
    /// The entry being applied, until it becomes visible.
    pub(crate) hidden: watch::Sender<Option<LogId>>,
    pub(crate) ready: watch::Sender<Option<ReadyEntry>>,
    /// The last entry that may become visible.
    pub(crate) allowed: watch::Sender<Option<LogId>>,
    /// The index up to which each other voter is ready.
    pub(crate) ready_voters: watch::Sender<BTreeMap<NodeId, u64>>,
    /// Whether the task that asks the leader for permission has started.
    pub(crate) has_task: AtomicBool,
    /// The last long entry applied without permission. Reads wait until the leader reveals it.
    replayed: AtomicU64,
}

impl LongEntry {
    /// Returns `true` if an entry that touches `effort` elements must be applied to a fork.
    pub(super) fn needs_fork(&self, id: LogId, effort: usize) -> bool {
        if effort < LONG_EFFORT {
            return false;
        }
        let has_task = self.has_task.load(Ordering::SeqCst);
        if !has_task {
            // The engine replays the log before the node's tasks start.
            self.replayed.store(id.index(), Ordering::SeqCst);
        }
        has_task
    }

    /// Returns the index that the leader must have revealed before this node serves reads.
    pub(crate) fn replayed(&self) -> u64 {
        self.replayed.load(Ordering::SeqCst)
    }

    /// Resets the state after the log was discarded.
    pub(super) fn reset(&self) {
        self.replayed.store(0, Ordering::SeqCst);
        self.ready_voters.send_replace(BTreeMap::new());
    }

    pub(crate) fn hide(&self, id: LogId) {
        self.hidden.send_replace(Some(id));
    }

    pub(super) fn mark_ready(&self, id: LogId, took: Duration) {
        self.ready.send_replace(Some(ReadyEntry { id, took }));
    }

    /// Forgets the entry of an engine that has stopped.
    pub(crate) fn abandon(&self) {
        self.ready.send_if_modified(|ready| ready.take().is_some());
        self.hidden.send_if_modified(|hidden| hidden.take().is_some());
    }

    /// Waits for permission to reveal the entry.
    pub(super) async fn wait(&self, id: LogId) {
        let mut allowed = self.allowed.subscribe();
        // Cannot fail: `self` owns the sender.
        let _allowed = allowed.wait_for(|allowed| *allowed == Some(id)).await.is_ok();
    }

    /// Unhides the entry. Call this before a client can see it, so that read indexes include it.
    pub(crate) fn reveal(&self, id: LogId) {
        self.ready.send_if_modified(|ready| ready.take_if(|ready| ready.id == id).is_some());
        self.hidden.send_if_modified(|hidden| hidden.take_if(|hidden| *hidden == id).is_some());
    }
}

/// Runs `work` on a blocking thread, or inline on a single-threaded runtime.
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
