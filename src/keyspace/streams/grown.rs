//! The streams to which an entry of the log has added something, for whoever waits to read them on this node.
//!
//! Owns the list. Is no part of the state. Invariant: a stream that has a new entry is in it, at least as one of all.

use std::collections::BTreeSet;

use bytes::Bytes;

/// Streams that may have new entries.
#[derive(Debug, Default)]
pub struct Grown {
    /// Their databases and keys.
    pub keys: BTreeSet<(u8, Bytes)>,
    /// Whether any stream may have some.
    pub is_any: bool,
}

impl Grown {
    pub(in crate::keyspace) fn note(&mut self, database: u8, key: &Bytes) {
        self.keys.insert((database, key.clone()));
    }
}
