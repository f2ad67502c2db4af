//! Reads numbers, lengths and strings, tracking the offset and the checksum.
//!
//! Enforces the per-value limits. Allocations are bounded by [`lzf::RATIO_MAX`] times the bytes
//! actually read, not by declared lengths.

use std::io::{self, ErrorKind, Read};

use bytes::Bytes;

use super::crc::crc64;
use super::lzf;

/// An error from decoding RDB data. Do not retry.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// Reading from the source failed.
    #[error("read failed after byte {offset}: {source}")]
    Io {
        /// The number of bytes read.
        offset: u64,
        /// The I/O error.
        source: io::Error,
    },
    /// The data is truncated.
    #[error("cut short at byte {offset}")]
    Short {
        /// The number of bytes read.
        offset: u64,
    },
    /// The data is corrupt.
    #[error("{what} before byte {offset}")]
    Damaged {
        /// The byte offset at which the problem was detected.
        offset: u64,
        /// A description of the problem.
        what: &'static str,
    },
    /// The data has an unsupported version, or is not in RDB format.
    #[error(
        "RDB version {found} is not supported; the latest that can be read is {known} ({})",
        if super::valkey::is_version(*.known) { "Valkey 9.2" } else { "Redis 8.12" }
    )]
    Version {
        /// The version of the data.
        found: u32,
        /// The latest supported version.
        known: u32,
    },
    /// The data contains a value of a Redis module type.
    #[error(
        "the key '{key}' holds a value of the module type '{name}', which only Redis with that module can read"
    )]
    Module {
        /// The key; empty where it is not known.
        key: String,
        /// The name of the type.
        name: String,
    },
    /// The data contains a value of a type that quorate does not have.
    #[error("{} (RDB type {kind}) before byte {offset} is not supported", type_name(*.kind))]
    Unknown {
        /// The byte offset at which the problem was detected.
        offset: u64,
        /// The type code.
        kind: u8,
    },
    /// A value exceeds a limit.
    #[error("a value of more than {limit} {what}, which is the limit")]
    TooLarge {
        /// `bytes` or `elements`.
        what: &'static str,
        /// The limit that was exceeded.
        limit: u64,
    },
}

/// Names a type that is not read. Redis' type 23 is read, so that code is always Valkey's.
const fn type_name(kind: u8) -> &'static str {
    match kind {
        23 => "a path hash",
        28 => "an array",
        33 => "a compressed bitmap",
        34 | 35 => "a set with expiring members",
        36 => "a GCRA rate limit",
        _ => "an unknown type",
    }
}

/// Size limits for one value.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Limits {
    /// The maximum total size of the uncompressed elements.
    pub bytes: u64,
    /// The maximum number of elements. A hash field counts as two.
    pub elements: u64,
}

impl Limits {
    /// No limits, for trusted input such as a file supplied by the operator.
    pub const NONE: Self = Self { bytes: u64::MAX, elements: u64::MAX };
}

enum Length {
    Count(u64),
    /// A special string encoding: an integer, or LZF.
    Special(u8),
}

/// A reader that tracks the offset, the checksum and the limits of the current value.
#[derive(Debug)]
pub(super) struct Input<R> {
    source: R,
    offset: u64,
    checksum: u64,
    limits: Limits,
    /// The remaining budget of the current value.
    budget: Limits,
}

/// Maximum allocation for a string before its bytes have arrived.
const PREALLOC_MAX: u64 = 64 * 1024;

impl<R: Read> Input<R> {
    pub(super) const fn new(source: R, limits: Limits) -> Self {
        Self { source, offset: 0, checksum: 0, limits, budget: limits }
    }

    pub(super) const fn offset(&self) -> u64 {
        self.offset
    }

    pub(super) const fn checksum(&self) -> u64 {
        self.checksum
    }

    pub(super) const fn begin_value(&mut self) {
        self.budget = self.limits;
    }

    pub(super) const fn damaged(&self, what: &'static str) -> Error {
        Error::Damaged { offset: self.offset, what }
    }

    fn io_error(&self, source: io::Error) -> Error {
        let offset = self.offset;
        let is_end = source.kind() == ErrorKind::UnexpectedEof;
        if is_end { Error::Short { offset } } else { Error::Io { offset, source } }
    }

    fn advance(&mut self, bytes: &[u8]) {
        self.offset = self.offset.saturating_add(bytes.len() as u64);
        self.checksum = crc64(self.checksum, bytes);
    }

