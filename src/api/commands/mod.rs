//! One method of [`Db`](super::Db) for each common command; one file for each type of value.
//!
//! Owns their names, arguments and result types. The words go through [`Db::call`](super::Db::call). Invariant: a method has the name and
//! the meaning of its Redis command, and takes times as a `Duration`.

mod hash;
mod key;
mod list;
mod set;
mod sorted_set;
mod stream;
mod string;

use std::time::Duration;

pub use self::key::Ttl;

/// A wait that is longer than this has no end.
const WAIT_MAX: Duration = Duration::from_secs(10 * 365 * 24 * 60 * 60);

/// Rounds up, so that a short time does not become zero.
fn millis(time: Duration) -> u64 {
    u64::try_from(time.as_nanos().div_ceil(1_000_000)).unwrap_or(u64::MAX)
}

/// The timeout of a blocking command, for which Redis reads 0 as "for ever".
fn wait_millis(time: Duration) -> u64 {
    if time > WAIT_MAX { 0 } else { millis(time).max(1) }
}

fn wait_seconds(time: Duration) -> f64 {
    Duration::from_millis(wait_millis(time)).as_secs_f64()
}
