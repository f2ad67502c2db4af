//! Why a request to an object store has failed.
//!
//! Invariant: callers decide by the variant and the [`Cause`]. The text is only for people.

use std::fmt::Display;
use std::io::{self, ErrorKind};

const IN_DOUBT: &str = "; the write may have taken effect";

/// Why a request failed. The text never contains a credential.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum Error {
    /// The write's condition was false, so it had no effect.
    #[error("the object is not in the expected version")]
    ConditionFailed,
    /// The write may have taken effect, or may do so at any later time.
    #[error("{0}{IN_DOUBT}")]
    OutcomeUnknown(String),
    /// The request had no effect, for a reason such as an outage.
    #[error("{0}")]
    Failed(String),
    /// A setting, an argument or an object is unusable. Repeating the request does not help.
    #[error("{0}")]
    Invalid(String),
    /// The store has answered with a reason that callers can act on.
    #[error("{text}{}", if *is_in_doubt { IN_DOUBT } else { "" })]
    #[non_exhaustive]
    Rejected {
        /// That reason.
        cause: Cause,
        /// Its description.
        text: String,
        /// Whether the write may have taken effect nevertheless, as in [`Self::OutcomeUnknown`].
        is_in_doubt: bool,
    },
}

/// Why a store has rejected a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Cause {
    /// It asks to try again later.
    Busy,
    /// It does not accept the credentials. Others may work meanwhile.
    KeyRefused,
    /// The write may succeed once other objects are deleted.
    Full,
    /// The object exceeds [`super::OBJECT_BYTES_MAX`], so no bucket has written it.
    TooLarge,
    /// The condition of a repeated write was false, perhaps because an earlier attempt has landed.
    Condition,
}

impl Error {
    /// Returns the error for a request that the store has rejected without any effect.
    pub fn rejected(cause: Cause, text: impl Display) -> Self {
        // The manual quotes the words for a refused key.
        let text = match cause {
            Cause::Busy => format!("{text}; it asks to try again later"),
            Cause::KeyRefused => format!("{text}; it refuses this key"),
            Cause::Full | Cause::TooLarge | Cause::Condition => text.to_string(),
        };
        Self::Rejected { cause, text, is_in_doubt: false }
    }

    /// Converts the error of a file or a connection, for an operation on `what` that had no effect.
    pub(super) fn from_io(what: impl Display, error: &io::Error) -> Self {
        if is_volume_full(error) {
            Self::rejected(Cause::Full, format_args!("{what}: the volume is full: {error}"))
        } else if error.kind() == ErrorKind::FileTooLarge {
            Self::rejected(Cause::TooLarge, format_args!("{what}: {error}"))
        } else {
            Self::Failed(format!("{what}: {error}"))
        }
    }

    /// Returns `true` if the write may have taken effect, or may do so at any later time.
    #[must_use]
    pub const fn is_in_doubt(&self) -> bool {
        matches!(self, Self::OutcomeUnknown(_) | Self::Rejected { is_in_doubt: true, .. })
    }

    pub(crate) const fn cause(&self) -> Option<Cause> {
        if let Self::Rejected { cause, .. } = self { Some(*cause) } else { None }
    }

    pub fn is_full(&self) -> bool {
        self.cause() == Some(Cause::Full)
    }

    pub fn is_too_large(&self) -> bool {
        self.cause() == Some(Cause::TooLarge)
    }

    pub fn is_access_refused(&self) -> bool {
        self.cause() == Some(Cause::KeyRefused)
    }

    /// Returns this error for a write that may have taken effect, as through an earlier attempt.
    pub fn in_doubt(self) -> Self {
        let is_in_doubt = true;
        match self {
            Self::ConditionFailed => {
                Self::Rejected { cause: Cause::Condition, text: self.to_string(), is_in_doubt }
            }
            Self::Rejected { cause, text, .. } => Self::Rejected { cause, text, is_in_doubt },
            Self::OutcomeUnknown(text) | Self::Failed(text) | Self::Invalid(text) => {
                Self::OutcomeUnknown(text)
            }
        }
    }

    /// Returns this error for a request that cannot have changed an object.
    pub(super) fn without_effect(self) -> Self {
        match self {
            Self::OutcomeUnknown(text) => Self::Failed(text),
            Self::Rejected { cause, text, .. } => {
                Self::Rejected { cause, text, is_in_doubt: false }
            }
            Self::ConditionFailed | Self::Failed(_) | Self::Invalid(_) => self,
        }
    }

    pub(super) fn without_cause(self) -> Self {
        let Self::Rejected { text, is_in_doubt, .. } = self else { return self };
        if is_in_doubt { Self::OutcomeUnknown(text) } else { Self::Failed(text) }
    }

    /// Returns a failure without effect that has this error's cause, and `context` before its text.
    pub fn failed_with(self, context: &str) -> Self {
        let error = self.without_effect();
        let text = format!("{context}{error}");
        match error.cause() {
            Some(cause) => Self::Rejected { cause, text, is_in_doubt: false },
            None => Self::Failed(text),
        }
    }
}

pub(super) fn is_volume_full(error: &io::Error) -> bool {
    matches!(error.kind(), ErrorKind::StorageFull | ErrorKind::QuotaExceeded)
}
