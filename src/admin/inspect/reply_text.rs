//! Writes a reply as redis-cli prints it.

use quorate_data::resp::Value;

use crate::admin::plain;
use crate::node::traffic::monitor::quote;

#[derive(Clone, Copy, Debug)]
pub(super) enum Style {
    /// Only the values, one on each line, for scripts.
    Raw,
    /// With types, quotes and numbered elements, for a terminal. It has no control characters.
    Typed,
}

/// Returns the lines of a reply, each with its line break.
pub(super) fn format(reply: &Value, style: Style) -> Vec<u8> {
    let mut text = match style {
        Style::Raw => raw(reply),
        Style::Typed => typed(reply, 0).into_bytes(),
    };
    text.push(b'\n');
    text
}

fn raw(reply: &Value) -> Vec<u8> {
    match reply {
        Value::Nil => Vec::new(),
        Value::Error(text) => [text, &b"\n"[..]].concat(),
        Value::Status(text)
        | Value::Bulk(text)
        | Value::BigNumber(text)
        | Value::Verbatim { text, .. } => text.to_vec(),
        Value::Integer(number) => number.to_string().into_bytes(),
        Value::Double(number) => number.to_string().into_bytes(),
        Value::Boolean(flag) => format!("({flag})").into_bytes(),
        Value::Array(items) | Value::Set(items) | Value::Push(items) => {
            items.iter().map(raw).collect::<Vec<_>>().join(&b'\n')
        }
        Value::Map(pairs) => {
            let lines = pairs.iter().map(|(key, value)| [raw(key), raw(value)].join(&b' '));
            lines.collect::<Vec<_>>().join(&b'\n')
        }
    }
}

/// `indent` is the column at which the reply begins.
fn typed(reply: &Value, indent: usize) -> String {
    let line = |text: &[u8]| plain(&String::from_utf8_lossy(text));
    match reply {
        Value::Nil => "(nil)".to_owned(),
        Value::Error(text) => format!("(error) {}", line(text)),
        Value::Status(text) => line(text),
        Value::BigNumber(text) => format!("(big number) {}", line(text)),
        Value::Bulk(text) | Value::Verbatim { text, .. } => {
            let mut quoted = String::new();
            quote(text, &mut quoted);
            quoted
        }
        Value::Integer(number) => format!("(integer) {number}"),
        Value::Double(number) => format!("(double) {number}"),
        Value::Boolean(flag) => format!("({flag})"),
        Value::Array(items) | Value::Push(items) => numbered(items, (')', "array"), indent, typed),
        Value::Set(items) => numbered(items, ('~', "set"), indent, typed),
        Value::Map(pairs) => numbered(pairs, ('#', "hash"), indent, |(key, value), indent| {
            format!("{} => {}", typed(key, indent), typed(value, indent))
        }),
    }
}

fn numbered<T>(
    items: &[T],
    (mark, kind): (char, &str),
    indent: usize,
    format: fn(&T, usize) -> String,
) -> String {
    if items.is_empty() {
        return format!("(empty {kind})");
    }
    let width = items.len().to_string().len();
    let lines = (1_usize..).zip(items).map(|(number, item)| {
        format!("{number:width$}{mark} {}", format(item, indent + width + 2))
    });
    lines.collect::<Vec<_>>().join(&format!("\n{:indent$}", ""))
}
