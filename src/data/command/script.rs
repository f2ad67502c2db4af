//! Lua scripts as data: the client's request, and the script's effects after the leader has run it.
//!
//! Parses `EVAL` and `SCRIPT`, and computes the names of scripts. The effects are applied in
//! `keyspace/lua/commands.rs`, and the Lua runtime is in `src/data/lua`. Invariant: the log holds a
//! script's effects, never the request to run it.

use std::fmt;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::arguments::Arguments;
use super::entry::{Binding, Operation};
use super::function::FunctionCommand;
use super::reply::{Error, Reply};
use super::subscribers::SubscribersCommand;
use super::table::{Rows, Spec};
use super::{
    BitCommand, BoundCommand, Command, CounterCommand, DatabaseCommand, ExpireCommand, HashCommand,
    InspectCommand, KeyCommand, Level, ListCommand, PublishCommand, SetCommand, SortCommand,
    SortedSetCommand, StreamCommand, StringCommand,
};

/// The name of a script: the SHA1 of its text.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct ScriptName([u8; 20]);

impl ScriptName {
    /// The placeholder name in a [`Run`] of a function. No known text has this SHA1.
    pub const FUNCTION: Self = Self([0; 20]);

    /// Computes the name of a script from its source.
    #[must_use]
    pub fn of(body: &[u8]) -> Self {
        Self(sha1_smol::Sha1::from(body).digest().bytes())
    }

    /// Parses a name of 40 hexadecimal digits.
    #[must_use]
    pub fn parse(text: &[u8]) -> Option<Self> {
        let (pairs, []) = text.as_chunks::<2>() else { return None };
        let digit = |byte: u8| char::from(byte).to_digit(16);
        let byte = |[high, low]: &[u8; 2]| u8::try_from(digit(*high)? * 16 + digit(*low)?).ok();
        let bytes: Option<Vec<u8>> = pairs.iter().map(byte).collect();
        Some(Self(bytes?.try_into().ok()?))
    }
}

impl fmt::Display for ScriptName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.iter().try_for_each(|byte| write!(f, "{byte:02x}"))
    }
}

/// A command about scripts.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum ScriptCommand {
    /// Runs a script.
    ///
    /// ```text
    /// EVAL script numkeys [key …] [arg …]
    /// EVALSHA sha1 numkeys [key …] [arg …]
    /// EVAL_RO script numkeys [key …] [arg …]
    /// EVALSHA_RO sha1 numkeys [key …] [arg …]
    /// FCALL function numkeys [key …] [arg …]
    /// FCALL_RO function numkeys [key …] [arg …]
    /// ```
    ///
    /// Reply: the script's return value. Cost: the leader runs it, and its writes are one log
    /// entry. Source: <https://redis.io/commands/eval>, Redis 7.2.
    Run(Box<Run>),
    /// Caches a script for `EVALSHA`.
    ///
    /// ```text
    /// SCRIPT LOAD script
    /// ```
    ///
    /// Reply: the script's SHA1. Source: <https://redis.io/commands/script-load>, Redis 7.2.
    Load {
        /// The source code.
        body: Bytes,
    },
    /// The effects of a script. Created only by the leader.
    Ran(Box<Ran>),
    /// Checks which scripts are cached.
    ///
    /// ```text
    /// SCRIPT EXISTS sha1 [sha1 …]
    /// ```
    ///
    /// Reply: 1 or 0 for each. Source: <https://redis.io/commands/script-exists>, Redis 7.2.
    Exists {
        /// The script names; `None` for an argument that is not a valid SHA1.
        names: Vec<Option<ScriptName>>,
    },
    /// Empties the script cache.
    ///
    /// ```text
    /// SCRIPT FLUSH [ASYNC | SYNC]
    /// ```
    ///
    /// Reply: `OK`. Source: <https://redis.io/commands/script-flush>, Redis 7.2.
    Flush,
    /// A validated `SCRIPT LOAD`. Created only by the leader, from level 3 on.
    Loaded {
        /// The source code.
        body: Bytes,
    },
    /// Libraries of functions.
    Function(FunctionCommand),
    /// Supplies the subscriber data for a script that calls `PUBSUB`.
    Subscribers(SubscribersCommand),
}

/// A request to run a script or function.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Run {
    /// The script's SHA1.
    pub name: ScriptName,
    /// The source, or `None` for a cached script. With [`ScriptName::FUNCTION`], the function name.
    pub body: Option<Bytes>,
    /// The contents of `KEYS`.
    pub keys: Vec<Bytes>,
    /// The contents of `ARGV`.
    pub arguments: Vec<Bytes>,
    /// Whether writes are forbidden.
    pub is_read_only: bool,
    /// The caller's bindings by key pattern, used if the operation has none. The first match wins.
    pub bindings: Vec<(Bytes, Binding)>,
}

/// The effects of a script, which every node applies without running Lua.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Ran {
    /// The revision that the script ran on; its effects are valid only for that state. `None` if
    /// the outcome has no effects and is valid at any revision.
    pub revision: Option<u64>,
    /// The script's writes, in order.
    pub writes: Vec<Write>,
    /// The number of commands called, including reads. Each advances the revision.
    pub calls: u64,
    /// Source code to add to the script cache.
    pub kept: Option<Bytes>,
    /// The reply to the caller.
    pub reply: Reply,
}

