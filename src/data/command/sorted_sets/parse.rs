//! Parsers of the sorted set commands.
//!
//! Invariant: of several errors in a request, the one that Redis finds first is reported.

use std::ops::Bound;

use bytes::Bytes;

use super::score::{parse_bound, parse_score};
use super::sorted_set::{Condition, Query, Side, SortedSetCommand, Span};
use crate::command::arguments::Arguments;
use crate::command::blocking::{BlockingCommand, parse_timeout};
use crate::command::lists::parse::pop_count;
use crate::command::random::{positive_count, signed_count};
use crate::command::reply::Error;
use crate::command::scan::Page;
use crate::command::{Command, ListCommand};

const fn wrap(command: SortedSetCommand) -> Result<Command, Error> {
    Ok(Command::SortedSet(command))
}

/// Parses `ZADD` and `ZINCRBY`.
pub(crate) fn add(arguments: &mut Arguments<'_>) -> Result<Command, Error> {
    let key = arguments.take()?;
    let [new, old, greater, less, count_changed, has_incr] =
        arguments.flags(["nx", "xx", "gt", "lt", "ch", "incr"]);
    let is_increment = has_incr || arguments.name() == "zincrby";
    let members = arguments.pairs().map_err(|_| Error::Syntax)?;
    if new && old {
        return Err(Error::text("ERR XX and NX options at the same time are not compatible"));
    }
    if (new && (greater || less)) || (greater && less) {
        return Err(Error::text(
            "ERR GT, LT, and/or NX options at the same time are not compatible",
        ));
    }
    if is_increment && members.len() > 1 {
        return Err(Error::text("ERR INCR option supports a single increment-element pair"));
    }
    let members = members.into_iter().map(|(score, member)| Some((parse_score(&score)?, member)));
    let mut members = members.collect::<Option<Vec<_>>>().ok_or(Error::NotFloat)?;
    let condition = Condition {
        is_there: (new || old).then_some(old),
        is_greater: (greater || less).then_some(greater),
    };
    wrap(match members.pop_if(|_| is_increment) {
        Some((increment, member)) => {
            SortedSetCommand::Increment { key, member, increment, condition }
        }
        None => SortedSetCommand::Add { key, members, condition, count_changed },
    })
}

pub(crate) fn remove(arguments: &mut Arguments<'_>) -> Result<Command, Error> {
    let key = arguments.take()?;
    let members = arguments.remaining();
    wrap(SortedSetCommand::Remove { key, members })
}

/// Parses `ZCOUNT`, `ZLEXCOUNT` and `ZREMRANGEBY*`.
pub(crate) fn span(arguments: &mut Arguments<'_>) -> Result<Command, Error> {
    let key = arguments.take()?;
    let min = arguments.take()?;
    let max = arguments.take()?;
    wrap(match arguments.name() {
        "zcount" => SortedSetCommand::Count { key, span: scores(&min, &max)? },
        "zlexcount" => SortedSetCommand::Count { key, span: members(&min, &max)? },
        "zremrangebyscore" => SortedSetCommand::RemoveSpan { key, span: scores(&min, &max)? },
        "zremrangebylex" => SortedSetCommand::RemoveSpan { key, span: members(&min, &max)? },
        _ => SortedSetCommand::RemoveSpan { key, span: ranks(&min, &max)? },
    })
}

fn ranks(start: &[u8], stop: &[u8]) -> Result<Span, Error> {
    let rank = |text| crate::command::arguments::parse_integer(text).ok_or(Error::NotInteger);
    Ok(Span::Ranks(rank(start)?, rank(stop)?))
}

fn scores(min: &[u8], max: &[u8]) -> Result<Span, Error> {
    let end = |text: &[u8]| {
        let (text, bound): (_, fn(f64) -> Bound<f64>) =
            text.strip_prefix(b"(").map_or((text, Bound::Included), |text| (text, Bound::Excluded));
        parse_bound(text).map(bound).ok_or(Error::text("ERR min or max is not a float"))
    };
    Ok(Span::Scores(end(min)?, end(max)?))
}

