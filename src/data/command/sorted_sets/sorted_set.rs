//! Grammar and table rows of the sorted set commands.
//!
//! The parsers are in `parse.rs`, the blocking commands in `command/blocking.rs`, and the effects
//! in `keyspace/sorted_sets/sorted_set.rs`. Invariant: a score from a client is never NaN.

use std::ops::Bound;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::geo::GeoCommand;
use super::parse;
use super::sorted_algebra::SortedAlgebraCommand;
use crate::command::scan::Page;
use crate::command::table::{Rows, Spec};

/// One of the two ends of a sorted set.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Side {
    /// The end with the lowest scores.
    Lowest,
    /// The end with the highest scores.
    Highest,
}

/// The condition for writing a score.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Condition {
    /// Whether the member must exist (`XX`) or must not (`NX`).
    pub is_there: Option<bool>,
    /// Whether an existing score must increase (`GT`) or decrease (`LT`).
    pub is_greater: Option<bool>,
}

/// A contiguous range of members.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum Span {
    /// An inclusive range of ranks. Negative ranks count from the end.
    Ranks(i64, i64),
    /// A range of scores.
    Scores(Bound<f64>, Bound<f64>),
    /// A lexicographical range. All members must have the same score.
    Members(Bound<Bytes>, Bound<Bytes>),
}

/// A range query on a sorted set.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Query {
    /// The range of members.
    pub span: Span,
    /// Whether to order and rank from the highest score.
    pub is_reversed: bool,
    /// The number of members to skip.
    pub offset: u64,
    /// The maximum number of members to return, if limited.
    pub limit: Option<u64>,
}

