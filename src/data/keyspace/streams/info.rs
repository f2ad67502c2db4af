//! Executes XINFO for streams, groups and consumers.
//!
//! Invariant: instants are reported as Unix time, and ages by the replicated clock.

use std::time::Duration;

use bytes::Bytes;
use quorate_base::time::Timestamp;

use super::entries::{EntryIter, Stream};
use super::group::{Consumer, Group, Pending};
use super::lag::History;
use super::stream::count_limit;
use crate::command::stream_group::{GROUP_HELP, INFO_HELP};
use crate::command::{Error, Level, Reply, StreamId};
use crate::keyspace::records::access::Reader;

pub(crate) fn help(is_info: bool) -> Reply {
    let lines = if is_info { INFO_HELP } else { GROUP_HELP };
    Reply::Array(lines.iter().copied().map(Reply::Status).collect())
}

fn info_map(fields: impl IntoIterator<Item = (&'static str, Reply)>) -> Reply {
    let pair = |(name, value): (&'static str, Reply)| {
        [Reply::Bulk(Bytes::from_static(name.as_bytes())), value]
    };
    Reply::Map(fields.into_iter().flat_map(pair).collect())
}

fn number_or_nil(number: Option<u64>) -> Reply {
    number.map_or(Reply::Nil, Reply::integer)
}

pub(crate) fn millis(time: Duration) -> i64 {
    i64::try_from(time.as_millis()).unwrap_or(i64::MAX)
}

impl Reader<'_> {
    fn unix_reply(&self, at: Timestamp) -> Reply {
        Reply::integer(self.clocks().offset.unwrap_or_default().to_unix(at).as_millis())
    }

    pub(crate) fn stream_info(&self, key: &Bytes, full: Option<u64>) -> Result<Reply, Error> {
        let stream = self.collection::<Stream>(key)?.ok_or(Error::NoSuchKey)?;
        let keys = stream.count_blocks();
        let common = [
            ("length", Reply::count(stream.len())),
            ("radix-tree-keys", Reply::count(keys)),
            ("radix-tree-nodes", Reply::count(keys + 1)),
            ("last-generated-id", stream.last.into()),
            ("max-deleted-entry-id", stream.deleted.into()),
            ("entries-added", Reply::integer(stream.added)),
            ("recorded-first-entry-id", stream.first_id().unwrap_or_default().into()),
        ];
        let entry = |id: Option<StreamId>| id.and_then(|id| stream.get(id)).unwrap_or(Reply::Nil);
        let rest = match full {
            None => vec![
                ("groups", Reply::count(stream.groups.len())),
                ("first-entry", entry(stream.first_id())),
                ("last-entry", entry(stream.last_id())),
            ],
            Some(count) => {
                let walk = EntryIter::new(stream, StreamId::MIN, StreamId::MAX, false);
                let entries = walk.take(count_limit(count)).map(|(_, entry)| entry).collect();
                let groups = stream.groups.iter();
                let groups =
                    groups.map(|(name, group)| self.full_group_info(stream, name, group, count));
                vec![("entries", Reply::Array(entries)), ("groups", Reply::Array(groups.collect()))]
            }
        };
        Ok(info_map(common.into_iter().chain(rest)))
    }

    fn full_group_info(&self, stream: &Stream, name: &Bytes, group: &Group, count: u64) -> Reply {
        let delivery = |pending: Pending| {
            [self.unix_reply(pending.delivered_at), Reply::integer(pending.deliveries)]
        };
        let pending = group.pending(StreamId::MIN).take(count_limit(count)).map(|pending| {
            let head = [pending.id.into(), Reply::Bulk(group.name(pending.consumer))];
            Reply::Array(head.into_iter().chain(delivery(pending)).collect())
        });
        let consumer = |consumer: &Consumer| {
            let ids = consumer.pending(StreamId::MIN).take(count_limit(count));
            let entries = ids.filter_map(|id| group.get(id)).map(|pending| {
                let id = std::iter::once(pending.id.into());
                Reply::Array(id.chain(delivery(pending)).collect())
            });
            let active = consumer.active.map_or(Reply::Integer(-1), |at| self.unix_reply(at));
            info_map([
                ("name", Reply::Bulk(consumer.name.clone())),
                ("seen-time", self.unix_reply(consumer.seen)),
                ("active-time", active),
                ("pel-count", Reply::count(consumer.len())),
                ("pending", Reply::Array(entries.collect())),
            ])
        };
        info_map([
            ("name", Reply::Bulk(name.clone())),
            ("last-delivered-id", group.last.into()),
            ("entries-read", number_or_nil(group.read)),
            ("lag", lag(stream, group, self.keyspace.level)),
            ("pel-count", Reply::count(group.len())),
            ("pending", Reply::Array(pending.collect())),
            ("consumers", Reply::Array(group.consumers().map(|(_, one)| consumer(one)).collect())),
        ])
    }

    pub(crate) fn group_infos(&self, key: &Bytes) -> Result<Reply, Error> {
        let stream = self.collection::<Stream>(key)?.ok_or(Error::NoSuchKey)?;
        let groups = stream.groups.iter().map(|(name, group)| {
            info_map([
                ("name", Reply::Bulk(name.clone())),
                ("consumers", Reply::count(group.consumers().len())),
                ("pending", Reply::count(group.len())),
                ("last-delivered-id", group.last.into()),
                ("entries-read", number_or_nil(group.read)),
                ("lag", lag(stream, group, self.keyspace.level)),
            ])
        });
        Ok(Reply::Array(groups.collect()))
    }

    pub(crate) fn consumer_infos(&self, group: &Group) -> Reply {
        let now = self.clocks().steady;
        let consumers = group.consumers().map(|(_, consumer)| {
            let inactive = consumer.active.map_or(-1, |at| millis(now.since(at)));
            info_map([
                ("name", Reply::Bulk(consumer.name.clone())),
                ("pending", Reply::count(consumer.len())),
                ("idle", Reply::Integer(millis(now.since(consumer.seen)))),
                ("inactive", Reply::Integer(inactive)),
            ])
        });
        Reply::Array(consumers.collect())
    }
}

fn lag(stream: &Stream, group: &Group, level: Level) -> Reply {
    History::of(stream, level).lag(group).map_or(Reply::Nil, Reply::Integer)
}
