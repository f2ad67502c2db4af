//! Credentials that prove cluster membership: a shared secret or certificate files.
//!
//! A secret never appears in `Debug` output, an error or a log line.

use std::fmt;
use std::path::{Path, PathBuf};

use quorate_base::codec;

use super::Error;

/// The credentials with which nodes authenticate each other.
#[derive(Clone, Debug)]
pub enum Credentials {
    /// Certificates are derived from a secret that all nodes share.
    Secret {
        /// The secret that signs this node's certificate. Peers that use it are accepted.
        current: Secret,
        /// A second accepted secret. To rotate the secret of a running cluster, set the new secret
        /// here on every node, then swap the two on every node, then remove the old one.
        previous: Option<Secret>,
    },
    /// Certificates come from files. The certificate must be valid for
    /// `<cluster>.quorate.internal`, for clients and for servers.
    Pem {
        /// The certificate chain of this node, leaf first.
        certificate: PathBuf,
        /// The certificate's private key.
        key: PathBuf,
        /// The authorities whose certificates are accepted.
        authorities: PathBuf,
    },
}

/// A secret of at least 32 bytes, shared by all nodes of a cluster.
#[derive(Clone, PartialEq, Eq)]
pub struct Secret {
    bytes: Vec<u8>,
    /// An additional secret that peers may use, if the URL lists two.
    second: Option<Box<Self>>,
}

impl Secret {
    /// Minimum length in bytes. Anyone can obtain a certificate signed with the secret, so a weak
    /// secret could be guessed offline.
    pub const LENGTH_MIN: usize = 32;
    /// Maximum length in bytes.
    pub const LENGTH_MAX: usize = 1_024;

    /// Creates a secret from 32 random bytes.
    #[must_use]
    pub fn generate(random: [u8; 32]) -> Self {
        Self { bytes: random.to_vec(), second: None }
    }

    /// Creates a secret from bytes.
    ///
    /// # Errors
    /// Fails if `bytes` is too short or too long.
    pub fn from_bytes(bytes: &[u8]) -> Result<Self, Error> {
        if bytes.len() < Self::LENGTH_MIN {
            return Err(Error::fatal(format!(
                "secret of {} bytes is shorter than the minimum of {} bytes; `quorate keygen` makes one",
                bytes.len(),
                Self::LENGTH_MIN
            )));
        }
        if bytes.len() > Self::LENGTH_MAX {
            return Err(Error::fatal(format!(
                "secret of {} bytes is longer than the limit of {} bytes",
                bytes.len(),
                Self::LENGTH_MAX
            )));
        }
        Ok(Self { bytes: bytes.to_vec(), second: None })
    }

    /// Parses a secret from hexadecimal text, ignoring surrounding whitespace and quotes.
    ///
    /// # Errors
    /// Fails if the text is not hexadecimal, or the secret is too short or too long.
    pub fn from_text(text: &str) -> Result<Self, Error> {
        let text = text.trim();
        let quoted = |quote| text.strip_prefix(quote)?.strip_suffix(quote);
        let digits = quoted('"').or_else(|| quoted('\'')).unwrap_or(text).trim().as_bytes();
        let not_hex = || {
            Error::fatal(
                "secret is not an even number of hexadecimal digits; `quorate keygen` makes one",
            )
        };
        if !digits.len().is_multiple_of(2) {
            return Err(not_hex());
        }
        let digit = |b: &u8| char::from(*b).to_digit(16).and_then(|d| u8::try_from(d).ok());
        let byte = |pair: &[u8]| match pair {
            [high, low] => Some(digit(high)? << 4 | digit(low)?),
            _ => None,
        };
        let bytes: Option<Vec<u8>> = digits.chunks(2).map(byte).collect();
        Self::from_bytes(&bytes.ok_or_else(not_hex)?)
    }

    /// Like [`Self::from_text`], but hashes any other text that is long enough, such as the secrets
    /// that hosting platforms generate.
    #[doc(hidden)]
    pub fn from_any_text(text: &str) -> Option<Self> {
        let hashed = || Self::generate(super::tls::derive(text.as_bytes(), "quorate text v1", b""));
        Self::from_text(text).ok().or_else(|| (text.len() >= Self::LENGTH_MIN).then(hashed))
    }

    #[doc(hidden)]
    pub fn with_second(self, second: Self) -> Self {
        Self { second: Some(Box::new(second)), ..self }
    }

    #[doc(hidden)]
    pub fn second(&self) -> Option<&Self> {
        self.second.as_deref()
    }

