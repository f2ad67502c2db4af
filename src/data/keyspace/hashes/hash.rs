//! Executes the commands of `command/hashes/hash.rs`.
//!
//! Invariant: a command that changes nothing does not copy a hash that a snapshot shares.

use bytes::Bytes;
use indexmap::{IndexMap, IndexSet};

use crate::command::arguments::parse_integer;
use crate::command::bound::Exchange;
use crate::command::number::Float;
use crate::command::scan::Page;
use crate::command::{Error, HashCommand, Reply};
use crate::keyspace::What;
use crate::keyspace::answer::LazyReply;
use crate::keyspace::collections::element::Element;
use crate::keyspace::collections::{sample, walk};
use crate::keyspace::expiry::deadline::Clocks;
use crate::keyspace::records::access::{Change, IfMissing, Reader, Writer};
use crate::keyspace::records::value::Hash;

impl<'a> Reader<'a> {
    pub(crate) fn hash(&self, command: &HashCommand) -> Result<Reply, Error> {
        let clocks = self.clocks();
        match command {
            HashCommand::Get { key, field } => {
                let hash = self.hash_at(key)?;
                Ok(Reply::bulk_or_nil(
                    hash.and_then(|hash| hash.live(field, clocks)).map(Element::bytes),
                ))
            }
            HashCommand::GetEach { key, fields } => {
                let hash = self.hash_at(key)?;
                let value = |field: &Bytes| {
                    hash.and_then(|hash| hash.live(field, clocks)).map(Element::bytes)
                };
                Ok(Reply::Array(fields.iter().map(value).map(Reply::bulk_or_nil).collect()))
            }
            HashCommand::GetAll { key } => Ok(self.hash_all(key)?.reply()),
            HashCommand::Contains { key, field } => {
                let hash = self.hash_at(key)?;
                Ok(Reply::flag(hash.is_some_and(|hash| hash.live(field, clocks).is_some())))
            }
            HashCommand::Length { key } => {
                let live = |hash: &Hash| hash.len().saturating_sub(hash.expired_count(clocks));
                Ok(Reply::count(self.hash_at(key)?.map_or(0, live)))
            }
            HashCommand::Fields { key } => Ok(self.hash_fields(key)?.reply()),
            HashCommand::Values { key } => Ok(self.hash_values(key)?.reply()),
            HashCommand::ValueLength { key, field } => {
                let value = self.hash_at(key)?.and_then(|hash| hash.live(field, clocks));
                Ok(Reply::count(value.map_or(0, |value| value.len())))
            }
            HashCommand::Scan { key, page } => Ok(self.hash_scan(key, page)?.reply()),
            HashCommand::ScanFields { key, page } => Ok(self.field_scan(key, page)?.reply()),
            HashCommand::Random { key, count: None, .. } => self.hash_random(key),
            HashCommand::Random { key, count: Some(count), with_values } => {
                Ok(self.hash_sample(key, *count, *with_values)?.reply())
            }
            HashCommand::Timed(command) => self.field_command(command),
            HashCommand::Set { .. }
            | HashCommand::SetIfAbsent { .. }
            | HashCommand::Delete { .. }
            | HashCommand::Increment { .. }
            | HashCommand::IncrementFloat { .. } => {
                unreachable!("a write does not reach the reader")
            }
        }
    }

