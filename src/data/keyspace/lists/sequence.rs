//! A list value: its elements and their total size in bytes.
//!
//! `collections/chunks.rs` stores the elements. Invariant: every change goes through this file, so
//! the total is always right.

use std::ops::Range;

use bytes::Bytes;

use crate::keyspace::collections::chunks::Chunks;
use crate::keyspace::cost::footprint::{ELEMENT_COST, cost_of};

/// Elements from left to right.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct List {
    elements: Chunks<Bytes>,
    bytes: usize,
}

impl List {
    pub(crate) fn len(&self) -> usize {
        self.elements.len()
    }

    pub(crate) fn footprint(&self) -> u64 {
        cost_of(self.len(), ELEMENT_COST, self.bytes)
    }

    pub(crate) fn get(&self, pos: usize) -> Option<&Bytes> {
        self.elements.get(pos)
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = &Bytes> {
        self.elements.iter()
    }

    pub(crate) fn replace(&mut self, pos: usize, element: Bytes) -> Option<Bytes> {
        let slot = self.elements.get_mut(pos)?;
        self.bytes = self.bytes + element.len() - slot.len();
        Some(std::mem::replace(slot, element))
    }

    pub(crate) fn push_back(&mut self, element: Bytes) {
        self.bytes += element.len();
        self.elements.push_back(element);
    }

    pub(crate) fn push_front(&mut self, element: Bytes) {
        self.bytes += element.len();
        self.elements.push_front(element);
    }

    pub(crate) fn pop_back(&mut self) -> Option<Bytes> {
        self.elements.pop_back().inspect(|element| self.bytes -= element.len())
    }

    pub(crate) fn pop_front(&mut self) -> Option<Bytes> {
        self.elements.pop_front().inspect(|element| self.bytes -= element.len())
    }

    /// Inserts an element at `pos`, or at the end if out of range.
    pub(crate) fn insert(&mut self, pos: usize, element: Bytes) {
        self.bytes += element.len();
        self.elements.insert(pos, element);
    }

    /// Keeps only the range `kept`, and returns the elements before and after it.
    pub(crate) fn trim(&mut self, kept: Range<usize>) -> [Self; 2] {
        let ends = self.elements.trim(kept).map(|elements| Self { elements, bytes: 0 });
        let [mut before, mut after] = ends;
        let mut remaining = self.bytes;
        let mut all = [&mut before, &mut after, self];
        // Sum only the two shorter parts; the longest gets the remaining bytes.
        all.sort_by_key(|part| part.len());
        let [short @ .., longest] = all;
        for part in short {
            part.bytes = part.iter().map(Bytes::len).sum();
            remaining -= part.bytes;
        }
        longest.bytes = remaining;
        [before, after]
    }

    /// Retains only the elements for which `keep` returns `true`. Cost: O(n).
    pub(crate) fn retain(&mut self, mut keep: impl FnMut(&Bytes) -> bool) {
        self.elements.retain(|element| {
            let stays = keep(element);
            self.bytes -= if stays { 0 } else { element.len() };
            stays
        });
    }
}

impl FromIterator<Bytes> for List {
    fn from_iter<I: IntoIterator<Item = Bytes>>(elements: I) -> Self {
        let mut list = Self::default();
        elements.into_iter().for_each(|element| list.push_back(element));
        list
    }
}