/// A command on sorted sets.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum SortedSetCommand {
    /// Adds members, or updates their scores.
    ///
    /// ```text
    /// ZADD key [NX | XX] [GT | LT] [CH] score member [score member …]
    /// ```
    ///
    /// Reply: the number of new members; with `CH`, of new or updated members. Cost: O(log n) per
    /// member. Source: <https://redis.io/commands/zadd>, Redis 7.2.
    Add {
        /// The key.
        key: Bytes,
        /// Scores with their members.
        members: Vec<(f64, Bytes)>,
        /// The condition for writing a score.
        condition: Condition,
        /// Whether the reply also counts updated members (`CH`).
        count_changed: bool,
    },
    /// Increments the score of a member. A missing member counts as 0.
    ///
    /// ```text
    /// ZINCRBY key increment member
    /// ZADD key [NX | XX] [GT | LT] [CH] INCR increment member
    /// ```
    ///
    /// Reply: the sum, or nil if the condition did not hold. Cost: O(log n).
    /// Source: <https://redis.io/commands/zincrby>, Redis 7.2.
    Increment {
        /// The key.
        key: Bytes,
        /// The member.
        member: Bytes,
        /// The amount to add.
        increment: f64,
        /// The condition for writing a score.
        condition: Condition,
    },
    /// Removes members, and the key once empty.
    ///
    /// ```text
    /// ZREM key member [member …]
    /// ```
    ///
    /// Reply: the number of members removed. Cost: O(log n) per member. Source:
    /// <https://redis.io/commands/zrem>, Redis 7.2.
    Remove {
        /// The key.
        key: Bytes,
        /// The members to remove.
        members: Vec<Bytes>,
    },
    /// Removes the members in a rank, score or lexicographical range.
    ///
    /// ```text
    /// ZREMRANGEBYRANK key start stop
    /// ZREMRANGEBYSCORE key min max
    /// ZREMRANGEBYLEX key min max
    /// ```
    ///
    /// Reply: the number of members removed. Cost: O(log n) per member removed. Source:
    /// <https://redis.io/commands/zremrangebyscore>, Redis 7.2.
    RemoveSpan {
        /// The key.
        key: Bytes,
        /// The range of members.
        span: Span,
    },
    /// Pops the members with the lowest or highest scores.
    ///
    /// ```text
    /// ZPOPMIN key [count]
    /// ZPOPMAX key [count]
    /// ```
    ///
    /// Reply: the member and its score; with a count, member-score pairs. Cost: O(log n) per
    /// member. Source: <https://redis.io/commands/zpopmin>, Redis 7.2.
    Pop {
        /// The key.
        key: Bytes,
        /// The end to pop from.
        side: Side,
        /// The maximum number of members.
        count: Option<u64>,
    },
    /// Pops members from the first non-empty sorted set.
    ///
    /// ```text
    /// ZMPOP numkeys key [key …] <MIN | MAX> [COUNT count]
    /// ```
    ///
    /// Reply: an array of the key and an array of members, each with its score; or a nil array.
    /// Cost: O(keys), and O(log n) per member. Source: <https://redis.io/commands/zmpop>, Redis
    /// 7.2.
    PopFirst {
        /// The sorted sets, in order.
        keys: Vec<Bytes>,
        /// The end to pop from.
        side: Side,
        /// The maximum number of members, at least 1.
        count: u64,
    },
    /// Overwrites `destination` with a range and clears its deadline. An empty range deletes it.
    ///
    /// ```text
    /// ZRANGESTORE destination source min max [BYSCORE | BYLEX] [REV] [LIMIT offset count]
    /// ```
    ///
    /// Reply: the number of members stored. Cost: O(log n) per member. Source:
    /// <https://redis.io/commands/zrangestore>, Redis 7.2.
    StoreRange {
        /// The destination key.
        destination: Bytes,
        /// The sorted set.
        source: Bytes,
        /// The range to select.
        query: Box<Query>,
    },
    /// A command over several sorted sets.
    Algebra(SortedAlgebraCommand),
    /// Returns the score of a member.
    ///
    /// ```text
    /// ZSCORE key member
    /// ```
    ///
    /// Reply: the score, or nil. Cost: O(1).
    /// Source: <https://redis.io/commands/zscore>, Redis 7.2.
    Score {
        /// The key.
        key: Bytes,
        /// The member.
        member: Bytes,
    },
    /// Returns the scores of members.
    ///
    /// ```text
    /// ZMSCORE key member [member …]
    /// ```
    ///
    /// Reply: an array of scores or nil. Cost: O(1) per member. Source:
    /// <https://redis.io/commands/zmscore>, Redis 7.2.
    ScoreEach {
        /// The key.
        key: Bytes,
        /// The members.
        members: Vec<Bytes>,
    },
    /// Counts the members.
    ///
    /// ```text
    /// ZCARD key
    /// ```
    ///
    /// Reply: the count. Cost: O(1). Source: <https://redis.io/commands/zcard>, Redis 7.2.
    Length {
        /// The key.
        key: Bytes,
    },
    /// Counts the members in a score or lexicographical range.
    ///
    /// ```text
    /// ZCOUNT key min max
    /// ZLEXCOUNT key min max
    /// ```
    ///
    /// Reply: the count. Cost: O(log n). Source: <https://redis.io/commands/zcount>, Redis 7.2.
    Count {
        /// The key.
        key: Bytes,
        /// The range of members.
        span: Span,
    },
    /// Returns the zero-based rank of a member.
    ///
    /// ```text
    /// ZRANK key member [WITHSCORE]
    /// ZREVRANK key member [WITHSCORE]
    /// ```
    ///
    /// Reply: the rank or nil; with `WITHSCORE`, `[rank, score]` or a nil array. Cost: O(log n).
    /// Source: <https://redis.io/commands/zrank>, Redis 7.2.
    Rank {
        /// The key.
        key: Bytes,
        /// The member.
        member: Bytes,
        /// Whether to rank from the highest score.
        is_reversed: bool,
        /// Whether to include the score.
        with_score: bool,
    },
    /// Returns a range of members, in order.
    ///
    /// ```text
    /// ZRANGE key start stop [BYSCORE | BYLEX] [REV] [LIMIT offset count] [WITHSCORES]
    /// ZREVRANGE key start stop [WITHSCORES]
    /// ZRANGEBYSCORE key min max [WITHSCORES] [LIMIT offset count]
    /// ZREVRANGEBYSCORE key max min [WITHSCORES] [LIMIT offset count]
    /// ZRANGEBYLEX key min max [LIMIT offset count]
    /// ZREVRANGEBYLEX key max min [LIMIT offset count]
    /// ```
    ///
    /// Reply: an array of members, or pairs of members and scores. Cost: O(log n + members
    /// returned). Source: <https://redis.io/commands/zrange>, Redis 7.2.
    Range {
        /// The key.
        key: Bytes,
        /// The range to select.
        query: Box<Query>,
        /// Whether to include the scores.
        with_scores: bool,
    },
    /// Returns random members without removing them.
    ///
    /// ```text
    /// ZRANDMEMBER key [count [WITHSCORES]]
    /// ```
    ///
    /// Reply: a member or nil; an array with a count; pairs with `WITHSCORES`. Cost: O(count log
    /// count). Source: <https://redis.io/commands/zrandmember>, Redis 7.2.
    Random {
        /// The key.
        key: Bytes,
        /// The number of members; a negative count allows repeats.
        count: Option<i64>,
        /// Whether to include the scores.
        with_scores: bool,
    },
    /// Iterates over the members in pages. A member present throughout is returned at least once,
    /// even if its score changes.
    ///
    /// ```text
    /// ZSCAN key cursor [MATCH pattern] [COUNT count]
    /// ```
    ///
    /// Reply: the next cursor, 0 at the end, and an array of alternating members and scores. A
    /// sorted set of up to 128 members comes in one page. Cost: O(count). Source:
    /// <https://redis.io/commands/zscan>, Redis 7.2.
    Scan {
        /// The key.
        key: Bytes,
        /// The cursor, pattern and count.
        page: Page,
    },
    /// Geospatial commands.
    Geo(Box<GeoCommand>),
}

