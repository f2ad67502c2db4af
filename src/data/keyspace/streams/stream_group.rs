//! Executes the commands of `command/streams/stream_group.rs`.
//!
//! Delegates to `read_group.rs`, `claim.rs` and `info.rs`. `group.rs` stores the pending entries.
//! Idle times use the replicated clock, so changes to the system time do not affect them.

use std::sync::Arc;

use bytes::Bytes;
use quorate_base::time::Timestamp;

use super::entries::Stream;
use super::group::Group;
use super::info::{help, millis};
use crate::command::stream::After;
use crate::command::stream_group::PendingQuery;
use crate::command::{Error, GroupCommand, Reply, StreamId};
use crate::keyspace::What;
use crate::keyspace::records::access::{Change, IfMissing, Reader, Writer};

/// Selects the wording of a `NOGROUP` error, which differs between Redis commands.
#[derive(Clone, Copy)]
pub(crate) enum NoGroupKind {
    Read,
    Entries,
    Group,
}

pub(crate) fn no_group(kind: NoGroupKind, key: &[u8], group: &[u8]) -> Error {
    let sanitize = |text: &[u8]| String::from_utf8_lossy(text).replace(['\r', '\n'], " ");
    let key = sanitize(key);
    let group = sanitize(group);
    let text = match kind {
        NoGroupKind::Read => format!(
            "NOGROUP No such key '{key}' or consumer group '{group}' in XREADGROUP with GROUP option"
        ),
        NoGroupKind::Entries => format!("NOGROUP No such key '{key}' or consumer group '{group}'"),
        NoGroupKind::Group => {
            format!("NOGROUP No such consumer group '{group}' for key name '{key}'")
        }
    };
    Error::Text(text.into())
}

const fn no_stream() -> Error {
    Error::text(
        "ERR The XGROUP subcommand requires the key to exist. Note that for CREATE you may want to use the MKSTREAM option to create an empty stream automatically.",
    )
}

impl<'a> Reader<'a> {
    pub(crate) fn stream_group(&self, command: &GroupCommand) -> Result<Reply, Error> {
        match command {
            GroupCommand::Pending { key, group, query } => {
                let existing = self.group(key, group)?;
                let existing =
                    existing.ok_or_else(|| no_group(NoGroupKind::Entries, key, group))?;
                Ok(query.as_ref().map_or_else(
                    || pending_summary(existing),
                    |query| pending_details(existing, query, self.clocks().steady),
                ))
            }
            GroupCommand::Stream { key, full } => self.stream_info(key, *full),
            GroupCommand::Groups { key } => self.group_infos(key),
            GroupCommand::Consumers { key, group } => {
                self.collection::<Stream>(key)?.ok_or(Error::NoSuchKey)?;
                let existing = self.group(key, group)?;
                let existing = existing.ok_or_else(|| no_group(NoGroupKind::Group, key, group))?;
                Ok(self.consumer_infos(existing))
            }
            GroupCommand::Help { is_info } => Ok(help(*is_info)),
            GroupCommand::Read(_)
            | GroupCommand::Acknowledge { .. }
            | GroupCommand::Claim { .. }
            | GroupCommand::ClaimNext { .. }
            | GroupCommand::Create { .. }
            | GroupCommand::SetId { .. }
            | GroupCommand::Destroy { .. }
            | GroupCommand::CreateConsumer { .. }
            | GroupCommand::DeleteConsumer { .. } => {
                unreachable!("a write does not reach the reader")
            }
        }
    }

    pub(crate) fn group(&self, key: &Bytes, group: &Bytes) -> Result<Option<&'a Group>, Error> {
        let stream = self.collection::<Stream>(key)?;
        Ok(stream.and_then(|stream| stream.groups.get(group)).map(|group| &**group))
    }
}

