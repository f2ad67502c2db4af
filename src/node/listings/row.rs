//! A room's listing: the JSON text that Colyseus writes, and its comparable fields.
//!
//! Invariant: a row keeps its given text byte for byte, so unknown fields survive.

use std::fmt;
use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};
use std::sync::{Arc, OnceLock};

use bytes::Bytes;
use serde::de::{self, IgnoredAny, MapAccess, SeqAccess, Visitor};
use serde::{Deserialize, Deserializer, Serialize};
use serde_json::value::RawValue;
use serde_json::{Map, Value};

use super::coercion::Coerced;

/// Begins the field that [`Row::to_wire`] adds. JavaScript writes no tab into a listing.
const ADDED_ID: &str = ",\t\"roomId\":";

/// A JSON value reduced for comparison: objects and arrays are opaque.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(super) enum Scalar {
    Null,
    Bool(bool),
    Number(f64),
    Text(Box<str>),
    Object,
    Array,
    /// An array, or text with lone surrogates, as the UTF-16 that JavaScript compares. It equals no
    /// condition, and is never sent to another node.
    Units(Box<[u16]>),
}

/// An object's fields in order. The last of any duplicates wins.
pub(super) type Fields = Vec<(Box<str>, Scalar)>;

/// A room's listing. Cheap to clone.
#[derive(Clone, PartialEq)]
pub struct Row(Arc<Inner>);

struct Inner {
    json: Bytes,
    /// The `roomId` as it is written, if it is a number.
    numeric_id: Option<Box<str>>,
    fields: Fields,
    /// The fields of `metadata`, if that is an object.
    metadata: Fields,
    coerced: OnceLock<Box<Coerced>>,
}

impl PartialEq for Inner {
    fn eq(&self, other: &Self) -> bool {
        self.json == other.json
    }
}

impl Row {
    /// Parses a listing: a JSON object whose `roomId` is a string or a number.
    pub(crate) fn from_json(json: Bytes) -> Result<Self, String> {
        let text = std::str::from_utf8(&json).map_err(|error| error.to_string())?;
        let parsed = serde_json::from_str::<RowFields>(text);
        // JavaScript can emit lone surrogates such as `\ud83d`, which Rust strings cannot hold.
        let parsed = parsed.or_else(|error| {
            replace_lone_surrogates(text).map_or(Err(error), |text| serde_json::from_str(&text))
        });
        let RowFields { fields, metadata, numeric_id } =
            parsed.map_err(|error| error.to_string())?;
        if !matches!(find(&fields, "roomId"), Some(Scalar::Text(_) | Scalar::Number(_))) {
            return Err("no roomId that is a string or a number".to_owned());
        }
        Ok(Self(Arc::new(Inner { json, numeric_id, fields, metadata, coerced: OnceLock::new() })))
    }

    /// Returns the text that a gateway sends to a light node. A numeric id is repeated as a string
    /// at its end, which is the form that gateways of release 0.8.0 send too.
    pub(crate) fn to_wire(&self) -> Bytes {
        match (&self.0.numeric_id, self.json().rsplit_once('}')) {
            (Some(id), Some((head, tail))) => format!("{head}{ADDED_ID}\"{id}\"}}{tail}").into(),
            _ => self.bytes(),
        }
    }

    /// Restores the row from the result of [`Row::to_wire`].
    pub(crate) fn from_wire(sent: Bytes) -> Result<Self, String> {
        let restore = |at: usize| {
            let end = memchr::memrchr(b'}', &sent)?;
            let row = Self::from_json([&sent[..at], &sent[end..]].concat().into()).ok()?;
            (row.to_wire() == sent).then_some(row)
        };
        let restored = memchr::memmem::rfind(&sent, ADDED_ID.as_bytes()).and_then(restore);
        restored.map_or_else(|| Self::from_json(sent), Ok)
    }

    /// Returns the original JSON text.
    #[must_use]
    pub fn json(&self) -> &str {
        // `parse` has validated the UTF-8.
        std::str::from_utf8(&self.0.json).unwrap_or_default()
    }

    /// Returns the JSON text as shared bytes.
    #[must_use]
    pub fn bytes(&self) -> Bytes {
        self.0.json.clone()
    }

    /// Returns the room's id. A number is returned as it is written, which is also its field in the
    /// hash of listings.
    #[must_use]
    pub fn room_id(&self) -> &str {
        self.0.numeric_id.as_deref().or_else(|| self.text("roomId")).unwrap_or_default()
    }

