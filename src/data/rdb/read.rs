//! Reads one value, in any encoding that Redis has used for its type.
//!
//! Source: Redis 7.4, `rdbLoadObject`.

use std::io::Read;

use bytes::Bytes;

use super::input::{Error, Input};
use super::packed::{Packing, unpack, unpack_into};
use super::templates::Templates;
use super::{Field, Value, stream, valkey};

#[derive(Clone, Copy)]
enum Score {
    Text,
    Binary,
}

/// Reads a value with the type code `kind`.
pub(super) fn value<R: Read>(
    input: &mut Input<R>,
    kind: u8,
    version: u32,
    templates: &Templates,
) -> Result<Value, Error> {
    // Valkey's higher type codes do not mean the same as Redis'.
    if valkey::is_version(version) && kind >= valkey::EXPIRING_HASH {
        return match kind {
            valkey::EXPIRING_HASH => fields(input, true).map(Value::Hash),
            valkey::PATH_HASH => Err(Error::Unknown { offset: input.offset(), kind }),
            _ => Err(input.damaged("a type that Valkey does not have")),
        };
    }
    Ok(match kind {
        0 => Value::String(input.text()?),
        1 => Value::List(input.texts()?),
        2 => Value::Set(input.texts()?),
        3 => Value::Sorted(members(input, Score::Text)?),
        4 => Value::Hash(fields(input, false)?),
        5 => Value::Sorted(members(input, Score::Binary)?),
        6 | 7 => return Err(module_error(input)),
        9 => Value::Hash(packed_fields(input, Packing::Zipmap)?),
        10 => Value::List(unpack(input, Packing::Ziplist)?),
        11 => Value::Set(unpack(input, Packing::Intset)?),
        12 => Value::Sorted(packed_members(input, Packing::Ziplist)?),
        13 => Value::Hash(packed_fields(input, Packing::Ziplist)?),
        14 => Value::List(quicklist(input, false)?),
        15 | 19 | 21 | 26 | 27 => Value::Stream(Box::new(stream::read(input, kind)?)),
        16 => Value::Hash(packed_fields(input, Packing::Listpack)?),
        17 => Value::Sorted(packed_members(input, Packing::Listpack)?),
        18 => Value::List(quicklist(input, true)?),
        20 => Value::Set(unpack(input, Packing::Listpack)?),
        22 => Value::Hash(expiring_fields(input, None)?),
        23 => Value::Hash(packed_expiring(input)?),
        24 => {
            let first = input.number()?;
            Value::Hash(expiring_fields(input, Some(first))?)
        }
        25 => {
            let _first = input.number()?;
            Value::Hash(packed_expiring(input)?)
        }
        29..=32 => Value::Hash(templates.hash(input, kind)?),
        _ => return Err(Error::Unknown { offset: input.offset(), kind }),
    })
}

fn members<R: Read>(input: &mut Input<R>, form: Score) -> Result<Vec<(Bytes, f64)>, Error> {
    let mut members = Vec::new();
    for _ in 0..input.length()? {
        input.charge_elements(1)?;
        let member = input.text()?;
        let score = match form {
            Score::Binary => f64::from_le_bytes(input.array()?),
            Score::Text => text_score(input)?,
        };
        members.push((member, check_score(input, score)?));
    }
    Ok(members)
}

fn check_score<R: Read>(input: &Input<R>, score: f64) -> Result<f64, Error> {
    if score.is_nan() { Err(input.damaged("a score that is no number")) } else { Ok(score) }
}

fn text_score<R: Read>(input: &mut Input<R>) -> Result<f64, Error> {
    match input.byte()? {
        253 => Ok(f64::NAN),
        254 => Ok(f64::INFINITY),
        255 => Ok(f64::NEG_INFINITY),
        length => {
            let text = (0..length).map(|_| input.byte()).collect::<Result<Vec<_>, _>>()?;
            parse(input, &text)
        }
    }
}

fn parse<R: Read, T: std::str::FromStr>(input: &Input<R>, text: &[u8]) -> Result<T, Error> {
    let number = std::str::from_utf8(text).ok().and_then(|text| text.parse().ok());
    number.ok_or_else(|| input.damaged("an invalid number"))
}

/// Reads hash fields. With `has_deadlines` (Valkey), a deadline or -1 follows each value.
fn fields<R: Read>(input: &mut Input<R>, has_deadlines: bool) -> Result<Vec<Field>, Error> {
    let mut fields = Vec::new();
    for _ in 0..input.length()? {
        input.charge_elements(2)?;
        let name = input.text()?;
        let value = input.text()?;
        let deadline = has_deadlines.then(|| input.number()).transpose()?;
        fields.push(Field { name, value, deadline: deadline.filter(|at| *at != u64::MAX) });
    }
    Ok(fields)
}

