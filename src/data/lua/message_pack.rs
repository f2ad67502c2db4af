//! The library `cmsgpack`: values as MessagePack.
//!
//! Source: `lua_cmsgpack.c` of Redis 7.2. Cyclic tables and forged lengths cannot exhaust memory.

use mlua::{Lua, MultiValue, Table, Value};

use super::fault::ScriptError;
use super::limits::Limiter;
use super::value::{integer, optional_integer, string};

/// Maximum table depth when packing. Deeper tables are packed as nil.
const WRITE_DEPTH_MAX: usize = 16;
/// Maximum nesting depth when unpacking.
const READ_DEPTH_MAX: usize = 128;

pub(super) fn library(lua: &Lua, limiter: Limiter) -> mlua::Result<Table> {
    let library = lua.create_table()?;
    let pack = move |lua: &Lua, arguments: MultiValue| {
        if arguments.is_empty() {
            let reason = "MessagePack pack needs input.";
            return Err(ScriptError::bad_argument(lua, 0, "pack", reason));
        }
        let mut out = Writer { out: Vec::new(), limiter: &limiter };
        arguments.iter().try_for_each(|value| out.value(value, 0))?;
        lua.create_string(out.out)
    };
    library.raw_set("pack", lua.create_function(pack)?)?;
    let unpack_all = |lua: &Lua, arguments: MultiValue| unpack(lua, &arguments, None, 0);
    library.raw_set("unpack", lua.create_function(unpack_all)?)?;
    let unpack_one = |lua: &Lua, arguments: MultiValue| {
        let offset = optional_integer(lua, &arguments, 2, "unpack")?.unwrap_or(0);
        unpack(lua, &arguments, Some(1), offset)
    };
    library.raw_set("unpack_one", lua.create_function(unpack_one)?)?;
    let unpack_limit = |lua: &Lua, arguments: MultiValue| {
        let limit = integer(lua, &arguments, 2, "unpack_limit")?;
        let offset = optional_integer(lua, &arguments, 3, "unpack")?.unwrap_or(0);
        unpack(lua, &arguments, Some(limit), offset)
    };
    library.raw_set("unpack_limit", lua.create_function(unpack_limit)?)?;
    library.raw_set("_NAME", "cmsgpack")?;
    library.raw_set("_VERSION", "lua-cmsgpack 0.4.0")?;
    Ok(library)
}

struct Writer<'a> {
    out: Vec<u8>,
    limiter: &'a Limiter,
}

