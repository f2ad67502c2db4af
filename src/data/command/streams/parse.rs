//! Parsers of the stream commands, and the part that XREADGROUP shares with XREAD.
//!
//! Invariant: of several errors in a request, the one that Redis finds first is reported.

use std::time::Duration;

use bytes::Bytes;

use super::removal::References;
use super::stream::{After, StreamCommand, Trim, TrimMode, TrimRule};
use super::stream_id::{NewId, StreamId};
use crate::command::Command;
use crate::command::arguments::{Arguments, parse_integer};
use crate::command::reply::Error;

/// Default `LIMIT` of an approximate trim. Source: Redis 7.2, `100 * stream-node-max-entries`.
const TRIM_LIMIT_DEFAULT: u64 = 10_000;

pub(crate) const fn wrap(command: StreamCommand) -> Result<Command, Error> {
    Ok(Command::Stream(command))
}

pub(crate) fn ids(arguments: &mut Arguments<'_>) -> Result<Vec<StreamId>, Error> {
    arguments.remaining().iter().map(|id| StreamId::parse(id, 0)).collect()
}

pub(crate) fn add(arguments: &mut Arguments<'_>) -> Result<Command, Error> {
    let key = arguments.take()?;
    let mut options = TrimOptions::default();
    let mut only_existing = false;
    let id = loop {
        if arguments.keyword("*") {
            break NewId::Next;
        }
        if arguments.keyword("nomkstream") {
            only_existing = true;
        } else if arguments.keyword("idmp") || arguments.keyword("idmpauto") {
            return Err(Error::text("ERR XADD does not support IDMP and IDMPAUTO"));
        } else if !options.take(arguments)? {
            break StreamId::parse_new(&arguments.take()?)?;
        }
    };
    let trim = options.trim()?;
    let fields = arguments.pairs()?;
    if id == NewId::Exactly(StreamId::MIN) {
        return Err(Error::text("ERR The ID specified in XADD must be greater than 0-0"));
    }
    wrap(StreamCommand::Add { key, id, fields, trim, only_existing })
}

pub(crate) fn delete(arguments: &mut Arguments<'_>) -> Result<Command, Error> {
    let key = arguments.take()?;
    let ids = ids(arguments)?;
    wrap(StreamCommand::Delete { key, ids })
}

pub(crate) fn trim(arguments: &mut Arguments<'_>) -> Result<Command, Error> {
    let key = arguments.take()?;
    let mut options = TrimOptions::default();
    while !arguments.is_empty() {
        if !options.take(arguments)? {
            return Err(Error::Syntax);
        }
    }
    let no_strategy =
        Error::text("ERR syntax error, XTRIM must be called with a trimming strategy");
    if options.kept.is_none() && options.limit.unwrap_or(0) == 0 {
        return Err(no_strategy);
    }
    let trim = options.trim()?.ok_or(no_strategy)?;
    wrap(StreamCommand::Trim { key, trim })
}

/// The trimming options of `XADD` and `XTRIM`.
#[derive(Default)]
struct TrimOptions {
    kept: Option<TrimRule>,
    is_rough: bool,
    limit: Option<u64>,
    references: Option<References>,
}

impl TrimOptions {
    /// Consumes a trimming option. Returns `false` if the next argument is not one.
    fn take(&mut self, arguments: &mut Arguments<'_>) -> Result<bool, Error> {
        if self.references.is_none()
            && let Some(references) = References::take(arguments)
        {
            self.references = Some(references);
            return Ok(true);
        }
        if arguments.len() < 2 {
            return Ok(false);
        }
        let is_length = arguments.keyword("maxlen");
        if is_length || arguments.keyword("minid") {
            if self.kept.is_some() {
                return Err(Error::text(
                    "ERR syntax error, MAXLEN and MINID options at the same time are not compatible",
                ));
            }
            self.is_rough = arguments.len() > 1 && arguments.keyword("~");
            if !self.is_rough && arguments.len() > 1 {
                arguments.keyword("=");
            }
            self.kept = Some(if is_length {
                let length = u64::try_from(arguments.integer()?);
                TrimRule::Newest(
                    length.map_err(|_| Error::text("ERR The MAXLEN argument must be >= 0."))?,
                )
            } else {
                TrimRule::From(StreamId::parse(&arguments.take()?, 0)?)
            });
            return Ok(true);
        }
        if arguments.keyword("limit") {
            let limit = u64::try_from(arguments.integer()?);
            self.limit =
                Some(limit.map_err(|_| Error::text("ERR The LIMIT argument must be >= 0."))?);
            return Ok(true);
        }
        Ok(false)
    }

    fn trim(self) -> Result<Option<Trim>, Error> {
        let Self { kept, is_rough, limit, references } = self;
        if kept.is_none() && limit.is_some_and(|limit| limit > 0) {
            return Err(Error::text(
                "ERR syntax error, LIMIT cannot be used without specifying a trimming strategy",
            ));
        }
        if limit.is_some() && !is_rough {
            return Err(Error::text(
                "ERR syntax error, LIMIT cannot be used without the special ~ option",
            ));
        }
        let limit = limit.unwrap_or(if is_rough { TRIM_LIMIT_DEFAULT } else { 0 });
        let mode = match references.unwrap_or(References::Keep) {
            References::Keep if is_rough => TrimMode::WholeBlocks,
            References::Keep => TrimMode::Exact,
            References::Delete => TrimMode::DeleteReferences,
            References::Respect => TrimMode::OnlyAcknowledged,
        };
        Ok(kept.map(|kept| Trim { kept, mode, limit }))
    }
}

