//! A hash value: its fields, their values and their deadlines.
//!
//! A field without a deadline costs the same as in a plain table. Invariants: each deadline belongs
//! to an existing field; setting a field clears its deadline, as in Redis.

use std::ops::Bound;

use bytes::Bytes;
use quorate_base::time::Timestamp;

use crate::command::sorted_set::Span;
use crate::keyspace::collections::chunks::Part;
use crate::keyspace::collections::table::Table;
use crate::keyspace::cost::footprint::{FIELD_COST, cost_of};
use crate::keyspace::expiry::deadline::{Clocks, Deadline};
use crate::keyspace::sorted_sets::members::SortedSet;

/// Fields with their values, in the order in which they were first set.
#[derive(Clone, Debug, Default)]
pub struct Hash {
    fields: Table<Bytes>,
    value_bytes: usize,
    /// `None` while no field has a deadline.
    deadlines: Option<Box<FieldDeadlines>>,
}

/// Fields scored by deadline, one set per clock. Sorted sets are copy-on-write, like the fields.
#[derive(Clone, Debug, Default)]
struct FieldDeadlines {
    steady: SortedSet,
    unix: SortedSet,
}

/// The earliest monotonic deadline and the earliest Unix deadline.
pub(crate) type FirstDue = [Option<Deadline>; 2];

/// Hashes are equal if they have the same fields, values and deadlines in the same order.
impl PartialEq for Hash {
    fn eq(&self, other: &Self) -> bool {
        let deadlines = |hash: &Self| {
            let fields = hash.fields.iter().map(|(field, _)| hash.deadline(field));
            fields.collect::<Vec<_>>()
        };
        self.fields == other.fields
            && self.has_deadlines() == other.has_deadlines()
            && (!self.has_deadlines() || deadlines(self) == deadlines(other))
    }
}

/// Converts a timestamp to a score. Exact for the next 280,000 years.
#[expect(clippy::cast_precision_loss, reason = "it is exact below 2^53 ms")]
const fn score(at: Timestamp) -> f64 {
    at.as_millis() as f64
}

#[expect(clippy::cast_possible_truncation, clippy::cast_sign_loss, reason = "it was made of a u64")]
const fn time(score: f64) -> Timestamp {
    Timestamp::from_millis(score as u64)
}

impl FieldDeadlines {
    fn len(&self) -> usize {
        self.steady.len().saturating_add(self.unix.len())
    }

    fn remove(&mut self, field: &[u8]) {
        if self.steady.remove(field).is_none() {
            self.unix.remove(field);
        }
    }

    fn first(&self) -> FirstDue {
        let first = |set: &SortedSet| set.at_rank(0).map(|(_, score)| time(score));
        [first(&self.steady).map(Deadline::Steady), first(&self.unix).map(Deadline::Unix)]
    }

    fn expired_count(&self, clocks: Clocks) -> usize {
        if !clocks.expires {
            return 0;
        }
        let count = |set: &SortedSet, now: Timestamp| {
            set.ranks(&Span::Scores(Bound::Unbounded, Bound::Included(score(now)))).len()
        };
        let (steady, unix) = clocks.steady_and_unix();
        count(&self.steady, steady).saturating_add(count(&self.unix, unix))
    }
}

impl Hash {
    /// Returns the number of fields, including expired ones that are not removed yet.
    pub(crate) fn len(&self) -> usize {
        self.fields.len()
    }

    pub(crate) fn footprint(&self) -> u64 {
        let due =
            self.deadlines.as_ref().map_or(0, |due| due.steady.footprint() + due.unix.footprint());
        cost_of(self.len(), FIELD_COST, self.fields.key_bytes() + self.value_bytes)
            .saturating_add(due)
    }

    /// Iterates over all fields, including expired ones.
    pub fn iter(&self) -> impl Iterator<Item = (&Bytes, &Bytes)> {
        self.fields.iter()
    }

