//! Parsers of the list commands.
//!
//! `command/blocking.rs` shares some of them. Invariant: of several errors in a request, the one
//! that Redis finds first is reported.

use bytes::Bytes;

use super::list::{End, ListCommand};
use crate::command::Command;
use crate::command::arguments::{Arguments, parse_integer};
use crate::command::random::{negation_overflow, positive_count};
use crate::command::reply::Error;

const fn wrap(command: ListCommand) -> Result<Command, Error> {
    Ok(Command::List(command))
}

fn named_end(arguments: &Arguments<'_>) -> End {
    if arguments.name().starts_with('l') { End::Left } else { End::Right }
}

pub(crate) fn end(arguments: &mut Arguments<'_>) -> Result<End, Error> {
    arguments.one_of([("left", End::Left), ("right", End::Right)]).ok_or(Error::Syntax)
}

/// Reads `numkeys key [key …] <LEFT | RIGHT> [COUNT count]`.
pub(crate) fn mpop_arguments(
    arguments: &mut Arguments<'_>,
) -> Result<(Vec<Bytes>, End, u64), Error> {
    let keys = arguments.counted_keys(Error::Syntax)?;
    let end = end(arguments)?;
    Ok((keys, end, pop_count(arguments)?))
}

/// Parses a trailing `[COUNT count]`, which defaults to 1.
pub(crate) fn pop_count(arguments: &mut Arguments<'_>) -> Result<u64, Error> {
    let mut count = 1;
    if arguments.keyword("count") {
        let parsed = arguments.take().map_err(|_| Error::Syntax)?;
        let parsed = parse_integer(&parsed).and_then(|count| u64::try_from(count).ok());
        let parsed = parsed.filter(|count| *count > 0);
        count = parsed.ok_or(Error::text("ERR count should be greater than 0"))?;
    }
    arguments.end()?;
    Ok(count)
}

pub(crate) fn push(arguments: &mut Arguments<'_>) -> Result<Command, Error> {
    let end = named_end(arguments);
    let only_existing = arguments.name().ends_with('x');
    let key = arguments.take()?;
    let elements = arguments.remaining();
    wrap(ListCommand::Push { key, elements, end, only_existing })
}

pub(crate) fn pop(arguments: &mut Arguments<'_>) -> Result<Command, Error> {
    let end = named_end(arguments);
    let key = arguments.take()?;
    if arguments.len() > 1 {
        return Err(arguments.wrong_arity());
    }
    let count = if arguments.is_empty() { None } else { Some(positive_count(arguments)?) };
    wrap(ListCommand::Pop { key, end, count })
}

pub(crate) fn pop_first(arguments: &mut Arguments<'_>) -> Result<Command, Error> {
    let (keys, end, count) = mpop_arguments(arguments)?;
    wrap(ListCommand::PopFirst { keys, end, count })
}

pub(crate) fn move_element(arguments: &mut Arguments<'_>) -> Result<Command, Error> {
    let source = arguments.take()?;
    let destination = arguments.take()?;
    let (from, to) = match arguments.name() {
        "rpoplpush" => (End::Right, End::Left),
        _ => (end(arguments)?, end(arguments)?),
    };
    wrap(ListCommand::Move { source, destination, from, to })
}

pub(crate) fn length(arguments: &mut Arguments<'_>) -> Result<Command, Error> {
    wrap(ListCommand::Length { key: arguments.take()? })
}

/// Parses `LRANGE` and `LTRIM`.
pub(crate) fn range(arguments: &mut Arguments<'_>) -> Result<Command, Error> {
    let key = arguments.take()?;
    let start = arguments.integer()?;
    let stop = arguments.integer()?;
    wrap(match arguments.name() {
        "ltrim" => ListCommand::Trim { key, start, stop },
        _ => ListCommand::Range { key, start, stop },
    })
}

pub(crate) fn index(arguments: &mut Arguments<'_>) -> Result<Command, Error> {
    let key = arguments.take()?;
    let index = parse_integer(&arguments.take()?);
    wrap(ListCommand::Index { key, index })
}

pub(crate) fn set(arguments: &mut Arguments<'_>) -> Result<Command, Error> {
    let key = arguments.take()?;
    let index = parse_integer(&arguments.take()?);
    wrap(ListCommand::Set { key, index, element: arguments.take()? })
}

pub(crate) fn insert(arguments: &mut Arguments<'_>) -> Result<Command, Error> {
    let key = arguments.take()?;
    let after = arguments.one_of([("after", true), ("before", false)]).ok_or(Error::Syntax)?;
    let pivot = arguments.take()?;
    let element = arguments.take()?;
    wrap(ListCommand::Insert { key, after, pivot, element })
}

pub(crate) fn remove(arguments: &mut Arguments<'_>) -> Result<Command, Error> {
    let key = arguments.take()?;
    let count = arguments.integer()?;
    wrap(ListCommand::Remove { key, count, element: arguments.take()? })
}

pub(crate) fn position(arguments: &mut Arguments<'_>) -> Result<Command, Error> {
    let key = arguments.take()?;
    let element = arguments.take()?;
    let mut rank = 1;
    let mut count = None;
    let mut compared_max = 0;
    while !arguments.is_empty() {
        if arguments.len() < 2 {
            return Err(Error::Syntax);
        }
        if arguments.keyword("rank") {
            rank = self::rank(arguments)?;
        } else if arguments.keyword("count") {
            count = Some(arguments.unsigned(Error::text("ERR COUNT can't be negative"))?);
        } else if arguments.keyword("maxlen") {
            compared_max = arguments.unsigned(Error::text("ERR MAXLEN can't be negative"))?;
        } else {
            return Err(Error::Syntax);
        }
    }
    wrap(ListCommand::Position { key, element, rank, count, compared_max })
}

fn rank(arguments: &mut Arguments<'_>) -> Result<i64, Error> {
    match arguments.integer()? {
        0 => Err(Error::text(
            "ERR RANK can't be zero: use 1 to start from the first match, 2 from the second ... or use negative to start from the end of the list",
        )),
        i64::MIN => Err(negation_overflow()),
        rank => Ok(rank),
    }
}
