//! Grammar and table rows of the list commands.
//!
//! The parsers are in `parse.rs`, the blocking commands in `command/blocking.rs`, and the effects
//! in `keyspace/lists/list.rs`. Invariant: a parsed command has at least one value or key where
//! Redis requires one.

use std::time::Duration;

use bytes::Bytes;
use quorate_base::ids::WaitId;
use serde::{Deserialize, Serialize};

use super::parse;
use crate::command::blocking::BlockingCommand;
use crate::command::table::{Rows, Spec};

/// One of the two ends of a list.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum End {
    /// Index 0.
    Left,
    /// Index -1.
    Right,
}

/// A command on lists. Indexes count from 0 at the left, or from -1 at the right.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum ListCommand {
    /// Pushes elements onto one end, in order.
    ///
    /// ```text
    /// LPUSH key element [element …]
    /// RPUSH key element [element …]
    /// LPUSHX key element [element …]
    /// RPUSHX key element [element …]
    /// ```
    ///
    /// Reply: the new length; 0 if `LPUSHX` or `RPUSHX` finds no list. Cost: O(1) per element.
    /// Source: <https://redis.io/commands/lpush>, Redis 7.2.
    Push {
        /// The key.
        key: Bytes,
        /// The elements to push.
        elements: Vec<Bytes>,
        /// The end to push onto.
        end: End,
        /// Whether the list must exist (`LPUSHX`, `RPUSHX`).
        only_existing: bool,
    },
    /// Pops elements from one end, and deletes the key once empty.
    ///
    /// ```text
    /// LPOP key [count]
    /// RPOP key [count]
    /// ```
    ///
    /// Reply: the element, or nil; with a count an array, or a nil array. Cost: O(1) per element.
    /// Source: <https://redis.io/commands/lpop>, Redis 7.2.
    Pop {
        /// The key.
        key: Bytes,
        /// The end to pop from.
        end: End,
        /// The maximum number of elements.
        count: Option<u64>,
    },
    /// Pops elements from the first non-empty list.
    ///
    /// ```text
    /// LMPOP numkeys key [key …] <LEFT | RIGHT> [COUNT count]
    /// ```
    ///
    /// Reply: an array of the key and an array of elements, or a nil array. Cost: O(1) per element
    /// and key. Source: <https://redis.io/commands/lmpop>, Redis 7.2.
    PopFirst {
        /// The lists, in order.
        keys: Vec<Bytes>,
        /// The end to pop from.
        end: End,
        /// The maximum number of elements, at least 1.
        count: u64,
    },
    /// Pops an element from one list and pushes it onto the same or another list.
    ///
    /// ```text
    /// LMOVE source destination <LEFT | RIGHT> <LEFT | RIGHT>
    /// RPOPLPUSH source destination
    /// ```
    ///
    /// Reply: the element, or nil. Cost: O(1).
    /// Source: <https://redis.io/commands/lmove>, Redis 7.2.
    Move {
        /// The list to pop from.
        source: Bytes,
        /// The list to push onto.
        destination: Bytes,
        /// The end to pop from.
        from: End,
        /// The end to push onto.
        to: End,
    },
    /// Counts the elements.
    ///
    /// ```text
    /// LLEN key
    /// ```
    ///
    /// Reply: the count. Cost: O(1). Source: <https://redis.io/commands/llen>, Redis 7.2.
    Length {
        /// The key.
        key: Bytes,
    },
    /// Returns the elements in an inclusive index range.
    ///
    /// ```text
    /// LRANGE key start stop
    /// ```
    ///
    /// Reply: an array. Cost: O(elements returned). Source: <https://redis.io/commands/lrange>,
    /// Redis 7.2.
    Range {
        /// The key.
        key: Bytes,
        /// The first index.
        start: i64,
        /// The last index.
        stop: i64,
    },
    /// Returns the element at an index.
    ///
    /// ```text
    /// LINDEX key index
    /// ```
    ///
    /// Reply: the element, or nil. Cost: O(1).
    /// Source: <https://redis.io/commands/lindex>, Redis 7.2.
    Index {
        /// The key.
        key: Bytes,
        /// The index; `None` if not an integer, which Redis reports only after the key lookup.
        index: Option<i64>,
    },
    /// Replaces the element at an index.
    ///
    /// ```text
    /// LSET key index element
    /// ```
    ///
    /// Reply: `OK`, or an error if there is no such list or index. Cost: O(1).
    /// Source: <https://redis.io/commands/lset>, Redis 7.2.
    Set {
        /// The key.
        key: Bytes,
        /// The index; `None` if not an integer, which Redis reports only after the key lookup.
        index: Option<i64>,
        /// The new element.
        element: Bytes,
    },
    /// Inserts an element before or after the first occurrence of `pivot`.
    ///
    /// ```text
    /// LINSERT key <BEFORE | AFTER> pivot element
    /// ```
    ///
    /// Reply: the length of the list; -1 if the pivot is not in it, 0 if there is no list. Cost:
    /// O(elements). Source: <https://redis.io/commands/linsert>, Redis 7.2.
    Insert {
        /// The key.
        key: Bytes,
        /// Whether to insert after the pivot.
        after: bool,
        /// The element to look for.
        pivot: Bytes,
        /// The element to insert.
        element: Bytes,
    },
    /// Removes elements that equal the given one.
    ///
    /// ```text
    /// LREM key count element
    /// ```
    ///
    /// Reply: the number of elements removed. Cost: O(elements). Source:
    /// <https://redis.io/commands/lrem>, Redis 7.2.
    Remove {
        /// The key.
        key: Bytes,
        /// The maximum number to remove; from the right if negative, all if 0.
        count: i64,
        /// The element to remove.
        element: Bytes,
    },
    /// Trims the list to an inclusive index range.
    ///
    /// ```text
    /// LTRIM key start stop
    /// ```
    ///
    /// Reply: `OK`. Cost: O(elements removed).
    /// Source: <https://redis.io/commands/ltrim>, Redis 7.2.
    Trim {
        /// The key.
        key: Bytes,
        /// The first index to keep.
        start: i64,
        /// The last index to keep.
        stop: i64,
    },
    /// Returns the indexes of matching elements.
    ///
    /// ```text
    /// LPOS key element [RANK rank] [COUNT count] [MAXLEN length]
    /// ```
    ///
    /// Reply: the index, or nil; with a count an array. Cost: O(elements).
    /// Source: <https://redis.io/commands/lpos>, Redis 7.2.
    Position {
        /// The key.
        key: Bytes,
        /// The element to search for.
        element: Bytes,
        /// The first match to return, counted from 1; from the right if negative; never 0.
        rank: i64,
        /// The maximum number of matches; 0 for all.
        count: Option<u64>,
        /// The maximum number of elements to compare; 0 for all.
        compared_max: u64,
    },
    /// A command that blocks until data is available.
    Blocking(BlockingCommand),
    /// Ends a wait on timeout, disconnect or `CLIENT UNBLOCK`. Sent only by the client's node.
    ///
    /// Reply: 1 if the client was still blocked, otherwise 0. The client receives nil, or the error
    /// of `CLIENT UNBLOCK`.
    EndWait {
        /// The waiting client.
        wait: WaitId,
        /// Whether `CLIENT UNBLOCK … ERROR` was the reason.
        unblocked: bool,
    },
    /// Like [`ListCommand::Blocking`], but holds popped elements until the client confirms receipt,
    /// and requeues them if it disconnects first. A moved element is not held, since it is already
    /// in its destination. Created only by the client's node.
    ///
    /// Reply: an error or `Blocked`, even if data is available at once. In a transaction, the reply
    /// of the blocking command.
    Claim(BlockingCommand),
    /// Reports the outcomes of [`ListCommand::Claim`] commands. Sent only by the clients' node.
    ///
    /// Reply: the number of elements requeued. Cost: O(waits + elements requeued).
    Settle {
        /// The waits whose clients received their elements.
        confirmed: Vec<WaitId>,
        /// The waits of disconnected clients. They end, and their elements are requeued.
        abandoned: Vec<WaitId>,
    },
}

