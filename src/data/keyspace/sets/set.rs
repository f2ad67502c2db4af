//! Executes the commands of `command/sets/set.rs`.
//!
//! Invariant: a command that changes nothing does not copy a set that a snapshot shares.

use bytes::Bytes;

use crate::command::scan::Page;
use crate::command::{Error, Reply, SetCommand};
use crate::keyspace::What;
use crate::keyspace::answer::LazyReply;
use crate::keyspace::collections::{sample, walk};
use crate::keyspace::records::access::{Change, IfMissing, Reader, Writer};
use crate::keyspace::records::value::Set;

impl Reader<'_> {
    pub(crate) fn set(&self, command: &SetCommand) -> Result<Reply, Error> {
        match command {
            SetCommand::Members { key } => Ok(self.set_members(key)?.reply()),
            SetCommand::Contains { key, member } => Ok(Reply::flag(self.has_member(key, member)?)),
            SetCommand::ContainsEach { key, members } => {
                let set = self.collection::<Set>(key)?;
                let has = |member: &Bytes| set.is_some_and(|set| set.contains(member));
                Ok(Reply::Array(members.iter().map(has).map(Reply::flag).collect()))
            }
            SetCommand::Length { key } => {
                Ok(Reply::count(self.collection::<Set>(key)?.map_or(0, Set::len)))
            }
            SetCommand::Random { key, count: None } => self.set_random(key),
            SetCommand::Random { key, count: Some(count) } => {
                Ok(self.set_sample(key, *count)?.reply())
            }
            SetCommand::Scan { key, page } => Ok(self.set_scan(key, page)?.reply()),
            SetCommand::Algebra(command) => self.set_algebra(command),
            SetCommand::Add { .. }
            | SetCommand::Remove { .. }
            | SetCommand::Pop { .. }
            | SetCommand::Move { .. } => unreachable!("a write does not reach the reader"),
        }
    }

    /// Returns a lazy reply if the result of `command` is unbounded.
    pub(crate) fn lazy_set_reply(&self, command: &SetCommand) -> Option<Result<LazyReply, Error>> {
        if let SetCommand::Members { key } = command {
            Some(self.set_members(key))
        } else if let SetCommand::Random { key, count: Some(count) } = command {
            Some(self.set_sample(key, *count))
        } else if let SetCommand::Scan { key, page } = command {
            Some(self.set_scan(key, page))
        } else if let SetCommand::Algebra(command) = command {
            self.lazy_algebra_reply(command)
        } else {
            None
        }
    }

    fn has_member(&self, key: &[u8], member: &[u8]) -> Result<bool, Error> {
        Ok(self.collection::<Set>(key)?.is_some_and(|set| set.contains(member)))
    }

    fn set_members(&self, key: &[u8]) -> Result<LazyReply, Error> {
        let set = self.collection::<Set>(key)?.cloned().unwrap_or_default();
        let members = set.into_shared().map(|member| member.map(Reply::Bulk));
        Ok(LazyReply::new(Reply::Set, members))
    }

    fn set_random(&self, key: &Bytes) -> Result<Reply, Error> {
        let set = self.collection::<Set>(key)?;
        Ok(Reply::bulk_or_nil(set.and_then(|set| set.at(self.random().below(set.len())))))
    }

    fn set_sample(&self, key: &Bytes, count: i64) -> Result<LazyReply, Error> {
        let set = self.collection::<Set>(key)?.cloned().unwrap_or_default();
        let random = self.random();
        let len = set.len();
        let wanted = count.unsigned_abs();
        let member = move |pos| set.at(pos).map(Reply::Bulk);
        Ok(if count < 0 && len > 0 {
            let members = sample::repeated(random, len, wanted, move |pos| [member(pos), None]);
            LazyReply::new(Reply::Array, members)
        } else {
            LazyReply::new(Reply::Array, sample::distinct(random, len, wanted).map(member))
        })
    }

    fn set_scan(&self, key: &Bytes, page: &Page) -> Result<LazyReply, Error> {
        let set = self.collection::<Set>(key)?.cloned().unwrap_or_default();
        let is_one_page = matches!(set, Set::Integers(_)) || set.len() <= walk::ONE_PAGE_MAX;
        let len = set.len();
        let member = move |pos| set.at(pos).map(|member| [member]);
        Ok(walk::scan_page(page, len, is_one_page, member))
    }
}

