//! A block of consecutive stream entries, in a compact encoding.
//!
//! The first entry's field names are stored once and shared by all entries with the same fields.
//! Invariant: a block's bytes were either encoded or validated by this module.
//!
//! ```text
//! block    field count | shared field names | entries
//! entry    ms since the block's first ID | sequence (relative to the first ID's if ms is 0) |
//!          length of the rest | field count, or 0 to use the shared names |
//!          per field: name (unless shared), value
//! string   length | bytes          all numbers are LEB128 varints
//! ```

use std::ops::Range;

use bytes::Bytes;

use crate::command::{Reply, StreamId};

/// Maximum entries ever added to one block. Source: Redis 7.2, `stream-node-max-entries`.
pub(crate) const ENTRIES_MAX: u32 = 100;

/// Maximum size of a block with more than one entry. Source: Redis 7.2, `stream-node-max-bytes`.
const BYTES_MAX: usize = 4096;

#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Block {
    /// The ID of the first entry ever added, to which the other IDs are relative.
    pub(crate) first: StreamId,
    /// The number of entries ever added.
    pub(crate) added: u32,
    /// The current number of entries.
    pub(crate) len: u32,
    pub(crate) bytes: Vec<u8>,
}

/// The location of an entry in a block's bytes.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct EntryPosition {
    pub(crate) id: StreamId,
    /// The byte range of the whole entry.
    range: Range<usize>,
    /// The offset of the entry's field count.
    fields: usize,
}

impl Block {
    pub(crate) fn new(id: StreamId, fields: &[(Bytes, Bytes)]) -> Self {
        let mut bytes = Vec::new();
        put_varint(&mut bytes, fields.len() as u64);
        fields.iter().for_each(|(field, _)| put_text(&mut bytes, field));
        let mut block = Self { first: id, added: 0, len: 0, bytes };
        block.push(id, fields);
        block
    }

    /// Validates a block from a snapshot. Returns `None` if it is malformed.
    pub(crate) fn from_snapshot(first: StreamId, added: u32, bytes: Vec<u8>) -> Option<Self> {
        let mut block = Self { first, added, len: 0, bytes };
        let mut at = block.names()?.end;
        let mut last = None;
        while at < block.bytes.len() {
            let entry = block.entry_at(at)?;
            let fields = block.string_ranges(&entry)?.filter(|word| word.is_some()).count();
            let is_valid = fields > 0 && fields % 2 == 0 && last.is_none_or(|last| last < entry.id);
            if !is_valid
                || entry.id < first
                || block.string_ranges(&entry)?.any(|word| word.is_none())
            {
                return None;
            }
            (last, at) = (Some(entry.id), entry.range.end);
            block.len = block.len.checked_add(1)?;
        }
        (block.len > 0 && block.len <= added).then_some(block)
    }

    pub(crate) fn is_full_for(&self, fields: &[(Bytes, Bytes)]) -> bool {
        let length = |(field, value): &(Bytes, Bytes)| field.len().saturating_add(value.len());
        let new_len = fields.iter().map(length).fold(self.bytes.len(), usize::saturating_add);
        self.added >= ENTRIES_MAX || new_len >= BYTES_MAX
    }

    pub(crate) fn push(&mut self, id: StreamId, fields: &[(Bytes, Bytes)]) {
        let is_same = self.has_names(fields);
        let length = |text: &Bytes| varint_len(text.len() as u64) + text.len();
        let names = |(field, _): &(Bytes, Bytes)| if is_same { 0 } else { length(field) };
        let count = if is_same { 0 } else { fields.len() as u64 };
        let payload_len: usize = fields.iter().map(|pair| names(pair) + length(&pair.1)).sum();
        let millis = id.millis.wrapping_sub(self.first.millis);
        put_varint(&mut self.bytes, millis);
        put_varint(
            &mut self.bytes,
            if millis == 0 { id.number - self.first.number } else { id.number },
        );
        put_varint(&mut self.bytes, (varint_len(count) + payload_len) as u64);
        put_varint(&mut self.bytes, count);
        for (field, value) in fields {
            if !is_same {
                put_text(&mut self.bytes, field);
            }
            put_text(&mut self.bytes, value);
        }
        self.added = self.added.saturating_add(1);
        self.len = self.len.saturating_add(1);
    }

    /// Returns `true` if `fields` has exactly the block's shared field names.
    fn has_names(&self, fields: &[(Bytes, Bytes)]) -> bool {
        let mut cursor = Cursor { bytes: &self.bytes, at: 0 };
        cursor.varint() == Some(fields.len() as u64)
            && fields.iter().all(|(field, _)| {
                cursor.text().and_then(|name| self.bytes.get(name)) == Some(&field[..])
            })
    }

    /// Returns the byte range of the shared field names, excluding their count.
    fn names(&self) -> Option<Range<usize>> {
        let mut cursor = Cursor { bytes: &self.bytes, at: 0 };
        let count = cursor.varint()?;
        let start = cursor.at;
        for _ in 0..count {
            cursor.text()?;
        }
        Some(start..cursor.at)
    }