    /// Returns chunk `number` of the fields, in the order of [`Self::iter`].
    pub fn part(&self, number: usize) -> Option<Part<'_, (Bytes, Bytes)>> {
        self.fields.part(number)
    }

    /// Returns the field at `pos` with its value, even if it has expired.
    pub(crate) fn at(&self, pos: usize) -> Option<(&Bytes, &Bytes)> {
        self.fields.get_index(pos)
    }

    /// Returns the value of a field, even if it has expired.
    pub(crate) fn get(&self, field: &[u8]) -> Option<&Bytes> {
        self.fields.get(field)
    }

    pub(crate) fn contains_key(&self, field: &[u8]) -> bool {
        self.fields.contains_key(field)
    }

    /// Sets a field, clears its deadline and returns the previous value.
    pub fn insert(&mut self, field: Bytes, value: Bytes) -> Option<Bytes> {
        if self.has_deadlines() {
            self.set_deadline(&field, None);
        }
        self.replace(field, value)
    }

    /// Like [`Self::insert`], but keeps the field's deadline.
    pub(crate) fn replace(&mut self, field: Bytes, value: Bytes) -> Option<Bytes> {
        self.value_bytes += value.len();
        self.fields.insert(field, value).inspect(|old| self.value_bytes -= old.len())
    }

    /// Removes a field and returns its value. The last field moves into its position.
    pub fn swap_remove(&mut self, field: &[u8]) -> Option<Bytes> {
        if self.has_deadlines() {
            self.set_deadline(field, None);
        }
        self.fields.swap_remove(field).inspect(|old| self.value_bytes -= old.len())
    }

    pub(crate) const fn has_deadlines(&self) -> bool {
        self.deadlines.is_some()
    }

    pub(crate) fn deadline(&self, field: &[u8]) -> Option<Deadline> {
        let due = self.deadlines.as_ref()?;
        let steady = due.steady.score(field).map(|score| Deadline::Steady(time(score)));
        steady.or_else(|| due.unix.score(field).map(|score| Deadline::Unix(time(score))))
    }

    /// Sets or clears the deadline of a field. Does nothing if the field does not exist.
    pub(crate) fn set_deadline(&mut self, field: &[u8], deadline: Option<Deadline>) {
        if let Some(due) = &mut self.deadlines {
            due.remove(field);
        }
        if let Some(deadline) = deadline.filter(|_| self.fields.contains_key(field)) {
            let due = self.deadlines.get_or_insert_default();
            match deadline {
                Deadline::Steady(at) => due.steady.insert(field, score(at)),
                Deadline::Unix(at) => due.unix.insert(field, score(at)),
            };
        }
        if self.deadlines.as_ref().is_some_and(|due| due.len() == 0) {
            self.deadlines = None;
        }
    }

    pub(crate) fn first_due(&self) -> FirstDue {
        self.deadlines.as_ref().map_or([None; 2], |due| due.first())
    }

    pub(crate) fn expired_count(&self, clocks: Clocks) -> usize {
        self.deadlines.as_ref().map_or(0, |due| due.expired_count(clocks))
    }

    /// Returns an expired field, the earliest of its deadline kind.
    pub(crate) fn next_expired(&self, clocks: Clocks) -> Option<Bytes> {
        let due = self.deadlines.as_ref()?;
        let sets = [&due.steady, &due.unix].into_iter().zip(due.first());
        let mut expired = sets.filter(|(_, at)| at.is_some_and(|at| clocks.has_passed(at)));
        let (set, _) = expired.next()?;
        set.at_rank(0).map(|(field, _)| Bytes::copy_from_slice(field))
    }

    pub(crate) fn has_expired(&self, field: &[u8], clocks: Clocks) -> bool {
        self.has_deadlines() && self.deadline(field).is_some_and(|at| clocks.has_passed(at))
    }

    pub(crate) fn is_all_expired(&self, clocks: Clocks) -> bool {
        self.deadlines.as_ref().is_some_and(|due| {
            due.len() == self.fields.len() && due.expired_count(clocks) == self.fields.len()
        })
    }

    pub(crate) fn live(&self, field: &[u8], clocks: Clocks) -> Option<&Bytes> {
        self.get(field).filter(|_| !self.has_expired(field, clocks))
    }

    pub(crate) fn live_at(&self, pos: usize, clocks: Clocks) -> Option<(&Bytes, &Bytes)> {
        self.fields.get_index(pos).filter(|(field, _)| !self.has_expired(field, clocks))
    }
}
