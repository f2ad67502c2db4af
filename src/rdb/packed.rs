//! The older encodings of small collections: ziplist, zipmap and intset.
//!
//! `listpack.rs` has the newest one. Invariant: an element is a slice of the input, so no declared
//! length causes an allocation. Source: Redis 7.2, `ziplist.c`, `zipmap.c`, `intset.c`.

use std::io::Read;

use bytes::Bytes;

use super::cursor::{Cursor, Damaged, number};
use super::input::{Error, Input};
use super::listpack;

/// How elements stand in the string.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Form {
    Listpack,
    Ziplist,
    /// Fields and values by turns.
    Zipmap,
    Intset,
}

/// The end of every form but the intset, which has none.
const END: u8 = 0xff;

/// Reads a packed string; gives its elements.
pub(super) fn unpack<R: Read>(input: &mut Input<R>, form: Form) -> Result<Vec<Bytes>, Error> {
    let text = input.text()?;
    let mut elements = Vec::new();
    unpack_into(input, &text, form, &mut elements)?;
    Ok(elements)
}

/// Adds the elements of a packed string to those that are there.
pub(super) fn unpack_into<R: Read>(
    input: &mut Input<R>,
    text: &[u8],
    form: Form,
    elements: &mut Vec<Bytes>,
) -> Result<(), Error> {
    let mut cursor = Cursor(text);
    let mut begin = || match form {
        Form::Listpack => cursor.take(listpack::HEAD).map(|_| 0),
        Form::Ziplist => cursor.take(10).map(|_| 0),
        Form::Zipmap => cursor.take(1).map(|_| 0),
        Form::Intset => {
            let width = usize::from(cursor.take(4)?.first().copied().unwrap_or_default());
            let count = u32::from_le_bytes(cursor.array()?);
            let size = u64::from(count) * width as u64;
            let fits = matches!(width, 2 | 4 | 8) && size == cursor.0.len() as u64;
            if fits { Ok(width) } else { Err(Damaged) }
        }
    };
    let damaged = |input: &Input<R>| match form {
        Form::Listpack => input.damaged("a listpack that cannot be read"),
        Form::Ziplist => input.damaged("a ziplist that cannot be read"),
        Form::Zipmap => input.damaged("a zipmap that cannot be read"),
        Form::Intset => input.damaged("an intset that cannot be read"),
    };
    let width = begin().map_err(|Damaged| damaged(input))?;
    loop {
        let is_over = match form {
            Form::Intset => cursor.0.is_empty(),
            Form::Listpack | Form::Ziplist | Form::Zipmap => cursor.0 == [END],
        };
        if is_over {
            return Ok(());
        }
        let element = match form {
            Form::Listpack => listpack::element(&mut cursor),
            Form::Ziplist => zip_element(&mut cursor),
            Form::Zipmap => map_element(&mut cursor, elements.len() % 2 == 1),
            Form::Intset => cursor.integer(width).map(number),
        };
        input.elements(1)?;
        elements.push(element.map_err(|Damaged| damaged(input))?);
    }
}

fn zip_element(cursor: &mut Cursor<'_>) -> Result<Bytes, Damaged> {
    // How long the element before it is.
    match cursor.byte()? {
        0xff => return Err(Damaged),
        0xfe => drop(cursor.take(4)?),
        _ => {}
    }
    let first = cursor.byte()?;
    let length = match (first >> 6, first) {
        (0, _) => usize::from(first & 0x3f),
        (1, _) => usize::from(first & 0x3f) << 8 | usize::from(cursor.byte()?),
        (2, _) => usize::try_from(u32::from_be_bytes(cursor.array()?)).map_err(|_| Damaged)?,
        (_, 0xc0) => return cursor.integer(2).map(number),
        (_, 0xd0) => return cursor.integer(4).map(number),
        (_, 0xe0) => return cursor.integer(8).map(number),
        (_, 0xf0) => return cursor.integer(3).map(number),
        (_, 0xfe) => return cursor.integer(1).map(number),
        (_, 0xf1..=0xfd) => return Ok(number(i64::from(first & 0x0f) - 1)),
        _ => return Err(Damaged),
    };
    cursor.take(length).map(Bytes::copy_from_slice)
}

fn map_element(cursor: &mut Cursor<'_>, is_value: bool) -> Result<Bytes, Damaged> {
    let length = match cursor.byte()? {
        0xff => return Err(Damaged),
        0xfe => usize::try_from(u32::from_le_bytes(cursor.array()?)).map_err(|_| Damaged)?,
        length => length.into(),
    };
    // A value may be shorter than the place that it has.
    let free = if is_value { cursor.byte()? } else { 0 };
    let element = cursor.take(length).map(Bytes::copy_from_slice)?;
    cursor.take(free.into())?;
    Ok(element)
}
