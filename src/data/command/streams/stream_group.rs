//! Grammar and table rows of XREADGROUP, XACK, XPENDING, XCLAIM, XAUTOCLAIM, XGROUP and XINFO.
//!
//! The parsers are in `group_parse.rs`, and the effects in `keyspace/streams`. An XREADGROUP that
//! waits is a blocking command; see `command/blocking.rs`.

use std::time::Duration;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::group_parse as parse;
use super::stream::After;
use super::stream_id::StreamId;
use crate::command::table::{Rows, Spec};

/// The arguments of `XREADGROUP`.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct GroupRead {
    /// The group.
    pub group: Bytes,
    /// The consumer, which is created if missing.
    pub consumer: Bytes,
    /// The keys of the streams.
    pub keys: Vec<Bytes>,
    /// Per key: `None` (`>`) for new entries, or the ID after which to reread pending entries.
    pub after: Vec<Option<StreamId>>,
    /// The maximum number of entries per stream; 0 for all.
    pub count: u64,
    /// Whether delivered entries need no acknowledgement (`NOACK`).
    pub no_ack: bool,
}

/// A filter on pending entries.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PendingQuery {
    /// The minimum time since the last delivery.
    pub idle_min: Duration,
    /// The first ID.
    pub start: StreamId,
    /// The last ID.
    pub end: StreamId,
    /// The maximum number of entries.
    pub count: u64,
    /// The consumer to filter by, if any.
    pub consumer: Option<Bytes>,
}

/// The delivery time to record for a claimed entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Given {
    /// Now.
    Now,
    /// This many milliseconds ago (`IDLE`).
    Ago(i64),
    /// At this instant of Unix time, in milliseconds (`TIME`).
    At(i64),
}

