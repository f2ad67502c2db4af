//! Why a driver call failed: a bad listing, a bad query, or an error of the presence.
//!
//! Invariant: [`Error::effect_is_none`] says whether a write certainly had no effect.

use crate::api::presence;

/// An error from a driver call.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// A given or stored row is not a valid listing. Retrying will not help.
    #[error("a listing must be a JSON object with its roomId: {0}")]
    NoListing(String),
    /// The conditions, sort order or changes are not a JSON object. Retrying will not help.
    #[error("conditions, orders and changes must be JSON objects: {0}")]
    NoObject(#[source] serde_json::Error),
    /// The cluster or Redis failed or rejected the request; see the inner error.
    #[error(transparent)]
    Asked(#[from] presence::Error),
    /// Concurrent changes to the room prevented this one. Retry.
    #[error("room {room_id} was changed by others {tries} times meanwhile")]
    Contended {
        /// The id of the room.
        room_id: String,
        /// The number of attempts.
        tries: usize,
    },
}

impl Error {
    /// Returns `true` if the write certainly had no effect.
    #[must_use]
    pub const fn effect_is_none(&self) -> bool {
        match self {
            Self::Asked(error) => error.effect_is_none(),
            Self::NoListing(_) | Self::NoObject(_) | Self::Contended { .. } => true,
        }
    }
}
