//! Converts replies and arguments to and from Lua, following Redis' RESP2 and RESP3 rules.
//!
//! Source: Redis 7.2, `script_lua.c`.

use bytes::Bytes;
use mlua::{Lua, MultiValue, Table, Value};
use quorate_base::codec::double;

use super::fault::{NO_MEMORY, ScriptError};
use crate::command::reply::SCRIPT_DEPTH_MAX;
use crate::command::{Error, Reply};

/// The RESP version used to convert command replies and the script's return value.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Version {
    Resp2,
    Resp3,
}

/// The value of `scripts.memory_max`, kept in each Lua state.
pub(super) struct MemoryMax(pub(super) usize);

/// Fails if a buffer of `bytes` would exceed the memory limit. Lua does not count Rust's buffers.
pub(super) fn check_size(lua: &Lua, bytes: usize) -> mlua::Result<()> {
    let fits = lua.app_data_ref::<MemoryMax>().is_none_or(|limit| bytes <= limit.0);
    if fits { Ok(()) } else { Err(mlua::Error::MemoryError(NO_MEMORY.to_owned())) }
}

/// Fails if copying all arguments would exceed the memory limit. A string that is passed many times
/// takes memory only once in Lua, but once per copy in Rust.
pub(super) fn check_copies(lua: &Lua, arguments: &MultiValue) -> mlua::Result<()> {
    let sizes = arguments.iter().filter_map(Value::as_string).map(|text| text.as_bytes().len());
    check_size(lua, sizes.fold(0, usize::saturating_add))
}

/// Converts the arguments of `redis.call`. Returns `None` unless all are strings or numbers.
///
/// Unlike in Redis, a number between 2^62 and 2^63 gets its exact digits, not its shortest form.
pub(super) fn words(arguments: &MultiValue) -> Option<Vec<Bytes>> {
    let word = |value: &Value| match value {
        Value::String(text) => Some(Bytes::copy_from_slice(&text.as_bytes())),
        Value::Integer(number) => Some(Bytes::from(number.to_string())),
        // Also matches -0, which commands must accept as an integer.
        Value::Number(0.0) => Some(Bytes::from_static(b"0")),
        Value::Number(number) => Some(Bytes::from(double::text(*number))),
        _ => None,
    };
    arguments.iter().map(word).collect()
}

pub(super) fn text(value: &Value) -> Option<Vec<u8>> {
    match value {
        Value::String(text) => Some(text.as_bytes().to_vec()),
        Value::Integer(number) => Some(number.to_string().into_bytes()),
        // Fourteen digits, as Lua itself prints numbers.
        Value::Number(number) => Some(format_g(*number, 14).into_bytes()),
        _ => None,
    }
}

/// Formats a number like C's `%g`, with `digits` significant digits.
pub(super) fn format_g(number: f64, digits: usize) -> String {
    if !number.is_finite() {
        let name = if number.is_nan() { "nan" } else { "inf" };
        return format!("{}{name}", if number.is_sign_negative() { "-" } else { "" });
    }
    let digits = digits.max(1);
    let text = format!("{number:.*e}", digits - 1);
    let (mantissa, exponent) = text.split_once('e').unwrap_or((&text, "0"));
    let exponent: i32 = exponent.parse().unwrap_or(0);
    let trim_zeros = |text: &str| match text.contains('.') {
        true => text.trim_end_matches('0').trim_end_matches('.').to_owned(),
        false => text.to_owned(),
    };
    let precision = i32::try_from(digits).unwrap_or(i32::MAX);
    if exponent < -4 || exponent >= precision {
        let sign = if exponent < 0 { '-' } else { '+' };
        return format!("{}e{sign}{:02}", trim_zeros(mantissa), exponent.unsigned_abs());
    }
    let decimals = usize::try_from(precision - 1 - exponent).unwrap_or(0);
    trim_zeros(&format!("{number:.decimals$}"))
}

/// Returns the type name that Lua uses in error messages.
pub(super) fn type_name(value: Option<&Value>) -> &'static str {
    match value {
        None => "no value",
        Some(Value::Integer(_)) => "number",
        Some(Value::LightUserData(_) | Value::Error(_)) => "userdata",
        Some(value) => value.type_name(),
    }
}

/// Reads the 1-based argument `at` as a number, coercing strings as Lua's own functions do.
pub(super) fn number(
    lua: &Lua,
    arguments: &MultiValue,
    at: usize,
    function: &str,
) -> mlua::Result<f64> {
    let value = arguments.get(at - 1);
    let number = match value {
        Some(Value::Number(number)) => Some(*number),
        Some(Value::Integer(number)) => Some(*number as f64),
        Some(value @ Value::String(_)) => lua.coerce_number(value.clone())?,
        _ => None,
    };
    number.ok_or_else(|| {
        let got = type_name(value);
        ScriptError::bad_argument(lua, at, function, &format!("number expected, got {got}"))
    })
}

