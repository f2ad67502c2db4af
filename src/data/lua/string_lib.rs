//! The pattern functions of Lua's `string` library, and `string.rep`.
//!
//! These step-counting versions replace uninterruptible C code. Source: Lua 5.1.5, `lstrlib.c`.

use mlua::{Lua, MultiValue, Table, Value};

use super::fault::ScriptError;
use super::limits::Limiter;
use super::pattern::{Capture, MatchError, Matcher};
use super::value::{integer, optional_integer, string, text, type_name};

/// Installs the functions in `library`, and the helpers for the sandbox's own Lua code (the
/// prelude) in `host`.
pub(super) fn install(
    lua: &Lua,
    library: &Table,
    host: &Table,
    limiter: Limiter,
    memory_max: usize,
) -> mlua::Result<()> {
    let handle = limiter.clone();
    let find = move |lua: &Lua, arguments: MultiValue| search(lua, &arguments, &handle, true);
    library.raw_set("find", lua.create_function(find)?)?;
    let handle = limiter.clone();
    let search = move |lua: &Lua, arguments: MultiValue| search(lua, &arguments, &handle, false);
    library.raw_set("match", lua.create_function(search)?)?;
    let handle = limiter.clone();
    let scan = move |lua: &Lua, arguments: MultiValue| scan(lua, &arguments, &handle);
    host.raw_set("scan", lua.create_function(scan)?)?;
    let replace =
        move |lua: &Lua, arguments: MultiValue| replace(lua, &arguments, &limiter, memory_max);
    host.raw_set("gsub", lua.create_function(replace)?)?;
    let repeat = move |lua: &Lua, arguments: MultiValue| {
        let text = string(lua, &arguments, 1, "rep")?;
        let count = integer(lua, &arguments, 2, "rep")?;
        let count = usize::try_from(count).unwrap_or(0);
        if text.is_empty() {
            return lua.create_string("");
        }
        if text.len().saturating_mul(count) > memory_max {
            return Err(no_memory());
        }
        lua.create_string(text.repeat(count))
    };
    library.raw_set("rep", lua.create_function(repeat)?)
}

fn no_memory() -> mlua::Error {
    mlua::Error::MemoryError(super::fault::NO_MEMORY.to_owned())
}

fn raise(lua: &Lua, error: MatchError<mlua::Error>) -> mlua::Error {
    match error {
        MatchError::Pattern(text) => ScriptError::at_call(lua, text),
        MatchError::Stopped(error) => error,
    }
}

fn capture_value(lua: &Lua, text: &[u8], capture: Capture) -> mlua::Result<Value> {
    Ok(match capture {
        Capture::Text(range) => {
            Value::String(lua.create_string(text.get(range).unwrap_or_default())?)
        }
        Capture::Position(at) => position(at),
    })
}

fn position(at: usize) -> Value {
    Value::Integer(i64::try_from(at).unwrap_or(i64::MAX))
}

/// Implements `string.find` and `string.match`.
fn search(
    lua: &Lua,
    arguments: &MultiValue,
    limiter: &Limiter,
    is_find: bool,
) -> mlua::Result<MultiValue> {
    let name = if is_find { "find" } else { "match" };
    let text = string(lua, arguments, 1, name)?;
    let pattern = string(lua, arguments, 2, name)?;
    let start = optional_integer(lua, arguments, 3, name)?.unwrap_or(1);
    // A negative start counts from the end.
    let len = i64::try_from(text.len()).unwrap_or(i64::MAX);
    let start = if start < 0 { start.saturating_add(len).saturating_add(1) } else { start };
    let start = usize::try_from(start.saturating_sub(1).clamp(0, len)).unwrap_or(0);
    let is_plain = !matches!(arguments.get(3), None | Some(Value::Nil | Value::Boolean(false)));
    if is_find && (is_plain || !pattern.iter().any(|byte| b"^$*+?.([%-".contains(byte))) {
        let rest = text.get(start..).unwrap_or_default();
        let offset = memchr::memmem::find(rest, &pattern).map(|at| start + at);
        return Ok(offset.map_or_else(
            || MultiValue::from_iter([Value::Nil]),
            |at| MultiValue::from_iter([position(at + 1), position(at + pattern.len())]),
        ));
    }
    let mut check = |steps| limiter.check(steps);
    let mut matcher = Matcher::new(&text, &pattern, true, &mut check);
    let Some(span) = matcher.find(start).map_err(|error| raise(lua, error))? else {
        return Ok(MultiValue::from_iter([Value::Nil]));
    };
    let captures = matcher.captured(&span).map_err(|error| raise(lua, error))?;
    let mut values = MultiValue::new();
    if is_find {
        values.extend([position(span.start + 1), position(span.end)]);
        if !matcher.has_captures() {
            return Ok(values);
        }
    }
    for capture in captures {
        values.push_back(capture_value(lua, &text, capture)?);
    }
    Ok(values)
}