impl Writer<'_> {
    pub(crate) fn set(&mut self, command: &SetCommand) -> Result<Reply, Error> {
        match command {
            SetCommand::Add { key, members } => self.set_add(key, members),
            SetCommand::Remove { key, members } => self.set_remove(key, members),
            SetCommand::Pop { key, count: None } => self.set_pop_one(key),
            SetCommand::Pop { key, count: Some(count) } => self.set_pop(key, *count),
            SetCommand::Move { source, destination, member } => {
                self.set_move(source, destination, member)
            }
            SetCommand::Algebra(command) => self.set_algebra(command),
            SetCommand::Members { .. }
            | SetCommand::Contains { .. }
            | SetCommand::ContainsEach { .. }
            | SetCommand::Length { .. }
            | SetCommand::Random { .. }
            | SetCommand::Scan { .. } => self.reader().set(command),
        }
    }

    fn set_add(&mut self, key: &Bytes, members: &[Bytes]) -> Result<Reply, Error> {
        self.will_edit(key, members);
        let existing = self.reader().collection::<Set>(key)?;
        if !self.can_skip_stakes() {
            return self.set_add_bound(key, members);
        }
        if existing.is_some_and(|set| members.iter().all(|member| set.contains(member))) {
            return Ok(Reply::Integer(0));
        }
        let added =
            self.edit(key, IfMissing::Create, Some(What::AddMembers), |set: &mut Set| {
                let added = members.iter().filter(|member| set.insert(member)).count();
                Ok((added, Change::when(added > 0)))
            })?;
        Ok(Reply::count(added.unwrap_or(0)))
    }

    /// Adds members one at a time, because each may be new, held by others, or unbound.
    fn set_add_bound(&mut self, key: &Bytes, members: &[Bytes]) -> Result<Reply, Error> {
        let mut added = 0_usize;
        for member in members {
            let is_new = !self.reader().has_member(key, member)?;
            if is_new {
                self.edit(key, IfMissing::Create, None, |set: &mut Set| {
                    Ok(((), Change::when(set.insert(member))))
                })?;
            }
            self.bind_member(key, member, is_new);
            added = added.saturating_add(usize::from(is_new));
        }
        if added > 0 {
            self.notify(key, What::AddMembers);
        }
        Ok(Reply::count(added))
    }

    fn set_remove(&mut self, key: &Bytes, members: &[Bytes]) -> Result<Reply, Error> {
        let existing = self.reader().collection::<Set>(key)?;
        if !existing.is_some_and(|set| members.iter().any(|member| set.contains(member))) {
            return Ok(Reply::Integer(0));
        }
        self.will_edit(key, members);
        let removed =
            self.edit(key, IfMissing::Skip, Some(What::RemoveMembers), |set: &mut Set| {
                let removed = members.iter().filter(|member| set.remove(member)).count();
                Ok((removed, Change::when(removed > 0)))
            })?;
        members.iter().for_each(|member| self.unbind(key, member));
        Ok(Reply::count(removed.unwrap_or(0)))
    }

    fn set_pop_one(&mut self, key: &Bytes) -> Result<Reply, Error> {
        let mut random = self.random();
        let popped = self.edit(key, IfMissing::Skip, Some(What::PopMembers), |set: &mut Set| {
            let member = set.take_at(random.below(set.len()));
            let change = Change::when(member.is_some());
            Ok((member, change))
        })?;
        let popped = popped.flatten();
        popped.iter().for_each(|member| self.note_popped(key, member));
        Ok(Reply::bulk_or_nil(popped))
    }

    fn set_pop(&mut self, key: &Bytes, count: u64) -> Result<Reply, Error> {
        let Some(set) = self.reader().collection::<Set>(key)?.filter(|_| count > 0) else {
            return Ok(Reply::Set(Vec::new()));
        };
        let count = usize::try_from(count).unwrap_or(usize::MAX);
        if count >= set.len() {
            let all = set.iter().map(Reply::Bulk).collect();
            self.notify(key, What::PopMembers);
            self.delete(key);
            return Ok(Reply::Set(all));
        }
        let mut random = self.random();
        let popped = self.edit(key, IfMissing::Skip, Some(What::PopMembers), |set: &mut Set| {
            let take = |_| set.take_at(random.below(set.len()));
            Ok(((0..count).filter_map(take).collect::<Vec<_>>(), Change::Changed))
        })?;
        let popped = popped.unwrap_or_default();
        popped.iter().for_each(|member| self.note_popped(key, member));
        Ok(Reply::Set(popped.into_iter().map(Reply::Bulk).collect()))
    }

    fn note_popped(&mut self, key: &Bytes, member: &Bytes) {
        self.keyspace.follows.removed(self.database, key, member, Some(Bytes::new()));
        self.unbind(key, member);
    }

    /// As in Redis, a missing source is detected before the destination's type is checked.
    fn set_move(
        &mut self,
        source: &Bytes,
        destination: &Bytes,
        member: &Bytes,
    ) -> Result<Reply, Error> {
        let reader = self.reader();
        let Some(from) = reader.collection::<Set>(source)? else {
            return Ok(Reply::Integer(0));
        };
        reader.collection::<Set>(destination)?;
        if !from.contains(member) {
            return Ok(Reply::Integer(0));
        }
        if source != destination {
            self.set_remove(source, std::slice::from_ref(member))?;
            self.set_add(destination, std::slice::from_ref(member))?;
        }
        Ok(Reply::Integer(1))
    }
}
