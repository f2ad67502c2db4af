//! Holds large removed values, so that the caller can free them on another thread.
//!
//! These values are not part of the state. Invariant: the same log entry removed them all.

use std::sync::Arc;

use super::shards::Database;
use super::value::{Record, Value};
use crate::command::Reply;
use crate::keyspace::Keyspace;
use crate::keyspace::waits::unconfirmed::PoppedElements;

/// Values with fewer elements are freed immediately.
const DEFER_MIN: usize = 64;

/// Maximum elements freed on the thread that applies entries, which takes about 100 µs.
const INLINE_DROP_MAX: usize = 1024;

/// This many bytes of a string count as one element.
pub(crate) const PAGE_SIZE: usize = 4096;

/// Large values that one entry removed. Dropping this frees them, which can be slow.
#[derive(Debug, Default)]
pub struct Removed {
    garbage: Vec<Garbage>,
    elements: usize,
}

/// Only held to be dropped.
#[derive(Debug)]
#[expect(dead_code, reason = "the contents are only held to be dropped")]
enum Garbage {
    Value(Value),
    Database(Database),
    Replies(Arc<[Reply]>),
    Popped(PoppedElements),
}

impl Removed {
    /// Returns `true` if this should be dropped on another thread.
    #[must_use]
    pub const fn is_large(&self) -> bool {
        self.elements > INLINE_DROP_MAX
    }

    /// Defers freeing `value` if it is large, and frees it now otherwise.
    pub(in crate::keyspace) fn add_value(&mut self, add_value: Value) {
        self.put(elements(&add_value), Garbage::Value(add_value));
    }

    pub(in crate::keyspace) fn add_record(&mut self, add_record: Option<Record>) {
        if let Some(add_record) = add_record {
            self.add_value(add_record.value);
        }
    }

    pub(in crate::keyspace) fn add_database(&mut self, add_database: Database) {
        let sizes = add_database
            .iter()
            .take(INLINE_DROP_MAX)
            .map(|(_, record)| 1 + elements(&record.value));
        let elements = sizes.fold(add_database.len(), usize::saturating_add);
        self.put(elements, Garbage::Database(add_database));
    }

    pub(in crate::keyspace) fn add_replies(&mut self, add_replies: Arc<[Reply]>) {
        let elements = add_replies.iter().map(elements_of).fold(0, usize::saturating_add);
        self.put(elements, Garbage::Replies(add_replies));
    }

    /// Like [`Self::add_value`], for popped elements that awaited a client's confirmation.
    pub(in crate::keyspace) fn held(&mut self, held: PoppedElements) {
        self.put(held.len(), Garbage::Popped(held));
    }

    fn put(&mut self, elements: usize, garbage: Garbage) {
        if elements >= DEFER_MIN {
            self.elements = self.elements.saturating_add(elements);
            self.garbage.push(garbage);
        }
    }
}

/// Estimates the number of allocations in a value.
pub(crate) fn elements(value: &Value) -> usize {
    match value {
        // A string's memory is returned to the OS page by page.
        Value::String(text) => text.len() / PAGE_SIZE,
        Value::Set(set) => set.len(),
        Value::Hash(hash) => hash.len(),
        Value::List(list) => list.len(),
        Value::Sorted(set) => set.len(),
        Value::Stream(stream) => stream.allocations(),
    }
}

/// Estimates the number of elements in a reply.
pub(crate) fn elements_of(reply: &Reply) -> usize {
    let items = reply.items();
    items.iter().take(DEFER_MIN).map(elements_of).fold(items.len(), usize::saturating_add)
}

impl Keyspace {
    /// Takes the large values that the last entry removed. Otherwise the next entry frees them.
    pub fn take_removed(&mut self) -> Removed {
        std::mem::take(&mut self.removed)
    }
}
