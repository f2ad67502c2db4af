//! What a room stores in its claim.
//!
//! Invariant: this is a stored format, so variants and fields keep their order. A release that
//! cannot decode a save refuses the room.

use std::time::Duration;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::wire::{Ending, OutputId};
use crate::api::{Error, Result};
use crate::base::codec;
use crate::base::ids::NodeId;
use crate::base::ordered::OrdMap;

#[derive(Default, Serialize, Deserialize)]
pub(super) struct Save {
    /// Whether a host has agreed to take the room, so that it needs no recovery.
    pub(super) has_successor: bool,
    pub(super) is_finished: bool,
    /// The game's value, as JSON.
    pub(super) state: Bytes,
    pub(super) metadata: Bytes,
    pub(super) notices: Vec<Notice>,
    pub(super) timers: OrdMap<String, Timer>,
    pub(super) seats: Vec<SavedSeat>,
    /// The outputs that some seat has not confirmed. A broadcast is stored once.
    pub(super) outputs: OrdMap<OutputId, Bytes>,
}

/// An event that the game has yet to handle.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum Notice {
    Created,
    Moved,
    Restored,
    Left(String),
}

#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(super) struct Timer {
    /// In the cluster's Unix time.
    pub(super) due: Duration,
    pub(super) period: Option<Duration>,
}

#[derive(Serialize, Deserialize)]
pub(super) struct SavedSeat {
    pub(super) seat: u64,
    pub(super) player: String,
    pub(super) node: NodeId,
    pub(super) progress: Progress,
    pub(super) outputs: Vec<OutputId>,
}

/// How far a room has got with one seat.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(super) struct Progress {
    /// The number of inputs that the game has handled.
    pub(super) handled: u64,
    pub(super) ending: Option<Ending>,
}

impl Save {
    pub(super) fn of_new_room(state: Bytes) -> Self {
        let metadata = Bytes::from_static(b"null");
        let notices = vec![Notice::Created];
        Self { has_successor: true, state, metadata, notices, ..Self::default() }
    }

    pub(super) fn decode(bytes: &[u8]) -> Result<Self> {
        codec::decode(bytes)
            .map_err(|error| Error::conversion(format!("the save has an unknown format: {error}")))
    }
}
