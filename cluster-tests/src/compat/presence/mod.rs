//! A shared suite for all `Presence` implementations: local, clustered and Redis.
//!
//! Checks use only the trait. They also pass on a real redis-server, which validates them.

pub mod backend;
pub mod clustered;
mod hashes;
mod leaderboards;
mod lists;
mod messages;
mod order;
pub mod redis;
mod sets;
mod strings;

use std::fmt::Debug;
use std::pin::Pin;

use bytes::Bytes;
use quorate::presence::Error;

pub use self::backend::Backend;
use crate::harness::failure::{Failure, Outcome};

/// The future of a running check.
pub type CheckFuture<'a> = Pin<Box<dyn Future<Output = Outcome> + Send + 'a>>;

/// A check and its name.
pub type Check = (&'static str, for<'a> fn(&'a Backend) -> CheckFuture<'a>);

/// Registers async functions that take a [`Backend`] as checks.
macro_rules! checks {
    ($($name:ident),+ $(,)?) => {
        /// The checks of this file.
        pub(super) const CHECKS: &[super::Check] =
            &[$((stringify!($name), |backend| Box::pin($name(backend)))),+];
    };
}
use checks;

/// Fails the check unless the call returns the expected value.
macro_rules! gives {
    ($call:expr, $wanted:expr) => {
        $crate::compat::presence::is_given(stringify!($call), $call.await, $wanted)?
    };
}
use gives;

/// Fails the check unless the call is refused with the expected error prefix.
macro_rules! refused {
    ($call:expr, $wanted:expr) => {
        $crate::compat::presence::is_refused(stringify!($call), $call.await, $wanted)?
    };
}
use refused;

/// All checks, in their order.
#[must_use]
pub fn all() -> Vec<Check> {
    [
        strings::CHECKS,
        hashes::CHECKS,
        sets::CHECKS,
        leaderboards::CHECKS,
        lists::CHECKS,
        messages::CHECKS,
        order::CHECKS,
    ]
    .concat()
}

fn is_given<T: PartialEq + Debug>(call: &str, actual: Result<T, Error>, expected: T) -> Outcome {
    match actual {
        Ok(actual) if actual == expected => Ok(()),
        actual => Err(Failure::new(truncate(format!("{call} gave {actual:?}, not {expected:?}")))),
    }
}

fn is_refused<T: Debug>(call: &str, actual: Result<T, Error>, expected: &str) -> Outcome {
    match actual {
        Err(Error::Refused { text }) if text.starts_with(expected) => Ok(()),
        actual => Err(Failure::new(truncate(format!(
            "{call} gave {actual:?}, not a refusal as {expected}"
        )))),
    }
}

fn ensure_eq<T: PartialEq + Debug>(label: &str, actual: T, expected: T) -> Outcome {
    is_given(label, Ok(actual), expected)
}

fn truncate(text: String) -> String {
    text.chars().take(2_000).collect()
}

fn values<const N: usize>(texts: [&'static str; N]) -> Vec<Bytes> {
    texts.into_iter().map(Bytes::from).collect()
}

fn value(text: &'static str) -> Bytes {
    text.into()
}

fn to_failure(error: Error) -> Failure {
    Failure::new(error.to_string())
}
