//! A hash value: its fields, their values and their deadlines.
//!
//! A field without a deadline costs the same as in a plain table. Invariants: each deadline belongs
//! to an existing field; setting a field clears its deadline, as in Redis.

use std::ops::Bound;

use bytes::Bytes;

use crate::command::sorted_set::Span;
use crate::keyspace::collections::table::Table;
use crate::keyspace::cost::footprint::{FIELD_COST, cost_of};
use crate::keyspace::expiry::deadline::{Clocks, Deadline};
use crate::keyspace::sorted_sets::members::SortedSet;
use crate::time::Timestamp;

/// Fields with their values, in the order in which they were first set.
#[derive(Clone, Debug, Default)]
pub(crate) struct Hash {
    fields: Table<Bytes>,
    /// How many bytes the values have together.
    value_bytes: usize,
    /// None while no field expires.
    deadlines: Option<Box<FieldDeadlines>>,
}

/// Which fields are due when: those by the replicated clock, and those by Unix time. A sorted set shares what is not written, as the
/// fields do.
#[derive(Clone, Debug, Default)]
struct FieldDeadlines {
    steady: SortedSet,
    unix: SortedSet,
}

/// The earliest deadlines of both kinds.
pub(crate) type FirstDue = [Option<Deadline>; 2];

/// Equal if the same fields with the same deadlines stand in the same order.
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

/// A time as the score of a field: exact for the next 280,000 years.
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

    /// How many fields have expired by these clocks.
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
    /// How many fields there are, those included that have expired but are not removed yet.
    pub(crate) fn len(&self) -> usize {
        self.fields.len()
    }

    pub(crate) fn footprint(&self) -> u64 {
        let due =
            self.deadlines.as_ref().map_or(0, |due| due.steady.footprint() + due.unix.footprint());
        cost_of(self.len(), FIELD_COST, self.fields.key_bytes() + self.value_bytes)
            .saturating_add(due)
    }

    /// All fields that are there, expired ones included.
    pub(crate) fn iter(&self) -> impl Iterator<Item = (&Bytes, &Bytes)> {
        self.fields.iter()
    }

    /// The value of a field that is there, expired or not.
    pub(crate) fn get(&self, field: &[u8]) -> Option<&Bytes> {
        self.fields.get(field)
    }

    pub(crate) fn contains_key(&self, field: &[u8]) -> bool {
        self.fields.contains_key(field)
    }

    /// Sets a field, which then has no deadline, and gives back the value that it had.
    pub(crate) fn insert(&mut self, field: Bytes, value: Bytes) -> Option<Bytes> {
        if self.has_deadlines() {
            self.set_deadline(&field, None);
        }
        self.replace(field, value)
    }

    /// Sets a field and leaves it its deadline.
    pub(crate) fn replace(&mut self, field: Bytes, value: Bytes) -> Option<Bytes> {
        self.value_bytes += value.len();
        self.fields.insert(field, value).inspect(|old| self.value_bytes -= old.len())
    }

    /// Removes a field and gives its value; the last field takes its place.
    pub(crate) fn swap_remove(&mut self, field: &[u8]) -> Option<Bytes> {
        if self.has_deadlines() {
            self.set_deadline(field, None);
        }
        self.fields.swap_remove(field).inspect(|old| self.value_bytes -= old.len())
    }

    /// Tells whether any field expires.
    pub(crate) const fn has_deadlines(&self) -> bool {
        self.deadlines.is_some()
    }

    pub(crate) fn deadline(&self, field: &[u8]) -> Option<Deadline> {
        let due = self.deadlines.as_ref()?;
        let steady = due.steady.score(field).map(|score| Deadline::Steady(time(score)));
        steady.or_else(|| due.unix.score(field).map(|score| Deadline::Unix(time(score))))
    }

    /// Gives a field another deadline, or none. One that is not there gets none.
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

    /// The earliest deadlines of its fields.
    pub(crate) fn first_due(&self) -> FirstDue {
        self.deadlines.as_ref().map_or([None; 2], |due| due.first())
    }

    /// How many fields have expired by these clocks.
    pub(crate) fn expired_count(&self, clocks: Clocks) -> usize {
        self.deadlines.as_ref().map_or(0, |due| due.expired_count(clocks))
    }

    /// One of the fields that have expired, the earliest of its kind.
    pub(crate) fn next_expired(&self, clocks: Clocks) -> Option<Bytes> {
        let due = self.deadlines.as_ref()?;
        let sets = [&due.steady, &due.unix].into_iter().zip(due.first());
        let mut expired = sets.filter(|(_, at)| at.is_some_and(|at| clocks.has_passed(at)));
        let (set, _) = expired.next()?;
        set.at_rank(0).map(|(field, _)| Bytes::copy_from_slice(field))
    }

    /// Tells whether a field has expired by these clocks.
    pub(crate) fn has_expired(&self, field: &[u8], clocks: Clocks) -> bool {
        self.has_deadlines() && self.deadline(field).is_some_and(|at| clocks.has_passed(at))
    }

    /// Tells whether all fields have expired, so that nothing is there.
    pub(crate) fn is_all_expired(&self, clocks: Clocks) -> bool {
        self.deadlines.as_ref().is_some_and(|due| {
            due.len() == self.fields.len() && due.expired_count(clocks) == self.fields.len()
        })
    }

    /// The value of a field that has not expired.
    pub(crate) fn live(&self, field: &[u8], clocks: Clocks) -> Option<&Bytes> {
        self.get(field).filter(|_| !self.has_expired(field, clocks))
    }

    /// The field at a place, counted from 0, unless it has expired.
    pub(crate) fn live_at(&self, pos: usize, clocks: Clocks) -> Option<(&Bytes, &Bytes)> {
        self.fields.get_index(pos).filter(|(field, _)| !self.has_expired(field, clocks))
    }
}
