//! Grammar, table rows and parsers of SETBIT, BITCOUNT, BITFIELD and related commands.
//!
//! Their effect is in `keyspace/strings/bits.rs`. Invariant: every bit that a parsed command names
//! is within the first 512 MiB of a string.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::command::Command;
use crate::command::arguments::{Arguments, parse_integer};
use crate::command::reply::Error;
use crate::command::table::{Rows, Spec};

/// The largest string that bit offsets can address. Source: Redis 7.2, `proto-max-bulk-len`.
const BYTES_MAX: i64 = 512 * 1024 * 1024;

/// An inclusive range of a string. Negative offsets count from the end.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Part {
    /// The first byte or bit.
    pub start: i64,
    /// The last byte or bit; `None` for the end of the string.
    pub end: Option<i64>,
    /// Whether the offsets count bits instead of bytes.
    pub in_bits: bool,
}

/// The operation of `BITOP`. Shorter strings are padded with zeros.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum BitOperation {
    /// Bitwise AND.
    And,
    /// Bitwise OR.
    Or,
    /// Bitwise XOR.
    Xor,
    /// Bitwise NOT of a single string.
    Not,
}

/// An integer field within a string.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct BitField {
    /// Whether the integer is signed.
    pub is_signed: bool,
    /// The width in bits: 1 to 64 if signed, 1 to 63 if unsigned.
    pub width: u8,
    /// The offset of the first bit.
    pub offset: u64,
}

/// The overflow behavior of a `BITFIELD` write.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Overflow {
    /// Wraps around.
    Wrap,
    /// Clamps to the minimum or maximum value.
    Saturate,
    /// Nothing is written, and the reply is nil.
    Fail,
}

/// One step of BITFIELD.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum FieldStep {
    /// Returns a field.
    Get(BitField),
    /// Sets a field and returns its old value.
    Set(BitField, i64, Overflow),
    /// Increments a field and returns its new value.
    Add(BitField, i64, Overflow),
}

/// A command on the bits of strings.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum BitCommand {
    /// Sets or clears a bit, padding the string with zeros as needed.
    ///
    /// ```text
    /// SETBIT key offset 0 | 1
    /// ```
    ///
    /// Reply: the previous bit. Cost: O(1), or O(length) if the string must grow or be copied.
    /// Source: <https://redis.io/commands/setbit>, Redis 7.2.
    Set {
        /// The key.
        key: Bytes,
        /// The bit offset, counted from the left.
        offset: u64,
        /// The new value.
        bit: bool,
    },
    /// Returns a bit. Bits past the end are 0.
    ///
    /// ```text
    /// GETBIT key offset
    /// ```
    ///
    /// Reply: 0 or 1. Cost: O(1). Source: <https://redis.io/commands/getbit>, Redis 7.2.
    Get {
        /// The key.
        key: Bytes,
        /// The bit offset, counted from the left.
        offset: u64,
    },
    /// Counts the bits that are set.
    ///
    /// ```text
    /// BITCOUNT key [start end [BYTE | BIT]]
    /// ```
    ///
    /// Reply: the count. Cost: O(length). Source: <https://redis.io/commands/bitcount>, Redis 7.2.
    Count {
        /// The key.
        key: Bytes,
        /// The range to scan; `None` for the whole string.
        part: Option<Part>,
    },
    /// Finds the first bit that is set or clear.
    ///
    /// ```text
    /// BITPOS key 0 | 1 [start [end [BYTE | BIT]]]
    /// ```
    ///
    /// Reply: the bit offset, or -1. Without `end`, the string counts as padded with zeros. Cost:
    /// O(length). Source: <https://redis.io/commands/bitpos>, Redis 7.2.
    Find {
        /// The key.
        key: Bytes,
        /// The bit value to find.
        bit: bool,
        /// The range to scan; `None` for the whole string.
        part: Option<Part>,
    },
    /// Combines strings bitwise and stores the result.
    ///
    /// ```text
    /// BITOP AND | OR | XOR destination key [key …]    BITOP NOT destination key
    /// ```
    ///
    /// Reply: the length of the result; if 0, the destination is deleted. Cost: O(total length).
    /// Source: <https://redis.io/commands/bitop>, Redis 7.2.
    Combine {
        /// The bitwise operation.
        how: BitOperation,
        /// The destination key.
        destination: Bytes,
        /// The strings; one for [`BitOperation::Not`].
        keys: Vec<Bytes>,
    },
    /// Reads numbers of any width.
    ///
    /// ```text
    /// BITFIELD key [GET type offset …]    BITFIELD_RO key [GET type offset …]
    /// ```
    ///
    /// A type is `i` or `u` and a width; an offset prefixed with `#` is multiplied by the width.
    /// Reply: the numbers. Cost: O(numbers). Source: <https://redis.io/commands/bitfield_ro>, Redis
    /// 7.2.
    GetFields {
        /// The key.
        key: Bytes,
        /// The fields to read.
        fields: Vec<BitField>,
    },
    /// Reads and writes numbers of any width in one step.
    ///
    /// ```text
    /// BITFIELD key [GET type offset | [OVERFLOW WRAP | SAT | FAIL]
    ///     SET type offset value | INCRBY type offset increment …]
    /// ```
    ///
    /// Reply: one value per `GET`, `SET` and `INCRBY`; nil for an overflow under `FAIL`. Cost:
    /// O(steps), plus O(length) if the string must grow or be copied. Source:
    /// <https://redis.io/commands/bitfield>, Redis 7.2.
    Fields {
        /// The key.
        key: Bytes,
        /// The operations, in order.
        steps: Vec<FieldStep>,
    },
}