fn members(min: &Bytes, max: &Bytes) -> Result<Span, Error> {
    let end = |text: &Bytes| match &text[..] {
        b"-" | b"+" => Ok(Bound::Unbounded),
        [b'(', ..] => Ok(Bound::Excluded(text.slice(1..))),
        [b'[', ..] => Ok(Bound::Included(text.slice(1..))),
        _ => Err(Error::text("ERR min or max not valid string range item")),
    };
    let first = end(min)?;
    let last = end(max)?;
    // A range that starts at `+` or ends at `-` is empty.
    let is_empty = min == "+" || max == "-";
    Ok(if is_empty { Span::Ranks(1, 0) } else { Span::Members(first, last) })
}

fn side(is_lowest: bool) -> Side {
    if is_lowest { Side::Lowest } else { Side::Highest }
}

pub(crate) fn pop(arguments: &mut Arguments<'_>) -> Result<Command, Error> {
    let key = arguments.take()?;
    let side = side(arguments.name() == "zpopmin");
    if arguments.len() > 1 {
        return Err(Error::Syntax);
    }
    let count = if arguments.is_empty() { None } else { Some(positive_count(arguments)?) };
    wrap(SortedSetCommand::Pop { key, side, count })
}

/// Reads `numkeys key [key …] <MIN | MAX> [COUNT count]`.
fn mpop_arguments(arguments: &mut Arguments<'_>) -> Result<(Vec<Bytes>, Side, u64), Error> {
    let keys = arguments.counted_keys(Error::Syntax)?;
    let side = arguments.one_of([("min", Side::Lowest), ("max", Side::Highest)]);
    Ok((keys, side.ok_or(Error::Syntax)?, pop_count(arguments)?))
}

pub(crate) fn pop_first(arguments: &mut Arguments<'_>) -> Result<Command, Error> {
    let (keys, side, count) = mpop_arguments(arguments)?;
    wrap(SortedSetCommand::PopFirst { keys, side, count })
}

pub(crate) fn bzpop(arguments: &mut Arguments<'_>) -> Result<Command, Error> {
    let side = side(arguments.name() == "bzpopmin");
    let mut keys = arguments.remaining();
    let timeout = keys.pop().filter(|_| !keys.is_empty()).ok_or_else(|| arguments.wrong_arity())?;
    let timeout = parse_timeout(&timeout)?;
    let command = BlockingCommand::PopSorted { keys, side, count: None, timeout };
    Ok(Command::List(ListCommand::Blocking(command)))
}

pub(crate) fn bzmpop(arguments: &mut Arguments<'_>) -> Result<Command, Error> {
    let timeout = arguments.take()?;
    let (keys, side, count) = mpop_arguments(arguments)?;
    let count = Some(count);
    let timeout = parse_timeout(&timeout)?;
    let command = BlockingCommand::PopSorted { keys, side, count, timeout };
    Ok(Command::List(ListCommand::Blocking(command)))
}

pub(crate) fn store_range(arguments: &mut Arguments<'_>) -> Result<Command, Error> {
    let destination = arguments.take()?;
    let source = arguments.take()?;
    let (query, _) = query(arguments)?;
    wrap(SortedSetCommand::StoreRange { destination, source, query })
}

