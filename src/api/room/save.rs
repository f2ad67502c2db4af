//! The format of a game room's save, from which another process continues the room: the game's
//! state, its timers, and each player's progress.
//!
//! The save is stored in the room's *claim*, the cluster-wide lock that its host holds. Invariant:
//! variants and fields keep their order. A release that cannot decode a save refuses the room. New
//! data therefore goes into the [`Annex`], which is JSON.

use std::time::Duration;

use bytes::Bytes;
use quorate_base::codec;
use quorate_base::ids::NodeId;
use quorate_base::ordered::OrdMap;
use serde::{Deserialize, Serialize};

use super::failure::History;
use super::fields::Field;
use super::roster::Roster;
use super::rules::{Rules, from_json};
use super::state;
use super::timeline::Stamp;
use super::wire::{Ending, OutputId};
use crate::api::{Arg, Error, Json, Result};

/// The layout has no fields for the annex, for a state with a version, or for the notes on the
/// state. They are stored as outputs with these ids, to which no seat refers.
const ANNEX_ID: OutputId = (0, 0);
const STATE_ID: OutputId = (0, 1);
const NOTES_ID: OutputId = (0, 2);
/// An open call is stored as a seat that has failed with this text, which is part of the format.
const OPEN_CALL: &str = "its host runs quorate 0.5.0, which knows no calls";

#[derive(Default, Serialize, Deserialize)]
pub(super) struct Save {
    /// Whether a host has agreed to take the room, so that it needs no recovery.
    pub(super) has_successor: bool,
    pub(super) is_finished: bool,
    /// The game's value, in the encoding of [`state`].
    pub(super) state: Bytes,
    pub(super) metadata: Bytes,
    pub(super) notices: Vec<Notice>,
    pub(super) timers: OrdMap<String, Timer>,
    pub(super) seats: Vec<SavedSeat>,
    /// The outputs that some seat has not confirmed. A broadcast is stored once.
    pub(super) outputs: OrdMap<OutputId, Bytes>,
    #[serde(skip)]
    pub(super) annex: Annex,
}

/// The part of a save that is stored as JSON, so that later releases can add to it.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct Annex {
    /// The release that has written the state, and its `Room::VERSION`.
    pub(super) release: u64,
    #[serde(skip_serializing_if = "is_default")]
    pub(super) version: u32,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(super) unknown: Vec<Field>,
    /// The hash of the filter by which `join_or_create` finds the room.
    #[serde(skip_serializing_if = "is_default")]
    pub(super) filter: Option<String>,
    #[serde(skip_serializing_if = "is_default")]
    pub(super) is_locked: bool,
    /// When the room is disposed of, unless a player joins.
    #[serde(skip_serializing_if = "is_default")]
    pub(super) dispose_at: Option<Duration>,
    #[serde(skip_serializing_if = "is_default")]
    pub(super) roster: Roster,
    #[serde(skip_serializing_if = "is_default")]
    pub(super) history: History,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) stamp: Option<Stamp>,
    /// The names of the background work that is under way.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(super) work: Vec<String>,
    /// The seats whose clients send their inputs again with their times.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(super) resending: Vec<u64>,
    /// When a process that stays has handed the room over through the store, if it had players.
    #[serde(skip_serializing_if = "is_default")]
    pub(super) handed_over_at: Option<Duration>,
    /// Whether the outputs must not be sent before this save would survive the loss of a machine.
    #[serde(skip_serializing_if = "is_default")]
    pub(super) holds_outputs: bool,
}

pub(super) fn is_default<T: Default + PartialEq>(value: &T) -> bool {
    *value == T::default()
}

/// An event that the game has yet to handle.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum Notice {
    Created,
    Moved,
    Restored,
    /// The player's seat has ended. The roster knows whether the player may reconnect.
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
    /// Is empty for a call.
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
    pub(super) fn of_new_room(rules: &Rules, state: Bytes, filter: Option<String>) -> Self {
        let Rules { release, version, .. } = *rules;
        Self {
            has_successor: true,
            state,
            metadata: Bytes::from_static(b"null"),
            notices: vec![Notice::Created],
            annex: Annex { release, version, filter, ..Annex::default() },
            ..Self::default()
        }
    }

    /// Returns `true` if the game has not handled `Created` yet.
    pub(super) fn is_new(&self) -> bool {
        self.notices.contains(&Notice::Created)
    }

    pub(super) fn encode(mut self) -> Bytes {
        let annex = Json(&self.annex).to_bytes().expect("an annex is plain data");
        self.outputs.insert(ANNEX_ID, annex);
        let (json, notes) = state::split(&self.state);
        if !notes.is_empty() {
            self.outputs.insert(NOTES_ID, self.state.slice_ref(notes));
            self.state = self.state.slice_ref(json);
        }
        if self.annex.version > 0 {
            self.outputs.insert(STATE_ID, std::mem::take(&mut self.state));
        }
        for seat in self.seats.iter_mut().filter(|seat| seat.player.is_empty()) {
            seat.progress.ending.get_or_insert_with(|| Ending::Failed(OPEN_CALL.to_owned()));
        }
        codec::encode(&self)
    }

    pub(super) fn decode(bytes: &[u8]) -> Result<Self> {
        let mut save: Self = codec::decode(bytes).map_err(|error| {
            Error::conversion(format!("the save has an unknown format: {error}"))
        })?;
        if let Some(annex) = save.outputs.remove(&ANNEX_ID) {
            save.annex = from_json(&annex)?;
            for seat in save.seats.iter_mut().filter(|seat| seat.player.is_empty()) {
                seat.progress
                    .ending
                    .take_if(|it| matches!(it, Ending::Failed(why) if why == OPEN_CALL));
            }
        }
        if let Some(state) = save.outputs.remove(&STATE_ID) {
            save.state = state;
        }
        if let Some(notes) = save.outputs.remove(&NOTES_ID) {
            save.state = state::join(&save.state, &notes).into();
        }
        Ok(save)
    }

    /// Ends the seats that `is_hit` selects with the code `FAILED`, in a room that is not running.
    pub(super) fn fail_seats(
        &mut self,
        is_hit: impl Fn(u64) -> bool,
        reason: &str,
        now: Duration,
        reconnection_timeout: Duration,
    ) {
        for seat in self.seats.iter_mut().filter(|it| it.progress.ending.is_none()) {
            if !is_hit(seat.seat) {
                continue;
            }
            seat.progress.ending = Some(Ending::Failed(reason.to_owned()));
            if !seat.player.is_empty() {
                let handled = seat.progress.handled;
                self.annex.roster.unseat(&seat.player, handled, now, reconnection_timeout);
                self.notices.push(Notice::Left(seat.player.clone()));
            }
        }
    }
}
