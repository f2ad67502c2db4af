//! Executes the commands of `command/lists/list.rs`.
//!
//! The blocking ones are in `waits/blocking.rs`. Invariant: a command that changes nothing does not
//! copy a list that a snapshot shares.

use std::ops::Range;

use bytes::Bytes;
use quorate_base::ids::WaitId;

use crate::command::list::End;
use crate::command::{Error, ListCommand, Reply};
use crate::keyspace::What;
use crate::keyspace::answer::LazyReply;
use crate::keyspace::collections::element::Element;
use crate::keyspace::records::access::{Change, IfMissing, Reader, Writer};
use crate::keyspace::records::value::{Collection, List};

impl Reader<'_> {
    pub(crate) fn list(&self, command: &ListCommand) -> Result<Reply, Error> {
        match command {
            ListCommand::Length { key } => {
                Ok(Reply::count(self.collection::<List>(key)?.map_or(0, List::len)))
            }
            ListCommand::Range { key, start, stop } => {
                Ok(self.list_range(key, *start, *stop)?.reply())
            }
            ListCommand::Index { key, index } => {
                let Some(list) = self.collection::<List>(key)? else {
                    return Ok(Reply::Nil);
                };
                let pos = resolve_index(index.ok_or(Error::NotInteger)?, list.len());
                Ok(Reply::bulk_or_nil(pos.and_then(|pos| list.get(pos)).map(Element::bytes)))
            }
            ListCommand::Position { key, element, rank, count, compared_max } => {
                let Some(list) = self.collection::<List>(key)? else {
                    return Ok(count.map_or(Reply::Nil, |_| Reply::Array(Vec::new())));
                };
                let mut matches = positions(list, element, *rank, *compared_max);
                Ok(match count {
                    None => matches.next().map_or(Reply::Nil, Reply::count),
                    Some(0) => Reply::Array(matches.map(Reply::count).collect()),
                    Some(count) => {
                        let count = usize::try_from(*count).unwrap_or(usize::MAX);
                        Reply::Array(matches.take(count).map(Reply::count).collect())
                    }
                })
            }
            ListCommand::Push { .. }
            | ListCommand::Pop { .. }
            | ListCommand::PopFirst { .. }
            | ListCommand::Move { .. }
            | ListCommand::Set { .. }
            | ListCommand::Insert { .. }
            | ListCommand::Remove { .. }
            | ListCommand::Trim { .. }
            | ListCommand::Blocking(_)
            | ListCommand::EndWait { .. }
            | ListCommand::Claim(_)
            | ListCommand::Settle { .. } => unreachable!("a write does not reach the reader"),
        }
    }

    pub(crate) fn list_range(&self, key: &[u8], start: i64, stop: i64) -> Result<LazyReply, Error> {
        let list = self.collection::<List>(key)?.cloned().unwrap_or_default();
        let indexes = range(start, stop, list.len());
        let buffer = (indexes.len() > list.len() / 2).then(|| list.buffer()).flatten();
        let elements =
            indexes.map(move |pos| Some(Reply::Bulk(list.get(pos)?.bytes_in(buffer.as_ref()))));
        Ok(LazyReply::new(Reply::Array, elements))
    }
}

