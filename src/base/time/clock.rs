//! A machine's wall clock and monotonic clock.
//!
//! Only this file reads them; other code is given a [`Clock`]. Timers use `tokio::time`, which
//! follows a paused clock in tests. Invariant: the monotonic clock never goes back, and counts the
//! time in which the machine is suspended.

use std::fmt;
use std::sync::Arc;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use super::Timestamp;

/// Maximum gap between two clock readings that count as simultaneous.
const READ_GAP_MAX: Duration = Duration::from_millis(1);
/// Attempts to stay within [`READ_GAP_MAX`] before any gap is accepted.
const READ_ATTEMPTS_MAX: usize = 4;

/// A wall clock and a monotonic clock, either real or simulated.
#[derive(Clone)]
pub struct Clock {
    wall: Arc<dyn Fn() -> Timestamp + Send + Sync>,
    steady: Arc<dyn Fn() -> Duration + Send + Sync>,
}

/// A simultaneous reading of both clocks.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Reading {
    /// Unix time according to the wall clock.
    pub unix: Timestamp,
    /// Monotonic time; see [`Clock::elapsed`].
    pub steady: Duration,
}

impl Clock {
    /// Returns the system's clocks.
    #[must_use]
    #[expect(clippy::disallowed_methods, reason = "the one place where the wall clock is read")]
    pub fn system() -> Self {
        let wall = || {
            let since = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
            Timestamp::ZERO.saturating_add(since)
        };
        let origin = boot_time::Instant::now();
        Self::new(wall).with_steady(move || origin.elapsed())
    }

    /// Creates a clock that begins at `start` and advances with tokio's timers, paused or not.
    #[must_use]
    pub fn simulated(start: Timestamp) -> Self {
        let origin = tokio::time::Instant::now();
        Self::new(move || start.saturating_add(origin.elapsed()))
    }

    /// Creates a clock whose wall time comes from `read`, e.g. to simulate skew or jumps. Its
    /// monotonic time advances with tokio's timers.
    #[must_use]
    pub fn new(read: impl Fn() -> Timestamp + Send + Sync + 'static) -> Self {
        let origin = tokio::time::Instant::now();
        Self { wall: Arc::new(read), steady: Arc::new(move || origin.elapsed()) }
    }

    /// Replaces the monotonic clock with `read`, e.g. to simulate a suspended machine.
    #[must_use]
    pub fn with_steady(self, read: impl Fn() -> Duration + Send + Sync + 'static) -> Self {
        Self { steady: Arc::new(read), ..self }
    }

    /// Returns the current Unix time from the wall clock.
    #[must_use]
    pub fn now(&self) -> Timestamp {
        (self.wall)()
    }

    /// Returns the monotonic time since an arbitrary origin, including time spent suspended.
    #[must_use]
    pub fn elapsed(&self) -> Duration {
        (self.steady)()
    }

    /// Reads both clocks together.
    #[must_use]
    pub fn read(&self) -> Reading {
        let mut steady = self.elapsed();
        // Retry if the thread was preempted between the two readings.
        for _ in 1..READ_ATTEMPTS_MAX {
            let unix = self.now();
            let after = self.elapsed();
            if after.saturating_sub(steady) <= READ_GAP_MAX {
                return Reading { unix, steady: after };
            }
            steady = after;
        }
        Reading { unix: self.now(), steady: self.elapsed() }
    }
}

impl fmt::Debug for Clock {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Clock")
    }
}

#[doc(hidden)]
impl Timestamp {
    /// Formats a Unix time as in `2026-01-31T12:00:00.000Z`. The format ends with the year 9999.
    pub fn to_utc_text(self) -> String {
        let since_1970 = Duration::from_millis(self.as_millis().min(253_402_300_799_999));
        humantime::format_rfc3339_millis(UNIX_EPOCH + since_1970).to_string()
    }

    /// Parses a date and a time that end with `Z` or with an offset such as `+01:00`.
    pub fn from_rfc3339(text: &str) -> Option<Self> {
        let (local, zone) = text.split_at(text.rfind(['Z', '+', '-']).filter(|at| *at > 10)?);
        let digits = if zone == "Z" { "0000".to_owned() } else { zone[1..].replace(':', "") };
        let (hours, minutes) = digits.split_at_checked(2)?;
        let minutes = if minutes.is_empty() { 0 } else { minutes.parse::<u8>().ok()? };
        let minutes = u64::from(hours.parse::<u8>().ok()?) * 60 + u64::from(minutes);
        let offset = Duration::from_secs(minutes * 60);
        let seconds = if local.matches(':').count() == 1 { ":00" } else { "" };
        let local = humantime::parse_rfc3339_weak(&format!("{local}{seconds}")).ok()?;
        let local = local.duration_since(UNIX_EPOCH).ok()?;
        let utc = if zone.starts_with('-') { local + offset } else { local.checked_sub(offset)? };
        Some(Self::ZERO.saturating_add(utc))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn simulated_clock_follows_the_paused_timers() {
        let clock = Clock::simulated(Timestamp::from_millis(1_000));
        let start = clock.elapsed();
        tokio::time::advance(Duration::from_millis(250)).await;
        assert_eq!(clock.now(), Timestamp::from_millis(1_250));
        assert_eq!(clock.elapsed() - start, Duration::from_millis(250));
    }

    #[test]
    fn system_clocks_advance() {
        let clock = Clock::system();
        let first = clock.read();
        let mut last = first;
        while last.steady == first.steady {
            last = clock.read();
        }
        assert!(last.steady > first.steady);
        assert!(first.unix > Timestamp::from_millis(1_700_000_000_000), "{:?}", first.unix);
    }
}
