//! Writes values in the plainest encodings, which old versions of Redis can read.
//!
//! Writes counts, strings, scores, and the frame of a file or payload. The caller writes a
//! collection's elements piece by piece. Invariant: nothing is compressed or packed, so Redis 5
//! reads everything that it supports. Expiring fields need Redis 7.4, and the counters of streams
//! need Redis 7.0.

use super::crc::crc64;

/// What stands behind a key, as it is written here.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    /// One string.
    String,
    /// A count, and so many strings.
    List,
    /// A count, and so many strings.
    Set,
    /// A count, and so many pairs of a string and a score.
    Sorted,
    /// A count, and so many pairs of strings.
    Hash,
    /// The earliest deadline (`i64`), a count, and so many fields as [`put_field`] writes them.
    ExpiringHash,
    /// What [`super::Stream::put`] writes.
    Stream,
}

impl Kind {
    /// The number of the type in the format.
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

/// The first version of the format that has a type, but none before that of Redis 5.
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

/// Writes the score of a member that was written before it.
pub fn put_score(out: &mut Vec<u8>, score: f64) {
    out.extend(score.to_le_bytes());
}

/// Writes a field of a hash whose earliest deadline is `first`.
pub fn put_field(out: &mut Vec<u8>, first: u64, name: &[u8], value: &[u8], deadline: Option<u64>) {
    put_count(out, deadline.map_or(0, |at| at.saturating_sub(first).saturating_add(1)));
    put_text(out, name);
    put_text(out, value);
}

/// Ends what `DUMP` gives: `payload` has the type's number and the value.
pub fn end_payload(payload: &mut Vec<u8>) {
    let version = version_of(payload);
    seal_payload(payload, version);
}

/// Appends a version and the checksum.
pub(crate) fn seal_payload(payload: &mut Vec<u8>, version: u16) {
    payload.extend(version.to_le_bytes());
    let checksum = crc64(0, payload);
    payload.extend(checksum.to_le_bytes());
}

/// Makes the bytes of a file, piece by piece.
#[derive(Debug, Default)]
pub struct FileWriter {
    checksum: u64,
}

impl FileWriter {
    /// How a file begins. It claims the version of Redis 5, since each type that a later one brought has a number of its own.
    #[must_use]
    pub fn begin() -> Vec<u8> {
        b"REDIS0009".to_vec()
    }

    /// Begins a database.
    pub fn put_database(out: &mut Vec<u8>, number: u8) {
        out.push(254);
        put_count(out, number.into());
    }

    /// Begins a key, behind which its value is to be written. The deadline is in milliseconds since the Unix epoch.
    pub fn put_key(out: &mut Vec<u8>, kind: Kind, key: &[u8], deadline: Option<u64>) {
        Self::put_head(out, kind.number(), key, deadline);
    }

    /// The same for a type by its number.
    pub(super) fn put_head(out: &mut Vec<u8>, kind: u8, key: &[u8], deadline: Option<u64>) {
        if let Some(deadline) = deadline {
            out.push(252);
            out.extend(deadline.to_le_bytes());
        }
        out.push(kind);
        put_text(out, key);
    }

    /// Takes the next bytes of the file into account.
    pub fn add(&mut self, piece: &[u8]) {
        self.checksum = crc64(self.checksum, piece);
    }

    /// Tells whether a piece has the form that [`FileWriter::end`] gives.
    pub(crate) const fn is_end(piece: &[u8]) -> bool {
        matches!(piece, [255, _, _, _, _, _, _, _, _])
    }

    /// How it ends.
    #[must_use]
    pub fn end(mut self) -> Vec<u8> {
        let mut out = vec![255];
        self.add(&out);
        out.extend(self.checksum.to_le_bytes());
        out
    }
}