impl Writer<'_> {
    /// Applies a list command. A blocking command waits only if `self.waiter` is set, so never in a
    /// transaction. Waits that the command itself ends (`CLIENT UNBLOCK`, a timeout) are pushed to
    /// `served`.
    pub(crate) fn list(
        &mut self,
        command: &ListCommand,
        served: &mut Vec<(WaitId, Reply)>,
    ) -> Result<Reply, Error> {
        match command {
            ListCommand::Push { key, elements, end, only_existing } => {
                let missing = if *only_existing { IfMissing::Skip } else { IfMissing::Create };
                self.list_push(key, elements, *end, missing)
            }
            ListCommand::Pop { key, end, count } => self.list_pop(key, *end, *count),
            ListCommand::PopFirst { keys, end, count } => {
                Ok(self.list_pop_first(keys, *end, *count)?.unwrap_or(Reply::NilArray))
            }
            ListCommand::Move { source, destination, from, to } => {
                Ok(Reply::bulk_or_nil(self.list_move(source, destination, *from, *to)?))
            }
            ListCommand::Set { key, index, element } => self.list_set(key, *index, element),
            ListCommand::Insert { key, after, pivot, element } => {
                self.list_insert(key, *after, pivot, element)
            }
            ListCommand::Remove { key, count, element } => self.list_remove(key, *count, element),
            ListCommand::Trim { key, start, stop } => self.list_trim(key, *start, *stop),
            ListCommand::Blocking(command) => self.blocking(command),
            ListCommand::EndWait { wait, unblocked } => {
                Ok(self.end_wait(*wait, *unblocked, served))
            }
            ListCommand::Claim(command) => self.claim(command, served),
            ListCommand::Settle { confirmed, abandoned } => {
                Ok(self.settle(confirmed, abandoned, served))
            }
            ListCommand::Length { .. }
            | ListCommand::Range { .. }
            | ListCommand::Index { .. }
            | ListCommand::Position { .. } => self.reader().list(command),
        }
    }

    pub(crate) fn list_push(
        &mut self,
        key: &Bytes,
        elements: &[Bytes],
        end: End,
        missing: IfMissing,
    ) -> Result<Reply, Error> {
        let len = self.edit(key, missing, Some(push_event(end)), |list: &mut List| {
            list.push(end, elements);
            Ok((list.len(), Change::Changed))
        })?;
        Ok(Reply::count(len.unwrap_or(0)))
    }

    fn list_pop(&mut self, key: &Bytes, end: End, count: Option<u64>) -> Result<Reply, Error> {
        if self.reader().collection::<List>(key)?.is_none() {
            return Ok(if count.is_some() { Reply::NilArray } else { Reply::Nil });
        }
        let items = self.list_take(key, end, count.unwrap_or(1))?;
        Ok(match count {
            None => items.into_iter().next().unwrap_or(Reply::Nil),
            Some(_) => Reply::Array(items),
        })
    }

    fn list_take(&mut self, key: &Bytes, end: End, count: u64) -> Result<Vec<Reply>, Error> {
        if count == 0 {
            return Ok(Vec::new());
        }
        let items = self.edit(key, IfMissing::Skip, Some(pop_event(end)), |list: &mut List| {
            let items = list.pop(end, usize::try_from(count).unwrap_or(usize::MAX));
            Ok((items.into_iter().map(Reply::Bulk).collect(), Change::Changed))
        })?;
        Ok(items.unwrap_or_default())
    }

    /// Pops up to `count` elements from the first existing list and returns them with its key.
    pub(crate) fn list_pop_first(
        &mut self,
        keys: &[Bytes],
        end: End,
        count: u64,
    ) -> Result<Option<Reply>, Error> {
        for key in keys {
            if self.reader().collection::<List>(key)?.is_some() {
                let items = Reply::Array(self.list_take(key, end, count)?);
                return Ok(Some(Reply::Array(vec![Reply::Bulk(key.clone()), items])));
            }
        }
        Ok(None)
    }

    /// Pops one element from the first existing list and returns it with its key.
    pub(crate) fn list_pop_one(
        &mut self,
        keys: &[Bytes],
        end: End,
    ) -> Result<Option<Reply>, Error> {
        for key in keys {
            if self.reader().collection::<List>(key)?.is_some() {
                let mut reply = vec![Reply::Bulk(key.clone())];
                reply.extend(self.list_take(key, end, 1)?);
                return Ok(Some(Reply::Array(reply)));
            }
        }
        Ok(None)
    }

    /// Moves one element. As in Redis, a missing source is detected before a wrong destination
    /// type.
    pub(crate) fn list_move(
        &mut self,
        source: &Bytes,
        destination: &Bytes,
        from: End,
        to: End,
    ) -> Result<Option<Bytes>, Error> {
        let reader = self.reader();
        if reader.collection::<List>(source)?.is_none() {
            return Ok(None);
        }
        reader.collection::<List>(destination)?;
        let moved = self.edit(source, IfMissing::Skip, None, |list: &mut List| {
            let mut moved = list.pop(from, 1);
            if source == destination {
                list.push(to, &moved);
            }
            Ok((moved.pop(), Change::Changed))
        })?;
        let moved = moved.flatten();
        if let Some(element) = moved.clone().filter(|_| source != destination) {
            self.list_push(destination, &[element], to, IfMissing::Create)?;
        } else {
            self.notify(source, push_event(to));
        }
        self.notify(source, pop_event(from));
        if self.reader().record(source).is_none() {
            self.notify(source, What::Delete);
        }
        Ok(moved)
    }

    fn list_set(
        &mut self,
        key: &Bytes,
        index: Option<i64>,
        element: &Bytes,
    ) -> Result<Reply, Error> {
        let list = self.reader().collection::<List>(key)?.ok_or(Error::NoSuchKey)?;
        let index = index.ok_or(Error::NotInteger)?;
        let pos = resolve_index(index, list.len()).ok_or(Error::IndexOutOfRange)?;
        self.edit(key, IfMissing::Skip, Some(What::SetElement), |list: &mut List| {
            list.replace(pos, element).ok_or(Error::IndexOutOfRange)?;
            Ok(((), Change::Changed))
        })?;
        Ok(Reply::Ok)
    }

    fn list_insert(
        &mut self,
        key: &Bytes,
        after: bool,
        pivot: &Bytes,
        element: &Bytes,
    ) -> Result<Reply, Error> {
        let Some(list) = self.reader().collection::<List>(key)? else {
            return Ok(Reply::Integer(0));
        };
        let Some(pos) = list.iter().position(|item| *item == **pivot) else {
            return Ok(Reply::Integer(-1));
        };
        let len = self.edit(key, IfMissing::Skip, Some(What::Insert), |list: &mut List| {
            list.insert(pos.saturating_add(usize::from(after)).min(list.len()), element);
            Ok((list.len(), Change::Changed))
        })?;
        Ok(Reply::count(len.unwrap_or(0)))
    }

    fn list_remove(&mut self, key: &Bytes, count: i64, element: &Bytes) -> Result<Reply, Error> {
        let list = self.reader().collection::<List>(key)?;
        let elements = list.into_iter().flat_map(List::iter);
        let equal = elements.filter(|equal| **equal == **element).count();
        if equal == 0 {
            return Ok(Reply::Integer(0));
        }
        let limit = usize::try_from(count.unsigned_abs()).unwrap_or(usize::MAX);
        let removed = if limit == 0 { equal } else { equal.min(limit) };
        // A negative count removes from the right, so skip the leading matches.
        let mut to_skip = if count < 0 { equal.saturating_sub(removed) } else { 0 };
        let mut to_remove = removed;
        self.edit(key, IfMissing::Skip, Some(What::RemoveElements), |list: &mut List| {
            list.retain(|item| {
                if *item != **element || to_remove == 0 {
                    return true;
                }
                if to_skip > 0 {
                    to_skip -= 1;
                    return true;
                }
                to_remove -= 1;
                false
            });
            Ok(((), Change::Changed))
        })?;
        Ok(Reply::count(removed))
    }

    fn list_trim(&mut self, key: &Bytes, start: i64, stop: i64) -> Result<Reply, Error> {
        let Some(list) = self.reader().collection::<List>(key)? else {
            return Ok(Reply::Ok);
        };
        let kept = range(start, stop, list.len());
        if kept.len() < list.len() {
            let ends = self.edit(key, IfMissing::Skip, Some(What::Trim), |list: &mut List| {
                Ok((list.trim(kept), Change::Changed))
            })?;
            let ends = ends.flatten().into_iter().flatten().map(Collection::into_value);
            ends.for_each(|end| self.keyspace.removed.add_value(end));
        } else {
            self.notify(key, What::Trim);
        }
        Ok(Reply::Ok)
    }
}

