//! The library `bit`: operations on the bits of 32-bit numbers.
//!
//! Source: BitOp 1.0.2, as Redis 7.2 has it.

use mlua::{Lua, MultiValue, Table};

use super::value::number;

/// 2^52 + 2^51. Adding it to a double moves the integer part into the low mantissa bits.
const TOBIT_BIAS: f64 = 6_755_399_441_055_744.0;

fn bits(lua: &Lua, arguments: &MultiValue, at: usize, name: &str) -> mlua::Result<u32> {
    let low = (number(lua, arguments, at, name)? + TOBIT_BIAS).to_bits() & 0xFFFF_FFFF;
    Ok(u32::try_from(low).unwrap_or(0))
}

type UnaryOp = fn(u32) -> u32;
type BinaryOp = fn(u32, u32) -> u32;

pub(super) fn library(lua: &Lua) -> mlua::Result<Table> {
    let library = lua.create_table()?;
    let unary: [(&'static str, UnaryOp); 3] =
        [("tobit", |a| a), ("bnot", |a| !a), ("bswap", u32::swap_bytes)];
    for (name, op) in unary {
        let op = move |lua: &Lua, arguments: MultiValue| {
            Ok(op(bits(lua, &arguments, 1, name)?).cast_signed())
        };
        library.raw_set(name, lua.create_function(op)?)?;
    }
    let variadic: [(&'static str, BinaryOp); 3] =
        [("band", |a, b| a & b), ("bor", |a, b| a | b), ("bxor", |a, b| a ^ b)];
    for (name, op) in variadic {
        let op = move |lua: &Lua, arguments: MultiValue| {
            let mut acc = bits(lua, &arguments, 1, name)?;
            for at in 2..=arguments.len() {
                acc = op(acc, bits(lua, &arguments, at, name)?);
            }
            Ok(acc.cast_signed())
        };
        library.raw_set(name, lua.create_function(op)?)?;
    }
    let shifts: [(&'static str, BinaryOp); 5] = [
        ("lshift", |a, by| a << by),
        ("rshift", |a, by| a >> by),
        ("arshift", |a, by| (a.cast_signed() >> by).cast_unsigned()),
        ("rol", u32::rotate_left),
        ("ror", u32::rotate_right),
    ];
    for (name, op) in shifts {
        let op = move |lua: &Lua, arguments: MultiValue| {
            let by = bits(lua, &arguments, 2, name)? & 31;
            Ok(op(bits(lua, &arguments, 1, name)?, by).cast_signed())
        };
        library.raw_set(name, lua.create_function(op)?)?;
    }
    library.raw_set("tohex", lua.create_function(hexadecimal)?)?;
    Ok(library)
}

/// Implements `bit.tohex(x, n)`: the last `|n|` hex digits, uppercase if `n` is negative.
fn hexadecimal(lua: &Lua, arguments: MultiValue) -> mlua::Result<String> {
    let number = bits(lua, &arguments, 1, "tohex")?;
    let digits = match arguments.len() {
        0 | 1 => 8,
        _ => bits(lua, &arguments, 2, "tohex")?.cast_signed(),
    };
    let text = if digits < 0 { format!("{number:08X}") } else { format!("{number:08x}") };
    let width = usize::try_from(digits.unsigned_abs()).unwrap_or(8).min(8);
    Ok(text.get(8 - width..).unwrap_or_default().to_owned())
}
