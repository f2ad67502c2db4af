//! Grammar, table rows and parsers of HEXPIRE, HTTL, HSETEX and related commands.
//!
//! Their effect is in `keyspace/hashes/field_expire.rs`. Invariant: a parsed command names at least
//! one field. Source: Redis 8.0.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::command::arguments::{Arguments, parse_integer};
use crate::command::expire::{Expiry, Replace, Unit};
use crate::command::reply::Error;
use crate::command::string::{Condition, Lifetime};
use crate::command::table::{Rows, Spec};
use crate::command::{Command, HashCommand};

/// The latest Unix time at which a field can expire. Source: Redis 8.0, `HFE_MAX_ABS_TIME_MSEC`.
const EXPIRY_MILLIS_MAX: i64 = (1 << 46) - 1;

/// A command on fields that expire.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum FieldCommand {
    /// Sets the deadline of fields. A deadline in the past deletes them.
    ///
    /// ```text
    /// HEXPIRE key seconds [NX | XX | GT | LT] FIELDS count field …    HPEXPIRE key ms …
    /// HEXPIREAT key unix-seconds …                                    HPEXPIREAT key unix-ms …
    /// ```
    ///
    /// Reply: per field, 1 if set, 2 if deleted, 0 if the condition failed, -2 if missing. Cost:
    /// O(log fields) per field. Source: <https://redis.io/commands/hexpire>, Redis 8.0.
    Expire {
        /// The key.
        key: Bytes,
        /// The fields.
        fields: Vec<Bytes>,
        /// The deadline.
        expiry: Expiry,
        /// The condition on the current deadline.
        replace: Replace,
    },
    /// Removes the deadlines of fields.
    ///
    /// ```text
    /// HPERSIST key FIELDS count field …
    /// ```
    ///
    /// Reply: per field, 1 if removed, -1 if it had no deadline, -2 if missing. Cost: O(log fields)
    /// per field. Source: <https://redis.io/commands/hpersist>, Redis 8.0.
    Persist {
        /// The key.
        key: Bytes,
        /// The fields.
        fields: Vec<Bytes>,
    },
    /// Returns the remaining time to live of fields.
    ///
    /// ```text
    /// HTTL key FIELDS count field …    HPTTL key FIELDS count field …
    /// ```
    ///
    /// Reply: per field, the time (`HTTL` rounds up), -1 without a deadline, -2 if missing. Cost:
    /// O(1) per field. Source: <https://redis.io/commands/httl>, Redis 8.0.
    Left {
        /// The key.
        key: Bytes,
        /// The fields.
        fields: Vec<Bytes>,
        /// The unit of the reply.
        unit: Unit,
    },
    /// Returns the expiry times of fields.
    ///
    /// ```text
    /// HEXPIRETIME key FIELDS count field …    HPEXPIRETIME key FIELDS count field …
    /// ```
    ///
    /// Reply: per field, the Unix time, -1 without a deadline, -2 if missing. Cost: O(1) per field.
    /// Source: <https://redis.io/commands/hexpiretime>, Redis 8.0.
    Instant {
        /// The key.
        key: Bytes,
        /// The fields.
        fields: Vec<Bytes>,
        /// The unit of the reply.
        unit: Unit,
    },
    /// Returns values and sets the deadlines of their fields.
    ///
    /// ```text
    /// HGETEX key [EX seconds | PX ms | EXAT unix-seconds | PXAT unix-ms | PERSIST] FIELDS count field …
    /// ```
    ///
    /// Reply: an array of values or nil. Without an option it is HMGET. Cost: O(log fields) per
    /// field. Source: <https://redis.io/commands/hgetex>, Redis 8.0.
    GetAndExpire {
        /// The key.
        key: Bytes,
        /// The fields.
        fields: Vec<Bytes>,
        /// The new deadline; `None` removes it.
        expiry: Option<Expiry>,
    },
    /// Sets fields with a deadline.
    ///
    /// ```text
    /// HSETEX key [FNX | FXX] [EX seconds | PX ms | EXAT unix-seconds | PXAT unix-ms | KEEPTTL]
    ///     FIELDS count field value …
    /// ```
    ///
    /// Reply: 1, or 0 if any field exists (`FNX`) or is missing (`FXX`). Cost: O(log fields) per
    /// field. Source: <https://redis.io/commands/hsetex>, Redis 8.0.
    Set {
        /// The key.
        key: Bytes,
        /// Fields with their values.
        pairs: Vec<(Bytes, Bytes)>,
        /// The `FNX` or `FXX` condition.
        condition: Condition,
        /// The expiry of the fields.
        lifetime: Lifetime,
    },
    /// Returns values and removes their fields.
    ///
    /// ```text
    /// HGETDEL key FIELDS count field …
    /// ```
    ///
    /// Reply: an array of values or nil. Cost: O(1) per field. Source:
    /// <https://redis.io/commands/hgetdel>, Redis 8.0.
    Take {
        /// The key.
        key: Bytes,
        /// The fields.
        fields: Vec<Bytes>,
    },
}

