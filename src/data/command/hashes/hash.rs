//! Grammar, table rows and parsers of the hash commands.
//!
//! Their effect is in `keyspace/hashes/hash.rs`. Invariant: a parsed command has at least one field
//! or pair where Redis requires one.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::field_expire::FieldCommand;
use crate::command::Command;
use crate::command::arguments::Arguments;
use crate::command::number::Float;
use crate::command::random::signed_count;
use crate::command::reply::Error;
use crate::command::scan::Page;
use crate::command::table::{Rows, Spec};

/// A command on one hash.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum HashCommand {
    /// Sets fields, overwriting existing values.
    ///
    /// ```text
    /// HSET key field value [field value …]
    /// HMSET key field value [field value …]
    /// ```
    ///
    /// Reply: the number of new fields; `OK` for `HMSET`. Cost: O(1) per field. Source:
    /// <https://redis.io/commands/hset>, Redis 7.2.
    Set {
        /// The key.
        key: Bytes,
        /// Fields with their values.
        pairs: Vec<(Bytes, Bytes)>,
        /// Whether to reply `OK`, as `HMSET` does.
        reply_ok: bool,
    },
    /// Sets a field if it does not exist.
    ///
    /// ```text
    /// HSETNX key field value
    /// ```
    ///
    /// Reply: 1 if it was set, else 0. Cost: O(1).
    /// Source: <https://redis.io/commands/hsetnx>, Redis 7.2.
    SetIfAbsent {
        /// The key.
        key: Bytes,
        /// The field.
        field: Bytes,
        /// The value.
        value: Bytes,
    },
    /// Returns the value of a field.
    ///
    /// ```text
    /// HGET key field
    /// ```
    ///
    /// Reply: the value, or nil. Cost: O(1).
    /// Source: <https://redis.io/commands/hget>, Redis 7.2.
    Get {
        /// The key.
        key: Bytes,
        /// The field.
        field: Bytes,
    },
    /// Returns the values of fields.
    ///
    /// ```text
    /// HMGET key field [field …]
    /// ```
    ///
    /// Reply: an array of values or nil. Cost: O(1) per field. Source:
    /// <https://redis.io/commands/hmget>, Redis 7.2.
    GetEach {
        /// The key.
        key: Bytes,
        /// The fields.
        fields: Vec<Bytes>,
    },
    /// Returns all fields with their values.
    ///
    /// ```text
    /// HGETALL key
    /// ```
    ///
    /// Reply: a map, in the order in which the fields were first set. Cost: O(fields).
    /// Source: <https://redis.io/commands/hgetall>, Redis 7.2.
    GetAll {
        /// The key.
        key: Bytes,
    },
    /// Removes fields, and the key once empty. The last field moves into each freed position.
    ///
    /// ```text
    /// HDEL key field [field …]
    /// ```
    ///
    /// Reply: the number of fields removed. Cost: O(1) per field. Source:
    /// <https://redis.io/commands/hdel>, Redis 7.2.
    Delete {
        /// The key.
        key: Bytes,
        /// The fields.
        fields: Vec<Bytes>,
    },
    /// Checks whether a field exists.
    ///
    /// ```text
    /// HEXISTS key field
    /// ```
    ///
    /// Reply: 1 or 0. Cost: O(1).
    /// Source: <https://redis.io/commands/hexists>, Redis 7.2.
    Contains {
        /// The key.
        key: Bytes,
        /// The field.
        field: Bytes,
    },
    /// Counts the fields.
    ///
    /// ```text
    /// HLEN key
    /// ```
    ///
    /// Reply: the count. Cost: O(1). Source: <https://redis.io/commands/hlen>, Redis 7.2.
    Length {
        /// The key.
        key: Bytes,
    },
    /// Returns all fields.
    ///
    /// ```text
    /// HKEYS key
    /// ```
    ///
    /// Reply: an array. Cost: O(fields).
    /// Source: <https://redis.io/commands/hkeys>, Redis 7.2.
    Fields {
        /// The key.
        key: Bytes,
    },
    /// Returns all values.
    ///
    /// ```text
    /// HVALS key
    /// ```
    ///
    /// Reply: an array. Cost: O(fields).
    /// Source: <https://redis.io/commands/hvals>, Redis 7.2.
    Values {
        /// The key.
        key: Bytes,
    },
    /// Increments the integer in a field. A missing field counts as 0.
    ///
    /// ```text
    /// HINCRBY key field increment
    /// ```
    ///
    /// Reply: the sum. Cost: O(1).
    /// Source: <https://redis.io/commands/hincrby>, Redis 7.2.
    Increment {
        /// The key.
        key: Bytes,
        /// The field.
        field: Bytes,
        /// The amount to add.
        increment: i64,
    },
    /// Increments the float in a field. A missing field counts as 0.
    ///
    /// ```text
    /// HINCRBYFLOAT key field increment
    /// ```
    ///
    /// Reply: the sum, as text. Cost: O(1).
    /// Source: <https://redis.io/commands/hincrbyfloat>, Redis 7.2.
    IncrementFloat {
        /// The key.
        key: Bytes,
        /// The field.
        field: Bytes,
        /// The amount to add: a finite number, as text.
        increment: Bytes,
    },
    /// Returns the length of the value of a field.
    ///
    /// ```text
    /// HSTRLEN key field
    /// ```
    ///
    /// Reply: the length in bytes, or 0 if the field is missing. Cost: O(1). Source:
    /// <https://redis.io/commands/hstrlen>, Redis 7.2.
    ValueLength {
        /// The key.
        key: Bytes,
        /// The field.
        field: Bytes,
    },
    /// Iterates over the fields in pages. A field present throughout is returned at least once.
    ///
    /// ```text
    /// HSCAN key cursor [MATCH pattern] [COUNT count]
    /// ```
    ///
    /// Reply: the next cursor, 0 at the end, and an array of alternating fields and values. A hash
    /// of up to 128 fields comes in one page. Cost: O(count). Source:
    /// <https://redis.io/commands/hscan>, Redis 7.2.
    Scan {
        /// The key.
        key: Bytes,
        /// The cursor, pattern and count.
        page: Page,
    },
    /// Returns random fields without removing them.
    ///
    /// ```text
    /// HRANDFIELD key [count [WITHVALUES]]
    /// ```
    ///
    /// Reply: a field or nil; an array with a count; pairs with `WITHVALUES`. Cost: O(count log
    /// count). Source: <https://redis.io/commands/hrandfield>, Redis 7.2.
    Random {
        /// The key.
        key: Bytes,
        /// The number of fields; a negative count allows repeats.
        count: Option<i64>,
        /// Whether to include the values.
        with_values: bool,
    },
    /// Field expiry commands.
    Timed(FieldCommand),
    /// Returns one page of the fields, without their values.
    ///
    /// ```text
    /// HSCAN key cursor [MATCH pattern] [COUNT count] NOVALUES
    /// ```
    ///
    /// Reply: the next cursor and an array of fields. Cost: O(count). Source:
    /// <https://redis.io/commands/hscan>, Redis 7.4.
    ScanFields {
        /// The key.
        key: Bytes,
        /// The cursor, pattern and count.
        page: Page,
    },
}

