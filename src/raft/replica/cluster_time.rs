//! The cluster's time, with which every leader stamps entries, and its offset from Unix time.
//!
//! All replicas must agree on which keys exist, so no node expires a key by its own clock. Instead
//! the log has two clocks:
//!
//! - The *replicated clock* is the greatest time that a leader has put on an entry, so it is
//!   monotonic. Relative deadlines (`EX`, `EXPIRE`) use it.
//! - *Unix time* is the replicated clock plus an offset, which the entry `SetUnixTime` sets.
//!   Absolute deadlines (`EXAT`, `EXPIREAT`), `EXPIRETIME` and `TIME` use it.
//!
//! A node estimates the cluster's time as the stamp of a leader's last entry plus the time since
//! then on the machine's monotonic clock, which counts a suspend (`CLOCK_BOOTTIME` on Linux). A new
//! leader continues from its estimate, so no wall clock can move a relative deadline. Only after a
//! stop of all nodes does the first leader use its wall clock, to measure the length of the stop.
//!
//! Unless a later timestamp arrives, the estimate follows the monotonic clock, corrected by at most
//! one part in `SLEW`. A delayed entry never resets it to that entry's timestamp.
//!
//! This file also compares the wall clock with the replicated Unix time; `requests/unix_time.rs`
//! acts on a difference. `src/data/keyspace/expiry/sweep.rs` removes expired keys, and
//! `src/node/calls/reads.rs` decides when a read sees a key as expired.

use std::time::Duration;

use parking_lot::Mutex;
use quorate_base::time::{Clock, DRIFT_TOLERANCE, Reading, Timestamp, UnixOffset};

/// A timestamp up to this far behind the estimate counts as transit delay, not as drift.
const TRANSIT_DELAY_MAX: Duration = Duration::from_secs(1);

/// Limits correction to 0.1 %, which exceeds crystal drift but barely affects deadlines.
const SLEW: u32 = 1000;

/// Maximum difference between wall clocks that count as synchronized, as with NTP.
pub(crate) const CLOCK_TOLERANCE: Duration = Duration::from_secs(1);

#[derive(Debug)]
pub struct ClusterTime {
    clock: Clock,
    /// Entries up to this index predate this process, so their timestamps are ignored.
    live_after: u64,
    inner: Mutex<Inner>,
    /// Serializes updates of the replicated Unix time.
    /// Its value is when the last survey of the voters' clocks failed, if it did.
    pub(crate) update_lock: tokio::sync::Mutex<Option<tokio::time::Instant>>,
}

#[derive(Debug, Default)]
struct Inner {
    estimate: Option<Estimate>,
    /// Unix time minus cluster time, according to the applied state.
    offset: Option<UnixOffset>,
    /// Milliseconds by which this machine's wall clock is ahead of the voters' agreed time.
    skew_ms: i64,
}

/// The cluster time `at`, paired with the monotonic clock at that moment.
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

/// The difference between the leader's wall clock and the replicated Unix time.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Drift {
    None,
    /// A small difference, after a clock adjustment or a change of leader.
    Small(UnixOffset),
    /// A large difference, or no replicated time yet. The other voters must be asked.
    Large(UnixOffset),
}

const fn since_epoch(at: Timestamp) -> Duration {
    Duration::from_millis(at.as_millis())
}

fn timestamp(at: Duration) -> Timestamp {
    Timestamp::ZERO.saturating_add(at)
}

impl Inner {
    /// Returns the wall clock's offset from the cluster time, if there is an estimate.
    fn wall_offset(&self, reading: Reading) -> Option<UnixOffset> {
        let steady = timestamp(self.estimate?.now(reading.steady));
        Some(UnixOffset::between(reading.unix, steady))
    }
}

impl ClusterTime {
    pub fn new(clock: Clock, live_after: u64) -> Self {
        let update_lock = tokio::sync::Mutex::default();
        Self { clock, live_after, inner: Mutex::default(), update_lock }
    }

    /// Updates the estimate with the timestamp of an applied entry.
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
            // Jump forward to a later timestamp, but only slew back towards an earlier one.
            now.saturating_sub(step.min(ahead)).max(stamped)
        });
        inner.estimate = Some(Estimate { at, steady_at: steady });
    }

    pub fn reset(&self) {
        self.inner.lock().estimate = None;
    }

    pub(crate) fn set_offset(&self, offset: Option<UnixOffset>) {
        self.inner.lock().offset = offset;
    }

    /// Returns the estimated cluster time, or the wall clock if there is no estimate yet.
    pub fn now(&self) -> Timestamp {
        let estimate = self.inner.lock().estimate;
        let now = |estimate: Estimate| timestamp(estimate.now(self.clock.elapsed()));
        estimate.map_or_else(|| self.clock.now(), now)
    }

    /// Returns the wall clock's Unix time, or the replicated one if the two are far apart.
    pub fn unix(&self) -> Timestamp {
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

    /// Returns the timestamp for a new entry of this leader. Without an estimate, it is derived
    /// from the wall clock, but is never before the replicated clock.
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

    /// Compares the wall clock with the replicated Unix time. The leader calls this after `stamp`.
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

    /// Returns `true` if a stamp needs neither the keyspace nor a correction of Unix time first.
    pub(crate) fn is_settled(&self) -> bool {
        let has_estimate = self.inner.lock().estimate.is_some();
        has_estimate && self.drift() == Drift::None
    }

    pub(crate) fn wall_offset(&self) -> Option<UnixOffset> {
        let reading = self.clock.read();
        self.inner.lock().wall_offset(reading)
    }

    /// Records this machine's skew from the voters' `agreed` offset. Returns `true` if the skew has
    /// changed by more than the tolerance.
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

    /// Returns a manually set wall clock, and a cluster time that uses it.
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
        // Unix time was two hours ahead of the replicated clock, so five hours have passed.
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
