//! Libraries of Lua functions as data: `FUNCTION` and `FCALL`.
//!
//! `keyspace/lua/libraries.rs` applies these commands, and `data/lua/library.rs` runs a library's
//! code. `FCALL` is a `Run`, like `EVAL`. Invariant: the log holds a library together with the
//! functions that it registers, so no node runs Lua to apply it.
//!
//! `FCALL` runs as a script with a reserved name (`ScriptName::FUNCTION`), so functions share the
//! bindings, rights and limits of scripts. An RDB file has only the code of a library, so the
//! `cluster` crate must run Lua to read one.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::arguments::{Arguments, parse_integer};
use super::reply::Error;
use super::script::{self, ScriptName};
use super::table::{Rows, Spec};
use super::{Command, ScriptCommand};
use crate::rdb;

/// The maximum number of functions across all libraries.
pub const FUNCTIONS_MAX: usize = 10_000;
/// The maximum total size of all library code, function names and descriptions.
pub const BYTES_MAX: usize = 8 * 1024 * 1024;
/// The maximum length of a library or function name.
pub const NAME_MAX: usize = 1024;

/// The flags of a function, in the order of their bits.
pub const FLAGS: [&str; 5] =
    ["no-writes", "allow-oom", "allow-stale", "no-cluster", "allow-cross-slot-keys"];

/// A loaded library and the functions that it registered.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Library {
    /// The name from the first line of the code.
    pub name: Bytes,
    /// The source code.
    pub code: Bytes,
    /// The functions, in registration order.
    pub functions: Vec<Function>,
}

/// A function that a library registers.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Function {
    /// The name, which `FCALL` matches case-insensitively.
    pub name: Bytes,
    /// The description shown by `FUNCTION LIST`.
    pub description: Option<Bytes>,
    /// One bit for each of [`FLAGS`].
    pub flags: u8,
}

impl Library {
    /// Returns the number of bytes that count against [`BYTES_MAX`].
    #[must_use]
    pub fn size(&self) -> usize {
        self.functions.iter().map(Function::size).fold(self.code.len(), usize::saturating_add)
    }
}

impl Function {
    /// Returns the combined length of the name and description.
    #[must_use]
    pub fn size(&self) -> usize {
        self.name.len().saturating_add(self.description.as_ref().map_or(0, Bytes::len))
    }

    /// Returns `true` if the function has the `no-writes` flag.
    #[must_use]
    pub const fn is_read_only(&self) -> bool {
        self.flags & 1 != 0
    }

    pub(crate) const fn allows_oom(&self) -> bool {
        self.flags & 2 != 0
    }
}

/// The treatment of existing libraries when new ones are loaded.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Policy {
    /// Keeps existing libraries. A duplicate name is an error.
    Append,
    /// Replaces libraries with the same name.
    Replace,
    /// Removes all existing libraries first.
    Flush,
}

/// A command about libraries. Source: <https://redis.io/commands/function>, Redis 7.2.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum FunctionCommand {
    /// Loads a library.
    ///
    /// ```text
    /// FUNCTION LOAD [REPLACE] code
    /// ```
    ///
    /// Reply: the library name. Cost: the leader runs the code.
    Load {
        /// The source code.
        code: Bytes,
        /// The treatment of an existing library with the same name.
        policy: Policy,
    },
    /// Loads all libraries of a payload, or none.
    ///
    /// ```text
    /// FUNCTION RESTORE payload [FLUSH | APPEND | REPLACE]
    /// ```
    ///
    /// Reply: `OK`. Cost: the leader runs the code of each.
    Restore {
        /// The source code of each library.
        codes: Vec<Bytes>,
        /// The treatment of existing libraries.
        policy: Policy,
    },
    /// The logged form of `Load` or `Restore`, created by the leader after it has run the code.
    Install {
        /// The libraries.
        libraries: Vec<Library>,
        /// The treatment of existing libraries.
        policy: Policy,
        /// Whether to reply as `FUNCTION LOAD` does.
        is_load: bool,
    },
    /// Removes a library.
    ///
    /// ```text
    /// FUNCTION DELETE name
    /// ```
    ///
    /// Reply: `OK`.
    Delete {
        /// The library name.
        name: Bytes,
    },
    /// Removes all libraries.
    ///
    /// ```text
    /// FUNCTION FLUSH [ASYNC | SYNC]
    /// ```
    ///
    /// Reply: `OK`.
    Flush,
    /// Describes libraries.
    ///
    /// ```text
    /// FUNCTION LIST [LIBRARYNAME pattern] [WITHCODE]
    /// ```
    ///
    /// Reply: one map per library, sorted by name.
    List {
        /// A case-insensitive pattern for library names.
        pattern: Option<Bytes>,
        /// Whether to include the source code.
        with_code: bool,
    },
    /// Serializes all libraries for `FUNCTION RESTORE`.
    ///
    /// ```text
    /// FUNCTION DUMP
    /// ```
    Dump,
    /// Counts libraries and functions.
    ///
    /// ```text
    /// FUNCTION STATS
    /// ```
    Stats,
}

