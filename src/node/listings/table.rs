//! Where a game keeps its listings: a database, and `roomcaches` after the game's key prefix.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::ROOMS_KEY;

/// A hash of listings.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Table {
    pub(crate) database: u8,
    pub(crate) key: Bytes,
}

impl Table {
    /// The table of a game that has chosen neither a database nor a prefix. Only its counts of
    /// clients are ever deferred.
    pub(crate) const DEFAULT: Self =
        Self { database: 0, key: Bytes::from_static(ROOMS_KEY.as_bytes()) };

    pub(crate) fn new(database: u8, key_prefix: &str) -> Self {
        Self { database, key: format!("{key_prefix}{ROOMS_KEY}").into() }
    }

    pub(crate) fn is_default(&self) -> bool {
        self.database == 0 && self.key == ROOMS_KEY
    }
}
