//! Streams as plain data, and their encoding in Redis: entries, groups and consumers.
//!
//! Entries are stored in listpacks, each headed by the field names that its entries may share.
//! Source: Redis 7.2, `t_stream.c` and `rdbSaveObject`.

use std::collections::BTreeMap;
use std::io::Read;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::cursor::{Cursor, PackError};
use super::input::{Error, Input};
use super::listpack;
use super::write::{put_count, put_text};

/// The ID of a stream entry.
#[derive(
    Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize,
)]
pub struct StreamId {
    /// Milliseconds since the Unix epoch.
    pub millis: u64,
    /// The sequence number within the millisecond.
    pub sequence: u64,
}

/// A stream entry.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct StreamEntry {
    /// The entry ID.
    pub id: StreamId,
    /// The field-value pairs, in order.
    pub fields: Vec<(Bytes, Bytes)>,
}

/// A stream.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Stream {
    /// The entries, oldest first.
    pub entries: Vec<StreamEntry>,
    /// The ID of the last entry that was ever added.
    pub last: StreamId,
    /// The highest ID of an entry that was deleted.
    pub deleted_max: StreamId,
    /// The number of entries ever added.
    pub added: u64,
    /// The consumer groups.
    pub groups: Vec<Group>,
}

/// A consumer group.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Group {
    /// The group name.
    pub name: Bytes,
    /// The ID of the last entry that was delivered.
    pub last: StreamId,
    /// The number of entries that the group has read, if known.
    pub read: Option<u64>,
    /// The consumers, with their pending entries.
    pub consumers: Vec<Consumer>,
}

/// A consumer.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Consumer {
    /// The consumer name.
    pub name: Bytes,
    /// The time of the last attempted read, in milliseconds since the Unix epoch.
    pub seen: u64,
    /// The time of the last successful read, if any.
    pub active: Option<u64>,
    /// The unacknowledged entries, ordered by ID.
    pub pending: Vec<Pending>,
}

/// An entry that was delivered and not acknowledged.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Pending {
    /// The entry ID.
    pub id: StreamId,
    /// The time of the last delivery, in milliseconds since the Unix epoch.
    pub at: u64,
    /// The delivery count.
    pub deliveries: u64,
}

/// Entry flag: the entry is a tombstone.
const DELETED: i64 = 1;
/// Entry flag: the entry uses the field names in the listpack's header.
const SAME_FIELDS: i64 = 2;

/// Maximum entries and bytes per listpack, as in Redis.
const ENTRIES_MAX: usize = 100;
const BYTES_MAX: usize = 4096;

/// Sentinel for an unknown count or an absent time.
const UNSET: u64 = u64::MAX;

fn unless_unset(number: u64) -> Option<u64> {
    Some(number).filter(|number| *number != UNSET)
}

fn raw_id(bytes: [u8; 16]) -> StreamId {
    let bits = u128::from_be_bytes(bytes);
    let [millis, sequence] = [bits >> 64, bits & u128::from(u64::MAX)]
        .map(|half| u64::try_from(half).unwrap_or(u64::MAX));
    StreamId { millis, sequence }
}

fn put_raw_id(out: &mut Vec<u8>, id: StreamId) {
    out.extend(id.millis.to_be_bytes());
    out.extend(id.sequence.to_be_bytes());
}

fn id<R: Read>(input: &mut Input<R>) -> Result<StreamId, Error> {
    Ok(StreamId { millis: input.length()?, sequence: input.length()? })
}

/// Reads a stream with the type code 15, 19, 21, 26 or 27.
pub(super) fn read<R: Read>(input: &mut Input<R>, kind: u8) -> Result<Stream, Error> {
    const DAMAGED: &str = "entries of a stream that cannot be read";
    let mut stream = Stream::default();
    for _ in 0..input.length()? {
        let Ok(base) = <[u8; 16]>::try_from(&*input.text()?) else {
            return Err(input.damaged(DAMAGED));
        };
        let packed = input.text()?;
        let mut node = Node::open(&packed, raw_id(base), input.elements_max())
            .map_err(|_| input.damaged(DAMAGED))?;
        while let Some(entry) = node.next().map_err(|_| input.damaged(DAMAGED))? {
            input.charge_elements(1 + 2 * entry.fields.len() as u64)?;
            if stream.entries.last().is_some_and(|last| last.id >= entry.id) {
                return Err(input.damaged("entries of a stream out of order"));
            }
            stream.entries.push(entry);
        }
    }
    let _length = input.length()?;
    stream.last = id(input)?;
    stream.added = stream.entries.len() as u64;
    if kind >= 19 {
        let _first = id(input)?;
        (stream.deleted_max, stream.added) = (id(input)?, input.length()?);
    }
    for _ in 0..input.length()? {
        input.charge_elements(1)?;
        let group = group(input, kind)?;
        stream.groups.push(group);
    }
    if kind >= 26 {
        skip_producers(input)?;
    }
    Ok(stream)
}

