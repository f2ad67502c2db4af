//! Measures how far an observer, which has no vote, is behind the node that relays the log to it
//! (its *source*).
//!
//! Records each index that the source announces, with its time, until it is applied here. Also
//! keeps the delays of the latest entries. Pure. Invariant: both lists are bounded, whatever the
//! source sends.

use std::collections::VecDeque;
use std::time::Duration;

use quorate_base::ordered::ColdSort;
use quorate_base::time::Timestamp;
use tokio::time::Instant;

/// Maximum number of pending announcements. Further ones are merged into the last.
const MARKS_MAX: usize = 1024;
const DELAYS_MAX: usize = 1024;

/// How far a node is behind.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Lag {
    /// Number of entries that the source reports as committed but the node has not applied.
    pub entries: u64,
    /// Time since the first unapplied entry was announced.
    pub time: Duration,
    /// Median time from the leader stamping an entry to this node applying it, over the last 1024
    /// frames. Depends on the clocks of both machines.
    pub delay_median: Duration,
    /// The 99th percentile of the time from stamping to applying.
    pub delay_p99: Duration,
}

#[derive(Clone, Copy, Debug)]
struct CommitMark {
    index: u64,
    announced_at: Instant,
    /// The entry's timestamp, if the entry itself was received.
    at: Option<Timestamp>,
}

#[derive(Debug, Default)]
pub(crate) struct LagTracker {
    /// Unapplied announcements, in index order.
    pending: VecDeque<CommitMark>,
    delays: VecDeque<Duration>,
}

impl LagTracker {
    /// Records that the source has committed `index`, with that entry's timestamp if known.
    pub(crate) fn announce(&mut self, now: Instant, index: u64, at: Option<Timestamp>) {
        let is_full = self.pending.len() >= MARKS_MAX;
        match self.pending.back_mut() {
            Some(last) if index < last.index => {}
            Some(last) if index == last.index => last.at = last.at.or(at),
            Some(last) if is_full => last.index = index,
            Some(_) | None => self.pending.push_back(CommitMark { index, announced_at: now, at }),
        }
    }

    /// Removes the announcements up to `applied` and samples their delays.
    pub(crate) fn set_applied(&mut self, clock: Timestamp, applied: u64) {
        debug_assert!(
            self.pending.len() <= MARKS_MAX && self.delays.len() <= DELAYS_MAX,
            "a source must not grow the lists beyond their bounds"
        );
        while let Some(mark) = self.pending.pop_front_if(|mark| mark.index <= applied) {
            if let Some(at) = mark.at {
                if self.delays.len() >= DELAYS_MAX {
                    self.delays.pop_front();
                }
                self.delays.push_back(clock.since(at));
            }
        }
    }

    pub(crate) fn clear_pending(&mut self) {
        self.pending.clear();
    }

    pub(crate) fn lag(&self, now: Instant, applied: u64) -> Lag {
        let mut delays: Vec<_> = self.delays.iter().copied().collect();
        delays.cold_sort();
        let percentile = |percent: usize| {
            let rank = delays.len().saturating_mul(percent) / 100;
            delays.get(rank).copied().unwrap_or_default()
        };
        let first = self.pending.iter().find(|mark| mark.index > applied);
        Lag {
            entries: self.pending.back().map_or(0, |mark| mark.index.saturating_sub(applied)),
            time: first.map_or(Duration::ZERO, |mark| now.duration_since(mark.announced_at)),
            delay_median: percentile(50),
            delay_p99: percentile(99),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn lag_counts_entries_and_the_age_of_the_first() {
        let mut tracker = LagTracker::default();
        let start = Instant::now();
        let second = Duration::from_secs(1);
        let stamp = |millis| Some(Timestamp::from_millis(millis));
        tracker.announce(start, 10, stamp(1_000));
        tracker.announce(start + second, 20, stamp(2_000));
        tracker.announce(start + second, 15, None);
        let lag = tracker.lag(start + second * 2, 8);
        assert_eq!((lag.entries, lag.time), (12, second * 2));
        tracker.set_applied(Timestamp::from_millis(1_300), 10);
        let lag = tracker.lag(start + second * 2, 10);
        assert_eq!((lag.entries, lag.time), (10, second));
        assert_eq!(lag.delay_median, Duration::from_millis(300));
        tracker.set_applied(Timestamp::from_millis(2_900), 20);
        let lag = tracker.lag(start + second * 2, 20);
        assert_eq!((lag.entries, lag.time), (0, Duration::ZERO));
        assert_eq!(lag.delay_p99, Duration::from_millis(900));
    }

    #[test]
    fn pending_announcements_are_bounded() {
        let mut tracker = LagTracker::default();
        let now = Instant::now();
        for index in 0..10_000 {
            tracker.announce(now, index, None);
        }
        assert_eq!(tracker.pending.len(), MARKS_MAX);
        assert_eq!(tracker.lag(now, 0).entries, 9_999);
    }
}
