//! Executes the commands of `command/strings/string.rs`.
//!
//! Invariant: no stored string exceeds the value size limit.

use bytes::{Bytes, BytesMut};

use crate::command::hyperloglog::HyperLogLogCommand;
use crate::command::string::{Condition, Lifetime};
use crate::command::{Error, Reply, StringCommand};
use crate::keyspace::What;
use crate::keyspace::collections::text::Text;
use crate::keyspace::records::access::{Change, Reader, Writer};
use crate::keyspace::records::value::Value;

impl Reader<'_> {
    pub(crate) fn string(&self, command: &StringCommand) -> Result<Reply, Error> {
        match command {
            StringCommand::Get { key } => Ok(Reply::bulk_or_nil(self.text(key)?.map(Text::bytes))),
            StringCommand::GetMany { keys } => {
                let value = |key: &Bytes| self.text(key).ok().flatten().map(Text::bytes);
                Ok(Reply::Array(keys.iter().map(value).map(Reply::bulk_or_nil).collect()))
            }
            StringCommand::Length { key } => {
                Ok(Reply::count(self.text(key)?.map_or(0, |text| text.len())))
            }
            StringCommand::GetRange { key, start, end } => {
                let value = self.text(key)?.map(Text::bytes).unwrap_or_default();
                Ok(Reply::Bulk(substring(&value, *start, *end)))
            }
            StringCommand::Common(common) => Ok(self.common(common)?.reply()),
            StringCommand::Conditional(command) => self.conditional(command),
            StringCommand::HyperLogLog(HyperLogLogCommand::Count { keys }) => {
                Ok(self.count_distinct(keys)?.reply())
            }
            StringCommand::Set { .. }
            | StringCommand::SetNew { .. }
            | StringCommand::Take { .. }
            | StringCommand::GetAndExpire { .. }
            | StringCommand::SetMany { .. }
            | StringCommand::SetManyNew { .. }
            | StringCommand::Append { .. }
            | StringCommand::HyperLogLog(_)
            | StringCommand::SetRange { .. } => {
                unreachable!("a write does not reach the reader")
            }
        }
    }

    pub(super) fn meets(&self, key: &[u8], condition: Condition) -> bool {
        match condition {
            Condition::Always => true,
            Condition::Missing => self.record(key).is_none(),
            Condition::Present => self.record(key).is_some(),
        }
    }

    pub(crate) fn text(&self, key: &[u8]) -> Result<Option<&Text>, Error> {
        match self.record(key).map(|record| &record.value) {
            None => Ok(None),
            Some(Value::String(text)) => Ok(Some(text)),
            Some(_) => Err(Error::WrongType),
        }
    }
}

