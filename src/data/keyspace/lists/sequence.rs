//! A list value: its elements and their total size in bytes.
//!
//! Invariant: every change goes through this file, so the total of a large list is always right.

use std::ops::Range;

use bytes::Bytes;
use triomphe::Arc;

use crate::command::list::End;
use crate::keyspace::collections::chunks::Chunks;
use crate::keyspace::collections::element::Element;
use crate::keyspace::collections::packed::Packed;
use crate::keyspace::cost::shape::{LIST, Shape};

/// Elements from left to right.
#[derive(Clone, Debug)]
pub(crate) enum List {
    Packed(Packed<1, 0>),
    Large(Arc<Large>),
}

#[derive(Clone, Debug)]
pub(crate) struct Large {
    elements: Chunks<Bytes>,
    bytes: usize,
}

impl Default for List {
    fn default() -> Self {
        Self::Packed(Packed::default())
    }
}

impl PartialEq for List {
    fn eq(&self, other: &Self) -> bool {
        self.iter().eq(other.iter())
    }
}

impl List {
    pub(crate) fn len(&self) -> usize {
        self.shape().len
    }

    pub(crate) fn shape(&self) -> Shape {
        let (len, bytes) = match self {
            Self::Packed(rows) => (rows.len(), rows.bytes()),
            Self::Large(large) => (large.elements.len(), large.bytes),
        };
        Shape { kind: &LIST, len, bytes }
    }

    pub(crate) fn address(&self) -> usize {
        match self {
            Self::Packed(rows) => rows.address(),
            Self::Large(large) => large.as_ptr().addr(),
        }
    }

    /// Returns the buffer of a packed list, for [`Element::bytes_in`].
    pub(crate) fn buffer(&self) -> Option<Bytes> {
        if let Self::Packed(rows) = self { Some(rows.buffer()) } else { None }
    }