    /// Returns the id of the hosting process, or `""` if missing.
    #[must_use]
    pub fn process_id(&self) -> &str {
        self.text("processId").unwrap_or_default()
    }

    /// Returns the room type as defined on the server, or `""` if missing.
    #[must_use]
    pub fn name(&self) -> &str {
        self.text("name").unwrap_or_default()
    }

    /// Returns a field's value if it is a string.
    #[must_use]
    pub fn text(&self, field: &str) -> Option<&str> {
        self.field(field)?.text()
    }

    /// Parses and returns all fields.
    #[must_use]
    pub fn value(&self) -> Map<String, Value> {
        serde_json::from_str(self.json()).unwrap_or_default()
    }

    /// Returns the number of players, or zero if the row has none.
    pub(crate) fn clients(&self) -> f64 {
        if let Some(Scalar::Number(clients)) = self.field("clients") { *clients } else { 0.0 }
    }

    pub(super) fn field(&self, name: &str) -> Option<&Scalar> {
        find(&self.0.fields, name)
    }

    pub(super) fn metadata(&self, name: &str) -> Option<&Scalar> {
        find(&self.0.metadata, name)
    }

    /// Like [`Row::field`], in the form that filters and sorts compare.
    pub(super) fn compared_field(&self, name: &str) -> Option<&Scalar> {
        let value = self.field(name)?;
        self.coerced(value).and_then(|all| find(&all.fields, name)).or(Some(value))
    }

    /// Like [`Row::metadata`], in the form that filters and sorts compare.
    pub(super) fn compared_metadata(&self, name: &str) -> Option<&Scalar> {
        let value = self.metadata(name)?;
        self.coerced(value).and_then(|all| find(&all.metadata, name)).or(Some(value))
    }

    /// Returns the coerced fields if `value` may be one of them.
    fn coerced(&self, value: &Scalar) -> Option<&Coerced> {
        let is_reduced = *value == Scalar::Array
            || value.text().is_some_and(|text| text.contains(char::REPLACEMENT_CHARACTER));
        is_reduced.then(|| &**self.0.coerced.get_or_init(|| Box::new(Coerced::of(self.json()))))
    }
}

impl fmt::Debug for Row {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.debug_tuple("Row").field(&self.json()).finish()
    }
}

fn find<'a>(fields: &'a Fields, name: &str) -> Option<&'a Scalar> {
    fields.iter().rfind(|(field, _)| **field == *name).map(|(_, value)| value)
}

impl Scalar {
    /// Returns a hash that is the same for values that are `===`.
    #[expect(clippy::cast_possible_truncation, reason = "any bits of a hash will do")]
    pub(super) fn fingerprint(&self) -> u16 {
        let hasher = BuildHasherDefault::<DefaultHasher>::new();
        match self {
            Self::Null | Self::Object | Self::Array | Self::Units(_) => 1,
            Self::Bool(value) => 2 + u16::from(*value),
            // Adding zero turns -0 into 0.
            Self::Number(number) => hasher.hash_one((number + 0.0).to_bits()) as u16,
            Self::Text(text) => hasher.hash_one(text) as u16,
        }
    }

    pub(super) fn text(&self) -> Option<&str> {
        if let Self::Text(text) = self { Some(text) } else { None }
    }
}

impl From<&Value> for Scalar {
    fn from(value: &Value) -> Self {
        match value {
            Value::Null => Self::Null,
            Value::Bool(value) => Self::Bool(*value),
            Value::Number(value) => value.as_f64().map_or(Self::Null, Self::Number),
            Value::String(value) => Self::Text(value.as_str().into()),
            Value::Object(_) => Self::Object,
            Value::Array(_) => Self::Array,
        }
    }
}

struct RowFields {
    fields: Fields,
    metadata: Fields,
    numeric_id: Option<Box<str>>,
}

impl<'de> Deserialize<'de> for RowFields {
    fn deserialize<D: Deserializer<'de>>(input: D) -> Result<Self, D::Error> {
        input.deserialize_map(RowVisitor)
    }
}

struct RowVisitor;

impl<'de> Visitor<'de> for RowVisitor {
    type Value = RowFields;

    fn expecting(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str("an object")
    }

    fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<RowFields, A::Error> {
        let mut parsed = RowFields { fields: Vec::new(), metadata: Vec::new(), numeric_id: None };
        while let Some(name) = map.next_key::<Box<str>>()? {
            let value = if *name == *"metadata" {
                let ShallowValue { value, fields } = map.next_value()?;
                parsed.metadata = fields;
                value
            } else if *name == *"roomId" {
                let json = map.next_value::<&RawValue>()?.get();
                let JsonScalar(id) = serde_json::from_str(json).map_err(de::Error::custom)?;
                parsed.numeric_id = matches!(id, Scalar::Number(_)).then(|| json.into());
                id
            } else {
                map.next_value::<JsonScalar>()?.0
            };
            parsed.fields.push((name, value));
        }
        Ok(parsed)
    }
}

/// A [`Scalar`] that is read from any JSON value.
struct JsonScalar(Scalar);

impl<'de> Deserialize<'de> for JsonScalar {
    fn deserialize<D: Deserializer<'de>>(input: D) -> Result<Self, D::Error> {
        input.deserialize_any(ScalarVisitor { wants_fields: false }).map(|outer| Self(outer.value))
    }
}

/// A value, and its fields if it is an object.
struct ShallowValue {
    value: Scalar,
    fields: Fields,
}

impl<'de> Deserialize<'de> for ShallowValue {
    fn deserialize<D: Deserializer<'de>>(input: D) -> Result<Self, D::Error> {
        input.deserialize_any(ScalarVisitor { wants_fields: true })
    }
}

struct ScalarVisitor {
    wants_fields: bool,
}

const fn leaf(value: Scalar) -> ShallowValue {
    ShallowValue { value, fields: Vec::new() }
}

impl<'de> Visitor<'de> for ScalarVisitor {
    type Value = ShallowValue;

    fn expecting(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str("a value")
    }

    fn visit_unit<E>(self) -> Result<ShallowValue, E> {
        Ok(leaf(Scalar::Null))
    }

    fn visit_bool<E>(self, value: bool) -> Result<ShallowValue, E> {
        Ok(leaf(Scalar::Bool(value)))
    }

    #[expect(clippy::cast_precision_loss, reason = "JavaScript's numbers are doubles")]
    fn visit_i64<E>(self, value: i64) -> Result<ShallowValue, E> {
        Ok(leaf(Scalar::Number(value as f64)))
    }

    #[expect(clippy::cast_precision_loss, reason = "JavaScript's numbers are doubles")]
    fn visit_u64<E>(self, value: u64) -> Result<ShallowValue, E> {
        Ok(leaf(Scalar::Number(value as f64)))
    }

    fn visit_f64<E>(self, value: f64) -> Result<ShallowValue, E> {
        Ok(leaf(Scalar::Number(value)))
    }

    fn visit_str<E>(self, value: &str) -> Result<ShallowValue, E> {
        Ok(leaf(Scalar::Text(value.into())))
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut items: A) -> Result<ShallowValue, A::Error> {
        while items.next_element::<IgnoredAny>()?.is_some() {}
        Ok(leaf(Scalar::Array))
    }

    fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<ShallowValue, A::Error> {
        let mut fields = Vec::new();
        if self.wants_fields {
            while let Some((name, JsonScalar(value))) = map.next_entry()? {
                fields.push((name, value));
            }
        } else {
            while map.next_entry::<IgnoredAny, IgnoredAny>()?.is_some() {}
        }
        Ok(ShallowValue { value: Scalar::Object, fields })
    }
}