/// A command on consumer groups.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum GroupCommand {
    /// Delivers new entries to a consumer, or redelivers its pending entries.
    ///
    /// ```text
    /// XREADGROUP GROUP group consumer [COUNT count] [BLOCK milliseconds] [NOACK] STREAMS key [key …] id [id …]
    /// ```
    ///
    /// Reply: each stream that has results, with its entries; or a nil array. Cost: O(log n) per
    /// entry. Source: <https://redis.io/commands/xreadgroup>, Redis 7.2.
    ///
    /// It counts as a write even when it only waits.
    Read(GroupRead),
    /// Acknowledges pending entries. Unlike in Redis, an invalid ID is an error even if the key or
    /// the group does not exist.
    ///
    /// ```text
    /// XACK key group id [id …]
    /// ```
    ///
    /// Reply: the number of entries acknowledged. Cost: O(log n) per entry. Source:
    /// <https://redis.io/commands/xack>, Redis 7.2.
    Acknowledge {
        /// The key.
        key: Bytes,
        /// The group.
        group: Bytes,
        /// The IDs.
        ids: Vec<StreamId>,
    },
    /// Lists the entries that were delivered but not acknowledged.
    ///
    /// ```text
    /// XPENDING key group [[IDLE min-idle-time] start end count [consumer]]
    /// ```
    ///
    /// Reply: a summary (count, first ID, last ID, count per consumer) or, with a filter, each
    /// entry's ID, consumer, idle milliseconds and delivery count. Cost: O(log n + entries).
    /// Source: <https://redis.io/commands/xpending>, Redis 7.2.
    Pending {
        /// The key.
        key: Bytes,
        /// The group.
        group: Bytes,
        /// The filter, or `None` for a summary.
        query: Option<PendingQuery>,
    },
    /// Transfers pending entries to another consumer.
    ///
    /// ```text
    /// XCLAIM key group consumer min-idle-time id [id …] [IDLE ms] [TIME unix-time-ms] [RETRYCOUNT count] [FORCE] [JUSTID]
    ///        [LASTID id]
    /// ```
    ///
    /// Reply: the claimed entries, or their IDs. Cost: O(log n) per entry. Source:
    /// <https://redis.io/commands/xclaim>, Redis 7.2.
    ///
    /// Unlike in Redis, an invalid ID is an error even if the key or the group does not exist.
    Claim {
        /// The key.
        key: Bytes,
        /// The group.
        group: Bytes,
        /// The consumer, which is created if missing.
        consumer: Bytes,
        /// The minimum time since the last delivery.
        idle_min: Duration,
        /// The IDs.
        ids: Vec<StreamId>,
        /// The delivery time to record for a claimed entry.
        given: Given,
        /// The delivery count to set (`RETRYCOUNT`), if given.
        deliveries: Option<u64>,
        /// Whether to also claim entries that are not pending.
        is_forced: bool,
        /// Whether to return only IDs (`JUSTID`).
        only_ids: bool,
        /// Raises the group's last delivered ID to at least this (`LASTID`).
        last: StreamId,
    },
    /// Scans for idle pending entries and transfers them to a consumer.
    ///
    /// ```text
    /// XAUTOCLAIM key group consumer min-idle-time start [COUNT count] [JUSTID]
    /// ```
    ///
    /// Reply: the next cursor, the claimed entries or their IDs, and the IDs of deleted entries.
    /// Cost: O(log n) per entry scanned, at most 10 × `count`. Source:
    /// <https://redis.io/commands/xautoclaim>, Redis 7.2.
    ClaimNext {
        /// The key.
        key: Bytes,
        /// The group.
        group: Bytes,
        /// The consumer, which is created if missing.
        consumer: Bytes,
        /// The minimum time since the last delivery.
        idle_min: Duration,
        /// The first ID.
        start: StreamId,
        /// The maximum number of entries.
        count: u64,
        /// Whether to return only IDs (`JUSTID`).
        only_ids: bool,
    },
    /// Creates a group.
    ///
    /// ```text
    /// XGROUP CREATE key group <id | $> [MKSTREAM] [ENTRIESREAD count]
    /// ```
    ///
    /// Reply: `OK`. Cost: O(1). Source: <https://redis.io/commands/xgroup-create>, Redis 7.2.
    Create {
        /// The key.
        key: Bytes,
        /// The group.
        group: Bytes,
        /// The position after which the group reads.
        after: After,
        /// Whether to create the stream if missing.
        make_stream: bool,
        /// The number of entries read up to that position, if known.
        read: Option<u64>,
    },
    /// Sets the last delivered ID of a group.
    ///
    /// ```text
    /// XGROUP SETID key group <id | $> [ENTRIESREAD count]
    /// ```
    ///
    /// Reply: `OK`. Cost: O(1). Source: <https://redis.io/commands/xgroup-setid>, Redis 7.2.
    SetId {
        /// The key.
        key: Bytes,
        /// The group.
        group: Bytes,
        /// The position after which the group reads.
        after: After,
        /// The number of entries read up to that position, if known.
        read: Option<u64>,
    },
    /// Removes a group and its pending list.
    ///
    /// ```text
    /// XGROUP DESTROY key group
    /// ```
    ///
    /// Reply: 1, or 0 if the group did not exist. Cost: O(1). Source:
    /// <https://redis.io/commands/xgroup-destroy>, Redis 7.2.
    Destroy {
        /// The key.
        key: Bytes,
        /// The group.
        group: Bytes,
    },
    /// Creates a consumer.
    ///
    /// ```text
    /// XGROUP CREATECONSUMER key group consumer
    /// ```
    ///
    /// Reply: 1, or 0 if the consumer already existed. Cost: O(1). Source:
    /// <https://redis.io/commands/xgroup-createconsumer>, Redis 7.2.
    CreateConsumer {
        /// The key.
        key: Bytes,
        /// The group.
        group: Bytes,
        /// The consumer.
        consumer: Bytes,
    },
    /// Removes a consumer and its pending list.
    ///
    /// ```text
    /// XGROUP DELCONSUMER key group consumer
    /// ```
    ///
    /// Reply: how many entries were pending. Cost: O(log n) per entry. Source:
    /// <https://redis.io/commands/xgroup-delconsumer>, Redis 7.2.
    DeleteConsumer {
        /// The key.
        key: Bytes,
        /// The group.
        group: Bytes,
        /// The consumer.
        consumer: Bytes,
    },
    /// Describes a stream.
    ///
    /// ```text
    /// XINFO STREAM key [FULL [COUNT count]]
    /// ```
    ///
    /// Reply: alternating names and values. Cost: O(1), or O(entries) with `FULL`. Source:
    /// <https://redis.io/commands/xinfo-stream>, Redis 7.2.
    Stream {
        /// The key.
        key: Bytes,
        /// The entry limit of the `FULL` form, 0 for all; `None` for a summary.
        full: Option<u64>,
    },
    /// Describes the groups of a stream.
    ///
    /// ```text
    /// XINFO GROUPS key
    /// ```
    ///
    /// Reply: an array with one map per group. Cost: O(groups). Source:
    /// <https://redis.io/commands/xinfo-groups>, Redis 7.2.
    Groups {
        /// The key.
        key: Bytes,
    },
    /// Describes the consumers of a group.
    ///
    /// ```text
    /// XINFO CONSUMERS key group
    /// ```
    ///
    /// Reply: an array with one map per consumer. Cost: O(consumers). Source:
    /// <https://redis.io/commands/xinfo-consumers>, Redis 7.2.
    Consumers {
        /// The key.
        key: Bytes,
        /// The group.
        group: Bytes,
    },
    /// Returns the help text for the subcommands.
    ///
    /// ```text
    /// XGROUP HELP    XINFO HELP
    /// ```
    ///
    /// Reply: an array of lines. Cost: O(1). Source: <https://redis.io/commands/xgroup-help>, Redis
    /// 7.2.
    Help {
        /// `true` for `XINFO HELP`, `false` for `XGROUP HELP`.
        is_info: bool,
    },
}