/// Returns the start, exclusive end and captures of the next match. The prelude uses this for
/// `gmatch` and the callback form of `gsub`.
fn scan(lua: &Lua, arguments: &MultiValue, limiter: &Limiter) -> mlua::Result<MultiValue> {
    let text = string(lua, arguments, 1, "scan")?;
    let pattern = string(lua, arguments, 2, "scan")?;
    let from = usize::try_from(integer(lua, arguments, 3, "scan")?).unwrap_or(1).max(1) - 1;
    let may_anchor = arguments.get(3) == Some(&Value::Boolean(true));
    let mut values = MultiValue::new();
    if from > text.len() {
        return Ok(values);
    }
    let mut check = |steps| limiter.check(steps);
    let mut matcher = Matcher::new(&text, &pattern, may_anchor, &mut check);
    if let Some(span) = matcher.find(from).map_err(|error| raise(lua, error))? {
        values.extend([position(span.start + 1), position(span.end + 1)]);
        for capture in matcher.captured(&span).map_err(|error| raise(lua, error))? {
            values.push_back(capture_value(lua, &text, capture)?);
        }
    }
    Ok(values)
}

/// Implements `string.gsub` with a string or table replacement.
fn replace(
    lua: &Lua,
    arguments: &MultiValue,
    limiter: &Limiter,
    memory_max: usize,
) -> mlua::Result<(Value, i64)> {
    let subject = string(lua, arguments, 1, "gsub")?;
    let pattern = string(lua, arguments, 2, "gsub")?;
    let replacement = arguments.get(2);
    let template = replacement.and_then(text);
    if template.is_none() && !matches!(replacement, Some(Value::Table(_))) {
        let got = type_name(replacement);
        let reason = format!("string/function/table expected, got {got}");
        return Err(ScriptError::bad_argument(lua, 3, "gsub", &reason));
    }
    let max_count = optional_integer(lua, arguments, 4, "gsub")?.unwrap_or(i64::MAX);
    let mut check = |steps| limiter.check(steps);
    let mut matcher = Matcher::new(&subject, &pattern, true, &mut check);
    let mut out = Vec::new();
    let mut at = 0;
    let mut count = 0;
    while count < max_count
        && at <= subject.len()
        && let Some(span) = matcher.find(at).map_err(|error| raise(lua, error))?
    {
        count += 1;
        out.extend_from_slice(subject.get(at..span.start).unwrap_or_default());
        let whole = subject.get(span.clone()).unwrap_or_default();
        let capture = |number| {
            let capture = matcher.capture(number, &span).map_err(|error| raise(lua, error))?;
            capture_value(lua, &subject, capture)
        };
        match (&template, replacement) {
            (Some(template), _) => {
                limiter.check(u32::try_from(template.len()).unwrap_or(u32::MAX))?;
                expand(template, whole, capture, &mut out, memory_max)?;
            }
            (None, Some(Value::Table(table))) => match table.get::<Value>(capture(0)?)? {
                Value::Nil | Value::Boolean(false) => out.extend_from_slice(whole),
                value => out.extend(text(&value).ok_or_else(|| {
                    let got = type_name(Some(&value));
                    ScriptError::at_call(lua, format!("invalid replacement value (a {got})"))
                })?),
            },
            (None, _) => {}
        }
        at = span.end;
        // After an empty match, copy one byte so that the loop advances.
        if span.is_empty() {
            out.extend(subject.get(at));
            at += 1;
        }
        if out.len() > memory_max {
            return Err(no_memory());
        }
        if matcher.is_anchored() {
            break;
        }
    }
    out.extend_from_slice(subject.get(at..).unwrap_or_default());
    Ok((Value::String(lua.create_string(out)?), count))
}

/// Appends `template` to `out`, expanding `%0` to `%9`.
fn expand(
    template: &[u8],
    whole: &[u8],
    capture: impl Fn(usize) -> mlua::Result<Value>,
    out: &mut Vec<u8>,
    memory_max: usize,
) -> mlua::Result<()> {
    let mut bytes = template.iter();
    while let Some(byte) = bytes.next() {
        if out.len() > memory_max {
            return Err(no_memory());
        }
        match if *byte == b'%' { bytes.next() } else { None } {
            // As in Lua 5.1, a trailing `%` emits the C string's NUL terminator.
            None => out.push(if *byte == b'%' { 0 } else { *byte }),
            Some(b'0') => out.extend_from_slice(whole),
            Some(digit @ b'1'..=b'9') => {
                out.extend(text(&capture(usize::from(digit - b'1'))?).unwrap_or_default());
            }
            Some(other) => out.push(*other),
        }
    }
    Ok(())
}
