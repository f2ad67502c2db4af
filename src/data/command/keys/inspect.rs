//! Grammar, table rows and parsers of OBJECT and MEMORY USAGE.
//!
//! Their replies are made in `keyspace/keys/inspect.rs`. Invariant: they never write.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::command::Command;
use crate::command::arguments::Arguments;
use crate::command::reply::Error;
use crate::command::table::{Rows, Spec};

/// A command that inspects the value of a key.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum InspectCommand {
    /// Returns the encoding that Redis would use. Clients and tools infer sizes from it.
    ///
    /// ```text
    /// OBJECT ENCODING key
    /// ```
    ///
    /// Reply: a name such as `int`, `embstr` or `listpack`; nil if the key is missing. Cost: O(1),
    /// plus a scan of the elements if the collection is small. Source:
    /// <https://redis.io/commands/object-encoding>, Redis 7.2.
    Encoding {
        /// The key.
        key: Bytes,
    },
    /// Counts the references to the value.
    ///
    /// ```text
    /// OBJECT REFCOUNT key
    /// ```
    ///
    /// Reply: 1, or 2147483647 for the small integers that Redis shares; nil if the key is missing.
    /// Cost: O(1). Source: <https://redis.io/commands/object-refcount>, Redis 7.2.
    References {
        /// The key.
        key: Bytes,
    },
    /// Returns the time since the last access. Tracked only under an LRU policy.
    ///
    /// ```text
    /// OBJECT IDLETIME key
    /// ```
    ///
    /// Reply: seconds, or an error; nil without a key. Cost: O(1). Source:
    /// <https://redis.io/commands/object-idletime>, Redis 7.2.
    Idle {
        /// The key.
        key: Bytes,
    },
    /// Returns the access frequency. Tracked only under an LFU policy.
    ///
    /// ```text
    /// OBJECT FREQ key
    /// ```
    ///
    /// Reply: the logarithmic counter, or an error; nil without a key. Cost: O(1).
    /// Source: <https://redis.io/commands/object-freq>, Redis 7.2.
    Frequency {
        /// The key.
        key: Bytes,
    },
    /// Estimates the memory of a key with its value.
    ///
    /// ```text
    /// MEMORY USAGE key [SAMPLES count]
    /// ```
    ///
    /// Reply: the size in bytes, identical on every node; nil if the key is missing. Cost:
    /// O(elements). Source: <https://redis.io/commands/memory-usage>, Redis 7.2.
    Memory {
        /// The key.
        key: Bytes,
        /// The number of elements to sample; 0 measures all.
        samples: u64,
    },
    /// Returns the help text for the subcommands.
    ///
    /// ```text
    /// OBJECT HELP    MEMORY HELP
    /// ```
    ///
    /// Reply: an array of lines. Cost: O(1). Source: <https://redis.io/commands/object-help>, Redis
    /// 7.2.
    Help {
        /// `true` for `MEMORY HELP`, `false` for `OBJECT HELP`.
        memory: bool,
    },
}

/// The lines of the `OBJECT HELP` reply.
pub const OBJECT_HELP: &[&str] = &[
    "OBJECT <subcommand> [<arg> [value] [opt] ...]. Subcommands are:",
    "ENCODING <key>",
    "    Name how the value of <key> is kept.",
    "FREQ <key>",
    "    Tell how often <key> is used, under an LFU policy.",
    "IDLETIME <key>",
    "    Tell for how many seconds <key> was not used, under an LRU policy.",
    "REFCOUNT <key>",
    "    Count the references to the value of <key>.",
    "HELP",
    "    Print this help.",
];

/// Overrides for lines of [`OBJECT_HELP`] below level 3. Replies are replicated state, so they must
/// stay the same when a log of level 2 is replayed.
pub(crate) const OBJECT_HELP_V0_2: [(usize, &str); 2] = [
    (4, "    Always an error: how often keys are used is not recorded."),
    (6, "    Always 0: when keys were used last is not recorded."),
];

/// The lines of the `MEMORY HELP` reply.
pub const MEMORY_HELP: &[&str] = &[
    "MEMORY <subcommand> [<arg> [value] [opt] ...]. Subcommands are:",
    "USAGE <key> [SAMPLES <count>]",
    "    Estimate the bytes that <key> and its value take. At most <count> elements",
    "    are measured (default: 5, 0 means all).",
    "HELP",
    "    Print this help.",
];

const GENERIC: Rows = Rows("generic");
const SERVER: Rows = Rows("server");

pub(in crate::command) const SPECS: &[Spec] = &[
    GENERIC.container("object", "Tells how the value of a key is kept."),
    GENERIC.sub("object|encoding", 3, "readonly", "Names how a value is kept.", encoding),
    GENERIC.sub("object|refcount", 3, "readonly", "Counts the references to a value.", references),
    GENERIC.sub("object|idletime", 3, "readonly", "Tells how long a key was not used.", idle),
    GENERIC.sub("object|freq", 3, "readonly", "Tells how often a key was used.", frequency),
    GENERIC.help("object|help", |_| Ok(Command::Inspect(InspectCommand::Help { memory: false }))),
    SERVER.container("memory", "Tells how much memory a key takes."),
    SERVER.sub("memory|usage", -3, "readonly", "Estimates the memory of a key.", usage),
    SERVER.help("memory|help", |_| Ok(Command::Inspect(InspectCommand::Help { memory: true }))),
];

fn encoding(arguments: &mut Arguments<'_>) -> Result<Command, Error> {
    Ok(Command::Inspect(InspectCommand::Encoding { key: arguments.take()? }))
}

fn references(arguments: &mut Arguments<'_>) -> Result<Command, Error> {
    Ok(Command::Inspect(InspectCommand::References { key: arguments.take()? }))
}

fn idle(arguments: &mut Arguments<'_>) -> Result<Command, Error> {
    Ok(Command::Inspect(InspectCommand::Idle { key: arguments.take()? }))
}

fn frequency(arguments: &mut Arguments<'_>) -> Result<Command, Error> {
    Ok(Command::Inspect(InspectCommand::Frequency { key: arguments.take()? }))
}

fn usage(arguments: &mut Arguments<'_>) -> Result<Command, Error> {
    let key = arguments.take()?;
    let mut samples = 5;
    while !arguments.is_empty() {
        if !arguments.keyword("samples") || arguments.is_empty() {
            return Err(Error::Syntax);
        }
        samples = u64::try_from(arguments.integer()?).map_err(|_| Error::Syntax)?;
    }
    Ok(Command::Inspect(InspectCommand::Memory { key, samples }))
}
