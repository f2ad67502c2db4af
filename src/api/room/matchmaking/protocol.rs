//! The messages between a process that seeks a room for a player and the matchmaker.
//!
//! Each attempt has its own stream. The process sends its request, is told to join or create a
//! room, and reports the result:
//!
//! ```text
//! MatchRequest ─►   ◄─ Assignment   [Report::Created ─►]   Report ─►
//! ```
//!
//! Each message is a line of JSON, so that later releases can add fields.

use std::time::Duration;

use quorate_base::ordered::OrdSet;
use quorate_net::tunnel::ByteStream;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};

const LINE_LEN_MAX: u64 = 1024 * 1024;
const BUFFER_LEN: usize = 128;

#[derive(Serialize, Deserialize)]
pub(super) struct MatchRequest {
    /// The age of the call, by which a player keeps the position in the queue.
    pub(super) waited: Duration,
    pub(super) tried: OrdSet<String>,
}

#[derive(Serialize, Deserialize)]
pub(super) enum Assignment {
    Join(String),
    /// Only the caller can make the state of a new room. It then joins that room.
    Create(String),
    /// The matchmaker cannot use the cluster, for this reason.
    Fail(String),
}

#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum Report {
    Created,
    Joined,
    Full,
    Locked,
    /// The attempt has failed otherwise, or was cancelled. The end of the stream means the same.
    Gone,
}

pub(super) struct Conversation(BufReader<ByteStream>);

impl Conversation {
    pub(super) fn new(stream: ByteStream) -> Self {
        Self(BufReader::with_capacity(BUFFER_LEN, stream))
    }

    /// Only [`Self::receive`] reports a broken stream.
    pub(super) async fn send(&mut self, message: impl Serialize) {
        let mut line = serde_json::to_vec(&message).expect("a message is plain data");
        line.push(b'\n');
        let _is_sent = self.0.write_all(&line).await.is_ok();
    }

    /// Returns `None` if the stream has ended or broken.
    pub(super) async fn receive<T: DeserializeOwned>(&mut self) -> Option<T> {
        let mut line = Vec::new();
        (&mut self.0).take(LINE_LEN_MAX).read_until(b'\n', &mut line).await.ok()?;
        let message = serde_json::from_slice(line.strip_suffix(b"\n")?);
        message
            .inspect_err(|error| tracing::warn!(%error, "a message about a room cannot be read"))
            .ok()
    }
}
