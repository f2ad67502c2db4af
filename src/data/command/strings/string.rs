//! Grammar, table rows and parsers of SET, GET and related commands.
//!
//! Their effect is in `keyspace/strings/string.rs`. Invariant: a command never has options that
//! exclude each other.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::conditional::{Comparison, ConditionalCommand};
use super::hyperloglog::HyperLogLogCommand;
use super::lcs::Common;
use crate::command::Command;
use crate::command::arguments::{Arguments, parse_integer};
use crate::command::expire::{Expiry, Unit};
use crate::command::reply::Error;
use crate::command::table::{Rows, Spec};

/// The effect of a write on the key's deadline.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Lifetime {
    /// Removes any deadline.
    Endless,
    /// Keeps the current deadline.
    Keep,
    /// Sets a new deadline.
    Until(Expiry),
}

/// The condition for setting a value.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Condition {
    /// Unconditionally.
    Always,
    /// Only if the key does not exist (`NX`).
    Missing,
    /// Only if the key exists (`XX`).
    Present,
}

/// A command on strings.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum StringCommand {
    /// Sets `key` to `value`, overwriting a value of any type.
    ///
    /// ```text
    /// SET key value [NX | XX] [GET] [EX seconds | PX ms | EXAT unix-seconds | PXAT unix-ms | KEEPTTL]
    /// SETEX key seconds value    PSETEX key ms value    GETSET key value
    /// ```
    ///
    /// Reply: `OK`, or nil if `NX` or `XX` fails. With `GET` (and for `GETSET`), the old value or
    /// nil; nothing is set if the old value is not a string. Cost: O(1). Source:
    /// <https://redis.io/commands/set>, Redis 7.2.
    Set {
        /// The key.
        key: Bytes,
        /// The value.
        value: Bytes,
        /// The condition for setting a value.
        condition: Condition,
        /// The expiry of the key.
        lifetime: Lifetime,
        /// Whether the reply is the old value.
        reply_old: bool,
    },
    /// Sets `key` if it does not exist.
    ///
    /// ```text
    /// SETNX key value
    /// ```
    ///
    /// Reply: 1 if it was set, else 0. Cost: O(1). Source: <https://redis.io/commands/setnx>, Redis
    /// 7.2.
    SetNew {
        /// The key.
        key: Bytes,
        /// The value.
        value: Bytes,
    },
    /// Returns the value of `key`.
    ///
    /// ```text
    /// GET key    GETEX key
    /// ```
    ///
    /// Reply: the value, or nil. Cost: O(1). Source: <https://redis.io/commands/get>, Redis 7.2.
    Get {
        /// The key.
        key: Bytes,
    },
    /// Returns the value of `key` and deletes the key.
    ///
    /// ```text
    /// GETDEL key
    /// ```
    ///
    /// Reply: the value, or nil. Cost: O(1). Source: <https://redis.io/commands/getdel>, Redis 7.2.
    Take {
        /// The key.
        key: Bytes,
    },
    /// Returns the value of `key` and sets its deadline.
    ///
    /// ```text
    /// GETEX key [EX seconds | PX ms | EXAT unix-seconds | PXAT unix-ms | PERSIST]
    /// ```
    ///
    /// Reply: the value, or nil. Cost: O(log keys with a deadline). Source:
    /// <https://redis.io/commands/getex>, Redis 7.2.
    GetAndExpire {
        /// The key.
        key: Bytes,
        /// The new deadline; `None` removes it.
        expiry: Option<Expiry>,
    },
    /// Returns the values of several keys.
    ///
    /// ```text
    /// MGET key [key …]
    /// ```
    ///
    /// Reply: an array; nil for a key that is missing or not a string. Cost: O(keys). Source:
    /// <https://redis.io/commands/mget>, Redis 7.2.
    GetMany {
        /// The keys.
        keys: Vec<Bytes>,
    },
    /// Sets several keys in one step.
    ///
    /// ```text
    /// MSET key value [key value …]
    /// ```
    ///
    /// Reply: `OK`. Cost: O(keys). Source: <https://redis.io/commands/mset>, Redis 7.2.
    SetMany {
        /// The key-value pairs. For a repeated key, the last value wins.
        pairs: Vec<(Bytes, Bytes)>,
    },
    /// Sets several keys in one step if none of them exists.
    ///
    /// ```text
    /// MSETNX key value [key value …]
    /// ```
    ///
    /// Reply: 1 if all were set, else 0. Cost: O(keys). Source: <https://redis.io/commands/msetnx>,
    /// Redis 7.2.
    SetManyNew {
        /// Keys with their values.
        pairs: Vec<(Bytes, Bytes)>,
    },
    /// Appends to a value. A missing key counts as empty.
    ///
    /// ```text
    /// APPEND key value
    /// ```
    ///
    /// Reply: the new length. Cost: amortized O(appended bytes), plus a copy if the value is
    /// shared. Source: <https://redis.io/commands/append>, Redis 7.2.
    Append {
        /// The key.
        key: Bytes,
        /// The bytes to append.
        value: Bytes,
    },
    /// Returns the length of a value.
    ///
    /// ```text
    /// STRLEN key
    /// ```
    ///
    /// Reply: the length in bytes; 0 for a missing key. Cost: O(1). Source:
    /// <https://redis.io/commands/strlen>, Redis 7.2.
    Length {
        /// The key.
        key: Bytes,
    },
    /// Returns a substring. Both offsets are inclusive, and count from the end if negative.
    ///
    /// ```text
    /// GETRANGE key start end    SUBSTR key start end
    /// ```
    ///
    /// Reply: the part, empty if there is none. Cost: O(1), nothing is copied.
    /// Source: <https://redis.io/commands/getrange>, Redis 7.2.
    GetRange {
        /// The key.
        key: Bytes,
        /// The first byte.
        start: i64,
        /// The last byte.
        end: i64,
    },
    /// Overwrites part of a value, filling a gap with zeros.
    ///
    /// ```text
    /// SETRANGE key offset value
    /// ```
    ///
    /// Reply: the new length. An empty value changes nothing. Cost: O(length).
    /// Source: <https://redis.io/commands/setrange>, Redis 7.2.
    SetRange {
        /// The key.
        key: Bytes,
        /// The byte offset to write at.
        offset: u64,
        /// The bytes.
        value: Bytes,
    },
    /// Finds the longest common subsequence of two strings.
    Common(Common),
    /// Commands conditional on the current value.
    Conditional(Box<ConditionalCommand>),
    /// HyperLogLog commands.
    HyperLogLog(HyperLogLogCommand),
}

