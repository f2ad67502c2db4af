//! Grammar, table rows and parser of XDELEX and XACKDEL.
//!
//! Their effect is in `keyspace/streams/removal.rs`. Invariant: a removal names at least one ID.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::stream::StreamCommand;
use super::stream_id::StreamId;
use crate::command::Command;
use crate::command::arguments::{Arguments, parse_integer};
use crate::command::reply::Error;
use crate::command::table::{Rows, Spec};

/// The treatment of consumer groups that still reference a removed entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum References {
    /// The ID stays in the groups' pending lists (`KEEPREF`).
    Keep,
    /// The ID is removed from all pending lists (`DELREF`).
    Delete,
    /// The entry stays until every group has read and acknowledged it (`ACKED`).
    Respect,
}

impl References {
    /// Consumes the next argument if it is one of the three options.
    pub(super) fn take(arguments: &mut Arguments<'_>) -> Option<Self> {
        arguments.one_of([
            ("keepref", Self::Keep),
            ("delref", Self::Delete),
            ("acked", Self::Respect),
        ])
    }
}

/// Removes stream entries, with control over consumer group references.
///
/// ```text
/// XDELEX key [KEEPREF | DELREF | ACKED] IDS numids id [id …]
/// XACKDEL key group [KEEPREF | DELREF | ACKED] IDS numids id [id …]
/// ```
///
/// Reply: per ID, 1 if removed, 2 if still referenced, -1 if missing or (`XACKDEL`) not pending.
/// Cost: O(groups × log n) per entry. Source: <https://redis.io/commands/xackdel>, Redis 8.2.
///
/// Unlike in Redis, an invalid ID is an error even if the key or the group does not exist.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Removal {
    /// The key.
    pub key: Bytes,
    /// The group that acknowledges the entries first.
    pub group: Option<Bytes>,
    /// The treatment of consumer groups that still reference a removed entry.
    pub references: References,
    /// The IDs.
    pub ids: Vec<StreamId>,
}

const ROWS: Rows = Rows("stream");

pub(in crate::command) const SPECS: &[Spec] = &[
    ROWS.row("xdelex", -5, "write fast", "Removes entries with regard to groups.", parse),
    ROWS.row("xackdel", -6, "write fast", "Acknowledges entries and removes them.", parse),
];

fn parse(arguments: &mut Arguments<'_>) -> Result<Command, Error> {
    let key = arguments.take()?;
    let group = if arguments.name() == "xackdel" { Some(arguments.take()?) } else { None };
    let mut references = None;
    let mut ids = Vec::new();
    while !arguments.is_empty() {
        if arguments.len() > 1 && arguments.keyword("ids") {
            ids = counted_ids(arguments)?;
            continue;
        }
        let option = References::take(arguments).filter(|_| references.is_none());
        references = Some(option.ok_or(Error::Syntax)?);
    }
    if ids.is_empty() {
        return Err(Error::text("ERR IDS option is required"));
    }
    let ids = ids.iter().map(|id| StreamId::parse(id, 0)).collect::<Result<_, _>>()?;
    let removal = Removal { key, group, references: references.unwrap_or(References::Keep), ids };
    Ok(Command::Stream(StreamCommand::Remove(Box::new(removal))))
}

fn counted_ids(arguments: &mut Arguments<'_>) -> Result<Vec<Bytes>, Error> {
    let count = parse_integer(&arguments.take()?).filter(|count| *count > 0);
    let count = count.ok_or(Error::text("ERR Number of IDs must be a positive integer"))?;
    let too_few = |_| Error::text("ERR The `numids` parameter must match the number of arguments");
    (0..count).map(|_| arguments.take().map_err(too_few)).collect()
}
