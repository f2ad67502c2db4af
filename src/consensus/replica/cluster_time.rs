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

use crate::time::{Clock, Reading, Timestamp, UNNOTICED, UnixOffset};

/// What a leader says may be so far behind this node's reckoning without a correction: it was under way.
const UNDER_WAY_MAX: Duration = Duration::from_secs(1);

/// A thousandth: faster than a processor's crystal is wrong, slow enough that a deadline does not notice.
const SLEW: u32 = 1000;

/// Wall clocks that differ by no more agree: machines that ask time servers do.
pub(crate) const AGREED: Duration = Duration::from_secs(1);

/// One node's reckoning.
#[derive(Debug)]
pub(crate) struct ClusterTime {
    clock: Clock,
    /// Entries up to this index were in the log before this process began: when they were written is long ago.
    live_after: u64,
    inner: Mutex<Inner>,
    /// Whose turn it is to tell the log of Unix time.
    pub(crate) turn: tokio::sync::Mutex<()>,
}

#[derive(Debug, Default)]
struct Inner {
    reckoning: Option<Reckoning>,
    /// How far Unix time is ahead of the cluster's time, as this node's state has it.
    offset: Option<UnixOffset>,
    /// By how many milliseconds this machine's wall clock is ahead of the Unix time that the voters agreed on.
    astray: i64,
}

/// The cluster's time when the steady clock of this machine stood at `when`.
#[derive(Clone, Copy, Debug)]
struct Reckoning {
    at: Duration,
    when: Duration,
}

impl Reckoning {
    const fn now(&self, steady: Duration) -> Duration {
        self.at.saturating_add(steady.saturating_sub(self.when))
    }
}

/// What a leader's wall clock has to say about the replicated Unix time.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum News {
    /// Nothing.
    None,
    /// It is a little off: the clock was corrected, or it is another machine's.
    Moved(UnixOffset),
    /// It is far off, or not known yet. Others have to be asked.
    Doubtful(UnixOffset),
}

const fn since_epoch(at: Timestamp) -> Duration {
    Duration::from_millis(at.as_millis())
}

fn timestamp(at: Duration) -> Timestamp {
    Timestamp::ZERO.saturating_add(at)
}

impl Inner {
    /// What the wall clock says against the cluster's time; none without a reckoning.
    fn measured(&self, reading: Reading) -> Option<UnixOffset> {
        let steady = timestamp(self.reckoning?.now(reading.steady));
        Some(UnixOffset::between(reading.unix, steady))
    }
}

impl ClusterTime {
    /// A reckoning that knows nothing yet.
    pub(crate) fn new(clock: Clock, live_after: u64) -> Self {
        let turn = tokio::sync::Mutex::default();
        Self { clock, live_after, inner: Mutex::default(), turn }
    }

    /// Takes in the stamp of an entry that was applied.
    pub(crate) fn hear(&self, index: u64, at: Timestamp) {
        if index <= self.live_after {
            return;
        }
        let said = since_epoch(at);
        let mut inner = self.inner.lock();
        let steady = self.clock.elapsed();
        let at = inner.reckoning.map_or(said, |reckoning| {
            let now = reckoning.now(steady);
            let step = steady.saturating_sub(reckoning.when) / SLEW;
            let ahead = now.saturating_sub(said.saturating_add(UNDER_WAY_MAX));
            now.saturating_sub(step.min(ahead)).max(said)
        });
        inner.reckoning = Some(Reckoning { at, when: steady });
    }

    /// Forgets the time of a cluster that this node has left.
    pub(crate) fn forget(&self) {
        self.inner.lock().reckoning = None;
    }

    /// Takes in how far Unix time is ahead in the state of this node.
    pub(crate) fn note_offset(&self, offset: Option<UnixOffset>) {
        self.inner.lock().offset = offset;
    }

    /// Tells the cluster's time as far as this node knows it; by the wall clock as long as it has heard no leader.
    pub(crate) fn now(&self) -> Timestamp {
        let reckoning = self.inner.lock().reckoning;
        let now = |reckoning: Reckoning| timestamp(reckoning.now(self.clock.elapsed()));
        reckoning.map_or_else(|| self.clock.now(), now)
    }

    /// Tells Unix time: by the wall clock of this machine, unless that is far from what the log says.
    pub(crate) fn unix(&self) -> Timestamp {
        let reading = self.clock.read();
        let inner = self.inner.lock();
        let (Some(measured), Some(offset)) = (inner.measured(reading), inner.offset) else {
            return reading.unix;
        };
        if measured.distance(offset) <= AGREED {
            return reading.unix;
        }
        let now = inner.reckoning.map_or(Duration::ZERO, |reckoning| reckoning.now(reading.steady));
        offset.to_unix(timestamp(now))
    }

    /// Gives the time for an entry of this node, which leads. Who has heard no leader goes on from the replicated clock by the time
    /// that its wall clock says has gone by since.
    pub(crate) fn stamp(&self, replicated: impl FnOnce() -> Timestamp) -> Timestamp {
        let mut inner = self.inner.lock();
        let steady = self.clock.elapsed();
        let at = match &inner.reckoning {
            Some(reckoning) => reckoning.now(steady),
            None => {
                let by_wall = inner.offset.unwrap_or_default().to_steady(self.clock.now());
                since_epoch(by_wall.max(replicated()))
            }
        };
        inner.reckoning = Some(Reckoning { at, when: steady });
        timestamp(at)
    }

