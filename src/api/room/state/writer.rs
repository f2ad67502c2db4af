//! The serde serializer for a game's state. It writes JSON as `serde_json` would, and adds a *note*
//! for each value that `serde_json` would lose or refuse, such as NaN.

use serde::ser::{self, Serialize, Serializer};
use serde_json::{Error, Result};

use super::VERBATIM_PREFIX;
use super::notes::{self, Mark, Note};

pub(crate) fn write<T: Serialize>(state: &T) -> Result<Vec<u8>> {
    let mut writer =
        Writer { json: Vec::with_capacity(128), notes: Vec::new(), is_verbatim: false };
    state.serialize(&mut writer)?;
    Ok(notes::append(writer.json, &writer.notes, 0))
}

struct Writer {
    json: Vec<u8>,
    notes: Vec<Note>,
    /// Whether the next string is JSON already.
    is_verbatim: bool,
}

/// An open array or object.
struct Compound<'a> {
    writer: &'a mut Writer,
    is_empty: bool,
    closing: &'static str,
}

impl Writer {
    fn push(&mut self, text: &str) {
        self.json.extend_from_slice(text.as_bytes());
    }

    fn plain(&mut self, value: impl Serialize) -> Result<()> {
        serde_json::to_writer(&mut self.json, &value)
    }

    fn note_float(&mut self, value: f64) {
        let mark = match value {
            f64::INFINITY => Mark::Infinity,
            f64::NEG_INFINITY => Mark::NegativeInfinity,
            _ if value.is_nan() => Mark::NaN,
            _ => return,
        };
        self.notes.push((self.json.len(), mark));
    }

    fn open(&mut self, opening: &str, closing: &'static str) -> Compound<'_> {
        self.push(opening);
        Compound { writer: self, is_empty: true, closing }
    }

    fn open_variant(&mut self, variant: &str) -> Result<&mut Self> {
        self.push("{");
        self.plain(variant)?;
        self.push(":");
        Ok(self)
    }

    /// Makes a string of the key that was written from `start` on, unless it is one.
    fn quote_key(&mut self, start: usize, first_note: usize) -> Result<()> {
        if self.json.get(start) == Some(&b'"') {
            return Ok(());
        }
        let key = notes::append(self.json.split_off(start), &self.notes[first_note..], start);
        self.notes.truncate(first_note);
        self.notes.push((start, Mark::Key));
        self.plain(&*String::from_utf8_lossy(&key))
    }
}

macro_rules! write_plain {
    ($($method:ident($type:ty))*) => {$(
        fn $method(self, value: $type) -> Result<()> {
            self.plain(value)
        }
    )*};
}

impl<'a> Serializer for &'a mut Writer {
    type Ok = ();
    type Error = Error;
    type SerializeSeq = Compound<'a>;
    type SerializeTuple = Compound<'a>;
    type SerializeTupleStruct = Compound<'a>;
    type SerializeTupleVariant = Compound<'a>;
    type SerializeMap = Compound<'a>;
    type SerializeStruct = Compound<'a>;
    type SerializeStructVariant = Compound<'a>;

    write_plain! {
        serialize_bool(bool) serialize_char(char) serialize_bytes(&[u8])
        serialize_i8(i8) serialize_i16(i16) serialize_i32(i32) serialize_i64(i64) serialize_i128(i128)
        serialize_u8(u8) serialize_u16(u16) serialize_u32(u32) serialize_u64(u64) serialize_u128(u128)
    }

    fn serialize_f32(self, value: f32) -> Result<()> {
        self.note_float(value.into());
        self.plain(value)
    }

    fn serialize_f64(self, value: f64) -> Result<()> {
        self.note_float(value);
        self.plain(value)
    }

    fn serialize_str(self, value: &str) -> Result<()> {
        if std::mem::take(&mut self.is_verbatim) {
            self.push(value);
            return Ok(());
        }
        self.plain(value)
    }

    fn serialize_none(self) -> Result<()> {
        self.plain(())
    }

    fn serialize_some<T: Serialize + ?Sized>(self, value: &T) -> Result<()> {
        let start = self.json.len();
        let first_note = self.notes.len();
        value.serialize(&mut *self)?;
        if self.json[start..] == *b"null" {
            self.notes.insert(first_note, (start, Mark::Some));
        }
        Ok(())
    }

