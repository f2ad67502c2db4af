//! Grammar, table rows and parsers of the string commands that Redis 8.4 and Valkey 9 have added.
//!
//! `string.rs` parses the options that they share with SET. Their effect is in
//! `keyspace/strings/conditional.rs`. Invariant: all of them need feature level 3.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::string::{Condition, Lifetime, SetOptions, StringCommand};
use crate::command::arguments::{Arguments, parse_integer};
use crate::command::reply::Error;
use crate::command::table::{Rows, Spec};
use crate::command::{Command, KeyCommand};

/// A condition on a string: `IFEQ value`, `IFNE value`, `IFDEQ digest` or `IFDNE digest`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Comparison {
    /// The value or the digest.
    pub with: Bytes,
    /// Whether to compare the string's digest instead of its bytes.
    pub is_digest: bool,
    /// Whether the two must be equal, or must differ.
    pub is_equal: bool,
}

impl Comparison {
    /// Consumes the next two arguments if they form a comparison.
    pub(in crate::command) fn take(arguments: &mut Arguments<'_>) -> Option<Self> {
        if arguments.len() < 2 {
            return None;
        }
        let kinds = [
            ("ifeq", false, true),
            ("ifne", false, false),
            ("ifdeq", true, true),
            ("ifdne", true, false),
        ];
        let (_, is_digest, is_equal) =
            kinds.into_iter().find(|(word, ..)| arguments.keyword(word))?;
        Some(Self { with: arguments.take().ok()?, is_digest, is_equal })
    }
}

/// A conditional string command, or `DIGEST`.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum ConditionalCommand {
    /// Sets a key if its value passes a comparison. A missing key passes only `IFNE` and `IFDNE`.
    ///
    /// ```text
    /// SET key value <IFEQ value | IFNE value | IFDEQ digest | IFDNE digest> [GET] [EX seconds | … | KEEPTTL]
    /// ```
    ///
    /// Reply: as for SET. Cost: O(length). Source: <https://redis.io/commands/set>, Redis 8.4.
    Set {
        /// The key.
        key: Bytes,
        /// The value.
        value: Bytes,
        /// The condition on the current value.
        comparison: Comparison,
        /// The expiry of the key.
        lifetime: Lifetime,
        /// Whether the reply is the old value.
        reply_old: bool,
    },
    /// Removes a key if its string passes a comparison.
    ///
    /// ```text
    /// DELEX key [IFEQ value | IFNE value | IFDEQ digest | IFDNE digest]    DELIFEQ key value
    /// ```
    ///
    /// Reply: 1 if it was removed, else 0. Cost: O(length). Source:
    /// <https://redis.io/commands/delex>, Redis 8.4; <https://valkey.io/commands/delifeq>,
    /// Valkey 9.
    Delete {
        /// The key.
        key: Bytes,
        /// The condition on the current value.
        comparison: Comparison,
        /// Whether a non-string fails with `WRONGTYPE` (`DELIFEQ`) instead of `DELEX`'s own error.
        reply_wrong_type: bool,
    },
    /// Returns the XXH3 hash of a string.
    ///
    /// ```text
    /// DIGEST key
    /// ```
    ///
    /// Reply: 16 hexadecimal digits, or nil. Cost: O(length). Source:
    /// <https://redis.io/commands/digest>, Redis 8.4.
    Digest {
        /// The key.
        key: Bytes,
    },
    /// Sets several keys in one step, with one deadline.
    ///
    /// ```text
    /// MSETEX numkeys key value [key value …] [NX | XX] [EX seconds | … | KEEPTTL]
    /// ```
    ///
    /// Reply: 1 if all were set, 0 if none was. Cost: O(keys). Source:
    /// <https://redis.io/commands/msetex>, Redis 8.4.
    SetMany {
        /// Keys with their values.
        pairs: Vec<(Bytes, Bytes)>,
        /// The condition that every key must meet.
        condition: Condition,
        /// The expiry of the keys.
        lifetime: Lifetime,
    },
}

impl ConditionalCommand {
    /// Returns `true` if the command may change the state.
    #[must_use]
    pub const fn is_write(&self) -> bool {
        !matches!(self, Self::Digest { .. })
    }
}

impl From<ConditionalCommand> for Command {
    fn from(command: ConditionalCommand) -> Self {
        Self::String(StringCommand::Conditional(Box::new(command)))
    }
}

const ROWS: Rows = Rows("string");

pub(in crate::command) const SPECS: &[Spec] = &[
    ROWS.row("delex", -2, "write fast", "Deletes a key if its value passes a comparison.", delex),
    ROWS.row("delifeq", 3, "write fast", "Deletes a key if it has a value.", delifeq),
    ROWS.row("digest", 2, "readonly fast", "Gives a hash of the value of a key.", digest),
    ROWS.keyless(
        "msetex",
        -4,
        "write denyoom movablekeys",
        "Sets several keys with one deadline.",
        msetex,
    ),
];

fn delex(arguments: &mut Arguments<'_>) -> Result<Command, Error> {
    let key = arguments.take()?;
    match arguments.len() {
        0 => return Ok(KeyCommand::Delete { keys: vec![key] }.into()),
        2 => {}
        _ => return Err(arguments.wrong_arity()),
    }
    let comparison = Comparison::take(arguments)
        .ok_or(Error::text("ERR Invalid condition. Use IFEQ, IFNE, IFDEQ, or IFDNE"))?;
    Ok(ConditionalCommand::Delete { key, comparison, reply_wrong_type: false }.into())
}

fn delifeq(arguments: &mut Arguments<'_>) -> Result<Command, Error> {
    let key = arguments.take()?;
    let comparison = Comparison { with: arguments.take()?, is_digest: false, is_equal: true };
    Ok(ConditionalCommand::Delete { key, comparison, reply_wrong_type: true }.into())
}

fn digest(arguments: &mut Arguments<'_>) -> Result<Command, Error> {
    Ok(ConditionalCommand::Digest { key: arguments.take()? }.into())
}

fn pair_count(text: &[u8]) -> Option<usize> {
    let count = i32::try_from(parse_integer(text)?).ok()?;
    usize::try_from(count).ok().filter(|count| *count > 0)
}

/// Returns the keys of an `MSETEX` request, or none if `numkeys` is invalid.
pub(in crate::command) fn keys_of_msetex(words: &[Bytes]) -> Vec<Bytes> {
    let count = words.get(1).and_then(|count| pair_count(count));
    let pairs = count.and_then(|count| words.get(2..)?.get(..count.checked_mul(2)?));
    pairs.unwrap_or_default().iter().step_by(2).cloned().collect()
}

fn msetex(arguments: &mut Arguments<'_>) -> Result<Command, Error> {
    let count = pair_count(&arguments.take()?);
    let count = count.ok_or(Error::text("ERR invalid numkeys value"))?;
    if count > arguments.len() / 2 {
        return Err(Error::text("ERR wrong number of key-value pairs"));
    }
    let pairs = (0..count).map(|_| Ok((arguments.take()?, arguments.take()?)));
    let pairs = pairs.collect::<Result<_, Error>>()?;
    let SetOptions { condition, lifetime, .. } = SetOptions::parse(arguments)?;
    Ok(ConditionalCommand::SetMany { pairs, condition, lifetime }.into())
}
