//! Grammar, table rows and parsers of PFADD, PFCOUNT and PFMERGE.
//!
//! A HyperLogLog is a string. The effects are in `keyspace/strings/hyperloglog.rs`. Unlike in
//! Redis, PFCOUNT is a pure read and does not cache its result in the string. That keeps it out of
//! the log, at the price of reading all registers each time.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::string::StringCommand;
use crate::command::Command;
use crate::command::arguments::Arguments;
use crate::command::reply::Error;
use crate::command::table::{Rows, Spec};

/// A command on HyperLogLogs, which estimate the number of distinct elements.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum HyperLogLogCommand {
    /// Adds elements, and creates the key if it is missing.
    ///
    /// ```text
    /// PFADD key [element …]
    /// ```
    ///
    /// Reply: 1 if the string has changed, else 0. Cost: O(elements). Source:
    /// <https://redis.io/commands/pfadd>, Redis 7.2.
    Add {
        /// The key.
        key: Bytes,
        /// The elements.
        elements: Vec<Bytes>,
    },
    /// Estimates the cardinality of the union of the keys.
    ///
    /// ```text
    /// PFCOUNT key [key …]
    /// ```
    ///
    /// Reply: the estimate. Cost: O(keys). Source: <https://redis.io/commands/pfcount>, Redis 7.2.
    ///
    /// Unlike in Redis, the estimate is not cached in the value.
    Count {
        /// The keys.
        keys: Vec<Bytes>,
    },
    /// Merges the sources into the destination.
    ///
    /// ```text
    /// PFMERGE destination [source …]
    /// ```
    ///
    /// Reply: `OK`. Cost: O(keys). Source: <https://redis.io/commands/pfmerge>, Redis 7.2.
    Merge {
        /// The destination key.
        destination: Bytes,
        /// The source keys.
        sources: Vec<Bytes>,
    },
}

impl HyperLogLogCommand {
    /// Returns the key that the command writes, if any.
    #[must_use]
    pub const fn written(&self) -> Option<&Bytes> {
        match self {
            Self::Add { key, .. } | Self::Merge { destination: key, .. } => Some(key),
            Self::Count { .. } => None,
        }
    }
}

const ROWS: Rows = Rows("hyperloglog");

const ALL_KEYS: (i8, i8, i8) = (1, -1, 1);

pub(in crate::command) const SPECS: &[Spec] = &[
    ROWS.row("pfadd", -2, "write denyoom fast", "Adds elements to a HyperLogLog.", add),
    ROWS.keyed(
        "pfcount",
        -2,
        "readonly",
        ALL_KEYS,
        "Estimates the number of distinct elements.",
        count,
    ),
    ROWS.keyed("pfmerge", -2, "write denyoom", ALL_KEYS, "Merges HyperLogLogs into one.", merge),
];

const fn wrap(command: HyperLogLogCommand) -> Result<Command, Error> {
    Ok(Command::String(StringCommand::HyperLogLog(command)))
}

fn add(arguments: &mut Arguments<'_>) -> Result<Command, Error> {
    wrap(HyperLogLogCommand::Add { key: arguments.take()?, elements: arguments.remaining() })
}

fn count(arguments: &mut Arguments<'_>) -> Result<Command, Error> {
    wrap(HyperLogLogCommand::Count { keys: arguments.remaining() })
}

fn merge(arguments: &mut Arguments<'_>) -> Result<Command, Error> {
    let destination = arguments.take()?;
    wrap(HyperLogLogCommand::Merge { destination, sources: arguments.remaining() })
}