impl HashCommand {
    /// Returns `true` if the command may change the state.
    #[must_use]
    pub const fn is_write(&self) -> bool {
        match self {
            Self::Set { .. }
            | Self::SetIfAbsent { .. }
            | Self::Delete { .. }
            | Self::Increment { .. }
            | Self::IncrementFloat { .. } => true,
            Self::Get { .. }
            | Self::GetEach { .. }
            | Self::GetAll { .. }
            | Self::Contains { .. }
            | Self::Length { .. }
            | Self::Fields { .. }
            | Self::Values { .. }
            | Self::ValueLength { .. }
            | Self::Scan { .. }
            | Self::ScanFields { .. }
            | Self::Random { .. } => false,
            Self::Timed(command) => command.is_write(),
        }
    }

    /// Returns the key and the fields that the command names explicitly.
    #[must_use]
    pub fn named(&self) -> (&Bytes, Vec<&Bytes>) {
        match self {
            Self::Set { key, pairs, .. } | Self::Timed(FieldCommand::Set { key, pairs, .. }) => {
                (key, pairs.iter().map(|(field, _)| field).collect())
            }
            Self::SetIfAbsent { key, field, .. }
            | Self::Get { key, field }
            | Self::Contains { key, field }
            | Self::Increment { key, field, .. }
            | Self::IncrementFloat { key, field, .. }
            | Self::ValueLength { key, field } => (key, vec![field]),
            Self::GetEach { key, fields }
            | Self::Delete { key, fields }
            | Self::Timed(
                FieldCommand::Expire { key, fields, .. }
                | FieldCommand::Persist { key, fields }
                | FieldCommand::Left { key, fields, .. }
                | FieldCommand::Instant { key, fields, .. }
                | FieldCommand::GetAndExpire { key, fields, .. }
                | FieldCommand::Take { key, fields },
            ) => (key, fields.iter().collect()),
            Self::GetAll { key }
            | Self::Length { key }
            | Self::Fields { key }
            | Self::Values { key }
            | Self::Scan { key, .. }
            | Self::ScanFields { key, .. }
            | Self::Random { key, .. } => (key, Vec::new()),
        }
    }
}

const ROWS: Rows = Rows("hash");