impl Writer<'_> {
    fn value(&mut self, value: &Value, depth: usize) -> mlua::Result<()> {
        self.limiter.check_output(self.out.len())?;
        match value {
            Value::String(text) => self.text(&text.as_bytes()),
            Value::Boolean(value) => self.out.push(0xc2 + u8::from(*value)),
            Value::Integer(number) => self.integer(*number),
            Value::Number(number) => self.number(*number),
            Value::Table(table) if depth < WRITE_DEPTH_MAX => self.table(table, depth)?,
            _ => self.out.push(0xc0),
        }
        Ok(())
    }

    /// Writes a length header. `fix` is the fix-format marker and its exclusive length limit.
    /// `markers` are for 1-, 2- and 4-byte lengths; 0 means that there is no 1-byte form.
    fn len(&mut self, len: usize, fix: (u8, usize), markers: [u8; 3]) {
        let [marker8, marker16, marker32] = markers;
        if len < fix.1 {
            self.out.push(fix.0 | u8::try_from(len).unwrap_or(0));
        } else if let (Ok(len), true) = (u8::try_from(len), marker8 != 0) {
            self.out.extend([marker8, len]);
        } else if let Ok(len) = u16::try_from(len) {
            self.out.push(marker16);
            self.out.extend(len.to_be_bytes());
        } else {
            self.out.push(marker32);
            self.out.extend(u32::try_from(len).unwrap_or(u32::MAX).to_be_bytes());
        }
    }

    fn text(&mut self, text: &[u8]) {
        self.len(text.len(), (0xa0, 32), [0xd9, 0xda, 0xdb]);
        self.out.extend_from_slice(text);
    }

    /// Writes an integer in its shortest encoding.
    fn integer(&mut self, number: i64) {
        let bytes = number.to_be_bytes();
        let (marker, width) = match number {
            -32..=0x7f => (None, 1),
            0x80..=0xff => (Some(0xcc), 1),
            0x100..=0xffff => (Some(0xcd), 2),
            0x1_0000..=0xffff_ffff => (Some(0xce), 4),
            0x1_0000_0000.. => (Some(0xcf), 8),
            -0x80..=-33 => (Some(0xd0), 1),
            -0x8000..=-0x81 => (Some(0xd1), 2),
            -0x8000_0000..=-0x8001 => (Some(0xd2), 4),
            _ => (Some(0xd3), 8),
        };
        self.out.extend(marker);
        self.out.extend(bytes.get(8 - width..).unwrap_or_default());
    }

    #[expect(clippy::cast_possible_truncation, reason = "what is lost is looked at")]
    fn number(&mut self, number: f64) {
        let integer = number as i64;
        let float = number as f32;
        if integer as f64 == number && integer != i64::MAX {
            self.integer(integer);
        } else if f64::from(float) == number {
            self.out.push(0xca);
            self.out.extend(float.to_be_bytes());
        } else {
            self.out.push(0xcb);
            self.out.extend(number.to_be_bytes());
        }
    }

    /// Writes a table as an array if its keys are exactly `1..=n`, and otherwise as a map.
    fn table(&mut self, table: &Table, depth: usize) -> mlua::Result<()> {
        let mut count = 0_usize;
        let mut last = 0_usize;
        let mut is_array = true;
        table.for_each(|key: Value, _: Value| {
            count += 1;
            match key {
                Value::Integer(key @ 1..) => last = last.max(usize::try_from(key).unwrap_or(0)),
                _ => is_array = false,
            }
            Ok(())
        })?;
        if is_array && last == count {
            self.len(count, (0x90, 16), [0, 0xdc, 0xdd]);
            for at in 1..=count {
                self.value(&table.raw_get(at)?, depth + 1)?;
            }
            return Ok(());
        }
        self.len(count, (0x80, 16), [0, 0xde, 0xdf]);
        for pair in table.pairs::<Value, Value>() {
            let (key, value) = pair?;
            self.value(&key, depth + 1)?;
            self.value(&value, depth + 1)?;
        }
        Ok(())
    }
}

/// Unpacks values. With a limit, the first result is the next offset, or -1 at the end.
fn unpack(
    lua: &Lua,
    arguments: &MultiValue,
    limit: Option<i64>,
    offset: i64,
) -> mlua::Result<MultiValue> {
    let data = string(lua, arguments, 1, "unpack")?;
    let len = data.len();
    let (Ok(start), true) = (usize::try_from(offset), limit.unwrap_or(0) >= 0) else {
        let text = format!("Invalid request to unpack with offset of {offset} and limit of {len}.");
        return Err(ScriptError::at_call(lua, text));
    };
    if start > len {
        let text = format!("Start offset {start} greater than input length {len}.");
        return Err(ScriptError::at_call(lua, text));
    }
    // A limit of 0 at offset 0 means "unpack everything".
    let limit = limit.filter(|limit| *limit != 0 || start != 0);
    let max_values = limit.map_or(usize::MAX, |limit| usize::try_from(limit).unwrap_or(0));
    let mut reader = Reader { lua, data: &data, at: start };
    let mut values = MultiValue::new();
    while reader.at < len && values.len() < max_values {
        if values.len() >= VALUES_MAX {
            let text = "too many return values at once; use unpack_one or unpack_limit instead.";
            return Err(ScriptError::at_call(lua, text));
        }
        values.push_back(reader.value(0)?);
    }
    if limit.is_some() {
        let next = if reader.at >= len { -1 } else { i64::try_from(reader.at).unwrap_or(-1) };
        values.push_front(Value::Integer(next));
    }
    Ok(values)
}