    pub(super) fn array<const N: usize>(&mut self) -> Result<[u8; N], Error> {
        let mut bytes = [0; N];
        self.source.read_exact(&mut bytes).map_err(|error| self.io_error(error))?;
        self.advance(&bytes);
        Ok(bytes)
    }

    pub(super) fn byte(&mut self) -> Result<u8, Error> {
        self.array().map(|[byte]| byte)
    }

    pub(super) fn number(&mut self) -> Result<u64, Error> {
        self.array().map(u64::from_le_bytes)
    }

    pub(super) fn charge_elements(&mut self, count: u64) -> Result<(), Error> {
        let remaining = self.budget.elements.checked_sub(count);
        let limit = self.limits.elements;
        self.budget.elements = remaining.ok_or(Error::TooLarge { what: "elements", limit })?;
        Ok(())
    }

    pub(super) fn elements_max(&self) -> usize {
        usize::try_from(self.limits.elements).unwrap_or(usize::MAX)
    }

    fn charge_bytes(&mut self, bytes: u64) -> Result<(), Error> {
        let remaining = self.budget.bytes.checked_sub(bytes);
        self.budget.bytes =
            remaining.ok_or(Error::TooLarge { what: "bytes", limit: self.limits.bytes })?;
        Ok(())
    }

    fn bytes(&mut self, count: u64) -> Result<Vec<u8>, Error> {
        let capacity = usize::try_from(count.min(PREALLOC_MAX)).unwrap_or_default();
        let mut bytes = Vec::with_capacity(capacity);
        let read = self.source.by_ref().take(count).read_to_end(&mut bytes);
        let read = read.map_err(|error| self.io_error(error))?;
        self.advance(&bytes);
        if (read as u64) < count {
            return Err(Error::Short { offset: self.offset });
        }
        Ok(bytes)
    }

    fn any_length(&mut self) -> Result<Length, Error> {
        let first = self.byte()?;
        let low = first & 0x3f;
        Ok(match (first >> 6, low) {
            (0, _) => Length::Count(low.into()),
            (1, _) => Length::Count(u64::from(low) << 8 | u64::from(self.byte()?)),
            (2, 0) => Length::Count(u32::from_be_bytes(self.array()?).into()),
            (2, 1) => Length::Count(u64::from_be_bytes(self.array()?)),
            (2, _) => return Err(self.damaged("a length of an unknown form")),
            _ => Length::Special(low),
        })
    }

    /// Reads a length-encoded integer.
    pub(super) fn length(&mut self) -> Result<u64, Error> {
        match self.any_length()? {
            Length::Count(count) => Ok(count),
            Length::Special(_) => Err(self.damaged("a string in place of a length")),
        }
    }

    /// Reads a string in any encoding.
    pub(super) fn text(&mut self) -> Result<Bytes, Error> {
        let number = match self.any_length()? {
            Length::Count(count) => {
                self.charge_bytes(count)?;
                return self.bytes(count).map(Bytes::from);
            }
            Length::Special(0) => i8::from_le_bytes(self.array()?).into(),
            Length::Special(1) => i16::from_le_bytes(self.array()?).into(),
            Length::Special(2) => i32::from_le_bytes(self.array()?),
            Length::Special(3) => return self.compressed(),
            Length::Special(_) => return Err(self.damaged("a string of an unknown form")),
        };
        Ok(Bytes::from(number.to_string()))
    }

    /// Reads a count, and that many strings.
    pub(super) fn texts(&mut self) -> Result<Vec<Bytes>, Error> {
        let count = self.length()?;
        self.counted_texts(count)
    }

    pub(super) fn counted_texts(&mut self, count: u64) -> Result<Vec<Bytes>, Error> {
        (0..count).map(|_| self.charge_elements(1).and_then(|()| self.text())).collect()
    }

    fn compressed(&mut self) -> Result<Bytes, Error> {
        const DAMAGED: &str = "a compressed string that cannot be read";
        let packed_len = self.length()?;
        let raw_len = self.length()?;
        self.charge_bytes(raw_len)?;
        let packed = self.bytes(packed_len)?;
        // Reject impossible ratios before `decompress` allocates the declared length.
        let length =
            Some(raw_len).filter(|raw_len| *raw_len <= packed_len.saturating_mul(lzf::RATIO_MAX));
        let length = length.and_then(|length| usize::try_from(length).ok());
        let text = length.and_then(|length| lzf::decompress(&packed, length));
        text.map(Bytes::from).ok_or_else(|| self.damaged(DAMAGED))
    }
}
