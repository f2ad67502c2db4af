//! Grammar, table rows and parsers of SMOVE and the commands on one set.
//!
//! Their effect is in `keyspace/sets/set.rs`. Invariant: a parsed command has at least one member
//! where Redis requires one.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::set_algebra::AlgebraCommand;
use crate::command::Command;
use crate::command::arguments::Arguments;
use crate::command::random::{positive_count, signed_count};
use crate::command::reply::Error;
use crate::command::scan::Page;
use crate::command::table::{Rows, Spec};

/// A command on sets.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum SetCommand {
    /// Adds members.
    ///
    /// ```text
    /// SADD key member [member …]
    /// ```
    ///
    /// Reply: the number of new members. Cost: O(1) per member. Source:
    /// <https://redis.io/commands/sadd>, Redis 7.2.
    Add {
        /// The key.
        key: Bytes,
        /// The members to add.
        members: Vec<Bytes>,
    },
    /// Removes members, and the key once empty. The last member moves into each freed position.
    ///
    /// ```text
    /// SREM key member [member …]
    /// ```
    ///
    /// Reply: the number of members removed. Cost: O(1) per member. Source:
    /// <https://redis.io/commands/srem>, Redis 7.2.
    Remove {
        /// The key.
        key: Bytes,
        /// The members to remove.
        members: Vec<Bytes>,
    },
    /// Returns all members.
    ///
    /// ```text
    /// SMEMBERS key
    /// ```
    ///
    /// Reply: a set in insertion order, or ascending for up to 512 integers. Cost: O(members).
    /// Source: <https://redis.io/commands/smembers>, Redis 7.2.
    Members {
        /// The key.
        key: Bytes,
    },
    /// Checks whether a member exists.
    ///
    /// ```text
    /// SISMEMBER key member
    /// ```
    ///
    /// Reply: 1 or 0. Cost: O(1).
    /// Source: <https://redis.io/commands/sismember>, Redis 7.2.
    Contains {
        /// The key.
        key: Bytes,
        /// The member to look up.
        member: Bytes,
    },
    /// Checks whether each of several members exists.
    ///
    /// ```text
    /// SMISMEMBER key member [member …]
    /// ```
    ///
    /// Reply: an array of 1 or 0. Cost: O(1) per member. Source:
    /// <https://redis.io/commands/smismember>, Redis 7.2.
    ContainsEach {
        /// The key.
        key: Bytes,
        /// The members to look up.
        members: Vec<Bytes>,
    },
    /// Counts the members.
    ///
    /// ```text
    /// SCARD key
    /// ```
    ///
    /// Reply: the count. Cost: O(1). Source: <https://redis.io/commands/scard>, Redis 7.2.
    Length {
        /// The key.
        key: Bytes,
    },
    /// Removes and returns random members.
    ///
    /// ```text
    /// SPOP key [count]
    /// ```
    ///
    /// Reply: the member, or nil; with a count a set, which may be empty. Cost: O(1) per member.
    /// Source: <https://redis.io/commands/spop>, Redis 7.2.
    Pop {
        /// The key.
        key: Bytes,
        /// The maximum number of members.
        count: Option<u64>,
    },
    /// Returns random members without removing them.
    ///
    /// ```text
    /// SRANDMEMBER key [count]
    /// ```
    ///
    /// Reply: the member, or nil; with a count an array. Cost: O(count log count).
    /// Source: <https://redis.io/commands/srandmember>, Redis 7.2.
    Random {
        /// The key.
        key: Bytes,
        /// The number of members; a negative count allows repeats.
        count: Option<i64>,
    },
    /// Moves a member from one set to another.
    ///
    /// ```text
    /// SMOVE source destination member
    /// ```
    ///
    /// Reply: 1 if the member was in the source, otherwise 0. Cost: O(1). Source:
    /// <https://redis.io/commands/smove>, Redis 7.2.
    Move {
        /// The source key.
        source: Bytes,
        /// The destination key.
        destination: Bytes,
        /// The member.
        member: Bytes,
    },
    /// Iterates over the members in pages. A member present throughout is returned at least once.
    ///
    /// ```text
    /// SSCAN key cursor [MATCH pattern] [COUNT count]
    /// ```
    ///
    /// Reply: the next cursor, 0 at the end, and an array of members. A set of up to 128 members or
    /// of integers comes in one page. Cost: O(count). Source: <https://redis.io/commands/sscan>,
    /// Redis 7.2.
    Scan {
        /// The key.
        key: Bytes,
        /// The cursor, pattern and count.
        page: Page,
    },
    /// A command over several sets.
    Algebra(AlgebraCommand),
}