/// Maximum number of return values, bounded by Lua's stack size.
const VALUES_MAX: usize = 7_000;

struct Reader<'a> {
    lua: &'a Lua,
    data: &'a [u8],
    at: usize,
}

impl<'a> Reader<'a> {
    fn take(&mut self, count: usize) -> mlua::Result<&'a [u8]> {
        let end = self.at.saturating_add(count);
        let bytes = self.data.get(self.at..end);
        self.at = end;
        bytes.ok_or_else(|| ScriptError::at_call(self.lua, "Missing bytes in input."))
    }

    fn unsigned(&mut self, width: usize) -> mlua::Result<u64> {
        Ok(self.take(width)?.iter().fold(0, |sum, byte| (sum << 8) | u64::from(*byte)))
    }

    fn signed(&mut self, width: usize) -> mlua::Result<Value> {
        let unused = 64 - width * 8;
        let number = (self.unsigned(width)? << unused).cast_signed() >> unused;
        Ok(Value::Number(number as f64))
    }

    fn size(&mut self, width: usize) -> mlua::Result<usize> {
        Ok(usize::try_from(self.unsigned(width)?).unwrap_or(usize::MAX))
    }

    fn text(&mut self, len: usize) -> mlua::Result<Value> {
        let text = self.take(len)?;
        Ok(Value::String(self.lua.create_string(text)?))
    }

    fn value(&mut self, depth: usize) -> mlua::Result<Value> {
        if depth > READ_DEPTH_MAX {
            return Err(ScriptError::at_call(self.lua, "Bad data format in input."));
        }
        let marker = self.take(1)?.first().copied().unwrap_or(0);
        Ok(match marker {
            0..=0x7f => Value::Integer(i64::from(marker)),
            0xe0.. => Value::Integer(i64::from(marker.cast_signed())),
            0x80..=0x8f => self.map(usize::from(marker & 0xf), depth)?,
            0x90..=0x9f => self.array(usize::from(marker & 0xf), depth)?,
            0xa0..=0xbf => self.text(usize::from(marker & 0x1f))?,
            0xc0 => Value::Nil,
            0xc2 | 0xc3 => Value::Boolean(marker == 0xc3),
            0xca => {
                let bits = u32::try_from(self.unsigned(4)?).unwrap_or(0);
                Value::Number(f64::from(f32::from_bits(bits)))
            }
            0xcb => Value::Number(f64::from_bits(self.unsigned(8)?)),
            0xcc..=0xcf => Value::Number(self.unsigned(1 << (marker - 0xcc))? as f64),
            0xd0..=0xd3 => self.signed(1 << (marker - 0xd0))?,
            0xd9..=0xdb => {
                let len = self.size(1 << (marker - 0xd9))?;
                self.text(len)?
            }
            0xdc | 0xdd => {
                let len = self.size(if marker == 0xdc { 2 } else { 4 })?;
                self.array(len, depth)?
            }
            0xde | 0xdf => {
                let len = self.size(if marker == 0xde { 2 } else { 4 })?;
                self.map(len, depth)?
            }
            _ => return Err(ScriptError::at_call(self.lua, "Bad data format in input.")),
        })
    }

    fn array(&mut self, len: usize, depth: usize) -> mlua::Result<Value> {
        let table = self.lua.create_table()?;
        for at in 1..=len {
            table.raw_set(at, self.value(depth + 1)?)?;
        }
        Ok(Value::Table(table))
    }

    fn map(&mut self, len: usize, depth: usize) -> mlua::Result<Value> {
        let table = self.lua.create_table()?;
        for _ in 0..len {
            let key = self.value(depth + 1)?;
            let value = self.value(depth + 1)?;
            table.raw_set(key, value)?;
        }
        Ok(Value::Table(table))
    }
}