impl FieldCommand {
    /// Returns `true` if the command may change the state.
    #[must_use]
    pub const fn is_write(&self) -> bool {
        match self {
            Self::Expire { .. }
            | Self::Persist { .. }
            | Self::GetAndExpire { .. }
            | Self::Set { .. }
            | Self::Take { .. } => true,
            Self::Left { .. } | Self::Instant { .. } => false,
        }
    }
}

const ROWS: Rows = Rows("hash");
const READ: &str = "readonly fast";
const WRITE: &str = "write fast";

pub(in crate::command) const SPECS: &[Spec] = &[
    ROWS.row("hexpire", -6, WRITE, "Lets fields expire in so many seconds.", expire),
    ROWS.row("hpexpire", -6, WRITE, "Lets fields expire in so many milliseconds.", expire),
    ROWS.row("hexpireat", -6, WRITE, "Lets fields expire at a second of Unix time.", expire),
    ROWS.row("hpexpireat", -6, WRITE, "Lets fields expire at a millisecond of Unix time.", expire),
    ROWS.row("hpersist", -5, WRITE, "Takes the deadlines of fields away.", key_fields),
    ROWS.row("httl", -5, READ, "Tells how many seconds fields have left.", key_fields),
    ROWS.row("hpttl", -5, READ, "Tells how many milliseconds fields have left.", key_fields),
    ROWS.row("hexpiretime", -5, READ, "Tells at which second fields expire.", key_fields),
    ROWS.row("hpexpiretime", -5, READ, "Tells at which millisecond fields expire.", key_fields),
    ROWS.row("hgetex", -5, WRITE, "Gives values and sets the deadlines of their fields.", get),
    ROWS.row("hsetex", -6, "write denyoom fast", "Sets fields with a deadline.", set),
    ROWS.row("hgetdel", -5, WRITE, "Gives values and removes their fields.", key_fields),
];

const fn wrap(command: FieldCommand) -> Result<Command, Error> {
    Ok(Command::Hash(HashCommand::Timed(command)))
}

/// Parses and validates an expiry time. `name` is the command name for errors.
fn expiry(name: &str, amount: &[u8], unit: Unit, is_absolute: bool) -> Result<Expiry, Error> {
    let amount = parse_integer(amount).ok_or(Error::NotInteger)?;
    if amount < 0 {
        return Err(Error::text("ERR invalid expire time, must be >= 0"));
    }
    let expiry = Expiry::new(name, amount, unit, is_absolute)?;
    let (Expiry::After(millis) | Expiry::At(millis)) = expiry;
    if millis > EXPIRY_MILLIS_MAX { Err(Error::InvalidExpire(name.to_owned())) } else { Ok(expiry) }
}

