//! Grammar, table rows and parsers of the blocking commands.
//!
//! Their effect is in `keyspace/waits/blocking.rs`. Invariant: the keyspace never looks at the
//! timeout; only the code that serves the client does.

use std::time::Duration;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::Command;
use super::arguments::Arguments;
use super::list::{End, ListCommand};
use super::lists::parse::{end, mpop_arguments};
use super::reply::Error;
use super::sorted_set::Side;
use super::stream_group::GroupRead;
use super::table::{Rows, Spec};

/// A command that blocks until data is available, except in a transaction.
///
/// Clients are served in FIFO order across the cluster, and each element goes to one client. A
/// client that waits on several keys is served from the first to receive an element.
///
/// Delivery: popped elements are requeued if the client's node or connection ends before the client
/// has them, so they may be delivered twice. Once received, they are never requeued. In a
/// transaction, a lost reply loses the elements. See [`ListCommand::Claim`].
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum BlockingCommand {
    /// Pops one element from the first non-empty list.
    ///
    /// ```text
    /// BLPOP key [key …] timeout
    /// BRPOP key [key …] timeout
    /// ```
    ///
    /// Reply: an array of the key and the element, or a nil array. Cost: O(keys).
    /// Source: <https://redis.io/commands/blpop>, Redis 7.2.
    Pop {
        /// The lists, in order.
        keys: Vec<Bytes>,
        /// The end to pop from.
        end: End,
        /// The timeout; `None` blocks forever.
        timeout: Option<Duration>,
    },
    /// Pops elements from the first non-empty list.
    ///
    /// ```text
    /// BLMPOP timeout numkeys key [key …] <LEFT | RIGHT> [COUNT count]
    /// ```
    ///
    /// Reply: an array of the key and an array of elements, or a nil array. Cost: O(keys +
    /// elements). Source: <https://redis.io/commands/blmpop>, Redis 7.2.
    PopFirst {
        /// The lists, in order.
        keys: Vec<Bytes>,
        /// The end to pop from.
        end: End,
        /// The maximum number of elements, at least 1.
        count: u64,
        /// The timeout; `None` blocks forever.
        timeout: Option<Duration>,
    },
    /// Pops an element from one list and pushes it onto the same or another list.
    ///
    /// ```text
    /// BLMOVE source destination <LEFT | RIGHT> <LEFT | RIGHT> timeout
    /// BRPOPLPUSH source destination timeout
    /// ```
    ///
    /// Reply: the element; nil in a transaction; a nil array on timeout. The element stays in the
    /// destination even if the reply is lost. Cost: O(1). Source:
    /// <https://redis.io/commands/blmove>, Redis 7.2.
    Move {
        /// The list to pop from.
        source: Bytes,
        /// The list to push onto.
        destination: Bytes,
        /// The end to pop from.
        from: End,
        /// The end to push onto.
        to: End,
        /// The timeout; `None` blocks forever.
        timeout: Option<Duration>,
    },
    /// Pops members from the first non-empty sorted set. Shares each key's queue with list pops.
    ///
    /// ```text
    /// BZPOPMIN key [key …] timeout
    /// BZPOPMAX key [key …] timeout
    /// BZMPOP timeout numkeys key [key …] <MIN | MAX> [COUNT count]
    /// ```
    ///
    /// Reply: `[key, member, score]`; with a count, `[key, [[member, score], …]]`; or a nil array.
    /// Cost: O(keys), plus O(log n) per member. Source: <https://redis.io/commands/bzpopmin>, Redis
    /// 7.2.
    PopSorted {
        /// The sorted sets, in order.
        keys: Vec<Bytes>,
        /// The end to pop from.
        side: Side,
        /// The maximum number of members, at least 1; `None` pops one.
        count: Option<u64>,
        /// The timeout; `None` blocks forever.
        timeout: Option<Duration>,
    },
    /// `XREADGROUP` with `BLOCK`; see [`GroupCommand::Read`](super::GroupCommand::Read). Delivered
    /// entries stay pending until acknowledged, even if the client never received them.
    ReadGroup {
        /// The arguments of the read.
        read: Box<GroupRead>,
        /// The timeout; `None` blocks forever.
        timeout: Option<Duration>,
    },
}

impl BlockingCommand {
    /// Returns the source keys, in order.
    #[must_use]
    pub fn sources(&self) -> &[Bytes] {
        match self {
            Self::Pop { keys, .. } | Self::PopFirst { keys, .. } | Self::PopSorted { keys, .. } => {
                keys
            }
            Self::Move { source, .. } => std::slice::from_ref(source),
            Self::ReadGroup { read, .. } => &read.keys,
        }
    }

    /// Returns `true` if the command pops from sorted sets.
    #[must_use]
    pub const fn is_sorted(&self) -> bool {
        matches!(self, Self::PopSorted { .. })
    }

    /// Returns `true` for `XREADGROUP`, which removes no data.
    #[must_use]
    pub const fn is_group_read(&self) -> bool {
        matches!(self, Self::ReadGroup { .. })
    }

