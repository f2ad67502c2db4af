//! Errors of scripts: how Rust raises them in Lua, and which of them stop a script for good.
//!
//! Invariant: a stopped script stays stopped, whatever it catches.

use std::sync::Arc;

use mlua::{Error, Lua, Value};
use parking_lot::Mutex;

use crate::keyspace::Stopped;

/// An error that a script may catch.
#[derive(Clone, Debug, thiserror::Error)]
#[error("{text}")]
pub(super) struct ScriptError {
    text: String,
    /// Whether scripts see a table with the text in `err`, as they do of a refused command.
    is_reply: bool,
}

impl ScriptError {
    /// An error as Redis' own functions raise it, code word first.
    pub(super) fn reply(text: impl Into<String>) -> Error {
        Error::external(Self { text: text.into(), is_reply: true })
    }

    /// An error as functions of Lua raise it: with the place of the call, unless `pcall` has made that call.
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
}

/// The name of the prelude. Errors name the script's place instead.
pub(super) const PRELUDE: &str = "=[prelude]";
/// The name of the Lua code that stands for functions of C in Redis. Errors name no place in it.
pub(super) const NO_LOCATION: &str = "=[placeless]";

fn with_location(lua: &Lua, text: &str) -> String {
    location(lua)
        .map_or_else(|| text.to_owned(), |(_, name, line)| format!("{name}:{line}: {text}"))
}

/// Lua does not know the name of a function that C has called.
fn hide_name(text: &str) -> String {
    let named = text.split_once(" to '").filter(|(start, _)| start.starts_with("bad argument #"));
    let parts = named.and_then(|(start, rest)| Some((start, rest.split_once('\'')?.1)));
    parts.map_or_else(|| text.to_owned(), |(start, rest)| format!("{start} to '?'{rest}"))
}

/// The text of an error without its place, if that place is in `chunk`.
fn raised_in<'a>(chunk: &str, text: &'a str) -> Option<&'a str> {
    Some(text.strip_prefix(chunk.strip_prefix('=')?)?.split_once(": ")?.1)
}

/// Where the script is that runs: its source, the short name of that, and the line.
pub(super) fn location(lua: &Lua) -> Option<(String, String, usize)> {
    for level in 1.. {
        let frame = lua.inspect_stack(level, |debug| {
            let source = debug.source();
            let (name, short) = (source.source?.into_owned(), source.short_src?.into_owned());
            let is_script = source.what != "C" && name != PRELUDE && name != NO_LOCATION;
            Some((name, short, debug.current_line()?)).filter(|_| is_script)
        });
        if let Some(location) = frame? {
            return Some(location);
        }
    }
    None
}

/// What Lua says when there is no memory left.
pub(super) const NO_MEMORY: &str = "not enough memory";

/// Why the script that runs is to end, if it is.
#[derive(Clone, Debug, Default)]
pub(super) struct StopFlag(Arc<Mutex<Option<Stopped>>>);

impl StopFlag {
    /// Stops the script. Gives the error to be raised.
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

/// Makes a value that scripts know of what was raised.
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
