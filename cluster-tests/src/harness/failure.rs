//! The error type of the test harness.
//!
//! Failures are plain text, because they are only reported and never matched on.

use std::fmt;

/// The message of a failed check or a harness error.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Failure(String);

impl Failure {
    /// Wraps `text`, which should name both what was expected and what was seen.
    pub fn new(text: impl Into<String>) -> Self {
        Self(text.into())
    }

    /// Prefixes the message with `context`.
    #[must_use]
    pub fn during(self, context: impl fmt::Display) -> Self {
        Self(format!("{context}: {}", self.0))
    }
}

impl fmt::Display for Failure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

impl std::error::Error for Failure {}

impl From<std::io::Error> for Failure {
    fn from(error: std::io::Error) -> Self {
        Self(error.to_string())
    }
}

impl From<tokio::task::JoinError> for Failure {
    fn from(error: tokio::task::JoinError) -> Self {
        Self(error.to_string())
    }
}

/// The result of a step that may fail a test.
pub type Outcome<T = ()> = Result<T, Failure>;

/// Fails with `text` unless the condition holds.
///
/// # Errors
/// When `holds` is `false`.
pub fn ensure(holds: bool, text: impl FnOnce() -> String) -> Outcome {
    if holds { Ok(()) } else { Err(Failure::new(text())) }
}
