//! Grammar, table rows and parsers of generic key commands such as DEL, RENAME, COPY and DUMP.
//!
//! Their effect is in `keyspace/keys/key.rs`. Invariant: a database number in a parsed command is
//! valid.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::expire::{Expiry, Unit};
use crate::command::Command;
use crate::command::arguments::{Arguments, parse_integer};
use crate::command::entry::DATABASES;
use crate::command::reply::Error;
use crate::command::table::{Rows, Spec};
use crate::rdb;

/// A command on keys of any type.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum KeyCommand {
    /// Deletes keys.
    ///
    /// ```text
    /// DEL key [key …]    UNLINK key [key …]
    /// ```
    ///
    /// Reply: the number of keys deleted. Cost: O(keys + elements). Source:
    /// <https://redis.io/commands/del>, Redis 7.2.
    Delete {
        /// The keys.
        keys: Vec<Bytes>,
    },
    /// Counts the keys that exist. A repeated key counts each time.
    ///
    /// ```text
    /// EXISTS key [key …]    TOUCH key [key …]
    /// ```
    ///
    /// Reply: the count. Cost: O(keys). Source: <https://redis.io/commands/exists>, Redis 7.2.
    Exists {
        /// The keys.
        keys: Vec<Bytes>,
    },
    /// Returns the type of a key.
    ///
    /// ```text
    /// TYPE key
    /// ```
    ///
    /// Reply: `string`, `list`, `set`, `zset`, `hash`, `stream` or `none`. Cost: O(1). Source:
    /// <https://redis.io/commands/type>, Redis 7.2.
    Type {
        /// The key.
        key: Bytes,
    },
    /// Renames a key, keeping its deadline.
    ///
    /// ```text
    /// RENAME key new-key    RENAMENX key new-key
    /// ```
    ///
    /// Reply: `OK`; for `RENAMENX`, 1 if renamed and 0 if the name is taken. A missing key is an
    /// error. Cost: O(1). Source: <https://redis.io/commands/rename>, Redis 7.2.
    Rename {
        /// The key.
        from: Bytes,
        /// The new name.
        to: Bytes,
        /// Whether the new name must be free (RENAMENX).
        only_new: bool,
    },
    /// Copies a key with its deadline.
    ///
    /// ```text
    /// COPY key new-key [DB number] [REPLACE]
    /// ```
    ///
    /// Reply: 1 if copied, 0 if the source is missing or the destination exists. Cost: O(1);
    /// elements are shared until either is written. Source: <https://redis.io/commands/copy>, Redis
    /// 7.2.
    Copy {
        /// The key.
        from: Bytes,
        /// The name of the copy.
        to: Bytes,
        /// The destination database; `None` for the current one.
        database: Option<u8>,
        /// Whether to overwrite an existing key.
        replace: bool,
    },
    /// Moves a key with its deadline to another database.
    ///
    /// ```text
    /// MOVE key number
    /// ```
    ///
    /// Reply: 1 if moved, 0 if the key is missing or exists in the destination. Cost: O(1). Source:
    /// <https://redis.io/commands/move>, Redis 7.2.
    Move {
        /// The key.
        key: Bytes,
        /// The destination database.
        database: u8,
    },
    /// Serializes a value in Redis' RDB format.
    ///
    /// ```text
    /// DUMP key
    /// ```
    ///
    /// Reply: a payload for `RESTORE`, here or in Redis; nil if the key is missing. Cost:
    /// O(elements). Source: <https://redis.io/commands/dump>, Redis 7.2.
    Dump {
        /// The key.
        key: Bytes,
    },
    /// Creates a key from a `DUMP` payload of quorate or Redis.
    ///
    /// ```text
    /// RESTORE key ms payload [REPLACE] [ABSTTL] [IDLETIME seconds] [FREQ frequency]
    /// ```
    ///
    /// Reply: `OK`. `IDLETIME` and `FREQ` are ignored. Cost: O(elements); the log holds them
    /// uncompressed. Source: <https://redis.io/commands/restore>, Redis 7.2.
    Restore {
        /// The key.
        key: Bytes,
        /// The decoded value.
        value: Box<rdb::Value>,
        /// The expiry time, if any.
        expiry: Option<Expiry>,
        /// Whether to overwrite an existing key.
        replace: bool,
    },
}

