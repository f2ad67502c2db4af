//! One witness per simulated process, all appending to a shared queue.
//!
//! All machines run in one thread, so the queue has the true order of events. Overflow is counted.

use std::sync::{Arc, Mutex, PoisonError};

use quorate_cluster::test_hook::{Look, Seen, TestHook};

/// Far more events than one step can produce.
const PENDING_MAX: usize = 1 << 20;
/// The state is hashed after each entry whose index is a multiple of this.
const HASH_INTERVAL: u64 = 64;
/// The state is round-tripped through a snapshot at multiples of this index.
const RESTORE_INTERVAL: u64 = 512;

/// An event, and the process in which it happened.
#[derive(Clone, Debug)]
pub(super) struct Observation {
    /// The number of the host.
    pub host: usize,
    /// Which of the host's processes, counting from 1.
    pub starts: u64,
    /// The event that the witness reported.
    pub event: Seen,
}

#[derive(Debug, Default)]
struct EventQueue {
    pending: Vec<Observation>,
    lost: u64,
}

/// Creates witnesses and collects their events. Cheap to clone.
#[derive(Clone, Debug, Default)]
pub struct Witnesses(Arc<Mutex<EventQueue>>);

#[derive(Debug)]
struct ProcessWitness {
    host: usize,
    starts: u64,
    shared: Witnesses,
}

impl Witnesses {
    /// Creates the witness for a process that is about to start.
    #[must_use]
    pub fn open(&self, host: usize, starts: u64) -> Arc<dyn TestHook> {
        Arc::new(ProcessWitness { host, starts, shared: self.clone() })
    }

    /// Drains the pending events, and returns them with the number dropped on overflow.
    pub(super) fn take(&self) -> (Vec<Observation>, u64) {
        let mut queue = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        (std::mem::take(&mut queue.pending), std::mem::take(&mut queue.lost))
    }
}

impl TestHook for ProcessWitness {
    fn see(&self, event: Seen) {
        let mut queue = self.shared.0.lock().unwrap_or_else(PoisonError::into_inner);
        if queue.pending.len() < PENDING_MAX {
            queue.pending.push(Observation { host: self.host, starts: self.starts, event });
        } else {
            queue.lost += 1;
        }
    }

    fn look(&self, index: u64) -> Look {
        if index.is_multiple_of(RESTORE_INTERVAL) {
            Look::Closely
        } else if index.is_multiple_of(HASH_INTERVAL) {
            Look::Hash
        } else {
            Look::Away
        }
    }
}
