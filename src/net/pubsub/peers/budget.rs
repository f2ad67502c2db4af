//! A memory limit that the outboxes of a gateway share.
//!
//! As the budget fills, the limit of each outbox falls, so the longest queues lose messages first.
//! Invariant: the bytes in use are the sum of all live [`Charge`]s.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

/// Above half of the budget, an outbox takes no more once it holds its limit divided by this.
const PRESSURE_DIVISOR: u64 = 32;
/// Capacity that each outbox keeps when the budget is exhausted.
pub(super) const LIMIT_MIN: u64 = 4 * 1024;

#[derive(Debug)]
pub(crate) struct Budget {
    limit: u64,
    used: AtomicU64,
}

impl Budget {
    pub(crate) fn new(limit: u64) -> Arc<Self> {
        Arc::new(Self { limit, used: AtomicU64::new(0) })
    }

    pub(crate) fn used(&self) -> u64 {
        self.used.load(Ordering::Relaxed)
    }

    pub(super) fn is_exhausted(&self) -> bool {
        self.used() >= self.limit
    }

    /// Returns the current capacity of an outbox that holds `queued` of its `limit` bytes.
    pub(super) fn capacity(&self, limit: u64, queued: u64) -> u64 {
        let share = limit / PRESSURE_DIVISOR;
        if self.is_exhausted() {
            LIMIT_MIN.min(limit)
        } else if self.used() >= self.limit / 2 && queued > share {
            share
        } else {
            // A node that keeps up can still get a large message.
            limit
        }
    }

    pub(crate) fn charge(self: &Arc<Self>, bytes: u64) -> Charge {
        self.used.fetch_add(bytes, Ordering::Relaxed);
        Charge { budget: Arc::clone(self), bytes }
    }
}

/// Bytes that count against a [`Budget`] until this is dropped.
#[derive(Debug)]
pub(crate) struct Charge {
    budget: Arc<Budget>,
    bytes: u64,
}

impl Charge {
    pub(super) fn grow(&mut self, bytes: u64) {
        self.bytes += bytes;
        self.budget.used.fetch_add(bytes, Ordering::Relaxed);
    }

    /// Releases up to `bytes`.
    pub(super) fn shrink(&mut self, bytes: u64) {
        let bytes = bytes.min(self.bytes);
        self.bytes -= bytes;
        self.budget.used.fetch_sub(bytes, Ordering::Relaxed);
    }
}

impl Drop for Charge {
    fn drop(&mut self) {
        self.shrink(self.bytes);
    }
}
