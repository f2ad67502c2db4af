//! Turns a key of Redis' snapshot into commands.
//!
//! A large collection is split into several commands, so that each fits in a log entry.

use bytes::Bytes;
use quorate_base::codec::double;
use quorate_data::command::expire::Expiry;
use quorate_data::command::{Command, Error, KeyCommand, Operation};
use quorate_data::rdb::{self, FileEntry, Stream, StreamEntry, StreamId, Value};

const CHUNK_LEN_MAX: usize = 4096;
/// Maximum size per command, unless a single element is larger.
const CHUNK_BYTES_MAX: usize = 256 * 1024;

/// Returns the operations that recreate a key, splitting a large collection.
pub(super) fn operations(entry: FileEntry) -> Vec<Result<Operation, Error>> {
    let FileEntry { database, key, deadline, value } = entry;
    let Ok(database) = u8::try_from(database) else {
        return vec![Err(Error::DatabaseOutOfRange)];
    };
    let expiry = deadline.map(|at| Expiry::At(i64::try_from(at).unwrap_or(i64::MAX)));
    let (first, rest) = if let Value::Stream(stream) = value {
        split_stream(&key, *stream)
    } else {
        let (first, rest) = split_value(value);
        (first, rest.into_iter().flat_map(|part| append_commands(&key, part)).collect())
    };
    let value = Box::new(first);
    let restore = KeyCommand::Restore { key: key.clone(), value, expiry, replace: true };
    let appends = rest.iter().map(|words| Command::parse(words));
    let commands = std::iter::once(Ok(restore.into())).chain(appends);
    commands.map(|command| command.map(|command| Operation::new(database, command))).collect()
}

/// Splits a collection into its first chunk and the remaining chunks.
fn split_value(value: Value) -> (Value, Vec<Value>) {
    let mut parts = match value {
        Value::List(all) => chunk(all, Bytes::len).into_iter().map(Value::List).collect(),
        Value::Set(all) => chunk(all, Bytes::len).into_iter().map(Value::Set).collect(),
        Value::Sorted(all) => {
            chunk(all, |(member, _)| member.len()).into_iter().map(Value::Sorted).collect()
        }
        Value::Hash(all) => {
            let size = |field: &rdb::Field| field.name.len().saturating_add(field.value.len());
            chunk(all, size).into_iter().map(Value::Hash).collect()
        }
        // Streams need several kinds of commands; see `split_stream`.
        whole @ (Value::String(_) | Value::Stream(_)) => vec![whole],
    };
    let rest = parts.split_off(parts.len().min(1));
    (parts.pop().unwrap_or_else(|| Value::String(Bytes::new())), rest)
}

fn chunk<T>(all: Vec<T>, size: impl Fn(&T) -> usize) -> Vec<Vec<T>> {
    let mut parts = Vec::new();
    let mut part = Vec::new();
    let mut bytes = 0_usize;
    for element in all {
        bytes = bytes.saturating_add(size(&element));
        if !part.is_empty() && (part.len() >= CHUNK_LEN_MAX || bytes > CHUNK_BYTES_MAX) {
            bytes = size(&element);
            parts.push(std::mem::take(&mut part));
        }
        part.push(element);
    }
    parts.push(part);
    parts
}

fn append_commands(key: &Bytes, part: Value) -> Vec<Vec<Bytes>> {
    let words = |name: &'static str, rest| [vec![name.into(), key.clone()], rest].concat();
    match part {
        Value::List(elements) => vec![words("RPUSH", elements)],
        Value::Set(members) => vec![words("SADD", members)],
        Value::Sorted(members) => {
            let pair = |(member, score)| [double::text(score).into(), member];
            vec![words("ZADD", members.into_iter().flat_map(pair).collect())]
        }
        Value::Hash(fields) => {
            let pairs = fields.iter().flat_map(|field| [field.name.clone(), field.value.clone()]);
            let deadlines = fields.iter().filter_map(|field| {
                let at = field.deadline?.to_string().into();
                Some(words("HPEXPIREAT", vec![at, "FIELDS".into(), "1".into(), field.name.clone()]))
            });
            std::iter::once(words("HSET", pairs.collect())).chain(deadlines).collect()
        }
        Value::String(_) | Value::Stream(_) => Vec::new(),
    }
}