    #[doc(hidden)]
    pub fn tags(&self) -> Vec<String> {
        std::iter::once(self).chain(self.second()).map(Self::tag).collect()
    }

    /// Returns eight hexadecimal digits that identify the secret without revealing it.
    #[doc(hidden)]
    pub fn tag(&self) -> String {
        let [a, b, c, d, ..] = super::tls::derive(&self.bytes, "quorate tag v1", b"");
        format!("{:08x}", u32::from_be_bytes([a, b, c, d]))
    }

    /// Reads a hexadecimal secret from a file.
    ///
    /// # Errors
    /// Fails if the file cannot be read or holds no valid secret. The error names the file.
    pub fn read(path: &Path) -> Result<Self, Error> {
        let in_file =
            |reason: String| Error::fatal(format!("secret file {}: {reason}", path.display()));
        let size = std::fs::metadata(path).map_err(|e| in_file(e.to_string()))?.len();
        // Allows two digits per byte, two bytes per digit in UTF-16, and whitespace.
        if size > 8 * Self::LENGTH_MAX as u64 {
            return Err(in_file(format!("{size} bytes are too many for a secret")));
        }
        let bytes = std::fs::read(path).map_err(|e| in_file(e.to_string()))?;
        let text = codec::text::decode(&bytes).map_err(|e| in_file(e.to_string()))?;
        Self::from_text(&text).map_err(|e| in_file(e.to_string()))
    }

    /// Returns the hexadecimal text for [`Secret::from_text`]. Store it only in a private file.
    #[must_use]
    pub fn to_text(&self) -> String {
        use fmt::Write as _;
        self.bytes.iter().fold(String::new(), |mut text, byte| {
            write!(text, "{byte:02x}").expect("writing to a string cannot fail");
            text
        })
    }

    pub(super) fn as_bytes(&self) -> &[u8] {
        &self.bytes
    }
}

impl fmt::Debug for Secret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Secret({} bytes)", self.bytes.len())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn secret_survives_its_text_form() {
        let secret = Secret::generate([0xa7; 32]);
        assert_eq!(secret.to_text().len(), 64);
        assert_eq!(Secret::from_text(&format!(" {}\n", secret.to_text())).unwrap(), secret);
        assert_eq!(format!("{secret:?}"), "Secret(32 bytes)");
    }

    #[test]
    fn short_secret_is_refused_with_both_numbers() {
        let text = Secret::from_bytes(&[1; 31]).unwrap_err().to_string();
        assert!(text.contains("31 bytes") && text.contains("32 bytes"), "{text}");
        let text = Secret::from_bytes(&[1; 1_025]).unwrap_err().to_string();
        assert!(text.contains("1025 bytes") && text.contains("1024 bytes"), "{text}");
        for invalid in ["", "a", "correct horse battery staple!!!!", "é", &"0g".repeat(32)] {
            assert!(Secret::from_text(invalid).is_err(), "{invalid}");
        }
    }

    #[test]
    fn secret_file_errors_name_the_file() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("secret");
        assert!(Secret::read(&path).unwrap_err().to_string().contains("secret file"));
        std::fs::write(&path, "00ff\n").unwrap();
        let text = Secret::read(&path).unwrap_err().to_string();
        assert!(text.contains(&*path.to_string_lossy()) && text.contains("2 bytes"), "{text}");
        std::fs::write(&path, b"caf\xe9\n").unwrap();
        let text = Secret::read(&path).unwrap_err().to_string();
        assert!(text.contains("neither UTF-8 nor UTF-16"), "{text}");
    }

    #[test]
    fn secret_file_is_read_as_shells_and_editors_write_it() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("secret");
        let secret = Secret::generate([3; 32]);
        let digits = secret.to_text();
        for text in [
            format!("{digits}\n"),
            format!("\u{feff}{digits}\r\n"),
            format!("\"{digits}\"\r\n"),
            format!("' {} '", digits.to_uppercase()),
        ] {
            std::fs::write(&path, &text).unwrap();
            assert_eq!(Secret::read(&path).unwrap(), secret, "{text}");
            // PowerShell writes `quorate keygen > file` as UTF-16.
            let marked = format!("\u{feff}{}", text.trim_start_matches('\u{feff}'));
            let wide: Vec<u8> = marked.encode_utf16().flat_map(u16::to_le_bytes).collect();
            std::fs::write(&path, wide).unwrap();
            assert_eq!(Secret::read(&path).unwrap(), secret, "{text} in UTF-16");
        }
        assert!(Secret::from_text(&format!("\"{digits}'")).is_err());
    }
}
