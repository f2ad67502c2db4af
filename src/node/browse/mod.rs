//! Lets an operator look at the data, on the page and with `quorate keys`.
//!
//! `prefixes.rs` and `patterns.rs` sum up the keys, and `value.rs` reads one key in pages. They read
//! a replica's copy as it is, so they need no leader, and a light node takes no copy for them.
//!
//! Invariants: nothing here changes the state; an answer has a bounded size; keys and values leave
//! as text without control characters.

pub(crate) mod patterns;
pub(crate) mod prefixes;
#[cfg(test)]
mod tests;
pub(crate) mod value;

use std::fmt::Write as _;
use std::time::Duration;

use tokio::time::timeout;

use super::Node;
use super::calls::queries::Query;

/// Long enough to walk through a state of many millions of keys.
const TIMEOUT: Duration = Duration::from_secs(20);

/// Returns the answer to `query`, or the reason why there is none.
pub(crate) async fn ask<Q: Query>(node: &Node, query: Q) -> Result<Q::Answer, String> {
    if node.consensus().is_light() && node.consensus().gateway().borrow().is_none() {
        return Err("this node has neither a copy of the state nor a gateway yet".to_owned());
    }
    if node.life().current().is_before_ready() {
        return Err("this node has not caught up with its cluster yet".to_owned());
    }
    let answer = timeout(TIMEOUT, node.query(query)).await;
    let answer = answer.map_err(|_| format!("no replica answered within {TIMEOUT:?}"))?;
    answer.map_err(|error| error.to_string())
}

/// Returns the first `bytes_max` bytes as text, with a note on how many are left out.
///
/// A backslash, a control character and a byte that is not UTF-8 are escaped as in redis-cli.
pub(crate) fn text_of(bytes: &[u8], bytes_max: usize) -> String {
    let shown = whole_characters(bytes, bytes_max);
    let mut text = String::new();
    for chunk in shown.utf8_chunks() {
        for character in chunk.valid().chars() {
            if character == '\\' || character.is_control() {
                text.extend(escaped(character.encode_utf8(&mut [0; 4]).as_bytes()));
            } else {
                text.push(character);
            }
        }
        text.extend(escaped(chunk.invalid()));
    }
    if shown.len() < bytes.len() {
        write!(text, "… ({} more bytes)", bytes.len() - shown.len()).expect("a string takes all");
    }
    text
}

fn escaped(bytes: &[u8]) -> impl Iterator<Item = char> {
    bytes.escape_ascii().map(char::from)
}

/// Returns at most `bytes_max` leading bytes, and does not end inside a character of UTF-8.
fn whole_characters(bytes: &[u8], bytes_max: usize) -> &[u8] {
    let is_start = |at: &usize| bytes.get(*at).is_none_or(|byte| byte & 0xc0 != 0x80);
    let end = (bytes_max.saturating_sub(3)..=bytes_max).rev().find(is_start).unwrap_or(bytes_max);
    bytes.get(..end).unwrap_or(bytes)
}