/// Like [`number`], but truncates toward zero.
#[expect(clippy::cast_possible_truncation, reason = "matches C wherever C defines the result")]
pub(super) fn integer(
    lua: &Lua,
    arguments: &MultiValue,
    at: usize,
    function: &str,
) -> mlua::Result<i64> {
    Ok(number(lua, arguments, at, function)? as i64)
}

/// Like [`integer`], but returns `None` for a missing or nil argument.
pub(super) fn optional_integer(
    lua: &Lua,
    arguments: &MultiValue,
    at: usize,
    function: &str,
) -> mlua::Result<Option<i64>> {
    match arguments.get(at - 1) {
        None | Some(Value::Nil) => Ok(None),
        Some(_) => integer(lua, arguments, at, function).map(Some),
    }
}

pub(super) fn string(
    lua: &Lua,
    arguments: &MultiValue,
    at: usize,
    function: &str,
) -> mlua::Result<Vec<u8>> {
    let value = arguments.get(at - 1);
    value.and_then(text).ok_or_else(|| {
        let got = type_name(value);
        ScriptError::bad_argument(lua, at, function, &format!("string expected, got {got}"))
    })
}

pub(super) fn to_lua(lua: &Lua, reply: &Reply, version: Version) -> mlua::Result<Value> {
    let is_resp3 = version == Version::Resp3;
    let tagged = |name: &str, value: Value| {
        let table = lua.create_table_with_capacity(0, 1)?;
        table.raw_set(name, value)?;
        Ok(Value::Table(table))
    };
    let text = |text: &[u8]| Ok::<_, mlua::Error>(Value::String(lua.create_string(text)?));
    let list = |items: &[Reply]| {
        let table = lua.create_table_with_capacity(items.len(), 0)?;
        for (at, item) in (1_i64..).zip(items) {
            table.raw_set(at, to_lua(lua, item, version)?)?;
        }
        Ok::<_, mlua::Error>(Value::Table(table))
    };
    match reply {
        Reply::Ok => tagged("ok", text(b"OK")?),
        Reply::Status(status) => tagged("ok", text(status.as_bytes())?),
        Reply::Text(status) => tagged("ok", text(status.as_bytes())?),
        Reply::Nil | Reply::NilArray | Reply::Blocked(_) if is_resp3 => Ok(Value::Nil),
        Reply::Nil | Reply::NilArray | Reply::Blocked(_) => Ok(Value::Boolean(false)),
        Reply::Integer(number) => Ok(Value::Number(*number as f64)),
        Reply::Boolean(value) if is_resp3 => Ok(Value::Boolean(*value)),
        Reply::Boolean(value) => Ok(Value::Integer(i64::from(*value))),
        Reply::Double(number) | Reply::Coordinate(number) if is_resp3 => {
            tagged("double", Value::Number(*number))
        }
        Reply::Double(number) => text(double::text(*number).as_bytes()),
        Reply::Coordinate(degrees) => text(double::coordinate(*degrees).as_bytes()),
        Reply::Bulk(bytes) => text(bytes),
        Reply::Error(error) => tagged("err", text(error.to_string().as_bytes())?),
        Reply::Map(items) | Reply::Keyed(items) if is_resp3 => {
            let table = lua.create_table_with_capacity(0, items.len() / 2)?;
            let (pairs, _) = items.as_chunks::<2>();
            for [key, value] in pairs {
                table.raw_set(to_lua(lua, key, version)?, to_lua(lua, value, version)?)?;
            }
            tagged("map", Value::Table(table))
        }
        Reply::Set(items) if is_resp3 => {
            let table = lua.create_table_with_capacity(0, items.len())?;
            for item in items {
                table.raw_set(to_lua(lua, item, version)?, true)?;
            }
            tagged("set", Value::Table(table))
        }
        Reply::Pairs(items) if is_resp3 => {
            let (pairs, _) = items.as_chunks::<2>();
            let table = lua.create_table_with_capacity(pairs.len(), 0)?;
            for (at, pair) in (1_i64..).zip(pairs) {
                table.raw_set(at, list(pair)?)?;
            }
            Ok(Value::Table(table))
        }
        Reply::Array(items) | Reply::Set(items) | Reply::Map(items) | Reply::Pairs(items) => {
            list(items)
        }
        Reply::Keyed(items) => list(&Reply::in_pairs(items.clone())),
        Reply::Published(_, reply) => to_lua(lua, reply, version),
    }
}

