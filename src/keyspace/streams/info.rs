//! Executes XINFO for streams, groups and consumers.
//!
//! Invariant: instants are reported as Unix time, and ages by the replicated clock.

use std::time::Duration;

use bytes::Bytes;

use super::entries::{Stream, Walk};
use super::group::{Consumer, Group, Pending};
use super::lag::History;
use super::stream::most;
use crate::command::stream_group::{GROUP_HELP, INFO_HELP};
use crate::command::{Error, Level, Reply, StreamId};
use crate::keyspace::records::access::Reader;
use crate::time::Timestamp;

pub(crate) fn help(is_info: bool) -> Reply {
    let lines = if is_info { INFO_HELP } else { GROUP_HELP };
    Reply::Array(lines.iter().copied().map(Reply::Status).collect())
}

/// Names with their values.
fn facts<const N: usize>(facts: [(&'static str, Reply); N]) -> Reply {
    let pair = |(name, value): (&'static str, Reply)| {
        [Reply::Bulk(Bytes::from_static(name.as_bytes())), value]
    };
    Reply::Map(facts.into_iter().flat_map(pair).collect())
}

fn number_or_nil(number: Option<u64>) -> Reply {
    number.map_or(Reply::Nil, number_of)
}

pub(crate) fn millis(time: Duration) -> i64 {
    i64::try_from(time.as_millis()).unwrap_or(i64::MAX)
}

pub(crate) fn number_of(number: u64) -> Reply {
    Reply::Integer(i64::try_from(number).unwrap_or(i64::MAX))
}

impl Reader<'_> {
    fn unix(&self, at: Timestamp) -> Reply {
        number_of(self.clocks().offset.unwrap_or_default().to_unix(at).as_millis())
    }

    pub(crate) fn stream_info(&self, key: &Bytes, full: Option<u64>) -> Result<Reply, Error> {
        let stream = self.collection::<Stream>(key)?.ok_or(Error::NoSuchKey)?;
        let keys = stream.count_blocks();
        let begin = [
            ("length", Reply::count(stream.len())),
            ("radix-tree-keys", Reply::count(keys)),
            ("radix-tree-nodes", Reply::count(keys + 1)),
            ("last-generated-id", stream.last.into()),
            ("max-deleted-entry-id", stream.deleted.into()),
            ("entries-added", number_of(stream.added)),
            ("recorded-first-entry-id", stream.first_id().unwrap_or_default().into()),
        ];
        let entry = |id: Option<StreamId>| id.and_then(|id| stream.get(id)).unwrap_or(Reply::Nil);
        let rest = match full {
            None => facts([
                ("groups", Reply::count(stream.groups.len())),
                ("first-entry", entry(stream.first_id())),
                ("last-entry", entry(stream.last_id())),
            ]),
            Some(count) => {
                let walk = Walk::new(stream, StreamId::MIN, StreamId::MAX, false);
                let entries = walk.take(most(count)).map(|(_, entry)| entry).collect();
                let groups = stream.groups.iter();
                let groups =
                    groups.map(|(name, group)| self.group_in_full(stream, name, group, count));
                facts([
                    ("entries", Reply::Array(entries)),
                    ("groups", Reply::Array(groups.collect())),
                ])
            }
        };
        let (Reply::Map(mut all), Reply::Map(rest)) = (facts(begin), rest) else {
            unreachable!("both are made here")
        };
        all.extend(rest);
        Ok(Reply::Map(all))
    }

    fn group_in_full(&self, stream: &Stream, name: &Bytes, group: &Group, count: u64) -> Reply {
        let given = |pending: Pending| [self.unix(pending.given), number_of(pending.deliveries)];
        let pending = group.pending(StreamId::MIN).take(most(count)).map(|pending| {
            let whose = [pending.id.into(), Reply::Bulk(group.name(pending.consumer))];
            Reply::Array(whose.into_iter().chain(given(pending)).collect())
        });
        let consumer = |consumer: &Consumer| {
            let ids = consumer.pending(StreamId::MIN).take(most(count));
            let own = ids.filter_map(|id| group.get(id)).map(|pending| {
                let id = std::iter::once(pending.id.into());
                Reply::Array(id.chain(given(pending)).collect())
            });
            let active = consumer.active.map_or(Reply::Integer(-1), |at| self.unix(at));
            facts([
                ("name", Reply::Bulk(consumer.name.clone())),
                ("seen-time", self.unix(consumer.seen)),
                ("active-time", active),
                ("pel-count", Reply::count(consumer.len())),
                ("pending", Reply::Array(own.collect())),
            ])
        };
        facts([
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
            facts([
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
            facts([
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
