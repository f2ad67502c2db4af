//! A hash value: its fields, their values and their deadlines.
//!
//! A hash without deadlines costs only its pairs. Invariants: each deadline belongs to an existing
//! field; setting a field clears its deadline, as in Redis.

use std::ops::Bound;

use bytes::Bytes;
use quorate_base::time::Timestamp;
use triomphe::Arc;

use super::pairs::{Pairs, Part};
use crate::command::Level;
use crate::keyspace::collections::element::Element;
use crate::keyspace::cost::footprint::FIELD_DEADLINES_COST;
use crate::keyspace::cost::shape::Shape;
use crate::keyspace::expiry::deadline::{Clocks, Deadline};
use crate::keyspace::sorted_sets::members::SortedSet;

/// Fields with their values, in the order in which they were first set. Cheap to clone.
#[derive(Clone, Debug)]
pub struct Hash(Repr);

#[derive(Clone, Debug)]
enum Repr {
    Plain(Pairs),
    /// At least one field has a deadline.
    Timed(Arc<(Pairs, FieldDeadlines)>),
}

impl Default for Hash {
    fn default() -> Self {
        Self(Repr::Plain(Pairs::default()))
    }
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
        self.iter().eq(other.iter())
            && self.iter().all(|(field, _)| self.deadline(&field) == other.deadline(&field))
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
            set.ranks_by_score(Bound::Unbounded, Bound::Included(score(now))).len()
        };
        let (steady, unix) = clocks.steady_and_unix();
        count(&self.steady, steady).saturating_add(count(&self.unix, unix))
    }
}

impl Hash {
    fn pairs(&self) -> &Pairs {
        match &self.0 {
            Repr::Plain(pairs) => pairs,
            Repr::Timed(timed) => &timed.0,
        }
    }

    fn pairs_mut(&mut self) -> &mut Pairs {
        match &mut self.0 {
            Repr::Plain(pairs) => pairs,
            Repr::Timed(timed) => &mut Arc::make_mut(timed).0,
        }
    }

    fn deadlines(&self) -> Option<&FieldDeadlines> {
        if let Repr::Timed(timed) = &self.0 { Some(&timed.1) } else { None }
    }

    /// Returns the number of fields, including expired ones that are not removed yet.
    pub(crate) fn len(&self) -> usize {
        self.shape().len
    }

    pub(crate) fn shape(&self) -> Shape {
        self.pairs().shape()
    }

    pub(crate) fn footprint(&self, level: Level) -> u64 {
        let due = self.deadlines().map_or(0, |due| {
            let overhead = if level >= Level::V0_9 { FIELD_DEADLINES_COST } else { 0 };
            let size = |set: &SortedSet| set.shape().elements_footprint(level);
            overhead + size(&due.steady) + size(&due.unix)
        });
        self.shape().footprint(level).saturating_add(due)
    }

    pub(crate) fn address(&self) -> usize {
        match &self.0 {
            Repr::Plain(pairs) => pairs.address(),
            Repr::Timed(timed) => timed.as_ptr().addr(),
        }
    }

    /// Returns the buffer of a packed hash, for [`Element::bytes_in`].
    pub(crate) fn buffer(&self) -> Option<Bytes> {
        if let Pairs::Packed(rows) = self.pairs() { Some(rows.buffer()) } else { None }
    }

    /// Iterates over all fields, including expired ones.
    pub fn iter(&self) -> impl Iterator<Item = (Element<'_>, Element<'_>)> {
        (0..).map_while(|pos| self.at(pos))
    }

