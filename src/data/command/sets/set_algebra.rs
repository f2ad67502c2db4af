//! Grammar and parsers of the intersection, union and difference of sets.
//!
//! Their effect is in `keyspace/sets/set_algebra.rs`. Invariant: a parsed command names at least
//! one set to read.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::command::arguments::Arguments;
use crate::command::reply::Error;
use crate::command::table::{Rows, Spec};
use crate::command::{Command, SetCommand};

/// A set operation.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Combination {
    /// The members present in all sets.
    Intersection,
    /// The members present in at least one set.
    Union,
    /// The members of the first set that are in no other.
    Difference,
}

/// A command over several sets. Every key is type-checked, even if it cannot affect the result.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum AlgebraCommand {
    /// Returns the intersection, union or difference of sets.
    ///
    /// ```text
    /// SINTER key [key …]
    /// SUNION key [key …]
    /// SDIFF key [key …]
    /// ```
    ///
    /// Reply: a set. Cost: O(smallest set × sets) for `SINTER`, otherwise O(all members). Source:
    /// <https://redis.io/commands/sinter>, Redis 7.2.
    Combine {
        /// The set operation.
        how: Combination,
        /// The sets.
        keys: Vec<Bytes>,
    },
    /// Overwrites `destination`, and its deadline, with the result. An empty result deletes it.
    ///
    /// ```text
    /// SINTERSTORE destination key [key …]
    /// SUNIONSTORE destination key [key …]
    /// SDIFFSTORE destination key [key …]
    /// ```
    ///
    /// Reply: the number of members stored. Cost: as [`AlgebraCommand::Combine`]. Source:
    /// <https://redis.io/commands/sinterstore>, Redis 7.2.
    Store {
        /// The set operation.
        how: Combination,
        /// The destination key.
        destination: Bytes,
        /// The sets.
        keys: Vec<Bytes>,
    },
    /// Counts the intersection of sets.
    ///
    /// ```text
    /// SINTERCARD numkeys key [key …] [LIMIT limit]
    /// ```
    ///
    /// Reply: the count, at most `limit`. Cost: as SINTER, but it stops at the limit. Source:
    /// <https://redis.io/commands/sintercard>, Redis 7.2.
    CountIntersection {
        /// The sets.
        keys: Vec<Bytes>,
        /// The count at which to stop, if any.
        limit: Option<u64>,
    },
}

impl AlgebraCommand {
    /// Returns `true` if the command may change the state.
    #[must_use]
    pub const fn is_write(&self) -> bool {
        match self {
            Self::Store { .. } => true,
            Self::Combine { .. } | Self::CountIntersection { .. } => false,
        }
    }
}

const ROWS: Rows = Rows("set");
const ALL_KEYS: (i8, i8, i8) = (1, -1, 1);

pub(in crate::command) const SPECS: &[Spec] = &[
    ROWS.keyed("sinter", -2, "readonly", ALL_KEYS, "Gives what all sets have.", combine),
    ROWS.keyed("sunion", -2, "readonly", ALL_KEYS, "Gives what any set has.", combine),
    ROWS.keyed(
        "sdiff",
        -2,
        "readonly",
        ALL_KEYS,
        "Gives what the first set has and no other.",
        combine,
    ),
    ROWS.keyed("sinterstore", -3, "write denyoom", ALL_KEYS, "Keeps what all sets have.", store),
    ROWS.keyed("sunionstore", -3, "write denyoom", ALL_KEYS, "Keeps what any set has.", store),
    ROWS.keyed(
        "sdiffstore",
        -3,
        "write denyoom",
        ALL_KEYS,
        "Keeps what the first set has and no other.",
        store,
    ),
    ROWS.keyless("sintercard", -3, "readonly movablekeys", "Counts what all sets have.", count),
];

fn combination(name: &str) -> Combination {
    match name {
        "sunion" | "sunionstore" => Combination::Union,
        "sdiff" | "sdiffstore" => Combination::Difference,
        _ => Combination::Intersection,
    }
}

fn combine(arguments: &mut Arguments<'_>) -> Result<Command, Error> {
    let how = combination(arguments.name());
    let keys = arguments.remaining();
    Ok(Command::Set(SetCommand::Algebra(AlgebraCommand::Combine { how, keys })))
}

fn store(arguments: &mut Arguments<'_>) -> Result<Command, Error> {
    let how = combination(arguments.name());
    let destination = arguments.take()?;
    let keys = arguments.remaining();
    Ok(Command::Set(SetCommand::Algebra(AlgebraCommand::Store { how, destination, keys })))
}

fn count(arguments: &mut Arguments<'_>) -> Result<Command, Error> {
    let keys = arguments
        .counted_keys(Error::text("ERR Number of keys can't be greater than number of args"))?;
    let limit = count_limit(arguments)?;
    Ok(Command::Set(SetCommand::Algebra(AlgebraCommand::CountIntersection { keys, limit })))
}

/// Parses the trailing `[LIMIT limit]` of `SINTERCARD` and `ZINTERCARD`, where 0 means no limit.
pub(in crate::command) fn count_limit(arguments: &mut Arguments<'_>) -> Result<Option<u64>, Error> {
    let mut limit = 0;
    while !arguments.is_empty() {
        if !arguments.keyword("limit") || arguments.is_empty() {
            return Err(Error::Syntax);
        }
        limit = arguments.unsigned(Error::text("ERR LIMIT can't be negative"))?;
    }
    Ok((limit > 0).then_some(limit))
}