    /// Returns the hash at `key`. Marks the read for a retry if it hides a field that has not yet
    /// expired by the replicated clock.
    pub(crate) fn hash_at(&self, key: &[u8]) -> Result<Option<&'a Hash>, Error> {
        let hash = self.collection::<Hash>(key)?;
        let expired = |clocks| hash.map_or(0, |hash| hash.expired_count(clocks));
        if hash.is_some_and(Hash::has_deadlines)
            && expired(self.clocks()) > expired(self.keyspace.clocks())
        {
            self.mark_overdue();
        }
        Ok(hash)
    }

    /// Returns a snapshot of the hash (empty if missing) and the clocks, for a lazy reply.
    fn hash_snapshot(&self, key: &[u8]) -> Result<(Hash, Clocks), Error> {
        Ok((self.hash_at(key)?.cloned().unwrap_or_default(), self.clocks()))
    }

    fn hash_scan(&self, key: &Bytes, page: &Page) -> Result<LazyReply, Error> {
        let (hash, clocks) = self.hash_snapshot(key)?;
        let len = hash.len();
        let pair = move |pos| {
            hash.live_at(pos, clocks).map(|(field, value)| [field.bytes(), value.bytes()])
        };
        Ok(walk::scan_page(page, len, len <= walk::ONE_PAGE_MAX, pair))
    }

    fn field_scan(&self, key: &Bytes, page: &Page) -> Result<LazyReply, Error> {
        let (hash, clocks) = self.hash_snapshot(key)?;
        let len = hash.len();
        let field = move |pos| hash.live_at(pos, clocks).map(|(field, _)| [field.bytes()]);
        Ok(walk::scan_page(page, len, len <= walk::ONE_PAGE_MAX, field))
    }

    /// Returns a lazy reply if the result of `command` is unbounded.
    pub(crate) fn lazy_hash_reply(
        &self,
        command: &HashCommand,
    ) -> Option<Result<LazyReply, Error>> {
        if let HashCommand::GetAll { key } = command {
            Some(self.hash_all(key))
        } else if let HashCommand::Fields { key } = command {
            Some(self.hash_fields(key))
        } else if let HashCommand::Values { key } = command {
            Some(self.hash_values(key))
        } else if let HashCommand::Random { key, count: Some(count), with_values } = command {
            Some(self.hash_sample(key, *count, *with_values))
        } else if let HashCommand::Scan { key, page } = command {
            Some(self.hash_scan(key, page))
        } else if let HashCommand::ScanFields { key, page } = command {
            Some(self.field_scan(key, page))
        } else {
            None
        }
    }

    fn hash_all(&self, key: &[u8]) -> Result<LazyReply, Error> {
        let (hash, clocks) = self.hash_snapshot(key)?;
        let buffer = hash.buffer();
        let mut next_value = None;
        let items = (0..hash.len().saturating_mul(2)).map(move |index| {
            if index % 2 == 1 {
                return next_value.take().map(Reply::Bulk);
            }
            let (field, value) = hash.live_at(index / 2, clocks)?;
            next_value = Some(value.bytes_in(buffer.as_ref()));
            Some(Reply::Bulk(field.bytes_in(buffer.as_ref())))
        });
        Ok(LazyReply::new(Reply::Map, items))
    }

    fn hash_fields(&self, key: &[u8]) -> Result<LazyReply, Error> {
        let (hash, clocks) = self.hash_snapshot(key)?;
        let fields = (0..hash.len())
            .map(move |pos| hash.live_at(pos, clocks).map(|(field, _)| Reply::Bulk(field.bytes())));
        Ok(LazyReply::new(Reply::Array, fields))
    }

    fn hash_values(&self, key: &[u8]) -> Result<LazyReply, Error> {
        let (hash, clocks) = self.hash_snapshot(key)?;
        let buffer = hash.buffer();
        let values = (0..hash.len()).map(move |pos| {
            Some(Reply::Bulk(hash.live_at(pos, clocks)?.1.bytes_in(buffer.as_ref())))
        });
        Ok(LazyReply::new(Reply::Array, values))
    }

    fn hash_random(&self, key: &Bytes) -> Result<Reply, Error> {
        let (hash, clocks) = self.hash_snapshot(key)?;
        let start = self.random().below(hash.len());
        let len = hash.len();
        // Skip forward over expired fields.
        let mut fields = (start..len).chain(0..start).filter_map(|pos| hash.live_at(pos, clocks));
        Ok(Reply::bulk_or_nil(fields.next().map(|(field, _)| field.bytes())))
    }

    fn hash_sample(&self, key: &Bytes, count: i64, with_values: bool) -> Result<LazyReply, Error> {
        let shape = if with_values { Reply::Pairs } else { Reply::Array };
        let (hash, clocks) = self.hash_snapshot(key)?;
        let random = self.random();
        let len = hash.len();
        let wanted = count.unsigned_abs();
        let to_reply = move |pos| {
            let (field, value) = hash.live_at(pos, clocks).unzip();
            let value = value.filter(|_| with_values);
            [field, value].map(|word| word.map(Element::bytes).map(Reply::Bulk))
        };
        Ok(if count < 0 && len > 0 {
            LazyReply::new(shape, sample::repeated(random, len, wanted, to_reply))
        } else {
            LazyReply::new(shape, sample::distinct(random, len, wanted).flat_map(to_reply))
        })
    }
}