    /// Compares the wall clock with the replicated Unix time. This node leads and has stamped.
    pub(crate) fn news(&self) -> News {
        let reading = self.clock.read();
        let inner = self.inner.lock();
        let Some(measured) = inner.measured(reading) else {
            return News::None;
        };
        let right = UnixOffset::from_millis(measured.as_millis().saturating_sub(inner.astray));
        match inner.offset.map(|offset| offset.distance(right)) {
            Some(distance) if distance <= UNNOTICED => News::None,
            Some(distance) if distance <= AGREED => News::Moved(right),
            _ => News::Doubtful(measured),
        }
    }

    /// What the wall clock of this machine says against the cluster's time; none as long as no leader was heard of.
    pub(crate) fn measured(&self) -> Option<UnixOffset> {
        let reading = self.clock.read();
        self.inner.lock().measured(reading)
    }

    /// Notes what the voters agreed on when the wall clock of this machine said `measured`. Tells whether it is another distance
    /// from theirs than before.
    pub(crate) fn agree(&self, measured: UnixOffset, agreed: UnixOffset) -> bool {
        let astray = measured.as_millis().saturating_sub(agreed.as_millis());
        let before = std::mem::replace(&mut self.inner.lock().astray, astray);
        UnixOffset::from_millis(before).distance(UnixOffset::from_millis(astray)) > AGREED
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
    async fn a_new_leader_goes_on_where_the_one_before_stood() {
        for wall in [1, 10_000 * HOUR] {
            let (_, time) = with_wall(wall);
            time.hear(7, Timestamp::from_millis(10 * HOUR));
            advance(Duration::from_secs(5)).await;
            assert_eq!(stamp(&time), 10 * HOUR + 5_000);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn what_was_under_way_does_not_hold_the_time_up() {
        let (_, time) = with_wall(10 * HOUR);
        stamp(&time);
        for _ in 0..1_000 {
            let at = time.now();
            advance(Duration::from_millis(20)).await;
            time.hear(1, at);
        }
        assert_eq!(time.now().as_millis(), 10 * HOUR + 20_000);
    }

    #[tokio::test(start_paused = true)]
    async fn an_entry_that_was_held_up_for_long_takes_no_time_back() {
        let (_, time) = with_wall(10 * HOUR);
        let stale = time.stamp(|| Timestamp::ZERO);
        advance(Duration::from_secs(15)).await;
        time.hear(1, stale);
        let now = stamp(&time);
        assert!((10 * HOUR + 14_900..=10 * HOUR + 15_000).contains(&now), "{now}");
    }

    #[tokio::test(start_paused = true)]
    async fn a_follower_whose_clock_is_a_little_fast_stays_with_its_leader() {
        let (_, time) = with_wall(10 * HOUR);
        for second in 0..20_000 {
            time.hear(1, Timestamp::from_millis(10 * HOUR + second * 1_000));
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
        time.note_offset(Some(UnixOffset::from_millis(2 * HOUR.cast_signed())));
        assert_eq!(time.stamp(replicated).as_millis(), 10 * HOUR);
        let (_, slow) = with_wall(1);
        slow.stamp(replicated);
        advance(Duration::from_secs(60)).await;
        let later = slow.stamp(replicated).as_millis();
        assert_eq!(later, 5 * HOUR + 60_000, "keys expire though the wall clock is behind");
    }

    #[tokio::test(start_paused = true)]
    async fn entries_of_before_the_start_say_nothing_about_now() {
        let (wall, _) = with_wall(10 * HOUR);
        let clock = Clock::new(move || Timestamp::from_millis(wall.load(Ordering::Relaxed)));
        let time = ClusterTime::new(clock, 100);
        time.hear(100, Timestamp::from_millis(HOUR));
        assert_eq!(time.now().as_millis(), 10 * HOUR);
        time.hear(101, Timestamp::from_millis(HOUR));
        assert_eq!(time.now().as_millis(), HOUR);
    }

    #[tokio::test(start_paused = true)]
    async fn the_log_hears_of_a_wall_clock_that_was_set_and_of_nothing_less() {
        let (wall, time) = with_wall(10 * HOUR);
        assert_eq!(time.news(), News::None, "it has not stamped");
        stamp(&time);
        assert_eq!(time.news(), News::Doubtful(UnixOffset::default()), "nobody has told it yet");
        time.note_offset(Some(UnixOffset::default()));
        for (by, expected) in [
            (3, News::None),
            (60, News::Moved(UnixOffset::from_millis(60))),
            (HOUR, News::Doubtful(UnixOffset::from_millis(HOUR.cast_signed()))),
        ] {
            wall.store(10 * HOUR + by, Ordering::Relaxed);
            assert_eq!(time.news(), expected);
        }
        assert_eq!(time.unix().as_millis(), 10 * HOUR, "the log's word against one clock");
        assert!(time.agree(UnixOffset::from_millis(HOUR.cast_signed()), UnixOffset::default()));
        assert_eq!(time.news(), News::None, "the voters know better");
        wall.store(10 * HOUR + 500, Ordering::Relaxed);
        assert_eq!(time.unix().as_millis(), 10 * HOUR + 500);
    }
}