impl ListCommand {
    /// Returns `true` if the command may change the state.
    #[must_use]
    pub const fn is_write(&self) -> bool {
        match self {
            Self::Push { .. }
            | Self::Pop { .. }
            | Self::PopFirst { .. }
            | Self::Move { .. }
            | Self::Set { .. }
            | Self::Insert { .. }
            | Self::Remove { .. }
            | Self::Trim { .. }
            | Self::Blocking(_)
            | Self::EndWait { .. }
            | Self::Claim(_)
            | Self::Settle { .. } => true,
            Self::Length { .. }
            | Self::Range { .. }
            | Self::Index { .. }
            | Self::Position { .. } => false,
        }
    }

    /// Returns `true` if the command may block outside a transaction.
    #[must_use]
    pub const fn is_blocking(&self) -> bool {
        matches!(self, Self::Blocking(_) | Self::Claim(_))
    }

    /// Returns the blocking timeout, or `None` if the command blocks forever or not at all. The
    /// code that serves the client enforces it by sending [`ListCommand::EndWait`].
    #[must_use]
    pub const fn timeout(&self) -> Option<Duration> {
        if let Self::Blocking(command) | Self::Claim(command) = self {
            command.timeout()
        } else {
            None
        }
    }
}

const ROWS: Rows = Rows("list");

pub(in crate::command) const SPECS: &[Spec] = &[
    ROWS.row("lpush", -3, "write denyoom fast", "Puts elements on the left.", parse::push),
    ROWS.row("rpush", -3, "write denyoom fast", "Puts elements on the right.", parse::push),
    ROWS.row(
        "lpushx",
        -3,
        "write denyoom fast",
        "Puts elements on the left of a list.",
        parse::push,
    ),
    ROWS.row(
        "rpushx",
        -3,
        "write denyoom fast",
        "Puts elements on the right of a list.",
        parse::push,
    ),
    ROWS.row("lpop", -2, "write fast", "Takes elements off the left.", parse::pop),
    ROWS.row("rpop", -2, "write fast", "Takes elements off the right.", parse::pop),
    ROWS.keyless("lmpop", -4, "write movablekeys", "Takes from the first list.", parse::pop_first),
    ROWS.keyed(
        "lmove",
        5,
        "write denyoom",
        (1, 2, 1),
        "Moves an element between lists.",
        parse::move_element,
    ),
    ROWS.keyed(
        "rpoplpush",
        3,
        "write denyoom",
        (1, 2, 1),
        "Moves an element.",
        parse::move_element,
    ),
    ROWS.row("llen", 2, "readonly fast", "Counts the elements of a list.", parse::length),
    ROWS.row("lrange", 4, "readonly", "Gives a range of a list.", parse::range),
    ROWS.row("lindex", 3, "readonly", "Gives an element by its index.", parse::index),
    ROWS.row("lset", 4, "write denyoom", "Replaces an element by its index.", parse::set),
    ROWS.row("linsert", 5, "write denyoom", "Puts an element beside another.", parse::insert),
    ROWS.row("lrem", 4, "write", "Removes elements of a list.", parse::remove),
    ROWS.row("ltrim", 4, "write", "Keeps only a range of a list.", parse::range),
    ROWS.row("lpos", -3, "readonly", "Gives the index of an element.", parse::position),
];
