//! The Lua library `struct`, which packs values in C layout.
//!
//! Source: `lua_struct.c` of Redis 7.2.

use mlua::{Lua, MultiValue, Table, Value};

use super::fault::ScriptError;
use super::value::{check_size, number, optional_integer, string};

/// The longest integer, in bytes.
const INTEGER_MAX: usize = 32;

/// A cursor over a format string.
struct Format<'a> {
    lua: &'a Lua,
    function: &'static str,
    rest: std::iter::Peekable<std::vec::IntoIter<u8>>,
    is_big_endian: bool,
    align: usize,
}

/// A format option that occupies bytes in the packed data.
struct Item {
    option: u8,
    size: usize,
    /// Alignment padding before the item, in bytes.
    padding: usize,
}

impl<'a> Format<'a> {
    fn new(lua: &'a Lua, arguments: &MultiValue, function: &'static str) -> mlua::Result<Self> {
        let format = string(lua, arguments, 1, function)?;
        let format: Vec<_> = format.into_iter().take_while(|byte| *byte != 0).collect();
        let rest = format.into_iter().peekable();
        Ok(Self { lua, function, rest, is_big_endian: cfg!(target_endian = "big"), align: 1 })
    }

    fn bad_argument(&self, at: usize, reason: &str) -> mlua::Error {
        ScriptError::bad_argument(self.lua, at, self.function, reason)
    }

    fn count(&mut self, default: usize) -> mlua::Result<usize> {
        let mut count = None;
        while let Some(digit) = self.rest.next_if(u8::is_ascii_digit) {
            let next = count.unwrap_or(0_usize).saturating_mul(10) + usize::from(digit - b'0');
            if next > i32::MAX.unsigned_abs() as usize {
                return Err(ScriptError::at_call(self.lua, "integral size overflow"));
            }
            count = Some(next);
        }
        Ok(count.unwrap_or(default))
    }

    /// Returns the next item, aligned for offset `at`. Applies any control options before it.
    fn next(&mut self, at: usize) -> mlua::Result<Option<Item>> {
        while let Some(option) = self.rest.next() {
            let size = match option {
                b'B' | b'b' | b'x' => 1,
                b'H' | b'h' => 2,
                b'L' | b'l' | b'T' | b'd' => 8,
                b'f' => 4,
                b'c' => self.count(1)?,
                b's' => 0,
                b'i' | b'I' => {
                    let size = self.count(4)?;
                    if size > INTEGER_MAX {
                        let text =
                            format!("integral size {size} is larger than limit of {INTEGER_MAX}");
                        return Err(ScriptError::at_call(self.lua, text));
                    }
                    size
                }
                _ => {
                    self.control(option)?;
                    continue;
                }
            };
            let unit = size.min(self.align);
            let is_unaligned = size == 0 || option == b'c';
            let padding = if is_unaligned { 0 } else { (unit - (at & (unit - 1))) & (unit - 1) };
            return Ok(Some(Item { option, size, padding }));
        }
        Ok(None)
    }

    fn control(&mut self, option: u8) -> mlua::Result<()> {
        match option {
            b' ' => {}
            b'>' => self.is_big_endian = true,
            b'<' => self.is_big_endian = false,
            b'!' => {
                let align = self.count(8)?;
                if !align.is_power_of_two() {
                    let text = format!("alignment {align} is not a power of 2");
                    return Err(ScriptError::at_call(self.lua, text));
                }
                self.align = align;
            }
            _ => {
                let text = format!("invalid format option '{}'", char::from(option));
                return Err(self.bad_argument(1, &text));
            }
        }
        Ok(())
    }

    /// Converts between little-endian and the format's byte order.
    fn reorder(&self, bytes: &mut [u8]) {
        if self.is_big_endian {
            bytes.reverse();
        }
    }
}

pub(super) fn library(lua: &Lua) -> mlua::Result<Table> {
    let library = lua.create_table()?;
    library.raw_set("pack", lua.create_function(pack)?)?;
    library.raw_set("unpack", lua.create_function(unpack)?)?;
    library.raw_set("size", lua.create_function(size)?)?;
    Ok(library)
}

#[expect(clippy::cast_possible_truncation, reason = "as in C, but for what C leaves open")]
#[expect(clippy::cast_sign_loss, reason = "a number that is not negative has no sign")]
const fn to_u64(number: f64) -> u64 {
    if number < 0.0 { (number as i64).cast_unsigned() } else { number as u64 }
}

#[expect(clippy::cast_possible_truncation, reason = "a float has fewer digits")]
const fn to_f32(number: f64) -> f32 {
    number as f32
}

