//! What was done to the processes of a group, as it was done, and which of them run.
//!
//! Owns: the notes that the test has not taken yet, the process ids. Does not own: who does what.
//! Invariant: a note is taken once.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, PoisonError};

use tokio::time::Instant;

use crate::check::history::ProcessEvent;

type TimedEvent = (Instant, usize, ProcessEvent);

/// The notes. A clone holds the same ones.
#[derive(Debug, Clone, Default)]
pub struct ProcessLog(Arc<Mutex<Inner>>);

#[derive(Debug, Default)]
struct Inner {
    events: Vec<TimedEvent>,
    pids: BTreeMap<usize, u32>,
}

impl ProcessLog {
    /// Notes that something happens now to the node in `slot`.
    pub(super) fn record(&self, slot: usize, event: ProcessEvent) {
        let mut inner = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        inner.events.push((Instant::now(), slot, event));
    }

    /// Notes the process that the node in `slot` is from now on.
    pub(super) fn set_pid(&self, slot: usize, pid: u32) {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).pids.insert(slot, pid);
    }

    /// Takes the notes so far.
    #[must_use]
    pub fn take(&self) -> Vec<(Instant, usize, ProcessEvent)> {
        std::mem::take(&mut self.0.lock().unwrap_or_else(PoisonError::into_inner).events)
    }

    /// Returns the process of each node that was started; it may have ended since.
    #[must_use]
    pub fn pids(&self) -> BTreeMap<usize, u32> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).pids.clone()
    }
}