fn pending_summary(group: &Group) -> Reply {
    let ends = group.pending(StreamId::MIN).next().zip(group.last_pending());
    let Some((first, last)) = ends else {
        return Reply::Array(vec![Reply::Integer(0), Reply::Nil, Reply::Nil, Reply::NilArray]);
    };
    let consumers = group.consumers().filter(|(_, consumer)| consumer.len() > 0);
    let consumers = consumers.map(|(_, consumer)| {
        let count = Reply::Bulk(Bytes::from(consumer.len().to_string()));
        Reply::Array(vec![Reply::Bulk(consumer.name.clone()), count])
    });
    let consumers = Reply::Array(consumers.collect());
    Reply::Array(vec![Reply::count(group.len()), first.id.into(), last.id.into(), consumers])
}

fn pending_details(group: &Group, query: &PendingQuery, now: Timestamp) -> Reply {
    let PendingQuery { idle_min, start, end, count, consumer } = query;
    let consumer = match consumer.as_ref().map(|name| group.consumer(name)) {
        Some(None) => return Reply::Array(Vec::new()),
        Some(Some((_, consumer))) => Some(consumer),
        None => None,
    };
    let ids = consumer.into_iter().flat_map(|consumer| consumer.pending(*start));
    let of_consumer = ids.filter_map(|id| group.get(id));
    let all = consumer.is_none().then(|| group.pending(*start)).into_iter().flatten();
    let entries = of_consumer.chain(all).take_while(|pending| pending.id <= *end);
    let entries = entries.filter(|pending| now.since(pending.delivered_at) >= *idle_min);
    let entries = entries.take(usize::try_from(*count).unwrap_or(usize::MAX)).map(|pending| {
        Reply::Array(vec![
            pending.id.into(),
            Reply::Bulk(group.name(pending.consumer)),
            Reply::Integer(millis(now.since(pending.delivered_at))),
            Reply::integer(pending.deliveries),
        ])
    });
    Reply::Array(entries.collect())
}