/// One write of a script.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Write {
    /// The number of commands that the script called before this one.
    pub after: u64,
    /// The database, below [`DATABASES`](super::entry::DATABASES).
    pub database: u8,
    /// The owner of the written data.
    pub binding: Binding,
    /// The write command.
    pub command: Written,
}

impl Run {
    /// Returns the function name if this is an `FCALL`.
    #[must_use]
    pub fn function(&self) -> Option<&Bytes> {
        self.body.as_ref().filter(|_| self.name == ScriptName::FUNCTION)
    }

    /// Returns the name to use in error messages.
    pub(crate) fn label(&self) -> String {
        self.function().map_or_else(|| self.name.to_string(), |it| it.escape_ascii().to_string())
    }
}

impl Ran {
    /// Creates an outcome that is logged as `command` instead of as `Ran`.
    pub(crate) fn logged_as(command: ScriptCommand, revision: u64, reply: Reply) -> Self {
        let command = Written(command.into());
        let writes = vec![Write { after: 0, database: 0, binding: Binding::None, command }];
        Self { revision: Some(revision), writes, calls: 0, kept: None, reply }
    }

    pub(crate) fn into_logged(self) -> ScriptCommand {
        match self.writes.as_slice() {
            [Write { command: Written(Command::Script(command)), .. }] => command.clone(),
            _ => ScriptCommand::Ran(Box::new(self)),
        }
    }

    /// Creates the outcome of a refused or aborted script, which has no effect.
    #[must_use]
    pub const fn nothing(error: Error) -> Self {
        Self {
            revision: None,
            writes: Vec::new(),
            calls: 0,
            kept: None,
            reply: Reply::Error(error),
        }
    }
}

impl Write {
    /// Returns the write as an operation.
    #[must_use]
    pub fn operation(&self) -> Operation {
        let command = self.command.0.clone();
        Operation { database: self.database, binding: self.binding, command }
    }
}

/// A command called by a script. Decoding rejects script commands, to prevent unbounded recursion.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(from = "Callable")]
pub struct Written(pub Command);

/// The commands that a script can call. Variant indexes must match those of [`Command`].
#[derive(Deserialize)]
enum Callable {
    String(StringCommand),
    Counter(CounterCommand),
    Key(KeyCommand),
    Expire(ExpireCommand),
    Database(DatabaseCommand),
    Inspect(InspectCommand),
    Set(SetCommand),
    Hash(HashCommand),
    List(ListCommand),
    Bound(BoundCommand),
    SortedSet(SortedSetCommand),
    Script(Never),
    Bits(BitCommand),
    Sort(SortCommand),
    Stream(StreamCommand),
    Bridge(Never),
    Cluster(Never),
    Publish(PublishCommand),
}

/// An uninhabited type, which always fails to decode.
#[derive(Deserialize)]
enum Never {}

impl From<Callable> for Written {
    fn from(callable: Callable) -> Self {
        Self(match callable {
            Callable::String(command) => Command::String(command),
            Callable::Counter(command) => Command::Counter(command),
            Callable::Key(command) => Command::Key(command),
            Callable::Expire(command) => Command::Expire(command),
            Callable::Database(command) => Command::Database(command),
            Callable::Inspect(command) => Command::Inspect(command),
            Callable::Set(command) => Command::Set(command),
            Callable::Hash(command) => Command::Hash(command),
            Callable::List(command) => Command::List(command),
            Callable::Bound(command) => Command::Bound(command),
            Callable::SortedSet(command) => Command::SortedSet(command),
            Callable::Script(never) | Callable::Bridge(never) | Callable::Cluster(never) => {
                match never {}
            }
            Callable::Publish(command) => Command::Publish(command),
            Callable::Bits(command) => Command::Bits(command),
            Callable::Sort(command) => Command::Sort(command),
            Callable::Stream(command) => Command::Stream(command),
        })
    }
}

impl ScriptCommand {
    /// Returns `true` if the command may change the state.
    #[must_use]
    pub const fn is_write(&self) -> bool {
        if let Self::Function(command) = self {
            return command.is_write();
        }
        !matches!(self, Self::Exists { .. })
    }

    /// Returns the feature level that the command requires.
    #[must_use]
    pub fn level(&self) -> Level {
        match self {
            Self::Loaded { .. } => Level::V0_3,
            Self::Function(_) | Self::Subscribers(_) => Level::V0_3,
            Self::Run(run) if run.function().is_some() => Level::V0_3,
            Self::Ran(ran) => {
                ran.writes.iter().map(|write| write.command.0.level()).fold(Level::V0_2, Level::max)
            }
            Self::Run(_) | Self::Load { .. } | Self::Exists { .. } | Self::Flush => Level::V0_2,
        }
    }

    /// Returns `true` if the leader must run Lua before it can log the command.
    #[must_use]
    pub const fn needs_lua(&self) -> bool {
        if let Self::Function(command) = self {
            return command.needs_lua();
        }
        matches!(self, Self::Run(_) | Self::Load { .. } | Self::Subscribers(_))
    }
}

