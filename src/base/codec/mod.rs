//! Encodes and decodes values for the wire, the log and snapshots.
//!
//! The only user of `bincode`. Invariant: decoding never panics, never allocates more than
//! [`LIMIT`], and refuses trailing bytes.

pub mod double;
pub mod text;

use bytes::{BufMut, Bytes, BytesMut};
use serde::{Serialize, de::DeserializeOwned};

/// Maximum memory that decoding one value may allocate. Frames are capped well below this; the
/// limit guards against a forged length inside a frame.
pub const LIMIT: usize = 256 * 1024 * 1024;

/// The format version that every encoded value begins with.
pub const VERSION: u8 = 1;

/// From this length on, an argument of a request has its own allocation, which a command can share.
pub const SHARED_LEN_MIN: usize = 512;

/// A field of at least this many bytes gets as much spare room behind it in the buffer.
const LONG_FIELD_LEN: usize = 1024;

const fn config() -> impl bincode::config::Config {
    bincode::config::standard().with_limit::<LIMIT>()
}

/// Encodes `value`: one version byte, then bincode 2 with variable-length integers, little endian.
///
/// # Panics
/// Panics if `value` cannot be encoded. For plain data, this is a bug in the type.
#[must_use]
pub fn encode<T: Serialize>(value: &T) -> Bytes {
    let mut buffer = BytesMut::with_capacity(256);
    encode_into(value, &mut buffer);
    buffer.freeze()
}

/// Appends the encoding of `value` to `buffer`.
///
/// # Panics
/// See [`encode`].
pub fn encode_into<T: Serialize>(value: &T, buffer: &mut BytesMut) {
    buffer.put_u8(VERSION);
    bincode::serde::encode_into_writer(value, Appender(buffer), config())
        .expect("plain data is encodable and a memory buffer takes it");
}

/// Unlike `BufMut::writer`, this lets the compiler store a small field without calling `memcpy`.
struct Appender<'a>(&'a mut BytesMut);

impl bincode::enc::write::Writer for Appender<'_> {
    #[inline]
    fn write(&mut self, bytes: &[u8]) -> Result<(), bincode::error::EncodeError> {
        if bytes.len() >= LONG_FIELD_LEN {
            // With an exact fit, the next small field would make the buffer double, and copy it.
            self.0.reserve(bytes.len() + LONG_FIELD_LEN);
        }
        self.0.extend_from_slice(bytes);
        Ok(())
    }
}

/// Returns the length of the output of [`encode`] for `value`, without allocating it.
///
/// # Panics
/// See [`encode`].
#[must_use]
pub fn size_of<T: Serialize>(value: &T) -> usize {
    Counter::of(value).bytes
}

/// Estimates the memory of `value`, which for small fields is many times their encoded size.
///
/// # Panics
/// See [`encode`].
#[must_use]
pub fn size_in_memory<T: Serialize>(value: &T) -> usize {
    // A byte string is written in two parts, and takes 32 bytes and the rounding of its allocation.
    // The same amount covers the padding of an enum with a few numbers.
    const BYTES_PER_PART: usize = 24;
    let Counter { bytes, parts } = Counter::of(value);
    bytes.saturating_add(parts.saturating_mul(BYTES_PER_PART))
}

/// Counts the bytes of an encoding, and the numbers, tags and strings in which they are written.
struct Counter {
    bytes: usize,
    parts: usize,
}

impl Counter {
    fn of<T: Serialize>(value: &T) -> Self {
        let mut counter = Self { bytes: 1, parts: 0 };
        bincode::serde::encode_into_writer(value, &mut counter, config())
            .expect("plain data is encodable and a counter takes it");
        counter
    }
}

impl bincode::enc::write::Writer for Counter {
    #[inline]
    fn write(&mut self, bytes: &[u8]) -> Result<(), bincode::error::EncodeError> {
        self.bytes += bytes.len();
        self.parts += 1;
        Ok(())
    }
}

/// Decodes a value that occupies all of `bytes`.
///
/// # Errors
/// Fails on a version mismatch, malformed input or trailing bytes.
pub fn decode<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, Error> {
    match decode_prefix(bytes)? {
        (value, 0) => Ok(value),
        (_, count) => Err(Error::Trailing { count }),
    }
}

/// Decodes a value from the start of `bytes`. Also returns the number of bytes left.
pub fn decode_prefix<T: DeserializeOwned>(bytes: &[u8]) -> Result<(T, usize), Error> {
    let (&version, rest) = bytes.split_first().ok_or(Error::Empty)?;
    if version != VERSION {
        return Err(Error::Version { found: version });
    }
    let (value, used) = bincode::serde::decode_from_slice(rest, config())?;
    Ok((value, rest.len().saturating_sub(used)))
}

/// Reads a 64-bit integer as Redis does: no spaces, no leading `+` or zeros, no `-0`.
/// Source: Redis 7.2, `string2ll`.
#[must_use]
#[inline]
pub fn parse_integer(text: &[u8]) -> Option<i64> {
    let (negative, digits) = match text {
        [b'-', digits @ ..] => (true, digits),
        digits => (false, digits),
    };
    match digits {
        [b'0'] => return (!negative).then_some(0),
        [b'1'..=b'9', ..] => {}
        _ => return None,
    }
    let mut number: i64 = 0;
    for digit in digits {
        let digit = digit.wrapping_sub(b'0');
        if digit > 9 {
            return None;
        }
        let shifted = number.checked_mul(10)?;
        // Accumulate as a negative number, so that `i64::MIN` fits.
        number = shifted.checked_sub(i64::from(digit))?;
    }
    if negative { Some(number) } else { number.checked_neg() }
}

/// A decoding error. Retrying will not help: the sender is faulty or runs another version.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The input is empty.
    #[error("empty input")]
    Empty,
    /// Written by another format version.
    #[error("format version {found}, this node reads version {VERSION}")]
    Version {
        /// The version in the input.
        found: u8,
    },
    /// The input continues after the value.
    #[error("{count} bytes left over behind the value")]
    Trailing {
        /// The number of trailing bytes.
        count: usize,
    },
    /// The input is not a valid encoding of the type.
    #[error("malformed value: {0}")]
    Malformed(#[from] bincode::error::DecodeError),
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_value_survives_the_round_trip() {
        let value = (7u64, "text".to_owned(), Bytes::from_static(b"\x00\xff"));
        let bytes = encode(&value);
        assert_eq!(size_of(&value), bytes.len());
        assert_eq!(decode::<(u64, String, Bytes)>(&bytes).unwrap(), value);
    }

    #[test]
    fn hostile_input_is_refused() {
        assert!(matches!(decode::<u8>(b""), Err(Error::Empty)));
        assert!(matches!(decode::<u8>(b"\x09\x01"), Err(Error::Version { found: 9 })));
        assert!(matches!(decode::<u8>(b"\x01\x01\x01"), Err(Error::Trailing { count: 1 })));
        let claims_a_tebibyte = [1, 253, 0, 0, 0, 0, 0, 1, 0, 0];
        assert!(matches!(decode::<Vec<u64>>(&claims_a_tebibyte), Err(Error::Malformed(_))));
        assert!(matches!(decode::<String>(&claims_a_tebibyte), Err(Error::Malformed(_))));
        assert!(matches!(decode::<Bytes>(&claims_a_tebibyte), Err(Error::Malformed(_))));
    }
}
