//! Filters and sorts the listings of game rooms for the matchmaker, with the same results as
//! Colyseus' own drivers, which are written in JavaScript.
//!
//! Implements JavaScript's `===`, `<` and `>`, the fall-through to metadata, and the defaults of
//! missing fields. Pure. Invariant: no row, condition or order causes a panic, whatever types are
//! mixed.

use std::cmp::Ordering;

use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::Row;
use super::row::Scalar;

/// A filter on rows. Each field, looked up in the row and then in its metadata, must be `===` the
/// given value. Objects and arrays never match. An empty filter matches every row.
///
/// JSON has no `undefined`, so filtering for it matches no row, as in the published drivers.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Conditions(Vec<(String, Scalar)>);

impl Conditions {
    /// Returns a filter that matches every row.
    #[must_use]
    pub const fn none() -> Self {
        Self(Vec::new())
    }

    /// Adds a condition.
    #[must_use]
    pub fn and(mut self, field: &str, value: impl Into<Value>) -> Self {
        self.0.push((field.to_owned(), (&value.into()).into()));
        self
    }

    /// Returns the value of the `roomId` condition, if any.
    #[must_use]
    pub fn room_id(&self) -> Option<&str> {
        self.0.iter().find_map(|(field, value)| value.text().filter(|_| field == "roomId"))
    }

    /// Returns JSON text that every row matching the `name` condition must contain. Returns `None`
    /// if there is no such condition, or if JSON might escape the name.
    pub(crate) fn name_needle(&self) -> Option<String> {
        let name = self.0.iter().find(|(field, _)| field == "name")?.1.text()?;
        let is_plain = name.chars().all(|c| c.is_ascii_alphanumeric() || "-_.:".contains(c));
        is_plain.then(|| format!("\"name\":\"{name}\""))
    }

    /// Returns `true` if `row` meets all conditions.
    #[must_use]
    pub fn matches(&self, row: &Row) -> bool {
        self.0.iter().all(|(field, wanted)| is_match(value_of(row, field), wanted))
    }
}

/// A sort direction.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Order {
    /// `1`, `asc`, `ascending`.
    Ascending,
    /// Anything else.
    Descending,
}

/// The fields to sort by, most significant first. The sort is stable.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Sort(Vec<(String, Order)>);

impl Sort {
    /// Returns a sort that keeps the existing order.
    #[must_use]
    pub const fn none() -> Self {
        Self(Vec::new())
    }

    /// Adds a less significant sort field.
    #[must_use]
    pub fn by(mut self, field: &str, order: Order) -> Self {
        self.0.push((field.to_owned(), order));
        self
    }

    /// Sorts rows.
    pub fn sort(&self, rows: &mut Vec<Row>) {
        if !self.0.is_empty() {
            *rows = merge_sorted(std::mem::take(rows), &|one, other| self.is_after(one, other));
        }
    }

    pub(crate) fn first<'a>(&self, mut rows: impl Iterator<Item = &'a Row>) -> Option<&'a Row> {
        if self.0.is_empty() {
            return rows.next();
        }
        rows.reduce(|first, row| if self.is_after(first, row) { row } else { first })
    }

    fn is_after(&self, one: &Row, other: &Row) -> bool {
        self.0.iter().find_map(|(field, order)| {
            sorts_after(value_of(one, field), value_of(other, field), *order == Order::Ascending)
        }) == Some(true)
    }
}

/// A filter and a sort order, in a form that can be sent to another node.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Search {
    pub(super) conditions: Vec<(String, Scalar)>,
    /// Each sort field, with `true` for ascending.
    pub(super) order: Vec<(String, bool)>,
    pub(super) is_first_only: bool,
}

impl Search {
    /// Returns a search for all matching rows.
    pub(crate) fn all(conditions: &Conditions, sort: &Sort) -> Self {
        let order = sort.0.iter().map(|(field, order)| (field.clone(), *order == Order::Ascending));
        Self { conditions: conditions.0.clone(), order: order.collect(), is_first_only: false }
    }

    /// Returns each condition as `field=value`, for a monitor.
    pub(crate) fn conditions_text(&self) -> Vec<bytes::Bytes> {
        let text = |(field, value): &(String, Scalar)| match value {
            Scalar::Null => format!("{field}=null"),
            Scalar::Bool(flag) => format!("{field}={flag}"),
            Scalar::Number(number) => format!("{field}={number}"),
            Scalar::Text(text) => format!("{field}={text}"),
            Scalar::Object | Scalar::Array | Scalar::Units(_) => format!("{field}=(object)"),
        };
        self.conditions.iter().map(|it| text(it).into()).collect()
    }

