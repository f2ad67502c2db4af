//! The commands on the replicated data, as plain data.
//!
//! Defines the commands, their parsers, their replies and the log entries. Pure: no clock, socket
//! or state. `command/hashes/hash.rs` defines HSET, and `keyspace/hashes/hash.rs` applies it.
//! Invariant: parsing never panics; invalid input yields an [`Error`] with the same text as Redis.
//!
//! | folder | owns |
//! |---|---|
//! | `strings`, `hashes`, `lists`, `sets`, `sorted_sets`, `streams`, `keys` | the grammar and parser of each command, by type of value |
//! | `extensions` | commands that Redis does not have |
//! | `syntax` | arguments that several commands share |
//! | `glob` | patterns of keys and channels |
//! | `users` | users of the Redis port: Redis' ACL rules, the categories of commands, the check of a request |

pub mod blocking;
pub mod entry;
mod extensions;
pub mod function;
pub mod glob;
mod hashes;
mod keys;
mod level;
mod lists;
pub mod made;
mod port;
pub mod publish;
pub mod reply;
pub mod script;
pub mod script_notes;
mod sets;
mod sorted_sets;
mod streams;
mod strings;
pub mod subscribers;
mod syntax;
pub mod table;
#[cfg(test)]
mod tests;
pub mod users;

use std::time::Duration;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

pub use self::entry::{Action, Entry, Operation, Request, Watched};
pub use self::extensions::bound::BoundCommand;
pub use self::extensions::claim::ClaimCommand;
pub use self::extensions::cluster::ClusterCommand;
pub use self::extensions::{bound, bridge, claim, cluster, eviction, settings};
pub use self::hashes::hash::HashCommand;
pub use self::hashes::{field_expire, hash};
pub use self::keys::database::DatabaseCommand;
pub use self::keys::expire::ExpireCommand;
pub use self::keys::inspect::InspectCommand;
pub use self::keys::key::KeyCommand;
pub use self::keys::sort::SortCommand;
pub use self::keys::{database, expire, inspect, key, sort};
pub use self::level::Level;
pub use self::lists::list;
pub use self::lists::list::ListCommand;
pub use self::publish::PublishCommand;
pub use self::reply::{Error, Reply};
pub use self::script::ScriptCommand;
pub use self::sets::set::SetCommand;
pub use self::sets::{set, set_algebra};
pub use self::sorted_sets::sorted_set::SortedSetCommand;
pub use self::sorted_sets::{geo, geohash, score, sorted_algebra, sorted_set};
pub use self::streams::stream::StreamCommand;
pub use self::streams::stream_group::GroupCommand;
pub use self::streams::stream_id::StreamId;
pub use self::streams::{removal, stream, stream_group, stream_id};
pub use self::strings::bits::BitCommand;
pub use self::strings::counter::CounterCommand;
pub use self::strings::string::StringCommand;
pub use self::strings::{bits, conditional, counter, hyperloglog, lcs, string};
pub use self::syntax::{arguments, number, random, scan};

/// A command on the keyspace, by the type of value it concerns.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum Command {
    /// Strings.
    String(StringCommand),
    /// Strings that hold a number.
    Counter(CounterCommand),
    /// Generic commands on keys of any type.
    Key(KeyCommand),
    /// Key expiry.
    Expire(ExpireCommand),
    /// Commands on a whole database.
    Database(DatabaseCommand),
    /// Introspection of values.
    Inspect(InspectCommand),
    /// Sets.
    Set(SetCommand),
    /// Hashes.
    Hash(HashCommand),
    /// Lists.
    List(ListCommand),
    /// State bound to a session or a client.
    Bound(BoundCommand),
    /// Sorted sets.
    SortedSet(SortedSetCommand),
    /// Lua scripts.
    Script(ScriptCommand),
    /// Bitmaps.
    Bits(BitCommand),
    /// `SORT` and `SORT_RO`.
    Sort(SortCommand),
    /// Streams.
    Stream(StreamCommand),
    /// The Redis bridge's state after a batch of replicated commands. Comes first in a transaction,
    /// and aborts it if out of sequence.
    Bridge(Box<bridge::BridgeMark>),
    /// The shared settings and the feature level.
    Cluster(ClusterCommand),
    /// Messages delivered in log order.
    Publish(PublishCommand),
    /// Exclusive ownership of names.
    Claim(ClaimCommand),
}

impl From<HashCommand> for Command {
    fn from(command: HashCommand) -> Self {
        Self::Hash(command)
    }
}

impl From<ScriptCommand> for Command {
    fn from(command: ScriptCommand) -> Self {
        Self::Script(command)
    }
}

impl From<KeyCommand> for Command {
    fn from(command: KeyCommand) -> Self {
        Self::Key(command)
    }
}

impl From<BoundCommand> for Command {
    fn from(command: BoundCommand) -> Self {
        Self::Bound(command)
    }
}

impl Command {
    /// Returns `true` for `XREADGROUP`, `XCLAIM` and `XAUTOCLAIM`. These writes return entries
    /// without removing them, so they can return the same entries many times.
    #[must_use]
    pub const fn gives_entries(&self) -> bool {
        use self::streams::stream_group::GroupCommand;
        if let Self::Stream(StreamCommand::Group(command)) = self {
            return matches!(
                **command,
                GroupCommand::Read(_) | GroupCommand::Claim { .. } | GroupCommand::ClaimNext { .. }
            );
        }
        matches!(self, Self::List(ListCommand::Blocking(command)) if command.is_group_read())
    }