fn expire(arguments: &mut Arguments<'_>) -> Result<Command, Error> {
    let key = arguments.take()?;
    let amount = arguments.take()?;
    let name = arguments.name();
    let unit = if name.starts_with("hp") { Unit::Milliseconds } else { Unit::Seconds };
    let expiry = expiry(name, &amount, unit, name.ends_with("at"))?;
    let mut fields = None;
    let mut replace = None;
    while !arguments.is_empty() {
        if arguments.keyword("fields") {
            if fields.is_some() {
                return Err(Error::text("ERR FIELDS keyword specified multiple times"));
            }
            if arguments.len() < 2 {
                let text = "ERR FIELDS requires at least numfields and one field argument";
                return Err(Error::text(text));
            }
            let bad_count = Error::text("ERR Parameter `numFields` should be greater than 0");
            fields = Some(counted_fields(arguments, 1, bad_count)?);
            continue;
        }
        let conditions = [
            ("nx", Replace::Absent),
            ("xx", Replace::Present),
            ("gt", Replace::Earlier),
            ("lt", Replace::Later),
        ];
        let Some(condition) = arguments.one_of(conditions) else {
            return Err(unknown_argument(&arguments.take()?));
        };
        if replace.is_some_and(|previous| previous != condition) {
            // Mark the conflict with an otherwise unused value: Redis reports other errors first.
            replace = Some(Replace::PresentLater);
        } else {
            replace = Some(condition);
        }
    }
    let fields = fields.ok_or(Error::text("ERR missing FIELDS argument"))?;
    if replace == Some(Replace::PresentLater) {
        return Err(Error::text("ERR Multiple condition flags specified"));
    }
    let replace = replace.unwrap_or(Replace::Always);
    wrap(FieldCommand::Expire { key, fields, expiry, replace })
}

fn unknown_argument(argument: &[u8]) -> Error {
    Error::Text(format!("ERR unknown argument: {}", String::from_utf8_lossy(argument)).into())
}

/// Parses a count, followed by that many groups of `words_each` arguments.
fn counted_fields(
    arguments: &mut Arguments<'_>,
    words_each: usize,
    bad_count: Error,
) -> Result<Vec<Bytes>, Error> {
    let count = parse_integer(&arguments.take()?);
    let count = count.filter(|count| (1..=i32::MAX.into()).contains(count));
    let count = count.and_then(|count| usize::try_from(count).ok()).ok_or(bad_count)?;
    let count = count.saturating_mul(words_each);
    if count > arguments.len() {
        return Err(Error::text("ERR wrong number of arguments"));
    }
    (0..count).map(|_| arguments.take()).collect()
}

fn fields(arguments: &mut Arguments<'_>) -> Result<Vec<Bytes>, Error> {
    if !arguments.keyword("fields") {
        let text = "ERR Mandatory argument FIELDS is missing or not at the right position";
        return Err(Error::text(text));
    }
    let count = parse_integer(&arguments.take()?).filter(|count| *count > 0);
    let count = count.ok_or(Error::text("ERR Number of fields must be a positive integer"))?;
    let fields = arguments.remaining();
    if usize::try_from(count).ok() != Some(fields.len()) {
        let text = "ERR The `numfields` parameter must match the number of arguments";
        return Err(Error::text(text));
    }
    Ok(fields)
}

fn key_fields(arguments: &mut Arguments<'_>) -> Result<Command, Error> {
    let key = arguments.take()?;
    let fields = fields(arguments)?;
    let seconds = Unit::Seconds;
    let millis = Unit::Milliseconds;
    wrap(match arguments.name() {
        "hpersist" => FieldCommand::Persist { key, fields },
        "hgetdel" => FieldCommand::Take { key, fields },
        "httl" => FieldCommand::Left { key, fields, unit: seconds },
        "hpttl" => FieldCommand::Left { key, fields, unit: millis },
        "hexpiretime" => FieldCommand::Instant { key, fields, unit: seconds },
        _ => FieldCommand::Instant { key, fields, unit: millis },
    })
}

