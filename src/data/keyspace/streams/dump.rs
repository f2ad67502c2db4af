//! Converts streams to and from the plain data of `rdb`, which uses Unix time.
//!
//! Invariant: a restored stream keeps the invariants of `entries.rs`, or is refused.

use std::sync::Arc;

use bytes::Bytes;
use quorate_base::time::Timestamp;

use super::entries::{EntryIter, Stream};
use super::group::{Group, Pending};
use crate::command::{Error, Reply, StreamId};
use crate::keyspace::expiry::deadline::Clocks;
use crate::rdb;

const fn to_rdb_id(id: StreamId) -> rdb::StreamId {
    rdb::StreamId { millis: id.millis, sequence: id.number }
}

const fn from_rdb_id(id: rdb::StreamId) -> StreamId {
    StreamId { millis: id.millis, number: id.sequence }
}

fn fields(entry: Reply) -> Vec<(Bytes, Bytes)> {
    let Reply::Array(mut parts) = entry else { return Vec::new() };
    let Some(Reply::Array(words)) = parts.pop() else { return Vec::new() };
    let text = |word| if let Reply::Bulk(text) = word { Some(text) } else { None };
    let mut words = words.into_iter().filter_map(text);
    std::iter::from_fn(|| Some((words.next()?, words.next()?))).collect()
}

pub(crate) fn to_rdb(stream: &Stream, clocks: Clocks) -> rdb::Stream {
    let unix = |at: Timestamp| clocks.offset.unwrap_or_default().to_unix(at).as_millis();
    let entries = EntryIter::new(stream, StreamId::MIN, StreamId::MAX, false)
        .map(|(id, entry)| rdb::StreamEntry { id: to_rdb_id(id), fields: fields(entry) });
    let group = |(name, group): (&Bytes, &Arc<Group>)| {
        let consumers = group.consumers().map(|(_, consumer)| {
            let pending = consumer.pending(StreamId::MIN).filter_map(|id| group.get(id));
            let pending = pending.map(|Pending { id, delivered_at, deliveries, .. }| {
                rdb::Pending { id: to_rdb_id(id), at: unix(delivered_at), deliveries }
            });
            let seen = unix(consumer.seen);
            let active = consumer.active.map(unix);
            let name = consumer.name.clone();
            rdb::Consumer { name, seen, active, pending: pending.collect() }
        });
        let last = to_rdb_id(group.last);
        let consumers = consumers.collect();
        rdb::Group { name: name.clone(), last, read: group.read, consumers }
    };
    rdb::Stream {
        entries: entries.collect(),
        last: to_rdb_id(stream.last),
        deleted_max: to_rdb_id(stream.deleted),
        added: stream.added,
        groups: stream.groups.iter().map(group).collect(),
    }
}

/// Converts a stream from its RDB form.
///
/// # Errors
/// Fails on an entry without fields, an ID out of order, or a duplicate consumer.
pub(crate) fn from_rdb(source: &rdb::Stream, clocks: Clocks) -> Result<Stream, Error> {
    let steady = |at: u64| {
        let at = clocks.offset.unwrap_or_default().to_steady(Timestamp::from_millis(at));
        // While loading a file the clock is not set yet, so future times cannot be clamped.
        if clocks.steady == Timestamp::ZERO { at } else { at.min(clocks.steady) }
    };
    let mut stream = Stream::default();
    for rdb::StreamEntry { id, fields } in &source.entries {
        let id = from_rdb_id(*id);
        if fields.is_empty() || (stream.len() > 0 && id <= stream.last) {
            return Err(Error::text("ERR Bad data format"));
        }
        stream.push(id, fields);
    }
    stream.last = stream.last.max(from_rdb_id(source.last));
    (stream.deleted, stream.added) = (from_rdb_id(source.deleted_max), source.added);
    for rdb::Group { name, last, read, consumers } in &source.groups {
        let mut group = Group::new(from_rdb_id(*last), *read);
        for rdb::Consumer { name, seen, active, pending } in consumers {
            if group.consumer(name).is_some() {
                return Err(Error::text("ERR Bad data format"));
            }
            let number = group.add_consumer(name.clone(), steady(*seen));
            if let Some(consumer) = group.consumer_mut(number) {
                consumer.active = active.map(steady);
            }
            for rdb::Pending { id, at, deliveries } in pending {
                let id = from_rdb_id(*id);
                let delivered_at = steady(*at);
                let deliveries = *deliveries;
                group.put(Pending { id, consumer: number, delivered_at, deliveries });
            }
        }
        stream.groups.insert(name.clone(), Arc::new(group));
    }
    Ok(stream)
}