impl GroupCommand {
    /// Returns `true` if the command may change the state.
    #[must_use]
    pub const fn is_write(&self) -> bool {
        match self {
            Self::Read(_)
            | Self::Acknowledge { .. }
            | Self::Claim { .. }
            | Self::ClaimNext { .. }
            | Self::Create { .. }
            | Self::SetId { .. }
            | Self::Destroy { .. }
            | Self::CreateConsumer { .. }
            | Self::DeleteConsumer { .. } => true,
            Self::Pending { .. }
            | Self::Stream { .. }
            | Self::Groups { .. }
            | Self::Consumers { .. }
            | Self::Help { .. } => false,
        }
    }
}

/// The lines of the `XGROUP HELP` reply.
pub const GROUP_HELP: &[&str] = &[
    "XGROUP <subcommand> [<arg> [value] [opt] ...]. Subcommands are:",
    "CREATE <key> <groupname> <id|$> [option]",
    "    Create a new consumer group. Options are:",
    "    * MKSTREAM",
    "      Create the empty stream if it does not exist.",
    "    * ENTRIESREAD entries_read",
    "      Set the group's entries_read counter (internal use).",
    "CREATECONSUMER <key> <groupname> <consumer>",
    "    Create a new consumer in the specified group.",
    "DELCONSUMER <key> <groupname> <consumer>",
    "    Remove the specified consumer.",
    "DESTROY <key> <groupname>",
    "    Remove the specified group.",
    "SETID <key> <groupname> <id|$> [ENTRIESREAD entries_read]",
    "    Set the current group ID and entries_read counter.",
    "HELP",
    "    Print this help.",
];

/// The lines of the `XINFO HELP` reply.
pub const INFO_HELP: &[&str] = &[
    "XINFO <subcommand> [<arg> [value] [opt] ...]. Subcommands are:",
    "CONSUMERS <key> <groupname>",
    "    Show consumers of <groupname>.",
    "GROUPS <key>",
    "    Show the stream consumer groups.",
    "STREAM <key> [FULL [COUNT <count>]",
    "    Show information about the stream.",
    "HELP",
    "    Print this help.",
];

const ROWS: Rows = Rows("stream");

const WRITE: &str = "write denyoom";

pub(in crate::command) const SPECS: &[Spec] = &[
    ROWS.keyless(
        "xreadgroup",
        -7,
        "write blocking movablekeys",
        "Gives a consumer entries that nobody else of its group gets, or waits.",
        parse::read,
    ),
    ROWS.row("xack", -4, "write fast", "Says that entries are done with.", parse::acknowledge),
    ROWS.row(
        "xpending",
        -3,
        "readonly",
        "Tells which entries are not acknowledged.",
        parse::pending,
    ),
    ROWS.row(
        "xclaim",
        -6,
        "write fast",
        "Gives pending entries to another consumer.",
        parse::claim,
    ),
    ROWS.row("xautoclaim", -6, "write fast", "The same for the next ones.", parse::claim_next),
    ROWS.container("xgroup", "Makes, changes and removes consumer groups."),
    ROWS.sub("xgroup|create", -5, WRITE, "Makes a consumer group.", parse::create),
    ROWS.sub(
        "xgroup|setid",
        -5,
        "write",
        "Lets a group go on behind another entry.",
        parse::set_id,
    ),
    ROWS.sub("xgroup|destroy", 4, "write", "Removes a consumer group.", parse::key_group),
    ROWS.sub("xgroup|createconsumer", 5, WRITE, "Makes a consumer.", parse::consumer),
    ROWS.sub("xgroup|delconsumer", 5, "write", "Removes a consumer.", parse::consumer),
    ROWS.help("xgroup|help", parse::help),
    ROWS.container("xinfo", "Tells about streams and their consumer groups."),
    ROWS.sub("xinfo|stream", -3, "readonly", "Tells about a stream.", parse::stream),
    ROWS.sub("xinfo|groups", 3, "readonly", "Tells about the groups of a stream.", parse::groups),
    ROWS.sub(
        "xinfo|consumers",
        4,
        "readonly",
        "Tells about the consumers of a group.",
        parse::key_group,
    ),
    ROWS.help("xinfo|help", parse::help),
];
