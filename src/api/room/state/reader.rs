//! The serde deserializer for a saved game state, which is JSON with *notes* on the values that
//! JSON cannot express. Each part that has no notes is left to `serde_json`.
//!
//! serde reads tagged, untagged and flattened types without saying what it expects. So the notes
//! alone must be enough for `deserialize_any` to return what was written.

use std::cell::OnceCell;

use serde::de::value::{MapAccessDeserializer, MapDeserializer, SeqDeserializer};
use serde::de::{DeserializeOwned, Deserializer, Error as _, IntoDeserializer, Visitor};
use serde_json::de::SliceRead;
use serde_json::{Error, Result};

use super::VERBATIM_PREFIX;
use super::notes::{self, Mark, Note, Part, Shape};

type Names = &'static [&'static str];

pub(crate) fn read<T: DeserializeOwned>(state: &[u8]) -> Result<T> {
    let (json, notes) = notes::decode(state)?;
    if notes.is_empty() {
        return serde_json::from_slice(json);
    }
    let strings = Strings::new(&notes);
    let reader = Reader { part: Part::whole(json, &notes), strings: &strings, is_key: false };
    // A type may be written in one way and read in another, and rely on JSON to blur the two.
    T::deserialize(reader).or_else(|error| serde_json::from_slice(json).map_err(|_| error))
}

/// Owns the contents of the strings that have a note, because a visitor may borrow from them.
struct Strings(Vec<(usize, OnceCell<Box<Contents>>)>);

struct Contents {
    json: Vec<u8>,
    notes: Vec<Note>,
    strings: Strings,
}

impl Strings {
    fn new(notes: &[Note]) -> Self {
        Self(notes.iter().map(|note| (note.0, OnceCell::new())).collect())
    }
}

#[derive(Clone, Copy)]
struct Reader<'a> {
    part: Part<'a>,
    strings: &'a Strings,
    is_key: bool,
}

impl<'a> Reader<'a> {
    fn plain(self) -> serde_json::Deserializer<SliceRead<'a>> {
        serde_json::Deserializer::from_slice(self.part.json)
    }

    const fn at(self, part: Part<'a>) -> Self {
        Self { part, is_key: false, ..self }
    }

    fn entries(self, members: Vec<(Part<'a>, Part<'a>)>) -> impl Iterator<Item = (Self, Self)> {
        members
            .into_iter()
            .map(move |(part, value)| (Self { part, is_key: true, ..self }, self.at(value)))
    }

    /// Returns the value that this string stands for, or else this value. The caller wants no string.
    fn unquoted(self) -> Result<Self> {
        let [b'"', text @ .., b'"'] = self.part.json else { return Ok(self) };
        let mark = self.part.mark();
        if !self.is_key && mark.is_none() {
            return Ok(self);
        }
        let part = match (text, self.part.notes) {
            (b"NaN", _) => Part::whole(b"null", &[(0, Mark::NaN)]),
            (b"inf", _) => Part::whole(b"null", &[(0, Mark::Infinity)]),
            (b"-inf", _) => Part::whole(b"null", &[(0, Mark::NegativeInfinity)]),
            (_, [(position, _)]) if text.contains(&b'\\') => return self.unescaped(*position),
            _ if mark == Some(Mark::Key) || is_json(text) => Part::whole(text, &[]),
            _ => return Ok(self),
        };
        Ok(self.at(part))
    }

    fn unescaped(self, position: usize) -> Result<Self> {
        let text: String = serde_json::from_slice(self.part.json)?;
        let (json, notes) = notes::decode(text.as_bytes())?;
        let cells = &self.strings.0;
        let cell = cells.get(cells.partition_point(|cell| cell.0 < position));
        let Some((_, cell)) = cell.filter(|_| is_json(json)) else {
            return Err(Error::custom(format_args!("unexpected string {text:?}")));
        };
        let strings = Strings::new(&notes);
        let Contents { json, notes, strings } =
            &**cell.get_or_init(|| Box::new(Contents { json: json.to_vec(), notes, strings }));
        Ok(Self { part: Part::whole(json, notes), strings, is_key: false })
    }
}

