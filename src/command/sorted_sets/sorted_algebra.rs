//! Grammar and parsers of the intersection, union and difference of sorted sets.
//!
//! Their effect is in `keyspace/sorted_sets/sorted_algebra.rs`. Invariant: a parsed command names
//! at least one set to read, and has either no weights or one weight per set.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::score::parse_score;
use super::sorted_set::{ROWS, SortedSetCommand};
use crate::command::Command;
use crate::command::arguments::{Arguments, parse_integer};
use crate::command::reply::Error;
use crate::command::set_algebra::Combination;
use crate::command::table::Spec;

/// What becomes of the scores of a member that several sets have.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Aggregate {
    /// Their sum.
    #[default]
    Sum,
    /// The lowest.
    Lowest,
    /// The highest.
    Highest,
}

/// Several sets as one.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Combined {
    /// How.
    pub how: Combination,
    /// The sorted sets. A member of a plain set has the score 1.
    pub keys: Vec<Bytes>,
    /// What the scores of each are multiplied with; none for 1.
    pub weights: Vec<f64>,
    /// What becomes of several scores.
    pub aggregate: Aggregate,
}

/// A command over several sorted sets. Each key must hold a sorted or plain set, or be missing.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum SortedAlgebraCommand {
    /// Gives the combination of sorted sets in its order.
    ///
    /// ```text
    /// ZUNION numkeys key [key …] [WEIGHTS weight [weight …]] [AGGREGATE <SUM | MIN | MAX>] [WITHSCORES]
    /// ZINTER numkeys key [key …] [WEIGHTS weight [weight …]] [AGGREGATE <SUM | MIN | MAX>] [WITHSCORES]
    /// ZDIFF numkeys key [key …] [WITHSCORES]
    /// ```
    ///
    /// Reply: an array of members, or pairs of members and scores. Cost: O(log n) a member that is looked at: those of the
    /// smallest set for ZINTER, of the first for ZDIFF, of all for ZUNION.
    /// Source: <https://redis.io/commands/zunion>, Redis 7.2.
    Combine {
        /// What is combined.
        combined: Combined,
        /// Whether to give the scores too.
        with_scores: bool,
    },
    /// Puts the combination behind a key, whatever it held, without a deadline; removes the key if it is empty.
    ///
    /// ```text
    /// ZUNIONSTORE destination numkeys key [key …] [WEIGHTS weight [weight …]] [AGGREGATE <SUM | MIN | MAX>]
    /// ZINTERSTORE destination numkeys key [key …] [WEIGHTS weight [weight …]] [AGGREGATE <SUM | MIN | MAX>]
    /// ZDIFFSTORE destination numkeys key [key …]
    /// ```
    ///
    /// Reply: how many members the result has. Cost: as [`SortedAlgebraCommand::Combine`].
    /// Source: <https://redis.io/commands/zunionstore>, Redis 7.2.
    Store {
        /// Where the result goes.
        destination: Bytes,
        /// What is combined.
        combined: Combined,
    },
    /// Counts the intersection.
    ///
    /// ```text
    /// ZINTERCARD numkeys key [key …] [LIMIT limit]
    /// ```
    ///
    /// Reply: how many, at most `limit`. Cost: O(members) of the smallest set times the sets.
    /// Source: <https://redis.io/commands/zintercard>, Redis 7.2.
    CountIntersection {
        /// The sorted sets.
        keys: Vec<Bytes>,
        /// Where to stop; none counts all.
        limit: Option<u64>,
    },
}

impl SortedAlgebraCommand {
    /// Tells whether it may change the state.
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
    ROWS.keyed("zunion", -3, READ, (0, 0, 0), "Gives what any sorted set has.", combine),
    ROWS.keyed("zinter", -3, READ, (0, 0, 0), "Gives what all sorted sets have.", combine),
    ROWS.keyed("zdiff", -3, READ, (0, 0, 0), "Gives what only the first sorted set has.", combine),
    ROWS.row("zunionstore", -4, STORE, "Keeps what any sorted set has.", store),
    ROWS.row("zinterstore", -4, STORE, "Keeps what all sorted sets have.", store),
    ROWS.row("zdiffstore", -4, STORE, "Keeps what only the first sorted set has.", store),
    ROWS.keyed("zintercard", -3, READ, (0, 0, 0), "Counts what all sorted sets have.", count),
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

/// Reads the sets and the options to the end; tells whether scores are wanted too.
fn combined(arguments: &mut Arguments<'_>) -> Result<(Combined, bool), Error> {
    let name = arguments.name();
    let how = match name {
        "zunion" | "zunionstore" => Combination::Union,
        "zdiff" | "zdiffstore" => Combination::Difference,
        _ => Combination::Intersection,
    };
    let keys = keys(arguments)?;
    let (mut weights, mut aggregate) = (Vec::new(), Aggregate::Sum);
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
            aggregate = if arguments.keyword("sum") {
                Aggregate::Sum
            } else if arguments.keyword("min") {
                Aggregate::Lowest
            } else if arguments.keyword("max") {
                Aggregate::Highest
            } else {
                return Err(Error::Syntax);
            };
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
    let mut limit = None;
    while !arguments.is_empty() {
        if arguments.len() < 2 || !arguments.keyword("limit") {
            return Err(Error::Syntax);
        }
        let parsed = parse_integer(&arguments.take()?).and_then(|limit| u64::try_from(limit).ok());
        let parsed = parsed.ok_or(Error::text("ERR LIMIT can't be negative"))?;
        limit = Some(parsed).filter(|limit| *limit > 0);
    }
    wrap(SortedAlgebraCommand::CountIntersection { keys, limit })
}
