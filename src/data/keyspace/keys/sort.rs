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
use crate::keyspace::answer::{ELEMENTS_MAX, LazyReply};
use crate::keyspace::collections::element::Element;
use crate::keyspace::expiry::deadline::Clocks;
use crate::keyspace::records::access::{Reader, Writer};
use crate::keyspace::records::shards::{Database, Shard, shard_of};
use crate::keyspace::records::value::{Collection, List, Value};
use crate::keyspace::sorted_sets::members::RankIter;

/// The relative cost of sorting one element or looking up one key.
const ELEMENT_WEIGHT: usize = 8;

type Elements = Box<dyn Iterator<Item = Bytes> + Send>;

/// Yields the result elements, and `None` for each step that produces no output.
type SortSteps = Box<dyn Iterator<Item = Option<Result<Bytes, Error>>> + Send>;

impl Reader<'_> {
    pub(crate) fn sort(&self, command: &SortCommand) -> Result<Reply, Error> {
        match command {
            SortCommand::Give { query } => Ok(self.sorted(query, false)?.reply()),
            SortCommand::Store { .. } => unreachable!("a write does not reach the reader"),
        }
    }

    /// Returns the result of `SORT`, either for the client or, if `is_stored`, for `STORE`.
    pub(crate) fn sorted(&self, query: &SortQuery, is_stored: bool) -> Result<LazyReply, Error> {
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
        let range = limit_range(query, len);
        let count = range.len().saturating_mul(query.gets.len().max(1));
        if count > ELEMENTS_MAX {
            let text = format!(
                "ERR a reply of {count} elements exceeds the limit of {ELEMENTS_MAX}; use LIMIT"
            );
            return Err(Error::Text(text.into()));
        }
        let by = query.by.as_ref().map(Pattern::new);
        let is_sorted = !matches!(by, Some(Pattern::Element | Pattern::Nothing));
        // A set has no defined order, so a stored result is sorted regardless.
        let is_set = is_stored && matches!(value, Some(Value::Set(_)));
        let weights = match by {
            _ if !is_sorted && is_set => Some((None, true)),
            _ if !is_sorted => None,
            by => Some((by, query.is_alphabetic)),
        };
        let gets: Vec<_> = query.gets.iter().map(Pattern::new).collect();
        let lookup = self.key_lookup(gets.iter().chain(weights.iter().flat_map(|(by, _)| by)));
        let weight = ELEMENT_WEIGHT.saturating_mul(gets.len() + 1);
        let lookup = Arc::new(lookup);
        let steps: SortSteps = match weights {
            None => {
                let elements = elements(value, range, query.is_descending);
                Box::new(elements.map(|element| Some(Ok(element))))
            }
            Some((by, is_alphabetic)) => {
                let lookup = Arc::clone(&lookup);
                let weigh = move |element: &Bytes| match &by {
                    None => Weight::new(Some(element.clone()), is_alphabetic),
                    Some(by) => Weight::new(lookup.value(by, element), is_alphabetic),
                };
                let all = elements(value, 0..len, false);
                heap_sort(all, weigh, range, query.is_descending)
            }
        };
        let to_reply = move |step: Option<Result<Bytes, Error>>| {
            let replies = match step {
                None => Vec::new(),
                Some(Err(error)) => vec![Reply::Error(error)],
                Some(Ok(element)) if gets.is_empty() => vec![Reply::Bulk(element)],
                Some(Ok(element)) => {
                    let values = gets.iter().map(|get| lookup.value(get, &element));
                    values.map(Reply::bulk_or_nil).collect()
                }
            };
            std::iter::once(None).chain(replies.into_iter().map(Some))
        };
        let reply = LazyReply::new(Reply::Array, steps.flat_map(to_reply));
        Ok(reply.with_weight(weight).with_len(count))
    }

    /// Takes a snapshot of the database if any pattern refers to a key.
    fn key_lookup<'p>(&self, mut patterns: impl Iterator<Item = &'p Pattern>) -> KeyLookup {
        if !patterns.any(|pattern| matches!(pattern, Pattern::Key { .. })) {
            return KeyLookup { shards: Vec::new(), clocks: self.clocks() };
        }
        let db = self.keyspace.databases.get(usize::from(self.database));
        let shards = db.map_or(&[][..], Database::shards).to_vec();
        KeyLookup { shards, clocks: self.clocks_for_scan() }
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
        let items = if let Reply::Array(items) = reply { items } else { Vec::new() };
        if items.is_empty() {
            self.delete(destination);
            return Ok(Reply::Integer(0));
        }
        let text = |reply| if let Reply::Bulk(text) = reply { text } else { Bytes::new() };
        let list = List::from(&items.into_iter().map(text).collect::<Vec<_>>()[..]);
        let len = list.len();
        let value = list.into_value();
        self.check_value(destination, &value)?;
        self.put(destination, value, None);
        self.notify(destination, What::StoreInOrder);
        Ok(Reply::count(len))
    }
}

