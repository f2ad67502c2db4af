//! Bound state: data that is removed when its owner, a session or client, ends.
//!
//! Each operation in the log carries a binding: none, the node, or one of its clients. The entry
//! that ends a session or releases a client also removes what that owner has bound.
//!
//! A string or a field belongs to its last writer. A member of a set or sorted set stays while any
//! owner holds it. A counter records each owner's share. A stream consumer belongs to its last
//! reader (`consumer.rs`). An unbound write makes the value it replaces permanent. Each such
//! ownership record is a *stake* (`stakes.rs`).
//!
//! Invariant: a stake refers only to an existing value, so code that removes or replaces a value
//! also removes its stakes. [`Keyspace::take`] and [`Writer::put`] do so for a whole key.

pub(super) mod consumer;
pub(super) mod released;
pub(super) mod stakes;

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use quorate_base::ids::SessionId;
use quorate_base::ordered::{OrdMap, OrdSet};

use self::stakes::{OwnedPart, Stake, Stakes, ValuePath};
use super::collections::text::Text;
use super::expiry::deadline::Deadline;
use super::records::access::{Change, IfMissing, Reader, Writer};
use super::records::value::{Hash, Set, Value};
use super::sorted_sets::members::SortedSet;
use super::{Effects, Keyspace, Left, Owner, Taken, TakenWhat};
use crate::command::arguments::parse_integer;
use crate::command::score::Score;
use crate::command::{BoundCommand, Error, Level, Reply};

impl Keyspace {
    /// Returns the state that would be removed if `session` ended now, grouped by owner.
    #[must_use]
    pub fn bound_by(&self, session: SessionId) -> Vec<(Owner, Vec<Taken>)> {
        let owners = self.bound.owners_of(session);
        let owned = owners.map(|owner| {
            let paths = self.bound.for_owner(owner);
            (owner, paths.filter_map(|path| self.describe_stake(owner, path)).collect::<Vec<_>>())
        });
        owned.filter(|(_, items)| !items.is_empty()).collect()
    }

    /// Returns `true` if `key` exists, and no part of it is bound.
    #[must_use]
    pub fn is_permanent(&self, database: u8, key: &[u8]) -> bool {
        self.live(database, key).is_some() && self.bound.for_key(database, key).is_none()
    }

    /// Returns the number of bound values of each session that has any. Cost: O(owners).
    #[must_use]
    pub fn bound_counts(&self) -> BTreeMap<SessionId, usize> {
        let mut counts = BTreeMap::new();
        for (owner, paths) in self.bound.owners().iter() {
            let count: &mut usize = counts.entry(owner.session).or_default();
            *count = count.saturating_add(paths.len());
        }
        counts
    }

    /// Returns the owners of a key (`None`) or of its fields and members. Empty if nothing in the
    /// key is bound. Cost: O(bound values in the key).
    #[must_use]
    pub fn owners(&self, database: u8, key: &[u8]) -> Vec<(Option<Bytes>, Vec<Owner>)> {
        let stakes = self.bound.for_key(database, key).into_iter().flat_map(Stakes::iter);
        stakes.map(|(element, stake)| (element.clone(), stake.owners().collect())).collect()
    }

    /// Returns the owners of one field or member.
    pub fn element_owners(&self, database: u8, key: &[u8], element: Bytes) -> Vec<Owner> {
        let stake = self.bound.for_key(database, key).and_then(|it| it.get(&Some(element)));
        stake.map(|stake| stake.owners().collect()).unwrap_or_default()
    }

    /// Removes all state bound to a session and its clients, in one revision.
    pub(super) fn release_session(&mut self, session: SessionId, effects: &mut Effects) {
        self.release_held(|owner| owner.session == session);
        let owners: Vec<_> = self.bound.owners_of(session).collect();
        if !owners.is_empty() {
            self.revision = self.revision.saturating_add(1);
        }
        let first = effects.taken.len();
        for owner in owners {
            self.release(owner, effects);
        }
        self.emit_released(effects, first);
    }

    fn emit_released(&mut self, effects: &Effects, first: usize) {
        let owners = effects.taken.get(first..).unwrap_or_default();
        self.notifications.emit_released(owners.iter().flat_map(|(_, items)| items));
    }

    /// Removes all state bound to `owner` and returns the number of values.
    fn release(&mut self, owner: Owner, effects: &mut Effects) -> usize {
        let paths: Vec<_> = self.bound.for_owner(owner).cloned().collect();
        let mut items = Vec::with_capacity(paths.len());
        for path in paths {
            let item = self.describe_stake(owner, &path);
            let Some(part) = self.bound.remove_owner(&path, owner) else {
                continue;
            };
            let left = self.writer(path.database).remove_part(&path, part);
            items.extend(item.map(|item| Taken { left, ..item }));
        }
        let count = items.len();
        if count > 0 {
            effects.taken.push((owner, items));
        }
        count
    }

