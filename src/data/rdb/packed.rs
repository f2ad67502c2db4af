//! The older encodings of small collections: ziplist, zipmap and intset.
//!
//! `listpack.rs` has the current encoding. A declared length is checked against the input before
//! anything is allocated. Source: Redis 7.2, `ziplist.c`, `zipmap.c`, `intset.c`.

use std::io::Read;

use bytes::Bytes;

use super::cursor::{Cursor, PackError, number};
use super::input::{Error, Input};
use super::listpack;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Packing {
    Listpack,
    Ziplist,
    /// Alternating fields and values.
    Zipmap,
    Intset,
}

/// The terminator of every encoding except the intset.
const END: u8 = 0xff;

/// Reads a packed string and returns its elements.
pub(super) fn unpack<R: Read>(input: &mut Input<R>, form: Packing) -> Result<Vec<Bytes>, Error> {
    let text = input.text()?;
    let mut elements = Vec::new();
    unpack_into(input, &text, form, &mut elements)?;
    Ok(elements)
}

pub(super) fn unpack_into<R: Read>(
    input: &mut Input<R>,
    text: &[u8],
    form: Packing,
    elements: &mut Vec<Bytes>,
) -> Result<(), Error> {
    let mut cursor = Cursor(text);
    let mut read_header = || match form {
        Packing::Listpack => cursor.take(listpack::HEADER_LEN).map(|_| 0),
        Packing::Ziplist => cursor.take(10).map(|_| 0),
        Packing::Zipmap => cursor.take(1).map(|_| 0),
        Packing::Intset => {
            let width = usize::from(cursor.take(4)?.first().copied().unwrap_or_default());
            let count = u32::from_le_bytes(cursor.array()?);
            let size = u64::from(count) * width as u64;
            let is_valid = matches!(width, 2 | 4 | 8) && size == cursor.0.len() as u64;
            if is_valid { Ok(width) } else { Err(PackError) }
        }
    };
    let damaged = |input: &Input<R>| match form {
        Packing::Listpack => input.damaged("a listpack that cannot be read"),
        Packing::Ziplist => input.damaged("a ziplist that cannot be read"),
        Packing::Zipmap => input.damaged("a zipmap that cannot be read"),
        Packing::Intset => input.damaged("an intset that cannot be read"),
    };
    let width = read_header().map_err(|PackError| damaged(input))?;
    loop {
        let is_end = match form {
            Packing::Intset => cursor.0.is_empty(),
            Packing::Listpack | Packing::Ziplist | Packing::Zipmap => cursor.0 == [END],
        };
        if is_end {
            return Ok(());
        }
        let element = match form {
            Packing::Listpack => listpack::element(&mut cursor),
            Packing::Ziplist => zip_element(&mut cursor),
            Packing::Zipmap => map_element(&mut cursor, elements.len() % 2 == 1),
            Packing::Intset => cursor.integer(width).map(number),
        };
        input.charge_elements(1)?;
        elements.push(element.map_err(|PackError| damaged(input))?);
    }
}

fn zip_element(cursor: &mut Cursor<'_>) -> Result<Bytes, PackError> {
    // Skip the length of the previous element.
    match cursor.byte()? {
        0xff => return Err(PackError),
        0xfe => drop(cursor.take(4)?),
        _ => {}
    }
    let first = cursor.byte()?;
    let length = match (first >> 6, first) {
        (0, _) => usize::from(first & 0x3f),
        (1, _) => usize::from(first & 0x3f) << 8 | usize::from(cursor.byte()?),
        (2, _) => usize::try_from(u32::from_be_bytes(cursor.array()?)).map_err(|_| PackError)?,
        (_, 0xc0) => return cursor.integer(2).map(number),
        (_, 0xd0) => return cursor.integer(4).map(number),
        (_, 0xe0) => return cursor.integer(8).map(number),
        (_, 0xf0) => return cursor.integer(3).map(number),
        (_, 0xfe) => return cursor.integer(1).map(number),
        (_, 0xf1..=0xfd) => return Ok(number(i64::from(first & 0x0f) - 1)),
        _ => return Err(PackError),
    };
    cursor.take(length).map(Bytes::copy_from_slice)
}

fn map_element(cursor: &mut Cursor<'_>, is_value: bool) -> Result<Bytes, PackError> {
    let length = match cursor.byte()? {
        0xff => return Err(PackError),
        0xfe => usize::try_from(u32::from_le_bytes(cursor.array()?)).map_err(|_| PackError)?,
        length => length.into(),
    };
    // A value may be followed by unused bytes.
    let free = if is_value { cursor.byte()? } else { 0 };
    let element = cursor.take(length).map(Bytes::copy_from_slice)?;
    cursor.take(free.into())?;
    Ok(element)
}
