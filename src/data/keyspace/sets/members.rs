//! A set value: distinct members, found by name and by position.
//!
//! A small set of integers is kept sorted, like Redis' intset. Any other set keeps insertion order,
//! and its last member takes the position of a removed one. Invariant: a packed and a large set
//! have the same order after the same changes.

use bytes::Bytes;
use triomphe::Arc;

use crate::command::arguments::parse_integer;
use crate::keyspace::collections::element::Element;
use crate::keyspace::collections::integers::Integers;
use crate::keyspace::collections::packed::Packed;
use crate::keyspace::collections::table::Table;
use crate::keyspace::cost::shape::{SET, Shape};

/// Maximum size of a sorted integer set. Source: Redis 7.2, `set-max-intset-entries`.
pub(crate) const INTEGERS_MAX: usize = 512;

#[derive(Clone, Debug)]
pub(crate) enum Set {
    Integers(Integers),
    Packed(Packed<1, 1>),
    Large(Arc<Table<()>>),
}

impl Default for Set {
    fn default() -> Self {
        Self::Integers(Integers::default())
    }
}

/// Sets are equal if they have the same members in the same order, and keep it in the same way.
impl PartialEq for Set {
    fn eq(&self, other: &Self) -> bool {
        self.shape().is_some() == other.shape().is_some() && self.iter().eq(other.iter())
    }
}

impl Set {
    /// Returns an empty set that keeps insertion order even for integers.
    pub(crate) fn unsorted() -> Self {
        Self::Packed(Packed::default())
    }

    pub(crate) fn len(&self) -> usize {
        match self {
            Self::Integers(integers) => integers.len(),
            Self::Packed(rows) => rows.len(),
            Self::Large(table) => table.len(),
        }
    }

    /// Returns `None` for a sorted integer set.
    pub(crate) fn shape(&self) -> Option<Shape> {
        let (len, bytes) = match self {
            Self::Integers(_) => return None,
            Self::Packed(rows) => (rows.len(), rows.bytes()),
            Self::Large(table) => (table.len(), table.key_bytes()),
        };
        Some(Shape { kind: &SET, len, bytes })
    }

    pub(crate) fn address(&self) -> usize {
        match self {
            Self::Integers(integers) => integers.address(),
            Self::Packed(rows) => rows.address(),
            Self::Large(table) => table.as_ptr().addr(),
        }
    }

    fn position_of(&self, member: &[u8]) -> Option<usize> {
        match self {
            Self::Integers(integers) => integers.search(parse_integer(member)?).ok(),
            Self::Packed(rows) => rows.find(member),
            Self::Large(table) => table.position_of(member),
        }
    }

    pub(crate) fn contains(&self, member: &[u8]) -> bool {
        self.position_of(member).is_some()
    }

    /// Adds a member and returns `true` if it is new. After the first non-integer or the 513th
    /// member, the set is never sorted again.
    pub(crate) fn insert(&mut self, member: &Bytes) -> bool {
        let shape = self.shape().map(|shape| shape.plus(1, member.len()));
        match self {
            Self::Integers(integers) => {
                match parse_integer(member).map(|number| (number, integers.search(number))) {
                    Some((_, Ok(_))) => return false,
                    Some((number, Err(pos))) if integers.len() < INTEGERS_MAX => {
                        integers.insert(pos, number);
                    }
                    _ => {
                        let integers = std::mem::replace(self, Self::unsorted());
                        for member in integers.iter().chain([member.clone()]) {
                            self.insert(&member);
                        }
                    }
                }
            }
            Self::Packed(rows) if rows.find(member).is_some() => return false,
            Self::Packed(rows) if shape.is_some_and(Shape::can_be_packed) => {
                rows.put(None, [member])
            }
            Self::Packed(_) => {
                let mut table = Table::default();
                for member in self.iter().chain([member.clone()]) {
                    table.insert(member, ());
                }
                *self = Self::Large(Arc::new(table));
            }
            Self::Large(table) => return Arc::make_mut(table).insert(member.clone(), ()).is_none(),
        }
        true
    }

    /// Removes a member and returns `true` if it existed.
    pub(crate) fn remove(&mut self, member: &[u8]) -> bool {
        self.position_of(member).map(|pos| self.remove_at(pos)).is_some()
    }

    /// Removes and returns the member at `pos`.
    pub(crate) fn take_at(&mut self, pos: usize) -> Option<Bytes> {
        self.at(pos).inspect(|_| self.remove_at(pos))
    }

    fn remove_at(&mut self, pos: usize) {
        match self {
            Self::Integers(integers) => integers.remove(pos),
            Self::Packed(rows) => rows.swap_remove(pos),
            Self::Large(table) => drop(Arc::make_mut(table).swap_remove_index(pos)),
        }
        if let Self::Large(table) = &*self
            && self.shape().is_some_and(Shape::is_small)
        {
            let rows: Vec<_> = table.iter().map(|(member, ())| [&member[..]]).collect();
            *self = Self::Packed(Packed::from_rows(&rows));
        }
    }

    pub(crate) fn at(&self, pos: usize) -> Option<Bytes> {
        self.at_in(pos, None)
    }

    fn at_in(&self, pos: usize, buffer: Option<&Bytes>) -> Option<Bytes> {
        match self {
            Self::Integers(integers) => integers.get(pos).map(|number| number.to_string().into()),
            Self::Packed(rows) => rows.row(pos).map(|[it]| Element::Packed(it).bytes_in(buffer)),
            Self::Large(table) => table.get_index(pos).map(|(member, ())| member.clone()),
        }
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = Bytes> {
        (0..).map_while(|pos| self.at(pos))
    }

    /// Like [`Self::iter`], but faster, because the members of a packed set share its buffer. So
    /// they suit a reply or a snapshot, and not another collection.
    pub(crate) fn into_shared(self) -> impl Iterator<Item = Option<Bytes>> + Send {
        let buffer = if let Self::Packed(rows) = &self { Some(rows.buffer()) } else { None };
        (0..self.len()).map(move |pos| self.at_in(pos, buffer.as_ref()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn text(number: i64) -> Bytes {
        Bytes::from(number.to_string())
    }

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
        assert!(set.insert(&text(-1)) && matches!(set, Set::Large(_)));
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

    #[test]
    fn integers_of_every_width_keep_their_values() {
        let mut set = Set::default();
        let mut all = Vec::new();
        for bits in (0..64).rev() {
            for number in [i64::MAX >> bits, i64::MIN >> bits, (i64::MAX >> bits).wrapping_add(1)] {
                assert_eq!(set.insert(&text(number)), !all.contains(&number));
                all.push(number);
            }
            all.sort_unstable();
            all.dedup();
            assert!(set.iter().eq(all.iter().copied().map(text)), "{bits}");
        }
    }
}
