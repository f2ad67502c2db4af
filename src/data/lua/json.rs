//! The library `cjson`: values as JSON.
//!
//! Has the encoder, and the settings that a script can change. The decoder is in `json_read.rs`.
//! Source: lua-cjson 2.1.0 of Redis 7.2.

use std::sync::Arc;

use mlua::{Lua, MultiValue, Table, Value};
use parking_lot::Mutex;

use super::fault::ScriptError;
use super::json_read::Reader;
use super::json_settings::{NonFinite, Settings, depth_exceeded};
use super::limits::Limiter;
use super::value::{format_g, optional_integer, string, type_name};

/// The `cjson` settings, which are reset before each script.
#[derive(Clone, Debug, Default)]
pub(super) struct Json(Arc<Mutex<Settings>>);

impl Json {
    pub(super) fn reset(&self) {
        *self.0.lock() = Settings::default();
    }

    pub(super) fn library(&self, lua: &Lua, limiter: &Limiter) -> mlua::Result<Table> {
        let library = lua.create_table()?;
        library.raw_set("null", Value::NULL)?;
        library.raw_set("_NAME", "cjson")?;
        library.raw_set("_VERSION", "2.1.0")?;
        let (json, handle) = (self.clone(), limiter.clone());
        let encode = move |lua: &Lua, arguments: MultiValue| {
            let value = single_argument(lua, &arguments, "encode")?;
            let mut writer =
                Writer { lua, settings: *json.0.lock(), out: Vec::new(), limiter: &handle };
            writer.value(value, 0)?;
            lua.create_string(writer.out)
        };
        library.raw_set("encode", lua.create_function(encode)?)?;
        let json = self.clone();
        let decode = move |lua: &Lua, arguments: MultiValue| {
            single_argument(lua, &arguments, "decode")?;
            Reader::new(lua, &string(lua, &arguments, 1, "decode")?, *json.0.lock()).read()
        };
        library.raw_set("decode", lua.create_function(decode)?)?;
        let limiter = limiter.clone();
        let new = move |lua: &Lua, ()| Self::default().library(lua, &limiter);
        library.raw_set("new", lua.create_function(new)?)?;
        self.add_number_setters(lua, &library)?;
        self.add_flag_setters(lua, &library)?;
        Ok(library)
    }

