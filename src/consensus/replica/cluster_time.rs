//! The cluster's time, with which every leader stamps entries, and its offset from Unix time.
//!
//! A node estimates it as the stamp of a leader's last entry plus the time since then on the
//! machine's monotonic clock, which counts a suspend. A new leader continues from its estimate, so
//! no wall clock can move a relative deadline. Only after a stop of all nodes does the first leader
//! use its wall clock, to measure the length of the stop.
//!
//! This file also compares the wall clock with the replicated Unix time; `requests/unix_time.rs`
//! acts on a difference.
//!
//! Invariant: unless the node hears of a later time, its estimate follows the monotonic clock,
//! corrected by at most one part in [`SLEW`] of the elapsed time. A delayed entry never moves the
//! estimate back to its stamp.

use std::time::Duration;

use parking_lot::Mutex;

use crate::time::{Clock, DRIFT_TOLERANCE, Reading, Timestamp, UnixOffset};

/// What a leader says may be so far behind this node's reckoning without a correction: it was under way.
const TRANSIT_DELAY_MAX: Duration = Duration::from_secs(1);

/// A thousandth: faster than a processor's crystal is wrong, slow enough that a deadline does not notice.
const SLEW: u32 = 1000;

/// Wall clocks that differ by no more agree: machines that ask time servers do.
pub(crate) const CLOCK_TOLERANCE: Duration = Duration::from_secs(1);

/// One node's reckoning.
#[derive(Debug)]
pub(crate) struct ClusterTime {
    clock: Clock,
    /// Entries up to this index were in the log before this process began: when they were written is long ago.
    live_after: u64,
    inner: Mutex<Inner>,
    /// Whose turn it is to tell the log of Unix time.
    pub(crate) update_lock: tokio::sync::Mutex<()>,
}

#[derive(Debug, Default)]
struct Inner {
    estimate: Option<Estimate>,
    /// How far Unix time is ahead of the cluster's time, as this node's state has it.
    offset: Option<UnixOffset>,
    /// By how many milliseconds this machine's wall clock is ahead of the Unix time that the voters agreed on.
    skew_ms: i64,
}

/// The cluster's time when the steady clock of this machine stood at `when`.
#[derive(Clone, Copy, Debug)]
struct Estimate {
    at: Duration,
    steady_at: Duration,
}

impl Estimate {
    const fn now(&self, steady: Duration) -> Duration {
        self.at.saturating_add(steady.saturating_sub(self.steady_at))
    }
}

/// What a leader's wall clock has to say about the replicated Unix time.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Drift {
    /// Nothing.
    None,
    /// It is a little off: the clock was corrected, or it is another machine's.
    Small(UnixOffset),
    /// It is far off, or not known yet. Others have to be asked.
    Large(UnixOffset),
}

const fn since_epoch(at: Timestamp) -> Duration {
    Duration::from_millis(at.as_millis())
}

fn timestamp(at: Duration) -> Timestamp {
    Timestamp::ZERO.saturating_add(at)
}

impl Inner {
    /// What the wall clock says against the cluster's time; none without a reckoning.
    fn wall_offset(&self, reading: Reading) -> Option<UnixOffset> {
        let steady = timestamp(self.estimate?.now(reading.steady));
        Some(UnixOffset::between(reading.unix, steady))
    }
}

impl ClusterTime {
    /// A reckoning that knows nothing yet.
    pub(crate) fn new(clock: Clock, live_after: u64) -> Self {
        let update_lock = tokio::sync::Mutex::default();
        Self { clock, live_after, inner: Mutex::default(), update_lock }
    }

    /// Takes in the stamp of an entry that was applied.
    pub(crate) fn observe(&self, index: u64, at: Timestamp) {
        if index <= self.live_after {
            return;
        }
        let stamped = since_epoch(at);
        let mut inner = self.inner.lock();
        let steady = self.clock.elapsed();
        let at = inner.estimate.map_or(stamped, |estimate| {
            let now = estimate.now(steady);
            let step = steady.saturating_sub(estimate.steady_at) / SLEW;
            let ahead = now.saturating_sub(stamped.saturating_add(TRANSIT_DELAY_MAX));
            now.saturating_sub(step.min(ahead)).max(stamped)
        });
        inner.estimate = Some(Estimate { at, steady_at: steady });
    }

    /// Forgets the time of a cluster that this node has left.
    pub(crate) fn reset(&self) {
        self.inner.lock().estimate = None;
    }

    /// Takes in how far Unix time is ahead in the state of this node.
    pub(crate) fn set_offset(&self, offset: Option<UnixOffset>) {
        self.inner.lock().offset = offset;
    }