pub(in crate::command) const SPECS: &[Spec] = &[
    ROWS.row("hset", -4, "write denyoom fast", "Sets fields of a hash.", set),
    ROWS.row("hmset", -4, "write denyoom fast", "Sets fields of a hash.", set),
    ROWS.row("hsetnx", 4, "write denyoom fast", "Sets a hash field that is absent.", set_if_absent),
    ROWS.row("hget", 3, "readonly fast", "Gives the value of a hash field.", get),
    ROWS.row("hmget", -3, "readonly fast", "Gives the values of hash fields.", get_each),
    ROWS.row("hgetall", 2, "readonly", "Gives all fields and values of a hash.", key_only),
    ROWS.row("hdel", -3, "write fast", "Removes fields of a hash.", delete),
    ROWS.row("hexists", 3, "readonly fast", "Tells whether a hash has a field.", get),
    ROWS.row("hlen", 2, "readonly fast", "Counts the fields of a hash.", key_only),
    ROWS.row("hkeys", 2, "readonly", "Gives all fields of a hash.", key_only),
    ROWS.row("hvals", 2, "readonly", "Gives all values of a hash.", key_only),
    ROWS.row("hincrby", 4, "write denyoom fast", "Adds to an integer in a hash.", increment),
    ROWS.row(
        "hincrbyfloat",
        4,
        "write denyoom fast",
        "Adds to a number in a hash.",
        increment_float,
    ),
    ROWS.row("hstrlen", 3, "readonly fast", "Gives the length of a hash value.", get),
    ROWS.row("hscan", -3, "readonly", "Walks the fields of a hash.", scan),
    ROWS.row("hrandfield", -2, "readonly", "Gives random fields of a hash.", random),
];

const fn wrap(command: HashCommand) -> Result<Command, Error> {
    Ok(Command::Hash(command))
}

fn set(arguments: &mut Arguments<'_>) -> Result<Command, Error> {
    let reply_ok = arguments.name() == "hmset";
    let key = arguments.take()?;
    let pairs = arguments.pairs()?;
    wrap(HashCommand::Set { key, pairs, reply_ok })
}

fn set_if_absent(arguments: &mut Arguments<'_>) -> Result<Command, Error> {
    let key = arguments.take()?;
    let field = arguments.take()?;
    wrap(HashCommand::SetIfAbsent { key, field, value: arguments.take()? })
}

/// Parses the commands that take a key and one field.
fn get(arguments: &mut Arguments<'_>) -> Result<Command, Error> {
    let key = arguments.take()?;
    let field = arguments.take()?;
    wrap(match arguments.name() {
        "hexists" => HashCommand::Contains { key, field },
        "hstrlen" => HashCommand::ValueLength { key, field },
        _ => HashCommand::Get { key, field },
    })
}

fn get_each(arguments: &mut Arguments<'_>) -> Result<Command, Error> {
    let key = arguments.take()?;
    let fields = arguments.remaining();
    wrap(HashCommand::GetEach { key, fields })
}

fn key_only(arguments: &mut Arguments<'_>) -> Result<Command, Error> {
    let key = arguments.take()?;
    wrap(match arguments.name() {
        "hlen" => HashCommand::Length { key },
        "hkeys" => HashCommand::Fields { key },
        "hvals" => HashCommand::Values { key },
        _ => HashCommand::GetAll { key },
    })
}

fn delete(arguments: &mut Arguments<'_>) -> Result<Command, Error> {
    let key = arguments.take()?;
    let fields = arguments.remaining();
    wrap(HashCommand::Delete { key, fields })
}

fn increment(arguments: &mut Arguments<'_>) -> Result<Command, Error> {
    let key = arguments.take()?;
    let field = arguments.take()?;
    wrap(HashCommand::Increment { key, field, increment: arguments.integer()? })
}

fn increment_float(arguments: &mut Arguments<'_>) -> Result<Command, Error> {
    let key = arguments.take()?;
    let field = arguments.take()?;
    let increment = arguments.take()?;
    if Float::parse(&increment).ok_or(Error::NotFloat)?.is_infinite() {
        return Err(Error::ValueNotFinite);
    }
    wrap(HashCommand::IncrementFloat { key, field, increment })
}

fn scan(arguments: &mut Arguments<'_>) -> Result<Command, Error> {
    let key = arguments.take()?;
    let mut page = Page::new(Page::cursor(arguments)?);
    let mut with_values = true;
    while !arguments.is_empty() {
        if arguments.keyword("novalues") {
            with_values = false;
        } else if !page.option(arguments)? {
            return Err(Error::Syntax);
        }
    }
    wrap(match with_values {
        true => HashCommand::Scan { key, page },
        false => HashCommand::ScanFields { key, page },
    })
}

fn random(arguments: &mut Arguments<'_>) -> Result<Command, Error> {
    let key = arguments.take()?;
    let count = if arguments.is_empty() { None } else { Some(signed_count(arguments)?) };
    let with_values = arguments.keyword("withvalues");
    arguments.end()?;
    // Like Redis, reject a count that would overflow when doubled for the values.
    if with_values && count.is_some_and(|count| !(i64::MIN / 2..=i64::MAX / 2).contains(&count)) {
        return Err(Error::text("ERR value is out of range"));
    }
    wrap(HashCommand::Random { key, count, with_values })
}
