//! Writes values in the plainest encodings, which old versions of Redis can read.
//!
//! Writes counts, strings, scores, and the framing of a file or payload. The caller writes a
//! collection's elements one by one. Redis 5 can read the output, except for streams (Redis 7.0)
//! and expiring hash fields (Redis 7.4).

use super::crc::crc64;

/// The encoding in which a value is written.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    /// One string.
    String,
    /// A count, followed by that many strings.
    List,
    /// A count, followed by that many strings.
    Set,
    /// A count, followed by that many pairs of a string and a score.
    Sorted,
    /// A count, followed by that many pairs of strings.
    Hash,
    /// The earliest deadline (`i64`), a count, and that many fields as [`put_field`] writes them.
    ExpiringHash,
    /// The encoding written by [`super::Stream::put`].
    Stream,
}

impl Kind {
    /// Returns the RDB type code.
    #[must_use]
    pub const fn number(self) -> u8 {
        match self {
            Self::String => 0,
            Self::List => 1,
            Self::Set => 2,
            Self::Hash => 4,
            Self::Sorted => 5,
            Self::Stream => 19,
            Self::ExpiringHash => 24,
        }
    }
}

/// Returns the oldest RDB version that supports the payload's type, at least 9 (Redis 5).
fn version_of(payload: &[u8]) -> u16 {
    match payload.first() {
        Some(24) => 12,
        Some(19) => 10,
        _ => 9,
    }
}

/// Writes a count or a length.
pub fn put_count(out: &mut Vec<u8>, count: u64) {
    let [.., high, low] = count.to_be_bytes();
    match count {
        0..64 => out.push(low),
        64..16_384 => out.extend([0x40 | high, low]),
        _ => match u32::try_from(count) {
            Ok(count) => {
                out.push(0x80);
                out.extend(count.to_be_bytes());
            }
            Err(_) => {
                out.push(0x81);
                out.extend(count.to_be_bytes());
            }
        },
    }
}

/// Writes a string.
pub fn put_text(out: &mut Vec<u8>, text: &[u8]) {
    put_count(out, text.len() as u64);
    out.extend(text);
}

/// Writes the score that follows a sorted set member.
pub fn put_score(out: &mut Vec<u8>, score: f64) {
    out.extend(score.to_le_bytes());
}

/// Writes a field of a hash whose earliest deadline is `first`.
pub fn put_field(out: &mut Vec<u8>, first: u64, name: &[u8], value: &[u8], deadline: Option<u64>) {
    put_count(out, deadline.map_or(0, |at| at.saturating_sub(first).saturating_add(1)));
    put_text(out, name);
    put_text(out, value);
}

/// Appends the `DUMP` footer to `payload`, which holds a type code and a value.
pub fn end_payload(payload: &mut Vec<u8>) {
    let version = version_of(payload);
    seal_payload(payload, version);
}

pub(crate) fn seal_payload(payload: &mut Vec<u8>, version: u16) {
    payload.extend(version.to_le_bytes());
    let checksum = crc64(0, payload);
    payload.extend(checksum.to_le_bytes());
}

/// An incremental encoder for RDB files.
#[derive(Debug, Default)]
pub struct FileWriter {
    checksum: u64,
}

impl FileWriter {
    /// Returns the file header. It always declares Redis 5's version, even if newer types follow.
    #[must_use]
    pub fn begin() -> Vec<u8> {
        b"REDIS0009".to_vec()
    }

    /// Begins a database.
    pub fn put_database(out: &mut Vec<u8>, number: u8) {
        out.push(254);
        put_count(out, number.into());
    }

    /// Writes a key, to be followed by its value. `deadline` is Unix time in milliseconds.
    pub fn put_key(out: &mut Vec<u8>, kind: Kind, key: &[u8], deadline: Option<u64>) {
        Self::put_head(out, kind.number(), key, deadline);
    }

    /// Like `put_key`, with a raw type code.
    pub(super) fn put_head(out: &mut Vec<u8>, kind: u8, key: &[u8], deadline: Option<u64>) {
        if let Some(deadline) = deadline {
            out.push(252);
            out.extend(deadline.to_le_bytes());
        }
        out.push(kind);
        put_text(out, key);
    }

    /// Adds the next bytes of the file to the checksum.
    pub fn add(&mut self, piece: &[u8]) {
        self.checksum = crc64(self.checksum, piece);
    }

    /// Returns `true` if `piece` looks like the trailer from [`FileWriter::end`].
    pub const fn is_end(piece: &[u8]) -> bool {
        matches!(piece, [255, _, _, _, _, _, _, _, _])
    }

    /// Returns the file trailer: the EOF opcode and the checksum.
    #[must_use]
    pub fn end(mut self) -> Vec<u8> {
        let mut out = vec![255];
        self.add(&out);
        out.extend(self.checksum.to_le_bytes());
        out
    }
}
