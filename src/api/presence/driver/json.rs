//! Reads rows, conditions and sort orders from a caller's JSON, and edits rows.
//!
//! The types belong to `node/listings`. These methods are here because they return the driver's error.
//! Invariant: an edit keeps the exact text of all other fields.

use bytes::Bytes;
use indexmap::IndexMap;
use serde::{Deserialize, Deserializer, Serialize, de};
use serde_json::value::{RawValue, to_raw_value};
use serde_json::{Map, Value};

use super::{Conditions, Error, Order, Row, Sort};

impl Row {
    /// Parses a listing: a JSON object whose `roomId` is a string or a number.
    ///
    /// # Errors
    /// [`Error::NoListing`].
    pub fn parse(json: impl Into<Bytes>) -> Result<Self, Error> {
        Self::from_json(json.into()).map_err(Error::NoListing)
    }

    /// Returns a copy with `set` and `increment` applied. Non-numbers count as 0 when incremented.
    /// Other fields keep their exact text.
    ///
    /// # Errors
    /// Returns [`Error::NoListing`] if the result is not a valid listing.
    pub fn changed(
        &self,
        set: &Map<String, Value>,
        increment: &Map<String, Value>,
    ) -> Result<Self, Error> {
        let no_listing = |error: serde_json::Error| Error::NoListing(error.to_string());
        let mut fields: IndexMap<String, Box<RawValue>> =
            serde_json::from_str(self.json()).map_err(no_listing)?;
        for (field, value) in set {
            fields.insert(field.clone(), to_raw_value(value).map_err(no_listing)?);
        }
        for (field, delta) in increment {
            let old = fields.get(field).and_then(|old| old.get().parse::<f64>().ok());
            let sum = old.unwrap_or(0.0) + delta.as_f64().unwrap_or(0.0);
            fields.insert(field.clone(), to_raw_value(&number(sum)).map_err(no_listing)?);
        }
        Self::parse(serde_json::to_string(&fields).map_err(no_listing)?)
    }
}

/// Converts a number so that, as in JavaScript, integers are written without a decimal point.
fn number(number: f64) -> Value {
    /// 2^53, up to which an `f64` represents every integer.
    const EXACT_INTEGER_MAX: f64 = 9_007_199_254_740_992.0;
    if number.fract() == 0.0 && number.abs() <= EXACT_INTEGER_MAX {
        #[expect(clippy::cast_possible_truncation, reason = "it is whole and fits")]
        return Value::from(number as i64);
    }
    Value::from(number)
}

impl Conditions {
    /// Reads a JSON object of fields and values.
    ///
    /// # Errors
    /// [`Error::NoObject`].
    pub fn parse(json: &str) -> Result<Self, Error> {
        let object: Map<String, Value> = serde_json::from_str(json).map_err(Error::NoObject)?;
        Ok(object.into_iter().fold(Self::none(), |all, (field, value)| all.and(&field, value)))
    }
}

impl Sort {
    /// Parses fields and directions, in order, from a JSON object or an array of pairs. `1`,
    /// `"asc"` and `"ascending"` mean ascending; anything else means descending.
    ///
    /// # Errors
    /// [`Error::NoObject`].
    pub fn parse(json: &str) -> Result<Self, Error> {
        let pairs: Vec<(String, Value)> = if json.trim_start().starts_with('[') {
            serde_json::from_str(json).map_err(Error::NoObject)?
        } else {
            let object: IndexMap<String, Value> =
                serde_json::from_str(json).map_err(Error::NoObject)?;
            object.into_iter().collect()
        };
        let up = |direction: &Value| {
            direction.as_f64() == Some(1.0)
                || matches!(direction.as_str(), Some("asc" | "ascending"))
        };
        let order = |up| if up { Order::Ascending } else { Order::Descending };
        Ok(pairs.iter().fold(Self::none(), |sort, (field, value)| sort.by(field, order(up(value)))))
    }
}