    pub(crate) fn get(&self, pos: usize) -> Option<Element<'_>> {
        match self {
            Self::Packed(rows) => rows.row(pos).map(|[element]| Element::Packed(element)),
            Self::Large(large) => large.elements.get(pos).map(Element::Shared),
        }
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = Element<'_>> {
        let (rows, elements) = match self {
            Self::Packed(rows) => (Some(rows.rows()), None),
            Self::Large(large) => (None, Some(large.elements.iter())),
        };
        let packed = rows.into_iter().flatten().map(|[element]| Element::Packed(element));
        packed.chain(elements.into_iter().flatten().map(Element::Shared))
    }

    /// Unpacks the list unless it has room for `len` more elements and `bytes` more bytes.
    fn make_room(&mut self, len: usize, bytes: usize) {
        if matches!(self, Self::Packed(_)) && !self.shape().plus(len, bytes).can_be_packed() {
            let elements = self.iter().map(Element::bytes).collect();
            *self = Self::Large(Arc::new(Large { elements, bytes: self.shape().bytes }));
        }
    }

    fn pack_if_small(&mut self) {
        if matches!(self, Self::Large(_)) && self.shape().is_small() {
            let rows: Vec<_> = self.iter().map(|element| [element.as_slice()]).collect();
            *self = Self::Packed(Packed::from_rows(&rows));
        }
    }

    /// Replaces the element at `pos`. Returns `None` if there is none.
    pub(crate) fn replace(&mut self, pos: usize, element: &Bytes) -> Option<()> {
        let old_len = self.get(pos)?.len();
        self.make_room(0, element.len().saturating_sub(old_len));
        match self {
            Self::Packed(rows) => rows.put(Some(pos), [element]),
            Self::Large(large) => {
                let Large { elements, bytes } = Arc::make_mut(large);
                *elements.get_mut(pos)? = element.clone();
                *bytes = *bytes + element.len() - old_len;
            }
        }
        self.pack_if_small();
        Some(())
    }

    /// Pushes one element after the other.
    pub(crate) fn push(&mut self, end: End, new: &[Bytes]) {
        let added = new.iter().map(Bytes::len).sum();
        self.make_room(new.len(), added);
        match self {
            Self::Packed(rows) => {
                let mut new: Vec<_> = new.iter().map(|element| [&element[..]]).collect();
                if end == End::Left {
                    new.reverse();
                }
                rows.insert(if end == End::Left { 0 } else { rows.len() }, &new);
            }
            Self::Large(large) => {
                let Large { elements, bytes } = Arc::make_mut(large);
                let push = if end == End::Left { Chunks::push_front } else { Chunks::push_back };
                new.iter().for_each(|element| push(elements, element.clone()));
                *bytes += added;
            }
        }
    }

    /// Pops up to `count` elements, the outermost first.
    pub(crate) fn pop(&mut self, end: End, count: usize) -> Vec<Bytes> {
        let len = self.len();
        let count = count.min(len);
        let mut popped = Vec::with_capacity(count);
        match self {
            Self::Packed(rows) => {
                let range = if end == End::Left { 0..count } else { len - count..len };
                let elements = range.clone().filter_map(|pos| rows.row(pos));
                popped.extend(elements.map(|[element]| Bytes::copy_from_slice(element)));
                if end == End::Right {
                    popped.reverse();
                }
                rows.remove(range);
            }
            Self::Large(large) => {
                let Large { elements, bytes } = Arc::make_mut(large);
                let pop = if end == End::Left { Chunks::pop_front } else { Chunks::pop_back };
                popped.extend((0..count).filter_map(|_| pop(elements)));
                *bytes -= popped.iter().map(Bytes::len).sum::<usize>();
            }
        }
        self.pack_if_small();
        popped
    }

    /// Inserts an element at `pos`, or at the end if out of range.
    pub(crate) fn insert(&mut self, pos: usize, element: &Bytes) {
        self.make_room(1, element.len());
        match self {
            Self::Packed(rows) => rows.insert(pos.min(rows.len()), &[[element]]),
            Self::Large(large) => {
                let Large { elements, bytes } = Arc::make_mut(large);
                elements.insert(pos, element.clone());
                *bytes += element.len();
            }
        }
    }

    /// Keeps only the range `kept`. A large list returns the elements before and after it, which
    /// may take long to free.
    pub(crate) fn trim(&mut self, kept: Range<usize>) -> Option<[Self; 2]> {
        let ends = match self {
            Self::Packed(rows) => {
                rows.remove(kept.end..rows.len());
                rows.remove(0..kept.start);
                return None;
            }
            Self::Large(large) => Arc::make_mut(large).trim(kept),
        };
        self.pack_if_small();
        Some(ends.map(|end| Self::Large(Arc::new(end))))
    }

    /// Retains only the elements for which `keep` returns `true`. Cost: O(n).
    pub(crate) fn retain(&mut self, mut keep: impl FnMut(&[u8]) -> bool) {
        match self {
            Self::Packed(rows) => {
                let kept: Vec<_> = rows.rows().filter(|[element]| keep(element)).collect();
                *rows = Packed::from_rows(&kept);
            }
            Self::Large(large) => {
                let Large { elements, bytes } = Arc::make_mut(large);
                elements.retain(|element| {
                    let stays = keep(element);
                    *bytes -= if stays { 0 } else { element.len() };
                    stays
                });
            }
        }
        self.pack_if_small();
    }
}

impl Large {
    fn trim(&mut self, kept: Range<usize>) -> [Self; 2] {
        let ends = self.elements.trim(kept).map(|elements| Self { elements, bytes: 0 });
        let [mut before, mut after] = ends;
        let mut remaining = self.bytes;
        let mut all = [&mut before, &mut after, self];
        // Sum only the two shorter parts; the longest gets the remaining bytes.
        all.sort_by_key(|part| part.elements.len());
        let [short @ .., longest] = all;
        for part in short {
            part.bytes = part.elements.iter().map(Bytes::len).sum();
            remaining -= part.bytes;
        }
        longest.bytes = remaining;
        [before, after]
    }
}

impl From<&[Bytes]> for List {
    fn from(elements: &[Bytes]) -> Self {
        let mut list = Self::default();
        list.push(End::Right, elements);
        list
    }
}
