//! The streams to which a log entry has appended, so that the node can wake their blocked readers.
//!
//! Not replicated. Invariant: each stream with a new entry is in `keys`, unless `is_any` is set.

use std::collections::BTreeSet;

use bytes::Bytes;

/// Streams that may have new entries.
#[derive(Debug, Default)]
pub struct Grown {
    /// The database and key of each stream.
    pub keys: BTreeSet<(u8, Bytes)>,
    /// Whether every stream must be assumed to have new entries.
    pub is_any: bool,
}

impl Grown {
    pub(in crate::keyspace) fn insert(&mut self, database: u8, key: &Bytes) {
        self.keys.insert((database, key.clone()));
    }
}
