//! Records the process events and PIDs of a cluster's nodes.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, PoisonError};

use tokio::time::Instant;

use crate::check::history::ProcessEvent;

type TimedEvent = (Instant, usize, ProcessEvent);

/// A log of process events, shared between clones.
#[derive(Debug, Clone, Default)]
pub struct ProcessLog(Arc<Mutex<Inner>>);

#[derive(Debug, Default)]
struct Inner {
    events: Vec<TimedEvent>,
    pids: BTreeMap<usize, u32>,
}

impl ProcessLog {
    /// Records an event of the node in `slot` at the current time.
    pub(super) fn record(&self, slot: usize, event: ProcessEvent) {
        let mut inner = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        inner.events.push((Instant::now(), slot, event));
    }

    pub(super) fn set_pid(&self, slot: usize, pid: u32) {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).pids.insert(slot, pid);
    }

    /// Removes and returns the recorded events.
    #[must_use]
    pub fn take(&self) -> Vec<(Instant, usize, ProcessEvent)> {
        std::mem::take(&mut self.0.lock().unwrap_or_else(PoisonError::into_inner).events)
    }

    /// Returns the latest PID of each slot. The process may have exited since.
    #[must_use]
    pub fn pids(&self) -> BTreeMap<usize, u32> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).pids.clone()
    }
}
