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
use crate::command::table::{Parse, Rows, Spec};

/// What a consumer asks for.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct GroupRead {
    /// The group.
    pub group: Bytes,
    /// Who reads; made if it is not there.
    pub consumer: Bytes,
    /// The keys of the streams.
    pub keys: Vec<Bytes>,
    /// For each of them: none for what no consumer has got yet (`>`), else the ID behind which the consumer's own pending entries
    /// are given again.
    pub after: Vec<Option<StreamId>>,
    /// The most to give of each; 0 for all.
    pub count: u64,
    /// Whether what is given needs not be acknowledged.
    pub no_ack: bool,
}

/// Which pending entries are told.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PendingQuery {
    /// How long ago they were given at least.
    pub idle_min: Duration,
    /// The first ID.
    pub start: StreamId,
    /// The last ID.
    pub end: StreamId,
    /// The most to tell.
    pub count: u64,
    /// Whose; none for all.
    pub consumer: Option<Bytes>,
}

/// When an entry counts as given.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Given {
    /// Now.
    Now,
    /// So many milliseconds ago (`IDLE`).
    Ago(i64),
    /// At this instant of Unix time, in milliseconds (`TIME`).
    At(i64),
}

/// A command on consumer groups.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum GroupCommand {
    /// Gives a consumer entries that no other one of its group has got, or its own pending ones again.
    ///
    /// ```text
    /// XREADGROUP GROUP group consumer [COUNT count] [BLOCK milliseconds] [NOACK] STREAMS key [key …] id [id …]
    /// ```
    ///
    /// Reply: the streams that have any, each with its entries; or a nil array. Cost: O(log n) an entry.
    /// Source: <https://redis.io/commands/xreadgroup>, Redis 7.2.
    Read(GroupRead),
    /// Says that entries are done with.
    ///
    /// ```text
    /// XACK key group id [id …]
    /// ```
    ///
    /// Reply: how many were pending. Cost: O(log n) an entry.
    /// Source: <https://redis.io/commands/xack>, Redis 7.2.
    Acknowledge {
        /// The key.
        key: Bytes,
        /// The group.
        group: Bytes,
        /// The IDs.
        ids: Vec<StreamId>,
    },
    /// Tells which entries were given and not acknowledged.
    ///
    /// ```text
    /// XPENDING key group [[IDLE min-idle-time] start end count [consumer]]
    /// ```
    ///
    /// Reply: how many, their first and last ID, and how many each consumer has; or for each its ID, its consumer, the milliseconds
    /// since it was given, and how often it was. Cost: O(log n + entries).
    /// Source: <https://redis.io/commands/xpending>, Redis 7.2.
    Pending {
        /// The key.
        key: Bytes,
        /// The group.
        group: Bytes,
        /// Which ones; none for a summary.
        query: Option<PendingQuery>,
    },
    /// Gives pending entries to another consumer.
    ///
    /// ```text
    /// XCLAIM key group consumer min-idle-time id [id …] [IDLE ms] [TIME unix-time-ms] [RETRYCOUNT count] [FORCE] [JUSTID]
    ///        [LASTID id]
    /// ```
    ///
    /// Reply: the entries that it got, or their IDs. Cost: O(log n) an entry.
    /// Source: <https://redis.io/commands/xclaim>, Redis 7.2.
    Claim {
        /// The key.
        key: Bytes,
        /// The group.
        group: Bytes,
        /// Who gets them; made if it is not there.
        consumer: Bytes,
        /// How long ago they were given at least.
        idle_min: Duration,
        /// The IDs.
        ids: Vec<StreamId>,
        /// When they count as given.
        given: Given,
        /// How often they count as given; none for once more.
        deliveries: Option<u64>,
        /// Whether entries that are not pending are given too.
        is_forced: bool,
        /// Whether only IDs are replied.
        only_ids: bool,
        /// What the group has read at least.
        last: StreamId,
    },
    /// Gives a consumer the next entries that have been pending for some time.
    ///
    /// ```text
    /// XAUTOCLAIM key group consumer min-idle-time start [COUNT count] [JUSTID]
    /// ```
    ///
    /// Reply: the ID with which to go on, the entries or their IDs, and the IDs of those that were removed from the stream. Cost:
    /// O(log n) an entry that is looked at, ten times the count at most.
    /// Source: <https://redis.io/commands/xautoclaim>, Redis 7.2.
    ClaimNext {
        /// The key.
        key: Bytes,
        /// The group.
        group: Bytes,
        /// Who gets them; made if it is not there.
        consumer: Bytes,
        /// How long ago they were given at least.
        idle_min: Duration,
        /// The first ID.
        start: StreamId,
        /// The most to give.
        count: u64,
        /// Whether only IDs are replied.
        only_ids: bool,
    },
    /// Makes a group.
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
        /// Behind which entry it begins.
        after: After,
        /// Whether the stream is made if it is not there.
        make_stream: bool,
        /// How many entries came until then; none if that is not known.
        read: Option<u64>,
    },
    /// Lets a group go on behind another entry.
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
        /// Behind which entry it goes on.
        after: After,
        /// How many entries came until then; none if that is not known.
        read: Option<u64>,
    },
    /// Removes a group with all that is pending.
    ///
    /// ```text
    /// XGROUP DESTROY key group
    /// ```
    ///
    /// Reply: 1, or 0 if it was not there. Cost: O(1). Source: <https://redis.io/commands/xgroup-destroy>, Redis 7.2.
    Destroy {
        /// The key.
        key: Bytes,
        /// The group.
        group: Bytes,
    },
    /// Makes a consumer.
    ///
    /// ```text
    /// XGROUP CREATECONSUMER key group consumer
    /// ```
    ///
    /// Reply: 1, or 0 if it was there. Cost: O(1). Source: <https://redis.io/commands/xgroup-createconsumer>, Redis 7.2.
    CreateConsumer {
        /// The key.
        key: Bytes,
        /// The group.
        group: Bytes,
        /// The consumer.
        consumer: Bytes,
    },
    /// Removes a consumer with all that is pending for it.
    ///
    /// ```text
    /// XGROUP DELCONSUMER key group consumer
    /// ```
    ///
    /// Reply: how many entries were pending. Cost: O(log n) an entry.
    /// Source: <https://redis.io/commands/xgroup-delconsumer>, Redis 7.2.
    DeleteConsumer {
        /// The key.
        key: Bytes,
        /// The group.
        group: Bytes,
        /// The consumer.
        consumer: Bytes,
    },
    /// Tells about a stream.
    ///
    /// ```text
    /// XINFO STREAM key [FULL [COUNT count]]
    /// ```
    ///
    /// Reply: names and values in turn. Cost: O(1), or O(entries) with `FULL`.
    /// Source: <https://redis.io/commands/xinfo-stream>, Redis 7.2.
    Stream {
        /// The key.
        key: Bytes,
        /// The most entries to give with all groups and consumers, 0 for all; none for an overview.
        full: Option<u64>,
    },
    /// Tells about the groups of a stream.
    ///
    /// ```text
    /// XINFO GROUPS key
    /// ```
    ///
    /// Reply: an array with names and values for each. Cost: O(groups).
    /// Source: <https://redis.io/commands/xinfo-groups>, Redis 7.2.
    Groups {
        /// The key.
        key: Bytes,
    },
    /// Tells about the consumers of a group.
    ///
    /// ```text
    /// XINFO CONSUMERS key group
    /// ```
    ///
    /// Reply: an array with names and values for each. Cost: O(consumers).
    /// Source: <https://redis.io/commands/xinfo-consumers>, Redis 7.2.
    Consumers {
        /// The key.
        key: Bytes,
        /// The group.
        group: Bytes,
    },
    /// Explains a container of subcommands.
    ///
    /// ```text
    /// XGROUP HELP    XINFO HELP
    /// ```
    ///
    /// Reply: an array of lines. Cost: O(1). Source: <https://redis.io/commands/xgroup-help>, Redis 7.2.
    Help {
        /// Whether it is about XINFO, not XGROUP.
        is_info: bool,
    },
}

