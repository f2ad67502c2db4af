//! Listpacks: how Redis 7 packs small collections, and how all versions pack stream entries.
//!
//! Source: Redis 7.2, `listpack.c`.
//!
//! ```text
//! listpack   bytes, u32 | elements, u16 | element … | 0xff
//! element    encoding and length | data | size of both, for reading backwards
//! ```

use bytes::Bytes;

use super::cursor::{Cursor, PackError, number};

pub(super) const HEADER_LEN: usize = 6;

pub(super) fn element(cursor: &mut Cursor<'_>) -> Result<Bytes, PackError> {
    let before = cursor.0.len();
    let first = cursor.byte()?;
    let low = |bits: u8| usize::from(first & ((1 << bits) - 1));
    let text = |cursor: &mut Cursor<'_>, length| cursor.take(length).map(Bytes::copy_from_slice);
    let element = match first {
        0x00..=0x7f => number(first.into()),
        0x80..=0xbf => text(cursor, low(6))?,
        0xc0..=0xdf => {
            let bits = i64::from(first & 0x1f) << 8 | i64::from(cursor.byte()?);
            number(if bits < 1 << 12 { bits } else { bits - (1 << 13) })
        }
        0xe0..=0xef => {
            let length = low(4) << 8 | usize::from(cursor.byte()?);
            text(cursor, length)?
        }
        0xf0 => {
            let length = u32::from_le_bytes(cursor.array()?);
            text(cursor, usize::try_from(length).map_err(|_| PackError)?)?
        }
        0xf1 => number(cursor.integer(2)?),
        0xf2 => number(cursor.integer(3)?),
        0xf3 => number(cursor.integer(4)?),
        0xf4 => number(cursor.integer(8)?),
        0xf5..=0xff => return Err(PackError),
    };
    let length = before.checked_sub(cursor.0.len()).ok_or(PackError)?;
    // Some releases of Redis 8.8 and 8.10, and of Valkey 8.0 and 9.1, leave out the leading zero
    // that these lengths have.
    let is_short =
        matches!(length, 16_383 | 2_097_151 | 268_435_455) && cursor.0.first() == Some(&0x7f);
    cursor.take(backlen_size(length) - usize::from(is_short))?;
    Ok(element)
}

/// Returns the size of the back-length field after an element of `length` bytes.
const fn backlen_size(length: usize) -> usize {
    match length {
        0..=127 => 1,
        128..16_383 => 2,
        16_383..2_097_151 => 3,
        2_097_151..268_435_455 => 4,
        _ => 5,
    }
}

/// Writes a listpack, element by element.
#[derive(Debug)]
pub(super) struct Writer {
    bytes: Vec<u8>,
    elements: usize,
}

impl Writer {
    pub(super) fn new() -> Self {
        Self { bytes: vec![0; HEADER_LEN], elements: 0 }
    }

    fn end_element(&mut self, start: usize) {
        let length = self.bytes.len().saturating_sub(start);
        for byte in (0..backlen_size(length)).rev() {
            let [low, ..] = (length as u64 >> (7 * byte)).to_le_bytes();
            let is_first = byte + 1 == backlen_size(length);
            self.bytes.push(if is_first { low & 0x7f } else { low | 0x80 });
        }
        self.elements = self.elements.saturating_add(1);
    }

    pub(super) fn text(&mut self, text: &[u8]) {
        let start = self.bytes.len();
        let [low, high, ..] = (text.len() as u64).to_le_bytes();
        match text.len() {
            0..64 => self.bytes.push(0x80 | low),
            64..4096 => self.bytes.extend([0xe0 | high, low]),
            _ => {
                let length = u32::try_from(text.len()).expect("no string has 4 GiB");
                self.bytes.push(0xf0);
                self.bytes.extend(length.to_le_bytes());
            }
        }
        self.bytes.extend(text);
        self.end_element(start);
    }

    pub(super) fn number(&mut self, number: i64) {
        let start = self.bytes.len();
        match u8::try_from(number) {
            Ok(small @ 0..=127) => self.bytes.push(small),
            _ => {
                self.bytes.push(0xf4);
                self.bytes.extend(number.to_le_bytes());
            }
        }
        self.end_element(start);
    }

    pub(super) fn end(mut self) -> Vec<u8> {
        self.bytes.push(0xff);
        let length = u32::try_from(self.bytes.len()).unwrap_or(u32::MAX).to_le_bytes();
        // `u16::MAX` means that the count is unknown.
        let elements = u16::try_from(self.elements).unwrap_or(u16::MAX).to_le_bytes();
        let head = length.into_iter().chain(elements);
        self.bytes.iter_mut().zip(head).for_each(|(slot, byte)| *slot = byte);
        self.bytes
    }
}
