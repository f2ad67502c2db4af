//! The password of one of the node's ports: its file and its comparison.
//!
//! Invariants: it is never shown; the time of a comparison does not reveal where two texts differ.

use std::fmt;
use std::io;
use std::path::Path;

use serde::{Deserialize, Serialize};

use crate::codec;

/// What a client must know. Not shown in logs.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(transparent)]
pub struct Password(String);

impl Password {
    /// Takes the text as it is.
    #[must_use]
    pub const fn new(text: String) -> Self {
        Self(text)
    }

    /// Reads it from a file; spaces and line ends around it are left out.
    ///
    /// # Errors
    /// When the file cannot be read, or holds no text.
    pub fn read(path: &Path) -> io::Result<Self> {
        let text = codec::text::decode(&std::fs::read(path)?).map_err(io::Error::other)?;
        Ok(Self::new(text.trim().to_owned()))
    }

    /// Gives the text, for a server that asks for it.
    pub(crate) fn reveal(&self) -> &[u8] {
        self.0.as_bytes()
    }

    /// Tells whether there is nothing to know.
    #[must_use]
    pub const fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Tells whether `attempt` is the password, in a time that does not depend on where they differ.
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
