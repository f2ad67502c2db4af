//! Encodes and decodes the *notes* that follow the JSON of a saved game state, and walks through
//! the JSON together with them.
//!
//! A note marks a value that JSON cannot express, such as NaN, `Some(None)` or a map key that is
//! not a string. It is stored as its distance in bytes from the note before, and a letter.
//! Invariant: notes are sorted by position, and of those at one position the outermost comes first.

use std::fmt;

use serde::Deserializer;
use serde::de::{Error as _, MapAccess, Visitor};
use serde_json::value::RawValue;
use serde_json::{Error, Result};

/// Comes between the JSON and its notes. JSON never contains it.
const SEPARATOR: u8 = 0;
/// The same limit as in `serde_json`.
const DEPTH_MAX: usize = 128;

/// What a `null` or a string stands for. The letters are a stored format.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
pub(super) enum Mark {
    /// `Some` of a value that is itself written as `null`.
    Some = b's',
    NaN = b'n',
    Infinity = b'p',
    NegativeInfinity = b'm',
    /// A map key that is no string. The string holds its encoding.
    Key = b'k',
    /// A string from a migration, which may stand for a key or a number of the type that reads it.
    Untyped = b'u',
}

impl Mark {
    const ALL: [Self; 6] =
        [Self::Some, Self::NaN, Self::Infinity, Self::NegativeInfinity, Self::Key, Self::Untyped];

    pub(super) const fn float(self) -> Option<f64> {
        match self {
            Self::NaN => Some(f64::NAN),
            Self::Infinity => Some(f64::INFINITY),
            Self::NegativeInfinity => Some(f64::NEG_INFINITY),
            Self::Some | Self::Key | Self::Untyped => None,
        }
    }
}

/// A position in the JSON, and its mark.
pub(super) type Note = (usize, Mark);

/// Returns the JSON of `state`, and its notes.
pub(crate) fn split(state: &[u8]) -> (&[u8], &[u8]) {
    match memchr::memchr(SEPARATOR, state) {
        Some(end) => (&state[..end], &state[end + 1..]),
        None => (state, &[]),
    }
}

/// Reverses [`split`].
pub(crate) fn join(json: &[u8], notes: &[u8]) -> Vec<u8> {
    if notes.is_empty() { json.to_vec() } else { [json, &[SEPARATOR], notes].concat() }
}

/// Appends `notes` to `json`, whose first byte has the position `start`.
pub(super) fn append(mut json: Vec<u8>, notes: &[Note], mut start: usize) -> Vec<u8> {
    if !notes.is_empty() {
        json.push(SEPARATOR);
    }
    for (position, mark) in notes {
        serde_json::to_writer(&mut json, &(position - start)).expect("a vector takes any number");
        json.push(*mark as u8);
        start = *position;
    }
    json
}

/// Returns the JSON of `state`, and its decoded notes.
pub(super) fn decode(state: &[u8]) -> Result<(&[u8], Vec<Note>)> {
    let (json, text) = split(state);
    let mut position = 0_usize;
    let notes = text.split_inclusive(|byte| !byte.is_ascii_digit()).map(|note| {
        let (letter, distance) = note.split_last()?;
        position = position.checked_add(str::from_utf8(distance).ok()?.parse().ok()?)?;
        Some((position, Mark::ALL.into_iter().find(|mark| *mark as u8 == *letter)?))
    });
    let notes: Option<_> = notes.collect();
    Ok((json, notes.ok_or_else(|| Error::custom("the notes on the JSON have an unknown format"))?))
}

/// One value or key of a state, with the notes that lie within it.
#[derive(Clone, Copy)]
pub(super) struct Part<'a> {
    pub(super) json: &'a [u8],
    pub(super) notes: &'a [Note],
    start: usize,
    depth: usize,
}

pub(super) enum Shape<'a> {
    Object(Vec<(Part<'a>, Part<'a>)>),
    Array(Vec<Part<'a>>),
    Leaf,
}

impl<'a> Part<'a> {
    pub(super) const fn whole(json: &'a [u8], notes: &'a [Note]) -> Self {
        Self { json, notes, start: 0, depth: 0 }
    }

    /// Returns the outermost mark of this value itself.
    pub(super) fn mark(self) -> Option<Mark> {
        self.notes.first().filter(|note| note.0 == self.start).map(|note| note.1)
    }

    pub(super) fn without_mark(self) -> Self {
        Self { notes: self.notes.get(1..).unwrap_or_default(), ..self }
    }

    pub(super) fn shape(self) -> Result<Shape<'a>> {
        if self.depth >= DEPTH_MAX {
            return Err(Error::custom("recursion limit exceeded"));
        }
        Ok(match self.json.first() {
            Some(b'{') => {
                let mut json = serde_json::Deserializer::from_slice(self.json);
                Shape::Object(json.deserialize_map(Members(self))?)
            }
            Some(b'[') => {
                let items: Vec<&RawValue> = serde_json::from_slice(self.json)?;
                Shape::Array(items.into_iter().map(|item| self.child(item)).collect())
            }
            _ => Shape::Leaf,
        })
    }

    /// `value` must be borrowed from this part's JSON.
    fn child(self, value: &'a RawValue) -> Self {
        let json = value.get().as_bytes();
        let start = self.start + (json.as_ptr().addr() - self.json.as_ptr().addr());
        let index = |position| self.notes.partition_point(|note| note.0 < position);
        let notes = &self.notes[index(start)..index(start + json.len())];
        Self { json, notes, start, depth: self.depth + 1 }
    }
}

/// Collects the keys and values of an object.
struct Members<'a>(Part<'a>);

impl<'a> Visitor<'a> for Members<'a> {
    type Value = Vec<(Part<'a>, Part<'a>)>;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("an object")
    }

    fn visit_map<A: MapAccess<'a>>(self, mut map: A) -> std::result::Result<Self::Value, A::Error> {
        let mut members = Vec::new();
        while let Some((key, value)) = map.next_entry()? {
            members.push((self.0.child(key), self.0.child(value)));
        }
        Ok(members)
    }
}