pub(crate) fn range(arguments: &mut Arguments<'_>) -> Result<Command, Error> {
    let key = arguments.take()?;
    let (query, with_scores) = query(arguments)?;
    wrap(SortedSetCommand::Range { key, query, with_scores })
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum RangeBy {
    Rank,
    Score,
    Member,
}

/// Parses `min max [options]` into the query and the `WITHSCORES` flag. In the legacy forms of
/// `ZRANGE`, the command name fixes the kind of bounds and the direction.
fn query(arguments: &mut Arguments<'_>) -> Result<(Box<Query>, bool), Error> {
    let first = arguments.take()?;
    let second = arguments.take()?;
    let name = arguments.name();
    let is_generic = matches!(name, "zrange" | "zrangestore");
    let mut is_reversed = name.starts_with("zrev");
    let mut with_scores = false;
    let (mut by, mut allows_by) = match name {
        _ if name.ends_with("byscore") => (RangeBy::Score, false),
        _ if name.ends_with("bylex") => (RangeBy::Member, false),
        _ => (RangeBy::Rank, is_generic),
    };
    let mut offset = 0;
    let mut limit = -1;
    while !arguments.is_empty() {
        if name != "zrangestore" && arguments.keyword("withscores") {
            with_scores = true;
        } else if arguments.len() > 2 && arguments.keyword("limit") {
            (offset, limit) = (arguments.integer()?, arguments.integer()?);
        } else if is_generic && !is_reversed && arguments.keyword("rev") {
            is_reversed = true;
        } else if allows_by && arguments.keyword("bylex") {
            (by, allows_by) = (RangeBy::Member, false);
        } else if allows_by && arguments.keyword("byscore") {
            (by, allows_by) = (RangeBy::Score, false);
        } else {
            return Err(Error::Syntax);
        }
    }
    if limit != -1 && by == RangeBy::Rank {
        return Err(Error::text(
            "ERR syntax error, LIMIT is only supported in combination with either BYSCORE or BYLEX",
        ));
    }
    if with_scores && by == RangeBy::Member {
        return Err(Error::text(
            "ERR syntax error, WITHSCORES not supported in combination with BYLEX",
        ));
    }
    let (min, max) = if is_reversed { (&second, &first) } else { (&first, &second) };
    let span = match by {
        RangeBy::Rank => ranks(&first, &second)?,
        RangeBy::Score => scores(min, max)?,
        RangeBy::Member => members(min, max)?,
    };
    let limit = match (by, u64::try_from(offset)) {
        (RangeBy::Rank, _) => None,
        (_, Ok(_)) => u64::try_from(limit).ok(),
        // As in Redis, a negative offset yields an empty result.
        (_, Err(_)) => Some(0),
    };
    let offset = u64::try_from(offset).ok().filter(|_| by != RangeBy::Rank).unwrap_or(0);
    Ok((Box::new(Query { span, is_reversed, offset, limit }), with_scores))
}

pub(crate) fn score(arguments: &mut Arguments<'_>) -> Result<Command, Error> {
    let key = arguments.take()?;
    let member = arguments.take()?;
    wrap(SortedSetCommand::Score { key, member })
}

pub(crate) fn score_each(arguments: &mut Arguments<'_>) -> Result<Command, Error> {
    let key = arguments.take()?;
    let members = arguments.remaining();
    wrap(SortedSetCommand::ScoreEach { key, members })
}

pub(crate) fn length(arguments: &mut Arguments<'_>) -> Result<Command, Error> {
    wrap(SortedSetCommand::Length { key: arguments.take()? })
}

pub(crate) fn rank(arguments: &mut Arguments<'_>) -> Result<Command, Error> {
    let key = arguments.take()?;
    let member = arguments.take()?;
    if arguments.len() > 1 {
        return Err(arguments.wrong_arity());
    }
    let with_score = arguments.keyword("withscore");
    arguments.end()?;
    let is_reversed = arguments.name() == "zrevrank";
    wrap(SortedSetCommand::Rank { key, member, is_reversed, with_score })
}

pub(crate) fn random(arguments: &mut Arguments<'_>) -> Result<Command, Error> {
    let key = arguments.take()?;
    let count = if arguments.is_empty() { None } else { Some(signed_count(arguments)?) };
    let with_scores = arguments.keyword("withscores");
    arguments.end()?;
    // Like Redis, reject a count that would overflow when doubled for the scores.
    if with_scores && count.is_some_and(|count| !(i64::MIN / 2..=i64::MAX / 2).contains(&count)) {
        return Err(Error::text("ERR value is out of range"));
    }
    wrap(SortedSetCommand::Random { key, count, with_scores })
}

pub(crate) fn scan(arguments: &mut Arguments<'_>) -> Result<Command, Error> {
    let key = arguments.take()?;
    let page = Page::parse(arguments)?;
    wrap(SortedSetCommand::Scan { key, page })
}