    /// Returns a search for the first matching row.
    pub(crate) fn first(conditions: &Conditions, sort: &Sort) -> Self {
        Self { is_first_only: true, ..Self::all(conditions, sort) }
    }

    /// Sets whether the search ends with the first matching row.
    pub(crate) fn first_only(self, is_first_only: bool) -> Self {
        Self { is_first_only, ..self }
    }

    /// Returns `true` if the sort order prefers neither row.
    pub(crate) fn ranks_equally(&self, one: &Row, other: &Row) -> bool {
        self.order.iter().all(|(field, _)| {
            sorts_after(value_of(one, field), value_of(other, field), true).is_none()
        })
    }

    /// Returns a search for the rows of a process. It also finds rows that name the process only in
    /// their metadata.
    pub(crate) fn of_process(process_id: &str) -> Self {
        Self::all(&Conditions::none().and("processId", process_id), &Sort::none())
    }
}

/// Returns whether `one` sorts after `other`, or `None` if the next sort field must decide.
pub(super) fn sorts_after(
    one: Option<&Scalar>,
    other: Option<&Scalar>,
    is_ascending: bool,
) -> Option<bool> {
    compare(one, other).filter(|order| order.is_ne()).map(|order| order.is_gt() == is_ascending)
}

pub(super) fn is_match(actual: Option<&Scalar>, wanted: &Scalar) -> bool {
    actual.is_some_and(|actual| strict_eq(actual, wanted))
}

/// Returns the value that filters and sorts see for a field.
pub(super) fn value_of<'a>(row: &'a Row, field: &str) -> Option<&'a Scalar> {
    row.compared_field(field).or_else(|| default_of(field)).or_else(|| row.compared_metadata(field))
}

/// Returns the default that the JavaScript drivers give a missing field. The defaults of `metadata`
/// and `createdAt` match nothing.
fn default_of(field: &str) -> Option<&'static Scalar> {
    match field {
        "clients" => Some(&Scalar::Number(0.0)),
        "maxClients" => Some(&Scalar::Number(f64::INFINITY)),
        "locked" | "private" | "unlisted" => Some(&Scalar::Bool(false)),
        "metadata" | "createdAt" => Some(&Scalar::Object),
        _ => None,
    }
}

/// JavaScript's `===`.
fn strict_eq(one: &Scalar, other: &Scalar) -> bool {
    match (one, other) {
        (Scalar::Null, Scalar::Null) => true,
        (Scalar::Bool(one), Scalar::Bool(other)) => one == other,
        (Scalar::Number(one), Scalar::Number(other)) => one == other,
        (Scalar::Text(one), Scalar::Text(other)) => one == other,
        // Objects compare by identity, so they are never equal here.
        _ => false,
    }
}

/// Compares like JavaScript's `<` and `>`. Returns `None` for unordered values.
fn compare(one: Option<&Scalar>, other: Option<&Scalar>) -> Option<Ordering> {
    let one = one?;
    let other = other?;
    if let (Scalar::Text(one), Scalar::Text(other)) = (one, other)
        && one.is_ascii()
    {
        return Some(one.cmp(other));
    }
    match (as_text(one), as_text(other)) {
        (Some(one), Some(other)) => Some(one.cmp(other)),
        _ => as_number(one)?.partial_cmp(&as_number(other)?),
    }
}

/// JavaScript orders strings by UTF-16 code units, not by code points.
fn as_text(value: &Scalar) -> Option<impl Iterator<Item = u16>> {
    let (text, units): (&str, &[u16]) = match value {
        Scalar::Text(text) => (text, &[]),
        Scalar::Object => ("[object Object]", &[]),
        Scalar::Units(units) => ("", units),
        Scalar::Null | Scalar::Bool(_) | Scalar::Number(_) | Scalar::Array => return None,
    };
    Some(text.encode_utf16().chain(units.iter().copied()))
}

fn as_number(value: &Scalar) -> Option<f64> {
    match value {
        Scalar::Null => Some(0.0),
        Scalar::Bool(value) => Some(f64::from(u8::from(*value))),
        Scalar::Number(value) => Some(*value),
        Scalar::Text(text) => text_number(text),
        Scalar::Units(units) => text_number(&String::from_utf16(units).ok()?),
        Scalar::Object | Scalar::Array => None,
    }
}