impl KeyCommand {
    /// Returns `true` if the command may change the state.
    #[must_use]
    pub const fn is_write(&self) -> bool {
        match self {
            Self::Delete { .. }
            | Self::Rename { .. }
            | Self::Copy { .. }
            | Self::Move { .. }
            | Self::Restore { .. } => true,
            Self::Exists { .. } | Self::Type { .. } | Self::Dump { .. } => false,
        }
    }
}

const ROWS: Rows = Rows("generic");

const ALL_KEYS: (i8, i8, i8) = (1, -1, 1);

pub(in crate::command) const SPECS: &[Spec] = &[
    ROWS.keyed("del", -2, "write", ALL_KEYS, "Deletes keys.", delete),
    ROWS.keyed("unlink", -2, "write fast", ALL_KEYS, "Deletes keys.", delete),
    ROWS.keyed("exists", -2, "readonly fast", ALL_KEYS, "Counts which keys exist.", exists),
    ROWS.keyed("touch", -2, "readonly fast", ALL_KEYS, "Counts which keys exist.", exists),
    ROWS.keyed("type", 2, "readonly fast", (1, 1, 1), "Names the type of a key.", kind),
    ROWS.keyed("rename", 3, "write", (1, 2, 1), "Renames a key.", rename),
    ROWS.keyed(
        "renamenx",
        3,
        "write fast",
        (1, 2, 1),
        "Renames a key if the new name is free.",
        rename,
    ),
    ROWS.keyed("copy", -3, "write denyoom", (1, 2, 1), "Copies a key.", copy),
    ROWS.keyed("move", 3, "write fast", (1, 1, 1), "Moves a key to another database.", move_to),
    ROWS.row("dump", 2, "readonly", "Gives a value in the format of Redis.", dump),
    ROWS.row("restore", -4, "write denyoom", "Puts a value in the format of Redis.", restore),
];

fn delete(arguments: &mut Arguments<'_>) -> Result<Command, Error> {
    Ok(Command::Key(KeyCommand::Delete { keys: arguments.remaining() }))
}

fn exists(arguments: &mut Arguments<'_>) -> Result<Command, Error> {
    Ok(Command::Key(KeyCommand::Exists { keys: arguments.remaining() }))
}

fn kind(arguments: &mut Arguments<'_>) -> Result<Command, Error> {
    Ok(Command::Key(KeyCommand::Type { key: arguments.take()? }))
}

fn rename(arguments: &mut Arguments<'_>) -> Result<Command, Error> {
    let only_new = arguments.name() == "renamenx";
    let from = arguments.take()?;
    let to = arguments.take()?;
    Ok(Command::Key(KeyCommand::Rename { from, to, only_new }))
}

fn copy(arguments: &mut Arguments<'_>) -> Result<Command, Error> {
    let from = arguments.take()?;
    let to = arguments.take()?;
    let mut database = None;
    let mut replace = false;
    while !arguments.is_empty() {
        if arguments.keyword("replace") {
            replace = true;
        } else if arguments.keyword("db") && !arguments.is_empty() {
            database = Some(database_number(arguments.integer()?)?);
        } else {
            return Err(Error::Syntax);
        }
    }
    Ok(Command::Key(KeyCommand::Copy { from, to, database, replace }))
}

fn move_to(arguments: &mut Arguments<'_>) -> Result<Command, Error> {
    let key = arguments.take()?;
    let database = database_number(arguments.integer()?)?;
    Ok(Command::Key(KeyCommand::Move { key, database }))
}

fn dump(arguments: &mut Arguments<'_>) -> Result<Command, Error> {
    Ok(Command::Key(KeyCommand::Dump { key: arguments.take()? }))
}

