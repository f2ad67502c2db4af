//! Grammar, table rows and parsers of database-wide commands such as KEYS, SCAN and FLUSHDB.
//!
//! Their effect is in `keyspace/keys/database.rs`. Invariant: a database number in a parsed command
//! is valid.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::key::database_number;
use crate::command::Command;
use crate::command::arguments::{Arguments, parse_integer};
use crate::command::reply::Error;
use crate::command::scan::Page;
use crate::command::table::{Rows, Spec};

/// A command on all keys of a database.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum DatabaseCommand {
    /// Lists the keys that match a pattern.
    ///
    /// ```text
    /// KEYS pattern
    /// ```
    ///
    /// Reply: an array, in unspecified order. Cost: O(all keys). Source:
    /// <https://redis.io/commands/keys>, Redis 7.2.
    Keys {
        /// The pattern; see [`crate::command::glob`].
        pattern: Bytes,
    },
    /// Iterates over the keys in pages. A key present throughout is returned at least once.
    ///
    /// ```text
    /// SCAN cursor [MATCH pattern] [COUNT count] [TYPE type]
    /// ```
    ///
    /// Reply: the cursor of the next page, 0 after the last one, and an array of keys, which may be
    /// empty. Cost: O(count). Source: <https://redis.io/commands/scan>, Redis 7.2.
    Scan {
        /// The cursor, pattern and count.
        page: Page,
        /// The `TYPE` filter.
        kind: Option<Bytes>,
    },
    /// Returns a random key.
    ///
    /// ```text
    /// RANDOMKEY
    /// ```
    ///
    /// Reply: a key, or nil. Cost: O(shards). Source: <https://redis.io/commands/randomkey>, Redis
    /// 7.2.
    Random,
    /// Counts the keys.
    ///
    /// ```text
    /// DBSIZE
    /// ```
    ///
    /// Reply: the count. Cost: O(expired keys not yet removed). Source:
    /// <https://redis.io/commands/dbsize>, Redis 7.2.
    Size,
    /// Deletes all keys.
    ///
    /// ```text
    /// FLUSHDB [ASYNC | SYNC]    FLUSHALL [ASYNC | SYNC]
    /// ```
    ///
    /// Reply: `OK`. Cost: O(keys), even with `ASYNC`. Source: <https://redis.io/commands/flushdb>,
    /// Redis 7.2.
    Flush {
        /// Whether to flush all databases (`FLUSHALL`).
        all: bool,
    },
    /// Exchanges the keys of two databases.
    ///
    /// ```text
    /// SWAPDB number number
    /// ```
    ///
    /// Reply: `OK`. Cost: O(1), plus at most 16,384 steps to invalidate watched keys. Source:
    /// <https://redis.io/commands/swapdb>, Redis 7.2.
    Swap {
        /// The first database.
        one: u8,
        /// The second database, which may equal the first.
        other: u8,
    },
}

impl DatabaseCommand {
    /// Returns `true` if the command may change the state.
    #[must_use]
    pub const fn is_write(&self) -> bool {
        match self {
            Self::Flush { .. } | Self::Swap { .. } => true,
            Self::Keys { .. } | Self::Scan { .. } | Self::Random | Self::Size => false,
        }
    }
}

const GENERIC: Rows = Rows("generic");
const SERVER: Rows = Rows("server");

pub(in crate::command) const SPECS: &[Spec] = &[
    GENERIC.keyless("keys", 2, "readonly", "Lists the keys that match a pattern.", keys),
    GENERIC.keyless("scan", -2, "readonly", "Walks the keys page by page.", scan),
    GENERIC.keyless("randomkey", 1, "readonly", "Gives any key.", random),
    SERVER.keyless("dbsize", 1, "readonly fast", "Counts the keys of the database.", size),
    SERVER.keyless("flushdb", -1, "write", "Deletes all keys of the database.", flush),
    SERVER.keyless("flushall", -1, "write", "Deletes all keys of all databases.", flush),
    SERVER.keyless("swapdb", 3, "write fast", "Exchanges the keys of two databases.", swap),
];

fn keys(arguments: &mut Arguments<'_>) -> Result<Command, Error> {
    Ok(Command::Database(DatabaseCommand::Keys { pattern: arguments.take()? }))
}

fn scan(arguments: &mut Arguments<'_>) -> Result<Command, Error> {
    let cursor = Page::cursor(arguments)?;
    let mut page = Page::new(cursor);
    let mut kind = None;
    while !arguments.is_empty() {
        if arguments.keyword("type") {
            kind = Some(arguments.take().map_err(|_| Error::Syntax)?);
        } else if !page.option(arguments)? {
            return Err(Error::Syntax);
        }
    }
    Ok(Command::Database(DatabaseCommand::Scan { page, kind }))
}

fn random(_: &mut Arguments<'_>) -> Result<Command, Error> {
    Ok(Command::Database(DatabaseCommand::Random))
}

fn size(_: &mut Arguments<'_>) -> Result<Command, Error> {
    Ok(Command::Database(DatabaseCommand::Size))
}

fn flush(arguments: &mut Arguments<'_>) -> Result<Command, Error> {
    if !arguments.is_empty() && !arguments.keyword("async") && !arguments.keyword("sync") {
        return Err(Error::Syntax);
    }
    arguments.end()?;
    Ok(Command::Database(DatabaseCommand::Flush { all: arguments.name() == "flushall" }))
}

fn swap(arguments: &mut Arguments<'_>) -> Result<Command, Error> {
    let one = arguments.take()?;
    let other = arguments.take()?;
    let number = |text: &[u8], message| parse_integer(text).ok_or(Error::text(message));
    let one = number(&one, "ERR invalid first DB index")?;
    let other = number(&other, "ERR invalid second DB index")?;
    let one = database_number(one)?;
    let other = database_number(other)?;
    Ok(Command::Database(DatabaseCommand::Swap { one, other }))
}
