//! Converts values to and from Redis' format, for `DUMP`, `RESTORE` and RDB files.
//!
//! Works piece by piece; `rdb` encodes the bytes. Invariants: nothing expired is written; deadlines
//! are written as Unix time.

use std::sync::Arc;

use bytes::Bytes;

use crate::command::expire::Expiry;
use crate::command::{Error, KeyCommand, Operation, Reply, Request};
use crate::keyspace::answer::LazyReply;
use crate::keyspace::expiry::deadline::Clocks;
use crate::keyspace::records::access::Reader;
use crate::keyspace::records::value::{Hash, List, Record, Set, Value};
use crate::keyspace::snapshot::Snapshot;
use crate::keyspace::sorted_sets::members::SortedSet;
use crate::keyspace::{Keyspace, streams};
use crate::rdb::{self, FileEntry, FileWriter, Kind, put_count, put_field, put_score, put_text};

const PIECE_ELEMENTS: usize = 64;

/// Approximate size of each piece of an RDB file.
const FILE_PIECE_BYTES: usize = 256 * 1024;

/// A value that is encoded lazily, piece by piece.
struct EncodedValue {
    kind: Kind,
    pieces: Box<dyn Iterator<Item = Vec<u8>> + Send>,
}

impl EncodedValue {
    /// Encodes `count` live elements by calling `put` for each position in `0..len`.
    fn elements(
        kind: Kind,
        (mut head, count): (Vec<u8>, usize),
        len: usize,
        put: impl Fn(&mut Vec<u8>, usize) + Send + 'static,
    ) -> Self {
        put_count(&mut head, count as u64);
        let pieces = (0..len).step_by(PIECE_ELEMENTS).map(move |first| {
            let mut piece = Vec::new();
            (first..len.min(first + PIECE_ELEMENTS)).for_each(|pos| put(&mut piece, pos));
            piece
        });
        Self { kind, pieces: Box::new(std::iter::once(head).chain(pieces)) }
    }

    fn new(value: &Value, clocks: Clocks) -> Self {
        match value {
            Value::String(text) => {
                let mut piece = Vec::with_capacity(text.len().saturating_add(9));
                put_text(&mut piece, text);
                Self { kind: Kind::String, pieces: Box::new(std::iter::once(piece)) }
            }
            Value::List(list) => {
                let (list, len) = (list.clone(), list.len());
                Self::elements(Kind::List, (Vec::new(), len), len, move |piece, pos| {
                    list.get(pos).into_iter().for_each(|element| put_text(piece, &element));
                })
            }
            Value::Set(set) => {
                let (set, len) = (set.clone(), set.len());
                Self::elements(Kind::Set, (Vec::new(), len), len, move |piece, pos| {
                    set.at(pos).into_iter().for_each(|member| put_text(piece, &member));
                })
            }
            Value::Sorted(set) => {
                let (set, len) = (set.clone(), set.len());
                Self::elements(Kind::Sorted, (Vec::new(), len), len, move |piece, rank| {
                    if let Some((member, score)) = set.at_rank(rank) {
                        put_text(piece, member);
                        put_score(piece, score);
                    }
                })
            }
            Value::Hash(hash) => Self::hash(hash.clone(), clocks),
            Value::Stream(stream) => {
                let stream = Arc::clone(stream);
                let encode = move || {
                    let mut piece = Vec::new();
                    streams::dump::to_rdb(&stream, clocks).put(&mut piece);
                    piece
                };
                Self { kind: Kind::Stream, pieces: Box::new(std::iter::once_with(encode)) }
            }
        }
    }

    fn hash(hash: Hash, clocks: Clocks) -> Self {
        let len = hash.len();
        let count = hash.len().saturating_sub(hash.expired_count(clocks));
        let instant = move |at| clocks.instant(at).as_millis();
        let first = hash.first_due().into_iter().flatten().map(instant).min();
        let (kind, head) = match first {
            None => (Kind::Hash, Vec::new()),
            Some(first) => (Kind::ExpiringHash, first.to_le_bytes().to_vec()),
        };
        Self::elements(kind, (head, count), len, move |piece, pos| {
            match (hash.live_at(pos, clocks), first) {
                (None, _) => {}
                (Some((field, value)), None) => {
                    put_text(piece, &field);
                    put_text(piece, &value);
                }
                (Some((field, value)), Some(first)) => {
                    put_field(piece, first, &field, &value, hash.deadline(&field).map(instant));
                }
            }
        })
    }
}

impl Reader<'_> {
    pub(crate) fn dump(&self, key: &[u8]) -> LazyReply {
        let Some(record) = self.record(key) else {
            return LazyReply::new(|_| Reply::Nil, std::iter::empty());
        };
        if let Value::Hash(_) = record.value {
            // Called only for its side effect: it marks the read for a retry if a field has expired
            // by the leader's clock but not yet in the log.
            let _hash = self.hash_at(key);
        }
        let EncodedValue { kind, pieces } = EncodedValue::new(&record.value, self.clocks());
        let pieces = std::iter::once(vec![kind.number()]).chain(pieces);
        let join = |pieces: Vec<Reply>| {
            let bytes = |piece: &Reply| {
                if let Reply::Bulk(piece) = piece { piece.clone() } else { Bytes::new() }
            };
            let mut payload = pieces.iter().map(bytes).collect::<Vec<_>>().concat();
            rdb::end_payload(&mut payload);
            Reply::Bulk(payload.into())
        };
        let pieces = pieces.map(|piece| Some(Reply::Bulk(piece.into())));
        // A stream is a single piece. The maximum weight defers it until the lock is released.
        let is_stream = matches!(record.value, Value::Stream(_));
        LazyReply::new(join, pieces).with_weight(if is_stream {
            usize::MAX
        } else {
            PIECE_ELEMENTS
        })
    }
}

