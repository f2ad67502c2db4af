//! A connection's time slice: how much work it does before it yields to other tasks.
//!
//! Invariant: every loop whose length a client controls counts its work here, so no client delays
//! others, or the node's heartbeats, by more than a few slices.
//!
//! Commands, arguments and bytes all count against the same budget, which lasts a fraction of a
//! millisecond.

/// Work units per slice. One unit is about one small command, so a slice lasts under a millisecond.
const SLICE_UNITS: usize = 256;
const BYTES_PER_UNIT: usize = 256;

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
    /// Charges `work` units, and yields if the slice is used up.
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

    /// Drops `values` incrementally, because each may free memory.
    pub(super) async fn discard<T>(&mut self, mut values: Vec<T>) {
        while values.len() > SLICE_UNITS {
            values.truncate(values.len().saturating_sub(SLICE_UNITS));
            self.spend(SLICE_UNITS / 4).await;
        }
    }
}
