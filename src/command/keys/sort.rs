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

/// Which elements are wanted, in which order, and what is shown of them.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SortQuery {
    /// The list, set or sorted set.
    pub key: Bytes,
    /// The key whose value an element is sorted by, with `*` in the place of the element; without `*`, nothing is sorted.
    pub by: Option<Bytes>,
    /// How many elements are left out at the start.
    pub offset: i64,
    /// How many are given; a negative number is all.
    pub count: i64,
    /// The keys whose values are given for an element, with `*` in its place; `#` is the element itself, as is no key at all.
    pub gets: Vec<Bytes>,
    /// Whether the last one comes first.
    pub is_descending: bool,
    /// Whether texts are compared, and not numbers.
    pub is_alphabetic: bool,
}

/// A command that sorts.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum SortCommand {
    /// Gives elements in order.
    ///
    /// ```text
    /// SORT key [BY pattern] [LIMIT offset count] [GET pattern …] [ASC | DESC] [ALPHA]    SORT_RO key …
    /// ```
    ///
    /// A pattern is `prefix*suffix` or, for a field of a hash, `prefix*suffix->field`.
    /// Reply: an array. Cost: O(elements + given log elements). Source: <https://redis.io/commands/sort>, Redis 7.2.
    Give {
        /// What is wanted.
        query: Box<SortQuery>,
    },
    /// Keeps elements in order as a list.
    ///
    /// ```text
    /// SORT key … STORE destination
    /// ```
    ///
    /// Reply: how many; if none, there is no destination afterwards. Cost: as without STORE.
    /// Source: <https://redis.io/commands/sort>, Redis 7.2.
    Store {
        /// What is wanted.
        query: Box<SortQuery>,
        /// Where the list goes.
        destination: Bytes,
    },
}

impl SortCommand {
    /// Tells whether it may change the state.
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

/// The key behind the last `STORE` among the words of a `SORT`.
pub(in crate::command) fn destination(words: &[Bytes]) -> Option<&Bytes> {
    let (mut words, mut destination) = (words.iter().skip(2), None);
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
    let (key, gets) = (arguments.take()?, Vec::new());
    let (offset, count, is_descending, is_alphabetic) = (0, -1, false, false);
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
