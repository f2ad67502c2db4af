//! Grammar and table rows of the stream commands.
//!
//! The parsers are in `parse.rs`, and the effects in `keyspace/streams/stream.rs`. Invariant: a new
//! entry has at least one field.

use std::time::Duration;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::parse;
use super::removal::Removal;
use super::stream_group::GroupCommand;
use super::stream_id::{NewId, StreamId};
use crate::command::table::{Rows, Spec};

/// The entries to keep when trimming.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum TrimRule {
    /// At most this many of the newest entries (`MAXLEN`).
    Newest(u64),
    /// The entries with this ID or a greater one (`MINID`).
    From(StreamId),
}

/// Which of the entries beyond a [`TrimRule`] are removed, and what happens to their pending IDs.
///
/// In the last two modes, `~` only sets a limit. Source: <https://redis.io/commands/xtrim>, Redis
/// 8.12.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum TrimMode {
    /// All. Their IDs stay pending (`KEEPREF`, the default).
    Exact,
    /// Only whole blocks (`~`). Their IDs stay pending.
    WholeBlocks,
    /// All. Their IDs are removed from the pending lists (`DELREF`).
    DeleteReferences,
    /// Those that every group has read and acknowledged (`ACKED`). With `MAXLEN`, later entries
    /// are removed in place of the others. As in Redis 8.12, that passes over any number of pending
    /// entries, where Redis 8.8 and 8.10 can stop sooner.
    OnlyAcknowledged,
}

/// The trimming options.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Trim {
    /// The entries to keep when trimming.
    pub kept: TrimRule,
    /// Which of the other entries are removed.
    pub mode: TrimMode,
    /// The maximum number of entries to remove; 0 for no limit.
    pub limit: u64,
}

impl Trim {
    /// Returns `true` if the trim reads or changes the consumer groups.
    #[must_use]
    pub const fn involves_groups(self) -> bool {
        matches!(self.mode, TrimMode::DeleteReferences | TrimMode::OnlyAcknowledged)
    }
}

/// The position after which to read.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum After {
    /// After the given ID.
    Id(StreamId),
    /// After the last entry (`$`).
    Last,
    /// Just before the last entry (`+`), for `XREAD`. Source: Redis 7.4.
    AllButNewest,
}