fn pack(lua: &Lua, arguments: MultiValue) -> mlua::Result<mlua::LuaString> {
    let mut format = Format::new(lua, &arguments, "pack")?;
    let mut out = Vec::new();
    let mut at = 1;
    while let Some(Item { option, size, padding }) = format.next(out.len())? {
        out.resize(out.len() + padding, 0);
        if option == b'x' {
            out.push(0);
            continue;
        }
        at += 1;
        let mut bytes = match option {
            b'f' => to_f32(number(lua, &arguments, at, "pack")?).to_le_bytes().to_vec(),
            b'd' => number(lua, &arguments, at, "pack")?.to_le_bytes().to_vec(),
            b'c' | b's' => {
                let text = string(lua, &arguments, at, "pack")?;
                let size = if size == 0 { text.len() } else { size };
                let text = text.get(..size);
                check_size(lua, out.len() + text.map_or(0, <[u8]>::len))?;
                out.extend(text.ok_or_else(|| format.bad_argument(at + 1, "string too short"))?);
                out.extend((option == b's').then_some(0));
                continue;
            }
            _ => {
                let mut bytes = to_u64(number(lua, &arguments, at, "pack")?).to_le_bytes().to_vec();
                bytes.resize(size, 0);
                bytes
            }
        };
        format.reorder(&mut bytes);
        out.extend(bytes);
    }
    lua.create_string(out)
}

fn unpack(lua: &Lua, arguments: MultiValue) -> mlua::Result<MultiValue> {
    let mut format = Format::new(lua, &arguments, "unpack")?;
    let data = string(lua, &arguments, 2, "unpack")?;
    let start = optional_integer(lua, &arguments, 3, "unpack")?.unwrap_or(1);
    let start = usize::try_from(start).ok().and_then(|start| start.checked_sub(1));
    let mut at = start.ok_or_else(|| format.bad_argument(3, "offset must be 1 or greater"))?;
    let mut values = MultiValue::new();
    while let Some(Item { option, mut size, padding }) = format.next(at)? {
        at = at.saturating_add(padding);
        if option == b'c' && size == 0 {
            let len = values.pop_back();
            let len = len.and_then(|value| lua.coerce_integer(value).ok().flatten());
            let len = len.and_then(|size| usize::try_from(size).ok());
            size =
                len.ok_or_else(|| ScriptError::at_call(lua, "format 'c0' needs a previous size"))?;
        }
        let bytes = data.get(at..at.saturating_add(size));
        let bytes = bytes.ok_or_else(|| format.bad_argument(2, "data string too short"))?;
        let mut ordered = bytes.to_vec();
        format.reorder(&mut ordered);
        match option {
            b'x' => {}
            b'c' => values.push_back(Value::String(lua.create_string(bytes)?)),
            b's' => {
                let rest = data.get(at..).unwrap_or_default();
                let end = memchr::memchr(0, rest);
                let end =
                    end.ok_or_else(|| ScriptError::at_call(lua, "unfinished string in data"))?;
                values.push_back(Value::String(
                    lua.create_string(rest.get(..end).unwrap_or_default())?,
                ));
                size = end + 1;
            }
            b'f' => {
                let bytes = ordered.try_into().unwrap_or_default();
                values.push_back(Value::Number(f64::from(f32::from_le_bytes(bytes))));
            }
            b'd' => {
                let bytes = ordered.try_into().unwrap_or_default();
                values.push_back(Value::Number(f64::from_le_bytes(bytes)));
            }
            _ => {
                values
                    .push_back(Value::Number(read_integer(&ordered, option.is_ascii_lowercase())));
            }
        }
        at = at.saturating_add(size);
    }
    values.push_back(Value::Integer(i64::try_from(at + 1).unwrap_or(i64::MAX)));
    Ok(values)
}

/// Decodes a little-endian integer.
fn read_integer(bytes: &[u8], is_signed: bool) -> f64 {
    let low = bytes.iter().take(8).rev().fold(0_u64, |sum, byte| (sum << 8) | u64::from(*byte));
    let unused = 64_usize.saturating_sub(bytes.len() * 8);
    if is_signed && unused < 64 {
        // Sign-extend to 64 bits.
        return ((low << unused).cast_signed() >> unused) as f64;
    }
    low as f64
}

fn size(lua: &Lua, arguments: MultiValue) -> mlua::Result<i64> {
    let mut format = Format::new(lua, &arguments, "size")?;
    let mut total = 0_usize;
    while let Some(Item { option, size, padding }) = format.next(total)? {
        if option == b's' || (option == b'c' && size == 0) {
            let name = if option == b's' { "s" } else { "c0" };
            return Err(format.bad_argument(1, &format!("option '{name}' has no fixed size")));
        }
        total = total.saturating_add(padding).saturating_add(size);
    }
    Ok(i64::try_from(total).unwrap_or(i64::MAX))
}
