//! Reads numbers, lengths and strings, while it counts and checksums the bytes.
//!
//! Enforces the limits on one value. Invariant: it allocates only for bytes that have arrived, or
//! for at most [`lzf::RATIO_MAX`] times as many.

use std::io::{self, ErrorKind, Read};

use bytes::Bytes;

use super::crc::crc64;
use super::lzf;

/// Why bytes are no value. Give up on them.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// They cannot be had.
    #[error("cannot read on behind byte {offset}: {source}")]
    Io {
        /// How many came.
        offset: u64,
        /// What the system says.
        source: io::Error,
    },
    /// They end too early.
    #[error("cut short at byte {offset}")]
    Short {
        /// How many there are.
        offset: u64,
    },
    /// They make no sense.
    #[error("{what} before byte {offset}")]
    Damaged {
        /// Where that was found out.
        offset: u64,
        /// What is wrong.
        what: &'static str,
    },
    /// They were written by a later version of Redis, or by something else.
    #[error(
        "RDB version {found} is not supported; the latest that can be read is {known} ({})",
        if *.known == super::read::VERSION_VALKEY { "Valkey 9.1" } else { "Redis 8.8" }
    )]
    Version {
        /// Theirs.
        found: u32,
        /// The latest that can be read.
        known: u32,
    },
    /// They hold a value of a module of Redis.
    #[error(
        "the key '{key}' holds a value of the module type '{name}', which only Redis with that module can read"
    )]
    Module {
        /// The key; empty where it is not known.
        key: String,
        /// The name of the type.
        name: String,
    },
    /// They hold a type that is not known.
    #[error("the RDB type {kind} before byte {offset} is not supported")]
    Unknown {
        /// Where it was found.
        offset: u64,
        /// Its number.
        kind: u8,
    },
    /// One value is more than is allowed.
    #[error("a value of more than {limit} {what}, which is the limit")]
    TooLarge {
        /// `bytes` or `elements`.
        what: &'static str,
        /// The most there may be.
        limit: u64,
    },
}

/// How large one value may be.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Limits {
    /// The most bytes of all its elements together, uncompressed.
    pub bytes: u64,
    /// The most elements; a field of a hash counts as two.
    pub elements: u64,
}

impl Limits {
    /// No limits, for a file that the operator names.
    pub const NONE: Self = Self { bytes: u64::MAX, elements: u64::MAX };
}

/// What a length can be.
enum Length {
    Count(u64),
    /// A string in a form of its own.
    Special(u8),
}

/// Where bytes come from.
#[derive(Debug)]
pub(super) struct Input<R> {
    source: R,
    offset: u64,
    checksum: u64,
    limits: Limits,
    /// What is left of the limits for the value that is being read.
    budget: Limits,
}

/// So much memory is taken at once at most, before any byte has come.
const PREALLOC_MAX: u64 = 64 * 1024;

impl<R: Read> Input<R> {
    pub(super) const fn new(source: R, limits: Limits) -> Self {
        Self { source, offset: 0, checksum: 0, limits, budget: limits }
    }

    pub(super) const fn offset(&self) -> u64 {
        self.offset
    }

    /// The checksum of all bytes so far.
    pub(super) const fn checksum(&self) -> u64 {
        self.checksum
    }

    /// Begins another value, for which the limits hold anew.
    pub(super) const fn begin_value(&mut self) {
        self.budget = self.limits;
    }

    pub(super) const fn damaged(&self, what: &'static str) -> Error {
        Error::Damaged { offset: self.offset, what }
    }

    fn io_error(&self, source: io::Error) -> Error {
        let (offset, is_end) = (self.offset, source.kind() == ErrorKind::UnexpectedEof);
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

    /// Takes a place for so many more elements of the value.
    pub(super) fn charge_elements(&mut self, count: u64) -> Result<(), Error> {
        let remaining = self.budget.elements.checked_sub(count);
        let limit = self.limits.elements;
        self.budget.elements = remaining.ok_or(Error::TooLarge { what: "elements", limit })?;
        Ok(())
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

    /// A length or a number that is stored as one.
    pub(super) fn length(&mut self) -> Result<u64, Error> {
        match self.any_length()? {
            Length::Count(count) => Ok(count),
            Length::Special(_) => Err(self.damaged("a string in place of a length")),
        }
    }

    /// A string in any of its forms.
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

    fn compressed(&mut self) -> Result<Bytes, Error> {
        const DAMAGED: &str = "a compressed string that cannot be read";
        let (packed_len, raw_len) = (self.length()?, self.length()?);
        self.charge_bytes(raw_len)?;
        let packed = self.bytes(packed_len)?;
        let length =
            Some(raw_len).filter(|raw_len| *raw_len <= packed_len.saturating_mul(lzf::RATIO_MAX));
        let length = length.and_then(|length| usize::try_from(length).ok());
        let text = length.and_then(|length| lzf::decompress(&packed, length));
        text.map(Bytes::from).ok_or_else(|| self.damaged(DAMAGED))
    }
}