impl FunctionCommand {
    /// Returns `true` if the command may change the state.
    #[must_use]
    pub const fn is_write(&self) -> bool {
        !matches!(self, Self::List { .. } | Self::Dump | Self::Stats)
    }

    /// Returns `true` if the leader must run Lua before it can log the command.
    #[must_use]
    pub const fn needs_lua(&self) -> bool {
        matches!(self, Self::Load { .. } | Self::Restore { .. })
    }
}

impl From<FunctionCommand> for Command {
    fn from(command: FunctionCommand) -> Self {
        Self::Script(ScriptCommand::Function(command))
    }
}

/// Returns the error for an unknown function.
#[must_use]
pub const fn not_found() -> Error {
    Error::text("ERR Function not found")
}

/// Returns the error for exceeding [`FUNCTIONS_MAX`] or [`BYTES_MAX`].
#[must_use]
pub fn too_many() -> Error {
    Error::Text(format!(
        "ERR all libraries together may have at most {FUNCTIONS_MAX} functions and {BYTES_MAX} bytes"
    ).into())
}

/// Builds an error that quotes a client's argument, truncated and without line breaks.
pub fn error_quoting(before: &str, word: &[u8], after: &str) -> Error {
    let word = String::from_utf8_lossy(word.get(..NAME_MAX).unwrap_or(word));
    Error::Text(format!("ERR {before}{}{after}", word.replace(['\r', '\n'], " ")).into())
}

const ROWS: Rows = Rows("scripting");
const LOAD_FLAGS: &str = "write denyoom noscript";

pub(super) const SPECS: &[Spec] = &[
    ROWS.container("function", "Keeps libraries of Lua functions and tells of them."),
    ROWS.keyless("fcall", -3, script::RUN_FLAGS, "Calls a function.", call),
    ROWS.keyless("fcall_ro", -3, script::RO_FLAGS, "Calls a function that only reads.", call),
    ROWS.keyless("function|load", -3, LOAD_FLAGS, "Loads a library.", load),
    ROWS.keyless("function|restore", -3, LOAD_FLAGS, "Loads libraries of a payload.", restore),
    ROWS.keyless("function|delete", 3, "write noscript", "Removes a library.", delete),
    ROWS.keyless("function|flush", -2, "write noscript", "Removes all libraries.", flush),
    ROWS.keyless("function|list", -2, "noscript", "Describes libraries.", list),
    ROWS.keyless("function|dump", 2, "noscript", "Gives them as a payload.", |_| {
        Ok(FunctionCommand::Dump.into())
    }),
    ROWS.keyless("function|stats", 2, "noscript allow_busy", "Counts them.", |_| {
        Ok(FunctionCommand::Stats.into())
    }),
];

fn call(arguments: &mut Arguments<'_>) -> Result<Command, Error> {
    let name = arguments.take()?;
    parse_integer(&arguments.clone().take()?)
        .ok_or(Error::text("ERR Bad number of keys provided"))?;
    script::parse_run(ScriptName::FUNCTION, Some(name), arguments)
}

fn load(arguments: &mut Arguments<'_>) -> Result<Command, Error> {
    let mut policy = Policy::Append;
    while arguments.len() > 1 {
        if !arguments.keyword("replace") {
            return Err(error_quoting("Unknown option given: ", &arguments.take()?, ""));
        }
        policy = Policy::Replace;
    }
    Ok(FunctionCommand::Load { code: arguments.take()?, policy }.into())
}

