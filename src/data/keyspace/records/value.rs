//! The values that a key can hold, and the record stored for each key.
//!
//! Collections keep insertion order, so replies depend only on the history of commands and never on
//! a hash seed. Snapshots and readers share them. A write to a shared collection copies its buffer
//! if it is packed, and otherwise its lists of chunks and the chunks that it changes. Invariant: no
//! collection is empty, except for streams.

use std::convert::identity;
use std::sync::Arc;

use crate::keyspace::collections::text::Text;
use crate::keyspace::expiry::deadline::{Clocks, Deadline, PackedDeadline};
use crate::keyspace::hashes::fields::FirstDue;
pub(crate) use crate::keyspace::hashes::fields::Hash;
pub(crate) use crate::keyspace::lists::sequence::List;
pub(crate) use crate::keyspace::sets::members::Set;
use crate::keyspace::sorted_sets::members::SortedSet;
use crate::keyspace::streams::entries::Stream;

#[derive(Clone, Debug, PartialEq)]
pub(crate) enum Value {
    String(Text),
    Set(Set),
    Hash(Hash),
    List(List),
    Sorted(SortedSet),
    Stream(Arc<Stream>),
}

impl Value {
    /// Returns the name reported by `TYPE`.
    pub(crate) const fn type_name(&self) -> &'static str {
        match self {
            Self::String(_) => "string",
            Self::Set(_) => "set",
            Self::Hash(_) => "hash",
            Self::List(_) => "list",
            Self::Sorted(_) => "zset",
            Self::Stream(_) => "stream",
        }
    }

    /// Returns the address of the contents. A write to a collection that is shared changes it.
    pub(crate) fn address(&self) -> usize {
        match self {
            Self::String(text) => text.as_ptr().addr(),
            Self::Set(set) => set.address(),
            Self::Hash(hash) => hash.address(),
            Self::List(list) => list.address(),
            Self::Sorted(set) => set.address(),
            Self::Stream(stream) => Arc::as_ptr(stream).addr(),
        }
    }

    /// Returns the earliest field deadline of each kind, if this is a hash.
    pub(crate) fn first_due(&self) -> FirstDue {
        if let Self::Hash(hash) = self { hash.first_due() } else { [None; 2] }
    }

    pub(crate) fn is_all_expired(&self, clocks: Clocks) -> bool {
        if let Self::Hash(hash) = self { hash.is_all_expired(clocks) } else { false }
    }
}

#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Record {
    pub(crate) value: Value,
    /// The revision of the last change, which `WATCH` compares.
    pub(crate) revision: u64,
    deadline: PackedDeadline,
}

impl Record {
    pub(crate) fn new(value: Value, deadline: Option<Deadline>, revision: u64) -> Self {
        Self { value, revision, deadline: deadline.into() }
    }

    /// Returns the deadline, if any. Invariant: the database's deadline index has it too.
    pub(crate) const fn deadline(&self) -> Option<Deadline> {
        self.deadline.deadline()
    }

    pub(crate) fn set_deadline(&mut self, deadline: Option<Deadline>) {
        self.deadline = deadline.into();
    }

    pub(crate) fn is_live(&self, clocks: Clocks) -> bool {
        !self.deadline().is_some_and(|deadline| clocks.has_passed(deadline))
            && !self.value.is_all_expired(clocks)
    }
}

/// A value made of elements. Its key is removed when it becomes empty, except for streams.
pub(crate) trait Collection: Clone + Default {
    /// Returns the collection if `value` has this type.
    fn of(value: &Value) -> Option<&Self>;
    fn of_mut(value: &mut Value) -> Option<&mut Self>;
    fn into_value(self) -> Value;
    fn is_empty(&self) -> bool;
}

macro_rules! collection {
    ($type:ty, $variant:ident, $of_mut:expr, $is_empty:expr) => {
        impl Collection for $type {
            fn of(value: &Value) -> Option<&Self> {
                if let Value::$variant(inner) = value { Some(inner) } else { None }
            }

            fn of_mut(value: &mut Value) -> Option<&mut Self> {
                if let Value::$variant(inner) = value { Some($of_mut(inner)) } else { None }
            }

            fn into_value(self) -> Value {
                Value::$variant(self.into())
            }

            fn is_empty(&self) -> bool {
                $is_empty(self)
            }
        }
    };
}

collection!(Hash, Hash, identity, |hash: &Self| hash.len() == 0);
collection!(List, List, identity, |list: &Self| list.len() == 0);
collection!(Set, Set, identity, |set: &Self| set.len() == 0);
collection!(SortedSet, Sorted, identity, |set: &Self| set.len() == 0);
collection!(Stream, Stream, Arc::make_mut, |_: &Self| false);