    fn add_number_setters(&self, lua: &Lua, library: &Table) -> mlua::Result<()> {
        type Field = fn(&mut Settings) -> &mut i64;
        let settings: [(&'static str, i64, Field); 3] = [
            ("encode_max_depth", i32::MAX.into(), |settings| &mut settings.write_depth_max),
            ("decode_max_depth", i32::MAX.into(), |settings| &mut settings.read_depth_max),
            ("encode_number_precision", 14, |settings| &mut settings.digits),
        ];
        for (name, max, field) in settings {
            let json = self.clone();
            let set = move |lua: &Lua, arguments: MultiValue| {
                let mut settings = json.0.lock();
                number(lua, &arguments, 1, name, 1..=max, field(&mut settings))
            };
            library.raw_set(name, lua.create_function(set)?)?;
        }
        Ok(())
    }

    fn add_flag_setters(&self, lua: &Lua, library: &Table) -> mlua::Result<()> {
        let json = self.clone();
        let sparse = move |lua: &Lua, arguments: MultiValue| {
            let mut settings = json.0.lock();
            let name = "encode_sparse_array";
            flag(lua, &arguments, name, &mut settings.sparse_converts)?;
            let range = 0..=i64::from(i32::MAX);
            number(lua, &arguments, 2, name, range.clone(), &mut settings.sparse_ratio)?;
            number(lua, &arguments, 3, name, range, &mut settings.sparse_safe)?;
            Ok((settings.sparse_converts, settings.sparse_ratio, settings.sparse_safe))
        };
        library.raw_set("encode_sparse_array", lua.create_function(sparse)?)?;
        type Field = fn(&mut Settings) -> &mut bool;
        let flags: [(&'static str, Field); 2] = [
            ("encode_keep_buffer", |settings| &mut settings.keeps_buffer),
            ("decode_invalid_numbers", |settings| &mut settings.reads_invalid),
        ];
        for (name, field) in flags {
            let json = self.clone();
            let set = move |lua: &Lua, arguments: MultiValue| {
                flag(lua, &arguments, name, field(&mut json.0.lock()))
            };
            library.raw_set(name, lua.create_function(set)?)?;
        }
        let json = self.clone();
        let invalid = move |lua: &Lua, arguments: MultiValue| {
            let name = "encode_invalid_numbers";
            let mut settings = json.0.lock();
            let mut is_allowed = settings.writes_invalid == NonFinite::Allow;
            if let Some(Value::String(text)) = arguments.front()
                && *text == "null"
            {
                settings.writes_invalid = NonFinite::Null;
            } else if !matches!(arguments.front(), None | Some(Value::Nil)) {
                flag(lua, &arguments, name, &mut is_allowed)?;
                settings.writes_invalid =
                    if is_allowed { NonFinite::Allow } else { NonFinite::Reject };
            }
            Ok(match settings.writes_invalid {
                NonFinite::Null => Value::String(lua.create_string("null")?),
                other => Value::Boolean(other == NonFinite::Allow),
            })
        };
        library.raw_set("encode_invalid_numbers", lua.create_function(invalid)?)
    }
}

fn single_argument<'a>(
    lua: &Lua,
    arguments: &'a MultiValue,
    name: &str,
) -> mlua::Result<&'a Value> {
    match arguments.as_slices().0 {
        [value] => Ok(value),
        _ => Err(ScriptError::bad_argument(lua, 1, name, "expected 1 argument")),
    }
}

/// Updates `setting` from argument `at`, if present, and returns its value.
fn number(
    lua: &Lua,
    arguments: &MultiValue,
    at: usize,
    name: &str,
    range: std::ops::RangeInclusive<i64>,
    setting: &mut i64,
) -> mlua::Result<i64> {
    if let Some(value) = optional_integer(lua, arguments, at, name)? {
        if !range.contains(&value) {
            let (min, max) = range.into_inner();
            let reason = format!("expected integer between {min} and {max}");
            return Err(ScriptError::bad_argument(lua, 1, name, &reason));
        }
        *setting = value;
    }
    Ok(*setting)
}

/// Updates `setting` from the first argument, if present, and returns its value.
fn flag(lua: &Lua, arguments: &MultiValue, name: &str, setting: &mut bool) -> mlua::Result<bool> {
    match arguments.front() {
        None | Some(Value::Nil) => {}
        Some(Value::Boolean(value)) => *setting = *value,
        Some(_) => match &*string(lua, arguments, 1, name)? {
            b"on" => *setting = true,
            b"off" => *setting = false,
            other => {
                let other = String::from_utf8_lossy(other);
                let reason = format!("invalid option '{other}'");
                return Err(ScriptError::bad_argument(lua, 1, name, &reason));
            }
        },
    }
    Ok(*setting)
}

struct Writer<'a> {
    lua: &'a Lua,
    settings: Settings,
    out: Vec<u8>,
    limiter: &'a Limiter,
}