/// Limits on a decoded payload, since a few compressed bytes can expand to many.
const RESTORE_LIMITS: rdb::Limits =
    rdb::Limits { bytes: 64 * 1024 * 1024, elements: 4 * 1024 * 1024 };

/// For a `RESTORE` that failed to parse, returns the key if `BUSYKEY` could take precedence. Redis
/// checks whether the key exists after the options, but before the TTL and the payload.
pub fn key_before_payload(words: &[Bytes]) -> Option<Bytes> {
    let [name, key, _, _, options @ ..] = words else { return None };
    let is_restore = name.eq_ignore_ascii_case(b"restore");
    let keeps_key = is_restore
        && matches!(restore_options(&mut Arguments::new("restore", options)), Ok((false, _)));
    keeps_key.then(|| key.clone())
}

pub const fn busy_key() -> Error {
    Error::text("BUSYKEY Target key name already exists.")
}

/// Parses the options of `RESTORE` into `(replace, is_absolute)`.
fn restore_options(arguments: &mut Arguments<'_>) -> Result<(bool, bool), Error> {
    let mut replace = false;
    let mut is_absolute = false;
    let mut has_access_hint = false;
    while !arguments.is_empty() {
        if arguments.keyword("replace") {
            replace = true;
        } else if arguments.keyword("absttl") {
            is_absolute = true;
        } else if !has_access_hint && arguments.len() > 1 && arguments.keyword("idletime") {
            has_access_hint = true;
            if arguments.integer()? < 0 {
                return Err(Error::text("ERR Invalid IDLETIME value, must be >= 0"));
            }
        } else if !has_access_hint && arguments.len() > 1 && arguments.keyword("freq") {
            has_access_hint = true;
            if u8::try_from(arguments.integer()?).is_err() {
                return Err(Error::text("ERR Invalid FREQ value, must be >= 0 and <= 255"));
            }
        } else {
            return Err(Error::Syntax);
        }
    }
    Ok((replace, is_absolute))
}

fn restore(arguments: &mut Arguments<'_>) -> Result<Command, Error> {
    let key = arguments.take()?;
    let millis = arguments.take()?;
    let payload = arguments.take()?;
    let (replace, is_absolute) = restore_options(arguments)?;
    let millis = parse_integer(&millis).ok_or(Error::NotInteger)?;
    if millis < 0 {
        return Err(Error::text("ERR Invalid TTL value, must be >= 0"));
    }
    let expiry = match millis {
        0 => None,
        _ => Some(Expiry::new(arguments.name(), millis, Unit::Milliseconds, is_absolute)?),
    };
    let value = rdb::restore(&payload, RESTORE_LIMITS).map_err(|error| match error {
        rdb::Error::Version { found: 1.., .. } => {
            Error::Text(format!("ERR DUMP payload version or checksum are wrong: {error}").into())
        }
        rdb::Error::Version { .. } => Error::text("ERR DUMP payload version or checksum are wrong"),
        rdb::Error::Damaged { .. } | rdb::Error::Short { .. } | rdb::Error::Io { .. } => {
            Error::text("ERR Bad data format")
        }
        rdb::Error::Module { name, .. } => {
            let error = rdb::Error::Module { key: rdb::excerpt(&key), name };
            Error::Text(format!("ERR Bad data format: {error}").into())
        }
        rdb::Error::Unknown { .. } | rdb::Error::TooLarge { .. } => {
            let key = rdb::excerpt(&key);
            Error::Text(format!("ERR Bad data format: key '{key}': {error}").into())
        }
    })?;
    Ok(Command::Key(KeyCommand::Restore { key, value: Box::new(value), expiry, replace }))
}

/// Validates a database number, as `SELECT` does.
///
/// # Errors
/// Returns [`Error::DatabaseOutOfRange`] unless `number` is non-negative and below [`DATABASES`].
pub fn database_number(number: i64) -> Result<u8, Error> {
    let number = u8::try_from(number).ok().filter(|number| *number < DATABASES);
    number.ok_or(Error::DatabaseOutOfRange)
}