    /// Returns a writer for internal changes, which neither binds nor blocks.
    pub(super) const fn writer(&mut self, database: u8) -> Writer<'_> {
        Writer { keyspace: self, database, session: None, owner: None, waiter: None }
    }

    /// Describes the stake of `owner` in a value. Returns `None` if the key has expired.
    fn describe_stake(&self, owner: Owner, path: &ValuePath) -> Option<Taken> {
        self.live(path.database, &path.key)?;
        let what = self.bound_value(owner, path)?;
        Some(Taken { database: path.database, key: path.key.clone(), what, left: Left::All })
    }

    /// Returns the part of a value that `owner` has, even if the key has expired.
    pub(super) fn bound_value(&self, owner: Owner, path: &ValuePath) -> Option<TakenWhat> {
        let record = self.databases.get(usize::from(path.database))?.get(&path.key)?;
        Some(match (self.bound.get(path)?, &record.value, path.element.clone()) {
            (Stake::Owned(sole), ..) if *sole != owner => return None,
            (Stake::Held(holders), ..) if !holders.contains(&owner) => return None,
            (Stake::Owned(_), Value::String(value), None) => {
                let deadline = record.deadline().map(|at| self.clocks().instant(at));
                TakenWhat::Key { value: value.bytes(), deadline }
            }
            (Stake::Owned(_), Value::Hash(hash), Some(field)) => {
                let value = hash.get(&field)?.bytes();
                let deadline = hash.deadline(&field);
                match deadline.map(|at| self.clocks().instant(at)) {
                    None => TakenWhat::Field { field, value },
                    Some(deadline) => TakenWhat::TimedField { field, value, deadline },
                }
            }
            (Stake::Held(_), Value::Sorted(set), Some(member)) => {
                TakenWhat::Scored { score: Score::new(set.score(&member)?)?, member }
            }
            (Stake::Held(_), _, Some(member)) => TakenWhat::Member { member },
            (Stake::Shares { amounts, .. }, _, field) => {
                let amount = *amounts.get(&owner)?;
                match field {
                    None => TakenWhat::Share { amount },
                    Some(field) => TakenWhat::FieldShare { field, amount },
                }
            }
            _ => return None,
        })
    }
}