impl Writer<'_> {
    pub(crate) fn stream_group(&mut self, command: &GroupCommand) -> Result<Reply, Error> {
        match command {
            GroupCommand::Read(read) => {
                let reply = self.group_read(read)?;
                self.bind_reader(read);
                Ok(reply.unwrap_or(Reply::NilArray))
            }
            GroupCommand::Acknowledge { key, group, ids } => self.group_ack(key, group, ids),
            GroupCommand::Claim { .. } | GroupCommand::ClaimNext { .. } => {
                self.stream_claim(command)
            }
            GroupCommand::Create { key, group, after, make_stream, read } => {
                self.group_create(key, group, *after, *make_stream, *read)
            }
            GroupCommand::SetId { key, group, after, read } => {
                self.reader().collection::<Stream>(key)?.ok_or_else(no_stream)?;
                let set = self.with_group(key, group, |stream, group| {
                    group.last = id_of(*after, stream);
                    group.read = *read;
                })?;
                set.ok_or_else(|| no_group(NoGroupKind::Group, key, group))?;
                self.notify(key, What::SetGroupId);
                Ok(Reply::Ok)
            }
            GroupCommand::Destroy { key, group } => self.group_destroy(key, group),
            GroupCommand::CreateConsumer { key, group, consumer } => {
                self.reader().collection::<Stream>(key)?.ok_or_else(no_stream)?;
                let now = self.keyspace.now;
                let is_new = self.with_group(key, group, |_, group| {
                    let is_new = group.consumer(consumer).is_none();
                    if is_new {
                        group.add_consumer(consumer.clone(), now);
                    }
                    is_new
                })?;
                let is_new = is_new.ok_or_else(|| no_group(NoGroupKind::Group, key, group))?;
                self.notify_new_consumer(key, is_new);
                Ok(Reply::flag(is_new))
            }
            GroupCommand::DeleteConsumer { key, group, consumer } => {
                self.reader().collection::<Stream>(key)?.ok_or_else(no_stream)?;
                let removed =
                    self.with_group(key, group, |_, group| group.remove_consumer(consumer))?;
                let removed = removed.ok_or_else(|| no_group(NoGroupKind::Group, key, group))?;
                if removed.is_some() {
                    self.unbind_consumers(key, group, std::slice::from_ref(consumer));
                    self.notify(key, What::DeleteConsumer);
                }
                Ok(Reply::count(removed.unwrap_or(0)))
            }
            GroupCommand::Pending { .. }
            | GroupCommand::Stream { .. }
            | GroupCommand::Groups { .. }
            | GroupCommand::Consumers { .. }
            | GroupCommand::Help { .. } => self.reader().stream_group(command),
        }
    }

    /// Edits a group if it exists. This does not count as a change of the key for `WATCH`.
    pub(crate) fn with_group<R>(
        &mut self,
        key: &Bytes,
        name: &Bytes,
        change: impl FnOnce(&Stream, &mut Group) -> R,
    ) -> Result<Option<R>, Error> {
        if self.reader().group(key, name)?.is_none() {
            return Ok(None);
        }
        self.edit(key, IfMissing::Skip, None, |stream: &mut Stream| {
            // Take the group out, so that it and the stream can be borrowed together.
            let mut group = stream.groups.remove(name).unwrap_or_default();
            let result = change(stream, Arc::make_mut(&mut group));
            stream.groups.insert(name.clone(), group);
            Ok((result, Change::Unchanged))
        })
    }

    pub(crate) fn notify_new_consumer(&mut self, key: &Bytes, is_new: bool) {
        if is_new {
            self.notify(key, What::CreateConsumer);
        }
    }

    fn group_ack(&mut self, key: &Bytes, group: &Bytes, ids: &[StreamId]) -> Result<Reply, Error> {
        let existing = self.reader().group(key, group)?;
        if !existing.is_some_and(|group| ids.iter().any(|id| group.get(*id).is_some())) {
            return Ok(Reply::Integer(0));
        }
        let acked = self.with_group(key, group, |_, group| {
            ids.iter().filter(|id| group.remove(**id)).count()
        })?;
        Ok(Reply::count(acked.unwrap_or(0)))
    }

    fn group_create(
        &mut self,
        key: &Bytes,
        name: &Bytes,
        after: After,
        make_stream: bool,
        read: Option<u64>,
    ) -> Result<Reply, Error> {
        if self.reader().group(key, name)?.is_some() {
            return Err(Error::text("BUSYGROUP Consumer Group name already exists"));
        }
        let missing = if make_stream { IfMissing::Create } else { IfMissing::Skip };
        let created = self.edit(key, missing, None, |stream: &mut Stream| {
            let group = Group::new(id_of(after, stream), read);
            stream.groups.insert(name.clone(), Arc::new(group));
            Ok(((), Change::Unchanged))
        })?;
        created.ok_or_else(no_stream)?;
        self.notify(key, What::CreateGroup);
        Ok(Reply::Ok)
    }

    fn group_destroy(&mut self, key: &Bytes, name: &Bytes) -> Result<Reply, Error> {
        self.reader().collection::<Stream>(key)?.ok_or_else(no_stream)?;
        if self.reader().group(key, name)?.is_none() {
            return Ok(Reply::Integer(0));
        }
        let group = self.edit(key, IfMissing::Skip, None, |stream: &mut Stream| {
            Ok((stream.groups.remove(name), Change::Unchanged))
        })?;
        if let Some(group) = group.flatten().filter(|_| !self.can_skip_stakes()) {
            let names: Vec<_> = group.consumers().map(|(_, one)| one.name.clone()).collect();
            self.unbind_consumers(key, name, &names);
        }
        self.notify(key, What::DestroyGroup);
        // Wake the group's blocked consumers, so that they get an error.
        self.keyspace.waits.mark_ready(self.database, key);
        Ok(Reply::Integer(1))
    }
}

fn id_of(after: After, stream: &Stream) -> StreamId {
    match after {
        After::Id(id) => id,
        After::Last | After::AllButNewest => stream.last,
    }
}