    /// Returns `true` if the command takes elements that are put back unless they are confirmed.
    pub const fn is_pop(&self) -> bool {
        matches!(self, Self::Pop { .. } | Self::PopFirst { .. } | Self::PopSorted { .. })
    }

    /// Returns the timeout; `None` blocks forever.
    #[must_use]
    pub const fn timeout(&self) -> Option<Duration> {
        match self {
            Self::Pop { timeout, .. }
            | Self::PopFirst { timeout, .. }
            | Self::Move { timeout, .. }
            | Self::PopSorted { timeout, .. }
            | Self::ReadGroup { timeout, .. } => *timeout,
        }
    }
}

const ROWS: Rows = Rows("list");

const POP: &str = "write blocking";
const MOVE: &str = "write denyoom blocking";
const POP_FIRST: &str = "write blocking movablekeys";

pub(super) const SPECS: &[Spec] = &[
    ROWS.keyed("blpop", -3, POP, (1, -2, 1), "Takes an element off the left, or waits.", pop),
    ROWS.keyed("brpop", -3, POP, (1, -2, 1), "Takes an element off the right, or waits.", pop),
    ROWS.keyless("blmpop", -5, POP_FIRST, "Takes from the first list, or waits.", pop_first),
    ROWS.keyed("blmove", 6, MOVE, (1, 2, 1), "Moves an element, or waits.", move_element),
    ROWS.keyed("brpoplpush", 4, MOVE, (1, 2, 1), "Moves an element, or waits.", move_element),
];

const fn wrap(command: BlockingCommand) -> Result<Command, Error> {
    Ok(Command::List(ListCommand::Blocking(command)))
}

fn pop(arguments: &mut Arguments<'_>) -> Result<Command, Error> {
    let end = if arguments.name() == "blpop" { End::Left } else { End::Right };
    let mut keys = arguments.remaining();
    let timeout = keys.pop().filter(|_| !keys.is_empty()).ok_or_else(|| arguments.wrong_arity())?;
    wrap(BlockingCommand::Pop { keys, end, timeout: parse_timeout(&timeout)? })
}

fn pop_first(arguments: &mut Arguments<'_>) -> Result<Command, Error> {
    let timeout = arguments.take()?;
    let (keys, end, count) = mpop_arguments(arguments)?;
    wrap(BlockingCommand::PopFirst { keys, end, count, timeout: parse_timeout(&timeout)? })
}

fn move_element(arguments: &mut Arguments<'_>) -> Result<Command, Error> {
    let source = arguments.take()?;
    let destination = arguments.take()?;
    let (from, to) = match arguments.name() {
        "brpoplpush" => (End::Right, End::Left),
        _ => (end(arguments)?, end(arguments)?),
    };
    let timeout = parse_timeout(&arguments.take()?)?;
    wrap(BlockingCommand::Move { source, destination, from, to, timeout })
}

/// Parses a timeout in seconds, rounded up to a millisecond. Zero (forever) becomes `None`.
///
/// # Errors
/// Fails if `text` is not a number, is negative, or exceeds 63 bits of milliseconds.
pub(super) fn parse_timeout(text: &[u8]) -> Result<Option<Duration>, Error> {
    let not_a_float = || Error::text("ERR timeout is not a float or out of range");
    let seconds = std::str::from_utf8(text).ok().and_then(|text| text.parse::<f64>().ok());
    let seconds = seconds.filter(|seconds| !seconds.is_nan()).ok_or_else(not_a_float)?;
    let millis = (seconds * 1000.0).ceil();
    if millis < 0.0 {
        return Err(Error::text("ERR timeout is negative"));
    }
    const MILLIS_MAX: f64 = 9_223_372_036_854_775_807.0;
    if millis >= MILLIS_MAX {
        return Err(Error::text("ERR timeout is out of range"));
    }
    Ok(Some(Duration::from_secs_f64(millis / 1000.0)).filter(|timeout| !timeout.is_zero()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn timeouts_are_seconds_rounded_up() {
        for (text, millis) in [
            ("0", None),
            ("0.0", None),
            ("-0", None),
            ("-0.0001", None),
            ("0.0001", Some(1)),
            ("0.05", Some(50)),
            ("1", Some(1000)),
            ("1.5", Some(1500)),
            ("1e3", Some(1_000_000)),
            ("9223372036854774", Some(9_223_372_036_854_774_000)),
        ] {
            let timeout = parse_timeout(text.as_bytes()).unwrap();
            assert_eq!(timeout.map(|t| t.as_millis()), millis, "{text}");
        }
        for (text, expected) in [
            ("abc", "ERR timeout is not a float or out of range"),
            ("", "ERR timeout is not a float or out of range"),
            (" 1", "ERR timeout is not a float or out of range"),
            ("nan", "ERR timeout is not a float or out of range"),
            ("-1", "ERR timeout is negative"),
            ("-inf", "ERR timeout is negative"),
            ("inf", "ERR timeout is out of range"),
            ("1e30", "ERR timeout is out of range"),
            ("9223372036854775.808", "ERR timeout is out of range"),
        ] {
            assert_eq!(parse_timeout(text.as_bytes()).unwrap_err().to_string(), expected, "{text}");
        }
    }
}