pub(super) fn is_json(text: &[u8]) -> bool {
    serde_json::from_slice::<&serde_json::value::RawValue>(text).is_ok()
}

impl<'a> IntoDeserializer<'a, Error> for Reader<'a> {
    type Deserializer = Self;

    fn into_deserializer(self) -> Self {
        self
    }
}

macro_rules! read_plain {
    ($($method:ident)*) => {$(
        fn $method<V: Visitor<'a>>(self, visitor: V) -> Result<V::Value> {
            self.plain().$method(visitor)
        }
    )*};
}

macro_rules! read_unquoted {
    ($($method:ident($($name:ident: $type:ty),*))*) => {$(
        fn $method<V: Visitor<'a>>(self, $($name: $type,)* visitor: V) -> Result<V::Value> {
            let value = self.unquoted()?;
            if value.part.notes.is_empty() {
                return value.plain().$method($($name,)* visitor);
            }
            value.deserialize_any(visitor)
        }
    )*};
}

impl<'a> Deserializer<'a> for Reader<'a> {
    type Error = Error;

    read_plain! { deserialize_char deserialize_str deserialize_string deserialize_ignored_any }

    read_unquoted! {
        deserialize_i8() deserialize_i16() deserialize_i32() deserialize_i64() deserialize_i128()
        deserialize_u8() deserialize_u16() deserialize_u32() deserialize_u64() deserialize_u128()
        deserialize_bool() deserialize_f32() deserialize_f64() deserialize_seq() deserialize_map()
        deserialize_unit() deserialize_unit_struct(name: &'static str)
        deserialize_tuple(len: usize) deserialize_tuple_struct(name: &'static str, len: usize)
        deserialize_struct(name: &'static str, fields: Names)
    }

    serde::forward_to_deserialize_any! { <V: Visitor<'a>> bytes byte_buf identifier }

    fn deserialize_any<V: Visitor<'a>>(self, visitor: V) -> Result<V::Value> {
        let mark = self.part.mark();
        if let Some(float) = mark.and_then(Mark::float) {
            return visitor.visit_f64(float);
        }
        let shape = if self.part.notes.is_empty() { Shape::Leaf } else { self.part.shape()? };
        match shape {
            Shape::Object(members) => {
                MapDeserializer::new(self.entries(members)).deserialize_any(visitor)
            }
            Shape::Array(items) => SeqDeserializer::new(items.into_iter().map(|it| self.at(it)))
                .deserialize_any(visitor),
            Shape::Leaf if mark == Some(Mark::Some) => self.deserialize_option(visitor),
            Shape::Leaf if mark == Some(Mark::Key) && self.is_key => {
                self.unquoted()?.deserialize_any(visitor)
            }
            Shape::Leaf => self.plain().deserialize_any(visitor),
        }
    }

    fn deserialize_option<V: Visitor<'a>>(self, visitor: V) -> Result<V::Value> {
        match self.part.mark() {
            Some(Mark::Some) => visitor.visit_some(self.at(self.part.without_mark())),
            Some(Mark::Key) if self.is_key => self.unquoted()?.deserialize_option(visitor),
            None if self.part.json == b"null" => visitor.visit_none(),
            _ => visitor.visit_some(self),
        }
    }

    fn deserialize_newtype_struct<V: Visitor<'a>>(
        self,
        name: &'static str,
        visitor: V,
    ) -> Result<V::Value> {
        if name.starts_with(VERBATIM_PREFIX) {
            return self.plain().deserialize_newtype_struct(name, visitor);
        }
        visitor.visit_newtype_struct(self)
    }

    fn deserialize_enum<V: Visitor<'a>>(
        self,
        name: &'static str,
        variants: Names,
        visitor: V,
    ) -> Result<V::Value> {
        let value = if self.part.json.starts_with(br#""{\""#) { self.unquoted()? } else { self };
        if !value.part.notes.is_empty()
            && let Shape::Object(members) = value.part.shape()?
            && members.len() == 1
        {
            let variant = MapDeserializer::new(value.entries(members));
            return visitor.visit_enum(MapAccessDeserializer::new(variant));
        }
        value.plain().deserialize_enum(name, variants, visitor)
    }
}