    fn serialize_unit(self) -> Result<()> {
        self.plain(())
    }

    fn serialize_unit_struct(self, _: &str) -> Result<()> {
        self.plain(())
    }

    fn serialize_unit_variant(self, _: &str, _: u32, variant: &str) -> Result<()> {
        self.plain(variant)
    }

    fn serialize_newtype_struct<T: Serialize + ?Sized>(self, _: &str, value: &T) -> Result<()> {
        value.serialize(self)
    }

    fn serialize_newtype_variant<T: Serialize + ?Sized>(
        self,
        _: &str,
        _: u32,
        variant: &str,
        value: &T,
    ) -> Result<()> {
        value.serialize(self.open_variant(variant)?)?;
        self.push("}");
        Ok(())
    }

    fn serialize_seq(self, _: Option<usize>) -> Result<Compound<'a>> {
        Ok(self.open("[", "]"))
    }

    fn serialize_tuple(self, _: usize) -> Result<Compound<'a>> {
        Ok(self.open("[", "]"))
    }

    fn serialize_tuple_struct(self, _: &str, _: usize) -> Result<Compound<'a>> {
        Ok(self.open("[", "]"))
    }

    fn serialize_tuple_variant(
        self,
        _: &str,
        _: u32,
        variant: &str,
        _: usize,
    ) -> Result<Compound<'a>> {
        Ok(self.open_variant(variant)?.open("[", "]}"))
    }

    fn serialize_map(self, _: Option<usize>) -> Result<Compound<'a>> {
        Ok(self.open("{", "}"))
    }

    fn serialize_struct(self, name: &str, _: usize) -> Result<Compound<'a>> {
        self.is_verbatim = name.starts_with(VERBATIM_PREFIX);
        Ok(if self.is_verbatim { self.open("", "") } else { self.open("{", "}") })
    }

    fn serialize_struct_variant(
        self,
        _: &str,
        _: u32,
        variant: &str,
        _: usize,
    ) -> Result<Compound<'a>> {
        Ok(self.open_variant(variant)?.open("{", "}}"))
    }
}

impl Compound<'_> {
    fn item(&mut self) -> Result<&mut Writer> {
        if !std::mem::take(&mut self.is_empty) {
            self.writer.push(",");
        }
        Ok(self.writer)
    }

    fn field(&mut self, name: &str) -> Result<&mut Writer> {
        if !self.writer.is_verbatim {
            self.item()?.plain(name)?;
            self.writer.push(":");
        }
        Ok(self.writer)
    }
}

macro_rules! write_compound {
    ($($trait:ident::$method:ident => $begin:ident($($name:ident)?))*) => {$(
        impl ser::$trait for Compound<'_> {
            type Ok = ();
            type Error = Error;

            fn $method<T: Serialize + ?Sized>(&mut self, $($name: &str,)? value: &T) -> Result<()> {
                value.serialize(self.$begin($($name)?)?)
            }

            fn end(self) -> Result<()> {
                ser::SerializeMap::end(self)
            }
        }
    )*};
}

write_compound! {
    SerializeSeq::serialize_element => item()
    SerializeTuple::serialize_element => item()
    SerializeTupleStruct::serialize_field => item()
    SerializeTupleVariant::serialize_field => item()
    SerializeStruct::serialize_field => field(name)
    SerializeStructVariant::serialize_field => field(name)
}

impl ser::SerializeMap for Compound<'_> {
    type Ok = ();
    type Error = Error;

    fn serialize_key<T: Serialize + ?Sized>(&mut self, key: &T) -> Result<()> {
        let writer = self.item()?;
        let start = writer.json.len();
        let first_note = writer.notes.len();
        key.serialize(&mut *writer)?;
        writer.quote_key(start, first_note)
    }

    fn serialize_value<T: Serialize + ?Sized>(&mut self, value: &T) -> Result<()> {
        self.writer.push(":");
        value.serialize(&mut *self.writer)
    }

    fn end(self) -> Result<()> {
        self.writer.push(self.closing);
        Ok(())
    }
}