const fn push_event(end: End) -> What {
    match end {
        End::Left => What::PushLeft,
        End::Right => What::PushRight,
    }
}

const fn pop_event(end: End) -> What {
    match end {
        End::Left => What::PopLeft,
        End::Right => What::PopRight,
    }
}

/// Converts a possibly negative index to a position, or `None` if it is out of range.
fn resolve_index(index: i64, len: usize) -> Option<usize> {
    let pos = if index < 0 {
        len.checked_sub(usize::try_from(index.unsigned_abs()).ok()?)?
    } else {
        usize::try_from(index).ok()?
    };
    (pos < len).then_some(pos)
}

/// Converts inclusive, possibly negative indexes to a range within `0..len`.
pub(crate) fn range(start: i64, stop: i64, len: usize) -> Range<usize> {
    let from_left = |index: i64| {
        let offset = usize::try_from(index.unsigned_abs()).unwrap_or(usize::MAX);
        if index < 0 { len.checked_sub(offset) } else { Some(offset) }
    };
    let start = from_left(start).unwrap_or(0);
    let end = from_left(stop).map_or(0, |stop| stop.saturating_add(1).min(len));
    start.min(end)..end
}

/// Returns the positions of `element` from the `rank`th match on, from the right if negative.
fn positions<'a>(
    list: &'a List,
    element: &'a Bytes,
    rank: i64,
    compared_max: u64,
) -> impl Iterator<Item = usize> + use<'a> {
    let len = list.len();
    let compared_max = usize::try_from(compared_max).ok().filter(|limit| *limit > 0);
    let to_skip = rank.unsigned_abs().saturating_sub(1);
    (0..len)
        .map(move |step| if rank < 0 { len - 1 - step } else { step })
        .take(compared_max.unwrap_or(usize::MAX))
        .filter(move |pos| list.get(*pos) == Some(Element::Shared(element)))
        .skip(usize::try_from(to_skip).unwrap_or(usize::MAX))
}
