//! Distinct integers in ascending order, like Redis' intset.
//!
//! The first byte of the buffer is the width of each number. Invariant: the width suffices for
//! every number that the set has ever had.

use std::cmp::Ordering;

use super::buffer::Buffer;

#[derive(Clone, Debug, Default)]
pub(crate) struct Integers(Buffer);

/// Returns how many of the little-endian bytes of `number` [`read`] needs.
pub(crate) const fn width_of(number: i64) -> usize {
    let magnitude = if number < 0 { !number } else { number };
    (i64::BITS - magnitude.leading_zeros()) as usize / 8 + 1
}

/// Decodes the first little-endian bytes of a signed number.
pub(crate) fn read(bytes: &[u8]) -> i64 {
    let sign = -i64::from(bytes.last().is_some_and(|byte| *byte >= 0x80));
    bytes.iter().rev().fold(sign, |number, byte| (number << 8) | i64::from(*byte))
}

impl Integers {
    fn width(&self) -> usize {
        self.0.first().map_or(1, |width| usize::from(*width))
    }

    pub(crate) fn len(&self) -> usize {
        self.0.len().saturating_sub(1) / self.width()
    }

    pub(crate) fn address(&self) -> usize {
        self.0.as_ptr().addr()
    }

    pub(crate) fn get(&self, pos: usize) -> Option<i64> {
        let width = self.width();
        self.0.get(1 + pos * width..)?.get(..width).map(read)
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = i64> {
        (0..).map_while(|pos| self.get(pos))
    }

    /// Returns the position of `number`, or as an error the position where it belongs.
    pub(crate) fn search(&self, number: i64) -> Result<usize, usize> {
        let mut range = 0..self.len();
        while !range.is_empty() {
            let middle = range.start.midpoint(range.end);
            match self.get(middle).cmp(&Some(number)) {
                Ordering::Less => range.start = middle + 1,
                Ordering::Equal => return Ok(middle),
                Ordering::Greater => range.end = middle,
            }
        }
        Err(range.start)
    }

    /// Inserts `number` at the position where it belongs.
    pub(crate) fn insert(&mut self, pos: usize, number: i64) {
        let len = self.len();
        let old_width = self.width();
        let width = old_width.max(width_of(number));
        self.0.edit(1 + (len + 1) * width, |bytes| {
            bytes[0] = u8::try_from(width).expect("it is at most 8");
            let numbers = &mut bytes[1..];
            if width > old_width {
                for pos in (0..len).rev() {
                    let old = read(&numbers[pos * old_width..][..old_width]);
                    numbers[pos * width..][..width].copy_from_slice(&old.to_le_bytes()[..width]);
                }
            }
            numbers.copy_within(pos * width..len * width, (pos + 1) * width);
            numbers[pos * width..][..width].copy_from_slice(&number.to_le_bytes()[..width]);
        });
    }

    pub(crate) fn remove(&mut self, pos: usize) {
        let width = self.width();
        let at = 1 + pos * width;
        self.0.edit(self.0.len() - width, |bytes| bytes.copy_within(at + width.., at));
    }
}