impl Writer<'_> {
    fn error(&self, value: &Value, reason: &str) -> mlua::Error {
        let kind = type_name(Some(value));
        ScriptError::at_call(self.lua, format!("Cannot serialise {kind}: {reason}"))
    }

    fn value(&mut self, value: &Value, depth: i64) -> mlua::Result<()> {
        self.limiter.check_output(self.out.len())?;
        match value {
            Value::String(text) => self.text(&text.as_bytes()),
            Value::Integer(_) | Value::Number(_) => return self.number(value),
            Value::Boolean(value) => self.out.extend(value.to_string().bytes()),
            Value::Table(table) => return self.table(value, table, depth + 1),
            Value::Nil => self.out.extend(b"null"),
            value if *value == Value::NULL => self.out.extend(b"null"),
            value => return Err(self.error(value, "type not supported")),
        }
        Ok(())
    }

    fn number(&mut self, value: &Value) -> mlua::Result<()> {
        let number = match value {
            Value::Integer(number) => *number as f64,
            Value::Number(number) => *number,
            _ => 0.0,
        };
        let text = match self.settings.writes_invalid {
            _ if number.is_finite() => {
                format_g(number, usize::try_from(self.settings.digits).unwrap_or(14))
            }
            NonFinite::Reject => return Err(self.error(value, "must not be NaN or Inf")),
            NonFinite::Null => "null".to_owned(),
            NonFinite::Allow if number.is_nan() => "nan".to_owned(),
            NonFinite::Allow => format_g(number, 14),
        };
        self.out.extend(text.bytes());
        Ok(())
    }

    fn text(&mut self, text: &[u8]) {
        self.out.push(b'"');
        for byte in text {
            let escape = match byte {
                b'"' | b'\\' | b'/' => Some(*byte),
                0x08 => Some(b'b'),
                b'\t' => Some(b't'),
                b'\n' => Some(b'n'),
                0x0c => Some(b'f'),
                b'\r' => Some(b'r'),
                _ => None,
            };
            match escape {
                Some(escape) => self.out.extend([b'\\', escape]),
                None if byte.is_ascii_control() => {
                    self.out.extend(format!("\\u{byte:04x}").bytes());
                }
                None => self.out.push(*byte),
            }
        }
        self.out.push(b'"');
    }

    /// Returns the array length, or `None` if the table is empty or encodes as an object.
    fn array_len(&self, value: &Value, table: &Table) -> mlua::Result<Option<i64>> {
        let mut last = 0;
        let mut count = 0;
        let mut is_array = true;
        table.for_each(|key: Value, _: Value| {
            match key {
                Value::Integer(key @ 1..) => (last, count) = (last.max(key), count + 1),
                _ => is_array = false,
            }
            Ok(())
        })?;
        let Settings { sparse_converts, sparse_ratio, sparse_safe, .. } = self.settings;
        let is_sparse = sparse_ratio > 0 && last > count * sparse_ratio && last > sparse_safe;
        if is_array && is_sparse && !sparse_converts {
            return Err(self.error(value, "excessively sparse array"));
        }
        Ok((is_array && !is_sparse && last > 0).then_some(last))
    }

    fn table(&mut self, value: &Value, table: &Table, depth: i64) -> mlua::Result<()> {
        if let Some(limit) = depth_exceeded(depth, self.settings.write_depth_max) {
            let text = format!("Cannot serialise, excessive nesting ({depth}){limit}");
            return Err(ScriptError::at_call(self.lua, text));
        }
        if let Some(len) = self.array_len(value, table)? {
            for at in 1..=len {
                self.out.push(if at == 1 { b'[' } else { b',' });
                self.value(&table.raw_get(at)?, depth)?;
            }
            self.out.push(b']');
            return Ok(());
        }
        self.out.push(b'{');
        let mut is_first = true;
        // Avoid `for_each`, which would nest a C call for each level.
        for pair in table.pairs::<Value, Value>() {
            let (key, value) = pair?;
            if !std::mem::take(&mut is_first) {
                self.out.push(b',');
            }
            match &key {
                Value::String(text) => self.text(&text.as_bytes()),
                Value::Integer(_) | Value::Number(_) => {
                    self.out.push(b'"');
                    self.number(&key)?;
                    self.out.push(b'"');
                }
                key => return Err(self.error(key, "table key must be a number or string")),
            }
            self.out.push(b':');
            self.value(&value, depth)?;
        }
        self.out.push(b'}');
        Ok(())
    }
}