impl StringCommand {
    /// Returns `true` if the command may change the state.
    #[must_use]
    pub const fn is_write(&self) -> bool {
        match self {
            Self::Set { .. }
            | Self::SetNew { .. }
            | Self::Take { .. }
            | Self::GetAndExpire { .. }
            | Self::SetMany { .. }
            | Self::SetManyNew { .. }
            | Self::Append { .. }
            | Self::SetRange { .. } => true,
            Self::Get { .. }
            | Self::GetMany { .. }
            | Self::Length { .. }
            | Self::GetRange { .. }
            | Self::Common(_) => false,
            Self::Conditional(command) => command.is_write(),
            Self::HyperLogLog(command) => command.written().is_some(),
        }
    }
}

const ROWS: Rows = Rows("string");

const KEY: (i8, i8, i8) = (1, 1, 1);
const WRITE: &str = "write denyoom";
const WRITE_FAST: &str = "write denyoom fast";

pub(in crate::command) const SPECS: &[Spec] = &[
    ROWS.keyed("set", -3, WRITE, KEY, "Sets a key to a value.", set),
    ROWS.keyed("get", 2, "readonly fast", KEY, "Gives the value of a key.", get),
    ROWS.keyed("setex", 4, WRITE, KEY, "Sets a key for so many seconds.", setex),
    ROWS.keyed("psetex", 4, WRITE, KEY, "Sets a key for so many milliseconds.", setex),
    ROWS.keyed("setnx", 3, WRITE_FAST, KEY, "Sets a key that does not exist.", setnx),
    ROWS.keyed("getset", 3, WRITE_FAST, KEY, "Sets a key and gives its old value.", getset),
    ROWS.keyed("getdel", 2, "write fast", KEY, "Gives a value and deletes its key.", getdel),
    ROWS.keyed("getex", -2, "write fast", KEY, "Gives a value and sets its key's deadline.", getex),
    ROWS.keyed("mget", -2, "readonly fast", (1, -1, 1), "Gives the values of several keys.", mget),
    ROWS.keyed("mset", -3, WRITE, (1, -1, 2), "Sets several keys in one step.", mset),
    ROWS.keyed("msetnx", -3, WRITE, (1, -1, 2), "Sets several keys if none exists.", mset),
    ROWS.keyed("append", 3, WRITE_FAST, KEY, "Puts bytes behind a value.", append),
    ROWS.keyed("strlen", 2, "readonly fast", KEY, "Gives the length of a value.", strlen),
    ROWS.keyed("getrange", 4, "readonly", KEY, "Gives part of a value.", getrange),
    ROWS.keyed("substr", 4, "readonly", KEY, "Gives part of a value.", getrange),
    ROWS.keyed("setrange", 4, WRITE, KEY, "Overwrites part of a value.", setrange),
];