impl Writer<'_> {
    pub(super) fn bound(
        &mut self,
        command: &BoundCommand,
        effects: &mut Effects,
    ) -> Result<Reply, Error> {
        // Below level 4, these commands see expired fields until the sweep removes them.
        let has_due =
            self.keyspace.level >= Level::V0_4 && self.keyspace.has_due_fields(self.database);
        match command {
            BoundCommand::Release { client } => {
                let owner = self.session.map(|session| Owner { session, client: *client });
                let first = effects.taken.len();
                self.keyspace.release_held(|holder| Some(*holder) == owner);
                let count = owner.map_or(0, |owner| self.keyspace.release(owner, effects));
                self.keyspace.emit_released(effects, first);
                Ok(Reply::count(count))
            }
            BoundCommand::SetField { key, field, value } => {
                if has_due {
                    self.expire_fields(key, [field]);
                }
                self.hash_set_unless_foreign(key, field, value)
            }
            BoundCommand::Exchange { key, fields } => {
                if has_due {
                    self.expire_fields(key, fields.iter().map(|it| &it.field));
                }
                self.hash_compare_exchange(key, fields)
            }
        }
    }

    /// Returns `true` if this write binds nothing and no bound state exists.
    pub(super) fn can_skip_stakes(&self) -> bool {
        self.owner.is_none() && self.keyspace.bound.is_empty()
    }

    pub(super) fn value_path(&self, key: &Bytes, element: Option<&Bytes>) -> ValuePath {
        ValuePath { database: self.database, key: key.clone(), element: element.cloned() }
    }

    /// Marks a bound string, field or member as changed, so that the light nodes that own it are
    /// sent its new contents.
    pub(super) fn touch_bound(&mut self, key: &[u8], element: Option<&Bytes>) {
        self.keyspace.bound.touch_value(self.database, key, element);
    }

    /// Binds a just written string or field to the writer's owner, or unbinds it if there is none.
    pub(super) fn bind_value(&mut self, key: &Bytes, field: Option<&Bytes>) {
        if self.can_skip_stakes() {
            return;
        }
        let path = self.value_path(key, field);
        let owner = self.owner.filter(|_| self.reader().record(key).is_some());
        match owner.map(Stake::Owned) {
            Some(stake) if self.keyspace.bound.get(&path) == Some(&stake) => {}
            Some(stake) => self.keyspace.bound.put(path, stake),
            None => {
                self.keyspace.bound.remove(&path);
            }
        }
    }

    /// Overwrites `key` with a string and binds it to the writer's owner, if any.
    pub(super) fn put_text(&mut self, key: &Bytes, text: Text, deadline: Option<Deadline>) {
        let stakes = self.owner.and_then(|_| self.keyspace.bound.for_key(self.database, key));
        let stake = stakes.and_then(|stakes| stakes.get(&None));
        let is_same_owner = stake.is_some() && stake == self.owner.map(Stake::Owned).as_ref();
        if is_same_owner && !deadline.is_some_and(|deadline| self.clocks().has_passed(deadline)) {
            self.put_keeping_stakes(key, Value::String(text), deadline);
            return;
        }
        self.put(key, Value::String(text), deadline);
        if self.owner.is_some() {
            self.bind_value(key, None);
        }
    }

    /// Returns `true` if `field` is bound to another session.
    pub(super) fn is_bound_elsewhere(&self, key: &Bytes, field: &Bytes) -> bool {
        match self.keyspace.bound.get(&self.value_path(key, Some(field))) {
            Some(Stake::Owned(owner)) => Some(owner.session) != self.session,
            Some(Stake::Shares { .. } | Stake::Held(_)) | None => false,
        }
    }

    /// After a compare-and-swap, keeps the field's sole owner but drops any counter shares.
    pub(super) fn keep_owner(&mut self, key: &Bytes, field: &Bytes) {
        let path = self.value_path(key, Some(field));
        if !matches!(self.keyspace.bound.get(&path), None | Some(Stake::Owned(_))) {
            self.keyspace.bound.remove(&path);
        }
    }

    /// Drops the stake in a field or member that was just removed.
    pub(super) fn unbind(&mut self, key: &Bytes, element: &Bytes) {
        if !self.keyspace.bound.is_empty() {
            let path = self.value_path(key, Some(element));
            self.keyspace.bound.remove(&path);
        }
    }

    /// Drops the stake in a value after a write that cannot be bound.
    pub(super) fn unbind_value(&mut self, key: &Bytes, field: Option<&Bytes>) {
        if !self.keyspace.bound.is_empty() {
            let path = self.value_path(key, field);
            self.keyspace.bound.remove(&path);
        }
    }

    /// Updates the shares of a counter after adding `amount`. `before` is `None` if it is new.
    pub(super) fn bind_amount(
        &mut self,
        key: &Bytes,
        field: Option<&Bytes>,
        before: Option<i64>,
        amount: i64,
    ) {
        if self.can_skip_stakes() {
            return;
        }
        let path = self.value_path(key, field);
        let bound = &mut self.keyspace.bound;
        // Once others add to an owned number, its previous value becomes its owner's share.
        let (amounts, has_rest) = match (bound.get(&path), self.owner) {
            (Some(Stake::Owned(sole)), Some(owner)) if *sole == owner => return,
            (Some(Stake::Shares { .. }), Some(owner)) => {
                return bound.add_owner(&path, owner, |stake| {
                    let Stake::Shares { amounts, .. } = stake else {
                        return false;
                    };
                    let before = amounts.get(&owner).copied();
                    amounts.insert(owner, before.unwrap_or(0).saturating_add(amount));
                    before.is_none()
                });
            }
            (Some(Stake::Owned(sole)), owner) => {
                let others = [(*sole, before.unwrap_or(0))];
                let new_share = owner.map(|owner| (owner, amount));
                (others.into_iter().chain(new_share).collect(), owner.is_none())
            }
            (Some(Stake::Shares { has_rest: false, .. }), None) => return bound.add_rest(&path),
            (Some(Stake::Shares { .. } | Stake::Held(_)) | None, None) => return,
            (Some(Stake::Held(_)) | None, Some(owner)) => {
                (OrdMap::from([(owner, amount)]), before.is_some())
            }
        };
        bound.put(path, Stake::Shares { amounts, has_rest });
    }

    /// Records the writer as one of the owners of a just added member. An unbound add makes it
    /// permanent.
    pub(super) fn bind_member(&mut self, key: &Bytes, member: &Bytes, is_new: bool) {
        if self.can_skip_stakes() {
            return;
        }
        let path = self.value_path(key, Some(member));
        let bound = &mut self.keyspace.bound;
        match (bound.get(&path), self.owner) {
            (Some(_), None) => {
                bound.remove(&path);
            }
            (Some(Stake::Held(holders)), Some(owner)) => {
                if !holders.contains(&owner) {
                    bound.add_owner(&path, owner, |stake| match stake {
                        Stake::Held(holders) => holders.insert(owner),
                        Stake::Owned(_) | Stake::Shares { .. } => false,
                    });
                }
            }
            (None, Some(owner)) if is_new => {
                bound.put(path, Stake::Held(OrdSet::from([owner])));
            }
            // An existing unbound member stays unbound.
            (None, Some(_)) | (Some(Stake::Owned(_) | Stake::Shares { .. }) | None, _) => {}
        }
    }

    /// Binds everything bindable in a just stored key to the writer's owner.
    pub(super) fn bind_all(&mut self, key: &Bytes) {
        if self.owner.is_none() {
            return;
        }
        match self.reader().record(key).map(|record| record.value.clone()) {
            Some(Value::String(_)) => self.bind_value(key, None),
            Some(Value::Hash(hash)) => {
                hash.iter().for_each(|(field, _)| self.bind_value(key, Some(&field.bytes())));
            }
            Some(Value::Set(set)) => {
                set.iter().for_each(|member| self.bind_member(key, &member, true));
            }
            Some(Value::Sorted(set)) => set.iter().for_each(|(member, _)| {
                self.bind_member(key, &Bytes::copy_from_slice(member), true);
            }),
            Some(Value::List(_) | Value::Stream(_)) | None => {}
        }
    }

    /// Attaches the stakes of a renamed or moved key to its new name.
    pub(super) fn attach(&mut self, key: &Bytes, stakes: Option<Arc<Stakes>>) {
        if let Some(stakes) = stakes {
            self.keyspace.bound.attach(self.database, key, stakes);
        }
    }

    /// Removes one owner's part from a value. The stake must already be out of the table.
    fn remove_part(&mut self, path: &ValuePath, part: OwnedPart) -> Left {
        if let Some(element) = &path.element {
            self.will_edit(&path.key, [element]);
        }
        match part {
            OwnedPart::CoOwned => Left::All,
            OwnedPart::Whole | OwnedPart::Share { is_whole: true, .. } => self.remove_whole(path),
            OwnedPart::Share { amount, is_whole: false } => self.subtract_share(path, amount),
        }
    }

    fn remove_whole(&mut self, path: &ValuePath) -> Left {
        let Some(element) = &path.element else {
            self.remove(&path.key);
            return Left::Nothing;
        };
        if self.reader().is_stream(&path.key) {
            self.release_consumer(&path.key, element);
            return Left::All;
        }
        let is_hash = matches!(self.reader().collection::<Hash>(&path.key), Ok(Some(_)));
        let is_set = matches!(self.reader().collection::<Set>(&path.key), Ok(Some(_)));
        let removed = if is_hash {
            self.edit(&path.key, IfMissing::Skip, None, |hash: &mut Hash| {
                Ok(((), Change::when(hash.swap_remove(element).is_some())))
            })
        } else if is_set {
            self.edit(&path.key, IfMissing::Skip, None, |set: &mut Set| {
                Ok(((), Change::when(set.remove(element))))
            })
        } else {
            self.edit(&path.key, IfMissing::Skip, None, |set: &mut SortedSet| {
                Ok(((), Change::when(set.remove(element).is_some())))
            })
        };
        debug_assert!(removed.is_ok(), "a stake names a field or a member");
        if self.reader().record(&path.key).is_some() { Left::Others } else { Left::Nothing }
    }

    fn subtract_share(&mut self, path: &ValuePath, amount: i64) -> Left {
        let subtract = |text: &[u8]| {
            let number = parse_integer(text).ok_or(Error::NotInteger)?;
            Ok::<_, Error>(Bytes::from(number.saturating_sub(amount).to_string()))
        };
        let changed = match &path.element {
            None => self.edit_value(&path.key, |value| {
                if let Value::String(text) = value {
                    *text = subtract(text)?.into();
                }
                Ok(((), Change::Changed))
            }),
            Some(field) => self.edit(&path.key, IfMissing::Skip, None, |hash: &mut Hash| {
                if let Some(number) = hash.get(field).map(|text| subtract(&text)).transpose()? {
                    hash.replace(field, &number);
                }
                Ok(((), Change::Changed))
            }),
        };
        debug_assert!(changed.is_ok(), "a counter with shares holds a number");
        Left::Less
    }
}

impl Reader<'_> {
    pub(super) fn number(&self, key: &[u8]) -> Option<i64> {
        parse_integer(self.text(key).ok()??)
    }
}