impl Writer<'_> {
    pub(crate) fn hash(&mut self, command: &HashCommand) -> Result<Reply, Error> {
        self.expire_named(command);
        match command {
            HashCommand::Timed(command) => self.field_command(command),
            HashCommand::Set { key, pairs, reply_ok } => self.hash_set(key, pairs, *reply_ok),
            HashCommand::SetIfAbsent { key, field, value } => {
                self.hash_set_if_absent(key, field, value)
            }
            HashCommand::Delete { key, fields } => self.hash_delete(key, fields),
            HashCommand::Increment { key, field, increment } => {
                self.hash_increment(key, field, *increment)
            }
            HashCommand::IncrementFloat { key, field, increment } => {
                self.hash_increment_float(key, field, increment)
            }
            HashCommand::Get { .. }
            | HashCommand::GetEach { .. }
            | HashCommand::GetAll { .. }
            | HashCommand::Contains { .. }
            | HashCommand::Length { .. }
            | HashCommand::Fields { .. }
            | HashCommand::Values { .. }
            | HashCommand::ValueLength { .. }
            | HashCommand::Scan { .. }
            | HashCommand::ScanFields { .. }
            | HashCommand::Random { .. } => self.reader().hash(command),
        }
    }

    fn hash_set(
        &mut self,
        key: &Bytes,
        pairs: &[(Bytes, Bytes)],
        reply_ok: bool,
    ) -> Result<Reply, Error> {
        let added = self.hash_put(key, pairs, What::SetFields)?;
        if !self.can_skip_stakes() {
            pairs.iter().for_each(|(field, _)| self.bind_value(key, Some(field)));
        }
        Ok(if reply_ok { Reply::Ok } else { Reply::count(added) })
    }

    /// Sets fields and returns how many are new. The caller must update their ownership records.
    fn hash_put(
        &mut self,
        key: &Bytes,
        pairs: &[(Bytes, Bytes)],
        what: What,
    ) -> Result<usize, Error> {
        // An increment keeps the field's deadline.
        let keep_ttl = what != What::SetFields;
        self.will_edit(key, pairs.iter().map(|(field, _)| field));
        let added = self.edit(key, IfMissing::Create, Some(what), |hash: &mut Hash| {
            let mut added = 0;
            for (field, value) in pairs {
                let is_new =
                    if keep_ttl { hash.replace(field, value) } else { hash.insert(field, value) };
                added += usize::from(is_new);
            }
            Ok((added, Change::Changed))
        })?;
        pairs.iter().for_each(|(field, _)| self.touch_bound(key, Some(field)));
        Ok(added.unwrap_or(0))
    }

    fn hash_set_if_absent(
        &mut self,
        key: &Bytes,
        field: &Bytes,
        value: &Bytes,
    ) -> Result<Reply, Error> {
        let existing = self.reader().collection::<Hash>(key)?;
        if existing.is_some_and(|hash| hash.contains_key(field)) {
            return Ok(Reply::Integer(0));
        }
        self.hash_set(key, &[(field.clone(), value.clone())], false)
    }

    /// Sets a field unless it is bound to another node's session.
    pub(crate) fn hash_set_unless_foreign(
        &mut self,
        key: &Bytes,
        field: &Bytes,
        value: &Bytes,
    ) -> Result<Reply, Error> {
        let existing = self.reader().collection::<Hash>(key)?;
        if existing.is_some_and(|hash| hash.contains_key(field))
            && self.is_bound_elsewhere(key, field)
        {
            return Ok(Reply::Nil);
        }
        self.hash_set(key, &[(field.clone(), value.clone())], false)
    }

    /// Compare-and-swap: sets or removes each field that has the expected value. Owners are kept.
    pub(crate) fn hash_compare_exchange(
        &mut self,
        key: &Bytes,
        fields: &[Exchange],
    ) -> Result<Reply, Error> {
        let existing = self.reader().collection::<Hash>(key)?;
        let is_match = |swap: &&Exchange| {
            existing
                .and_then(|hash| hash.get(&swap.field))
                .is_some_and(|value| *value == *swap.held)
        };
        let mut pairs = IndexMap::new();
        let mut deleted = IndexSet::new();
        for Exchange { field, value, .. } in fields.iter().filter(is_match) {
            // Only the first match per field counts, since it changes the value.
            if !pairs.contains_key(field) && !deleted.contains(field) {
                match value {
                    Some(value) => drop(pairs.insert(field.clone(), value.clone())),
                    None => drop(deleted.insert(field.clone())),
                }
            }
        }
        let count = pairs.len().saturating_add(deleted.len());
        if !pairs.is_empty() {
            let pairs: Vec<_> = pairs.into_iter().collect();
            self.hash_put(key, &pairs, What::SetFields)?;
            pairs.iter().for_each(|(field, _)| self.keep_owner(key, field));
        }
        if !deleted.is_empty() {
            let deleted: Vec<_> = deleted.into_iter().collect();
            self.hash_delete(key, &deleted)?;
        }
        Ok(Reply::count(count))
    }

    fn hash_delete(&mut self, key: &Bytes, fields: &[Bytes]) -> Result<Reply, Error> {
        let existing = self.reader().collection::<Hash>(key)?;
        if !existing.is_some_and(|hash| fields.iter().any(|field| hash.contains_key(field))) {
            return Ok(Reply::Integer(0));
        }
        self.will_edit(key, fields);
        let removed =
            self.edit(key, IfMissing::Skip, Some(What::DeleteFields), |hash: &mut Hash| {
                let remove = |field: &&Bytes| hash.swap_remove(field).is_some();
                Ok((fields.iter().filter(remove).count(), Change::Changed))
            })?;
        fields.iter().for_each(|field| self.unbind(key, field));
        Ok(Reply::count(removed.unwrap_or(0)))
    }

    fn hash_increment(
        &mut self,
        key: &Bytes,
        field: &Bytes,
        increment: i64,
    ) -> Result<Reply, Error> {
        let hash = self.reader().collection::<Hash>(key)?;
        let old = match hash.and_then(|hash| hash.get(field)) {
            Some(text) => Some(parse_integer(&text).ok_or(Error::HashNotInteger)?),
            None => None,
        };
        let sum = old.unwrap_or(0).checked_add(increment).ok_or(Error::Overflow)?;
        self.hash_put(key, &[(field.clone(), Bytes::from(sum.to_string()))], What::IncrementField)?;
        self.bind_amount(key, Some(field), old, increment);
        Ok(Reply::Integer(sum))
    }

    fn hash_increment_float(
        &mut self,
        key: &Bytes,
        field: &Bytes,
        increment: &Bytes,
    ) -> Result<Reply, Error> {
        let increment = Float::parse(increment).ok_or(Error::NotFloat)?;
        if increment.is_infinite() {
            return Err(Error::ValueNotFinite);
        }
        let hash = self.reader().collection::<Hash>(key)?;
        let sum = match hash.and_then(|hash| hash.get(field)) {
            Some(text) => {
                let old = Float::parse(&text).ok_or(Error::HashNotFloat)?;
                old.checked_add(increment).ok_or(Error::NotFinite)?
            }
            None => increment,
        };
        let text = sum.to_text();
        self.hash_put(key, &[(field.clone(), text.clone())], What::IncrementFieldByFloat)?;
        self.unbind_value(key, Some(field));
        Ok(Reply::Bulk(text))
    }
}
