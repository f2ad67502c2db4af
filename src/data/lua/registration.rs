//! Parses a library's metadata: its first line, and its calls of `redis.register_function`.
//!
//! The error texts are those of Redis 7.2. Invariant: registered functions stay within the limits
//! of `command/function.rs`.

use bytes::Bytes;
use mlua::{MultiValue, Table, Value};
use quorate_base::ordered::OrdSet;

use super::value::text;
use crate::command::Error;
use crate::command::function::{
    BYTES_MAX, FLAGS, FUNCTIONS_MAX, Function, NAME_MAX, error_quoting, too_many,
};
use crate::resp::split_words;

const LINE_MAX: usize = 4 * NAME_MAX;

/// The first line of a library, such as `#!lua name=scores`.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Header {
    pub(super) name: Bytes,
    /// Length of the line, excluding the newline.
    pub(super) len: usize,
}

impl Header {
    pub(super) fn read(code: &[u8]) -> Result<Self, Error> {
        if code.starts_with(b"\xef\xbb\xbf") {
            return Err(Error::text(
                "ERR Missing library metadata: the code begins with a byte order mark",
            ));
        }
        if !code.starts_with(b"#!") {
            return Err(Error::text("ERR Missing library metadata"));
        }
        let invalid = || Error::text("ERR Invalid library metadata");
        let len = memchr::memchr(b'\n', code).ok_or_else(invalid)?;
        if len > LINE_MAX {
            return Err(Error::Text(
                format!("ERR Invalid library metadata: the line exceeds {LINE_MAX} bytes").into(),
            ));
        }
        let words = split_words(code.get(..len).unwrap_or_default()).ok_or_else(invalid)?;
        let (engine, options) = words.split_first().ok_or_else(invalid)?;
        let mut name = None;
        for option in options {
            if !option.get(..5).is_some_and(|key| key.eq_ignore_ascii_case(b"name=")) {
                return Err(error_quoting("Invalid metadata value given: ", option, ""));
            }
            if name.replace(option.slice(5..)).is_some() {
                return Err(Error::text(
                    "ERR Invalid metadata value, name argument was given multiple times",
                ));
            }
        }
        let name = name.ok_or(Error::text("ERR Library name was not given"))?;
        check_name(&name)?;
        let engine = engine.get(2..).unwrap_or_default();
        if !engine.eq_ignore_ascii_case(b"lua") {
            return Err(error_quoting("Engine '", engine, "' not found"));
        }
        Ok(Self { name, len })
    }
}

fn check_name(name: &[u8]) -> Result<(), Error> {
    if name.len() > NAME_MAX {
        return Err(Error::Text(format!("ERR a name may have at most {NAME_MAX} bytes").into()));
    }
    if name.is_empty() || !name.iter().all(|byte| byte.is_ascii_alphanumeric() || *byte == b'_') {
        // Redis says "Library" for functions too.
        return Err(Error::text(
            "ERR Library names can only contain letters, numbers, or underscores(_) and must be at least one character long",
        ));
    }
    Ok(())
}

#[derive(Debug, Default)]
pub(super) struct Registry {
    pub(super) functions: Vec<Function>,
    /// The lowercase function names. Unlike in Redis, two that differ only in case conflict.
    names: OrdSet<Vec<u8>>,
    bytes: usize,
}

impl Registry {
    /// Handles one `redis.register_function` call. Returns the function's name and callback.
    pub(super) fn add(&mut self, arguments: &MultiValue) -> Result<(Bytes, mlua::Function), Error> {
        let (function, callback) = match (arguments.len(), arguments.front(), arguments.back()) {
            (1, Some(Value::Table(table)), _) => parse_named_arguments(table)?,
            (1, ..) => {
                return Err(usage_error(
                    "calling ",
                    " with a single argument is only applicable to Lua table (representing named arguments).",
                ));
            }
            (2, Some(name), Some(callback)) => {
                let name = string(name, "first argument to ")?;
                (
                    Function { name, description: None, flags: 0 },
                    callable(callback, "second argument to ")?,
                )
            }
            _ => return Err(usage_error("wrong number of arguments to ", "")),
        };
        check_name(&function.name)?;
        let bytes = self.bytes.saturating_add(function.size());
        if self.functions.len() >= FUNCTIONS_MAX || bytes > BYTES_MAX {
            return Err(too_many());
        }
        if !self.names.insert(function.name.to_ascii_lowercase()) {
            return Err(Error::text("ERR Function already exists in the library"));
        }
        let name = function.name.clone();
        self.bytes = bytes;
        self.functions.push(function);
        Ok((name, callback))
    }
}

fn usage_error(before: &str, after: &str) -> Error {
    error_quoting(before, b"redis.register_function", after)
}

fn string(value: &Value, context: &str) -> Result<Bytes, Error> {
    text(value).map(Bytes::from).ok_or_else(|| usage_error(context, " must be a string"))
}

fn callable(value: &Value, context: &str) -> Result<mlua::Function, Error> {
    value.as_function().cloned().ok_or_else(|| usage_error(context, " must be a function"))
}

fn parse_named_arguments(table: &Table) -> Result<(Function, mlua::Function), Error> {
    let mut name = None;
    let mut callback = None;
    let mut description = None;
    let mut flags = 0;
    for pair in table.pairs::<Value, Value>() {
        let (key, value) =
            pair.map_err(|error| error_quoting("", error.to_string().as_bytes(), ""))?;
        let key = text(&key)
            .ok_or_else(|| usage_error("named argument key given to ", " is not a string"))?;
        match key.to_ascii_lowercase().as_slice() {
            b"function_name" => name = Some(string(&value, "function_name argument given to ")?),
            b"description" => description = Some(string(&value, "description argument given to ")?),
            b"callback" => callback = Some(callable(&value, "callback argument given to ")?),
            b"flags" => flags = parse_flags(&value)?,
            _ => return Err(usage_error("unknown argument given to ", "")),
        }
    }
    let name = name.ok_or_else(|| usage_error("", " must get a function name argument"))?;
    let callback = callback.ok_or_else(|| usage_error("", " must get a callback argument"))?;
    Ok((Function { name, description, flags }, callback))
}

fn parse_flags(flags: &Value) -> Result<u8, Error> {
    let not_table =
        || usage_error("flags argument to ", " must be a table representing function flags");
    let mut bits = 0;
    for flag in flags.as_table().ok_or_else(not_table)?.sequence_values::<Value>() {
        let flag = flag.ok().as_ref().and_then(text).unwrap_or_default();
        let bit = FLAGS.iter().position(|known| flag.eq_ignore_ascii_case(known.as_bytes()));
        bits |= 1 << bit.ok_or(Error::text("ERR unknown flag given"))?;
    }
    Ok(bits)
}