/// Splits a large stream into a first chunk to restore, and commands that add the other entries and
/// the groups. Loses the consumers' last-seen times, and pending entries that were deleted.
fn split_stream(key: &Bytes, mut stream: Stream) -> (Value, Vec<Vec<Bytes>>) {
    let size = |entry: &StreamEntry| {
        let sizes = entry.fields.iter().map(|(name, value)| name.len().saturating_add(value.len()));
        sizes.fold(32, usize::saturating_add)
    };
    let mut parts = chunk(std::mem::take(&mut stream.entries), size);
    if parts.len() == 1 {
        stream.entries = parts.remove(0);
        return (Value::Stream(Box::new(stream)), Vec::new());
    }
    let rest = parts.split_off(1);
    let entries = parts.remove(0);
    let last = entries.last().map_or_else(StreamId::default, |entry| entry.id);
    let added = entries.len() as u64;
    let first = Stream { entries, last, added, ..Stream::default() };
    let id = |id: StreamId| format!("{}-{}", id.millis, id.sequence);
    let words = |line: &str, extra: &[&Bytes]| {
        let words = line.split(' ').map(|word| match word {
            "KEY" => key.clone(),
            word => Bytes::copy_from_slice(word.as_bytes()),
        });
        words.chain(extra.iter().copied().cloned()).collect::<Vec<_>>()
    };
    let mut commands = Vec::new();
    for entry in rest.iter().flatten() {
        let fields: Vec<_> = entry.fields.iter().flat_map(|(name, value)| [name, value]).collect();
        commands.push(words(&format!("XADD KEY {}", id(entry.id)), &fields));
    }
    let Stream { last, deleted_max, added, groups, .. } = stream;
    let last = id(last);
    let deleted = id(deleted_max);
    commands.push(words(
        &format!("XSETID KEY {last} ENTRIESADDED {added} MAXDELETEDID {deleted}"),
        &[],
    ));
    for rdb::Group { name, last, read, consumers } in groups {
        let mut create = words("XGROUP CREATE KEY", &[&name]);
        let read = read.map_or("-1".to_owned(), |read| read.to_string());
        create.extend(words(&format!("{} ENTRIESREAD {read}", id(last)), &[]));
        commands.push(create);
        for consumer in consumers {
            commands.push(words("XGROUP CREATECONSUMER KEY", &[&name, &consumer.name]));
            for rdb::Pending { id: entry, at, deliveries } in consumer.pending {
                let mut claim = words("XCLAIM KEY", &[&name, &consumer.name]);
                let options =
                    format!("0 {} TIME {at} RETRYCOUNT {deliveries} FORCE JUSTID", id(entry));
                claim.extend(words(&options, &[]));
                commands.push(claim);
            }
        }
    }
    (Value::Stream(Box::new(first)), commands)
}

#[cfg(test)]
mod tests {
    use quorate_base::time::Timestamp;
    use quorate_data::command::{Reply, Request};
    use quorate_data::keyspace::{Keyspace, Limits};

    use super::*;

    #[test]
    fn a_large_collection_in_parts_equals_the_same_one_whole() {
        let names = || (1..10_000_u32).map(|number| (number, Bytes::from(format!("m{number}"))));
        let field = |(number, name): (u32, Bytes)| {
            let deadline = (number % 3 == 0).then_some(u64::from(number));
            rdb::Field { value: name.clone(), name, deadline }
        };
        for value in [
            Value::List(names().map(|(_, name)| name).collect()),
            Value::Set(names().map(|(_, name)| name).collect()),
            Value::Sorted(names().map(|(number, name)| (name, f64::from(number) / 7.0)).collect()),
            Value::Hash(names().map(field).collect()),
        ] {
            let entry = FileEntry { database: 3, key: "k".into(), deadline: Some(7), value };
            let [mut whole, mut chunked] = [(); 2].map(|()| Keyspace::new(Limits::default()));
            whole.load(entry.clone()).unwrap();
            let operations = operations(entry);
            assert!(operations.len() >= 3);
            for operation in operations {
                let reply =
                    chunked.apply_request(Timestamp::ZERO, &Request::One(operation.unwrap()));
                assert!(!matches!(reply, Reply::Error(_)), "{reply:?}");
            }
            assert!(whole.snapshot().redis_file().eq(chunked.snapshot().redis_file()));
        }
    }
}
