//! Rows of byte strings in one buffer: the form of a small list, set, hash or sorted set.
//!
//! ```text
//! data      the words of all rows, one after the other
//! ends      for each word, the offset of its end                 2 bytes each
//! columns   for each column, a cell for each row                 1 byte each
//! footer    the number of rows, and the size of their keys       2 bytes each
//! ```
//!
//! A row is read in O(1), and a change moves the bytes behind it. `cost/shape.rs` limits their
//! number. Invariant: if there are columns, the first has a *tag* for each row, a hash of its first
//! word or *key*. So a search compares few keys.

use std::ops::Range;

use bytes::Bytes;
use xxhash_rust::xxh3::xxh3_64;

use super::buffer::{Buffer, narrow, widen};

/// Rows of `WORDS` byte strings and `COLUMNS` single bytes. Clones share the buffer.
#[derive(Clone, Debug, Default)]
pub(crate) struct Packed<const WORDS: usize, const COLUMNS: usize>(Buffer);

impl<const WORDS: usize, const COLUMNS: usize> Packed<WORDS, COLUMNS> {
    /// Rows of one word need no separate size of their keys.
    const FOOTER: usize = if WORDS == 1 { 2 } else { 4 };
    /// The bytes that a row takes besides its words.
    const OVERHEAD: usize = 2 * WORDS + COLUMNS;

    pub(crate) fn from_rows(rows: &[[&[u8]; WORDS]]) -> Self {
        let mut packed = Self::default();
        packed.insert(0, rows);
        packed
    }

    pub(crate) fn len(&self) -> usize {
        self.0.len().checked_sub(Self::FOOTER).map_or(0, |footer| widen(&self.0, footer))
    }

    /// Returns the total size of the keys.
    pub(crate) fn key_bytes(&self) -> usize {
        if WORDS == 1 || self.0.is_empty() {
            self.bytes()
        } else {
            widen(&self.0, self.0.len() - 2)
        }
    }

    /// Returns the total size of all words, which is also the offset of the ends.
    pub(crate) fn bytes(&self) -> usize {
        self.0.len().saturating_sub(Self::FOOTER + self.len() * Self::OVERHEAD)
    }

    pub(crate) fn address(&self) -> usize {
        self.0.as_ptr().addr()
    }

    /// Returns the whole buffer, of which the words are slices.
    pub(crate) fn buffer(&self) -> Bytes {
        Bytes::from_owner(self.0.clone())
    }

    /// Returns the offset of the word with the given number, counted across all rows.
    fn start(&self, word: usize) -> usize {
        word.checked_sub(1).map_or(0, |before| widen(&self.0, self.bytes() + 2 * before))
    }

    #[inline]
    pub(crate) fn row(&self, pos: usize) -> Option<[&[u8]; WORDS]> {
        if pos >= self.len() {
            return None;
        }
        let (data, ends) = self.0.split_at(self.bytes());
        let mut start = self.start(pos * WORDS);
        Some(std::array::from_fn(|word| {
            let end = widen(ends, 2 * (pos * WORDS + word));
            &data[std::mem::replace(&mut start, end)..end]
        }))
    }

    pub(crate) fn rows(&self) -> impl Iterator<Item = [&[u8]; WORDS]> {
        (0..).map_while(|pos| self.row(pos))
    }

    /// Returns the position of the row with `key`.
    pub(crate) fn find(&self, key: &[u8]) -> Option<usize> {
        const { assert!(COLUMNS > 0) };
        let mut candidates = memchr::memchr_iter(tag(key), self.column(0));
        candidates.find(|pos| self.row(*pos).is_some_and(|row| row[0] == key))
    }

    fn cells(&self, column: usize) -> Range<usize> {
        let len = self.len();
        let start = self.bytes() + (2 * WORDS + column) * len;
        start..start + len
    }

    pub(crate) fn column(&self, column: usize) -> &[u8] {
        &self.0[self.cells(column)]
    }

    /// Changes a column other than that of the tags.
    pub(crate) fn edit_column(&mut self, column: usize, edit: impl FnOnce(&mut [u8])) {
        let cells = self.cells(column);
        self.0.edit(self.0.len(), |bytes| edit(&mut bytes[cells]));
    }

