//! Executes the commands of `command/streams/stream.rs`.
//!
//! `entries.rs` stores the entries. Invariant: a new entry's ID is greater than all earlier ones,
//! whatever the clocks say.

use bytes::Bytes;

use super::entries::{EntryIter, Stream};
use crate::command::stream::{After, Trim};
use crate::command::stream_id::NewId;
use crate::command::{Command, Error, Operation, Reply, StreamCommand, StreamId};
use crate::keyspace::answer::LazyReply;
use crate::keyspace::records::access::{Change, IfMissing, Reader, Writer};
use crate::keyspace::records::value::Collection as _;
use crate::keyspace::{Keyspace, What};

impl Keyspace {
    /// Replaces `$` in an `XREAD` with each stream's last ID, before the client starts to wait.
    pub fn fix_last_ids(&self, operation: &mut Operation) {
        let Operation { database, command, .. } = operation;
        if let Command::Stream(StreamCommand::Read { streams, .. }) = command {
            let reader =
                Reader { keyspace: self, database: *database, at: self.now, context: None };
            for (key, after) in streams.iter_mut().filter(|(_, after)| *after == After::Last) {
                let stream = reader.collection::<Stream>(key).ok().flatten();
                *after = After::Id(stream.map_or(StreamId::MIN, |stream| stream.last));
            }
        }
    }
}

impl Reader<'_> {
    pub(crate) fn stream(&self, command: &StreamCommand) -> Result<Reply, Error> {
        match command {
            StreamCommand::Length { key } => {
                Ok(Reply::count(self.collection::<Stream>(key)?.map_or(0, Stream::len)))
            }
            StreamCommand::Range { .. } | StreamCommand::Read { .. } => {
                let lazy = self.lazy_stream_reply(command);
                Ok(lazy.expect("these are gathered")?.reply())
            }
            StreamCommand::Group(command) => self.stream_group(command),
            StreamCommand::Add { .. }
            | StreamCommand::Delete { .. }
            | StreamCommand::Trim { .. }
            | StreamCommand::Remove(_)
            | StreamCommand::SetId { .. } => unreachable!("a write does not reach the reader"),
        }
    }

    /// Returns a lazy reply for range reads and `XREAD`, which can return any number of entries.
    pub(crate) fn lazy_stream_reply(
        &self,
        command: &StreamCommand,
    ) -> Option<Result<LazyReply, Error>> {
        if let StreamCommand::Range { key, start, end, is_reversed, count } = command {
            Some(self.stream_range(key, (*start, *end), *is_reversed, *count))
        } else if let StreamCommand::Read { streams, count, .. } = command {
            Some(self.stream_read(streams, *count))
        } else {
            None
        }
    }

    fn stream_range(
        &self,
        key: &Bytes,
        (start, end): (StreamId, StreamId),
        is_reversed: bool,
        count: Option<u64>,
    ) -> Result<LazyReply, Error> {
        let stream = self.shared_stream(key)?;
        if stream.is_some() && count == Some(0) {
            return Ok(LazyReply::new(|_| Reply::NilArray, std::iter::empty()));
        }
        let stream = stream.cloned().unwrap_or_default();
        let walk =
            EntryIter::new(stream, start, end, is_reversed).take(count_limit(count.unwrap_or(0)));
        Ok(LazyReply::new(Reply::Array, walk.map(|(_, entry)| Some(entry))))
    }

    fn stream_read(&self, streams: &[(Bytes, After)], count: u64) -> Result<LazyReply, Error> {
        let mut walks = Vec::new();
        for (key, after) in streams {
            let Some(stream) = self.shared_stream(key)? else { continue };
            let start = match after {
                After::Id(id) => id.next().filter(|start| *start <= stream.last),
                After::Last => None,
                After::AllButNewest => stream.last_id(),
            };
            if let Some(start) = start {
                let walk = EntryIter::new(stream.clone(), start, StreamId::MAX, false);
                walks.push((walk.take(count_limit(count)), key.clone()));
            }
        }
        // Each key follows its entries, as `group_by_key` expects.
        let parts = walks.into_iter().flat_map(|(walk, key)| {
            walk.map(|(_, entry)| Some(entry)).chain(std::iter::once(Some(Reply::Bulk(key))))
        });
        Ok(LazyReply::new(group_by_key, parts))
    }
}

/// Converts a `COUNT` argument to a limit; 0 means unlimited.
pub(crate) fn count_limit(count: u64) -> usize {
    usize::try_from(count).ok().filter(|count| *count > 0).unwrap_or(usize::MAX)
}

/// Builds the `XREAD` reply from runs of entries, each followed by its key.
fn group_by_key(parts: Vec<Reply>) -> Reply {
    let mut streams = Vec::new();
    let mut entries = Vec::new();
    for part in parts {
        if !matches!(part, Reply::Bulk(_)) {
            entries.push(part);
        } else if !entries.is_empty() {
            streams.extend([part, Reply::Array(std::mem::take(&mut entries))]);
        }
    }
    if streams.is_empty() { Reply::NilArray } else { Reply::Keyed(streams) }
}