    /// Returns part `number` of the fields, in the order of [`Self::iter`].
    pub fn part(&self, number: usize) -> Option<Part<'_>> {
        self.pairs().part(number)
    }

    /// Returns the field at `pos` with its value, even if it has expired.
    pub(crate) fn at(&self, pos: usize) -> Option<(Element<'_>, Element<'_>)> {
        self.pairs().at(pos)
    }

    /// Returns the value of a field, even if it has expired.
    pub(crate) fn get(&self, field: &[u8]) -> Option<Element<'_>> {
        self.pairs().get(field)
    }

    pub(crate) fn contains_key(&self, field: &[u8]) -> bool {
        self.get(field).is_some()
    }

    /// Sets a field and clears its deadline. Returns `true` if the field is new.
    pub fn insert(&mut self, field: &Bytes, value: &Bytes) -> bool {
        self.set_deadline(field, None);
        self.replace(field, value)
    }

    /// Like [`Self::insert`], but keeps the field's deadline.
    pub(crate) fn replace(&mut self, field: &Bytes, value: &Bytes) -> bool {
        self.pairs_mut().insert(field, value)
    }

    /// Removes a field and returns its value. The last field moves into its position.
    pub fn swap_remove(&mut self, field: &[u8]) -> Option<Bytes> {
        self.set_deadline(field, None);
        self.pairs_mut().swap_remove(field)
    }

    pub(crate) const fn has_deadlines(&self) -> bool {
        matches!(self.0, Repr::Timed(_))
    }

    pub(crate) fn deadline(&self, field: &[u8]) -> Option<Deadline> {
        let due = self.deadlines()?;
        let steady = due.steady.score(field).map(|score| Deadline::Steady(time(score)));
        steady.or_else(|| due.unix.score(field).map(|score| Deadline::Unix(time(score))))
    }

    /// Sets or clears the deadline of a field. Does nothing if the field does not exist.
    pub(crate) fn set_deadline(&mut self, field: &[u8], deadline: Option<Deadline>) {
        let deadline = deadline.filter(|_| self.contains_key(field));
        if let (Repr::Plain(pairs), Some(_)) = (&mut self.0, deadline) {
            self.0 = Repr::Timed(Arc::new((std::mem::take(pairs), FieldDeadlines::default())));
        }
        let Repr::Timed(timed) = &mut self.0 else { return };
        let (pairs, due) = Arc::make_mut(timed);
        due.remove(field);
        match deadline {
            Some(Deadline::Steady(at)) => _ = due.steady.insert(field, score(at)),
            Some(Deadline::Unix(at)) => _ = due.unix.insert(field, score(at)),
            None if due.len() == 0 => self.0 = Repr::Plain(std::mem::take(pairs)),
            None => {}
        }
    }

    pub(crate) fn first_due(&self) -> FirstDue {
        self.deadlines().map_or([None; 2], |due| due.first())
    }

    pub(crate) fn expired_count(&self, clocks: Clocks) -> usize {
        self.deadlines().map_or(0, |due| due.expired_count(clocks))
    }

    /// Returns an expired field, the earliest of its deadline kind.
    pub(crate) fn next_expired(&self, clocks: Clocks) -> Option<Bytes> {
        let due = self.deadlines()?;
        let sets = [&due.steady, &due.unix].into_iter().zip(due.first());
        let mut expired = sets.filter(|(_, at)| at.is_some_and(|at| clocks.has_passed(at)));
        let (set, _) = expired.next()?;
        set.at_rank(0).map(|(field, _)| Bytes::copy_from_slice(field))
    }

    pub(crate) fn has_expired(&self, field: &[u8], clocks: Clocks) -> bool {
        self.has_deadlines() && self.deadline(field).is_some_and(|at| clocks.has_passed(at))
    }

    pub(crate) fn is_all_expired(&self, clocks: Clocks) -> bool {
        self.deadlines()
            .is_some_and(|due| due.len() == self.len() && due.expired_count(clocks) == self.len())
    }

    pub(crate) fn live(&self, field: &[u8], clocks: Clocks) -> Option<Element<'_>> {
        self.get(field).filter(|_| !self.has_expired(field, clocks))
    }

    pub(crate) fn live_at(&self, pos: usize, clocks: Clocks) -> Option<(Element<'_>, Element<'_>)> {
        self.at(pos).filter(|(field, _)| !self.has_expired(field, clocks))
    }
}