impl Writer<'_> {
    pub(crate) fn string(&mut self, command: &StringCommand) -> Result<Reply, Error> {
        match command {
            StringCommand::Set { key, value, condition, lifetime, reply_old } => {
                self.string_set(key, value, *condition, *lifetime, *reply_old)
            }
            StringCommand::SetNew { key, value } => {
                self.string_set_many_new(std::slice::from_ref(&(key.clone(), value.clone())))
            }
            StringCommand::Take { key } => {
                let value = self.reader().text(key)?.map(Text::bytes);
                self.delete(key);
                Ok(Reply::bulk_or_nil(value))
            }
            StringCommand::GetAndExpire { key, expiry } => {
                let value = self.reader().text(key)?.map(Text::bytes);
                self.set_deadline(key, expiry.map(|expiry| self.clocks().deadline(expiry)));
                Ok(Reply::bulk_or_nil(value))
            }
            StringCommand::SetMany { pairs } => {
                self.check_pairs(pairs)?;
                self.put_pairs(pairs);
                Ok(Reply::Ok)
            }
            StringCommand::SetManyNew { pairs } => self.string_set_many_new(pairs),
            StringCommand::Append { key, value } => self.string_append(key, value),
            StringCommand::Conditional(command) => self.conditional(command),
            StringCommand::HyperLogLog(command) => self.hyperloglog(command),
            StringCommand::SetRange { key, offset, value } => {
                self.string_set_range(key, *offset, value)
            }
            StringCommand::Get { .. }
            | StringCommand::GetMany { .. }
            | StringCommand::Length { .. }
            | StringCommand::GetRange { .. }
            | StringCommand::Common(_) => self.reader().string(command),
        }
    }

    pub(super) fn string_set(
        &mut self,
        key: &Bytes,
        value: &Bytes,
        condition: Condition,
        lifetime: Lifetime,
        reply_old: bool,
    ) -> Result<Reply, Error> {
        self.check_size(value.len() as u64)?;
        let old = match reply_old {
            true => self.reader().text(key)?.map(Text::bytes),
            false => None,
        };
        let is_met = self.reader().meets(key, condition);
        if is_met {
            let deadline = match lifetime {
                Lifetime::Endless => None,
                Lifetime::Keep => self.reader().record(key).and_then(|record| record.deadline()),
                Lifetime::Until(expiry) => Some(self.clocks().deadline(expiry)),
            };
            // An already expired value is not stored, but emits the same events as in Redis.
            let is_due = deadline.is_some_and(|deadline| self.clocks().has_passed(deadline));
            if is_due && self.reader().record(key).is_none() {
                self.remove(key);
                self.notify(key, What::New);
            }
            self.put_text(key, value.into(), deadline);
            self.notify(key, What::Set);
            if matches!(lifetime, Lifetime::Until(_)) {
                self.notify(key, What::Expire);
            }
            if is_due {
                self.notify(key, What::Expired);
            }
        }
        Ok(match (reply_old, is_met) {
            (true, _) => Reply::bulk_or_nil(old),
            (false, true) => Reply::Ok,
            (false, false) => Reply::Nil,
        })
    }

    fn string_set_many_new(&mut self, pairs: &[(Bytes, Bytes)]) -> Result<Reply, Error> {
        self.check_pairs(pairs)?;
        let reader = self.reader();
        let is_new = pairs.iter().all(|(key, _)| reader.record(key).is_none());
        if is_new {
            self.put_pairs(pairs);
        }
        Ok(Reply::flag(is_new))
    }

    pub(super) fn check_pairs(&self, pairs: &[(Bytes, Bytes)]) -> Result<(), Error> {
        pairs.iter().try_for_each(|(_, value)| self.check_size(value.len() as u64))
    }

    fn put_pairs(&mut self, pairs: &[(Bytes, Bytes)]) {
        for (key, value) in pairs {
            self.put_text(key, value.into(), None);
            self.notify(key, What::Set);
        }
    }

    fn string_append(&mut self, key: &Bytes, value: &Bytes) -> Result<Reply, Error> {
        let length = self.reader().text(key)?.map_or(0, |text| text.len());
        let length = length.saturating_add(value.len());
        self.check_size(length as u64)?;
        self.string_edit(key, What::Append, |text| {
            if text.is_empty() {
                *text = value.clone();
            } else if !value.is_empty() {
                let mut longer = take_mut(text, length);
                longer.extend_from_slice(value);
                *text = longer.freeze();
            }
        })?;
        Ok(Reply::count(length))
    }

    fn string_set_range(
        &mut self,
        key: &Bytes,
        offset: u64,
        value: &Bytes,
    ) -> Result<Reply, Error> {
        let length = self.reader().text(key)?.map_or(0, |text| text.len());
        if value.is_empty() {
            return Ok(Reply::count(length));
        }
        let size = offset.saturating_add(value.len() as u64);
        self.check_size(size)?;
        self.check_text(key, size)?;
        let too_long = || Error::TooLong { size, limit: usize::MAX as u64 };
        let end = usize::try_from(size).map_err(|_| too_long())?;
        let start = end.saturating_sub(value.len());
        let length = length.max(end);
        self.string_edit(key, What::SetRange, |text| {
            let mut changed = take_mut(text, length);
            changed.resize(length, 0);
            if let Some(target) = changed.get_mut(start..end) {
                target.copy_from_slice(value);
            }
            *text = changed.freeze();
        })?;
        Ok(Reply::count(length))
    }

    /// Edits the string at `key`, or an empty one if the key is missing. Keeps the deadline.
    pub(crate) fn string_edit(
        &mut self,
        key: &Bytes,
        what: What,
        mut edit: impl FnMut(&mut Bytes),
    ) -> Result<(), Error> {
        let edited = self.edit_value(key, |value| match value {
            Value::String(text) => {
                let mut bytes = std::mem::take(text).into_bytes();
                edit(&mut bytes);
                *text = bytes.into();
                Ok(((), Change::Changed))
            }
            Value::Set(_)
            | Value::Hash(_)
            | Value::List(_)
            | Value::Sorted(_)
            | Value::Stream(_) => Err(Error::WrongType),
        })?;
        if edited.is_none() {
            let mut text = Bytes::new();
            edit(&mut text);
            self.put(key, Value::String(text.into()), None);
        }
        self.notify(key, what);
        self.bind_value(key, None);
        Ok(())
    }
}

/// Takes `text` for editing. If it is shared, copies it into a buffer of capacity `length`.
pub(crate) fn take_mut(text: &mut Bytes, length: usize) -> BytesMut {
    std::mem::take(text).try_into_mut().unwrap_or_else(|shared| {
        let mut copy = BytesMut::with_capacity(length);
        copy.extend_from_slice(&shared);
        copy
    })
}

/// Slices `value` by inclusive, possibly negative indexes. Source: Redis 7.2, `getrangeCommand`.
fn substring(value: &Bytes, start: i64, end: i64) -> Bytes {
    if start < 0 && end < 0 && start > end {
        return Bytes::new();
    }
    let length = i64::try_from(value.len()).unwrap_or(i64::MAX);
    let from_start =
        |index: i64| if index < 0 { index.saturating_add(length).max(0) } else { index };
    let start = from_start(start);
    let end = from_start(end).min(length.saturating_sub(1));
    if start > end || length == 0 {
        return Bytes::new();
    }
    let start = usize::try_from(start).unwrap_or(0);
    let end = usize::try_from(end.saturating_add(1)).unwrap_or(0);
    value.slice(start..end)
}