    /// Parses the header of the entry at byte `start`.
    fn entry_at(&self, start: usize) -> Option<EntryPosition> {
        let mut cursor = Cursor { bytes: &self.bytes, at: start };
        let millis = cursor.varint()?;
        let number = cursor.varint()?;
        let length = cursor.varint()?;
        let base = if millis == 0 { self.first.number } else { 0 };
        let id = StreamId {
            millis: self.first.millis.checked_add(millis)?,
            number: base.checked_add(number)?,
        };
        let end = cursor.at.checked_add(usize::try_from(length).ok()?)?;
        (end <= self.bytes.len()).then_some(EntryPosition {
            id,
            range: start..end,
            fields: cursor.at,
        })
    }

    pub(crate) fn entries(&self) -> impl Iterator<Item = EntryPosition> {
        let mut at = self.names().map_or(usize::MAX, |names| names.end);
        std::iter::from_fn(move || {
            let entry = self.entry_at(at)?;
            at = entry.range.end;
            Some(entry)
        })
    }

    pub(crate) fn last(&self) -> Option<StreamId> {
        self.entries().last().map(|entry| entry.id)
    }

    /// Removes an entry. Returns `true` if it existed.
    pub(crate) fn remove(&mut self, id: StreamId) -> bool {
        let Some(entry) =
            self.entries().find(|entry| entry.id >= id).filter(|entry| entry.id == id)
        else {
            return false;
        };
        self.cut(entry.range, 1);
        true
    }

    pub(crate) fn remove_first(&mut self, count: u32) {
        let start = self.names().map_or(0, |names| names.end);
        let last = usize::try_from(count).ok().and_then(|count| count.checked_sub(1));
        if let Some(entry) = last.and_then(|last| self.entries().nth(last)) {
            self.cut(start..entry.range.end, count);
        }
    }

    fn cut(&mut self, part: Range<usize>, entries: u32) {
        self.bytes.drain(part);
        self.len = self.len.saturating_sub(entries);
        if self.len == 0 {
            self.bytes = Vec::new();
        }
    }

    /// Yields the byte ranges of an entry's fields and values in turn, or `None` for corruption.
    fn string_ranges(
        &self,
        entry: &EntryPosition,
    ) -> Option<impl Iterator<Item = Option<Range<usize>>>> {
        let end = entry.range.end;
        let mut cursor = Cursor { bytes: self.bytes.get(..end)?, at: entry.fields };
        let count = cursor.varint()?;
        let mut names = Cursor { bytes: &self.bytes, at: 0 };
        let shared_count = names.varint()?;
        let mut remaining = if count == 0 { shared_count } else { count }.checked_mul(2)?;
        let mut is_done = false;
        Some(std::iter::from_fn(move || {
            if remaining == 0 || is_done {
                // Trailing bytes after the last value are corruption.
                return (!std::mem::replace(&mut is_done, true) && cursor.at != end)
                    .then_some(None);
            }
            remaining -= 1;
            let is_name = remaining % 2 == 1;
            let word = if count == 0 && is_name { names.text() } else { cursor.text() };
            is_done = word.is_none();
            Some(word)
        }))
    }

    /// Returns an entry in reply form. `text` turns a byte range of the block into `Bytes`.
    pub(crate) fn to_reply(
        &self,
        entry: &EntryPosition,
        text: impl Fn(Range<usize>) -> Bytes,
    ) -> Reply {
        let words = self.string_ranges(entry).into_iter().flatten().flatten();
        let words = words.map(|word| Reply::Bulk(text(word)));
        Reply::Array(vec![entry.id.into(), Reply::Array(words.collect())])
    }
}

struct Cursor<'a> {
    bytes: &'a [u8],
    at: usize,
}

impl Cursor<'_> {
    fn varint(&mut self) -> Option<u64> {
        let mut number = 0;
        for index in 0..10 {
            let byte = *self.bytes.get(self.at)?;
            self.at += 1;
            number |= u64::from(byte & 0x7f).checked_shl(index * 7)?;
            if byte < 0x80 {
                return Some(number);
            }
        }
        None
    }

    fn text(&mut self) -> Option<Range<usize>> {
        let length = usize::try_from(self.varint()?).ok()?;
        let end = self.at.checked_add(length)?;
        let text = self.at..end;
        self.at = end;
        (end <= self.bytes.len()).then_some(text)
    }
}

fn put_varint(bytes: &mut Vec<u8>, mut number: u64) {
    while number >= 0x80 {
        bytes.push(0x80 | low_bits(number));
        number >>= 7;
    }
    bytes.push(low_bits(number));
}

fn low_bits(number: u64) -> u8 {
    number.to_le_bytes()[0] & 0x7f
}

fn put_text(bytes: &mut Vec<u8>, text: &[u8]) {
    put_varint(bytes, text.len() as u64);
    bytes.extend_from_slice(text);
}

fn varint_len(number: u64) -> usize {
    usize::try_from((64 - (number | 1).leading_zeros()).div_ceil(7)).unwrap_or(10)
}
