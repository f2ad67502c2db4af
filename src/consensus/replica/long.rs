//! The long entry that is being applied, such as one that adds a million members to a set.
//!
//! It is applied to a fork of the state, while reads use the state before it. `requests/showing.rs`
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
pub(crate) const LONG: usize = 8192;

/// An entry whose work is done and that no client has seen yet.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Ready {
    pub(crate) id: LogId,
    /// How long the work took.
    pub(crate) took: Duration,
}

/// The entry of this node that takes long, if there is one.
#[derive(Debug, Default)]
pub(crate) struct Long {
    /// The entry that is worked on, until it is seen.
    pub(crate) hidden: watch::Sender<Option<LogId>>,
    pub(crate) ready: watch::Sender<Option<Ready>>,
    /// The last entry that may be seen.
    pub(crate) allowed: watch::Sender<Option<LogId>>,
    /// Up to which entry other voters are ready.
    pub(crate) others: watch::Sender<BTreeMap<NodeId, u64>>,
    /// Whether there is a task that asks the leader.
    pub(crate) has_asker: AtomicBool,
    /// The last entry that was shown without asking. Reads wait until the leader has shown it too.
    unasked: AtomicU64,
}

impl Long {
    /// Tells whether an entry of so many elements is to be worked on beside the state.
    pub(super) fn is_aside(&self, id: LogId, effort: usize) -> bool {
        if effort < LONG {
            return false;
        }
        let has_asker = self.has_asker.load(Ordering::SeqCst);
        if !has_asker {
            // The engine applies the log again before the node has begun.
            self.unasked.store(id.index(), Ordering::SeqCst);
        }
        has_asker
    }

    /// Up to which entry the leader must have come for a read here.
    pub(crate) fn unasked(&self) -> u64 {
        self.unasked.load(Ordering::SeqCst)
    }

    /// Forgets what belongs to a log that is gone.
    pub(super) fn forget(&self) {
        self.unasked.store(0, Ordering::SeqCst);
        self.others.send_replace(BTreeMap::new());
    }

    /// Notes that an entry is worked on.
    pub(crate) fn hide(&self, id: LogId) {
        self.hidden.send_replace(Some(id));
    }

    /// Notes that the work on an entry is done.
    pub(super) fn offer(&self, id: LogId, took: Duration) {
        self.ready.send_replace(Some(Ready { id, took }));
    }

    /// Forgets the entry of an engine that has stopped.
    pub(crate) fn give_up(&self) {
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
pub(crate) async fn aside<T: Send + 'static>(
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
    fn reads_behind_what_was_applied_before_the_node_began_wait_for_the_leader() {
        let leader = Vote::new(1, NodeId::from_random(1)).leader_id;
        let id = |index| LogId::new(leader, index);
        let long = Long::default();
        assert!(!long.is_aside(id(7), LONG - 1));
        assert_eq!(long.unasked(), 0);
        assert!(!long.is_aside(id(8), LONG));
        assert_eq!(long.unasked(), 8);
        long.has_asker.store(true, Ordering::SeqCst);
        assert!(long.is_aside(id(9), LONG));
        assert_eq!(long.unasked(), 8);
    }
}