/// Skips the deduplication records of `XADD … IDMP` (Redis 8.6), which is not supported.
fn skip_producers<R: Read>(input: &mut Input<R>) -> Result<(), Error> {
    let _duration = input.length()?;
    let _size_max = input.length()?;
    for _ in 0..input.length()? {
        let _producer = input.text()?;
        for _ in 0..input.length()? {
            let _request = input.text()?;
            let _entry = id(input)?;
        }
    }
    let _added = input.length()?;
    let _repeated = input.length()?;
    Ok(())
}

/// Reads the entries released by `XNACK` (Redis 8.8), which have no consumer. Assigns them to a
/// consumer with an empty name, matching Redis' `XPENDING` output. Their delivery time is 0, so any
/// consumer can claim them at once.
fn read_released<R: Read>(
    input: &mut Input<R>,
    unassigned: &mut BTreeMap<StreamId, Pending>,
    consumers: &mut Vec<Consumer>,
) -> Result<(), Error> {
    let mut pending = Vec::new();
    for _ in 0..input.length()? {
        let entry = unassigned.remove(&raw_id(input.array()?));
        pending.push(entry.ok_or_else(|| input.damaged("a released entry that is not pending"))?);
    }
    if pending.is_empty() {
        return Ok(());
    }
    let existing = consumers.iter().position(|consumer| consumer.name.is_empty());
    let new = || Consumer { name: Bytes::new(), seen: 0, active: None, pending: Vec::new() };
    let mut unnamed = existing.map_or_else(new, |index| consumers.remove(index));
    unnamed.pending.append(&mut pending);
    unnamed.pending.sort_by_key(|pending| pending.id);
    consumers.insert(0, unnamed);
    Ok(())
}

fn group<R: Read>(input: &mut Input<R>, kind: u8) -> Result<Group, Error> {
    let name = input.text()?;
    let last = id(input)?;
    let read = if kind >= 19 { unless_unset(input.length()?) } else { None };
    let mut unassigned = BTreeMap::new();
    for _ in 0..input.length()? {
        input.charge_elements(1)?;
        let id = raw_id(input.array()?);
        let at = input.number()?;
        unassigned.insert(id, Pending { id, at, deliveries: input.length()? });
    }
    let mut consumers = Vec::new();
    for _ in 0..input.length()? {
        input.charge_elements(1)?;
        let name = input.text()?;
        let seen = input.number()?;
        let active = if kind >= 21 { unless_unset(input.number()?) } else { Some(seen) };
        let mut pending = Vec::new();
        for _ in 0..input.length()? {
            let entry = unassigned.remove(&raw_id(input.array()?));
            let unknown = "a consumer with an entry that its group does not have";
            pending.push(entry.ok_or_else(|| input.damaged(unknown))?);
        }
        consumers.push(Consumer { name, seen, active, pending });
    }
    if kind >= 27 {
        read_released(input, &mut unassigned, &mut consumers)?;
    }
    if !unassigned.is_empty() {
        return Err(input.damaged("an entry that was delivered to no consumer"));
    }
    Ok(Group { name, last, read, consumers })
}

/// A listpack of entries.
struct Node<'a> {
    cursor: Cursor<'a>,
    base: StreamId,
    fields: Vec<Bytes>,
    /// The number of field names in the header. `fields` keeps at most `fields_max` of them.
    field_count: i64,
    /// Caps memory use. An entry with this many fields exceeds the element limit and is rejected.
    fields_max: usize,
}

fn integer(cursor: &mut Cursor<'_>) -> Result<i64, PackError> {
    let text = listpack::element(cursor)?;
    std::str::from_utf8(&text).ok().and_then(|text| text.parse().ok()).ok_or(PackError)
}

impl<'a> Node<'a> {
    fn open(packed: &'a [u8], base: StreamId, elements_max: usize) -> Result<Self, PackError> {
        let mut cursor = Cursor(packed);
        cursor.take(listpack::HEADER_LEN)?;
        let _count = integer(&mut cursor)?;
        let _deleted = integer(&mut cursor)?;
        let field_count = integer(&mut cursor)?;
        let fields_max = elements_max.div_ceil(2);
        let mut fields = Vec::new();
        for _ in 0..field_count {
            let name = listpack::element(&mut cursor)?;
            if fields.len() < fields_max {
                fields.push(name);
            }
        }
        let _end = integer(&mut cursor)?;
        Ok(Self { cursor, base, fields, field_count, fields_max })
    }

