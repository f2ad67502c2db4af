//! Estimates the work of stream commands for `cost/effort.rs`.
//!
//! Invariant: the estimate depends only on the command and the state before it.

use bytes::Bytes;

use super::entries::Stream;
use super::stream::count_limit;
use crate::command::stream::After;
use crate::command::stream_group::GroupRead;
use crate::command::{GroupCommand, StreamCommand, StreamId};
use crate::keyspace::answer::ELEMENTS_MAX;
use crate::keyspace::cost::effort::COMPARES_PER_UNIT;
use crate::keyspace::records::access::Reader;

impl Reader<'_> {
    pub(crate) fn effort_of_stream(&self, command: &StreamCommand) -> usize {
        let stream = |key: &Bytes| self.collection::<Stream>(key).ok().flatten();
        match command {
            StreamCommand::Add { key, trim: Some(trim), .. }
            | StreamCommand::Trim { key, trim } => {
                let effort = |stream: &Stream| match trim.involves_groups() {
                    true => stream.count_visited(*trim).saturating_mul(stream.groups.len() + 1),
                    false => stream.count_trimmed(*trim) / COMPARES_PER_UNIT,
                };
                stream(key).map_or(0, effort).saturating_add(1)
            }
            StreamCommand::Delete { ids, .. } => ids.len(),
            StreamCommand::Remove(removal) => {
                let groups = stream(&removal.key).map_or(0, |stream| stream.groups.len());
                removal.ids.len().saturating_mul(groups.saturating_add(1))
            }
            StreamCommand::Range { key, start, end, count, .. } => {
                let limit = count_limit(count.unwrap_or(0));
                stream(key).map_or(1, |stream| stream.estimate_count(*start, *end, limit))
            }
            StreamCommand::Read { streams, count, .. } => {
                let unread = |(key, after): &(Bytes, After)| match (stream(key), after) {
                    (Some(stream), After::Id(id)) => {
                        stream.estimate_count(*id, StreamId::MAX, count_limit(*count))
                    }
                    (None, _) | (_, After::Last | After::AllButNewest) => 1,
                };
                let efforts = streams.iter().map(|item| unread(item).min(count_limit(*count)));
                efforts.fold(0, usize::saturating_add)
            }
            StreamCommand::Add { .. }
            | StreamCommand::SetId { .. }
            | StreamCommand::Length { .. } => 1,
            StreamCommand::Group(command) => self.effort_of_group(command),
        }
    }

    fn effort_of_group(&self, command: &GroupCommand) -> usize {
        match command {
            GroupCommand::Read(read) => self.effort_of_group_read(read),
            GroupCommand::Acknowledge { ids, .. } | GroupCommand::Claim { ids, .. } => ids.len(),
            GroupCommand::ClaimNext { key, group, count, .. } => {
                let group = self.group(key, group).ok().flatten();
                group.map_or(1, |group| group.len()).min(count_limit(*count))
            }
            GroupCommand::Pending { query, .. } => {
                let count = query.as_ref().map_or(1, |query| query.count);
                usize::try_from(count).unwrap_or(usize::MAX).min(ELEMENTS_MAX)
            }
            GroupCommand::Stream { key, full: Some(_) }
            | GroupCommand::DeleteConsumer { key, .. } => self.size(key),
            GroupCommand::Create { .. }
            | GroupCommand::SetId { .. }
            | GroupCommand::Destroy { .. }
            | GroupCommand::CreateConsumer { .. }
            | GroupCommand::Stream { full: None, .. }
            | GroupCommand::Groups { .. }
            | GroupCommand::Consumers { .. }
            | GroupCommand::Help { .. } => 1,
        }
    }

    pub(crate) fn effort_of_group_read(&self, read: &GroupRead) -> usize {
        let limit = count_limit(read.count);
        let efforts = read.keys.iter().zip(&read.after).map(|(key, after)| {
            let stream = self.collection::<Stream>(key).ok().flatten();
            let group = stream.and_then(|stream| stream.groups.get(&read.group));
            let target = stream.zip(group);
            target.map_or(1, |(stream, group)| match after {
                None => stream.estimate_count(group.last, StreamId::MAX, limit),
                Some(_) => group
                    .consumer(&read.consumer)
                    .map_or(1, |(_, consumer)| consumer.len())
                    .min(limit),
            })
        });
        efforts.fold(0, usize::saturating_add)
    }
}
