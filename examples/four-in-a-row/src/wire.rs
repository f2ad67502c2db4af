//! The messages between a player's process and the lobby or a room: lines of JSON on a byte stream.
//!
//! Invariant: a stream's first message is the player, and each [`Update`] reaches the browser
//! unchanged.

use std::time::Duration;

use anyhow::{Context, Result};
use futures_util::{SinkExt, StreamExt};
use quorate::tunnel::ByteStream;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use tokio::time::timeout;
use tokio_util::codec::{Framed, LinesCodec};

use crate::game::{Board, Player, Seat};

pub const MESSAGE_MAX: usize = 4096;
const HELLO_TIMEOUT: Duration = Duration::from_secs(5);

/// A message to the browser.
#[derive(Serialize, Deserialize)]
#[serde(tag = "type", rename_all = "lowercase")]
pub enum Update {
    Matched {
        room: u64,
    },
    State {
        board: Box<Board>,
        names: [String; 2],
        seat: Seat,
        host: String,
    },
    /// The room does not exist, or has no seat for this player.
    Gone,
}

pub struct Wire(Framed<ByteStream, LinesCodec>);

impl Wire {
    pub fn new(stream: ByteStream) -> Self {
        Self(Framed::new(stream, LinesCodec::new_with_max_length(MESSAGE_MAX)))
    }

    /// Reads the first message of a new stream, which identifies the player.
    pub async fn greet(stream: ByteStream) -> Result<(Player, Self)> {
        let mut wire = Self::new(stream);
        Ok((timeout(HELLO_TIMEOUT, wire.receive()).await??, wire))
    }

    pub async fn send(&mut self, message: &impl Serialize) -> Result<()> {
        Ok(self.0.send(serde_json::to_string(message)?).await?)
    }

    /// Fails when the stream ends or breaks. Cancel safe.
    pub async fn receive<T: DeserializeOwned>(&mut self) -> Result<T> {
        Ok(serde_json::from_str(&self.0.next().await.context("the stream has ended")??)?)
    }
}
