//! Executes the commands of `command/hashes/field_expire.rs`.
//!
//! `fields.rs` stores the deadlines. Invariant: a deadline in the past removes its field at once
//! and is never stored.

use bytes::Bytes;

use crate::command::expire::{Replace, Unit};
use crate::command::field_expire::FieldCommand;
use crate::command::string::{Condition, Lifetime};
use crate::command::{Error, HashCommand, Level, Reply};
use crate::keyspace::What;
use crate::keyspace::expiry::deadline::{Clocks, Deadline};
use crate::keyspace::expiry::expire::may_replace;
use crate::keyspace::records::access::{Change, IfMissing, Reader, Writer};
use crate::keyspace::records::value::Hash;

const NO_FIELD: Reply = Reply::Integer(-2);

const NO_DEADLINE: Reply = Reply::Integer(-1);

#[derive(Default)]
struct Outcome {
    replies: Vec<Reply>,
    is_changed: bool,
    removed: Vec<Bytes>,
}

impl Reader<'_> {
    pub(crate) fn field_command(&self, command: &FieldCommand) -> Result<Reply, Error> {
        match command {
            FieldCommand::Left { key, fields, unit } => {
                self.field_deadlines(key, fields, *unit, |clocks, at| {
                    clocks.due(at).since(clocks.steady).as_millis()
                })
            }
            FieldCommand::Instant { key, fields, unit } => {
                self.field_deadlines(key, fields, *unit, |clocks, at| {
                    clocks.instant(at).as_millis().into()
                })
            }
            FieldCommand::Expire { .. }
            | FieldCommand::Persist { .. }
            | FieldCommand::GetAndExpire { .. }
            | FieldCommand::Set { .. }
            | FieldCommand::Take { .. } => unreachable!("a write does not reach the reader"),
        }
    }

    /// Replies with the deadline of each field in `unit`, rounded up.
    fn field_deadlines(
        &self,
        key: &Bytes,
        fields: &[Bytes],
        unit: Unit,
        to_millis: fn(Clocks, Deadline) -> u128,
    ) -> Result<Reply, Error> {
        let hash = self.hash_at(key)?;
        let clocks = self.clocks();
        let reply_for = |field: &Bytes| {
            let Some(hash) = hash.filter(|hash| hash.live(field, clocks).is_some()) else {
                return NO_FIELD;
            };
            let Some(deadline) = hash.deadline(field) else { return NO_DEADLINE };
            let millis = to_millis(clocks, deadline);
            let number = match unit {
                Unit::Milliseconds => millis,
                Unit::Seconds => millis.div_ceil(1000),
            };
            Reply::integer(number)
        };
        Ok(Reply::Array(fields.iter().map(reply_for).collect()))
    }
}