    /// Returns the next entry that is not deleted.
    fn next(&mut self) -> Result<Option<StreamEntry>, PackError> {
        while self.cursor.0 != [0xff] {
            let cursor = &mut self.cursor;
            let flags = integer(cursor)?;
            let millis = integer(cursor)?;
            let sequence = integer(cursor)?;
            let id = StreamId {
                millis: self.base.millis.wrapping_add_signed(millis),
                sequence: self.base.sequence.wrapping_add_signed(sequence),
            };
            let mut fields = Vec::new();
            let has_same_fields = flags & SAME_FIELDS != 0;
            let mut names = self.fields.iter();
            let count = if has_same_fields { self.field_count } else { integer(cursor)? };
            for _ in 0..count {
                let name = match has_same_fields {
                    true => names.next().cloned().unwrap_or_default(),
                    false => listpack::element(cursor)?,
                };
                let value = listpack::element(cursor)?;
                if fields.len() < self.fields_max {
                    fields.push((name, value));
                }
            }
            let _parts = integer(cursor)?;
            if flags & DELETED == 0 {
                return Ok(Some(StreamEntry { id, fields }));
            }
        }
        Ok(None)
    }
}

impl Stream {
    /// Appends the stream to `out`, encoded as [`super::Kind::Stream`].
    pub fn put(&self, out: &mut Vec<u8>) {
        let nodes = self.nodes();
        put_count(out, nodes.len() as u64);
        for (first, packed) in nodes {
            let mut key = Vec::new();
            put_raw_id(&mut key, first);
            put_text(out, &key);
            put_text(out, &packed);
        }
        let first = self.entries.first().map_or_else(StreamId::default, |entry| entry.id);
        put_count(out, self.entries.len() as u64);
        for id in [self.last, first, self.deleted_max] {
            put_count(out, id.millis);
            put_count(out, id.sequence);
        }
        put_count(out, self.added);
        put_count(out, self.groups.len() as u64);
        self.groups.iter().for_each(|group| group.put(out));
    }

    /// Packs the entries into listpacks, each with its base ID.
    fn nodes(&self) -> Vec<(StreamId, Vec<u8>)> {
        let mut nodes = Vec::new();
        let mut rest = self.entries.as_slice();
        while let Some(first) = rest.first() {
            let mut size = 0_usize;
            let fits = rest.iter().take(ENTRIES_MAX).take_while(|entry| {
                let parts = entry.fields.iter().map(|(name, value)| name.len() + value.len());
                size = parts.fold(size, usize::saturating_add);
                size <= BYTES_MAX
            });
            let (node, tail) = rest.split_at(fits.count().max(1));
            nodes.push((first.id, pack(first, node)));
            rest = tail;
        }
        nodes
    }
}

fn count(number: usize) -> i64 {
    i64::try_from(number).unwrap_or(i64::MAX)
}

fn pack(first: &StreamEntry, entries: &[StreamEntry]) -> Vec<u8> {
    let mut out = listpack::Writer::new();
    out.number(count(entries.len()));
    out.number(0);
    out.number(count(first.fields.len()));
    first.fields.iter().for_each(|(name, _)| out.text(name));
    out.number(0);
    for entry in entries {
        let names = entry.fields.iter().map(|(name, _)| name);
        let same_fields = names.eq(first.fields.iter().map(|(name, _)| name));
        out.number(if same_fields { SAME_FIELDS } else { 0 });
        out.number(entry.id.millis.wrapping_sub(first.id.millis).cast_signed());
        out.number(entry.id.sequence.wrapping_sub(first.id.sequence).cast_signed());
        if !same_fields {
            out.number(count(entry.fields.len()));
        }
        for (name, value) in &entry.fields {
            if !same_fields {
                out.text(name);
            }
            out.text(value);
        }
        // The entry's element count, for iterating backwards.
        let parts = if same_fields { entry.fields.len() + 3 } else { 2 * entry.fields.len() + 4 };
        out.number(count(parts));
    }
    out.end()
}

impl Group {
    fn put(&self, out: &mut Vec<u8>) {
        put_text(out, &self.name);
        for number in [self.last.millis, self.last.sequence, self.read.unwrap_or(UNSET)] {
            put_count(out, number);
        }
        let mut all: Vec<_> = self.consumers.iter().flat_map(|one| &one.pending).collect();
        all.sort_by_key(|pending| pending.id);
        put_count(out, all.len() as u64);
        for pending in all {
            put_raw_id(out, pending.id);
            out.extend(pending.at.to_le_bytes());
            put_count(out, pending.deliveries);
        }
        put_count(out, self.consumers.len() as u64);
        for consumer in &self.consumers {
            put_text(out, &consumer.name);
            out.extend(consumer.seen.to_le_bytes());
            put_count(out, consumer.pending.len() as u64);
            consumer.pending.iter().for_each(|pending| put_raw_id(out, pending.id));
        }
    }
}