impl BitCommand {
    /// Returns `true` if the command may change the state.
    #[must_use]
    pub const fn is_write(&self) -> bool {
        match self {
            Self::Set { .. } | Self::Combine { .. } | Self::Fields { .. } => true,
            Self::Get { .. } | Self::Count { .. } | Self::Find { .. } | Self::GetFields { .. } => {
                false
            }
        }
    }
}

const ROWS: Rows = Rows("bitmap");

pub(in crate::command) const SPECS: &[Spec] = &[
    ROWS.row("setbit", 4, "write denyoom", "Sets or clears a bit of a string.", set),
    ROWS.row("getbit", 3, "readonly fast", "Gives a bit of a string.", get),
    ROWS.row("bitcount", -2, "readonly", "Counts the bits of a string that are set.", count),
    ROWS.row("bitpos", -3, "readonly", "Finds the first bit that is set or clear.", find),
    ROWS.keyed("bitop", -4, "write denyoom", (2, -1, 1), "Combines strings bit by bit.", combine),
    ROWS.row("bitfield", -2, "write denyoom", "Reads and writes numbers in a string.", fields),
    ROWS.row("bitfield_ro", -2, "readonly fast", "Reads numbers in a string.", fields),
];

const fn wrap(command: BitCommand) -> Result<Command, Error> {
    Ok(Command::Bits(command))
}

/// Parses a bit offset. With a `#` prefix, it is multiplied by `width`.
fn offset(text: &[u8], width: Option<u8>) -> Result<u64, Error> {
    let (text, factor) = match (text.strip_prefix(b"#"), width) {
        (Some(number), Some(width)) => (number, i64::from(width)),
        _ => (text, 1),
    };
    let offset = parse_integer(text).and_then(|number| number.checked_mul(factor));
    let offset = offset.filter(|offset| (0..BYTES_MAX * 8).contains(offset));
    let offset = offset.and_then(|offset| u64::try_from(offset).ok());
    offset.ok_or(Error::text("ERR bit offset is not an integer or out of range"))
}

fn set(arguments: &mut Arguments<'_>) -> Result<Command, Error> {
    let key = arguments.take()?;
    let offset = offset(&arguments.take()?, None)?;
    let bit = match parse_integer(&arguments.take()?) {
        Some(0) => false,
        Some(1) => true,
        _ => return Err(Error::text("ERR bit is not an integer or out of range")),
    };
    wrap(BitCommand::Set { key, offset, bit })
}

fn get(arguments: &mut Arguments<'_>) -> Result<Command, Error> {
    let key = arguments.take()?;
    let offset = offset(&arguments.take()?, None)?;
    wrap(BitCommand::Get { key, offset })
}

fn count(arguments: &mut Arguments<'_>) -> Result<Command, Error> {
    let key = arguments.take()?;
    let part = part(arguments)?;
    // `BITCOUNT` does not accept a start without an end.
    if part.is_some_and(|part| part.end.is_none()) {
        return Err(Error::Syntax);
    }
    wrap(BitCommand::Count { key, part })
}

