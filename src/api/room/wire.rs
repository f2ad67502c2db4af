//! The messages that other processes exchange with a host of game rooms, and their framing on a
//! byte stream: offers of rooms, joins, inputs and outputs.
//!
//! Invariant: variants and fields keep their order, because two releases talk during a deploy.
//! Variants are encoded by their index, so one that is no longer sent leaves a placeholder.

use std::fmt::Display;
use std::future::poll_fn;
use std::mem::MaybeUninit;
use std::pin::Pin;
use std::task::{Context, Poll, Waker, ready};
use std::time::Duration;

use bytes::{Buf, BufMut, Bytes, BytesMut};
use quorate_base::codec;
use quorate_base::ids::NodeId;
use quorate_net::tunnel::ByteStream;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

use super::failure::OF_WHOLE_ROOM;
use super::save::Notice;
use crate::api::error::Blame;
use crate::api::{Error, ErrorKind, Result};

pub(super) const MESSAGE_MAX: usize = 256 * 1024;
/// The limit on the [`cost`] of each queue of a seat.
pub(super) const BACKLOG_MAX: usize = 1024 * 1024;
/// The limit on the [`cost`] of what one event sends to one seat.
pub(super) const BURST_MAX: usize = 4 * 1024 * 1024;
pub(super) const SEATS_MAX: usize = 1024;
/// The reason for a failure is saved once for each seat.
const REASON_CHARS_MAX: usize = 300;
const HEADER_LEN: usize = 4;
/// An empty buffer keeps at most this much memory.
const SPARE_MAX: usize = 256 * 1024;

/// Returns about how much memory a queued message takes.
pub(super) const fn cost(message: &Bytes) -> usize {
    message.len() + 32
}

pub(super) fn check_message(json: Bytes) -> Result<Bytes> {
    let size = json.len();
    if size > MESSAGE_MAX {
        let text = format!("a message of {size} bytes exceeds the limit of {MESSAGE_MAX} bytes");
        return Err(Error::new(ErrorKind::Invalid, text));
    }
    Ok(json)
}

pub(super) fn shorten(reason: impl Display) -> String {
    reason.to_string().chars().take(REASON_CHARS_MAX).collect()
}

/// Numbers an output: the epoch of the claim under which it was sent, and a counter.
///
/// A counter alone would go back with a crash. New outputs would then pass for received ones.
pub(super) type OutputId = (u64, u64);

/// A request to a host. `Join` begins a channel of a trunk, and `Propose` and `Vacate` a stream.
#[derive(Serialize, Deserialize)]
pub(super) enum Request {
    Unused0,
    Unused1,
    /// Tells the host to claim the offered room, and why it comes. Gets an [`Answer`].
    Take(Notice),
    /// Has the player's options. [`FromSeat`] and [`ToSeat`] follow.
    Join(Ticket, Bytes),
    /// Asks whether the host can run this save, and reserves a place. Gets an [`Answer`]. Without
    /// `save`, the host reads the one in the cluster. With `needs_all_fields`, it refuses a state
    /// of which it does not know every field.
    Propose {
        room: String,
        save: Option<Bytes>,
        needs_all_fields: bool,
    },
    /// Asks the host to delete this room now, if it has finished. Gets an [`Answer`].
    Vacate(String),
}

/// The number of rooms on the host, or why it refuses.
pub(super) type Answer = Result<usize, String>;

/// What a seat presents to each owner of its room.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct Ticket {
    pub(super) room: String,
    /// Is empty for a call.
    pub(super) player: String,
    /// A random number that tells the seats of one player apart.
    pub(super) seat: u64,
    /// Whether an owner has welcomed this seat before.
    pub(super) is_returning: bool,
    pub(super) received: OutputId,
}

/// A message on a trunk, where it follows the number of its channel.
#[derive(Serialize, Deserialize)]
pub(super) enum Frame {
    /// Begins a channel with [`Request::Join`].
    Open(Box<Request>),
    Close,
    FromSeat(FromSeat),
    ToSeat(ToSeat),
    /// This seat also gets the trunk's last output.
    SameOutput,
}

#[derive(Debug, Serialize, Deserialize)]
pub(super) enum FromSeat {
    Input(Bytes),
    Received(OutputId),
    /// No more inputs follow.
    Leave,
    /// The seat will not connect again, so the room can forget it.
    Gone,
    /// An input that was queued this long ago, before the channel began.
    Resent(Duration, Bytes),
    /// No more `Resent` follows.
    CaughtUp,
    /// Like `Leave`, but the player may reconnect.
    Drop,
    /// The last output arrived this long ago.
    LastOutput(OutputId, Duration),
    /// The client says that it first sent the preceding input at this time of the room's clock.
    FirstSent(Duration),
    /// The client has sent its inputs again, and says that it got its last output at this time.
    ClientCaughtUp(Duration),
}

#[derive(Serialize, Deserialize)]
pub(super) enum ToSeat {
    Unused0,
    Output(OutputId, Bytes),
    /// The room's save includes this many inputs.
    Saved(u64),
    Moved(NodeId),
    End(Ending),
    /// Welcomes the seat. The room has `handled` this many inputs, and expects the next one. It also
    /// had `earlier` inputs from the player's former seats.
    Admitted {
        handled: u64,
        earlier: u64,
    },
    /// One event has sent this much, so the player may be behind by that much more.
    Allowance(usize),
    /// The player has joined again. The seat is to send its last inputs, and then `Drop`.
    Replaced,
    /// Precedes `Admitted`, with the room's time, and whether it remembers an earlier seat of the
    /// player.
    Greeting {
        time: Duration,
        knows_player: bool,
    },
}

