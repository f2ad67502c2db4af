//! [`Seat`], a player's connection to a game room. It sends inputs and receives outputs, and
//! follows the room to other processes.

use std::future::poll_fn;
use std::marker::PhantomData;
use std::pin::Pin;
use std::task::{Context, Poll};

use futures_util::{Sink, Stream, StreamExt};

use super::game::Room;
use super::queues::RawSeat;
use super::rules::from_json;
use crate::api::{Arg, Error, Json, Result};

/// A player's connection to a room: a [`Stream`] of outputs and a [`Sink`] of inputs.
///
/// It follows the room to other processes, and no message is lost or repeated in a hand-over.
/// Dropping it leaves the room, after the inputs sent so far. With [`Room::RECONNECTION_TIMEOUT`],
/// the player keeps the place, unless you call [`Seat::leave`].
#[derive(Debug)]
pub struct Seat<R> {
    pub(super) raw_seat: RawSeat,
    room: PhantomData<fn() -> R>,
}

impl<R: Room> Seat<R> {
    pub(super) const fn new(raw_seat: RawSeat) -> Self {
        Self { raw_seat, room: PhantomData }
    }

    /// Returns the id of the room.
    #[must_use]
    pub fn room_id(&self) -> &str {
        &self.raw_seat.room
    }

    /// Returns how many inputs of this player are in the room's save, counting those of the player's
    /// earlier seats. Right after a join, that tells a returning client which inputs to send again.
    ///
    /// The count starts anew ten minutes after a player has left, or when 1,024 others have since.
    #[must_use]
    pub fn saved_inputs(&self) -> u64 {
        self.raw_seat.queues.saved_inputs()
    }

    /// Queues an input. Waits while 1 MiB of inputs are not yet in the room's save.
    ///
    /// # Errors
    /// Fails if the seat has ended, or `input` cannot be written as JSON or exceeds 256 KiB.
    ///
    /// # Cancel safety
    /// A cancelled call sends nothing.
    pub async fn send(&mut self, input: R::Input) -> Result<()> {
        poll_fn(|context| self.raw_seat.queues.poll_space(context)).await;
        Pin::new(self).start_send(input)
    }

    /// Waits for the next output. Returns `None` once the seat has ended.
    ///
    /// An error comes before the end unless the player has left, was dismissed, or the room has
    /// finished. An output that is no `R::Output` is an error too, after which the seat goes on.
    ///
    /// # Cancel safety
    /// This method is cancel safe.
    pub async fn next(&mut self) -> Option<Result<R::Output>> {
        StreamExt::next(self).await
    }

    /// Leaves the room. Returns when it has handled and saved all inputs, or has ended the seat
    /// itself. The remaining outputs can still be read.
    ///
    /// # Errors
    /// Fails if the seat has ended with an error.
    pub async fn leave(&mut self) -> Result<()> {
        poll_fn(|context| self.raw_seat.queues.poll_leave(context)).await
    }
}

impl<R: Room> Stream for Seat<R> {
    type Item = Result<R::Output>;

    fn poll_next(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        self.raw_seat.queues.poll_output(context).map(|next| next.map(|json| from_json(&json?)))
    }
}

impl<R: Room> Sink<R::Input> for Seat<R> {
    type Error = Error;

    fn poll_ready(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Result<()>> {
        self.raw_seat.queues.poll_space(context).map(Ok)
    }

    fn start_send(self: Pin<&mut Self>, input: R::Input) -> Result<()> {
        self.raw_seat.queues.push_input(Json(input).to_bytes()?)
    }

    /// Does nothing, because inputs are sent without a flush.
    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn poll_close(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Result<()>> {
        self.raw_seat.queues.poll_leave(context)
    }
}
