//! Claim commands: one owner for a name, and the state that the owner saves for its successor.
//!
//! The Redis protocol does not expose them, because their owner is a process and not a connection.
//! Invariant: they enter the log only at level 3 or above.

use std::time::Duration;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

pub use super::delta::Delta;

/// A command on a claim of the session that submits it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub enum ClaimCommand {
    /// Acquires a name that has no owner.
    ///
    /// Reply: nil if the name is owned, otherwise `[epoch, state, given up, last owner's node]`.
    /// `given up` is 1 if the last owners have all failed. The state and the node may be nil.
    Take {
        /// The name.
        name: Bytes,
        /// The retention time of the saved state while the name has no owner.
        keep: Duration,
    },
    /// Replaces the saved state.
    ///
    /// Reply: 1, or 0 without effect if the session does not own the name under this epoch.
    Save {
        /// The name.
        name: Bytes,
        /// The epoch of the claim.
        epoch: u64,
        /// The new state.
        state: Bytes,
    },
    /// Releases the name, atomically saving `state` if given.
    ///
    /// Reply: as for `Save`.
    Release {
        /// The name.
        name: Bytes,
        /// The epoch of the claim; `None` matches any epoch that the session holds.
        epoch: Option<u64>,
        /// The new state.
        state: Option<Bytes>,
    },
    /// Deletes the name and its state.
    ///
    /// Reply: as for `Save`.
    Finish {
        /// The name.
        name: Bytes,
        /// The epoch of the claim.
        epoch: u64,
    },
    /// Makes all future epochs exceed `above`, an epoch issued outside this log's history.
    ///
    /// Reply: OK.
    RaiseEpochs {
        /// The epoch to exceed.
        above: u64,
    },
    /// Like `Save` or `Release`, with the difference to the saved state. Needs level 4.
    ///
    /// Reply: as for `Save`, or nil without effect if the delta does not fit the saved state.
    Patch {
        /// The name.
        name: Bytes,
        /// The epoch of the claim.
        epoch: u64,
        /// The difference.
        delta: Delta,
        /// Whether to release the name too.
        releases: bool,
    },
}

impl ClaimCommand {
    /// Returns `true` if the command leaves the name without an owner.
    pub const fn ends_claim(&self) -> bool {
        matches!(
            self,
            Self::Release { .. } | Self::Finish { .. } | Self::Patch { releases: true, .. }
        )
    }

    pub const fn name(&self) -> Option<&Bytes> {
        match self {
            Self::Take { name, .. }
            | Self::Save { name, .. }
            | Self::Release { name, .. }
            | Self::Patch { name, .. }
            | Self::Finish { name, .. } => Some(name),
            Self::RaiseEpochs { .. } => None,
        }
    }
}
