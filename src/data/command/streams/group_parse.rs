//! Parsers of the consumer group commands.
//!
//! Invariant: of several errors in a request, the one that Redis finds first is reported, unless
//! Redis looks up the key before it has read all arguments.

use std::time::Duration;

use bytes::Bytes;

use super::parse::{ReadArgs, ids, wrap};
use super::stream::{After, StreamCommand};
use super::stream_group::{Given, GroupCommand, GroupRead, PendingQuery};
use super::stream_id::StreamId;
use crate::command::arguments::{Arguments, parse_integer};
use crate::command::blocking::BlockingCommand;
use crate::command::function::error_quoting;
use crate::command::reply::Error;
use crate::command::{Command, ListCommand};

fn group(command: GroupCommand) -> Result<Command, Error> {
    wrap(StreamCommand::Group(Box::new(command)))
}

pub(crate) fn read(arguments: &mut Arguments<'_>) -> Result<Command, Error> {
    let ReadArgs { count, timeout, group: names, no_ack, streams } = ReadArgs::parse(arguments)?;
    let (name, consumer) = names.ok_or(Error::text("ERR Missing GROUP option for XREADGROUP"))?;
    let after = |id: &Bytes| match &id[..] {
        b">" => Ok(None),
        b"$" => Err(Error::text(
            "ERR The $ ID is meaningless in the context of XREADGROUP: you want to read the history of this consumer by specifying a proper ID, or use the > ID to get new messages. The $ ID would just return an empty result set.",
        )),
        id => Ok(Some(StreamId::parse(id, 0)?)),
    };
    let after = streams.iter().map(|(_, id)| after(id)).collect::<Result<_, _>>()?;
    let keys = streams.into_iter().map(|(key, _)| key).collect();
    let read = GroupRead { group: name, consumer, keys, after, count, no_ack };
    match timeout {
        None => group(GroupCommand::Read(read)),
        Some(timeout) => {
            let command = BlockingCommand::ReadGroup { read: Box::new(read), timeout };
            Ok(Command::List(ListCommand::Blocking(command)))
        }
    }
}

pub(crate) fn acknowledge(arguments: &mut Arguments<'_>) -> Result<Command, Error> {
    let key = arguments.take()?;
    let name = arguments.take()?;
    let ids = ids(arguments)?;
    group(GroupCommand::Acknowledge { key, group: name, ids })
}

pub(crate) fn pending(arguments: &mut Arguments<'_>) -> Result<Command, Error> {
    let key = arguments.take()?;
    let name = arguments.take()?;
    if arguments.is_empty() {
        return group(GroupCommand::Pending { key, group: name, query: None });
    }
    if !(3..=6).contains(&arguments.len()) {
        return Err(Error::Syntax);
    }
    let mut idle_min = Duration::ZERO;
    if arguments.keyword("idle") {
        idle_min = duration(arguments.integer()?);
        if arguments.len() < 3 {
            return Err(Error::Syntax);
        }
    }
    let start = arguments.take()?;
    let end = arguments.take()?;
    let count = u64::try_from(arguments.integer()?).unwrap_or(0);
    let start = StreamId::parse_start(&start)?;
    let end = StreamId::parse_stop(&end)?;
    let consumer = if arguments.is_empty() { None } else { Some(arguments.take()?) };
    let query = Some(PendingQuery { idle_min, start, end, count, consumer });
    group(GroupCommand::Pending { key, group: name, query })
}

fn duration(millis: i64) -> Duration {
    Duration::from_millis(u64::try_from(millis).unwrap_or(0))
}

fn number(text: &[u8], error: &'static str) -> Result<i64, Error> {
    parse_integer(text).ok_or(Error::text(error))
}

pub(crate) fn claim(arguments: &mut Arguments<'_>) -> Result<Command, Error> {
    let key = arguments.take()?;
    let name = arguments.take()?;
    let consumer = arguments.take()?;
    let invalid = "ERR Invalid min-idle-time argument for XCLAIM";
    let idle_min = duration(number(&arguments.take()?, invalid)?);
    let mut words = arguments.remaining().into_iter().peekable();
    let mut ids = Vec::new();
    while let Some(id) = words.peek().and_then(|word| StreamId::parse(word, 0).ok()) {
        ids.push(id);
        words.next();
    }
    let mut given = Given::Now;
    let mut deliveries = None;
    let mut last = StreamId::MIN;
    let mut is_forced = false;
    let mut only_ids = false;
    while let Some(word) = words.next() {
        let option = word.to_ascii_lowercase();
        let mut value = || words.next().unwrap_or_default();
        match &option[..] {
            b"force" => is_forced = true,
            b"justid" => only_ids = true,
            b"idle" => {
                let text = "ERR Invalid IDLE option argument for XCLAIM";
                given = Given::Ago(number(&value(), text)?);
            }
            b"time" => {
                let text = "ERR Invalid TIME option argument for XCLAIM";
                given = Given::At(number(&value(), text)?);
            }
            b"retrycount" => {
                let text = "ERR Invalid RETRYCOUNT option argument for XCLAIM";
                deliveries = u64::try_from(number(&value(), text)?).ok();
            }
            b"lastid" => last = StreamId::parse(&value(), 0)?,
            _ => {
                let excerpt = word.get(..word.len().min(128)).unwrap_or_default();
                return Err(error_quoting("Unrecognized XCLAIM option '", excerpt, "'"));
            }
        }
    }
    group(GroupCommand::Claim {
        key,
        group: name,
        consumer,
        idle_min,
        ids,
        given,
        deliveries,
        is_forced,
        only_ids,
        last,
    })
}