/// Why a seat has ended.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum Ending {
    /// The player has left or was dismissed, or the room has finished.
    Done,
    NoRoom,
    Full,
    Replaced,
    TooSlow,
    /// The seat was out of the cluster for too long.
    Forgotten,
    /// The room lacks what the seat was told is saved, after a split or the loss of a majority.
    Diverged,
    Unreadable(String),
    /// The game has panicked, or its state cannot be saved.
    Failed(String),
    /// This and the next two refuse a join, so no save has them.
    Refused(String),
    Locked,
    /// `Room::authenticate` has taken too long, or cannot decide now.
    Unchecked,
    /// The seat has harmed a host. Only its own process finds that, so this is never sent or stored.
    Harmful(String),
}

impl Ending {
    pub(super) fn blame(&self) -> Option<Blame> {
        // Saves have no field for this, so the reason ends with a marker.
        if matches!(self, Self::Failed(reason) if reason.ends_with(OF_WHOLE_ROOM)) {
            return Some(Blame::Room);
        }
        matches!(self, Self::Harmful(_)).then_some(Blame::Seat)
    }
}

/// Appends `message` to `buffer`, behind its length.
pub(super) fn append(message: &impl Serialize, buffer: &mut BytesMut) {
    let start = buffer.len();
    buffer.put_u32(0);
    codec::encode_into(message, buffer);
    let (header, body) = buffer[start..].split_at_mut(HEADER_LEN);
    header.copy_from_slice(&u32::try_from(body.len()).unwrap_or(u32::MAX).to_be_bytes());
}

/// A byte stream that carries messages, each behind its length.
#[derive(Debug)]
pub(super) struct Wire {
    stream: ByteStream,
    incoming: BytesMut,
    outgoing: BytesMut,
}

impl Wire {
    pub(super) fn new(stream: ByteStream) -> Self {
        Self { stream, incoming: BytesMut::new(), outgoing: BytesMut::new() }
    }

    pub(super) fn peer(&self) -> NodeId {
        self.stream.peer()
    }

    /// Queues a message. The caller bounds how much it queues without an answer.
    pub(super) fn push(&mut self, message: &impl Serialize) {
        append(message, &mut self.outgoing);
    }

    pub(super) fn is_flushed(&self) -> bool {
        self.outgoing.is_empty()
    }

    /// Queues `messages` on a flushed wire, and leaves an empty buffer in their place.
    pub(super) fn swap_outgoing(&mut self, messages: &mut BytesMut) {
        std::mem::swap(&mut self.outgoing, messages);
        if messages.try_reclaim(SPARE_MAX) {
            *messages = BytesMut::new();
        }
    }

    /// Writes as much as the stream takes. Only reading reports a broken stream, so that the
    /// peer's last messages are not missed.
    pub(super) fn flush(&mut self, context: &mut Context<'_>) {
        while !self.outgoing.is_empty()
            && let Poll::Ready(written) =
                Pin::new(&mut self.stream).poll_write(context, &self.outgoing)
        {
            self.outgoing.advance(written.unwrap_or(self.outgoing.len()));
        }
    }

    /// Closes the stream after `message`, which is lost if the stream is congested.
    pub(super) fn close_with(mut self, message: &impl Serialize) {
        self.push(message);
        self.flush(&mut Context::from_waker(Waker::noop()));
    }

    /// Reads the next message. Returns `None` if the stream has ended, broken or gone wrong.
    pub(super) fn poll_receive<T: DeserializeOwned>(
        &mut self,
        context: &mut Context<'_>,
    ) -> Poll<Option<T>> {
        let Some(end) = ready!(self.poll_frame(context)) else { return Poll::Ready(None) };
        let message = codec::decode(&self.incoming[HEADER_LEN..end]);
        self.incoming.advance(end);
        Poll::Ready(message.inspect_err(|error| self.report(error)).ok())
    }

    /// Writes the queued messages while it waits for the next one.
    pub(super) async fn receive<T: DeserializeOwned>(&mut self) -> Option<T> {
        poll_fn(|context| {
            self.flush(context);
            self.poll_receive(context)
        })
        .await
    }

    /// Reads until a whole message is there, and returns where it ends.
    fn poll_frame(&mut self, context: &mut Context<'_>) -> Poll<Option<usize>> {
        loop {
            if let Some((header, rest)) = self.incoming.split_first_chunk::<HEADER_LEN>() {
                let size = u32::from_be_bytes(*header) as usize;
                if size > codec::LIMIT {
                    self.report(&format!("{size} bytes exceed the limit of {}", codec::LIMIT));
                    return Poll::Ready(None);
                }
                if rest.len() >= size {
                    return Poll::Ready(Some(HEADER_LEN + size));
                }
            }
            let mut space = [MaybeUninit::uninit(); 4096];
            let mut buffer = ReadBuf::uninit(&mut space);
            let read = ready!(Pin::new(&mut self.stream).poll_read(context, &mut buffer));
            if read.is_err() || buffer.filled().is_empty() {
                return Poll::Ready(None);
            }
            self.incoming.extend_from_slice(buffer.filled());
        }
    }

    fn report(&self, error: &dyn Display) {
        tracing::warn!(node = %self.peer(), %error, "a message about a room cannot be read");
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_bytes_on_a_trunk_never_change() {
        let frames = [
            Frame::Close,
            Frame::FromSeat(FromSeat::LastOutput((1, 2), Duration::from_secs(3))),
            Frame::ToSeat(ToSeat::Output((1, 2), "7".into())),
            Frame::SameOutput,
        ];
        let golden: [&[u8]; 4] =
            [&[1, 9, 1], &[1, 9, 2, 7, 1, 2, 3, 0], &[1, 9, 3, 1, 1, 2, 1, b'7'], &[1, 9, 4]];
        assert_eq!(frames.map(|frame| codec::encode(&(9_u64, frame))), golden);
    }
}
