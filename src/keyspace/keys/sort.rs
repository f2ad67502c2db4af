//! Executes SORT, including the lookups of BY and GET.
//!
//! Invariants: a read sorts in steps, so that other tasks can run in between; equal elements keep
//! their order.

use std::cmp::Ordering;
use std::collections::BinaryHeap;
use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;

use crate::command::score::parse_weight;
use crate::command::sort::SortQuery;
use crate::command::{Error, Reply, SortCommand};
use crate::keyspace::What;
use crate::keyspace::answer::{ELEMENTS_MAX, Gathering};
use crate::keyspace::expiry::deadline::Clocks;
use crate::keyspace::records::access::{Reader, Writer};
use crate::keyspace::records::shards::{Database, Shard, shard_of};
use crate::keyspace::records::value::{Collection, List, Value};
use crate::keyspace::sorted_sets::members::Walk;

/// How much work it is to put one element into its place, and to look behind a key.
const ELEMENT_WEIGHT: usize = 8;

type Elements = Box<dyn Iterator<Item = Bytes> + Send>;

/// The elements that are wanted, and nothing for each step of work before one is found.
type Found = Box<dyn Iterator<Item = Option<Result<Bytes, Error>>> + Send>;

impl Reader<'_> {
    pub(crate) fn sort(&self, command: &SortCommand) -> Result<Reply, Error> {
        match command {
            SortCommand::Give { query } => Ok(self.sorted(query, false)?.reply()),
            SortCommand::Store { .. } => unreachable!("a write does not reach the reader"),
        }
    }

    /// The answer, or what is to be kept.
    pub(crate) fn sorted(&self, query: &SortQuery, is_stored: bool) -> Result<Gathering, Error> {
        let value = self.record(&query.key).map(|record| record.value.clone());
        let len = match &value {
            None => 0,
            Some(Value::List(list)) => list.len(),
            Some(Value::Set(set)) => set.len(),
            Some(Value::Sorted(set)) => set.len(),
            Some(Value::String(_) | Value::Hash(_) | Value::Stream(_)) => {
                return Err(Error::WrongType);
            }
        };
        let wanted = wanted(query, len);
        let count = wanted.len().saturating_mul(query.gets.len().max(1));
        if count > ELEMENTS_MAX {
            let text = format!(
                "ERR a reply of {count} elements exceeds the limit of {ELEMENTS_MAX}; use LIMIT"
            );
            return Err(Error::Text(text.into()));
        }
        let by = query.by.as_ref().map(Pattern::new);
        let is_sorted = !matches!(by, Some(Pattern::Element | Pattern::Nothing));
        // A set has no order of its own that could be kept.
        let is_set = is_stored && matches!(value, Some(Value::Set(_)));
        let weights = match by {
            _ if !is_sorted && is_set => Some((None, true)),
            _ if !is_sorted => None,
            by => Some((by, query.is_alphabetic)),
        };
        let gets: Vec<_> = query.gets.iter().map(Pattern::new).collect();
        let others = self.others(gets.iter().chain(weights.iter().flat_map(|(by, _)| by)));
        let (weight, others) = (ELEMENT_WEIGHT.saturating_mul(gets.len() + 1), Arc::new(others));
        let found: Found = match weights {
            None => {
                let elements = elements(value, wanted, query.is_descending);
                Box::new(elements.map(|element| Some(Ok(element))))
            }
            Some((by, is_alphabetic)) => {
                let others = Arc::clone(&others);
                let weigh = move |element: &Bytes| match &by {
                    None => Weight::new(Some(element.clone()), is_alphabetic),
                    Some(by) => Weight::new(others.value(by, element), is_alphabetic),
                };
                let all = elements(value, 0..len, false);
                in_order(all, weigh, wanted, query.is_descending)
            }
        };
        let show = move |found: Option<Result<Bytes, Error>>| {
            let shown = match found {
                None => Vec::new(),
                Some(Err(error)) => vec![Reply::Error(error)],
                Some(Ok(element)) if gets.is_empty() => vec![Reply::Bulk(element)],
                Some(Ok(element)) => {
                    let values = gets.iter().map(|get| others.value(get, &element));
                    values.map(Reply::bulk_or_nil).collect()
                }
            };
            std::iter::once(None).chain(shown.into_iter().map(Some))
        };
        let found = Gathering::new(Reply::Array, found.flat_map(show));
        Ok(found.weighing(weight).expecting(count))
    }

    /// What is needed to look behind keys, if a pattern names any.
    fn others<'p>(&self, mut patterns: impl Iterator<Item = &'p Pattern>) -> Others {
        if !patterns.any(|pattern| matches!(pattern, Pattern::Key { .. })) {
            return Others { shards: Vec::new(), clocks: self.clocks() };
        }
        let home = self.keyspace.databases.get(usize::from(self.database));
        let shards = home.map_or(&[][..], Database::shards).to_vec();
        Others { shards, clocks: self.clocks_of_all() }
    }
}