impl SortedSetCommand {
    /// Returns `true` if the command may change the state.
    #[must_use]
    pub const fn is_write(&self) -> bool {
        match self {
            Self::Add { .. }
            | Self::Increment { .. }
            | Self::Remove { .. }
            | Self::RemoveSpan { .. }
            | Self::Pop { .. }
            | Self::PopFirst { .. }
            | Self::StoreRange { .. } => true,
            Self::Algebra(command) => command.is_write(),
            Self::Geo(command) => command.written().is_some(),
            Self::Score { .. }
            | Self::ScoreEach { .. }
            | Self::Length { .. }
            | Self::Count { .. }
            | Self::Rank { .. }
            | Self::Range { .. }
            | Self::Random { .. }
            | Self::Scan { .. } => false,
        }
    }
}

pub(in crate::command) const ROWS: Rows = Rows("sorted-set");

const POP: &str = "write blocking fast";

pub(in crate::command) const SPECS: &[Spec] = &[
    ROWS.row("zadd", -4, "write denyoom fast", "Sets the scores of members.", parse::add),
    ROWS.row("zincrby", 4, "write denyoom fast", "Adds to the score of a member.", parse::add),
    ROWS.row("zrem", -3, "write fast", "Removes members of a sorted set.", parse::remove),
    ROWS.row("zremrangebyrank", 4, "write", "Removes members by their ranks.", parse::span),
    ROWS.row("zremrangebyscore", 4, "write", "Removes members by their scores.", parse::span),
    ROWS.row("zremrangebylex", 4, "write", "Removes members by their names.", parse::span),
    ROWS.row("zpopmin", -2, "write fast", "Takes the members with the lowest scores.", parse::pop),
    ROWS.row("zpopmax", -2, "write fast", "Takes the members with the highest scores.", parse::pop),
    ROWS.keyless(
        "zmpop",
        -4,
        "write movablekeys",
        "Takes members of the first sorted set that has any.",
        parse::pop_first,
    ),
    ROWS.keyed("bzpopmin", -3, POP, (1, -2, 1), "Takes the lowest member, or waits.", parse::bzpop),
    ROWS.keyed(
        "bzpopmax",
        -3,
        POP,
        (1, -2, 1),
        "Takes the highest member, or waits.",
        parse::bzpop,
    ),
    ROWS.keyless(
        "bzmpop",
        -5,
        "write blocking movablekeys",
        "Takes members of the first sorted set that has any, or waits.",
        parse::bzmpop,
    ),
    ROWS.keyed(
        "zrangestore",
        -5,
        "write denyoom",
        (1, 2, 1),
        "Keeps a part of a sorted set.",
        parse::store_range,
    ),
    ROWS.row("zscore", 3, "readonly fast", "Gives the score of a member.", parse::score),
    ROWS.row("zmscore", -3, "readonly fast", "Gives the scores of members.", parse::score_each),
    ROWS.row("zcard", 2, "readonly fast", "Counts the members of a sorted set.", parse::length),
    ROWS.row("zcount", 4, "readonly fast", "Counts members by their scores.", parse::span),
    ROWS.row("zlexcount", 4, "readonly fast", "Counts members by their names.", parse::span),
    ROWS.row("zrank", -3, "readonly fast", "Tells how many members are lower.", parse::rank),
    ROWS.row("zrevrank", -3, "readonly fast", "Tells how many members are higher.", parse::rank),
    ROWS.row("zrange", -4, "readonly", "Gives a part of a sorted set.", parse::range),
    ROWS.row("zrevrange", -4, "readonly", "Gives a part, the highest first.", parse::range),
    ROWS.row("zrangebyscore", -4, "readonly", "Gives members by their scores.", parse::range),
    ROWS.row("zrevrangebyscore", -4, "readonly", "The same, the highest first.", parse::range),
    ROWS.row("zrangebylex", -4, "readonly", "Gives members by their names.", parse::range),
    ROWS.row("zrevrangebylex", -4, "readonly", "The same, the last first.", parse::range),
    ROWS.row("zrandmember", -2, "readonly", "Gives random members of a sorted set.", parse::random),
    ROWS.row("zscan", -3, "readonly", "Walks the members of a sorted set.", parse::scan),
];