pub(crate) fn set_id(arguments: &mut Arguments<'_>) -> Result<Command, Error> {
    let key = arguments.take()?;
    let last = StreamId::parse(&arguments.take()?, 0)?;
    let mut added = None;
    let mut deleted = None;
    while !arguments.is_empty() {
        if arguments.len() > 1 && arguments.keyword("entriesadded") {
            let count = u64::try_from(arguments.integer()?);
            added = Some(count.map_err(|_| Error::text("ERR entries_added must be positive"))?);
        } else if arguments.len() > 1 && arguments.keyword("maxdeletedid") {
            let id = StreamId::parse(&arguments.take()?, 0)?;
            if last < id {
                return Err(Error::text(
                    "ERR The ID specified in XSETID is smaller than the provided max_deleted_entry_id",
                ));
            }
            deleted = Some(id).filter(|id| *id != StreamId::MIN);
        } else {
            return Err(Error::Syntax);
        }
    }
    wrap(StreamCommand::SetId { key, last, added, deleted })
}

pub(crate) fn length(arguments: &mut Arguments<'_>) -> Result<Command, Error> {
    wrap(StreamCommand::Length { key: arguments.take()? })
}

pub(crate) fn range(arguments: &mut Arguments<'_>) -> Result<Command, Error> {
    let is_reversed = arguments.name() == "xrevrange";
    let key = arguments.take()?;
    let first = arguments.take()?;
    let second = arguments.take()?;
    let (start, end) = if is_reversed { (second, first) } else { (first, second) };
    let start = StreamId::parse_start(&start)?;
    let end = StreamId::parse_stop(&end)?;
    let mut count = None;
    while !arguments.is_empty() {
        if arguments.len() < 2 || !arguments.keyword("count") {
            return Err(Error::Syntax);
        }
        count = Some(u64::try_from(arguments.integer()?).unwrap_or(0));
    }
    wrap(StreamCommand::Range { key, start, end, is_reversed, count })
}

/// The arguments of `XREAD` and `XREADGROUP`.
#[derive(Default)]
pub(crate) struct ReadArgs {
    pub(crate) count: u64,
    pub(crate) timeout: Option<Option<Duration>>,
    /// The group and the consumer.
    pub(crate) group: Option<(Bytes, Bytes)>,
    pub(crate) no_ack: bool,
    /// The keys, each with its unparsed ID.
    pub(crate) streams: Vec<(Bytes, Bytes)>,
}

impl ReadArgs {
    pub(crate) fn parse(arguments: &mut Arguments<'_>) -> Result<Self, Error> {
        let mut parsed = Self::default();
        let is_group = arguments.name() == "xreadgroup";
        loop {
            let remaining = arguments.len().saturating_sub(1);
            if remaining > 0 && arguments.keyword("block") {
                parsed.timeout = Some(parse_timeout(&arguments.take()?)?);
            } else if remaining > 0 && arguments.keyword("count") {
                parsed.count = u64::try_from(arguments.integer()?).unwrap_or(0);
            } else if remaining > 0 && arguments.keyword("streams") {
                break;
            } else if remaining > 1 && arguments.keyword("group") {
                if !is_group {
                    return Err(only_for_groups("GROUP"));
                }
                parsed.group = Some((arguments.take()?, arguments.take()?));
            } else if arguments.keyword("noack") {
                if !is_group {
                    return Err(only_for_groups("NOACK"));
                }
                parsed.no_ack = true;
            } else {
                return Err(Error::Syntax);
            }
        }
        let mut keys = arguments.remaining();
        if !keys.len().is_multiple_of(2) {
            let name = arguments.name();
            let symbol = if is_group { '>' } else { '$' };
            let text = format!(
                "ERR Unbalanced '{name}' list of streams: for each stream key an ID or '{symbol}' must be specified."
            );
            return Err(Error::Text(text.into()));
        }
        let ids = keys.split_off(keys.len() / 2);
        parsed.streams = keys.into_iter().zip(ids).collect();
        Ok(parsed)
    }
}

fn only_for_groups(option: &str) -> Error {
    let text = format!(
        "ERR The {option} option is only supported by XREADGROUP. You called XREAD instead."
    );
    Error::Text(text.into())
}

/// Parses a timeout in milliseconds. Zero (forever) becomes `None`.
fn parse_timeout(text: &[u8]) -> Result<Option<Duration>, Error> {
    let millis = parse_integer(text);
    let millis = millis.ok_or(Error::text("ERR timeout is not an integer or out of range"))?;
    let millis = u64::try_from(millis).map_err(|_| Error::text("ERR timeout is negative"))?;
    Ok(Some(Duration::from_millis(millis)).filter(|timeout| !timeout.is_zero()))
}

pub(crate) fn read(arguments: &mut Arguments<'_>) -> Result<Command, Error> {
    let ReadArgs { count, timeout, streams, .. } = ReadArgs::parse(arguments)?;
    let after = |(key, id): (Bytes, Bytes)| match &id[..] {
        b"$" => Ok((key, After::Last)),
        b"+" => Ok((key, After::AllButNewest)),
        b">" => Err(Error::text(
            "ERR The > ID can be specified only when calling XREADGROUP using the GROUP <group> <consumer> option.",
        )),
        id => Ok((key, After::Id(StreamId::parse(id, 0)?))),
    };
    let streams = streams.into_iter().map(after).collect::<Result<_, _>>()?;
    wrap(StreamCommand::Read { streams, count, timeout })
}