impl Writer<'_> {
    /// Removes the expired fields that `command` names, if background expiry has not removed them
    /// yet.
    pub(crate) fn expire_named(&mut self, command: &HashCommand) {
        if self.keyspace.has_due_fields(self.database) {
            let (key, fields) = command.named();
            self.expire_fields(key, fields);
        }
    }

    /// Removes those of `fields` that have expired.
    pub(crate) fn expire_fields<'f>(
        &mut self,
        key: &Bytes,
        fields: impl IntoIterator<Item = &'f Bytes>,
    ) {
        let clocks = self.clocks();
        let Ok(Some(hash)) = self.reader().collection::<Hash>(key) else { return };
        let due = fields.into_iter().filter(|field| hash.has_expired(field, clocks));
        let due: Vec<_> = due.cloned().collect();
        if due.is_empty() {
            return;
        }
        self.will_edit(key, &due);
        let removed =
            self.edit(key, IfMissing::Skip, Some(What::FieldsExpired), |hash: &mut Hash| {
                due.iter().for_each(|field| drop(hash.swap_remove(field)));
                Ok(((), Change::Changed))
            });
        debug_assert!(removed.is_ok(), "it is a hash");
        due.iter().for_each(|field| self.unbind(key, field));
    }

    pub(crate) fn field_command(&mut self, command: &FieldCommand) -> Result<Reply, Error> {
        match command {
            FieldCommand::Expire { key, fields, expiry, replace } => {
                let deadline = Some(self.clocks().deadline(*expiry));
                self.fields_expire(key, fields, deadline, *replace)
            }
            FieldCommand::Persist { key, fields } => {
                self.fields_expire(key, fields, None, Replace::Always)
            }
            FieldCommand::GetAndExpire { key, fields, expiry } => {
                let mut values = self
                    .reader()
                    .hash(&HashCommand::GetEach { key: key.clone(), fields: fields.clone() })?;
                let deadline = expiry.map(|expiry| self.clocks().deadline(expiry));
                let outcomes = self.fields_expire(key, fields, deadline, Replace::Always)?;
                // A field that is named twice is gone the second time, if its deadline has passed.
                if self.keyspace.level >= Level::V0_9
                    && let (Reply::Array(values), Reply::Array(outcomes)) = (&mut values, outcomes)
                {
                    let gone = values.iter_mut().zip(outcomes).filter(|(_, it)| *it == NO_FIELD);
                    gone.for_each(|(value, _)| *value = Reply::Nil);
                }
                Ok(values)
            }
            FieldCommand::Set { key, pairs, condition, lifetime } => {
                self.fields_set(key, pairs, *condition, *lifetime)
            }
            FieldCommand::Take { key, fields } => self.fields_take(key, fields),
            FieldCommand::Left { .. } | FieldCommand::Instant { .. } => {
                self.reader().field_command(command)
            }
        }
    }

    /// Sets or clears the deadlines of `fields` where `replace` allows it, with one reply each.
    fn fields_expire(
        &mut self,
        key: &Bytes,
        fields: &[Bytes],
        deadline: Option<Deadline>,
        replace: Replace,
    ) -> Result<Reply, Error> {
        let existing = self.reader().collection::<Hash>(key)?;
        let is_touched = |hash: &Hash| match deadline {
            Some(_) => fields.iter().any(|field| hash.contains_key(field)),
            None => fields.iter().any(|field| hash.deadline(field).is_some()),
        };
        if !existing.is_some_and(is_touched) {
            let reply = |field: &Bytes| match existing {
                Some(hash) if hash.contains_key(field) => NO_DEADLINE,
                _ => NO_FIELD,
            };
            return Ok(Reply::Array(fields.iter().map(reply).collect()));
        }
        let clocks = self.clocks();
        let mut outcome = Outcome::default();
        self.will_edit(key, fields);
        self.edit(key, IfMissing::Skip, None, |hash: &mut Hash| {
            for field in fields {
                let reply =
                    set_field_deadline(hash, field, deadline, replace, clocks, &mut outcome);
                outcome.replies.push(reply);
            }
            Ok(((), Change::when(outcome.is_changed || !outcome.removed.is_empty())))
        })?;
        fields.iter().for_each(|field| self.touch_bound(key, Some(field)));
        let changed = if deadline.is_some() { What::ExpireFields } else { What::PersistFields };
        self.notify_fields(key, &outcome, changed);
        Ok(Reply::Array(outcome.replies))
    }

    fn notify_fields(&mut self, key: &Bytes, outcome: &Outcome, changed: What) {
        if !outcome.removed.is_empty() {
            self.notify(key, What::DeleteFields);
            outcome.removed.iter().for_each(|field| self.unbind(key, field));
        }
        if outcome.is_changed {
            self.notify(key, changed);
        }
        if !outcome.removed.is_empty() && self.reader().record(key).is_none() {
            self.notify(key, What::Delete);
        }
    }

    fn fields_set(
        &mut self,
        key: &Bytes,
        pairs: &[(Bytes, Bytes)],
        condition: Condition,
        lifetime: Lifetime,
    ) -> Result<Reply, Error> {
        let existing = self.reader().collection::<Hash>(key)?;
        let has = |field: &Bytes| existing.is_some_and(|hash| hash.contains_key(field));
        let is_met = match condition {
            Condition::Always => true,
            Condition::Missing => !pairs.iter().any(|(field, _)| has(field)),
            Condition::Present => pairs.iter().all(|(field, _)| has(field)),
        };
        if !is_met {
            return Ok(Reply::flag(false));
        }
        let is_new = existing.is_none();
        let clocks = self.clocks();
        let deadline = match lifetime {
            Lifetime::Until(expiry) => Some(clocks.deadline(expiry)),
            Lifetime::Endless | Lifetime::Keep => None,
        };
        let is_due = deadline.is_some_and(|deadline| clocks.has_passed(deadline));
        if is_due && is_new {
            // Redis briefly creates the key, so emit `new` although nothing is stored here.
            self.notify(key, What::New);
        }
        self.will_edit(key, pairs.iter().map(|(field, _)| field));
        self.edit(key, IfMissing::Create, None, |hash: &mut Hash| {
            for (field, value) in pairs {
                if is_due {
                    hash.swap_remove(field);
                } else if lifetime == Lifetime::Keep {
                    hash.replace(field, value);
                } else {
                    hash.insert(field, value);
                    hash.set_deadline(field, deadline);
                }
            }
            Ok(((), Change::Changed))
        })?;
        self.notify(key, What::SetFields);
        let fields = pairs.iter().map(|(field, _)| field);
        let removed = if is_due { fields.cloned().collect() } else { Vec::new() };
        let is_changed = deadline.is_some() && !is_due;
        let outcome = Outcome { is_changed, removed, ..Outcome::default() };
        self.notify_fields(key, &outcome, What::ExpireFields);
        if !is_due && !self.can_skip_stakes() {
            for (field, _) in pairs {
                self.bind_value(key, Some(field));
                self.touch_bound(key, Some(field));
            }
        }
        Ok(Reply::flag(true))
    }

    fn fields_take(&mut self, key: &Bytes, fields: &[Bytes]) -> Result<Reply, Error> {
        let existing = self.reader().collection::<Hash>(key)?;
        if !existing.is_some_and(|hash| fields.iter().any(|field| hash.contains_key(field))) {
            return Ok(Reply::Array(vec![Reply::Nil; fields.len()]));
        }
        self.will_edit(key, fields);
        let values =
            self.edit(key, IfMissing::Skip, Some(What::DeleteFields), |hash: &mut Hash| {
                let take = |field: &Bytes| Reply::bulk_or_nil(hash.swap_remove(field));
                Ok((fields.iter().map(take).collect(), Change::Changed))
            })?;
        fields.iter().for_each(|field| self.unbind(key, field));
        Ok(Reply::Array(values.unwrap_or_default()))
    }
}

fn set_field_deadline(
    hash: &mut Hash,
    field: &Bytes,
    deadline: Option<Deadline>,
    replace: Replace,
    clocks: Clocks,
    outcome: &mut Outcome,
) -> Reply {
    if !hash.contains_key(field) {
        return NO_FIELD;
    }
    let old = hash.deadline(field);
    let Some(new) = deadline else {
        if old.is_none() {
            return NO_DEADLINE;
        }
        hash.set_deadline(field, None);
        outcome.is_changed = true;
        return Reply::Integer(1);
    };
    if !may_replace(clocks, replace, old, new) {
        return Reply::Integer(0);
    }
    if clocks.has_passed(new) {
        hash.swap_remove(field);
        outcome.removed.push(field.clone());
        return Reply::Integer(2);
    }
    hash.set_deadline(field, deadline);
    outcome.is_changed = true;
    Reply::Integer(1)
}
