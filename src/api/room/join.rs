//! A join as [`Room::authenticate`](super::Room::authenticate) sees it, outside the room.

use std::any::Any;
use std::sync::Arc;

use bytes::Bytes;
use serde::Serialize;
use serde::de::DeserializeOwned;

use super::rules::from_json;
use super::site::Site;
use super::wire::check_message;
use crate::api::{Arg, Json, Result};
use crate::node::Node;

/// A player's request for a seat, before the room has seen it.
#[derive(Debug)]
pub struct Join {
    pub(super) site: Arc<Site>,
    pub(super) room: String,
    pub(super) player: String,
    pub(super) options: Bytes,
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
        &self.site.kind.node
    }

    /// Returns what this process has passed to [`Node::rooms_with`].
    ///
    /// # Errors
    /// Fails if that is no `T`.
    pub fn resources<T: Any + Send + Sync>(&self) -> Result<Arc<T>> {
        self.site.resources()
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
}
