//! Executes XREADGROUP, at once or for blocked clients.
//!
//! Invariant: a new entry is delivered to only one consumer of a group.

use bytes::Bytes;
use quorate_base::ids::WaitId;
use quorate_base::time::Timestamp;

use super::entries::{EntryIter, Stream};
use super::group::{Group, Pending};
use super::lag::History;
use super::stream::count_limit;
use super::stream_group::{NoGroupKind, no_group};
use crate::command::stream_group::GroupRead;
use crate::command::{Error, Level, Reply, StreamId};
use crate::keyspace::Keyspace;
use crate::keyspace::records::access::{Reader, Writer};
use crate::keyspace::waits::wait::WaitKey;

impl Reader<'_> {
    /// Returns `true` if a blocked `read` would now get a reply or an error.
    pub(crate) fn can_serve(&self, read: &GroupRead) -> bool {
        read.keys.iter().zip(&read.after).any(|(key, after)| {
            let Ok(Some(stream)) = self.collection::<Stream>(key) else { return true };
            let group = stream.groups.get(&read.group);
            after.is_some()
                || group.is_none_or(|group| stream.last_id().is_some_and(|last| last > group.last))
        })
    }
}

/// Creates a consumer or updates its `seen` time. Returns its number and whether it is new.
pub(crate) fn touch_consumer(group: &mut Group, name: &Bytes, now: Timestamp) -> (u64, bool) {
    match group.consumer(name).map(|(number, _)| number) {
        None => (group.add_consumer(name.clone(), now), true),
        Some(number) => {
            if let Some(consumer) = group.consumer_mut(number) {
                consumer.seen = now;
            }
            (number, false)
        }
    }
}

impl Writer<'_> {
    /// Binds a consumer that has just read to the owner of the request.
    pub(crate) fn bind_reader(&mut self, read: &GroupRead) {
        read.keys.iter().for_each(|key| self.bind_consumer(key, &read.group, &read.consumer));
    }

    /// Executes `XREADGROUP` without blocking. Returns `None` if there is nothing to deliver.
    pub(crate) fn group_read(&mut self, read: &GroupRead) -> Result<Option<Reply>, Error> {
        for key in &read.keys {
            let group = self.reader().group(key, &read.group)?;
            group.ok_or_else(|| no_group(NoGroupKind::Read, key, &read.group))?;
        }
        self.check_group_read(read)?;
        let now = self.keyspace.now;
        let level = self.keyspace.level;
        let mut streams = Vec::new();
        for (key, after) in read.keys.iter().zip(&read.after) {
            let result = self.with_group(key, &read.group, |stream, group| {
                let (consumer, is_new) = touch_consumer(group, &read.consumer, now);
                let entries = match after {
                    Some(after) => Some(read_pending(stream, group, consumer, *after, read, now)),
                    None => read_new(stream, group, consumer, read, now, level),
                };
                (entries, is_new)
            })?;
            let (entries, is_new) = result.unwrap_or_default();
            self.notify_new_consumer(key, is_new);
            if let Some(entries) = entries {
                streams.extend([Reply::Bulk(key.clone()), Reply::Array(entries)]);
            }
        }
        Ok((!streams.is_empty()).then_some(Reply::Keyed(streams)))
    }
}

impl Keyspace {
    /// Serves the consumers blocked on a stream in arrival order. A deleted group yields an error.
    pub(in crate::keyspace) fn serve_readers(
        &mut self,
        key: &WaitKey,
        served: &mut Vec<(WaitId, Reply)>,
    ) {
        for id in self.waits.group_readers(key) {
            let reader = Reader { keyspace: self, database: key.0, at: self.now, context: None };
            let read = self.waits.group_read(id).filter(|read| reader.can_serve(read)).cloned();
            let reply = read.map(|read| self.writer(key.0).group_read(&read));
            let reply = reply.and_then(|reply| reply.unwrap_or_else(|error| Some(error.into())));
            if let Some(reply) = reply {
                self.waits.remove(id);
                served.push((id, reply));
            }
        }
    }
}

/// Delivers entries that the group has not read yet. Returns `None` if there are none.
fn read_new(
    stream: &Stream,
    group: &mut Group,
    consumer: u64,
    read: &GroupRead,
    now: Timestamp,
    level: Level,
) -> Option<Vec<Reply>> {
    let start = group.last.next().filter(|start| *start <= stream.last)?;
    let history = History::of(stream, level);
    let walk = EntryIter::new(stream, start, StreamId::MAX, false).take(count_limit(read.count));
    let entries = walk.map(|(id, entry)| {
        history.advance(group, id);
        if !read.no_ack {
            group.put(Pending { id, consumer, delivered_at: now, deliveries: 1 });
        }
        entry
    });
    let entries: Vec<_> = entries.collect();
    if !read.no_ack
        && !entries.is_empty()
        && let Some(consumer) = group.consumer_mut(consumer)
    {
        consumer.active = Some(now);
    }
    (!entries.is_empty()).then_some(entries)
}

/// Redelivers the consumer's pending entries with IDs above `after`.
fn read_pending(
    stream: &Stream,
    group: &mut Group,
    consumer: u64,
    after: StreamId,
    read: &GroupRead,
    now: Timestamp,
) -> Vec<Reply> {
    let ids = group.consumer_mut(consumer).zip(after.next());
    let ids = ids
        .map(|(consumer, start)| consumer.pending(start).take(count_limit(read.count)).collect());
    let ids: Vec<StreamId> = ids.unwrap_or_default();
    let entry = |id: StreamId| {
        let Some(entry) = stream.get(id) else {
            // The entry is still pending but was deleted from the stream.
            return Reply::Array(vec![id.into(), Reply::NilArray]);
        };
        if let Some(pending) = group.get(id) {
            let deliveries = pending.deliveries.saturating_add(1);
            group.put(Pending { delivered_at: now, deliveries, ..pending });
        }
        entry
    };
    ids.into_iter().map(entry).collect()
}