fn too_many_arguments(subcommand: &str) -> Error {
    let before = "unknown subcommand or wrong number of arguments for '";
    error_quoting(before, subcommand.as_bytes(), "'. Try FUNCTION HELP.")
}

fn restore(arguments: &mut Arguments<'_>) -> Result<Command, Error> {
    let payload = arguments.take()?;
    let policy = if arguments.len() > 1 {
        return Err(too_many_arguments("RESTORE"));
    } else if arguments.is_empty() || arguments.keyword("append") {
        Policy::Append
    } else if arguments.keyword("replace") {
        Policy::Replace
    } else if arguments.keyword("flush") {
        Policy::Flush
    } else {
        return Err(Error::text(
            "ERR Wrong restore policy given, value should be either FLUSH, APPEND or REPLACE.",
        ));
    };
    let limits = rdb::Limits { bytes: BYTES_MAX as u64, elements: FUNCTIONS_MAX as u64 };
    let codes = rdb::restore_libraries(&payload, limits).map_err(|error| match error {
        rdb::Error::Version { .. } => Error::text("ERR DUMP payload version or checksum are wrong"),
        rdb::Error::Unknown { .. } => Error::text("ERR given type is not a function"),
        rdb::Error::TooLarge { .. } => too_many(),
        rdb::Error::Io { .. }
        | rdb::Error::Short { .. }
        | rdb::Error::Damaged { .. }
        | rdb::Error::Module { .. } => Error::text("ERR Failed loading library payload"),
    })?;
    Ok(FunctionCommand::Restore { codes, policy }.into())
}

fn delete(arguments: &mut Arguments<'_>) -> Result<Command, Error> {
    Ok(FunctionCommand::Delete { name: arguments.take()? }.into())
}

fn flush(arguments: &mut Arguments<'_>) -> Result<Command, Error> {
    if arguments.len() > 1 {
        return Err(too_many_arguments("FLUSH"));
    }
    if !(arguments.is_empty() || arguments.keyword("sync") || arguments.keyword("async")) {
        return Err(Error::text("ERR FUNCTION FLUSH only supports SYNC|ASYNC option"));
    }
    Ok(FunctionCommand::Flush.into())
}

fn list(arguments: &mut Arguments<'_>) -> Result<Command, Error> {
    let mut pattern = None;
    let mut with_code = false;
    while !arguments.is_empty() {
        if !with_code && arguments.keyword("withcode") {
            with_code = true;
        } else if pattern.is_none() && arguments.keyword("libraryname") {
            let missing = Error::text("ERR library name argument was not given");
            pattern = Some(arguments.take().map_err(|_| missing)?);
        } else {
            return Err(error_quoting("Unknown argument ", &arguments.take()?, ""));
        }
    }
    if pattern.as_ref().is_some_and(|pattern| pattern.len() > NAME_MAX) {
        return Err(Error::Text(format!("ERR a pattern may have at most {NAME_MAX} bytes").into()));
    }
    Ok(FunctionCommand::List { pattern, with_code }.into())
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::command::Level;

    fn word() -> impl Strategy<Value = Bytes> {
        let known = "load restore delete flush list dump stats replace append withcode libraryname 0 1 -1 sync";
        prop_oneof![
            3 => prop::sample::select(known.split(' ').map(Bytes::from).collect::<Vec<_>>()),
            1 => prop::collection::vec(any::<u8>(), 0..20).prop_map(Bytes::from),
            1 => Just(Bytes::from(rdb::dump_libraries([&b"x"[..]]))),
        ]
    }

    proptest! {
        #[test]
        fn any_words_are_a_command_of_level_three_or_an_error_of_one_line(
            name in prop::sample::select(vec!["function", "fcall", "fcall_ro"]),
            rest in prop::collection::vec(word(), 0..5),
        ) {
            match Command::parse(&[vec![Bytes::from(name)], rest].concat()) {
                Ok(command) => prop_assert_eq!(command.level(), Level::V0_3),
                Err(error) => {
                    let text = error.to_string();
                    prop_assert!(text.starts_with("ERR ") && !text.contains(['\r', '\n']), "{}", text);
                }
            }
        }
    }
}
