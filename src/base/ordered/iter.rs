//! Iterators over the chunks of an ordered map.
//!
//! `Iterator::flatten` would do the same job with many times the generated code.

use std::{slice, vec};

/// The place of an entry. The end of a chunk and the start of the next one are the same place.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Position {
    pub(super) chunk: usize,
    pub(super) offset: usize,
}

/// The entries from `front` up to, but not including, `back`.
#[derive(Debug)]
pub struct Range<'a, K, V> {
    pub(super) chunks: &'a [Vec<(K, V)>],
    pub(super) front: Position,
    pub(super) back: Position,
}

impl<K, V> Clone for Range<'_, K, V> {
    fn clone(&self) -> Self {
        Self { ..*self }
    }
}

impl<'a, K, V> Iterator for Range<'a, K, V> {
    type Item = (&'a K, &'a V);

    fn next(&mut self) -> Option<Self::Item> {
        while self.front < self.back {
            let chunk = self.chunks[self.front.chunk].as_slice();
            if self.front.offset < chunk.len() {
                let (key, value) = &chunk[self.front.offset];
                self.front.offset += 1;
                return Some((key, value));
            }
            self.front = Position { chunk: self.front.chunk + 1, offset: 0 };
        }
        None
    }
}

impl<K, V> DoubleEndedIterator for Range<'_, K, V> {
    fn next_back(&mut self) -> Option<Self::Item> {
        while self.front < self.back {
            if self.back.offset > 0 {
                self.back.offset -= 1;
                let (key, value) = &self.chunks[self.back.chunk].as_slice()[self.back.offset];
                return Some((key, value));
            }
            self.back.chunk -= 1;
            self.back.offset = self.chunks[self.back.chunk].len();
        }
        None
    }
}

/// All entries of a map. Unlike a [`Range`], it knows its length.
#[derive(Debug)]
pub struct Iter<'a, K, V> {
    pub(super) entries: Range<'a, K, V>,
    pub(super) len: usize,
}

impl<K, V> Clone for Iter<'_, K, V> {
    fn clone(&self) -> Self {
        Self { entries: self.entries.clone(), len: self.len }
    }
}

impl<'a, K, V> Iterator for Iter<'a, K, V> {
    type Item = (&'a K, &'a V);

    fn next(&mut self) -> Option<Self::Item> {
        self.len = self.len.checked_sub(1)?;
        self.entries.next()
    }

    fn size_hint(&self) -> (usize, Option<usize>) {
        (self.len, Some(self.len))
    }
}

impl<K, V> DoubleEndedIterator for Iter<'_, K, V> {
    fn next_back(&mut self) -> Option<Self::Item> {
        self.len = self.len.checked_sub(1)?;
        self.entries.next_back()
    }
}

impl<K, V> ExactSizeIterator for Iter<'_, K, V> {}

/// The first halves of an iterator's pairs.
#[derive(Clone, Debug)]
pub struct Keys<I>(pub I);

impl<K, V, I: Iterator<Item = (K, V)>> Iterator for Keys<I> {
    type Item = K;

    fn next(&mut self) -> Option<K> {
        let (key, _) = self.0.next()?;
        Some(key)
    }

    fn size_hint(&self) -> (usize, Option<usize>) {
        self.0.size_hint()
    }
}

impl<K, V, I: ExactSizeIterator<Item = (K, V)>> ExactSizeIterator for Keys<I> {}

impl<K, V, I: DoubleEndedIterator<Item = (K, V)>> DoubleEndedIterator for Keys<I> {
    fn next_back(&mut self) -> Option<K> {
        let (key, _) = self.0.next_back()?;
        Some(key)
    }
}

/// The second halves of an iterator's pairs.
#[derive(Clone, Debug)]
pub struct Values<I>(pub(super) I);

impl<K, V, I: Iterator<Item = (K, V)>> Iterator for Values<I> {
    type Item = V;

    fn next(&mut self) -> Option<V> {
        let (_, value) = self.0.next()?;
        Some(value)
    }

    fn size_hint(&self) -> (usize, Option<usize>) {
        self.0.size_hint()
    }
}

impl<K, V, I: ExactSizeIterator<Item = (K, V)>> ExactSizeIterator for Values<I> {}

impl<K, V, I: DoubleEndedIterator<Item = (K, V)>> DoubleEndedIterator for Values<I> {
    fn next_back(&mut self) -> Option<V> {
        let (_, value) = self.0.next_back()?;
        Some(value)
    }
}

#[derive(Debug)]
pub struct IterMut<'a, K, V> {
    pub(super) chunks: slice::IterMut<'a, Vec<(K, V)>>,
    pub(super) current: slice::IterMut<'a, (K, V)>,
}

impl<'a, K, V> Iterator for IterMut<'a, K, V> {
    type Item = (&'a K, &'a mut V);

    fn next(&mut self) -> Option<Self::Item> {
        loop {
            if let Some((key, value)) = self.current.next() {
                return Some((key, value));
            }
            self.current = self.chunks.next()?.iter_mut();
        }
    }
}

#[derive(Debug)]
pub struct IntoIter<K, V> {
    pub(super) current: vec::IntoIter<(K, V)>,
    pub(super) chunks: vec::IntoIter<Vec<(K, V)>>,
}

impl<K, V> Iterator for IntoIter<K, V> {
    type Item = (K, V);

    fn next(&mut self) -> Option<(K, V)> {
        loop {
            if let Some(entry) = self.current.next() {
                return Some(entry);
            }
            self.current = self.chunks.next()?.into_iter();
        }
    }
}
