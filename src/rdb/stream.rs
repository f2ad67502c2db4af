//! Streams as plain data, and their encoding in Redis: entries, groups and consumers.
//!
//! Entries are stored in listpacks of a few hundred. Each listpack begins with the fields that most
//! of its entries have. Source: Redis 7.2, `t_stream.c` and `rdbSaveObject`.

use std::collections::BTreeMap;
use std::io::Read;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::cursor::{Cursor, PackError};
use super::input::{Error, Input};
use super::listpack;
use super::write::{put_count, put_text};

/// The two numbers of an entry's ID.
#[derive(
    Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize,
)]
pub struct StreamId {
    /// Milliseconds since the Unix epoch.
    pub millis: u64,
    /// Which one of that millisecond.
    pub sequence: u64,
}

/// An entry.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct StreamEntry {
    /// Its ID.
    pub id: StreamId,
    /// Its fields with their values, in their order.
    pub fields: Vec<(Bytes, Bytes)>,
}

/// A stream.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Stream {
    /// Its entries, the earliest first.
    pub entries: Vec<StreamEntry>,
    /// The ID of the last entry that was ever added.
    pub last: StreamId,
    /// The highest ID of an entry that was deleted.
    pub deleted_max: StreamId,
    /// How many entries were ever added.
    pub added: u64,
    /// Its consumer groups.
    pub groups: Vec<Group>,
}

/// A consumer group.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Group {
    /// Its name.
    pub name: Bytes,
    /// The ID of the last entry that was delivered.
    pub last: StreamId,
    /// How many entries it has read, if that is known.
    pub read: Option<u64>,
    /// Its consumers, and what each of them has not acknowledged.
    pub consumers: Vec<Consumer>,
}

/// A consumer.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Consumer {
    /// Its name.
    pub name: Bytes,
    /// When it asked last, in milliseconds since the Unix epoch.
    pub seen: u64,
    /// When it got something last; none if never.
    pub active: Option<u64>,
    /// What it has not acknowledged, by ID.
    pub pending: Vec<Pending>,
}

/// An entry that was delivered and not acknowledged.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Pending {
    /// Its ID.
    pub id: StreamId,
    /// When it was delivered last, in milliseconds since the Unix epoch.
    pub at: u64,
    /// How often it was delivered.
    pub deliveries: u64,
}

/// An entry that was deleted and not yet removed.
const DELETED: i64 = 1;
/// An entry with the fields of the first one.
const SAME_FIELDS: i64 = 2;

/// A listpack is closed when it has so many entries or bytes, as in Redis.
const ENTRIES_MAX: usize = 100;
const BYTES_MAX: usize = 4096;

/// What stands for a number that is not known, or a time that never was.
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

/// Reads a stream as version 15, 19, 21, 26 or 27 of its type.
pub(super) fn read<R: Read>(input: &mut Input<R>, kind: u8) -> Result<Stream, Error> {
    const DAMAGED: &str = "entries of a stream that cannot be read";
    let mut stream = Stream::default();
    for _ in 0..input.length()? {
        let Ok(base) = <[u8; 16]>::try_from(&*input.text()?) else {
            return Err(input.damaged(DAMAGED));
        };
        let packed = input.text()?;
        let mut node = Node::open(&packed, raw_id(base)).map_err(|_| input.damaged(DAMAGED))?;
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

/// Reads past the records by which Redis 8.6 recognizes a repeated `XADD … IDMP`. That option does not exist here.
fn skip_producers<R: Read>(input: &mut Input<R>) -> Result<(), Error> {
    let (_duration, _size_max) = (input.length()?, input.length()?);
    for _ in 0..input.length()? {
        let _producer = input.text()?;
        for _ in 0..input.length()? {
            let (_request, _entry) = (input.text()?, id(input)?);
        }
    }
    let (_added, _repeated) = (input.length()?, input.length()?);
    Ok(())
}

/// Reads the entries that `XNACK` of Redis 8.8 has released. They have no consumer there, and `XPENDING` shows an empty name. Here
/// the consumer with that name gets them. Their time of delivery is 0, so that any consumer can claim them at once.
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
    let (name, last) = (input.text()?, id(input)?);
    let read = if kind >= 19 { unless_unset(input.length()?) } else { None };
    let mut unassigned = BTreeMap::new();
    for _ in 0..input.length()? {
        input.charge_elements(1)?;
        let (id, at) = (raw_id(input.array()?), input.number()?);
        unassigned.insert(id, Pending { id, at, deliveries: input.length()? });
    }
    let mut consumers = Vec::new();
    for _ in 0..input.length()? {
        input.charge_elements(1)?;
        let (name, seen) = (input.text()?, input.number()?);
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
}

fn integer(cursor: &mut Cursor<'_>) -> Result<i64, PackError> {
    let text = listpack::element(cursor)?;
    std::str::from_utf8(&text).ok().and_then(|text| text.parse().ok()).ok_or(PackError)
}

impl<'a> Node<'a> {
    fn open(packed: &'a [u8], base: StreamId) -> Result<Self, PackError> {
        let mut cursor = Cursor(packed);
        cursor.take(listpack::HEADER_LEN)?;
        let (_count, _deleted) = (integer(&mut cursor)?, integer(&mut cursor)?);
        let fields = 0..integer(&mut cursor)?;
        let fields = fields.map(|_| listpack::element(&mut cursor)).collect::<Result<_, _>>()?;
        let _end = integer(&mut cursor)?;
        Ok(Self { cursor, base, fields })
    }

    /// The next entry that is not deleted.
    fn next(&mut self) -> Result<Option<StreamEntry>, PackError> {
        while self.cursor.0 != [0xff] {
            let cursor = &mut self.cursor;
            let (flags, millis, sequence) = (integer(cursor)?, integer(cursor)?, integer(cursor)?);
            let id = StreamId {
                millis: self.base.millis.wrapping_add_signed(millis),
                sequence: self.base.sequence.wrapping_add_signed(sequence),
            };
            let mut fields = Vec::new();
            if flags & SAME_FIELDS != 0 {
                for name in &self.fields {
                    fields.push((name.clone(), listpack::element(cursor)?));
                }
            } else {
                for _ in 0..integer(cursor)? {
                    fields.push((listpack::element(cursor)?, listpack::element(cursor)?));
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
    /// Writes it as a value of [`super::Kind::Stream`].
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

    /// The listpacks of its entries, each with the ID from which it counts.
    fn nodes(&self) -> Vec<(StreamId, Vec<u8>)> {
        let (mut nodes, mut rest) = (Vec::new(), self.entries.as_slice());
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
        // How many elements to go back from here to the entry's beginning.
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