impl Writer<'_> {
    pub(crate) fn sort(&mut self, command: &SortCommand) -> Result<Reply, Error> {
        let SortCommand::Store { query, destination } = command else {
            return self.reader().sort(command);
        };
        let reply = self.reader().sorted(query, true)?.reply();
        if let Reply::Error(error) = reply {
            return Err(error);
        }
        let found = if let Reply::Array(found) = reply { found } else { Vec::new() };
        if found.is_empty() {
            self.delete(destination);
            return Ok(Reply::Integer(0));
        }
        let text = |reply| if let Reply::Bulk(text) = reply { text } else { Bytes::new() };
        let list: List = found.into_iter().map(text).collect();
        let (len, value) = (list.len(), list.into_value());
        self.check_value(destination, &value)?;
        self.put(destination, value, None);
        self.note(destination, What::StoreInOrder);
        Ok(Reply::count(len))
    }
}

/// The places of the elements that a query wants, counted in its order.
fn wanted(query: &SortQuery, len: usize) -> Range<usize> {
    let start = usize::try_from(query.offset.max(0)).unwrap_or(usize::MAX).min(len);
    let count = usize::try_from(query.count).unwrap_or(usize::MAX);
    start..start.saturating_add(count).min(len)
}

/// Elements in the order that the value has; that of a set cannot be reversed.
fn elements(value: Option<Value>, places: Range<usize>, is_reversed: bool) -> Elements {
    match value {
        Some(Value::List(list)) => {
            let last = list.len().saturating_sub(1);
            let place = move |place: usize| if is_reversed { last - place } else { place };
            Box::new(places.filter_map(move |at| list.get(place(at)).cloned()))
        }
        Some(Value::Set(set)) => Box::new(places.filter_map(move |place| set.at(place))),
        Some(Value::Sorted(set)) => {
            let len = set.len();
            let ranks = if is_reversed { len - places.end..len - places.start } else { places };
            Box::new(Walk::new(set, ranks, is_reversed).map(|(member, _)| member))
        }
        Some(Value::String(_) | Value::Hash(_) | Value::Stream(_)) | None => {
            Box::new(std::iter::empty())
        }
    }
}

/// Puts elements in order by their weights, one at a step, and then gives those at the places that are wanted.
fn in_order(
    mut elements: Elements,
    weigh: impl Fn(&Bytes) -> Result<Weight, Error> + Send + 'static,
    wanted: Range<usize>,
    is_descending: bool,
) -> Found {
    // To make space later would copy all that is there at once.
    let mut heap = BinaryHeap::with_capacity(elements.size_hint().1.unwrap_or(0));
    let (mut came, mut given) = (0_usize, 0_usize);
    let mut rest = Vec::new();
    Box::new(std::iter::from_fn(move || {
        if let Some(element) = elements.next() {
            let weight = match weigh(&element) {
                Ok(weight) => weight,
                Err(error) => return Some(Some(Err(error))),
            };
            heap.push(Ranked { weight, element, place: came, is_descending });
            came = came.saturating_add(1);
            return Some(None);
        }
        if given >= wanted.end && !heap.is_empty() {
            rest = std::mem::take(&mut heap).into_vec();
        }
        let Some(first) = heap.pop() else {
            // To free all of them at once would take long.
            return rest.pop().map(|_| None);
        };
        given = given.saturating_add(1);
        Some((given > wanted.start).then_some(Ok(first.element)))
    }))
}