/// Returns the error for an unknown script.
#[must_use]
pub const fn no_script() -> Error {
    Error::text("NOSCRIPT No matching script. Please use EVAL.")
}

const ROWS: Rows = Rows("scripting");
pub(super) const RUN_FLAGS: &str = "noscript stale skip_monitor no_mandatory_keys movablekeys";
pub(super) const RO_FLAGS: &str =
    "readonly noscript stale skip_monitor no_mandatory_keys movablekeys";

pub(super) const SPECS: &[Spec] = &[
    ROWS.container("script", "Keeps Lua scripts and tells of them."),
    ROWS.keyless("eval", -3, RUN_FLAGS, "Runs a Lua script.", run),
    ROWS.keyless("evalsha", -3, RUN_FLAGS, "Runs a Lua script by its name.", run),
    ROWS.keyless("eval_ro", -3, RO_FLAGS, "Runs a Lua script that only reads.", run),
    ROWS.keyless("evalsha_ro", -3, RO_FLAGS, "The same by its name.", run),
    ROWS.keyless("script|load", 3, "noscript stale", "Keeps a Lua script.", load),
    ROWS.keyless("script|exists", -3, "noscript", "Tells which are kept.", exists),
    ROWS.keyless("script|flush", -2, "noscript", "Forgets all Lua scripts.", flush),
];

fn run(arguments: &mut Arguments<'_>) -> Result<Command, Error> {
    let is_sha = arguments.name().starts_with("evalsha");
    let script = arguments.take()?;
    let (name, body) = match is_sha {
        true => (ScriptName::parse(&script).ok_or_else(no_script)?, None),
        false => (ScriptName::of(&script), Some(script)),
    };
    parse_run(name, body, arguments)
}

pub(super) fn parse_run(
    name: ScriptName,
    body: Option<Bytes>,
    arguments: &mut Arguments<'_>,
) -> Result<Command, Error> {
    let is_read_only = arguments.name().ends_with("_ro");
    let count = arguments.integer()?;
    let mut rest = arguments.remaining();
    let count =
        usize::try_from(count).map_err(|_| Error::text("ERR Number of keys can't be negative"))?;
    if count > rest.len() {
        return Err(Error::text("ERR Number of keys can't be greater than number of args"));
    }
    let argv = rest.split_off(count);
    let keys = rest;
    let arguments = argv;
    let bindings = Vec::new();
    let run = Run { name, body, keys, arguments, is_read_only, bindings };
    Ok(Command::Script(ScriptCommand::Run(Box::new(run))))
}

fn load(arguments: &mut Arguments<'_>) -> Result<Command, Error> {
    Ok(Command::Script(ScriptCommand::Load { body: arguments.take()? }))
}

fn exists(arguments: &mut Arguments<'_>) -> Result<Command, Error> {
    let names = arguments.remaining().iter().map(|name| ScriptName::parse(name)).collect();
    Ok(Command::Script(ScriptCommand::Exists { names }))
}

fn flush(arguments: &mut Arguments<'_>) -> Result<Command, Error> {
    let is_valid = arguments.is_empty() || arguments.keyword("sync") || arguments.keyword("async");
    if !is_valid || !arguments.is_empty() {
        return Err(Error::text("ERR SCRIPT FLUSH only support SYNC|ASYNC option"));
    }
    Ok(Command::Script(ScriptCommand::Flush))
}

#[cfg(test)]
mod tests {
    use quorate_base::codec;

    use super::*;

    #[test]
    fn a_script_is_named_by_the_sha1_of_its_text() {
        let name = ScriptName::of(b"return 1");
        assert_eq!(name.to_string(), "e0e1f9fabfc9d4800c877a703b823ac0578ff8db");
        assert_eq!(ScriptName::parse(b"E0E1F9FABFC9D4800C877A703B823AC0578FF8DB"), Some(name));
        assert_eq!(ScriptName::parse(b"e0e1"), None);
        assert_eq!(ScriptName::parse(&[b'x'; 40]), None);
    }

    #[test]
    fn script_writes_cannot_nest_scripts() {
        let written = |command| codec::encode(&Written(command));
        for line in
            ["incr n", "setbit k 1 1", "sort k store d", "xadd s * f v", "hsetex h fields 1 f v"]
        {
            let words: Vec<_> = line.split(' ').map(Bytes::from).collect();
            let plain = Command::parse(&words).unwrap();
            let decoded = codec::decode::<Written>(&written(plain.clone())).unwrap();
            assert_eq!(decoded, Written(plain));
        }
        let message = super::super::reply::Message {
            is_sharded: true,
            channel: "c".into(),
            payload: "p".into(),
        };
        let publish = Command::Publish(PublishCommand::Send(message));
        assert_eq!(codec::decode::<Written>(&written(publish.clone())).unwrap(), Written(publish));
        let nested = written(Command::Script(ScriptCommand::Flush));
        assert!(codec::decode::<Written>(&nested).is_err());
    }
}
