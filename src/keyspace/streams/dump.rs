//! Converts streams to and from the plain data of `rdb`, which uses Unix time.
//!
//! Invariant: a restored stream keeps the invariants of `entries.rs`, or is refused.

use std::sync::Arc;

use bytes::Bytes;

use super::entries::{Stream, Walk};
use super::group::{Group, Pending};
use crate::command::{Error, Reply, StreamId};
use crate::keyspace::expiry::deadline::Clocks;
use crate::rdb;
use crate::time::Timestamp;

const fn id_out(id: StreamId) -> rdb::StreamId {
    rdb::StreamId { millis: id.millis, sequence: id.number }
}

const fn id_in(id: rdb::StreamId) -> StreamId {
    StreamId { millis: id.millis, number: id.sequence }
}

/// The fields of an entry as it is replied, with their values.
fn fields(entry: Reply) -> Vec<(Bytes, Bytes)> {
    let Reply::Array(mut parts) = entry else { return Vec::new() };
    let Some(Reply::Array(words)) = parts.pop() else { return Vec::new() };
    let text = |word| if let Reply::Bulk(text) = word { Some(text) } else { None };
    let mut words = words.into_iter().filter_map(text);
    std::iter::from_fn(|| Some((words.next()?, words.next()?))).collect()
}

/// Gives all of a stream.
pub(crate) fn plain(stream: &Stream, clocks: Clocks) -> rdb::Stream {
    let unix = |at: Timestamp| clocks.offset.unwrap_or_default().to_unix(at).as_millis();
    let entries = Walk::new(stream, StreamId::MIN, StreamId::MAX, false)
        .map(|(id, entry)| rdb::StreamEntry { id: id_out(id), fields: fields(entry) });
    let group = |(name, group): (&Bytes, &Arc<Group>)| {
        let consumers = group.consumers().map(|(_, consumer)| {
            let pending = consumer.pending(StreamId::MIN).filter_map(|id| group.get(id));
            let pending = pending.map(|Pending { id, given, deliveries, .. }| rdb::Pending {
                id: id_out(id),
                at: unix(given),
                deliveries,
            });
            let (seen, active) = (unix(consumer.seen), consumer.active.map(unix));
            let name = consumer.name.clone();
            rdb::Consumer { name, seen, active, pending: pending.collect() }
        });
        let (last, consumers) = (id_out(group.last), consumers.collect());
        rdb::Group { name: name.clone(), last, read: group.read, consumers }
    };
    rdb::Stream {
        entries: entries.collect(),
        last: id_out(stream.last),
        deleted_max: id_out(stream.deleted),
        added: stream.added,
        groups: stream.groups.iter().map(group).collect(),
    }
}

/// Makes a stream.
///
/// # Errors
/// When an entry has no field, or not a greater ID than the one before it.
pub(crate) fn load(plain: &rdb::Stream, clocks: Clocks) -> Result<Stream, Error> {
    let steady = |at: u64| {
        let at = clocks.offset.unwrap_or_default().to_steady(Timestamp::from_millis(at));
        // A keyspace that loads a file has not been told the time yet, so it cannot know what lies in the future.
        if clocks.steady == Timestamp::ZERO { at } else { at.min(clocks.steady) }
    };
    let mut stream = Stream::default();
    for rdb::StreamEntry { id, fields } in &plain.entries {
        let id = id_in(*id);
        if fields.is_empty() || (stream.len() > 0 && id <= stream.last) {
            return Err(Error::text("ERR Bad data format"));
        }
        stream.push(id, fields);
    }
    stream.last = stream.last.max(id_in(plain.last));
    (stream.deleted, stream.added) = (id_in(plain.deleted_max), plain.added);
    for rdb::Group { name, last, read, consumers } in &plain.groups {
        let mut group = Group::new(id_in(*last), *read);
        for rdb::Consumer { name, seen, active, pending } in consumers {
            if group.consumer(name).is_some() {
                return Err(Error::text("ERR Bad data format"));
            }
            let number = group.enter(name.clone(), steady(*seen));
            if let Some(consumer) = group.consumer_mut(number) {
                consumer.active = active.map(steady);
            }
            for rdb::Pending { id, at, deliveries } in pending {
                let (id, given, deliveries) = (id_in(*id), steady(*at), *deliveries);
                group.put(Pending { id, consumer: number, given, deliveries });
            }
        }
        stream.groups.insert(name.clone(), Arc::new(group));
    }
    Ok(stream)
}
