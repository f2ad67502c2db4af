//! The values that a key can hold, and the record stored for each key.
//!
//! Collections keep insertion order, so replies depend only on the history of commands and never on
//! a hash seed. They are behind an `Arc`, so that snapshots and readers share them. A write to a
//! shared collection copies its lists of chunks and the chunks that it changes. Invariant: no
//! collection is empty, except for streams.

use std::sync::Arc;

use bytes::Bytes;

use crate::command::arguments::parse_integer;
use crate::keyspace::collections::table::Table;
use crate::keyspace::collections::text::Text;
use crate::keyspace::expiry::deadline::{Clocks, Deadline, PackedDeadline};
use crate::keyspace::hashes::fields::FirstDue;
pub(crate) use crate::keyspace::hashes::fields::Hash;
pub(crate) use crate::keyspace::lists::sequence::List;
use crate::keyspace::sorted_sets::members::SortedSet;
use crate::keyspace::streams::entries::Stream;

/// Distinct members. A small set of integers is kept sorted, like Redis' intset.
#[derive(Clone, Debug, PartialEq)]
pub(crate) enum Set {
    /// Up to 512 integers, ascending. Source: Redis 7.2, `set-max-intset-entries`.
    Integers(Vec<i64>),
    /// Anything else, in insertion order.
    Members(Table<()>),
}

#[derive(Clone, Debug, PartialEq)]
pub(crate) enum Value {
    String(Text),
    Set(Arc<Set>),
    Hash(Arc<Hash>),
    List(Arc<List>),
    Sorted(Arc<SortedSet>),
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
    fn shared(value: &Value) -> Option<&Arc<Self>>;
    fn of_mut(value: &mut Value) -> Option<&mut Self>;
    fn into_value(self) -> Value;
    fn is_empty(&self) -> bool;
}

macro_rules! collection {
    ($type:ty, $variant:ident, $is_empty:expr) => {
        impl Collection for $type {
            fn shared(value: &Value) -> Option<&Arc<Self>> {
                if let Value::$variant(inner) = value { Some(inner) } else { None }
            }

            fn of_mut(value: &mut Value) -> Option<&mut Self> {
                if let Value::$variant(inner) = value { Some(Arc::make_mut(inner)) } else { None }
            }

            fn into_value(self) -> Value {
                Value::$variant(Arc::new(self))
            }

            fn is_empty(&self) -> bool {
                $is_empty(self)
            }
        }
    };
}

collection!(Hash, Hash, |hash: &Self| hash.len() == 0);
collection!(List, List, |list: &Self| list.len() == 0);
collection!(Set, Set, |set: &Self| set.len() == 0);
collection!(SortedSet, Sorted, |set: &Self| set.len() == 0);
collection!(Stream, Stream, |_: &Self| false);

impl Default for Set {
    fn default() -> Self {
        Self::Integers(Vec::new())
    }
}

/// Maximum size of a sorted integer set. Source: Redis 7.2, `set-max-intset-entries`.
const INTEGERS_MAX: usize = 512;

impl Set {
    pub(crate) fn len(&self) -> usize {
        match self {
            Self::Integers(integers) => integers.len(),
            Self::Members(members) => members.len(),
        }
    }

    pub(crate) fn contains(&self, member: &[u8]) -> bool {
        match self {
            Self::Integers(integers) => {
                parse_integer(member).is_some_and(|number| integers.binary_search(&number).is_ok())
            }
            Self::Members(members) => members.contains_key(member),
        }
    }

    /// Adds a member and returns `true` if it is new. The first non-integer or the 513th member
    /// permanently converts the set to [`Self::Members`].
    pub(crate) fn insert(&mut self, member: &Bytes) -> bool {
        if let Self::Integers(integers) = self {
            match parse_integer(member).map(|number| (number, integers.binary_search(&number))) {
                Some((_, Ok(_))) => return false,
                Some((number, Err(pos))) if integers.len() < INTEGERS_MAX => {
                    integers.insert(pos, number);
                    return true;
                }
                _ => {
                    let mut members = Table::default();
                    for member in self.iter() {
                        members.insert(member, ());
                    }
                    *self = Self::Members(members);
                }
            }
        }
        match self {
            Self::Integers(_) => false,
            Self::Members(members) => members.insert(member.clone(), ()).is_none(),
        }
    }

    /// Removes a member and returns `true` if it existed. Unsorted sets use a swap-remove.
    pub(crate) fn remove(&mut self, member: &[u8]) -> bool {
        match self {
            Self::Integers(integers) => {
                let pos =
                    parse_integer(member).and_then(|number| integers.binary_search(&number).ok());
                pos.map(|pos| integers.remove(pos)).is_some()
            }
            Self::Members(members) => members.swap_remove(member).is_some(),
        }
    }

    pub(crate) fn at(&self, pos: usize) -> Option<Bytes> {
        match self {
            Self::Integers(integers) => integers.get(pos).map(|number| text(*number)),
            Self::Members(members) => members.get_index(pos).map(|(member, ())| member.clone()),
        }
    }

    /// Removes and returns the member at `pos`. Unsorted sets use a swap-remove.
    pub(crate) fn take_at(&mut self, pos: usize) -> Option<Bytes> {
        match self {
            Self::Integers(integers) if pos < integers.len() => Some(text(integers.remove(pos))),
            Self::Integers(_) => None,
            Self::Members(members) => members.swap_remove_index(pos).map(|(member, ())| member),
        }
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = Bytes> {
        (0..self.len()).filter_map(|pos| self.at(pos))
    }
}

fn text(number: i64) -> Bytes {
    Bytes::from(number.to_string())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn texts(set: &Set) -> Vec<Bytes> {
        set.iter().collect()
    }

    #[test]
    fn integers_stay_sorted_until_there_are_too_many_or_another_member_comes() {
        let mut set = Set::default();
        for number in (0..512).rev() {
            assert!(set.insert(&text(number)) && !set.insert(&text(number)));
        }
        assert!(matches!(set, Set::Integers(_)));
        assert_eq!(texts(&set), (0..512).map(text).collect::<Vec<_>>());
        assert!(!set.insert(&text(7)) && matches!(set, Set::Integers(_)));
        assert!(set.insert(&text(-1)) && matches!(set, Set::Members(_)));
        assert!(set.contains(b"-1") && set.contains(b"511") && !set.contains(b"512"));

        let mut set = Set::default();
        for member in ["2", "1", "01", "+1", "9223372036854775808"] {
            assert!(set.insert(&Bytes::from(member)), "{member}");
        }
        assert_eq!(texts(&set), ["1", "2", "01", "+1", "9223372036854775808"]);
        assert!(set.remove(b"1") && !set.remove(b"1"));
        assert_eq!(set.take_at(9), None);
        assert_eq!(texts(&set), ["9223372036854775808", "2", "01", "+1"]);
    }
}
