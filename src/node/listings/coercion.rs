//! The text to which JavaScript converts an array, or a string that Rust cannot hold, to compare it.
//!
//! Few searches use such a field, so a row computes these texts only on demand. Invariant: nothing
//! here recurses, however deeply a value is nested.

use std::fmt;

use serde::de::{MapAccess, Visitor};
use serde::{Deserialize, Deserializer};
use serde_json::value::RawValue;

use super::row::{Fields, Scalar};

/// The fields of a row, and those of its metadata, that are arrays or have lone surrogates.
#[derive(Default)]
pub(super) struct Coerced {
    pub(super) fields: Fields,
    pub(super) metadata: Fields,
}

impl Coerced {
    /// Reads the JSON text of a valid row.
    pub(super) fn of(row: &str) -> Self {
        let fields = entries(row);
        let metadata = fields.iter().rfind(|(name, _)| name == "metadata");
        let metadata = metadata.map(|(_, json)| entries(json)).unwrap_or_default();
        Self { fields: coerce(&fields), metadata: coerce(&metadata) }
    }
}

fn coerce(entries: &[(String, &str)]) -> Fields {
    let coerced = entries.iter().filter_map(|(name, json)| {
        let is_array = json.starts_with('[');
        let units = (is_array || json.starts_with('"')).then(|| to_text(json))?;
        (is_array || String::from_utf16(&units).is_err())
            .then(|| (name.as_str().into(), Scalar::Units(units.into())))
    });
    coerced.collect()
}

/// Returns the names of an object's fields with their JSON, or nothing for another value.
fn entries(json: &str) -> Vec<(String, &str)> {
    serde_json::from_str(json).map(|Entries(all)| all).unwrap_or_default()
}

#[derive(Default)]
struct Entries<'a>(Vec<(String, &'a str)>);

impl<'de> Deserialize<'de> for Entries<'de> {
    fn deserialize<D: Deserializer<'de>>(input: D) -> Result<Self, D::Error> {
        input.deserialize_map(Self::default())
    }
}

impl<'de> Visitor<'de> for Entries<'de> {
    type Value = Self;

    fn expecting(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str("an object")
    }

    fn visit_map<A: MapAccess<'de>>(mut self, mut map: A) -> Result<Self, A::Error> {
        while let Some((name, value)) = map.next_entry::<&RawValue, &RawValue>()? {
            self.0.push((String::from_utf16_lossy(&to_text(name.get())), value.get()));
        }
        Ok(self)
    }
}

/// Converts the JSON of a string or an array as JavaScript's `String()` does. That joins nested
/// arrays with commas, so it is enough to drop the brackets.
fn to_text(json: &str) -> Vec<u16> {
    let mut units = Vec::new();
    let mut rest = json;
    loop {
        rest = rest.trim_start_matches(['[', ']', ' ', '\t', '\n', '\r']);
        if let Some(tail) = rest.strip_prefix(',') {
            units.push(u16::from(b','));
            rest = tail;
            continue;
        }
        let Ok(value) = <&RawValue>::deserialize(&mut serde_json::Deserializer::from_str(rest))
        else {
            return units;
        };
        let value = value.get();
        if let Some(text) = value.strip_prefix('"').and_then(|it| it.strip_suffix('"')) {
            unescape(text, &mut units);
        } else if value.starts_with('{') {
            units.extend("[object Object]".encode_utf16());
        } else if value != "null" {
            // JavaScript writes numbers and booleans into JSON as it converts them to text.
            units.extend(value.encode_utf16());
        }
        rest = rest.get(value.len()..).unwrap_or_default();
    }
}

/// Appends the UTF-16 code units of what stands between the quotes of a JSON string.
fn unescape(text: &str, units: &mut Vec<u16>) {
    let mut rest = text;
    while let Some((plain, escape)) = rest.split_once('\\') {
        units.extend(plain.encode_utf16());
        let letter = escape.bytes().next().unwrap_or_default();
        let length = if letter == b'u' { 5 } else { 1 };
        units.push(match letter {
            b'u' => escape.get(1..5).and_then(|it| u16::from_str_radix(it, 16).ok()).unwrap_or(0),
            b'b' => 0x08,
            b'f' => 0x0c,
            b'n' => 0x0a,
            b'r' => 0x0d,
            b't' => 0x09,
            other => other.into(),
        });
        rest = escape.get(length..).unwrap_or_default();
    }
    units.extend(rest.encode_utf16());
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_array_becomes_the_text_that_javascript_compares() {
        for (json, expected) in [
            ("[]", ""),
            ("[7]", "7"),
            (r#"[1e+21, [true,null,[]], {"a":[1]}]"#, "1e+21,true,,,[object Object]"),
            (r#"["a]\"\\\n","\u00e4ö"]"#, "a]\"\\\n,äö"),
        ] {
            assert_eq!(String::from_utf16(&to_text(json)).unwrap(), expected, "{json}");
        }
        let deep = format!("{}1{}", "[".repeat(100_000), "]".repeat(100_000));
        assert_eq!(to_text(&deep), [u16::from(b'1')]);
    }

    #[test]
    fn lone_surrogates_are_kept_and_other_text_is_left_out() {
        let row = Coerced::of(r#"{"a":"\ud83d","b":"\ufffd","\ud83d":1,"metadata":{"b":[1]}}"#);
        assert_eq!(row.fields, [("a".into(), Scalar::Units([0xd83d].into()))]);
        assert_eq!(row.metadata, [("b".into(), Scalar::Units([u16::from(b'1')].into()))]);
    }
}
