//! Grammar, table rows and parsers of EXPIRE, TTL and PERSIST.
//!
//! Their effect is in `keyspace/expiry/expire.rs`. Invariant: a parsed [`Expiry`] plus any time
//! before the year 2039 fits 63 bits.

use std::time::Duration;

use bytes::Bytes;
use quorate_base::time::Timestamp;
use serde::{Deserialize, Serialize};

use crate::command::Command;
use crate::command::arguments::{Arguments, parse_integer};
use crate::command::reply::Error;
use crate::command::table::{Rows, Spec};

/// The unit of a time argument or reply.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Unit {
    /// Seconds.
    Seconds,
    /// Milliseconds.
    Milliseconds,
}

/// An expiry time, in milliseconds.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Expiry {
    /// Relative to the replicated clock when the entry is applied. Zero or less expires at once.
    After(i64),
    /// An absolute Unix time.
    At(i64),
}

impl Expiry {
    /// Redis rejects a relative time that overflows 63 bits when added to its clock. The parser has
    /// no clock and assumes the year 2039, which matters only for times above 290 million years.
    const CLOCK_MAX: i64 = 1 << 41;

    /// Validates a time as the `EXPIRE` family does. `name` is the command name for errors.
    ///
    /// # Errors
    /// Returns [`Error::InvalidExpire`] on overflow.
    pub fn new(name: &str, amount: i64, unit: Unit, is_absolute: bool) -> Result<Self, Error> {
        let factor = if unit == Unit::Seconds { 1000 } else { 1 };
        let max = if is_absolute { i64::MAX } else { i64::MAX - Self::CLOCK_MAX };
        match amount.checked_mul(factor) {
            Some(millis) if millis <= max => {
                Ok(if is_absolute { Self::At(millis) } else { Self::After(millis) })
            }
            _ => Err(Error::InvalidExpire(name.to_owned())),
        }
    }

    /// Like [`Self::new`], but requires a positive amount, as the `SET` family does.
    ///
    /// # Errors
    /// Returns [`Error::InvalidExpire`] on overflow, or if `amount` is not positive.
    pub fn positive(name: &str, amount: i64, unit: Unit, is_absolute: bool) -> Result<Self, Error> {
        if amount <= 0 {
            return Err(Error::InvalidExpire(name.to_owned()));
        }
        Self::new(name, amount, unit, is_absolute)
    }

    /// Returns the deadline for an entry applied at `now`.
    #[must_use]
    pub fn deadline(self, now: Timestamp) -> Timestamp {
        match self {
            Self::At(millis) => Timestamp::from_millis(u64::try_from(millis).unwrap_or(0)),
            Self::After(millis) => match u64::try_from(millis) {
                Ok(millis) => now.saturating_add(Duration::from_millis(millis)),
                Err(_) => now,
            },
        }
    }
}

/// The condition under which `EXPIRE` sets a deadline.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Replace {
    /// Unconditionally.
    Always,
    /// Only if there is no deadline (`NX`).
    Absent,
    /// Only if there is a deadline (`XX`).
    Present,
    /// Only if the current deadline exists and is earlier (`GT`, `XX GT`).
    Earlier,
    /// Only if the current deadline is later or absent (`LT`).
    Later,
    /// Only if the current deadline exists and is later (`XX LT`).
    PresentLater,
}

/// A command on the deadline of a key.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum ExpireCommand {
    /// Sets a deadline.
    ///
    /// ```text
    /// EXPIRE key seconds [NX | XX | GT | LT]         PEXPIRE key ms …
    /// EXPIREAT key unix-seconds …                    PEXPIREAT key unix-ms …
    /// ```
    ///
    /// Reply: 1 if the deadline was set, or was in the past and deleted the key; otherwise 0. Cost:
    /// O(log keys with a deadline). Source: <https://redis.io/commands/expire>, Redis 7.2.
    Set {
        /// The key.
        key: Bytes,
        /// The deadline.
        expiry: Expiry,
        /// The condition on the current deadline.
        replace: Replace,
    },
    /// Removes the deadline.
    ///
    /// ```text
    /// PERSIST key
    /// ```
    ///
    /// Reply: 1 if the key had a deadline, otherwise 0. Cost: O(log keys with a deadline). Source:
    /// <https://redis.io/commands/persist>, Redis 7.2.
    Clear {
        /// The key.
        key: Bytes,
    },
    /// Returns the remaining time to live of a key.
    ///
    /// ```text
    /// TTL key    PTTL key
    /// ```
    ///
    /// Reply: the time (`TTL` rounds to the nearest second), -1 without a deadline, -2 if missing.
    /// Cost: O(1). Source: <https://redis.io/commands/ttl>, Redis 7.2.
    Left {
        /// The key.
        key: Bytes,
        /// The unit of the reply.
        unit: Unit,
    },
    /// Returns the expiry time of a key.
    ///
    /// ```text
    /// EXPIRETIME key    PEXPIRETIME key
    /// ```
    ///
    /// Reply: the Unix time; -1 without a deadline, -2 if the key is missing. Cost: O(1). Source:
    /// <https://redis.io/commands/expiretime>, Redis 7.2.
    Instant {
        /// The key.
        key: Bytes,
        /// The unit of the reply.
        unit: Unit,
    },
}

