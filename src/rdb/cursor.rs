//! A cursor over a string that holds several elements.
//!
//! Invariant: it never reads past the end.

use bytes::Bytes;

/// What makes no sense in a packed string.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct PackError;

/// What is left of a packed string.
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

    /// An integer of up to eight bytes, the lowest first.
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
