//! Feature levels: which entries, snapshot formats and command semantics a cluster may use.
//!
//! Lists the levels and the release that introduced each. `consensus/requests/features` decides
//! when the level rises. Invariant: at one level, every release writes the same bytes and applies
//! an entry in the same way.

use std::fmt;

use serde::{Deserialize, Serialize};

/// A feature level. Its number is also the format of the snapshots that are written at it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(transparent)]
pub struct Level(u16);

impl Level {
    /// What release 0.2.0 does. The log of every cluster begins at this level.
    pub const V0_2: Self = Self(2);
    /// What release 0.3.0 adds.
    pub const V0_3: Self = Self(3);
    /// The highest level that this release supports.
    pub const NEWEST: Self = Self::V0_3;

    /// The level with this number, which may be one of a later release.
    #[must_use]
    pub const fn new(number: u16) -> Self {
        Self(number)
    }

    /// Its number.
    #[must_use]
    pub const fn number(self) -> u16 {
        self.0
    }

    /// The first release that supports it, if this release knows it.
    #[must_use]
    pub const fn release(self) -> Option<&'static str> {
        match self {
            Self::V0_2 => Some("0.2.0"),
            Self::V0_3 => Some("0.3.0"),
            _ => None,
        }
    }
}

impl fmt::Display for Level {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}