impl ExpireCommand {
    /// Returns `true` if the command may change the state.
    #[must_use]
    pub const fn is_write(&self) -> bool {
        match self {
            Self::Set { .. } | Self::Clear { .. } => true,
            Self::Left { .. } | Self::Instant { .. } => false,
        }
    }
}

const ROWS: Rows = Rows("generic");

pub(in crate::command) const SPECS: &[Spec] = &[
    ROWS.row("expire", -3, "write fast", "Lets a key expire in so many seconds.", expire),
    ROWS.row("pexpire", -3, "write fast", "Lets a key expire in so many milliseconds.", expire),
    ROWS.row("expireat", -3, "write fast", "Lets a key expire at a second of Unix time.", expire),
    ROWS.row(
        "pexpireat",
        -3,
        "write fast",
        "Lets a key expire at a millisecond of Unix time.",
        expire,
    ),
    ROWS.row("persist", 2, "write fast", "Takes the deadline of a key away.", persist),
    ROWS.row("ttl", 2, "readonly fast", "Tells how many seconds a key has left.", ttl),
    ROWS.row("pttl", 2, "readonly fast", "Tells how many milliseconds a key has left.", ttl),
    ROWS.row("expiretime", 2, "readonly fast", "Tells at which second a key expires.", expire_time),
    ROWS.row(
        "pexpiretime",
        2,
        "readonly fast",
        "Tells at which millisecond a key expires.",
        expire_time,
    ),
];

fn unit_of(name: &str) -> Unit {
    if name.starts_with('p') { Unit::Milliseconds } else { Unit::Seconds }
}

fn expire(arguments: &mut Arguments<'_>) -> Result<Command, Error> {
    let key = arguments.take()?;
    let amount = arguments.take()?;
    let replace = replace(arguments)?;
    let amount = parse_integer(&amount).ok_or(Error::NotInteger)?;
    let name = arguments.name();
    let expiry = Expiry::new(name, amount, unit_of(name), name.ends_with("at"))?;
    Ok(Command::Expire(ExpireCommand::Set { key, expiry, replace }))
}

fn replace(arguments: &mut Arguments<'_>) -> Result<Replace, Error> {
    let [nx, xx, gt, lt] = arguments.flags(["nx", "xx", "gt", "lt"]);
    if !arguments.is_empty() {
        let option = arguments.take()?;
        let option = String::from_utf8_lossy(&option);
        return Err(Error::Text(format!("ERR Unsupported option {option}").into()));
    }
    if nx && (xx || gt || lt) {
        let text = "ERR NX and XX, GT or LT options at the same time are not compatible";
        return Err(Error::text(text));
    }
    Ok(match (nx, xx, gt, lt) {
        (.., true, true) => {
            let text = "ERR GT and LT options at the same time are not compatible";
            return Err(Error::text(text));
        }
        (true, ..) => Replace::Absent,
        (_, _, true, _) => Replace::Earlier,
        (_, true, _, true) => Replace::PresentLater,
        (_, _, _, true) => Replace::Later,
        (_, true, ..) => Replace::Present,
        _ => Replace::Always,
    })
}

fn persist(arguments: &mut Arguments<'_>) -> Result<Command, Error> {
    Ok(Command::Expire(ExpireCommand::Clear { key: arguments.take()? }))
}

fn ttl(arguments: &mut Arguments<'_>) -> Result<Command, Error> {
    let unit = unit_of(arguments.name());
    Ok(Command::Expire(ExpireCommand::Left { key: arguments.take()?, unit }))
}

fn expire_time(arguments: &mut Arguments<'_>) -> Result<Command, Error> {
    let unit = unit_of(arguments.name());
    Ok(Command::Expire(ExpireCommand::Instant { key: arguments.take()?, unit }))
}