fn limit_range(query: &SortQuery, len: usize) -> Range<usize> {
    let start = usize::try_from(query.offset.max(0)).unwrap_or(usize::MAX).min(len);
    let count = usize::try_from(query.count).unwrap_or(usize::MAX);
    start..start.saturating_add(count).min(len)
}

/// Returns the elements in `range` in stored order. `is_reversed` is ignored for sets.
fn elements(value: Option<Value>, range: Range<usize>, is_reversed: bool) -> Elements {
    match value {
        Some(Value::List(list)) => {
            let last = list.len().saturating_sub(1);
            let pos = move |pos: usize| if is_reversed { last - pos } else { pos };
            Box::new(range.filter_map(move |at| list.get(pos(at)).map(Element::bytes)))
        }
        Some(Value::Set(set)) => Box::new(range.filter_map(move |pos| set.at(pos))),
        Some(Value::Sorted(set)) => {
            let len = set.len();
            let ranks = if is_reversed { len - range.end..len - range.start } else { range };
            Box::new(RankIter::new(set, ranks, is_reversed).map(|(member, _)| member))
        }
        Some(Value::String(_) | Value::Hash(_) | Value::Stream(_)) | None => {
            Box::new(std::iter::empty())
        }
    }
}

/// Sorts `elements` by weight, one per step, and then yields those in `range`.
fn heap_sort(
    mut elements: Elements,
    weigh: impl Fn(&Bytes) -> Result<Weight, Error> + Send + 'static,
    range: Range<usize>,
    is_descending: bool,
) -> SortSteps {
    // Preallocate, because growing would copy the whole heap in a single step.
    let mut heap = BinaryHeap::with_capacity(elements.size_hint().1.unwrap_or(0));
    let mut pushed = 0_usize;
    let mut popped = 0_usize;
    let mut rest = Vec::new();
    Box::new(std::iter::from_fn(move || {
        if let Some(element) = elements.next() {
            let weight = match weigh(&element) {
                Ok(weight) => weight,
                Err(error) => return Some(Some(Err(error))),
            };
            heap.push(HeapEntry { weight, element, position: pushed, is_descending });
            pushed = pushed.saturating_add(1);
            return Some(None);
        }
        if popped >= range.end && !heap.is_empty() {
            rest = std::mem::take(&mut heap).into_vec();
        }
        let Some(first) = heap.pop() else {
            // Free the rest one per step, since dropping them all at once is slow.
            return rest.pop().map(|_| None);
        };
        popped = popped.saturating_add(1);
        Some((popped > range.start).then_some(Ok(first.element)))
    }))
}

/// The sort key of an element.
#[derive(Debug)]
enum Weight {
    Number(f64),
    /// `None` sorts first.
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

/// An element in the sort heap, ordered so that the next one to output is the greatest.
#[derive(Debug)]
struct HeapEntry {
    weight: Weight,
    element: Bytes,
    position: usize,
    is_descending: bool,
}

impl Ord for HeapEntry {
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
        order.then_with(|| other.position.cmp(&self.position))
    }
}

impl PartialOrd for HeapEntry {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl PartialEq for HeapEntry {
    fn eq(&self, other: &Self) -> bool {
        self.cmp(other) == Ordering::Equal
    }
}

impl Eq for HeapEntry {}

/// A parsed `BY` or `GET` pattern.
#[derive(Debug)]
enum Pattern {
    /// The element itself: `#`.
    Element,
    /// A pattern without `*`, which refers to no key.
    Nothing,
    /// A string, or a field of a hash.
    Key { prefix: Bytes, suffix: Bytes, field: Option<Bytes> },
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
        let prefix = text.slice(..star);
        let mut suffix = text.slice(star.saturating_add(1)..);
        let arrow = suffix.windows(2).position(|two| two == b"->");
        let field = arrow.filter(|arrow| arrow.saturating_add(2) < suffix.len()).map(|arrow| {
            let field = suffix.slice(arrow.saturating_add(2)..);
            suffix.truncate(arrow);
            field
        });
        Self::Key { prefix, suffix, field }
    }
}

/// A snapshot of the database for resolving patterns.
struct KeyLookup {
    shards: Vec<Arc<Shard>>,
    clocks: Clocks,
}

impl KeyLookup {
    fn value(&self, pattern: &Pattern, element: &Bytes) -> Option<Bytes> {
        let (prefix, suffix, field) = match pattern {
            Pattern::Element => return Some(element.clone()),
            Pattern::Nothing => return None,
            Pattern::Key { prefix, suffix, field } => (prefix, suffix, field),
        };
        let key = [&prefix[..], element, suffix].concat();
        let record = self.shards.get(shard_of(&key))?.get(&key)?;
        match (&record.value, field) {
            _ if !record.is_live(self.clocks) => None,
            (Value::String(text), None) => Some(text.bytes()),
            (Value::Hash(hash), Some(field)) => hash.live(field, self.clocks).map(Element::bytes),
            _ => None,
        }
    }
}
