//! Typed [`Db`](super::Db) methods for the common commands, built on [`Db::call`](super::Db::call).
//!
//! Each method has the name and semantics of its Redis command, but takes times as a `Duration`.

mod hash;
mod key;
mod list;
mod set;
mod sorted_set;
mod stream;
mod string;

use std::time::Duration;

pub use self::key::Ttl;

/// Longer timeouts are treated as infinite.
const WAIT_MAX: Duration = Duration::from_secs(10 * 365 * 24 * 60 * 60);

/// Converts to milliseconds, rounding up so that a short duration does not become zero.
fn millis(time: Duration) -> u64 {
    u64::try_from(time.as_nanos().div_ceil(1_000_000)).unwrap_or(u64::MAX)
}

/// Converts the timeout of a blocking command. Redis treats 0 as "wait forever".
fn wait_millis(time: Duration) -> u64 {
    if time > WAIT_MAX { 0 } else { millis(time).max(1) }
}

fn wait_seconds(time: Duration) -> f64 {
    Duration::from_millis(wait_millis(time)).as_secs_f64()
}
