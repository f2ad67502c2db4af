//! The fields of a hash with their values, without deadlines.
//!
//! A new field goes to the end, and the last field takes the position of a removed one. Invariant:
//! packed and large pairs have the same order after the same changes.

use bytes::Bytes;
use triomphe::Arc;

use crate::keyspace::collections::chunks::{self, PartVersion};
use crate::keyspace::collections::element::Element;
use crate::keyspace::collections::packed::Packed;
use crate::keyspace::collections::table::Table;
use crate::keyspace::cost::shape::{HASH, Shape};

#[derive(Clone, Debug)]
pub(super) enum Pairs {
    Packed(Packed<2, 1>),
    Large(Arc<Large>),
}

#[derive(Clone, Debug)]
pub(super) struct Large {
    table: Table<Bytes>,
    value_bytes: usize,
}

impl Default for Pairs {
    fn default() -> Self {
        Self::Packed(Packed::default())
    }
}

impl Pairs {
    pub(super) fn shape(&self) -> Shape {
        let (len, bytes) = match self {
            Self::Packed(rows) => (rows.len(), rows.bytes()),
            Self::Large(it) => (it.table.len(), it.table.key_bytes() + it.value_bytes),
        };
        Shape { kind: &HASH, len, bytes }
    }

    pub(super) fn address(&self) -> usize {
        match self {
            Self::Packed(rows) => rows.address(),
            Self::Large(large) => large.as_ptr().addr(),
        }
    }

    pub(super) fn at(&self, pos: usize) -> Option<(Element<'_>, Element<'_>)> {
        let pair = match self {
            Self::Packed(rows) => rows.row(pos)?.map(Element::Packed),
            Self::Large(large) => <[_; 2]>::from(large.table.get_index(pos)?).map(Element::Shared),
        };
        Some(pair.into())
    }

    pub(super) fn get(&self, field: &[u8]) -> Option<Element<'_>> {
        match self {
            Self::Packed(rows) => self.at(rows.find(field)?).map(|(_, value)| value),
            Self::Large(large) => large.table.get(field).map(Element::Shared),
        }
    }

    /// Sets a field, and returns `true` if it is new.
    pub(super) fn insert(&mut self, field: &Bytes, value: &Bytes) -> bool {
        let shape = self.shape();
        match self {
            Self::Packed(rows) => {
                let pos = rows.find(field);
                let after = match pos.and_then(|pos| rows.row(pos)) {
                    Some([_, old]) => shape.plus(0, value.len().saturating_sub(old.len())),
                    None => shape.plus(1, field.len() + value.len()),
                };
                if after.can_be_packed() {
                    rows.put(pos, [field, value]);
                    return pos.is_none();
                }
                let mut table = Table::default();
                for [field, value] in rows.rows().map(|row| row.map(Bytes::copy_from_slice)) {
                    table.insert(field, value);
                }
                let value_bytes = shape.bytes - table.key_bytes();
                *self = Self::Large(Arc::new(Large { table, value_bytes }));
                self.insert(field, value)
            }
            Self::Large(large) => {
                let Large { table, value_bytes } = Arc::make_mut(large);
                let old = table.insert(field.clone(), value.clone());
                *value_bytes = *value_bytes + value.len() - old.as_ref().map_or(0, Bytes::len);
                self.pack_if_small();
                old.is_none()
            }
        }
    }

    /// Removes a field and returns its value.
    pub(super) fn swap_remove(&mut self, field: &[u8]) -> Option<Bytes> {
        let old = match self {
            Self::Packed(rows) => {
                let pos = rows.find(field)?;
                let old = Bytes::copy_from_slice(rows.row(pos)?[1]);
                rows.swap_remove(pos);
                old
            }
            Self::Large(large) => {
                let Large { table, value_bytes } = Arc::make_mut(large);
                table.swap_remove(field).inspect(|old| *value_bytes -= old.len())?
            }
        };
        self.pack_if_small();
        Some(old)
    }

    fn pack_if_small(&mut self) {
        if let Self::Large(large) = &*self
            && self.shape().is_small()
        {
            let rows: Vec<_> = large.table.iter().map(|(field, it)| [&field[..], it]).collect();
            *self = Self::Packed(Packed::from_rows(&rows));
        }
    }

    pub(super) fn part(&self, number: usize) -> Option<Part<'_>> {
        match self {
            Self::Packed(rows) => (number == 0).then_some(Part { rows: Some(rows), chunk: None }),
            Self::Large(it) => it.table.part(number).map(|it| Part { rows: None, chunk: Some(it) }),
        }
    }
}

/// A packed hash, or one chunk of a large one, for a reader that caches what it derives from it.
pub struct Part<'a> {
    rows: Option<&'a Packed<2, 1>>,
    chunk: Option<chunks::Part<'a, (Bytes, Bytes)>>,
}

impl<'a> Part<'a> {
    pub fn count(&self) -> usize {
        self.rows.map_or(0, Packed::len) + self.chunk.as_ref().map_or(0, |it| it.elements.len())
    }

    pub fn value(&self, pos: usize) -> Option<Element<'a>> {
        match &self.chunk {
            Some(chunk) => chunk.elements.get(pos).map(|(_, value)| Element::Shared(value)),
            None => self.rows?.row(pos).map(|[_, value]| Element::Packed(value)),
        }
    }

    pub fn version(&self) -> PartVersion<(Bytes, Bytes)> {
        self.chunk.as_ref().map(chunks::Part::version).unwrap_or_default()
    }

    /// Returns `true` if the fields are certainly the same as at `version`.
    pub fn is_at(&self, version: &PartVersion<(Bytes, Bytes)>) -> bool {
        self.chunk.as_ref().is_some_and(|chunk| chunk.is_at(version))
    }
}
