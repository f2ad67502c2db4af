//! A histogram of the requests that this node has answered, by duration.
//!
//! Reads no clock. Invariant: the buckets add up to all requests.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use super::status::RequestsStatus;

/// Up to how many microseconds each class goes; the last class has what took longer.
pub const CLASSES: [u64; 14] = [
    100, 250, 500, 1_000, 2_500, 5_000, 10_000, 25_000, 50_000, 100_000, 250_000, 500_000,
    1_000_000, 2_500_000,
];

/// The counts since the start of the node.
#[derive(Debug, Default)]
pub(super) struct Meter {
    failed: AtomicU64,
    micros: AtomicU64,
    classes: [AtomicU64; CLASSES.len() + 1],
}

impl Meter {
    /// Notes requests that were answered together, each with the time of all.
    pub(super) fn note(&self, requests: usize, failed: usize, took: Duration) {
        let requests = requests as u64;
        let micros = u64::try_from(took.as_micros()).unwrap_or(u64::MAX);
        let class = CLASSES.partition_point(|most| *most < micros);
        if let Some(class) = self.classes.get(class) {
            class.fetch_add(requests, Ordering::Relaxed);
        }
        self.micros.fetch_add(micros.saturating_mul(requests), Ordering::Relaxed);
        if failed > 0 {
            self.failed.fetch_add(failed as u64, Ordering::Relaxed);
        }
    }

    pub(super) fn read(&self) -> RequestsStatus {
        let classes: Vec<u64> = self.classes.iter().map(|c| c.load(Ordering::Relaxed)).collect();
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
    fn each_request_is_in_the_class_of_its_time() {
        let meter = Meter::default();
        meter.note(3, 0, Duration::from_micros(100));
        meter.note(1, 1, Duration::from_micros(101));
        meter.note(2, 0, Duration::from_secs(9));
        let read = meter.read();
        assert_eq!((read.count, read.failed, read.micros), (6, 1, 300 + 101 + 18_000_000));
        assert_eq!((read.classes[0], read.classes[1], read.classes[14]), (3, 1, 2));
    }
}