/// Returns the `DUMP` payload of a value, encoded eagerly.
pub(crate) fn payload(value: &Value, clocks: Clocks) -> Vec<u8> {
    let EncodedValue { kind, pieces } = EncodedValue::new(value, clocks);
    let mut payload = vec![kind.number()];
    pieces.for_each(|piece| payload.extend(piece));
    rdb::end_payload(&mut payload);
    payload
}

pub(crate) fn load(value: &rdb::Value, clocks: Clocks) -> Result<Value, Error> {
    Ok(match value {
        rdb::Value::String(text) => Value::String(text.into()),
        rdb::Value::List(elements) => Value::List(List::from(&elements[..])),
        rdb::Value::Set(members) => {
            let mut set = Set::default();
            for member in members {
                set.insert(member);
            }
            Value::Set(set)
        }
        rdb::Value::Sorted(members) => {
            let mut set = SortedSet::default();
            for (member, score) in members {
                set.insert(member, *score);
            }
            Value::Sorted(set)
        }
        rdb::Value::Hash(fields) => {
            let mut hash = Hash::default();
            for rdb::Field { name, value, deadline } in fields {
                hash.insert(name, value);
                let at = deadline.map(|at| Expiry::At(i64::try_from(at).unwrap_or(i64::MAX)));
                if let Some(at) = at {
                    hash.set_deadline(name, Some(clocks.deadline(at)));
                }
            }
            Value::Hash(hash)
        }
        rdb::Value::Stream(stream) => {
            Value::Stream(Arc::new(streams::dump::from_rdb(stream, clocks)?))
        }
    })
}

impl Keyspace {
    /// Inserts a key from an RDB file, replacing any existing value.
    ///
    /// # Errors
    /// Fails if the database does not exist or the value exceeds the limits.
    pub fn load(&mut self, entry: FileEntry) -> Result<(), Error> {
        let FileEntry { database, key, deadline, value } = entry;
        let database = u8::try_from(database).map_err(|_| Error::DatabaseOutOfRange)?;
        let expiry = deadline.map(|at| Expiry::At(i64::try_from(at).unwrap_or(i64::MAX)));
        let value = Box::new(value);
        let restore = KeyCommand::Restore { key, value, expiry, replace: true };
        let request = Request::One(Operation::new(database, restore.into()));
        let reply = self.apply_request(self.now, &request);
        if let Reply::Error(error) = reply { Err(error) } else { Ok(()) }
    }
}

impl Snapshot {
    pub(in crate::keyspace) const fn clocks(&self) -> Clocks {
        Clocks { steady: self.now, offset: self.offset, expires: true }
    }

    /// Encodes all keys and functions as an RDB file, in pieces. Bound state loses its owners.
    pub fn redis_file(&self) -> impl Iterator<Item = Bytes> + use<'_> {
        wrap_in_file(self.library_pieces().chain(self.pieces_of(&|_, _| true)))
    }

    /// Like [`Self::redis_file`], but with only the functions.
    pub fn libraries_file(&self) -> impl Iterator<Item = Bytes> + use<'_> {
        wrap_in_file(self.library_pieces())
    }

    fn library_pieces(&self) -> impl Iterator<Item = Vec<u8>> + use<'_> {
        self.libraries.iter().map(|library| {
            let mut piece = Vec::new();
            rdb::put_library(&mut piece, &library.code);
            piece
        })
    }

    /// Like [`Self::redis_file`], but with only the keys that `include(database, key)` accepts.
    pub fn redis_file_of<'a>(
        &'a self,
        include: &'a (dyn Fn(u8, &[u8]) -> bool + Sync),
    ) -> impl Iterator<Item = Bytes> + use<'a> {
        wrap_in_file(self.pieces_of(include))
    }

    fn pieces_of<'a>(
        &'a self,
        include: &'a (dyn Fn(u8, &[u8]) -> bool + Sync),
    ) -> impl Iterator<Item = Vec<u8>> + use<'a> {
        let clocks = self.clocks();
        (0_u8..).zip(&self.databases).flat_map(move |(number, (_, shards, _))| {
            let records = shards.iter().flat_map(|shard| shard.iter());
            let mut records = records
                .filter(move |(key, it)| it.is_live(clocks) && include(number, key))
                .peekable();
            let mut header = Vec::new();
            if records.peek().is_some() {
                FileWriter::put_database(&mut header, number);
            }
            std::iter::once(header)
                .chain(records.flat_map(move |(key, record)| key_pieces(key, record, clocks)))
        })
    }
}

fn wrap_in_file(content: impl Iterator<Item = Vec<u8>>) -> impl Iterator<Item = Bytes> {
    let mut writer = Some(FileWriter::default());
    let mut content = std::iter::once(FileWriter::begin()).chain(content).fuse();
    std::iter::from_fn(move || {
        let mut piece = Vec::new();
        while piece.len() < FILE_PIECE_BYTES
            && let Some(next) = content.next()
        {
            piece.extend(next);
        }
        if piece.is_empty() {
            return Some(writer.take()?.end().into());
        }
        writer.as_mut()?.add(&piece);
        Some(piece.into())
    })
}

fn key_pieces(
    key: &[u8],
    record: &Record,
    clocks: Clocks,
) -> impl Iterator<Item = Vec<u8>> + use<> {
    let EncodedValue { kind, pieces } = EncodedValue::new(&record.value, clocks);
    let deadline = record.deadline().map(|at| clocks.instant(at).as_millis());
    let mut head = Vec::new();
    FileWriter::put_key(&mut head, kind, key, deadline);
    std::iter::once(head).chain(pieces)
}
