//! The witnesses of a simulated cluster: one for each process, all writing into one list in the order of what happened.
//!
//! Owns the list. Judges nothing. Invariant: since all machines run in one thread, the order of the list is the order in
//! which things happened; what does not fit is counted, not forgotten.

use std::sync::{Arc, Mutex, PoisonError};

use quorate::consensus::witness::{Look, Seen, Witness};

/// The most that waits to be judged; far more than a step can make.
const PENDING_MAX: usize = 1 << 20;
/// The hash of the state is taken behind each entry whose index this divides.
const HASH_INTERVAL: u64 = 64;
/// And the state is compared with what its snapshot gives behind each of these.
const RESTORE_INTERVAL: u64 = 512;

/// What one process was seen to do.
#[derive(Clone, Debug)]
pub(super) struct Observation {
    /// The machine.
    pub host: usize,
    /// Which process of the machine, from 1.
    pub starts: u64,
    /// What it did.
    pub event: Seen,
}

#[derive(Debug, Default)]
struct EventQueue {
    pending: Vec<Observation>,
    lost: u64,
}

/// What all witnesses write into. Cheap to clone.
#[derive(Clone, Debug, Default)]
pub struct Witnesses(Arc<Mutex<EventQueue>>);

#[derive(Debug)]
struct ProcessWitness {
    host: usize,
    starts: u64,
    shared: Witnesses,
}

impl Witnesses {
    /// Gives the witness for a process that is about to start.
    #[must_use]
    pub fn open(&self, host: usize, starts: u64) -> Arc<dyn Witness> {
        Arc::new(ProcessWitness { host, starts, shared: self.clone() })
    }

    /// Takes what was seen since the last time, and how much of it was lost.
    pub(super) fn take(&self) -> (Vec<Observation>, u64) {
        let mut queue = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        (std::mem::take(&mut queue.pending), std::mem::take(&mut queue.lost))
    }
}

impl Witness for ProcessWitness {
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