/// Consumes `EX`, `PX`, `EXAT` or `PXAT`. Returns the unit and whether the time is absolute.
fn expiry_keyword(arguments: &mut Arguments<'_>) -> Option<(Unit, bool)> {
    arguments.one_of([
        ("ex", (Unit::Seconds, false)),
        ("px", (Unit::Milliseconds, false)),
        ("exat", (Unit::Seconds, true)),
        ("pxat", (Unit::Milliseconds, true)),
    ])
}

/// The options of `HGETEX` and `HSETEX`, which may come in any order.
#[derive(Default)]
struct Options {
    /// The fields, each followed by its value for `HSETEX`.
    words: Vec<Bytes>,
    time: Option<TtlOption>,
    condition: Option<Condition>,
}

enum TtlOption {
    Until(Expiry),
    /// PERSIST of HGETEX, KEEPTTL of HSETEX.
    PersistOrKeep,
}

fn options(arguments: &mut Arguments<'_>, is_set: bool) -> Result<Options, Error> {
    let mut options = Options::default();
    while !arguments.is_empty() {
        if arguments.keyword("fields") {
            if !options.words.is_empty() {
                return Err(Error::text("ERR FIELDS keyword specified multiple times"));
            }
            let bad_count = Error::text("ERR invalid number of fields");
            options.words = counted_fields(arguments, if is_set { 2 } else { 1 }, bad_count)?;
            continue;
        }
        let word = expiry_keyword(arguments);
        if word.is_some() || arguments.keyword(if is_set { "keepttl" } else { "persist" }) {
            if options.time.is_some() {
                return Err(Error::text(match is_set {
                    true => {
                        "ERR Only one of EX, PX, EXAT, PXAT or KEEPTTL arguments can be specified"
                    }
                    false => {
                        "ERR Only one of EX, PX, EXAT, PXAT or PERSIST arguments can be specified"
                    }
                }));
            }
            options.time = Some(match word {
                None => TtlOption::PersistOrKeep,
                Some(_) if arguments.is_empty() => {
                    return Err(Error::text("ERR missing expire time"));
                }
                Some((unit, is_absolute)) => {
                    let amount = arguments.take()?;
                    TtlOption::Until(expiry(arguments.name(), &amount, unit, is_absolute)?)
                }
            });
            continue;
        }
        let conditions = [("fnx", Condition::Missing), ("fxx", Condition::Present)];
        let flag = conditions.into_iter().find(|(word, _)| is_set && arguments.keyword(word));
        let Some((_, flag)) = flag else { return Err(unknown_argument(&arguments.take()?)) };
        if options.condition.replace(flag).is_some() {
            let text = "ERR Only one of FXX or FNX arguments can be specified";
            return Err(Error::text(text));
        }
    }
    if options.words.is_empty() {
        return Err(Error::text("ERR missing FIELDS argument"));
    }
    Ok(options)
}

fn get(arguments: &mut Arguments<'_>) -> Result<Command, Error> {
    let key = arguments.take()?;
    let Options { words: fields, time, .. } = options(arguments, false)?;
    let expiry = match time {
        None => return Ok(Command::Hash(HashCommand::GetEach { key, fields })),
        Some(TtlOption::PersistOrKeep) => None,
        Some(TtlOption::Until(expiry)) => Some(expiry),
    };
    wrap(FieldCommand::GetAndExpire { key, fields, expiry })
}

fn set(arguments: &mut Arguments<'_>) -> Result<Command, Error> {
    let key = arguments.take()?;
    let options = options(arguments, true)?;
    let (pairs, _) = options.words.as_chunks::<2>();
    let pairs = pairs.iter().map(|[field, value]| (field.clone(), value.clone())).collect();
    let condition = options.condition.unwrap_or(Condition::Always);
    let lifetime = match options.time {
        None => Lifetime::Endless,
        Some(TtlOption::PersistOrKeep) => Lifetime::Keep,
        Some(TtlOption::Until(expiry)) => Lifetime::Until(expiry),
    };
    wrap(FieldCommand::Set { key, pairs, condition, lifetime })
}