/// A command on streams.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum StreamCommand {
    /// Appends an entry.
    ///
    /// ```text
    /// XADD key [NOMKSTREAM] [KEEPREF | DELREF | ACKED]
    ///     [<MAXLEN | MINID> [= | ~] threshold [LIMIT count]] <* | id> field value [field value …]
    /// ```
    ///
    /// Reply: the entry's ID; nil if the key is missing and `NOMKSTREAM` is set. Cost: O(1), and
    /// that of `XTRIM`. Source: <https://redis.io/commands/xadd>, Redis 8.2.
    Add {
        /// The key.
        key: Bytes,
        /// The ID of the new entry.
        id: NewId,
        /// The field-value pairs.
        fields: Vec<(Bytes, Bytes)>,
        /// The trim to apply afterwards.
        trim: Option<Trim>,
        /// Whether the stream must exist (`NOMKSTREAM`).
        only_existing: bool,
    },
    /// Removes entries by ID. An empty stream is not deleted.
    ///
    /// ```text
    /// XDEL key id [id …]
    /// ```
    ///
    /// Reply: the number of entries removed. Cost: O(log n) per entry. Source:
    /// <https://redis.io/commands/xdel>, Redis 7.2.
    ///
    /// Unlike in Redis, an invalid ID is an error even if the key does not exist.
    Delete {
        /// The key.
        key: Bytes,
        /// The IDs.
        ids: Vec<StreamId>,
    },
    /// Removes the oldest entries.
    ///
    /// ```text
    /// XTRIM key <MAXLEN | MINID> [= | ~] threshold [LIMIT count] [KEEPREF | DELREF | ACKED]
    /// ```
    ///
    /// Reply: the number of entries removed. Cost: O(entries removed); with `DELREF` or `ACKED`,
    /// O(groups × (entries removed + pending)). Source: <https://redis.io/commands/xtrim>, Redis
    /// 8.2.
    Trim {
        /// The key.
        key: Bytes,
        /// The trimming options.
        trim: Trim,
    },
    /// Sets the last ID and the counters of a stream.
    ///
    /// ```text
    /// XSETID key last-id [ENTRIESADDED count] [MAXDELETEDID id]
    /// ```
    ///
    /// Reply: `OK`. Cost: O(1). Source: <https://redis.io/commands/xsetid>, Redis 7.2.
    SetId {
        /// The key.
        key: Bytes,
        /// The last generated ID.
        last: StreamId,
        /// The number of entries ever added.
        added: Option<u64>,
        /// The greatest ID that was removed.
        deleted: Option<StreamId>,
    },
    /// Counts the entries.
    ///
    /// ```text
    /// XLEN key
    /// ```
    ///
    /// Reply: the count. Cost: O(1). Source: <https://redis.io/commands/xlen>, Redis 7.2.
    Length {
        /// The key.
        key: Bytes,
    },
    /// Returns the entries between two IDs.
    ///
    /// ```text
    /// XRANGE key start end [COUNT count]
    /// XREVRANGE key end start [COUNT count]
    /// ```
    ///
    /// Reply: an array of entries, each an array of its ID and its fields with their values. Cost:
    /// O(log n + entries). Source: <https://redis.io/commands/xrange>, Redis 7.2.
    Range {
        /// The key.
        key: Bytes,
        /// The lowest ID, inclusive.
        start: StreamId,
        /// The highest ID, inclusive.
        end: StreamId,
        /// Whether to return the newest entry first.
        is_reversed: bool,
        /// The maximum number of entries, if limited.
        count: Option<u64>,
    },
    /// Returns the entries after the given IDs. With `BLOCK`, waits for entries, except in a
    /// transaction. Every blocked reader receives them.
    ///
    /// ```text
    /// XREAD [COUNT count] [BLOCK milliseconds] STREAMS key [key …] id [id …]
    /// ```
    ///
    /// Reply: each stream that has results, with its entries; or a nil array. Cost: O(log n +
    /// entries) per stream. Source: <https://redis.io/commands/xread>, Redis 7.2.
    Read {
        /// The stream keys, each with the position after which to read.
        streams: Vec<(Bytes, After)>,
        /// The maximum number of entries per stream; 0 for all.
        count: u64,
        /// The `BLOCK` timeout: `None` does not block, and `Some(None)` blocks forever.
        timeout: Option<Option<Duration>>,
    },
    /// Consumer group commands.
    Group(Box<GroupCommand>),
    /// Removes stream entries, with control over consumer group references.
    Remove(Box<Removal>),
}

impl StreamCommand {
    /// Returns `true` if the command may change the state.
    #[must_use]
    pub const fn is_write(&self) -> bool {
        match self {
            Self::Add { .. }
            | Self::Delete { .. }
            | Self::Trim { .. }
            | Self::SetId { .. }
            | Self::Remove(_) => true,
            Self::Length { .. } | Self::Range { .. } | Self::Read { .. } => false,
            Self::Group(command) => command.is_write(),
        }
    }
}

const ROWS: Rows = Rows("stream");

pub(in crate::command) const SPECS: &[Spec] = &[
    ROWS.row("xadd", -5, "write denyoom fast", "Adds an entry to a stream.", parse::add),
    ROWS.row("xdel", -3, "write fast", "Removes entries of a stream.", parse::delete),
    ROWS.row("xtrim", -4, "write", "Removes the oldest entries of a stream.", parse::trim),
    ROWS.row("xsetid", -3, "write denyoom fast", "Sets the last ID of a stream.", parse::set_id),
    ROWS.row("xlen", 2, "readonly fast", "Counts the entries of a stream.", parse::length),
    ROWS.row("xrange", -4, "readonly", "Gives entries by their IDs.", parse::range),
    ROWS.row("xrevrange", -4, "readonly", "The same, the last first.", parse::range),
    ROWS.keyless(
        "xread",
        -4,
        "readonly blocking movablekeys",
        "Gives what came behind some IDs, or waits.",
        parse::read,
    ),
];
