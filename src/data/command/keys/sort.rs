//! Grammar, table rows and parser of SORT and SORT_RO.
//!
//! Their effect is in `keyspace/keys/sort.rs`. Invariant: SORT_RO never parses to a command that
//! writes.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::command::Command;
use crate::command::arguments::Arguments;
use crate::command::reply::Error;
use crate::command::table::{Rows, Spec};

/// The arguments of `SORT`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SortQuery {
    /// The list, set or sorted set.
    pub key: Bytes,
    /// The `BY` key pattern, in which `*` is the element. Without `*`, nothing is sorted.
    pub by: Option<Bytes>,
    /// The number of elements to skip.
    pub offset: i64,
    /// The maximum number of elements to return; negative for all.
    pub count: i64,
    /// The `GET` key patterns, where `*` stands for the element. `#` returns the element itself.
    pub gets: Vec<Bytes>,
    /// Whether to sort in descending order.
    pub is_descending: bool,
    /// Whether to compare as strings instead of numbers.
    pub is_alphabetic: bool,
}

/// A command that sorts.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum SortCommand {
    /// Returns the sorted elements.
    ///
    /// ```text
    /// SORT key [BY pattern] [LIMIT offset count] [GET pattern …] [ASC | DESC] [ALPHA]    SORT_RO key …
    /// ```
    ///
    /// A pattern is `prefix*suffix` or, for a field of a hash, `prefix*suffix->field`. Reply: an
    /// array. Cost: O(N + M log N) to return M of N elements. Source:
    /// <https://redis.io/commands/sort>, Redis 7.2.
    Give {
        /// The source key and sort options.
        query: Box<SortQuery>,
    },
    /// Stores the sorted elements as a list.
    ///
    /// ```text
    /// SORT key … STORE destination
    /// ```
    ///
    /// Reply: the number of elements; if 0, the destination is deleted. Cost: as without STORE.
    /// Source: <https://redis.io/commands/sort>, Redis 7.2.
    Store {
        /// The source key and sort options.
        query: Box<SortQuery>,
        /// The destination key.
        destination: Bytes,
    },
}

impl SortCommand {
    /// Returns `true` if the command may change the state.
    #[must_use]
    pub const fn is_write(&self) -> bool {
        matches!(self, Self::Store { .. })
    }
}

const ROWS: Rows = Rows("generic");

pub(in crate::command) const SPECS: &[Spec] = &[
    ROWS.row("sort", -2, "write denyoom movablekeys", "Gives or keeps elements in order.", sort),
    ROWS.row("sort_ro", -2, "readonly", "Gives elements in order.", sort),
];

/// Returns the key after the last `STORE` in a `SORT` request.
pub(in crate::command) fn destination(words: &[Bytes]) -> Option<&Bytes> {
    let mut words = words.iter().skip(2);
    let mut destination = None;
    while let Some(word) = words.next() {
        let is = |option: &str| word.eq_ignore_ascii_case(option.as_bytes());
        if is("store") {
            destination = words.next().or(destination);
        } else if is("by") || is("get") {
            words.next();
        } else if is("limit") {
            words.nth(1);
        }
    }
    destination
}

fn sort(arguments: &mut Arguments<'_>) -> Result<Command, Error> {
    let key = arguments.take()?;
    let gets = Vec::new();
    let offset = 0;
    let count = -1;
    let is_descending = false;
    let is_alphabetic = false;
    let mut query = SortQuery { key, by: None, offset, count, gets, is_descending, is_alphabetic };
    let mut destination = None;
    while !arguments.is_empty() {
        let remaining = arguments.len() - 1;
        if arguments.keyword("asc") {
            query.is_descending = false;
        } else if arguments.keyword("desc") {
            query.is_descending = true;
        } else if arguments.keyword("alpha") {
            query.is_alphabetic = true;
        } else if remaining >= 2 && arguments.keyword("limit") {
            (query.offset, query.count) = (arguments.integer()?, arguments.integer()?);
        } else if remaining >= 1 && arguments.keyword("by") {
            query.by = Some(arguments.take()?);
        } else if remaining >= 1 && arguments.keyword("get") {
            query.gets.push(arguments.take()?);
        } else if remaining >= 1 && arguments.name() == "sort" && arguments.keyword("store") {
            destination = Some(arguments.take()?);
        } else {
            return Err(Error::Syntax);
        }
    }
    let query = Box::new(query);
    Ok(Command::Sort(match destination {
        None => SortCommand::Give { query },
        Some(destination) => SortCommand::Store { query, destination },
    }))
}
