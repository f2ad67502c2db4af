//! Configuration errors.
//!
//! Invariant: each message is one line that names the key, its value and the allowed values.

use std::fmt;

use quorate_data::command::settings::Mistake;

/// An invalid configuration. Retrying does not help.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    /// Invalid TOML, an unknown key, or a value of the wrong type.
    #[error("line {line}: {message}")]
    Text {
        /// The line number, starting at 1.
        line: usize,
        /// The parser's message.
        message: String,
    },
    /// A secret file or a users file that cannot be used.
    #[error("{0}")]
    Secret(String),
    /// An invalid URL. The message never contains the secret.
    #[error("QUORATE_URL: {0}")]
    Url(String),
    /// A module rejected its table. The message starts with the table's name.
    #[error("{0}")]
    Room(String),
    /// A value is outside its allowed range.
    #[error("{key} of {found} is not {allowed}")]
    Range {
        /// The key.
        key: &'static str,
        /// The configured value.
        found: String,
        /// A description of the allowed values.
        allowed: &'static str,
    },
    /// Two values violate a constraint between them.
    #[error("{key} of {found} must be {rule} {other} of {other_found}")]
    Relation {
        /// The key that is too large or too small.
        key: &'static str,
        /// The value of `key`.
        found: String,
        /// The required relation, such as "at least".
        rule: &'static str,
        /// The key that `key` is compared with.
        other: &'static str,
        /// The value of `other`.
        other_found: String,
    },
    /// A key requires another key that is not set.
    #[error("{key} needs {missing} too")]
    Missing {
        /// The key that is set.
        key: &'static str,
        /// The required key.
        missing: &'static str,
    },
    /// Two mutually exclusive keys are both set.
    #[error("{one} and {other} exclude each other")]
    Both {
        /// The first key.
        one: &'static str,
        /// The second key.
        other: &'static str,
    },
}

impl From<Mistake> for Error {
    fn from(error: Mistake) -> Self {
        match error {
            Mistake::Range { key, found, allowed } => Self::Range { key, found, allowed },
            Mistake::Relation { key, found, rule, other, other_found } => {
                Self::Relation { key, found, rule, other, other_found }
            }
            other => Self::Room(other.to_string()),
        }
    }
}

impl Error {
    pub(super) fn range(
        key: &'static str,
        found: impl fmt::Display,
        allowed: &'static str,
    ) -> Self {
        Self::Range { key, found: found.to_string(), allowed }
    }

    pub(super) fn relation<T: fmt::Debug>(
        (key, found): (&'static str, T),
        rule: &'static str,
        (other, other_found): (&'static str, T),
    ) -> Self {
        let found = format!("{found:?}");
        let other_found = format!("{other_found:?}");
        Self::Relation { key, found, rule, other, other_found }
    }
}