    /// Parses a request whose first word is the command name. Commands that the Redis port handles
    /// itself (`PING`, `SUBSCRIBE`, …) are not accepted: see [`table::Spec::parse`].
    ///
    /// # Errors
    /// Returns Redis' error if the command is unknown or its arguments are invalid.
    pub fn parse(words: &[Bytes]) -> Result<Self, Error> {
        table::resolve(words)?.parse_request(words)
    }

    /// Checks that no key in a request is longer than `key_max` bytes.
    ///
    /// # Errors
    /// Returns an error with the size of the first oversized key, and the limit.
    pub fn check_keys(words: &[Bytes], key_max: usize) -> Result<(), Error> {
        if words.iter().all(|word| word.len() <= key_max) {
            return Ok(());
        }
        let mut sizes = table::keys_of(words).into_iter().map(|key| key.len());
        sizes.find(|size| *size > key_max).map_or(Ok(()), |size| {
            let text = format!(
                "ERR key of {size} bytes exceeds the limit of {key_max} bytes; raise cluster.key_max to allow it"
            );
            Err(Error::Text(text.into()))
        })
    }

    /// Returns `true` if the command may change the state, and so must go through the log.
    #[must_use]
    pub const fn is_write(&self) -> bool {
        match self {
            Self::String(command) => command.is_write(),
            Self::Counter(command) => command.is_write(),
            Self::Key(command) => command.is_write(),
            Self::Expire(command) => command.is_write(),
            Self::Database(command) => command.is_write(),
            Self::Inspect(_) => false,
            Self::Set(command) => command.is_write(),
            Self::Hash(command) => command.is_write(),
            Self::List(command) => command.is_write(),
            Self::Bound(command) => command.is_write(),
            Self::SortedSet(command) => command.is_write(),
            Self::Script(command) => command.is_write(),
            Self::Bits(command) => command.is_write(),
            Self::Sort(command) => command.is_write(),
            Self::Stream(command) => command.is_write(),
            Self::Bridge(_) | Self::Cluster(_) | Self::Publish(_) | Self::Claim(_) => true,
        }
    }

    /// Returns the lowest feature level at which the command may enter the log.
    #[must_use]
    pub fn level(&self) -> Level {
        match self {
            Self::Cluster(command) => command.level(),
            Self::Script(command) => command.level(),
            Self::String(StringCommand::Conditional(_) | StringCommand::HyperLogLog(_))
            | Self::Hash(HashCommand::ScanFields { .. })
            | Self::SortedSet(SortedSetCommand::Geo(_))
            | Self::Stream(StreamCommand::Remove(_)) => Level::V0_3,
            Self::Stream(StreamCommand::Read { streams, .. })
                if streams.iter().any(|(_, after)| *after == stream::After::AllButNewest) =>
            {
                Level::V0_3
            }
            Self::Stream(
                StreamCommand::Add { trim: Some(trim), .. } | StreamCommand::Trim { trim, .. },
            ) if trim.involves_groups() => Level::V0_9,
            Self::Claim(ClaimCommand::Patch { .. }) => Level::V0_4,
            Self::Publish(_) | Self::Claim(_) => Level::V0_3,
            Self::String(_)
            | Self::Counter(_)
            | Self::Key(_)
            | Self::Expire(_)
            | Self::Database(_)
            | Self::Inspect(_)
            | Self::Set(_)
            | Self::Hash(_)
            | Self::List(_)
            | Self::Bound(_)
            | Self::SortedSet(_)
            | Self::Bits(_)
            | Self::Sort(_)
            | Self::Stream(_)
            | Self::Bridge(_) => Level::V0_2,
        }
    }

    /// Returns `true` if the command may block outside a transaction.
    #[must_use]
    pub const fn is_blocking(&self) -> bool {
        if let Self::Stream(StreamCommand::Read { timeout, .. }) = self {
            return timeout.is_some();
        }
        matches!(self, Self::List(command) if command.is_blocking())
    }

    /// Returns the blocking timeout, or `None` if the command blocks forever or not at all. The
    /// code that serves the client enforces it, not the keyspace.
    #[must_use]
    pub const fn timeout(&self) -> Option<Duration> {
        if let Self::Stream(StreamCommand::Read { timeout: Some(timeout), .. }) = self {
            return *timeout;
        }
        if let Self::List(command) = self { command.timeout() } else { None }
    }
}

/// Returns Redis' "unknown command" error, quoting the name and up to 128 bytes of arguments.
#[must_use]
pub fn unknown_command(words: &[Bytes]) -> String {
    const QUOTED_LEN_MAX: usize = 128;
    let excerpt = |word: &[u8], max_len: usize| {
        let word = word.get(..max_len.min(word.len())).unwrap_or(word);
        String::from_utf8_lossy(word).replace(['\r', '\n'], " ")
    };
    let (name, rest) = words.split_first().map_or((&b""[..], &words[..0]), |(n, r)| (&n[..], r));
    let mut arguments = String::new();
    for word in rest {
        if arguments.len() >= QUOTED_LEN_MAX {
            break;
        }
        let remaining = QUOTED_LEN_MAX.saturating_sub(arguments.len());
        arguments.push_str(&format!("'{}' ", excerpt(word, remaining)));
    }
    format!(
        "ERR unknown command '{}', with args beginning with: {arguments}",
        excerpt(name, QUOTED_LEN_MAX)
    )
}