pub(super) fn to_reply(value: &Value, version: Version, memory_max: usize) -> mlua::Result<Reply> {
    ReplyBuilder { version, budget: memory_max }.value(value, 0)
}

struct ReplyBuilder {
    version: Version,
    /// Remaining size budget in bytes. A shared table counts once per reference.
    budget: usize,
}

impl ReplyBuilder {
    fn bytes(&mut self, text: &mlua::LuaString) -> mlua::Result<Bytes> {
        let bytes = Bytes::copy_from_slice(&text.as_bytes());
        self.spend(bytes.len())?;
        Ok(bytes)
    }

    fn line(&mut self, text: &mlua::LuaString) -> mlua::Result<String> {
        let line = one_line(&text.to_string_lossy());
        self.spend(line.len().max(text.as_bytes().len()))?;
        Ok(line)
    }

    fn spend(&mut self, bytes: usize) -> mlua::Result<()> {
        let budget = self.budget.checked_sub(bytes);
        self.budget = budget.ok_or_else(|| mlua::Error::MemoryError(NO_MEMORY.to_owned()))?;
        Ok(())
    }

    fn value(&mut self, value: &Value, depth: usize) -> mlua::Result<Reply> {
        self.spend(size_of::<Reply>())?;
        Ok(match value {
            Value::String(text) => Reply::Bulk(self.bytes(text)?),
            Value::Boolean(value) if self.version == Version::Resp3 => Reply::Boolean(*value),
            Value::Boolean(true) => Reply::Integer(1),
            Value::Integer(number) => Reply::Integer(*number),
            Value::Number(number) => Reply::Integer(truncated(*number)),
            Value::Table(_) if depth >= SCRIPT_DEPTH_MAX => {
                Error::text("ERR reached lua stack limit").into()
            }
            Value::Table(table) => self.table(table, depth + 1)?,
            _ => Reply::Nil,
        })
    }

    fn table(&mut self, table: &Table, depth: usize) -> mlua::Result<Reply> {
        let field = |name: &str| table.raw_get::<Value>(name);
        if let Value::String(error) = field("err")? {
            return Ok(Error::Text(self.line(&error)?.into()).into());
        }
        if let Value::String(status) = field("ok")? {
            let status = self.line(&status)?;
            return Ok(if status == "OK" { Reply::Ok } else { Reply::Text(status) });
        }
        match field("double")? {
            Value::Number(number) if number.is_nan() => return Ok(Reply::Bulk("nan".into())),
            Value::Number(number) => return Ok(Reply::Double(number)),
            Value::Integer(number) => return Ok(Reply::Double(number as f64)),
            _ => {}
        }
        if let Value::String(number) = field("big_number")? {
            return Ok(Reply::Bulk(self.line(&number)?.into()));
        }
        if let Value::Table(verbatim) = field("verbatim_string")?
            && let (Value::String(_), Value::String(text)) =
                (verbatim.raw_get("format")?, verbatim.raw_get("string")?)
        {
            return Ok(Reply::Bulk(self.bytes(&text)?));
        }
        let mut items = Vec::new();
        if let Value::Table(map) = field("map")? {
            for pair in map.pairs::<Value, Value>() {
                let (key, value) = pair?;
                items.extend([self.value(&key, depth)?, self.value(&value, depth)?]);
            }
            return Ok(Reply::Map(items));
        }
        if let Value::Table(set) = field("set")? {
            for pair in set.pairs::<Value, Value>() {
                items.push(self.value(&pair?.0, depth)?);
            }
            return Ok(Reply::Set(items));
        }
        for at in 1_i64.. {
            match table.raw_get::<Value>(at)? {
                Value::Nil => break,
                value => items.push(self.value(&value, depth)?),
            }
        }
        Ok(Reply::Array(items))
    }
}

#[expect(clippy::cast_possible_truncation, reason = "scripts reply with whole numbers only")]
const fn truncated(number: f64) -> i64 {
    number as i64
}

/// Removes line breaks, so that `text` is valid in a RESP status or error.
pub(super) fn one_line(text: &str) -> String {
    text.trim_end_matches(['\r', '\n']).replace(['\r', '\n'], " ")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn numbers_are_printed_as_c_prints_them() {
        for (number, expected) in [
            (0.0, "0"),
            (3.0, "3"),
            (-0.5, "-0.5"),
            (0.1 + 0.2, "0.3"),
            (1e14, "1e+14"),
            (12_345_678_901_234.0, "12345678901234"),
            (0.000_1, "0.0001"),
            (0.000_012_5, "1.25e-05"),
            (1.0 / 3.0, "0.33333333333333"),
            (f64::NEG_INFINITY, "-inf"),
        ] {
            assert_eq!(format_g(number, 14), expected);
        }
    }
}