    /// Tells the cluster's time as far as this node knows it; by the wall clock as long as it has heard no leader.
    pub(crate) fn now(&self) -> Timestamp {
        let estimate = self.inner.lock().estimate;
        let now = |estimate: Estimate| timestamp(estimate.now(self.clock.elapsed()));
        estimate.map_or_else(|| self.clock.now(), now)
    }

    /// Tells Unix time: by the wall clock of this machine, unless that is far from what the log says.
    pub(crate) fn unix(&self) -> Timestamp {
        let reading = self.clock.read();
        let inner = self.inner.lock();
        let (Some(measured), Some(offset)) = (inner.wall_offset(reading), inner.offset) else {
            return reading.unix;
        };
        if measured.distance(offset) <= CLOCK_TOLERANCE {
            return reading.unix;
        }
        let now = inner.estimate.map_or(Duration::ZERO, |estimate| estimate.now(reading.steady));
        offset.to_unix(timestamp(now))
    }

    /// Gives the time for an entry of this node, which leads. Who has heard no leader goes on from the replicated clock by the time
    /// that its wall clock says has gone by since.
    pub(crate) fn stamp(&self, replicated: impl FnOnce() -> Timestamp) -> Timestamp {
        let mut inner = self.inner.lock();
        let steady = self.clock.elapsed();
        let at = match &inner.estimate {
            Some(estimate) => estimate.now(steady),
            None => {
                let by_wall = inner.offset.unwrap_or_default().to_steady(self.clock.now());
                since_epoch(by_wall.max(replicated()))
            }
        };
        inner.estimate = Some(Estimate { at, steady_at: steady });
        timestamp(at)
    }

    /// Compares the wall clock with the replicated Unix time. This node leads and has stamped.
    pub(crate) fn drift(&self) -> Drift {
        let reading = self.clock.read();
        let inner = self.inner.lock();
        let Some(measured) = inner.wall_offset(reading) else {
            return Drift::None;
        };
        let corrected = UnixOffset::from_millis(measured.as_millis().saturating_sub(inner.skew_ms));
        match inner.offset.map(|offset| offset.distance(corrected)) {
            Some(distance) if distance <= DRIFT_TOLERANCE => Drift::None,
            Some(distance) if distance <= CLOCK_TOLERANCE => Drift::Small(corrected),
            _ => Drift::Large(measured),
        }
    }

    /// What the wall clock of this machine says against the cluster's time; none as long as no leader was heard of.
    pub(crate) fn wall_offset(&self) -> Option<UnixOffset> {
        let reading = self.clock.read();
        self.inner.lock().wall_offset(reading)
    }

