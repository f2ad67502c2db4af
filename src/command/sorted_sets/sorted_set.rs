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
    /// Where the lowest scores are.
    Lowest,
    /// Where the highest scores are.
    Highest,
}

/// When a score is written.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Condition {
    /// Whether the member must be there (`XX`) or must not (`NX`).
    pub is_there: Option<bool>,
    /// Whether the score of a member that is there must become greater (`GT`) or less (`LT`).
    pub is_greater: Option<bool>,
}

/// Which members, by their place in the order.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum Span {
    /// From one rank to another, both included; from -1 they count from the other end.
    Ranks(i64, i64),
    /// From one score to another.
    Scores(Bound<f64>, Bound<f64>),
    /// From one member to another. All must have the same score.
    Members(Bound<Bytes>, Bound<Bytes>),
}

/// A part of a sorted set in one of the two directions.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Query {
    /// Which members.
    pub span: Span,
    /// Whether the highest comes first; ranks count from there then.
    pub is_reversed: bool,
    /// How many are passed over.
    pub offset: u64,
    /// The most to give behind them; none for all.
    pub limit: Option<u64>,
}

/// A command on sorted sets.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum SortedSetCommand {
    /// Sets the scores of members, and adds those that are not there.
    ///
    /// ```text
    /// ZADD key [NX | XX] [GT | LT] [CH] score member [score member …]
    /// ```
    ///
    /// Reply: how many are new; with `CH` how many are new or have another score. Cost: O(log n) a member.
    /// Source: <https://redis.io/commands/zadd>, Redis 7.2.
    Add {
        /// The key.
        key: Bytes,
        /// Scores with their members.
        members: Vec<(f64, Bytes)>,
        /// When a score is written.
        condition: Condition,
        /// Whether changed scores count too.
        count_changed: bool,
    },
    /// Adds to the score of a member, which is 0 if it is not there.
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
        /// What to add.
        increment: f64,
        /// When the sum is written.
        condition: Condition,
    },
    /// Removes members; a sorted set without members is gone.
    ///
    /// ```text
    /// ZREM key member [member …]
    /// ```
    ///
    /// Reply: how many were there. Cost: O(log n) a member.
    /// Source: <https://redis.io/commands/zrem>, Redis 7.2.
    Remove {
        /// The key.
        key: Bytes,
        /// What to remove.
        members: Vec<Bytes>,
    },
    /// Removes all members between two ranks, scores or members.
    ///
    /// ```text
    /// ZREMRANGEBYRANK key start stop
    /// ZREMRANGEBYSCORE key min max
    /// ZREMRANGEBYLEX key min max
    /// ```
    ///
    /// Reply: how many there were. Cost: O(log n) a member removed.
    /// Source: <https://redis.io/commands/zremrangebyscore>, Redis 7.2.
    RemoveSpan {
        /// The key.
        key: Bytes,
        /// Which members.
        span: Span,
    },
    /// Takes the members with the lowest or the highest scores out.
    ///
    /// ```text
    /// ZPOPMIN key [count]
    /// ZPOPMAX key [count]
    /// ```
    ///
    /// Reply: members with their scores in turn; with a count pairs. Cost: O(log n) a member.
    /// Source: <https://redis.io/commands/zpopmin>, Redis 7.2.
    Pop {
        /// The key.
        key: Bytes,
        /// At which end.
        side: Side,
        /// The most to take.
        count: Option<u64>,
    },
    /// Takes members out of the first sorted set that has any.
    ///
    /// ```text
    /// ZMPOP numkeys key [key …] <MIN | MAX> [COUNT count]
    /// ```
    ///
    /// Reply: an array of the key and an array of members, each with its score; or a nil array. Cost: O(keys), and O(log n) a
    /// member.
    /// Source: <https://redis.io/commands/zmpop>, Redis 7.2.
    PopFirst {
        /// The sorted sets, in order.
        keys: Vec<Bytes>,
        /// At which end.
        side: Side,
        /// The most to take, at least 1.
        count: u64,
    },
    /// Puts a part of a sorted set behind a key, whatever it held, without a deadline; removes the key if the part is empty.
    ///
    /// ```text
    /// ZRANGESTORE destination source min max [BYSCORE | BYLEX] [REV] [LIMIT offset count]
    /// ```
    ///
    /// Reply: how many members the part has. Cost: O(log n) a member.
    /// Source: <https://redis.io/commands/zrangestore>, Redis 7.2.
    StoreRange {
        /// Where the part goes.
        destination: Bytes,
        /// The sorted set.
        source: Bytes,
        /// Which part.
        query: Box<Query>,
    },
    /// A command over several sorted sets.
    Algebra(SortedAlgebraCommand),
    /// Gives the score of a member.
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
    /// Gives the scores of members.
    ///
    /// ```text
    /// ZMSCORE key member [member …]
    /// ```
    ///
    /// Reply: an array of scores or nil. Cost: O(1) a member.
    /// Source: <https://redis.io/commands/zmscore>, Redis 7.2.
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
    /// Reply: how many. Cost: O(1).
    /// Source: <https://redis.io/commands/zcard>, Redis 7.2.
    Length {
        /// The key.
        key: Bytes,
    },
    /// Counts the members between two scores or members.
    ///
    /// ```text
    /// ZCOUNT key min max
    /// ZLEXCOUNT key min max
    /// ```
    ///
    /// Reply: how many. Cost: O(log n).
    /// Source: <https://redis.io/commands/zcount>, Redis 7.2.
    Count {
        /// The key.
        key: Bytes,
        /// Which members.
        span: Span,
    },
    /// Tells how many members stand before one.
    ///
    /// ```text
    /// ZRANK key member [WITHSCORE]
    /// ZREVRANK key member [WITHSCORE]
    /// ```
    ///
    /// Reply: how many, or nil if it is not there; with `WITHSCORE` an array of that and the score, or a nil array.
    /// Cost: O(log n).
    /// Source: <https://redis.io/commands/zrank>, Redis 7.2.
    Rank {
        /// The key.
        key: Bytes,
        /// The member.
        member: Bytes,
        /// Whether the highest comes first.
        is_reversed: bool,
        /// Whether to give the score too.
        with_score: bool,
    },
    /// Gives a part of a sorted set in its order.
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
    /// Reply: an array of members, or pairs of members and scores. Cost: O(log n + members given).
    /// Source: <https://redis.io/commands/zrange>, Redis 7.2.
    Range {
        /// The key.
        key: Bytes,
        /// Which part.
        query: Box<Query>,
        /// Whether to give the scores too.
        with_scores: bool,
    },
    /// Gives members at random and leaves them.
    ///
    /// ```text
    /// ZRANDMEMBER key [count [WITHSCORES]]
    /// ```
    ///
    /// Reply: the member, or nil; with a count an array, with scores pairs. Cost: O(count log count).
    /// Source: <https://redis.io/commands/zrandmember>, Redis 7.2.
    Random {
        /// The key.
        key: Bytes,
        /// How many; a negative count lets a member come twice.
        count: Option<i64>,
        /// Whether to give the scores too.
        with_scores: bool,
    },
    /// Walks the members, page by page. A member that is there all the while is shown at least once, whatever becomes of its
    /// score.
    ///
    /// ```text
    /// ZSCAN key cursor [MATCH pattern] [COUNT count]
    /// ```
    ///
    /// Reply: the next cursor, 0 at the end, and an array of members and scores in turn. A sorted set of up to 128 members comes
    /// in one page. Cost: O(count).
    /// Source: <https://redis.io/commands/zscan>, Redis 7.2.
    Scan {
        /// The key.
        key: Bytes,
        /// Which page.
        page: Page,
    },
    /// What concerns scores that are positions on the earth.
    Geo(Box<GeoCommand>),
}

impl SortedSetCommand {
    /// Tells whether it may change the state.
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
    ROWS.keyed(
        "zmpop",
        -4,
        "write movablekeys",
        (0, 0, 0),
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
    ROWS.keyed(
        "bzmpop",
        -5,
        "write blocking movablekeys",
        (0, 0, 0),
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
