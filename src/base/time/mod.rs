//! Timestamps, the clocks of a machine, and durations as text.
//!
//! Keeps Unix time and monotonic time apart. Invariant: the replicated state never reads a clock;
//! it is given a [`Timestamp`].

#[doc(hidden)]
pub mod beat;
mod clock;
#[doc(hidden)]
pub mod timeouts;
#[doc(hidden)]
pub mod work;

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use serde::{Deserialize, Serialize};

pub use self::clock::{Clock, Reading};

/// For implementing the traits of libraries. Get its values from Tokio, whose clock can be paused.
#[doc(hidden)]
pub type StdInstant = std::time::Instant;

/// An instant for libraries that accept only a `SystemTime`. See [`monotonic_moment`].
#[doc(hidden)]
pub type Moment = SystemTime;

/// Converts a monotonic clock reading to a [`Moment`]. The result is not a real time of day.
#[must_use]
#[doc(hidden)]
pub fn monotonic_moment(elapsed: Duration) -> Moment {
    UNIX_EPOCH + elapsed
}

/// Sleeps until `deadline`, or forever if it is `None`.
#[doc(hidden)]
pub async fn until(deadline: Option<tokio::time::Instant>) {
    match deadline {
        Some(deadline) => tokio::time::sleep_until(deadline).await,
        None => std::future::pending().await,
    }
}

/// Sleeps for `duration`, or forever if it is `None`.
#[doc(hidden)]
pub async fn after(duration: Option<Duration>) {
    match duration {
        Some(duration) => tokio::time::sleep(duration).await,
        None => std::future::pending().await,
    }
}

/// Milliseconds since the Unix epoch, on either the wall clock or a monotonic clock.
#[derive(
    Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize,
)]
pub struct Timestamp(u64);

impl Timestamp {
    /// The earliest timestamp.
    pub const ZERO: Self = Self(0);

    /// Creates a timestamp from milliseconds since the Unix epoch.
    #[must_use]
    pub const fn from_millis(millis: u64) -> Self {
        Self(millis)
    }

    /// Returns the milliseconds since the Unix epoch.
    #[must_use]
    pub const fn as_millis(self) -> u64 {
        self.0
    }

    /// Adds `duration`, saturating at the maximum timestamp.
    #[must_use]
    pub fn saturating_add(self, duration: Duration) -> Self {
        Self(self.0.saturating_add(u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)))
    }

    /// Returns the time elapsed since `earlier`, or zero if `earlier` is later than `self`.
    #[must_use]
    pub const fn since(self, earlier: Self) -> Duration {
        Duration::from_millis(self.0.saturating_sub(earlier.0))
    }
}

/// How far the state's Unix time may drift from the wall clock before it is corrected. Large enough
/// to ignore jitter between readings, and too small for clients to notice.
#[doc(hidden)]
pub const DRIFT_TOLERANCE: Duration = Duration::from_millis(5);

/// Unix time minus monotonic time, in milliseconds. May be negative.
#[derive(
    Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize,
)]
#[doc(hidden)]
pub struct UnixOffset(i64);

impl UnixOffset {
    /// Creates an offset from milliseconds.
    #[must_use]
    pub const fn from_millis(millis: i64) -> Self {
        Self(millis)
    }

    /// Returns the offset in milliseconds.
    #[must_use]
    pub const fn as_millis(self) -> i64 {
        self.0
    }

    /// Returns the offset between simultaneous readings of both clocks.
    #[must_use]
    pub const fn between(unix: Timestamp, steady: Timestamp) -> Self {
        Self(unix.0.wrapping_sub(steady.0).cast_signed())
    }

    /// Converts a monotonic timestamp to Unix time.
    #[must_use]
    pub const fn to_unix(self, steady: Timestamp) -> Timestamp {
        Timestamp(steady.0.saturating_add_signed(self.0))
    }

    /// Converts Unix time to a monotonic timestamp, assuming that the offset stays the same.
    #[must_use]
    pub const fn to_steady(self, unix: Timestamp) -> Timestamp {
        Timestamp(unix.0.saturating_sub_signed(self.0))
    }

    /// Returns the absolute difference between two offsets.
    #[must_use]
    pub const fn distance(self, other: Self) -> Duration {
        Duration::from_millis(self.0.abs_diff(other.0))
    }
}

/// Reads and writes a [`Duration`] as text with its unit (`"300ms"`, `"2s"`), for
/// `#[serde(with = "…")]`.
#[doc(hidden)]
pub mod duration_text {
    use std::time::Duration;

    use serde::{Deserialize, Deserializer, Serializer, de};

    /// Writes the duration as text.
    ///
    /// # Errors
    /// Returns any error of the serializer.
    pub fn serialize<S: Serializer>(duration: &Duration, out: S) -> Result<S::Ok, S::Error> {
        out.collect_str(&humantime::format_duration(*duration))
    }

    /// Reads the duration from text.
    ///
    /// # Errors
    /// Fails if the text is not a duration with a unit.
    pub fn deserialize<'de, D: Deserializer<'de>>(input: D) -> Result<Duration, D::Error> {
        parse(&String::deserialize(input)?).map_err(de::Error::custom)
    }

    #[doc(hidden)]
    pub fn parse(text: &str) -> Result<Duration, String> {
        humantime::parse_duration(text)
            .map_err(|e| format!("'{text}' is not a duration such as \"300ms\" or \"2s\": {e}"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn offset_converts_between_clocks_both_ways() {
        for (unix, steady) in [(5_000, 2_000), (2_000, 5_000), (7, 7)] {
            let unix = Timestamp::from_millis(unix);
            let steady = Timestamp::from_millis(steady);
            let offset = UnixOffset::between(unix, steady);
            assert_eq!((offset.to_unix(steady), offset.to_steady(unix)), (unix, steady));
        }
        let negative = UnixOffset::from_millis(-10);
        assert_eq!(negative.to_unix(Timestamp::from_millis(3)), Timestamp::ZERO);
        assert_eq!(negative.to_steady(Timestamp(u64::MAX)), Timestamp(u64::MAX));
        assert_eq!(negative.distance(UnixOffset::from_millis(5)), Duration::from_millis(15));
    }
}