/// Replaces lone surrogate escapes with U+FFFD. Returns `None` if there are none.
fn replace_lone_surrogates(text: &str) -> Option<String> {
    let unit = |at: usize| {
        let escape = text.get(at..at.checked_add(6)?)?;
        let digits = escape.strip_prefix("\\u")?;
        u16::from_str_radix(digits, 16).ok()
    };
    let mut repaired = String::new();
    let mut at = 0usize;
    let mut copied = 0usize;
    while let Some(offset) = text.get(at..).and_then(|rest| rest.find('\\')) {
        at = at.saturating_add(offset);
        let is_low = |unit: u16| (0xdc00..0xe000).contains(&unit);
        at = match unit(at) {
            Some(0xd800..0xdc00) if unit(at.saturating_add(6)).is_some_and(is_low) => {
                at.saturating_add(12)
            }
            Some(0xd800..0xe000) => {
                repaired.push_str(text.get(copied..at)?);
                repaired.push_str("\\ufffd");
                copied = at.saturating_add(6);
                copied
            }
            _ => at.saturating_add(2),
        };
    }
    if copied == 0 {
        return None;
    }
    repaired.push_str(text.get(copied..)?);
    Some(repaired)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn text(value: &str) -> Scalar {
        Scalar::Text(value.into())
    }

    #[test]
    fn a_row_of_colyseus_is_read_and_its_text_survives() {
        let json = r#"{"clients":0,"maxClients":null,"locked":false,"metadata":{"mode":"m0","deep":{"a":[1]}},"createdAt":"2026-11-01T00:00:00Z","name":"game","processId":"p1","roomId":"r1","extra":[{"x":1}],"clients":3}"#;
        let row = Row::from_json(json.into()).unwrap();
        assert_eq!((row.room_id(), row.process_id(), row.name()), ("r1", "p1", "game"));
        assert_eq!(row.json(), json);
        assert_eq!(row.field("clients"), Some(&Scalar::Number(3.0)), "the last of two");
        assert_eq!(row.field("maxClients"), Some(&Scalar::Null));
        assert_eq!(row.field("extra"), Some(&Scalar::Array));
        assert_eq!(row.field("metadata"), Some(&Scalar::Object));
        assert_eq!(row.metadata("mode"), Some(&text("m0")));
        assert_eq!(row.metadata("deep"), Some(&Scalar::Object));
        assert_eq!(row.metadata("a"), None);
    }

    #[test]
    fn lone_surrogates_are_tolerated() {
        for (escaped, read) in [
            (r"cut \ud83d", "cut \u{fffd}"),
            (r"\ude00 cut", "\u{fffd} cut"),
            (r"\ud83d\ude00 \ud83d", "\u{1f600} \u{fffd}"),
            (r"\\ud83d \ud83d\ud83d\ude00", "\\ud83d \u{fffd}\u{1f600}"),
        ] {
            let json = format!(r#"{{"roomId":"r","metadata":{{"title":"{escaped}"}}}}"#);
            let row = Row::from_json(json.clone().into()).unwrap();
            assert_eq!(row.metadata("title"), Some(&text(read)), "{escaped}");
            assert_eq!(row.json(), json);
        }
    }

    #[test]
    fn wide_metadata_is_read_and_its_last_duplicate_wins() {
        let fields: Vec<_> =
            (0..200_000).map(|at| format!(r#""k{}":{at}"#, at % 199_999)).collect();
        let json =
            format!(r#"{{"roomId":"r","metadata":{{{},"a":[1],"a":[2]}}}}"#, fields.join(","));
        let row = Row::parse(json).unwrap();
        assert_eq!(row.metadata("k0"), Some(&Scalar::Number(199_999.0)));
        assert_eq!(row.compared_metadata("a"), Some(&Scalar::Units([u16::from(b'2')].into())));
    }

    #[test]
    fn deeply_nested_value_is_skipped() {
        let deep = format!("{}{}", "[".repeat(10_000), "]".repeat(10_000));
        let row = Row::parse(format!(r#"{{"roomId":"r","metadata":{{"deep":{deep}}}}}"#)).unwrap();
        assert_eq!(row.metadata("deep"), Some(&Scalar::Array));
    }

    #[test]
    fn a_numeric_id_is_read_as_it_is_written() {
        for id in ["482913", "-1.5", "1e+21"] {
            let row = Row::parse(format!(r#"{{"roomId":{id},"name":"quiz"}}"#)).unwrap();
            assert_eq!((row.room_id(), row.text("roomId")), (id, None));
        }
    }

    #[test]
    fn a_numeric_id_travels_in_a_form_that_earlier_releases_read() {
        for json in [r#"{"roomId":7,"metadata":{"a":1}}"#, "{\"roomId\":7} ", r#"{"roomId":"7"}"#] {
            let row = Row::parse(json).unwrap();
            // They parse the text as it comes, and insist on a string.
            assert_eq!(Row::from_json(row.to_wire()).unwrap().text("roomId"), Some("7"));
            assert_eq!(Row::from_wire(row.to_wire()).unwrap().json(), json);
        }
        let lookalike = "{\"name\":\"a\",\t\"roomId\":\"7\"}";
        assert_eq!(Row::from_wire(lookalike.into()).unwrap().json(), lookalike);
    }
}
