//! Passwords for the node's ports.
//!
//! Invariants: a password is never logged, and comparison time does not reveal where a guess
//! differs.

use std::path::Path;
use std::{fmt, io};

use quorate_base::codec;
use serde::{Deserialize, Serialize};

/// A port's password. Its `Debug` output is redacted.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(transparent)]
pub struct Password(String);

impl Password {
    /// Creates a password from `text`, without trimming it.
    #[must_use]
    pub const fn new(text: String) -> Self {
        Self(text)
    }

    /// Reads a password from a file, trimming surrounding whitespace.
    ///
    /// # Errors
    /// Fails if the file cannot be read or decoded as text.
    pub fn read(path: &Path) -> io::Result<Self> {
        let text = codec::text::decode(&std::fs::read(path)?).map_err(io::Error::other)?;
        Ok(Self::new(text.trim().to_owned()))
    }

    /// Returns the plaintext, for authenticating to a server.
    pub(crate) fn reveal(&self) -> &[u8] {
        self.0.as_bytes()
    }

    /// Returns `true` if the password is empty.
    #[must_use]
    pub const fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Returns `true` if `attempt` is the password. Timing does not reveal where they differ.
    #[must_use]
    pub fn matches(&self, attempt: &[u8]) -> bool {
        let expected = self.0.as_bytes();
        let mut difference = u8::from(expected.len() != attempt.len());
        for (index, byte) in attempt.iter().enumerate() {
            difference |= byte ^ expected.get(index % expected.len().max(1)).unwrap_or(&0);
        }
        std::hint::black_box(difference) == 0
    }
}

impl fmt::Debug for Password {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Password")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_password_matches() {
        let password = Password::new("secret".to_owned());
        assert!(password.matches(b"secret"));
        for wrong in ["", "s", "secre", "secrett", "secretsecret", "Secret"] {
            assert!(!password.matches(wrong.as_bytes()), "{wrong}");
        }
        assert_eq!(format!("{password:?}"), "Password");
    }
}
