//! Grammar and parsers of the intersection, union and difference of sorted sets.
//!
//! Their effect is in `keyspace/sorted_sets/sorted_algebra.rs`. Invariant: a parsed command names
//! at least one set to read, and has either no weights or one weight per set.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::score::parse_score;
use super::sorted_set::{ROWS, SortedSetCommand};
use crate::command::Command;
use crate::command::arguments::Arguments;
use crate::command::reply::Error;
use crate::command::set_algebra::{Combination, count_limit};
use crate::command::table::Spec;

/// The function that combines the scores of a member found in several sets.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Aggregate {
    /// The sum of the scores.
    #[default]
    Sum,
    /// The lowest score.
    Lowest,
    /// The highest score.
    Highest,
}

/// The input sets and how to combine them.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Combined {
    /// The set operation.
    pub how: Combination,
    /// The sorted sets. A member of a plain set has the score 1.
    pub keys: Vec<Bytes>,
    /// The score multiplier of each set. If empty, all are 1.
    pub weights: Vec<f64>,
    /// The function that combines the scores of a member found in several sets.
    pub aggregate: Aggregate,
}

/// A command over several sorted sets. Each key must hold a sorted or plain set, or be missing.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum SortedAlgebraCommand {
    /// Returns the union, intersection or difference of sorted sets, in score order.
    ///
    /// ```text
    /// ZUNION numkeys key [key …] [WEIGHTS weight [weight …]] [AGGREGATE <SUM | MIN | MAX>] [WITHSCORES]
    /// ZINTER numkeys key [key …] [WEIGHTS weight [weight …]] [AGGREGATE <SUM | MIN | MAX>] [WITHSCORES]
    /// ZDIFF numkeys key [key …] [WITHSCORES]
    /// ```
    ///
    /// Reply: an array of members, or pairs of members and scores. Cost: O(log n) per member
    /// visited: those of the smallest set for ZINTER, of the first for ZDIFF, of all for ZUNION.
    /// Source: <https://redis.io/commands/zunion>, Redis 7.2.
    Combine {
        /// The input sets and how to combine them.
        combined: Combined,
        /// Whether to include the scores.
        with_scores: bool,
    },
    /// Overwrites `destination`, and its deadline, with the result. An empty result deletes it.
    ///
    /// ```text
    /// ZUNIONSTORE destination numkeys key [key …] [WEIGHTS weight [weight …]] [AGGREGATE <SUM | MIN | MAX>]
    /// ZINTERSTORE destination numkeys key [key …] [WEIGHTS weight [weight …]] [AGGREGATE <SUM | MIN | MAX>]
    /// ZDIFFSTORE destination numkeys key [key …]
    /// ```
    ///
    /// Reply: the number of members stored. Cost: as [`SortedAlgebraCommand::Combine`]. Source:
    /// <https://redis.io/commands/zunionstore>, Redis 7.2.
    Store {
        /// The destination key.
        destination: Bytes,
        /// The input sets and how to combine them.
        combined: Combined,
    },
    /// Counts the intersection.
    ///
    /// ```text
    /// ZINTERCARD numkeys key [key …] [LIMIT limit]
    /// ```
    ///
    /// Reply: the count, at most `limit`. Cost: O(smallest set × sets). Source:
    /// <https://redis.io/commands/zintercard>, Redis 7.2.
    CountIntersection {
        /// The sorted sets.
        keys: Vec<Bytes>,
        /// The count at which to stop, if any.
        limit: Option<u64>,
    },
}

impl SortedAlgebraCommand {
    /// Returns `true` if the command may change the state.
    #[must_use]
    pub const fn is_write(&self) -> bool {
        match self {
            Self::Store { .. } => true,
            Self::Combine { .. } | Self::CountIntersection { .. } => false,
        }
    }
}

const READ: &str = "readonly movablekeys";
const STORE: &str = "write denyoom movablekeys";

pub(in crate::command) const SPECS: &[Spec] = &[
    ROWS.keyless("zunion", -3, READ, "Gives what any sorted set has.", combine),
    ROWS.keyless("zinter", -3, READ, "Gives what all sorted sets have.", combine),
    ROWS.keyless("zdiff", -3, READ, "Gives what only the first sorted set has.", combine),
    ROWS.row("zunionstore", -4, STORE, "Keeps what any sorted set has.", store),
    ROWS.row("zinterstore", -4, STORE, "Keeps what all sorted sets have.", store),
    ROWS.row("zdiffstore", -4, STORE, "Keeps what only the first sorted set has.", store),
    ROWS.keyless("zintercard", -3, READ, "Counts what all sorted sets have.", count),
];

const fn wrap(command: SortedAlgebraCommand) -> Result<Command, Error> {
    Ok(Command::SortedSet(SortedSetCommand::Algebra(command)))
}

/// Reads `numkeys key [key …]`.
fn keys(arguments: &mut Arguments<'_>) -> Result<Vec<Bytes>, Error> {
    let name = arguments.name();
    let mut lookahead = arguments.clone();
    if lookahead.integer()? < 1 {
        let text = format!("ERR at least 1 input key is needed for '{name}' command");
        return Err(Error::Text(text.into()));
    }
    arguments.counted_keys(Error::Syntax)
}

/// Parses the keys and all options. Also returns the `WITHSCORES` flag.
fn combined(arguments: &mut Arguments<'_>) -> Result<(Combined, bool), Error> {
    let name = arguments.name();
    let how = match name {
        "zunion" | "zunionstore" => Combination::Union,
        "zdiff" | "zdiffstore" => Combination::Difference,
        _ => Combination::Intersection,
    };
    let keys = keys(arguments)?;
    let mut weights = Vec::new();
    let mut aggregate = Aggregate::Sum;
    let mut with_scores = false;
    let has_scores = how != Combination::Difference;
    while !arguments.is_empty() {
        if has_scores && arguments.len() > keys.len() && arguments.keyword("weights") {
            let weight = |_| {
                let not_a_float = Error::text("ERR weight value is not a float");
                parse_score(&arguments.take()?).ok_or(not_a_float)
            };
            weights = keys.iter().map(weight).collect::<Result<_, _>>()?;
        } else if has_scores && arguments.len() > 1 && arguments.keyword("aggregate") {
            let choices =
                [("sum", Aggregate::Sum), ("min", Aggregate::Lowest), ("max", Aggregate::Highest)];
            aggregate = arguments.one_of(choices).ok_or(Error::Syntax)?;
        } else if !name.ends_with("store") && arguments.keyword("withscores") {
            with_scores = true;
        } else {
            return Err(Error::Syntax);
        }
    }
    Ok((Combined { how, keys, weights, aggregate }, with_scores))
}

fn combine(arguments: &mut Arguments<'_>) -> Result<Command, Error> {
    let (combined, with_scores) = combined(arguments)?;
    wrap(SortedAlgebraCommand::Combine { combined, with_scores })
}

fn store(arguments: &mut Arguments<'_>) -> Result<Command, Error> {
    let destination = arguments.take()?;
    let (combined, _) = combined(arguments)?;
    wrap(SortedAlgebraCommand::Store { destination, combined })
}

fn count(arguments: &mut Arguments<'_>) -> Result<Command, Error> {
    let keys = keys(arguments)?;
    let limit = count_limit(arguments)?;
    wrap(SortedAlgebraCommand::CountIntersection { keys, limit })
}
