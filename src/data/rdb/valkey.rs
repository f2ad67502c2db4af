//! Converts payloads and files from Redis' format to that of Valkey 9.
//!
//! Only hashes with expiring fields differ: each server rejects the other's encoding of them.

use std::io::{self, Read, Write};

use super::file::{FileEntry, FileReader};
use super::input::{Error, Limits};
use super::write::{FileWriter, Kind, end_payload, put_count, put_score, put_text, seal_payload};
use super::{Field, Value, restore};

/// The version of the format that Valkey 9.0 writes.
const VERSION: u16 = 80;

/// Returns `true` for a version in Valkey's own range, where some codes differ from Redis'.
pub(super) const fn is_version(version: u32) -> bool {
    version >= VERSION as u32
}

/// Valkey's type for a hash whose fields may have deadlines.
pub(super) const EXPIRING_HASH: u8 = 22;

/// Valkey's highest type, a tree of paths that each hold a hash.
pub(super) const PATH_HASH: u8 = 23;

/// Converts a payload of `DUMP` so that Valkey 9 restores it.
pub fn payload_for_valkey(payload: Vec<u8>) -> Vec<u8> {
    if payload.first() != Some(&Kind::ExpiringHash.number()) {
        return payload;
    }
    // Pass an unreadable payload through: Valkey rejects it, and the caller reports that.
    let Ok(value) = restore(&payload, Limits::NONE) else { return payload };
    let mut out = vec![kind(&value)];
    put(&value, &mut out);
    if kind(&value) == EXPIRING_HASH {
        seal_payload(&mut out, VERSION);
    } else {
        end_payload(&mut out);
    }
    out
}

/// Converts a file's keys and functions to Valkey 9's format, one value at a time.
///
/// # Errors
/// Fails if `from` cannot be read or `to` cannot be written.
pub fn file_for_valkey<R: Read>(mut from: FileReader<R>, to: &mut impl Write) -> io::Result<()> {
    let damaged = |error: Error| io::Error::new(io::ErrorKind::InvalidData, error);
    let mut writer = FileWriter::default();
    let mut selected = None;
    let mut out = format!("VALKEY{VERSION:03}").into_bytes();
    loop {
        writer.add(&out);
        to.write_all(&out)?;
        out.clear();
        let entry = from.next_key().map_err(damaged)?;
        from.take_libraries().iter().for_each(|code| super::put_library(&mut out, code));
        let Some(entry) = entry else { break };
        let FileEntry { database, key, deadline, value } = entry;
        if selected.replace(database) != Some(database) {
            FileWriter::put_database(&mut out, database.try_into().map_err(io::Error::other)?);
        }
        FileWriter::put_head(&mut out, kind(&value), &key, deadline);
        put(&value, &mut out);
    }
    writer.add(&out);
    to.write_all(&out)?;
    to.write_all(&writer.end())?;
    to.flush()
}

fn kind(value: &Value) -> u8 {
    let kind = match value {
        Value::Hash(_) if value.has_expiring_fields() => return EXPIRING_HASH,
        Value::Hash(_) => Kind::Hash,
        Value::String(_) => Kind::String,
        Value::List(_) => Kind::List,
        Value::Set(_) => Kind::Set,
        Value::Sorted(_) => Kind::Sorted,
        Value::Stream(_) => Kind::Stream,
    };
    kind.number()
}

fn put(value: &Value, out: &mut Vec<u8>) {
    match value {
        Value::String(text) => put_text(out, text),
        Value::List(texts) | Value::Set(texts) => {
            put_count(out, texts.len() as u64);
            texts.iter().for_each(|text| put_text(out, text));
        }
        Value::Sorted(members) => {
            put_count(out, members.len() as u64);
            for (member, score) in members {
                put_text(out, member);
                put_score(out, *score);
            }
        }
        Value::Hash(fields) => {
            let has_deadlines = value.has_expiring_fields();
            put_count(out, fields.len() as u64);
            for Field { name, value, deadline } in fields {
                put_text(out, name);
                put_text(out, value);
                if has_deadlines {
                    out.extend(deadline.unwrap_or(u64::MAX).to_le_bytes());
                }
            }
        }
        Value::Stream(stream) => stream.put(out),
    }
}
