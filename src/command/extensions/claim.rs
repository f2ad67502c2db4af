//! Claim commands: one owner for a name, and the state that the owner saves for its successor.
//!
//! The Redis protocol does not expose them, because their owner is a process and not a connection.
//! Invariant: they enter the log only at level 3 or above.

use std::time::Duration;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

/// A command on a claim of the session that submits it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub enum ClaimCommand {
    /// Takes a name that has no owner.
    ///
    /// Reply: nil if it has one. Else the epoch, the saved state or nil, 1 if a state was given up, and the last owner's node or nil.
    Take {
        /// The name.
        name: Bytes,
        /// How long the saved state stays once the name has no owner.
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
    /// Frees the name, and saves in the same step if a state is given.
    ///
    /// Reply: as for `Save`.
    Release {
        /// The name.
        name: Bytes,
        /// The epoch of the claim. None stands for whichever the session has.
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
    /// Makes all later epochs higher than one that was given in a state that this log does not continue.
    ///
    /// Reply: OK.
    RaiseEpochs {
        /// That epoch.
        above: u64,
    },
}
