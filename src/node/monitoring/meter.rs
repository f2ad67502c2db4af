//! A histogram of the requests that this node has answered, by duration.
//!
//! Reads no clock. Invariant: the buckets add up to all requests.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use crate::node::status::RequestsStatus;

/// Inclusive upper bounds of the buckets, in microseconds. One more bucket holds slower requests.
pub const CLASSES: [u64; 14] = [
    100, 250, 500, 1_000, 2_500, 5_000, 10_000, 25_000, 50_000, 100_000, 250_000, 500_000,
    1_000_000, 2_500_000,
];

/// Request counters since the node started.
#[derive(Debug, Default)]
pub(in crate::node) struct LatencyHistogram {
    failed: AtomicU64,
    micros: AtomicU64,
    buckets: [AtomicU64; CLASSES.len() + 1],
}

impl LatencyHistogram {
    /// Records a batch of requests, attributing the batch's duration to each.
    pub(in crate::node) fn record(&self, requests: usize, failed: usize, elapsed: Duration) {
        let requests = requests as u64;
        let micros = u64::try_from(elapsed.as_micros()).unwrap_or(u64::MAX);
        let bucket = CLASSES.partition_point(|bound| *bound < micros);
        if let Some(bucket) = self.buckets.get(bucket) {
            bucket.fetch_add(requests, Ordering::Relaxed);
        }
        self.micros.fetch_add(micros.saturating_mul(requests), Ordering::Relaxed);
        if failed > 0 {
            self.failed.fetch_add(failed as u64, Ordering::Relaxed);
        }
    }

    pub(in crate::node) fn read(&self) -> RequestsStatus {
        let classes: Vec<u64> = self.buckets.iter().map(|c| c.load(Ordering::Relaxed)).collect();
        RequestsStatus {
            count: classes.iter().sum(),
            failed: self.failed.load(Ordering::Relaxed),
            micros: self.micros.load(Ordering::Relaxed),
            classes,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn requests_are_bucketed_by_duration() {
        let histogram = LatencyHistogram::default();
        histogram.record(3, 0, Duration::from_micros(100));
        histogram.record(1, 1, Duration::from_micros(101));
        histogram.record(2, 0, Duration::from_secs(9));
        let status = histogram.read();
        assert_eq!((status.count, status.failed, status.micros), (6, 1, 300 + 101 + 18_000_000));
        assert_eq!((status.classes[0], status.classes[1], status.classes[14]), (3, 1, 2));
    }
}