/// Converts like JavaScript's `Number()`: `""` is 0 and `"0x10"` is 16.
fn text_number(text: &str) -> Option<f64> {
    let text = text.trim_matches(|c: char| c.is_whitespace() && c != '\u{85}' || c == '\u{feff}');
    let radix = [("0x", 16), ("0X", 16), ("0o", 8), ("0O", 8), ("0b", 2), ("0B", 2)];
    for (prefix, radix) in radix {
        if let Some(digits) = text.strip_prefix(prefix) {
            let is_digit = |digit: char| digit.is_digit(radix);
            let is_number = !digits.is_empty() && digits.chars().all(is_digit);
            let add = |sum: f64, digit: char| {
                sum * f64::from(radix) + f64::from(digit.to_digit(radix).unwrap_or(0))
            };
            return is_number.then(|| digits.chars().fold(0.0, add));
        }
    }
    match text {
        "" => Some(0.0),
        "Infinity" | "+Infinity" => Some(f64::INFINITY),
        "-Infinity" => Some(f64::NEG_INFINITY),
        // Exclude `inf` and `nan`, which Rust's parser would accept.
        _ if text.chars().all(|c| c.is_ascii_digit() || "+-.eE".contains(c)) => text.parse().ok(),
        _ => None,
    }
}

/// A stable merge sort. The std sort may panic without a total order, which mixed types lack.
pub(super) fn merge_sorted<T>(mut rows: Vec<T>, is_after: &impl Fn(&T, &T) -> bool) -> Vec<T> {
    if rows.len() < 2 {
        return rows;
    }
    let right = rows.split_off(rows.len() / 2);
    let left = merge_sorted(rows, is_after);
    let right = merge_sorted(right, is_after);
    let mut merged = Vec::with_capacity(left.len().saturating_add(right.len()));
    let mut left = left.into_iter().peekable();
    let mut right = right.into_iter().peekable();
    while let (Some(one), Some(other)) = (left.peek(), right.peek()) {
        let next = if is_after(one, other) { right.next() } else { left.next() };
        merged.extend(next);
    }
    merged.extend(left);
    merged.extend(right);
    merged
}

#[cfg(test)]
mod tests {
    use super::*;