/// What elements are compared by.
#[derive(Debug)]
enum Weight {
    Number(f64),
    /// None comes first.
    Text(Option<Bytes>),
}

impl Weight {
    fn new(text: Option<Bytes>, is_alphabetic: bool) -> Result<Self, Error> {
        if is_alphabetic {
            return Ok(Self::Text(text));
        }
        let number = text.map_or(Some(0.0), |text| parse_weight(&text));
        number
            .map(Self::Number)
            .ok_or(Error::text("ERR One or more scores can't be converted into double"))
    }
}

/// An element on its way into the order. The greatest comes first.
#[derive(Debug)]
struct Ranked {
    weight: Weight,
    element: Bytes,
    place: usize,
    is_descending: bool,
}

impl Ord for Ranked {
    fn cmp(&self, other: &Self) -> Ordering {
        let order = match (&self.weight, &other.weight) {
            (Weight::Number(one), Weight::Number(two)) => {
                let order = one.partial_cmp(two).unwrap_or(Ordering::Equal);
                order.then_with(|| self.element.cmp(&other.element))
            }
            (Weight::Text(one), Weight::Text(two)) => one.cmp(two),
            (Weight::Number(_), Weight::Text(_)) | (Weight::Text(_), Weight::Number(_)) => {
                Ordering::Equal
            }
        };
        let order = if self.is_descending { order } else { order.reverse() };
        order.then_with(|| other.place.cmp(&self.place))
    }
}

impl PartialOrd for Ranked {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl PartialEq for Ranked {
    fn eq(&self, other: &Self) -> bool {
        self.cmp(other) == Ordering::Equal
    }
}

impl Eq for Ranked {}

/// What BY or GET names.
#[derive(Debug)]
enum Pattern {
    /// The element itself: `#`.
    Element,
    /// No key, because nothing stands for the element.
    Nothing,
    /// A string, or a field of a hash.
    Key { before: Bytes, behind: Bytes, field: Option<Bytes> },
}

impl Pattern {
    /// Source: Redis 7.2, `lookupKeyByPattern`.
    fn new(text: &Bytes) -> Self {
        if &text[..] == b"#" {
            return Self::Element;
        }
        let Some(star) = text.iter().position(|byte| *byte == b'*') else {
            return Self::Nothing;
        };
        let (before, mut behind) = (text.slice(..star), text.slice(star.saturating_add(1)..));
        let arrow = behind.windows(2).position(|two| two == b"->");
        let field = arrow.filter(|arrow| arrow.saturating_add(2) < behind.len()).map(|arrow| {
            let field = behind.slice(arrow.saturating_add(2)..);
            behind.truncate(arrow);
            field
        });
        Self::Key { before, behind, field }
    }
}

/// The other keys of the database, as they were at the instant of the read.
struct Others {
    shards: Vec<Arc<Shard>>,
    clocks: Clocks,
}

impl Others {
    /// The value that a pattern means for an element.
    fn value(&self, pattern: &Pattern, element: &Bytes) -> Option<Bytes> {
        let (before, behind, field) = match pattern {
            Pattern::Element => return Some(element.clone()),
            Pattern::Nothing => return None,
            Pattern::Key { before, behind, field } => (before, behind, field),
        };
        let key = [&before[..], element, behind].concat();
        let record = self.shards.get(shard_of(&key))?.get(&key)?;
        match (&record.value, field) {
            _ if !record.is_live(self.clocks) => None,
            (Value::String(text), None) => Some(text.bytes()),
            (Value::Hash(hash), Some(field)) => hash.live(field, self.clocks).cloned(),
            _ => None,
        }
    }
}