fn set(arguments: &mut Arguments<'_>) -> Result<Command, Error> {
    let key = arguments.take()?;
    let value = arguments.take()?;
    let SetOptions { condition, comparison, lifetime, reply_old } = SetOptions::parse(arguments)?;
    Ok(match comparison {
        Some(comparison) => {
            ConditionalCommand::Set { key, value, comparison, lifetime, reply_old }.into()
        }
        None => Command::String(StringCommand::Set { key, value, condition, lifetime, reply_old }),
    })
}

/// The options of `SET`. `MSETEX` accepts all but `GET` and the comparison.
pub(super) struct SetOptions {
    pub(super) condition: Condition,
    pub(super) comparison: Option<Comparison>,
    pub(super) lifetime: Lifetime,
    pub(super) reply_old: bool,
}

impl SetOptions {
    pub(super) fn parse(arguments: &mut Arguments<'_>) -> Result<Self, Error> {
        let is_set = arguments.name() == "set";
        let mut condition = Condition::Always;
        let mut comparison = None::<Comparison>;
        let mut lifetime = None;
        let mut reply_old = false;
        while !arguments.is_empty() {
            if arguments.keyword("nx") {
                condition = merge(condition, Condition::Missing)?;
            } else if arguments.keyword("xx") {
                condition = merge(condition, Condition::Present)?;
            } else if is_set && arguments.keyword("get") {
                reply_old = true;
            } else if arguments.keyword("keepttl") {
                record_flag(&mut lifetime, "keepttl", Lifetime::Keep)?;
            } else if is_set && let Some(new) = Comparison::take(arguments) {
                let kind = (new.is_digest, new.is_equal);
                if comparison.replace(new).is_some_and(|old| (old.is_digest, old.is_equal) != kind)
                {
                    return Err(Error::Syntax);
                }
            } else {
                expiry_option(arguments, &mut lifetime)?;
            }
        }
        if comparison.is_some() && condition != Condition::Always {
            return Err(Error::Syntax);
        }
        Ok(Self {
            condition,
            comparison,
            lifetime: resolve_ttl(arguments.name(), lifetime)?,
            reply_old,
        })
    }
}

fn merge(have: Condition, want: Condition) -> Result<Condition, Error> {
    if have == Condition::Always || have == want { Ok(want) } else { Err(Error::Syntax) }
}