    /// Inserts rows before `pos`. The caller must fill their cells, except for the tags.
    pub(crate) fn insert(&mut self, pos: usize, rows: &[[&[u8]; WORDS]]) {
        self.splice(pos..pos, rows);
    }

    /// Replaces the words of the row at `pos`, or for `None` appends a row.
    pub(crate) fn put(&mut self, pos: Option<usize>, row: [&[u8]; WORDS]) {
        self.splice(pos.map_or_else(|| self.len()..self.len(), |pos| pos..pos + 1), &[row]);
    }

    pub(crate) fn remove(&mut self, rows: Range<usize>) {
        self.splice(rows, &[]);
    }

    /// Removes the last row, and gives its words to the row at `pos` if that is another one.
    pub(crate) fn swap_remove(&mut self, pos: usize) {
        let last = self.len() - 1;
        let moved = self.row(last).filter(|_| pos < last).map(|row| row.map(<[u8]>::to_vec));
        self.remove(last..last + 1);
        if let Some(moved) = moved {
            self.put(Some(pos), moved.each_ref().map(Vec::as_slice));
        }
    }

    /// Replaces the rows in `old`. Their number may change only from or to zero. Otherwise one
    /// part of the buffer could outgrow it before another has shrunk.
    fn splice(&mut self, old: Range<usize>, new: &[[&[u8]; WORDS]]) {
        if old.is_empty() && new.is_empty() {
            return;
        }
        let old_len = self.len();
        let len = old_len - old.len() + new.len();
        let ends = self.bytes();
        let data = self.start(old.start * WORDS)..self.start(old.end * WORDS);
        let data_len: usize = new.as_flattened().iter().map(|word| word.len()).sum();
        let key_bytes = self.key_bytes() + new.iter().map(|row| row[0].len()).sum::<usize>()
            - old.clone().filter_map(|pos| self.row(pos)).map(|row| row[0].len()).sum::<usize>();
        let new_ends = ends - data.len() + data_len;
        let size = if len == 0 { 0 } else { new_ends + len * Self::OVERHEAD + Self::FOOTER };
        self.0.edit(size, |bytes| {
            // From back to front, so that the offsets of the earlier parts stay valid.
            let mut used = ends + old_len * Self::OVERHEAD;
            for column in (0..COLUMNS).rev() {
                let first = ends + (2 * WORDS + column) * old_len;
                let cells = resize(bytes, &mut used, first + old.start..first + old.end, new.len());
                if column == 0 {
                    cells.iter_mut().zip(new).for_each(|(cell, row)| *cell = tag(row[0]));
                }
            }
            let end_of = |pos: usize| ends + 2 * WORDS * pos;
            shift(&mut bytes[end_of(old.end)..end_of(old_len)], data.len(), data_len);
            resize(bytes, &mut used, end_of(old.start)..end_of(old.end), 2 * WORDS * new.len());
            let mut at = data.start;
            resize(bytes, &mut used, data, data_len);
            for (number, word) in (old.start * WORDS..).zip(new.as_flattened()) {
                bytes[at..][..word.len()].copy_from_slice(word);
                at += word.len();
                bytes[new_ends + 2 * number..][..2].copy_from_slice(&narrow(at));
            }
            let footer = [narrow(len), narrow(key_bytes)];
            bytes[used..size].copy_from_slice(&footer.as_flattened()[..Self::FOOTER]);
        });
    }
}

fn tag(key: &[u8]) -> u8 {
    xxh3_64(key).to_le_bytes()[0]
}

/// Gives `part` the length `len` by moving the `used` bytes behind it, and returns it.
fn resize<'a>(
    bytes: &'a mut [u8],
    used: &mut usize,
    part: Range<usize>,
    len: usize,
) -> &'a mut [u8] {
    if part.len() != len {
        bytes.copy_within(part.end..*used, part.start + len);
        *used = *used - part.len() + len;
    }
    &mut bytes[part.start..][..len]
}

/// Corrects the ends of the words behind a change that `removed` and `added` bytes.
fn shift(ends: &mut [u8], removed: usize, added: usize) {
    let by = u16::from_le_bytes(narrow(added)).wrapping_sub(u16::from_le_bytes(narrow(removed)));
    if by != 0 {
        for end in ends.as_chunks_mut().0 {
            *end = u16::from_le_bytes(*end).wrapping_add(by).to_le_bytes();
        }
    }
}
