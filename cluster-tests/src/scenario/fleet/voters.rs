//! Measures how long a cluster of three or more nodes lacks exactly three live voters.
//!
//! Time without a leader that reports the voters counts as a shortage.

use std::time::Duration;

use tokio::sync::watch;
use tokio::time::{Instant, sleep};

use crate::harness::endpoint::Endpoint;
use crate::harness::process::fetch_view;

/// Tracks the longest period without three live voters.
#[derive(Debug, Default)]
pub(super) struct VoterShortage {
    pub(super) longest: Duration,
    since: Option<Instant>,
}

impl VoterShortage {
    /// Polls the nodes five times per second, forever.
    pub(super) async fn watch(&mut self, endpoints: &watch::Receiver<Vec<Endpoint>>) -> ! {
        loop {
            let live = endpoints.borrow().clone();
            let voters = fetch_view(&live).await.voters(&live);
            self.record(Instant::now(), live.len(), voters);
            sleep(Duration::from_millis(200)).await;
        }
    }

    /// Records a sample. `voters` holds the total and the live number of voters.
    fn record(&mut self, now: Instant, live: usize, voters: Option<(usize, usize)>) {
        if live < 3 || voters == Some((3, 3)) {
            self.since = None;
        } else {
            self.longest = self.longest.max(now - *self.since.get_or_insert(now));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn shortage_counts_only_with_three_or_more_live_nodes() {
        let (mut shortage, start) = (VoterShortage::default(), Instant::now());
        for (second, live, voters) in [
            (0, 1, Some((1, 1))),
            (1, 3, Some((1, 1))),
            (2, 3, Some((3, 3))),
            (10, 5, Some((3, 2))),
            (14, 5, None),
            (18, 5, Some((3, 3))),
            (30, 2, Some((3, 2))),
            (90, 2, Some((2, 2))),
        ] {
            shortage.record(start + Duration::from_secs(second), live, voters);
        }
        assert_eq!(shortage.longest, Duration::from_secs(4));
    }
}