fn find(arguments: &mut Arguments<'_>) -> Result<Command, Error> {
    let key = arguments.take()?;
    let bit = match arguments.integer()? {
        0 => false,
        1 => true,
        _ => return Err(Error::text("ERR The bit argument must be 1 or 0.")),
    };
    wrap(BitCommand::Find { key, bit, part: part(arguments)? })
}

/// ```text
/// [start [end [BYTE | BIT]]]
/// ```
fn part(arguments: &mut Arguments<'_>) -> Result<Option<Part>, Error> {
    if arguments.is_empty() {
        return Ok(None);
    }
    if arguments.len() > 3 {
        return Err(Error::Syntax);
    }
    let start = arguments.integer()?;
    let end = if arguments.is_empty() { None } else { Some(arguments.integer()?) };
    let in_bits = arguments.keyword("bit");
    if !in_bits {
        arguments.keyword("byte");
    }
    arguments.end()?;
    Ok(Some(Part { start, end, in_bits }))
}

fn combine(arguments: &mut Arguments<'_>) -> Result<Command, Error> {
    let operations = [
        ("and", BitOperation::And),
        ("or", BitOperation::Or),
        ("xor", BitOperation::Xor),
        ("not", BitOperation::Not),
    ];
    let how = arguments.one_of(operations).ok_or(Error::Syntax)?;
    let destination = arguments.take()?;
    let keys = arguments.remaining();
    if how == BitOperation::Not && keys.len() != 1 {
        return Err(Error::text("ERR BITOP NOT must be called with a single source key."));
    }
    wrap(BitCommand::Combine { how, destination, keys })
}

fn fields(arguments: &mut Arguments<'_>) -> Result<Command, Error> {
    let key = arguments.take()?;
    let mut steps = Vec::new();
    let mut overflow = Overflow::Wrap;
    while !arguments.is_empty() {
        if arguments.len() >= 2 && arguments.keyword("overflow") {
            overflow = overflow_mode(arguments)?;
        } else if arguments.len() >= 3 && arguments.keyword("get") {
            steps.push(FieldStep::Get(field(arguments)?));
        } else if arguments.len() >= 4 && arguments.keyword("set") {
            steps.push(FieldStep::Set(field(arguments)?, arguments.integer()?, overflow));
        } else if arguments.len() >= 4 && arguments.keyword("incrby") {
            steps.push(FieldStep::Add(field(arguments)?, arguments.integer()?, overflow));
        } else {
            return Err(Error::Syntax);
        }
    }
    let read = |step: &FieldStep| match step {
        FieldStep::Get(field) => Some(*field),
        FieldStep::Set(..) | FieldStep::Add(..) => None,
    };
    match steps.iter().map(read).collect() {
        Some(fields) => wrap(BitCommand::GetFields { key, fields }),
        None if arguments.name() == "bitfield_ro" => {
            Err(Error::text("ERR BITFIELD_RO only supports the GET subcommand"))
        }
        None => wrap(BitCommand::Fields { key, steps }),
    }
}

fn overflow_mode(arguments: &mut Arguments<'_>) -> Result<Overflow, Error> {
    let modes = [("wrap", Overflow::Wrap), ("sat", Overflow::Saturate), ("fail", Overflow::Fail)];
    arguments.one_of(modes).ok_or(Error::text("ERR Invalid OVERFLOW type specified"))
}

/// ```text
/// i<width> | u<width>    offset | #number
/// ```
fn field(arguments: &mut Arguments<'_>) -> Result<BitField, Error> {
    let kind = arguments.take()?;
    let (is_signed, width) = match kind.split_first() {
        Some((b'i', width)) => (true, width),
        Some((b'u', width)) => (false, width),
        _ => (false, &b""[..]),
    };
    let width_max = if is_signed { 64 } else { 63 };
    let width = parse_integer(width).and_then(|width| u8::try_from(width).ok());
    let width = width.filter(|width| (1..=width_max).contains(width));
    let width = width.ok_or(Error::text(
        "ERR Invalid bitfield type. Use something like i16 u8. Note that u64 is not supported but i64 is.",
    ))?;
    let offset = offset(&arguments.take()?, Some(width))?;
    Ok(BitField { is_signed, width, offset })
}