impl SetCommand {
    /// Returns `true` if the command may change the state.
    #[must_use]
    pub const fn is_write(&self) -> bool {
        match self {
            Self::Add { .. } | Self::Remove { .. } | Self::Pop { .. } | Self::Move { .. } => true,
            Self::Members { .. }
            | Self::Contains { .. }
            | Self::ContainsEach { .. }
            | Self::Length { .. }
            | Self::Random { .. }
            | Self::Scan { .. } => false,
            Self::Algebra(command) => command.is_write(),
        }
    }
}

const ROWS: Rows = Rows("set");

pub(in crate::command) const SPECS: &[Spec] = &[
    ROWS.row("sadd", -3, "write denyoom fast", "Adds members to a set.", add),
    ROWS.row("srem", -3, "write fast", "Removes members of a set.", remove),
    ROWS.row("smembers", 2, "readonly", "Gives all members of a set.", members),
    ROWS.row("sismember", 3, "readonly fast", "Tells whether a set has a member.", contains),
    ROWS.row("smismember", -3, "readonly fast", "Tells which members a set has.", contains_each),
    ROWS.row("scard", 2, "readonly fast", "Counts the members of a set.", length),
    ROWS.row("spop", -2, "write fast", "Takes random members out of a set.", pop),
    ROWS.row("srandmember", -2, "readonly", "Gives random members of a set.", random),
    ROWS.keyed("smove", 4, "write fast", (1, 2, 1), "Moves a member to another set.", move_member),
    ROWS.row("sscan", -3, "readonly", "Walks the members of a set.", scan),
];

fn add(arguments: &mut Arguments<'_>) -> Result<Command, Error> {
    let key = arguments.take()?;
    let members = arguments.remaining();
    Ok(Command::Set(SetCommand::Add { key, members }))
}

fn remove(arguments: &mut Arguments<'_>) -> Result<Command, Error> {
    let key = arguments.take()?;
    let members = arguments.remaining();
    Ok(Command::Set(SetCommand::Remove { key, members }))
}

fn members(arguments: &mut Arguments<'_>) -> Result<Command, Error> {
    Ok(Command::Set(SetCommand::Members { key: arguments.take()? }))
}

fn contains(arguments: &mut Arguments<'_>) -> Result<Command, Error> {
    let key = arguments.take()?;
    let member = arguments.take()?;
    Ok(Command::Set(SetCommand::Contains { key, member }))
}

fn contains_each(arguments: &mut Arguments<'_>) -> Result<Command, Error> {
    let key = arguments.take()?;
    let members = arguments.remaining();
    Ok(Command::Set(SetCommand::ContainsEach { key, members }))
}

fn length(arguments: &mut Arguments<'_>) -> Result<Command, Error> {
    Ok(Command::Set(SetCommand::Length { key: arguments.take()? }))
}

fn pop(arguments: &mut Arguments<'_>) -> Result<Command, Error> {
    let key = arguments.take()?;
    if arguments.len() > 1 {
        return Err(Error::Syntax);
    }
    let count = if arguments.is_empty() { None } else { Some(positive_count(arguments)?) };
    Ok(Command::Set(SetCommand::Pop { key, count }))
}

fn random(arguments: &mut Arguments<'_>) -> Result<Command, Error> {
    let key = arguments.take()?;
    if arguments.len() > 1 {
        return Err(Error::Syntax);
    }
    let count = if arguments.is_empty() { None } else { Some(signed_count(arguments)?) };
    Ok(Command::Set(SetCommand::Random { key, count }))
}

fn move_member(arguments: &mut Arguments<'_>) -> Result<Command, Error> {
    let source = arguments.take()?;
    let destination = arguments.take()?;
    Ok(Command::Set(SetCommand::Move { source, destination, member: arguments.take()? }))
}

fn scan(arguments: &mut Arguments<'_>) -> Result<Command, Error> {
    let key = arguments.take()?;
    let page = Page::parse(arguments)?;
    Ok(Command::Set(SetCommand::Scan { key, page }))
}
