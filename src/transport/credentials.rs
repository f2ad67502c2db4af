//! What proves that a node belongs to the cluster: a shared secret, or certificate files.
//!
//! Defines a secret's text form and minimum length. `tls` makes the certificates. Invariant: a
//! secret never appears in `Debug`, an error or a log line.

use std::fmt;
use std::path::{Path, PathBuf};

use super::Error;
use crate::codec;

/// What this node shows to others and demands of them.
#[derive(Clone, Debug)]
pub enum Credentials {
    /// Certificates are derived from a secret that all nodes share.
    Secret {
        /// Signs what this node shows, and is accepted.
        current: Secret,
        /// Is accepted too. To change the secret of a running cluster: give every node the new one here, then swap
        /// the two on every node, then take the old one away.
        previous: Option<Secret>,
    },
    /// Certificates come from files. The certificate must be valid for `<cluster>.quorate.internal`, for clients
    /// and for servers.
    Pem {
        /// The certificate chain of this node, leaf first.
        certificate: PathBuf,
        /// Its private key.
        key: PathBuf,
        /// The authorities whose certificates are accepted.
        authorities: PathBuf,
    },
}

/// At least 32 bytes that all nodes of a cluster share and no outsider knows.
#[derive(Clone, PartialEq, Eq)]
pub struct Secret {
    bytes: Vec<u8>,
    /// The second secret of a URL, which is accepted too.
    second: Option<Box<Self>>,
}

impl Secret {
    /// The fewest bytes a secret may have. A node shows a certificate signed with it to anyone who asks, so that a
    /// weak one could be guessed without talking to the cluster again.
    pub const LENGTH_MIN: usize = 32;
    /// The most bytes a secret may have.
    pub const LENGTH_MAX: usize = 1_024;

    /// Makes a secret from 32 random bytes.
    #[must_use]
    pub fn generate(random: [u8; 32]) -> Self {
        Self { bytes: random.to_vec(), second: None }
    }

    /// Makes a secret from bytes.
    ///
    /// # Errors
    /// When there are too few or too many.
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

    /// Reads the text form: hexadecimal digits, two for each byte. Blanks and a pair of quotes around them are ignored.
    ///
    /// # Errors
    /// When the text is not hexadecimal, or the secret is too short or too long.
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

    /// Returns this secret with another one that is accepted too.
    pub(crate) fn with_second(self, second: Self) -> Self {
        Self { second: Some(Box::new(second)), ..self }
    }

    pub(crate) fn second(&self) -> Option<&Self> {
        self.second.as_deref()
    }

    /// Returns the tag of this secret, and that of the second one.
    pub(crate) fn tags(&self) -> Vec<String> {
        std::iter::once(self).chain(self.second()).map(Self::tag).collect()
    }

    /// Gives eight hexadecimal digits that tell secrets apart and reveal nothing of them.
    pub(crate) fn tag(&self) -> String {
        let [a, b, c, d, ..] = super::tls::derive(&self.bytes, "quorate tag v1", b"");
        format!("{:08x}", u32::from_be_bytes([a, b, c, d]))
    }

    /// Reads the text form from a file.
    ///
    /// # Errors
    /// When the file cannot be read or holds no secret; the text names the file.
    pub fn read(path: &Path) -> Result<Self, Error> {
        let in_file =
            |reason: String| Error::fatal(format!("secret file {}: {reason}", path.display()));
        let size = std::fs::metadata(path).map_err(|e| in_file(e.to_string()))?.len();
        // Two digits for each byte, of two bytes each in UTF-16, and space for blanks.
        if size > 8 * Self::LENGTH_MAX as u64 {
            return Err(in_file(format!("{size} bytes are too many for a secret")));
        }
        let bytes = std::fs::read(path).map_err(|e| in_file(e.to_string()))?;
        let text = codec::text::decode(&bytes).map_err(|e| in_file(e.to_string()))?;
        Self::from_text(&text).map_err(|e| in_file(e.to_string()))
    }

    /// Gives the text form that [`Secret::from_text`] reads, to be written to a file that only its owner can read.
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
        assert!(text.contains("line 1 looks like Windows-1252"), "{text}");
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
            // As `quorate keygen > file` leaves it in PowerShell.
            let wide: Vec<u8> = text.encode_utf16().flat_map(u16::to_le_bytes).collect();
            std::fs::write(&path, wide).unwrap();
            assert_eq!(Secret::read(&path).unwrap(), secret, "{text} in UTF-16");
        }
        assert!(Secret::from_text(&format!("\"{digits}'")).is_err());
    }
}