/// Reads fields that each start with a deadline, or 0 for none. A deadline is stored as
/// `deadline - first + 1` if `first` is given, and as an absolute time otherwise.
fn expiring_fields<R: Read>(input: &mut Input<R>, first: Option<u64>) -> Result<Vec<Field>, Error> {
    let mut fields = Vec::new();
    for _ in 0..input.length()? {
        input.charge_elements(2)?;
        let encoded = Some(input.length()?).filter(|encoded| *encoded > 0);
        let deadline = encoded.map(|encoded| match first {
            Some(first) => first.saturating_add(encoded).saturating_sub(1),
            None => encoded,
        });
        let name = input.text()?;
        let value = input.text()?;
        fields.push(Field { name, value, deadline });
    }
    Ok(fields)
}

const INCOMPLETE: &str = "a packed collection with an incomplete element";

fn packed_fields<R: Read>(input: &mut Input<R>, form: Packing) -> Result<Vec<Field>, Error> {
    let elements = unpack(input, form)?;
    let (pairs, []) = elements.as_chunks::<2>() else { return Err(input.damaged(INCOMPLETE)) };
    let field = |[name, value]: &[Bytes; 2]| Field {
        name: name.clone(),
        value: value.clone(),
        deadline: None,
    };
    Ok(pairs.iter().map(field).collect())
}

fn packed_members<R: Read>(
    input: &mut Input<R>,
    form: Packing,
) -> Result<Vec<(Bytes, f64)>, Error> {
    let elements = unpack(input, form)?;
    let (pairs, []) = elements.as_chunks::<2>() else { return Err(input.damaged(INCOMPLETE)) };
    let member = |[member, score]: &[Bytes; 2]| {
        Ok((member.clone(), check_score(input, parse(input, score)?)?))
    };
    pairs.iter().map(member).collect()
}

fn packed_expiring<R: Read>(input: &mut Input<R>) -> Result<Vec<Field>, Error> {
    let elements = unpack(input, Packing::Listpack)?;
    let (triples, []) = elements.as_chunks::<3>() else { return Err(input.damaged(INCOMPLETE)) };
    let field = |[name, value, at]: &[Bytes; 3]| {
        let deadline = Some(parse(input, at)?).filter(|at| *at > 0);
        Ok(Field { name: name.clone(), value: value.clone(), deadline })
    };
    triples.iter().map(field).collect()
}

/// Reads a quicklist. Since Redis 7, each node is tagged as packed or as one plain element.
fn quicklist<R: Read>(input: &mut Input<R>, is_tagged: bool) -> Result<Vec<Bytes>, Error> {
    let mut elements = Vec::new();
    for _ in 0..input.length()? {
        let container = if is_tagged { Some(input.length()?) } else { None };
        let text = input.text()?;
        match container {
            None => unpack_into(input, &text, Packing::Ziplist, &mut elements)?,
            Some(2) => unpack_into(input, &text, Packing::Listpack, &mut elements)?,
            Some(1) => {
                input.charge_elements(1)?;
                elements.push(text);
            }
            Some(_) => return Err(input.damaged("a part of a list in an unknown form")),
        }
    }
    Ok(elements)
}

fn module_error<R: Read>(input: &mut Input<R>) -> Error {
    match input.length() {
        Ok(id) => Error::Module { key: String::new(), name: module_name(id) },
        Err(error) => error,
    }
}

/// Decodes the name from a module type ID: nine 6-bit characters above a 10-bit version.
pub(super) fn module_name(id: u64) -> String {
    const LETTERS: &[u8; 64] = b"ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789-_";
    let letter =
        |index: u32| LETTERS[usize::from((id >> (10 + 6 * index)).to_le_bytes()[0] & 0x3f)];
    (0..9).rev().map(|index| char::from(letter(index))).collect()
}

/// Opcode of the metadata that modules attach to the next key, since Redis 8.6.
pub(super) const KEY_METADATA: u8 = 243;

pub(super) fn skip_key_metadata<R: Read>(input: &mut Input<R>) -> Result<(), Error> {
    for _ in 0..input.length()? {
        let _class = input.array::<4>()?;
        skip_module(input)?;
    }
    Ok(())
}

/// Skips the opaque data of a module.
pub(super) fn skip_module<R: Read>(input: &mut Input<R>) -> Result<(), Error> {
    loop {
        match input.length()? {
            0 => return Ok(()),
            1 | 2 => drop(input.length()?),
            3 => drop(input.array::<4>()?),
            4 => drop(input.array::<8>()?),
            5 => drop(input.text()?),
            _ => return Err(input.damaged("data of a module in an unknown form")),
        }
    }
}
