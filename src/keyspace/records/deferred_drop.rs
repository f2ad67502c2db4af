//! Holds large removed values, so that the caller can free them on another thread.
//!
//! Not part of the state. Invariant: it holds only what one entry has removed.

use std::sync::Arc;

use super::shards::Database;
use super::value::{Record, Value};
use crate::command::Reply;
use crate::keyspace::Keyspace;
use crate::keyspace::waits::unconfirmed::PoppedElements;

/// A value with fewer elements is freed at once.
const DEFER_MIN: usize = 64;

/// How many elements may be freed where an entry is applied: some 100 µs.
const INLINE_DROP_MAX: usize = 1024;

/// How many bytes of a string count as one piece of memory.
pub(crate) const PAGE_SIZE: usize = 4096;

/// Large values that one entry removed. To drop it takes as long as freeing them.
#[derive(Debug, Default)]
pub struct Removed {
    garbage: Vec<Garbage>,
    elements: usize,
}

/// Only held to be dropped.
#[derive(Debug)]
#[expect(dead_code, reason = "what is in it is never looked at")]
enum Garbage {
    Value(Value),
    Database(Database),
    Replies(Arc<[Reply]>),
    Popped(PoppedElements),
}

impl Removed {
    /// Whether it takes so long to drop it that this should happen on another thread.
    #[must_use]
    pub const fn is_large(&self) -> bool {
        self.elements > INLINE_DROP_MAX
    }

    /// Takes a value to be freed later, or frees it.
    pub(in crate::keyspace) fn add_value(&mut self, add_value: Value) {
        self.put(elements(&add_value), Garbage::Value(add_value));
    }

    /// The same for what stood behind a key.
    pub(in crate::keyspace) fn add_record(&mut self, add_record: Option<Record>) {
        if let Some(add_record) = add_record {
            self.add_value(add_record.value);
        }
    }

    /// The same for all keys of a database.
    pub(in crate::keyspace) fn add_database(&mut self, add_database: Database) {
        let sizes = add_database
            .iter()
            .take(INLINE_DROP_MAX)
            .map(|(_, record)| 1 + elements(&record.value));
        let elements = sizes.fold(add_database.len(), usize::saturating_add);
        self.put(elements, Garbage::Database(add_database));
    }

    /// The same for replies that are kept no longer.
    pub(in crate::keyspace) fn add_replies(&mut self, add_replies: Arc<[Reply]>) {
        let elements = add_replies.iter().map(elements_of).fold(0, usize::saturating_add);
        self.put(elements, Garbage::Replies(add_replies));
    }

    /// The same for what was held for a client.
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

/// How many pieces of memory a value has, about.
pub(crate) fn elements(value: &Value) -> usize {
    match value {
        // Its memory goes back to the system page by page.
        Value::String(text) => text.len() / PAGE_SIZE,
        Value::Set(set) => set.len(),
        Value::Hash(hash) => hash.len(),
        Value::List(list) => list.len(),
        Value::Sorted(set) => set.len(),
        Value::Stream(stream) => stream.allocations(),
    }
}

/// The same for a reply.
pub(crate) fn elements_of(reply: &Reply) -> usize {
    let (Reply::Array(items)
    | Reply::Set(items)
    | Reply::Map(items)
    | Reply::Pairs(items)
    | Reply::Keyed(items)) = reply
    else {
        return 0;
    };
    items.iter().take(DEFER_MIN).map(elements_of).fold(items.len(), usize::saturating_add)
}

impl Keyspace {
    /// Takes the large values that the last entry removed. What is not taken is freed when the next one is applied.
    pub fn take_removed(&mut self) -> Removed {
        std::mem::take(&mut self.removed)
    }
}