impl Writer<'_> {
    pub(crate) fn stream(&mut self, command: &StreamCommand) -> Result<Reply, Error> {
        match command {
            StreamCommand::Add { key, id, fields, trim, only_existing } => {
                let missing = if *only_existing { IfMissing::Skip } else { IfMissing::Create };
                self.stream_add(key, *id, fields, *trim, missing)
            }
            StreamCommand::Delete { key, ids } => self.stream_delete(key, ids),
            StreamCommand::Remove(removal) => self.stream_remove(removal),
            StreamCommand::Trim { key, trim } => {
                let trimmed = self.edit(key, IfMissing::Skip, None, |stream: &mut Stream| {
                    let (count, freed) = stream.trim(*trim);
                    Ok(((count, freed), Change::when(count > 0)))
                })?;
                let (count, freed) = trimmed.unwrap_or_default();
                self.finish_trim(key, count, freed);
                Ok(Reply::count(count))
            }
            StreamCommand::SetId { key, last, added, deleted } => {
                let set = self.edit(key, IfMissing::Skip, Some(What::SetStreamId), |stream| {
                    set_id(stream, *last, *added, *deleted)?;
                    Ok(((), Change::Changed))
                })?;
                set.map_or(Err(Error::NoSuchKey), |()| Ok(Reply::Ok))
            }
            StreamCommand::Group(command) => self.stream_group(command),
            StreamCommand::Length { .. }
            | StreamCommand::Range { .. }
            | StreamCommand::Read { .. } => self.reader().stream(command),
        }
    }

    fn stream_add(
        &mut self,
        key: &Bytes,
        id: NewId,
        fields: &[(Bytes, Bytes)],
        trim: Option<Trim>,
        missing: IfMissing,
    ) -> Result<Reply, Error> {
        let (_, now) = self.clocks().steady_and_unix();
        let added = self.edit(key, missing, None, |stream: &mut Stream| {
            let id = next_id(stream.last, id, now.as_millis())?;
            stream.push(id, fields);
            let trimmed = trim.map(|trim| stream.trim(trim));
            Ok(((id, trimmed), Change::Changed))
        })?;
        let Some((id, trimmed)) = added else { return Ok(Reply::Nil) };
        self.notify(key, What::AddEntry);
        if let Some((count, freed)) = trimmed {
            self.finish_trim(key, count, freed);
        }
        self.keyspace.waits.mark_ready(self.database, key);
        self.keyspace.grown_streams.insert(self.database, key);
        Ok(id.into())
    }

    fn stream_delete(&mut self, key: &Bytes, ids: &[StreamId]) -> Result<Reply, Error> {
        let existing = self.reader().collection::<Stream>(key)?;
        if !existing.is_some_and(|stream| ids.iter().any(|id| stream.contains(*id))) {
            return Ok(Reply::Integer(0));
        }
        let what = Some(What::DeleteEntries);
        let deleted = self.edit(key, IfMissing::Skip, what, |stream: &mut Stream| {
            let mut count = 0;
            for id in ids {
                if stream.remove(*id) {
                    stream.deleted = stream.deleted.max(*id);
                    count += 1;
                }
            }
            Ok((count, Change::Changed))
        })?;
        Ok(Reply::count(deleted.unwrap_or(0)))
    }

    fn finish_trim(&mut self, key: &Bytes, count: usize, freed: Option<Stream>) {
        if count > 0 {
            self.notify(key, What::TrimEntries);
        }
        if let Some(freed) = freed {
            self.keyspace.removed.add_value(freed.into_value());
        }
    }
}

/// Returns the ID for a new entry after `last`. `now` is in Unix milliseconds.
fn next_id(last: StreamId, id: NewId, now: u64) -> Result<StreamId, Error> {
    let next = last.next().ok_or(Error::text(
        "ERR The stream has exhausted the last possible ID, unable to add more items",
    ))?;
    let id = match id {
        NewId::Next => next.max(StreamId { millis: now, number: 0 }),
        // Continue the sequence, unless it would overflow into the next millisecond.
        NewId::Within(millis) if last.millis == millis && next.millis == millis => next,
        NewId::Within(millis) => StreamId { millis, number: 0 },
        NewId::Exactly(id) => id,
    };
    if id > last {
        return Ok(id);
    }
    Err(Error::text(
        "ERR The ID specified in XADD is equal or smaller than the target stream top item",
    ))
}

fn set_id(
    stream: &mut Stream,
    last: StreamId,
    added: Option<u64>,
    deleted: Option<StreamId>,
) -> Result<(), Error> {
    let error = if last < stream.deleted {
        Some("ERR The ID specified in XSETID is smaller than current max_deleted_entry_id")
    } else if stream.last_id().is_some_and(|top| last < top) {
        Some("ERR The ID specified in XSETID is smaller than the target stream top item")
    } else if stream.len() > 0 && added.is_some_and(|added| added < stream.len() as u64) {
        Some("ERR The entries_added specified in XSETID is smaller than the target stream length")
    } else {
        None
    };
    if let Some(text) = error {
        return Err(Error::text(text));
    }
    stream.last = last;
    stream.added = added.unwrap_or(stream.added);
    stream.deleted = deleted.unwrap_or(stream.deleted);
    Ok(())
}
