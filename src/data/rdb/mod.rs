//! Converts between plain data and Redis' own formats: `DUMP` payloads and RDB files.
//!
//! Reads every encoding of Redis 2.4 to 8.12 and Valkey 8 to 9.2, and writes the simplest ones.
//! Independent of the keyspace and the file system. No input causes a panic, and allocations are
//! bounded by the bytes actually read, not by declared lengths.
//!
//! ```text
//! file     "REDIS" | version, four digits | aux field, database, key … | 255 | CRC64, u64
//! key      deadline? | idle time? | frequency? | type, u8 | name | value
//! payload  type, u8 | value | version, u16 | CRC64 of all before it, u64          what DUMP gives
//! ```
//!
//! Source: Redis 7.2, `rdb.h`, and <https://rdb.fnordig.de/file_format.html>.
//!
//! # Reading a file
//!
//! Files of Redis 2.4 to 8.12 and of Valkey up to 9.2 are accepted, including their functions. A
//! restore refuses a file that has:
//!
//! - a later RDB version;
//! - an array, a compressed bitmap, a set with expiring members, a path hash, or a module's key;
//! - a slot that Valkey was importing, or commands of its replication stream;
//! - Valkey's compression of the whole file, with LZ4 or Zstandard;
//! - a string larger than `cluster.value_max`;
//! - a function library that does not load.
//!
//! Module data outside keys, the marks of `BLESS` and the records of `XADD` with `IDMP` are
//! skipped. Pending entries of streams keep their age, and those that `XNACK` has released can be
//! claimed at once. If Colyseus' keys are in another database than 0 or under a prefix, a warning
//! names the options that a presence needs to see them. Hashes with a template, as from `HIMPORT`,
//! become ordinary hashes.
//!
//! The newest formats were tested as files, payloads and replication streams of Redis 8.8.0 (RDB
//! version 14), 8.10.0 (15) and 8.12.2 (17), and of Valkey 9.1.0 (80) and 9.2.2 (81). Only previews
//! of Redis 8.12 write version 16, which was taken from their source.
//!
//! # Writing a file
//!
//! A file that quorate writes has neither bound state nor users, and loads in Redis 5 and later. If
//! it has streams or functions, it needs Redis 7. If it has hash fields that expire, it needs Redis
//! 7.4, or `--format valkey` for Valkey 9.

mod crc;
mod cursor;
mod file;
mod input;
mod libraries;
mod listpack;
mod lzf;
mod packed;
mod payload;
mod read;
mod stream;
mod templates;
mod valkey;
mod write;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

pub use self::file::{FileEntry, FileReader, LeftOut, excerpt, is_file};
pub use self::input::{Error, Limits};
pub use self::libraries::dump_libraries;
pub(crate) use self::libraries::{put_library, restore_libraries};
pub use self::payload::restore;
pub use self::stream::{Consumer, Group, Pending, Stream, StreamEntry, StreamId};
pub use self::valkey::file_for_valkey;
pub use self::valkey::payload_for_valkey;
#[cfg(test)]
pub(crate) use self::write::seal_payload;
pub use self::write::{FileWriter, Kind, end_payload, put_count, put_field, put_score, put_text};

/// A decoded value. Elements are in file order, and may contain duplicates.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum Value {
    /// A string.
    String(Bytes),
    /// The elements of a list, from left to right.
    List(Vec<Bytes>),
    /// The members of a set.
    Set(Vec<Bytes>),
    /// The members of a sorted set with their scores, none of which is NaN.
    Sorted(Vec<(Bytes, f64)>),
    /// The fields of a hash.
    Hash(Vec<Field>),
    /// A stream.
    Stream(Box<Stream>),
}

/// A field of a hash.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Field {
    /// The field name.
    pub name: Bytes,
    /// The value.
    pub value: Bytes,
    /// The expiry time, in milliseconds since the Unix epoch.
    pub deadline: Option<u64>,
}

impl Value {
    /// Returns the number of elements; 1 for a string.
    #[must_use]
    pub fn len(&self) -> usize {
        match self {
            Self::String(_) => 1,
            Self::List(elements) | Self::Set(elements) => elements.len(),
            Self::Sorted(members) => members.len(),
            Self::Hash(fields) => fields.len(),
            Self::Stream(stream) => stream.entries.len(),
        }
    }

    /// Returns `true` for an empty collection, which no key can hold. Always `false` for a stream.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.len() == 0 && !matches!(self, Self::Stream(_))
    }

    /// Returns `true` for a hash with expiring fields, which Redis and Valkey encode differently.
    #[must_use]
    pub fn has_expiring_fields(&self) -> bool {
        matches!(self, Self::Hash(fields) if fields.iter().any(|field| field.deadline.is_some()))
    }
}

#[cfg(test)]
mod tests;