impl GroupCommand {
    /// Tells whether it may change the state.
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

/// What XGROUP HELP replies, line by line.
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

/// What XINFO HELP replies, line by line.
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

const fn container(name: &'static str, summary: &'static str) -> Spec {
    let (flags, keys, group) = ("", (0, 0, 0), "stream");
    Spec { name, arity: -2, flags, keys, group, summary, parse: None }
}

/// A subcommand, whose key is its first argument.
const fn sub(
    name: &'static str,
    arity: i8,
    flags: &'static str,
    summary: &'static str,
    parse: Parse,
) -> Spec {
    ROWS.keyed(name, arity, flags, (2, 2, 1), summary, parse)
}

const fn help(name: &'static str, parse: Parse) -> Spec {
    let (flags, summary) = ("readonly loading stale", "Explains the subcommands.");
    ROWS.keyed(name, 2, flags, (0, 0, 0), summary, parse)
}

const WRITE: &str = "write denyoom";

pub(in crate::command) const SPECS: &[Spec] = &[
    ROWS.keyed(
        "xreadgroup",
        -7,
        "write blocking movablekeys",
        (0, 0, 0),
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
    container("xgroup", "Makes, changes and removes consumer groups."),
    sub("xgroup|create", -5, WRITE, "Makes a consumer group.", parse::create),
    sub("xgroup|setid", -5, "write", "Lets a group go on behind another entry.", parse::set_id),
    sub("xgroup|destroy", 4, "write", "Removes a consumer group.", parse::key_group),
    sub("xgroup|createconsumer", 5, WRITE, "Makes a consumer.", parse::consumer),
    sub("xgroup|delconsumer", 5, "write", "Removes a consumer.", parse::consumer),
    help("xgroup|help", parse::help),
    container("xinfo", "Tells about streams and their consumer groups."),
    sub("xinfo|stream", -3, "readonly", "Tells about a stream.", parse::stream),
    sub("xinfo|groups", 3, "readonly", "Tells about the groups of a stream.", parse::groups),
    sub(
        "xinfo|consumers",
        4,
        "readonly",
        "Tells about the consumers of a group.",
        parse::key_group,
    ),
    help("xinfo|help", parse::help),
];
