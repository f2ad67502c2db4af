//! Grammar, table row and parser of LCS.
//!
//! The comparison is in `keyspace/strings/lcs.rs`.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::command::arguments::Arguments;
use crate::command::reply::Error;
use crate::command::table::{Rows, Spec};
use crate::command::{Command, StringCommand};

/// The output format of `LCS`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum LcsOutput {
    /// The subsequence itself.
    Text,
    /// The length of the subsequence (`LEN`).
    Length,
    /// The matching ranges in both strings, last match first, and the total length (`IDX`).
    Places {
        /// The minimum length of a reported match.
        least: u64,
        /// Whether to include the length of each match.
        with_lengths: bool,
    },
}

/// Finds the longest common subsequence of two strings.
///
/// ```text
/// LCS key key [LEN] [IDX] [MINMATCHLEN length] [WITHMATCHLEN]
/// ```
///
/// Reply: a string, a number, or a map. Cost: O(N × M) for lengths N and M, limited to 2^27.
/// Source: <https://redis.io/commands/lcs>, Redis 7.2.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Common {
    /// The keys of the strings.
    pub keys: [Bytes; 2],
    /// The output format of `LCS`.
    pub told: LcsOutput,
}

pub(in crate::command) const SPECS: &[Spec] = &[Rows("string").keyed(
    "lcs",
    -3,
    "readonly",
    (1, 2, 1),
    "Finds the longest text that two strings have in common.",
    parse,
)];

fn parse(arguments: &mut Arguments<'_>) -> Result<Command, Error> {
    let keys = [arguments.take()?, arguments.take()?];
    let mut wants_len = false;
    let mut wants_idx = false;
    let mut min_len = 0;
    let mut with_lengths = false;
    while !arguments.is_empty() {
        if arguments.keyword("idx") {
            wants_idx = true;
        } else if arguments.keyword("len") {
            wants_len = true;
        } else if arguments.keyword("withmatchlen") {
            with_lengths = true;
        } else if arguments.len() >= 2 && arguments.keyword("minmatchlen") {
            min_len = u64::try_from(arguments.integer()?).unwrap_or(0);
        } else {
            return Err(Error::Syntax);
        }
    }
    let output = match (wants_len, wants_idx) {
        (true, true) => {
            let text = "ERR If you want both the length and indexes, please just use IDX.";
            return Err(Error::text(text));
        }
        (true, false) => LcsOutput::Length,
        (false, true) => LcsOutput::Places { least: min_len, with_lengths },
        (false, false) => LcsOutput::Text,
    };
    Ok(Command::String(StringCommand::Common(Common { keys, told: output })))
}