/// An expiry option: its keyword, and its value before validation.
type TtlOption = (&'static str, TtlValue);

#[derive(Clone)]
enum TtlValue {
    Plain(Lifetime),
    Amount(Bytes, Unit, bool),
}

/// Records an expiry option without an argument. A keyword may repeat; different ones conflict.
fn record_flag(
    ttl: &mut Option<TtlOption>,
    keyword: &'static str,
    lifetime: Lifetime,
) -> Result<(), Error> {
    record_ttl(ttl, (keyword, TtlValue::Plain(lifetime)))
}

fn record_ttl(ttl: &mut Option<TtlOption>, option: TtlOption) -> Result<(), Error> {
    if ttl.as_ref().is_some_and(|(keyword, _)| *keyword != option.0) {
        return Err(Error::Syntax);
    }
    *ttl = Some(option);
    Ok(())
}

fn expiry_option(arguments: &mut Arguments<'_>, ttl: &mut Option<TtlOption>) -> Result<(), Error> {
    for (keyword, unit, is_absolute) in [
        ("ex", Unit::Seconds, false),
        ("px", Unit::Milliseconds, false),
        ("exat", Unit::Seconds, true),
        ("pxat", Unit::Milliseconds, true),
    ] {
        if arguments.keyword(keyword) {
            let amount = arguments.take().map_err(|_| Error::Syntax)?;
            return record_ttl(ttl, (keyword, TtlValue::Amount(amount, unit, is_absolute)));
        }
    }
    Err(Error::Syntax)
}

/// Validates the expiry time. Redis does so only after it has parsed all options.
fn resolve_ttl(name: &'static str, ttl: Option<TtlOption>) -> Result<Lifetime, Error> {
    match ttl {
        None => Ok(Lifetime::Endless),
        Some((_, TtlValue::Plain(lifetime))) => Ok(lifetime),
        Some((_, TtlValue::Amount(text, unit, is_absolute))) => {
            let amount = parse_integer(&text).ok_or(Error::NotInteger)?;
            Ok(Lifetime::Until(Expiry::positive(name, amount, unit, is_absolute)?))
        }
    }
}

fn setex(arguments: &mut Arguments<'_>) -> Result<Command, Error> {
    let unit = if arguments.name() == "setex" { Unit::Seconds } else { Unit::Milliseconds };
    let key = arguments.take()?;
    let expiry = Expiry::positive(arguments.name(), arguments.integer()?, unit, false)?;
    Ok(Command::String(StringCommand::Set {
        key,
        value: arguments.take()?,
        condition: Condition::Always,
        lifetime: Lifetime::Until(expiry),
        reply_old: false,
    }))
}

fn getset(arguments: &mut Arguments<'_>) -> Result<Command, Error> {
    Ok(Command::String(StringCommand::Set {
        key: arguments.take()?,
        value: arguments.take()?,
        condition: Condition::Always,
        lifetime: Lifetime::Endless,
        reply_old: true,
    }))
}

fn setnx(arguments: &mut Arguments<'_>) -> Result<Command, Error> {
    let key = arguments.take()?;
    let value = arguments.take()?;
    Ok(Command::String(StringCommand::SetNew { key, value }))
}

fn get(arguments: &mut Arguments<'_>) -> Result<Command, Error> {
    Ok(Command::String(StringCommand::Get { key: arguments.take()? }))
}

fn getdel(arguments: &mut Arguments<'_>) -> Result<Command, Error> {
    Ok(Command::String(StringCommand::Take { key: arguments.take()? }))
}

fn getex(arguments: &mut Arguments<'_>) -> Result<Command, Error> {
    let key = arguments.take()?;
    if arguments.is_empty() {
        return Ok(Command::String(StringCommand::Get { key }));
    }
    let mut ttl = None;
    while !arguments.is_empty() {
        if arguments.keyword("persist") {
            record_flag(&mut ttl, "persist", Lifetime::Endless)?;
        } else {
            expiry_option(arguments, &mut ttl)?;
        }
    }
    let expiry = match resolve_ttl(arguments.name(), ttl)? {
        Lifetime::Until(expiry) => Some(expiry),
        Lifetime::Endless | Lifetime::Keep => None,
    };
    Ok(Command::String(StringCommand::GetAndExpire { key, expiry }))
}

fn mget(arguments: &mut Arguments<'_>) -> Result<Command, Error> {
    Ok(Command::String(StringCommand::GetMany { keys: arguments.remaining() }))
}

fn mset(arguments: &mut Arguments<'_>) -> Result<Command, Error> {
    let is_new = arguments.name() == "msetnx";
    let pairs = arguments.pairs()?;
    Ok(Command::String(match is_new {
        true => StringCommand::SetManyNew { pairs },
        false => StringCommand::SetMany { pairs },
    }))
}

fn append(arguments: &mut Arguments<'_>) -> Result<Command, Error> {
    let key = arguments.take()?;
    let value = arguments.take()?;
    Ok(Command::String(StringCommand::Append { key, value }))
}

fn strlen(arguments: &mut Arguments<'_>) -> Result<Command, Error> {
    Ok(Command::String(StringCommand::Length { key: arguments.take()? }))
}

fn getrange(arguments: &mut Arguments<'_>) -> Result<Command, Error> {
    Ok(Command::String(StringCommand::GetRange {
        key: arguments.take()?,
        start: arguments.integer()?,
        end: arguments.integer()?,
    }))
}

fn setrange(arguments: &mut Arguments<'_>) -> Result<Command, Error> {
    let key = arguments.take()?;
    let offset = arguments.integer()?;
    let offset = u64::try_from(offset).map_err(|_| Error::text("ERR offset is out of range"))?;
    Ok(Command::String(StringCommand::SetRange { key, offset, value: arguments.take()? }))
}
