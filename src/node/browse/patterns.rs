//! Sums up keys by their pattern, such as `player:*:cart`, which no prefix can show.
//!
//! Invariants: the memory is bounded; a pattern that is reported has exact sums. One that first
//! appears after [`PATTERNS_MAX`] others is missed, which is unlikely for a pattern of many keys.

use quorate_base::ordered::ColdSort;
use quorate_data::keyspace::KeySize;
use serde::{Deserialize, Serialize};

use super::text_of;

/// The bytes that end a part of a key.
pub(super) const SEPARATORS: &[u8] = b":_-./|";
const PATTERNS_MAX: usize = 4096;
const PATTERNS_SHOWN: usize = 5;
const PATTERN_BYTES_MAX: usize = 200;

/// The keys that differ only in their parts with digits.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Pattern {
    pub(crate) label: String,
    pub(crate) keys: u64,
    pub(crate) bytes: u64,
}

/// Replaces `pattern` by `key` with a `*` for each part that has a digit.
pub(crate) fn write_pattern(key: &[u8], pattern: &mut Vec<u8>) {
    pattern.clear();
    for part in key.split_inclusive(|byte| SEPARATORS.contains(byte)) {
        if part.iter().any(u8::is_ascii_digit) {
            pattern.push(b'*');
            pattern.extend(part.last().filter(|byte| SEPARATORS.contains(byte)));
        } else {
            pattern.extend_from_slice(part);
        }
    }
}

#[derive(Default)]
pub(super) struct Patterns {
    /// The number and the size of the keys of each pattern.
    sums: hashbrown::HashMap<Vec<u8>, (u64, u64)>,
    current: Vec<u8>,
}

impl Patterns {
    pub(super) fn add(&mut self, key: &KeySize<'_>) {
        write_pattern(key.key, &mut self.current);
        if let Some((keys, bytes)) = self.sums.get_mut(&self.current) {
            *keys += 1;
            *bytes = bytes.saturating_add(key.bytes);
        } else if self.sums.len() < PATTERNS_MAX && self.current.len() <= PATTERN_BYTES_MAX {
            self.sums.insert(self.current.clone(), (1, key.bytes));
        }
    }

    /// Returns the largest patterns that have several keys.
    pub(super) fn largest(self) -> Vec<Pattern> {
        let sums = self.sums.into_iter().filter(|(_, (keys, _))| *keys > 1);
        let pattern = |(name, (keys, bytes)): (Vec<u8>, _)| Pattern {
            label: text_of(&name, PATTERN_BYTES_MAX),
            keys,
            bytes,
        };
        let mut all: Vec<_> = sums.map(pattern).collect();
        all.cold_sort_by(|one, other| {
            other.bytes.cmp(&one.bytes).then(one.label.cmp(&other.label))
        });
        all.truncate(PATTERNS_SHOWN);
        all
    }
}
