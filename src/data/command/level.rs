//! Feature levels: which entries, snapshot formats and command semantics a cluster may use.
//!
//! Lists the levels and the release that introduced each. `raft/requests/features` decides
//! when the level rises. Invariant: at one level, every release writes the same bytes and applies
//! an entry in the same way.

use std::fmt;

use serde::{Deserialize, Serialize};

/// A feature level. Its number is also the format of the snapshots that are written at it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(transparent)]
pub struct Level(u16);

impl Level {
    /// The features of release 0.2.0. The log of every cluster begins at this level.
    pub const V0_2: Self = Self(2);
    /// The features of release 0.3.0.
    pub const V0_3: Self = Self(3);
    /// The features of release 0.4.0.
    pub const V0_4: Self = Self(4);
    /// The features of release 0.5.0.
    pub const V0_5: Self = Self(5);
    /// The features of release 0.9.0.
    pub const V0_9: Self = Self(6);
    /// The highest level that this release supports.
    pub const NEWEST: Self = Self::V0_9;
    /// The lowest level at which a node becomes ready. The lower ones remain in stored data, and at
    /// the start of every log. A leader raises them at once.
    pub const MINIMUM: Self = Self::V0_5;

    /// Creates a level from its number, which may belong to a later release.
    #[must_use]
    pub const fn new(number: u16) -> Self {
        Self(number)
    }

    /// Returns the level's number.
    #[must_use]
    pub const fn number(self) -> u16 {
        self.0
    }
}

impl fmt::Display for Level {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}
