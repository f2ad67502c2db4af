//! A bounds-checked cursor over a packed encoding, such as a listpack.
//!
//! Invariant: it never reads past the end.

use bytes::Bytes;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct PackError;

/// The unread part of the packed data.
#[derive(Clone, Copy, Debug)]
pub(super) struct Cursor<'a>(pub(super) &'a [u8]);

impl<'a> Cursor<'a> {
    pub(super) fn take(&mut self, count: usize) -> Result<&'a [u8], PackError> {
        let (head, rest) = self.0.split_at_checked(count).ok_or(PackError)?;
        self.0 = rest;
        Ok(head)
    }

    pub(super) fn array<const N: usize>(&mut self) -> Result<[u8; N], PackError> {
        let (head, rest) = self.0.split_first_chunk().ok_or(PackError)?;
        self.0 = rest;
        Ok(*head)
    }

    pub(super) fn byte(&mut self) -> Result<u8, PackError> {
        self.array().map(|[byte]| byte)
    }

    /// Reads a signed little-endian integer of up to eight bytes.
    pub(super) fn integer(&mut self, width: usize) -> Result<i64, PackError> {
        let head = self.take(width)?;
        let mut bytes = [if head.last().is_some_and(|high| *high > 0x7f) { 0xff } else { 0 }; 8];
        bytes.iter_mut().zip(head).for_each(|(byte, source)| *byte = *source);
        Ok(i64::from_le_bytes(bytes))
    }
}

pub(super) fn number(number: i64) -> Bytes {
    Bytes::from(number.to_string())
}
