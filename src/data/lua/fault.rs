//! Script errors: raising them from Rust, and stopping a script so that it cannot recover.
//!
//! Invariant: a stopped script cannot resume by catching the error.

use std::sync::Arc;

use mlua::{Error, Lua, Value};
use parking_lot::Mutex;

use crate::keyspace::Stopped;

/// An error that a script may catch.
#[derive(Clone, Debug, thiserror::Error)]
#[error("{text}")]
pub(super) struct ScriptError {
    text: String,
    /// Whether scripts see the error as an `{err = text}` table, as for a failed command.
    is_reply: bool,
}

impl ScriptError {
    /// Creates a Redis-style error. `text` starts with the error code.
    pub(super) fn reply(text: impl Into<String>) -> Error {
        Error::external(Self { text: text.into(), is_reply: true })
    }

    /// Creates a Lua-style error prefixed with the call's location, unless `pcall` made the call.
    pub(super) fn at_call(lua: &Lua, text: impl std::fmt::Display) -> Error {
        let is_native = lua.inspect_stack(1, |debug| {
            let source = debug.source();
            source.what == "C" || source.source.is_some_and(|name| name == NO_LOCATION)
        });
        let text = text.to_string();
        let text =
            if is_native == Some(true) { hide_name(&text) } else { with_location(lua, &text) };
        Error::external(Self { text, is_reply: false })
    }

    /// Creates Lua's error for an invalid argument at the 1-based position `at`.
    pub(super) fn bad_argument(lua: &Lua, at: usize, function: &str, reason: &str) -> Error {
        Self::at_call(lua, format!("bad argument #{at} to '{function}' ({reason})"))
    }
}

/// Chunk name of the prelude, the Lua code that sets up the sandbox. Errors raised there report the
/// script's location instead.
pub(super) const PRELUDE: &str = "=[prelude]";
/// Chunk name of our Lua versions of Redis' C functions. As in C, their errors have no location.
pub(super) const NO_LOCATION: &str = "=[placeless]";

fn with_location(lua: &Lua, text: &str) -> String {
    location(lua)
        .map_or_else(|| text.to_owned(), |(_, name, line)| format!("{name}:{line}: {text}"))
}

/// Replaces the function name in a "bad argument" error with `?`, as Lua does for calls from C.
fn hide_name(text: &str) -> String {
    let named = text.split_once(" to '").filter(|(start, _)| start.starts_with("bad argument #"));
    let parts = named.and_then(|(start, rest)| Some((start, rest.split_once('\'')?.1)));
    parts.map_or_else(|| text.to_owned(), |(start, rest)| format!("{start} to '?'{rest}"))
}

/// Strips the location from an error text, if that location is in `chunk`.
fn raised_in<'a>(chunk: &str, text: &'a str) -> Option<&'a str> {
    Some(text.strip_prefix(chunk.strip_prefix('=')?)?.split_once(": ")?.1)
}

/// Returns the source, short source name and line of the innermost script frame.
pub(super) fn location(lua: &Lua) -> Option<(String, String, usize)> {
    for level in 1.. {
        let frame = lua.inspect_stack(level, |debug| {
            let source = debug.source();
            let name = source.source?.into_owned();
            let short = source.short_src?.into_owned();
            let is_script = source.what != "C" && name != PRELUDE && name != NO_LOCATION;
            is_script.then_some((name, short, debug.current_line()?))
        });
        if let Some(location) = frame? {
            return Some(location);
        }
    }
    None
}

/// Lua's out-of-memory message.
pub(super) const NO_MEMORY: &str = "not enough memory";

/// A shared flag that holds the reason for stopping the running script.
#[derive(Clone, Debug, Default)]
pub(super) struct StopFlag(Arc<Mutex<Option<Stopped>>>);

impl StopFlag {
    /// Marks the script as stopped, and returns the error to raise.
    pub(super) fn stop(&self, stopped: Stopped) -> Error {
        self.0.lock().get_or_insert(stopped);
        Error::RuntimeError("stopped".to_owned())
    }

    pub(super) fn is_stopped(&self) -> bool {
        self.0.lock().is_some()
    }

    pub(super) fn take(&self) -> Option<Stopped> {
        self.0.lock().take()
    }
}

/// Converts a raised error into the string or table that a script would see in Redis.
pub(super) fn to_script_value(lua: &Lua, raised: Value) -> mlua::Result<Value> {
    if let Value::String(text) = &raised
        && let Ok(text) = text.to_str()
        && let Some(text) = (raised_in(NO_LOCATION, &text).map(hide_name))
            .or_else(|| raised_in(PRELUDE, &text).map(|text| with_location(lua, text)))
    {
        return Ok(Value::String(lua.create_string(text)?));
    }
    let Value::Error(error) = &raised else { return Ok(raised) };
    let mut error = &**error;
    while let Error::CallbackError { cause, .. } | Error::WithContext { cause, .. } = error {
        error = cause;
    }
    let script_error = match error {
        Error::ExternalError(error) => error.downcast_ref::<ScriptError>(),
        _ => None,
    };
    let text = match (script_error, error) {
        (Some(ScriptError { text, is_reply: true }), _) => {
            let table = lua.create_table()?;
            table.raw_set("err", text.as_str())?;
            return Ok(Value::Table(table));
        }
        (Some(ScriptError { text, is_reply: false }), _) => text.clone(),
        (None, Error::MemoryError(_)) => NO_MEMORY.to_owned(),
        (None, other) => other.to_string(),
    };
    Ok(Value::String(lua.create_string(text)?))
}