/// A typed room listing. Unknown fields are preserved in `rest`.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Listing {
    /// The number of clients in the room.
    pub clients: u32,
    /// The client limit, or `None` (`null` in JSON) if unlimited.
    pub max_clients: Option<u32>,
    /// Whether the room is closed to new clients.
    pub locked: bool,
    /// Whether the room can be joined only by id.
    pub private: bool,
    /// Custom data published by the room.
    pub metadata: Value,
    /// The creation time in RFC 3339 format.
    pub created_at: String,
    /// Whether the room is hidden from lobbies.
    pub unlisted: bool,
    /// The kind of room.
    pub name: String,
    /// The id of the hosting process.
    pub process_id: String,
    /// The address at which clients reach the hosting process.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub public_address: String,
    /// The id of the room. A number in the row is read as its text.
    #[serde(deserialize_with = "read_room_id")]
    pub room_id: String,
    /// All other fields.
    #[serde(flatten)]
    pub rest: Map<String, Value>,
}

fn read_room_id<'de, D: Deserializer<'de>>(input: D) -> Result<String, D::Error> {
    match Value::deserialize(input)? {
        Value::String(text) => Ok(text),
        Value::Number(number) => Ok(number.to_string()),
        Value::Null | Value::Bool(_) | Value::Array(_) | Value::Object(_) => {
            Err(de::Error::custom("a roomId must be a string or a number"))
        }
    }
}

impl TryFrom<&Listing> for Row {
    type Error = Error;

    fn try_from(listing: &Listing) -> Result<Self, Error> {
        let json = serde_json::to_string(listing);
        Self::parse(json.map_err(|error| Error::NoListing(error.to_string()))?)
    }
}

impl TryFrom<&Row> for Listing {
    type Error = Error;

    fn try_from(row: &Row) -> Result<Self, Error> {
        let listing = serde_json::from_str(row.json());
        let listing: Self = listing.map_err(|error| Error::NoListing(error.to_string()))?;
        // Rust and JavaScript write some numbers differently.
        Ok(Self { room_id: row.room_id().to_owned(), ..listing })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn invalid_listings_are_rejected() {
        for json in ["", "5", "[]", "{}", r#"{"roomId":null}"#, r#"{"roomId":"a""#, "\u{0}"] {
            assert!(matches!(Row::parse(json), Err(Error::NoListing(_))), "{json}");
        }
        assert!(Row::parse(&b"{\"roomId\":\"\xff\"}"[..]).is_err());
    }

    #[test]
    fn change_preserves_other_fields() {
        let row =
            Row::parse(r#"{"roomId":"r","clients":1,"odd":{"z":1.50,"a":2},"x":"t"}"#).unwrap();
        let object = |json: &str| serde_json::from_str::<Map<String, Value>>(json).unwrap();
        let changed = row.changed(
            &object(r#"{"locked":true,"x":null}"#),
            &object(r#"{"clients":-3,"new":0.5}"#),
        );
        assert_eq!(
            changed.unwrap().json(),
            r#"{"roomId":"r","clients":-2,"odd":{"z":1.50,"a":2},"x":null,"locked":true,"new":0.5}"#
        );
        assert!(row.changed(&object(r#"{"roomId":true}"#), &Map::new()).is_err());
    }

    #[test]
    fn a_listing_becomes_a_row_and_back() {
        let mut listing = Listing {
            room_id: "r".to_owned(),
            name: "game".to_owned(),
            process_id: "p".to_owned(),
            created_at: "2026-11-01T00:00:00Z".to_owned(),
            metadata: serde_json::json!({ "mode": "duo" }),
            ..Listing::default()
        };
        listing.rest.insert("mine".to_owned(), Value::from(1));
        let row = Row::try_from(&listing).unwrap();
        assert_eq!(row.value()["maxClients"], Value::Null, "no limit is null");
        assert_eq!(row.value()["metadata"]["mode"], "duo");
        assert_eq!(Listing::try_from(&row).unwrap(), listing);
    }

    #[test]
    fn a_listing_has_the_text_of_a_numeric_id() {
        for id in ["482913", "100000000000000000000"] {
            let row = Row::parse(format!(r#"{{"roomId":{id}}}"#)).unwrap();
            assert_eq!(Listing::try_from(&row).unwrap().room_id, id);
        }
    }
}
