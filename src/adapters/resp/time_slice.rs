//! A connection's time slice: how much work it does before it yields to other tasks.
//!
//! Invariant: every loop whose length a client controls counts its work here, so no client delays
//! others, or the node's heartbeats, by more than a few slices.

/// How much work a turn has. A unit is about what a small command costs, so that a turn takes a fraction of a millisecond.
const SLICE_UNITS: usize = 256;
/// How many bytes that are read or written count as a unit.
const BYTES_PER_UNIT: usize = 256;

/// What is left of a connection's turn.
#[derive(Debug)]
pub(super) struct TimeSlice {
    remaining: usize,
}

impl Default for TimeSlice {
    fn default() -> Self {
        Self { remaining: SLICE_UNITS }
    }
}

impl TimeSlice {
    /// Counts work that was done; lets others run when the turn is over.
    ///
    /// Cancel safety: safe.
    pub(super) async fn spend(&mut self, work: usize) {
        self.remaining = self.remaining.saturating_sub(work);
        if self.remaining == 0 {
            self.remaining = SLICE_UNITS;
            tokio::task::yield_now().await;
        }
    }

    /// Counts bytes that were read or written.
    ///
    /// Cancel safety: safe.
    pub(super) async fn spend_bytes(&mut self, bytes: usize) {
        self.spend(bytes / BYTES_PER_UNIT).await;
    }

    /// Drops many values step by step: each may free memory.
    pub(super) async fn discard<T>(&mut self, mut values: Vec<T>) {
        while values.len() > SLICE_UNITS {
            values.truncate(values.len().saturating_sub(SLICE_UNITS));
            self.spend(SLICE_UNITS / 4).await;
        }
    }
}