pub(crate) fn claim_next(arguments: &mut Arguments<'_>) -> Result<Command, Error> {
    /// Source: Redis 7.2, `LONG_MAX / sizeof(streamID)`.
    const COUNT_MAX: u64 = (i64::MAX / 16).unsigned_abs();
    let key = arguments.take()?;
    let name = arguments.take()?;
    let consumer = arguments.take()?;
    let invalid = "ERR Invalid min-idle-time argument for XAUTOCLAIM";
    let idle_min = duration(number(&arguments.take()?, invalid)?);
    let start = StreamId::parse_start(&arguments.take()?)?;
    let mut count = 100;
    let mut only_ids = false;
    while !arguments.is_empty() {
        if arguments.len() > 1 && arguments.keyword("count") {
            let parsed =
                parse_integer(&arguments.take()?).and_then(|count| u64::try_from(count).ok());
            let parsed = parsed.filter(|count| (1..=COUNT_MAX).contains(count));
            count = parsed.ok_or(Error::text("ERR COUNT must be > 0"))?;
        } else if arguments.keyword("justid") {
            only_ids = true;
        } else {
            return Err(Error::Syntax);
        }
    }
    group(GroupCommand::ClaimNext { key, group: name, consumer, idle_min, start, count, only_ids })
}

fn unknown_option(name: &str) -> Error {
    let (container, name) = name.split_once('|').unwrap_or_default();
    let container = container.to_ascii_uppercase();
    let name = name.to_ascii_uppercase();
    let text = format!(
        "ERR unknown subcommand or wrong number of arguments for '{name}'. Try {container} HELP."
    );
    Error::Text(text.into())
}

/// Parses a group's start ID and the `MKSTREAM` and `ENTRIESREAD` options.
fn start_position(arguments: &mut Arguments<'_>) -> Result<(After, bool, Option<u64>), Error> {
    let id = arguments.take()?;
    let mut make_stream = false;
    let mut read = None;
    while !arguments.is_empty() {
        if arguments.name() == "xgroup|create" && arguments.keyword("mkstream") {
            make_stream = true;
        } else if arguments.len() > 1 && arguments.keyword("entriesread") {
            let count = arguments.integer()?;
            if count < -1 {
                return Err(Error::text("ERR value for ENTRIESREAD must be positive or -1"));
            }
            read = u64::try_from(count).ok();
        } else {
            return Err(unknown_option(arguments.name()));
        }
    }
    let after = match (&id[..], arguments.name()) {
        (b"$", _) => After::Last,
        (b"-", "xgroup|setid") => After::Id(StreamId::MIN),
        (b"+", "xgroup|setid") => After::Id(StreamId::MAX),
        _ => After::Id(StreamId::parse(&id, 0)?),
    };
    Ok((after, make_stream, read))
}

pub(crate) fn create(arguments: &mut Arguments<'_>) -> Result<Command, Error> {
    let key = arguments.take()?;
    let name = arguments.take()?;
    let (after, make_stream, read) = start_position(arguments)?;
    group(GroupCommand::Create { key, group: name, after, make_stream, read })
}

pub(crate) fn set_id(arguments: &mut Arguments<'_>) -> Result<Command, Error> {
    let key = arguments.take()?;
    let name = arguments.take()?;
    let (after, _, read) = start_position(arguments)?;
    group(GroupCommand::SetId { key, group: name, after, read })
}

/// Parses `XGROUP DESTROY` and `XINFO CONSUMERS`.
pub(crate) fn key_group(arguments: &mut Arguments<'_>) -> Result<Command, Error> {
    let key = arguments.take()?;
    let name = arguments.take()?;
    group(match arguments.name() {
        "xgroup|destroy" => GroupCommand::Destroy { key, group: name },
        _ => GroupCommand::Consumers { key, group: name },
    })
}

pub(crate) fn consumer(arguments: &mut Arguments<'_>) -> Result<Command, Error> {
    let key = arguments.take()?;
    let name = arguments.take()?;
    let consumer = arguments.take()?;
    group(match arguments.name() {
        "xgroup|createconsumer" => GroupCommand::CreateConsumer { key, group: name, consumer },
        _ => GroupCommand::DeleteConsumer { key, group: name, consumer },
    })
}

pub(crate) fn stream(arguments: &mut Arguments<'_>) -> Result<Command, Error> {
    const COUNT_DEFAULT: u64 = 10;
    let key = arguments.take()?;
    let full = match arguments.len() {
        0 => None,
        1 if arguments.keyword("full") => Some(COUNT_DEFAULT),
        3 if arguments.keyword("full") && arguments.keyword("count") => {
            Some(u64::try_from(arguments.integer()?).unwrap_or(COUNT_DEFAULT))
        }
        _ => return Err(unknown_option(arguments.name())),
    };
    group(GroupCommand::Stream { key, full })
}

pub(crate) fn groups(arguments: &mut Arguments<'_>) -> Result<Command, Error> {
    group(GroupCommand::Groups { key: arguments.take()? })
}

pub(crate) fn help(arguments: &mut Arguments<'_>) -> Result<Command, Error> {
    group(GroupCommand::Help { is_info: arguments.name() == "xinfo|help" })
}