    /// Notes what the voters agreed on when the wall clock of this machine said `measured`. Tells whether it is another distance
    /// from theirs than before.
    pub(crate) fn record_skew(&self, measured: UnixOffset, agreed: UnixOffset) -> bool {
        let skew_ms = measured.as_millis().saturating_sub(agreed.as_millis());
        let before = std::mem::replace(&mut self.inner.lock().skew_ms, skew_ms);
        UnixOffset::from_millis(before).distance(UnixOffset::from_millis(skew_ms)) > CLOCK_TOLERANCE
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;
    use std::sync::atomic::{AtomicU64, Ordering};

    use tokio::time::advance;

    use super::*;

    const HOUR: u64 = 3_600_000;

    /// A wall clock that stands where it is set, and a reckoning over it.
    fn with_wall(millis: u64) -> (Arc<AtomicU64>, ClusterTime) {
        let wall = Arc::new(AtomicU64::new(millis));
        let read = Arc::clone(&wall);
        let clock = Clock::new(move || Timestamp::from_millis(read.load(Ordering::Relaxed)));
        (wall, ClusterTime::new(clock, 0))
    }

    fn stamp(time: &ClusterTime) -> u64 {
        time.stamp(|| Timestamp::ZERO).as_millis()
    }

    #[tokio::test(start_paused = true)]
    async fn a_wall_clock_that_jumps_moves_no_stamp() {
        for jumped in [0, 9 * HOUR, 1_000 * HOUR] {
            let (wall, time) = with_wall(10 * HOUR);
            assert_eq!(stamp(&time), 10 * HOUR);
            wall.store(jumped, Ordering::Relaxed);
            for _ in 0..600 {
                advance(Duration::from_millis(100)).await;
                stamp(&time);
            }
            assert_eq!(stamp(&time) - 10 * HOUR, 60_000);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn the_time_in_which_the_machine_slept_counts() {
        let slept = Arc::new(AtomicU64::new(0));
        let read = Arc::clone(&slept);
        let sleeper = move || Duration::from_millis(read.load(Ordering::Relaxed));
        let clock = Clock::new(|| Timestamp::from_millis(10 * HOUR)).with_steady(sleeper);
        let time = ClusterTime::new(clock, 0);
        assert_eq!(stamp(&time), 10 * HOUR);
        slept.store(8 * HOUR, Ordering::Relaxed);
        assert_eq!(stamp(&time), 18 * HOUR);
    }

    #[tokio::test(start_paused = true)]
    async fn a_new_leader_continues_the_previous_leaders_time() {
        for wall in [1, 10_000 * HOUR] {
            let (_, time) = with_wall(wall);
            time.observe(7, Timestamp::from_millis(10 * HOUR));
            advance(Duration::from_secs(5)).await;
            assert_eq!(stamp(&time), 10 * HOUR + 5_000);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn transit_delay_does_not_slow_the_clock() {
        let (_, time) = with_wall(10 * HOUR);
        stamp(&time);
        for _ in 0..1_000 {
            let at = time.now();
            advance(Duration::from_millis(20)).await;
            time.observe(1, at);
        }
        assert_eq!(time.now().as_millis(), 10 * HOUR + 20_000);
    }

    #[tokio::test(start_paused = true)]
    async fn a_delayed_entry_does_not_rewind_the_clock() {
        let (_, time) = with_wall(10 * HOUR);
        let stale = time.stamp(|| Timestamp::ZERO);
        advance(Duration::from_secs(15)).await;
        time.observe(1, stale);
        let now = stamp(&time);
        assert!((10 * HOUR + 14_900..=10 * HOUR + 15_000).contains(&now), "{now}");
    }

    #[tokio::test(start_paused = true)]
    async fn a_follower_whose_clock_is_a_little_fast_stays_with_its_leader() {
        let (_, time) = with_wall(10 * HOUR);
        for second in 0..20_000 {
            time.observe(1, Timestamp::from_millis(10 * HOUR + second * 1_000));
            advance(Duration::from_micros(1_000_500)).await;
        }
        let ahead = time.now().as_millis() - (10 * HOUR + 20_000_000);
        assert!((900..=1_100).contains(&ahead), "{ahead} ms ahead");
    }

    #[tokio::test(start_paused = true)]
    async fn the_first_leader_counts_the_stop_by_its_wall_clock() {
        let replicated = || Timestamp::from_millis(5 * HOUR);
        assert_eq!(with_wall(10 * HOUR).1.stamp(replicated).as_millis(), 10 * HOUR);
        // Unix time was two hours ahead of the replicated clock, so that five hours have gone by.
        let (_, time) = with_wall(12 * HOUR);
        time.set_offset(Some(UnixOffset::from_millis(2 * HOUR.cast_signed())));
        assert_eq!(time.stamp(replicated).as_millis(), 10 * HOUR);
        let (_, slow) = with_wall(1);
        slow.stamp(replicated);
        advance(Duration::from_secs(60)).await;
        let later = slow.stamp(replicated).as_millis();
        assert_eq!(later, 5 * HOUR + 60_000, "keys expire though the wall clock is behind");
    }

    #[tokio::test(start_paused = true)]
    async fn replayed_entries_do_not_set_the_clock() {
        let (wall, _) = with_wall(10 * HOUR);
        let clock = Clock::new(move || Timestamp::from_millis(wall.load(Ordering::Relaxed)));
        let time = ClusterTime::new(clock, 100);
        time.observe(100, Timestamp::from_millis(HOUR));
        assert_eq!(time.now().as_millis(), 10 * HOUR);
        time.observe(101, Timestamp::from_millis(HOUR));
        assert_eq!(time.now().as_millis(), HOUR);
    }

    #[tokio::test(start_paused = true)]
    async fn only_significant_wall_clock_changes_count_as_drift() {
        let (wall, time) = with_wall(10 * HOUR);
        assert_eq!(time.drift(), Drift::None, "it has not stamped");
        stamp(&time);
        assert_eq!(time.drift(), Drift::Large(UnixOffset::default()), "nobody has told it yet");
        time.set_offset(Some(UnixOffset::default()));
        for (by, expected) in [
            (3, Drift::None),
            (60, Drift::Small(UnixOffset::from_millis(60))),
            (HOUR, Drift::Large(UnixOffset::from_millis(HOUR.cast_signed()))),
        ] {
            wall.store(10 * HOUR + by, Ordering::Relaxed);
            assert_eq!(time.drift(), expected);
        }
        assert_eq!(time.unix().as_millis(), 10 * HOUR, "the log's word against one clock");
        assert!(
            time.record_skew(UnixOffset::from_millis(HOUR.cast_signed()), UnixOffset::default())
        );
        assert_eq!(time.drift(), Drift::None, "the voters know better");
        wall.store(10 * HOUR + 500, Ordering::Relaxed);
        assert_eq!(time.unix().as_millis(), 10 * HOUR + 500);
    }
}