    fn row(id: &str, rest: &str) -> Row {
        let comma = if rest.is_empty() { "" } else { "," };
        Row::parse(format!(r#"{{"roomId":"{id}"{comma}{rest}}}"#)).unwrap()
    }

    fn ids(rows: &[Row]) -> String {
        rows.iter().map(Row::room_id).collect()
    }

    #[test]
    fn conditions_are_compared_as_javascript_does() {
        let room = row(
            "r",
            r#""clients":1,"locked":true,"metadata":{"clients":9,"level":5,"mode":"duo","tags":["a"],"none":null}"#,
        );
        for (conditions, expected) in [
            ("{}", true),
            (r#"{"clients":1}"#, true),
            (r#"{"clients":1.0}"#, true),
            (r#"{"clients":"1"}"#, false),
            (r#"{"clients":true}"#, false),
            (r#"{"clients":9}"#, false), // the field of the row itself comes first
            (r#"{"level":5,"mode":"duo"}"#, true),
            (r#"{"level":5,"mode":"solo"}"#, false),
            (r#"{"tags":["a"]}"#, false),
            (r#"{"metadata":{"level":5}}"#, false),
            (r#"{"none":null}"#, true),
            (r#"{"absent":null}"#, false),
            (r#"{"roomId":"r"}"#, true),
            // Missing fields get defaults.
            (r#"{"private":false,"unlisted":false}"#, true),
            (r#"{"private":true}"#, false),
            (r#"{"createdAt":null}"#, false),
        ] {
            let conditions = Conditions::parse(conditions).unwrap();
            assert_eq!(conditions.matches(&room), expected, "{conditions:?}");
        }
        assert!(Conditions::parse("[]").is_err() && Conditions::parse("").is_err());
        let by_id = Conditions::none().and("locked", true).and("roomId", "r");
        assert_eq!(by_id.room_id(), Some("r"));
        assert_eq!(Conditions::none().and("roomId", 5).room_id(), None);
    }

    #[test]
    fn rows_are_sorted_by_the_first_field_first_and_equals_keep_their_order() {
        let mut rows = vec![
            row("a", r#""clients":2,"metadata":{"level":1}"#),
            row("b", r#""clients":1,"metadata":{"level":3}"#),
            row("c", r#""clients":2,"metadata":{"level":2}"#),
            row("d", r#""metadata":{"level":1}"#),
        ];
        for (sort, expected) in [
            (r#"{"clients":1}"#, "dbac"),
            (r#"{"clients":"asc"}"#, "dbac"),
            (r#"{"clients":"ascending"}"#, "dbac"),
            (r#"{"clients":-1}"#, "acbd"),
            (r#"{"clients":"desc"}"#, "acbd"),
            (r#"{"clients":"whatever"}"#, "acbd"),
            (r#"{"clients":-1,"level":-1}"#, "cabd"),
            (r#"{"level":1,"clients":1}"#, "dacb"),
            (r#"[["level",1],["clients",-1]]"#, "adcb"),
            ("{}", "abcd"),
            (r#"{"nothing":1}"#, "abcd"),
        ] {
            let order = Sort::parse(sort).unwrap();
            let mut sorted = rows.clone();
            order.sort(&mut sorted);
            assert_eq!(ids(&sorted), expected, "{sort}");
            assert_eq!(order.first(rows.iter()), sorted.first(), "{sort}");
        }
        rows.clear();
        assert_eq!(Sort::none().by("clients", Order::Ascending).first(rows.iter()), None);
    }

    #[test]
    fn values_of_mixed_types_are_compared_as_javascript_does() {
        let text = |text: &str| Scalar::Text(text.into());
        for (one, other, expected) in [
            (Scalar::Number(2.0), text("10"), Some(Ordering::Less)),
            (text("2"), text("10"), Some(Ordering::Greater)),
            (text("0x10"), Scalar::Number(16.0), Some(Ordering::Equal)),
            (text(""), Scalar::Bool(true), Some(Ordering::Less)),
            (text(" 1.5e1\n"), Scalar::Number(15.0), Some(Ordering::Equal)),
            (text("Infinity"), Scalar::Number(1e300), Some(Ordering::Greater)),
            (text("\u{85}2"), Scalar::Number(1.0), None),
            (text("inf"), Scalar::Number(1.0), None),
            (text("1x"), Scalar::Number(1.0), None),
            (Scalar::Null, Scalar::Number(-1.0), Some(Ordering::Greater)),
            (Scalar::Object, text("a"), Some(Ordering::Less)),
            (Scalar::Object, Scalar::Number(1.0), None),
            // U+1F600 starts with the surrogate 0xD83D, so it sorts before U+FF5E.
            (text("\u{1f600}"), text("\u{ff5e}"), Some(Ordering::Less)),
        ] {
            assert_eq!(compare(Some(&one), Some(&other)), expected, "{one:?} {other:?}");
        }
        assert_eq!(compare(None, Some(&Scalar::Null)), None);
    }

    #[test]
    fn arrays_and_lone_surrogates_are_compared_as_javascript_does() {
        let sorted = |values: [&str; 3]| {
            let with = |(id, value)| row(id, &format!(r#""metadata":{{"x":{value}}}"#));
            let mut rows: Vec<_> = ["a", "b", "c"].into_iter().zip(values).map(with).collect();
            Sort::none().by("x", Order::Ascending).sort(&mut rows);
            ids(&rows)
        };
        assert_eq!(sorted(["[2,1]", "[10,5]", "[]"]), "cba");
        assert_eq!(sorted(["[10]", "9", "-1"]), "cba");
        assert_eq!(sorted([r#""\uff5e""#, r#""\ud83e""#, r#""\ud83d""#]), "cba");
        let replaced = Conditions::none().and("x", "\u{fffd}");
        assert!(!replaced.matches(&row("a", r#""x":"\ud83d""#)));
        assert!(replaced.matches(&row("a", r#""x":"\ufffd","y":"\ud83d""#)));
    }

    #[test]
    fn no_mix_of_types_makes_sorting_panic_or_lose_a_row() {
        let kinds = ["1", "null", "\"x\"", "true", "{}", "[]", "\"3\"", "-2.5", "\"\""];
        let mut rows: Vec<_> = (0..500)
            .map(|at| {
                let kind = kinds[(at * 7 + at / 9) % kinds.len()];
                let rest = if at % 5 == 0 { String::new() } else { format!(r#""x":{kind}"#) };
                row(&format!("{at:03}"), &rest)
            })
            .collect();
        let sort = Sort::none().by("x", Order::Ascending).by("roomId", Order::Descending);
        sort.sort(&mut rows);
        let mut room_ids: Vec<_> = rows.iter().map(|row| row.room_id().to_owned()).collect();
        room_ids.sort();
        room_ids.dedup();
        assert_eq!(room_ids.len(), 500);
    }
}
