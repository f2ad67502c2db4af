//! A player's request to join, as the game's [`Room::authenticate`](super::Room::authenticate) sees
//! it. That check runs outside the room, which plays on meanwhile.

use std::any::Any;
use std::fmt::Display;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio::time::sleep;

use super::host_shared::HostShared;
use super::rules::from_json;
use super::wire::{Ending, check_message, shorten};
use crate::api::{Arg, Json, Result};
use crate::node::Node;

/// Slows the clients down that try again while a service of the game is down.
const RETRY_DELAY: Duration = Duration::from_secs(1);

/// A player's request for a seat, before the room has seen it.
#[derive(Debug)]
pub struct Join {
    pub(super) shared: Arc<HostShared>,
    pub(super) room: String,
    pub(super) player: String,
    pub(super) options: Bytes,
    pub(super) is_postponed: bool,
}

impl Join {
    /// Returns the id of the room.
    #[must_use]
    pub fn room_id(&self) -> &str {
        &self.room
    }

    /// Returns the player's name.
    #[must_use]
    pub fn player(&self) -> &str {
        &self.player
    }

    /// Returns the node on which the room runs.
    #[must_use]
    pub fn node(&self) -> &Node {
        &self.shared.kind.node
    }

    /// Returns what this process has passed to [`Node::rooms_with`].
    ///
    /// # Errors
    /// Fails if that is no `T`.
    pub fn resources<T: Any + Send + Sync>(&self) -> Result<Arc<T>> {
        self.shared.resources()
    }

    /// Returns the player's options, which are `null` for a join without any.
    ///
    /// # Errors
    /// Fails if they are no `T`.
    pub fn options<T: DeserializeOwned>(&self) -> Result<T> {
        from_json(&self.options)
    }

    /// Replaces the options that the room will see, for example a token by the profile behind it.
    ///
    /// # Errors
    /// Fails if `options` cannot be written as JSON, or exceed 256 KiB.
    pub fn set_options(&mut self, options: &impl Serialize) -> Result<()> {
        self.options = check_message(Json(options).to_bytes()?)?;
        Ok(())
    }

    /// Returns the error for a check that cannot be made now, as when a database is down.
    ///
    /// Such an error is logged. After a second, the join fails with the code `TIMEOUT`, at which the
    /// client for browsers tries again. It takes any other error as a final refusal.
    #[must_use]
    pub fn try_later(&mut self, cause: impl Display) -> String {
        self.is_postponed = true;
        cause.to_string()
    }

    /// Turns the game's verdict into the options for the room, or the end of the join.
    pub(super) async fn conclude(self, verdict: Result<(), String>) -> Result<Bytes, Ending> {
        let Err(reason) = verdict.map_err(shorten) else { return Ok(self.options) };
        if !self.is_postponed {
            return Err(Ending::Refused(reason));
        }
        let room = self.shared.kind.path(&self.room);
        tracing::warn!(room, reason, "a player cannot be authenticated now");
        sleep(RETRY_DELAY).await;
        Err(Ending::Unchecked)
    }
}
