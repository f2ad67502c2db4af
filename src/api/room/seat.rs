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
///
/// A seat lives in the process that holds the player's socket, so that socket stays open when the
/// room moves.
///
/// # How a seat ends
///
/// After `Seat::leave`, `Context::dismiss` or `Context::finish`, the stream simply ends. In all
/// other cases, the join fails or the stream's last item is an error. Its `Error::effect` is
/// `Unknown` if inputs may have been lost. The table names each error by its `Error::code` or its
/// `ErrorKind`.
///
/// | error | cause |
/// |---|---|
/// | code `NOROOM` | The room does not exist. |
/// | code `FULL`, `LOCKED` | The room takes no new player. |
/// | code `REFUSED` | `Room::authenticate` or `Room::on_auth` has refused the player. Its reason follows the code. |
/// | code `TIMEOUT` | `Room::authenticate` has taken 10 s, or has returned `Join::try_later`. The browser client tries again. |
/// | code `REPLACED` | The same player has joined again. |
/// | code `FAILED` | The game has a bug. See "Bugs in the game" in the module's documentation. |
/// | kind `Stopped` | This node is leaving the cluster. |
/// | kind `MessagesLost` | The player reads too slowly, the seat's process was out of the cluster for `Room::SEAT_TIMEOUT`, or the cluster has lost saves of the room. |
/// | kind `Conversion` | With the code `UNREADABLE`, the room cannot deserialize an input. Without it, the seat cannot deserialize an output, and stays open. |
/// | kind `Unavailable` | This process has handed over through the store (see `Builder::serve`), or the room has not answered in time. |
///
/// A room has 15 s to answer a join, and about 40 s to answer a seat. If you have raised
/// `Room::EVENT_TIMEOUT`, a seat waits 10 s longer than that. During an outage of a fleet with one
/// or two voters, seats wait five minutes, because their players would be no better off in another
/// process.
///
/// # Reconnection
///
/// A seat ends when its own process stops. `Node::leave` first gives the rooms 5 s to save the last
/// inputs of that process's seats. The client then connects to another process, and joins the same
/// room under the same name.
///
/// With `Room::RECONNECTION_TIMEOUT`, the player keeps the place meanwhile, also in a full or
/// locked room. The room gets `Dropped`, and then `Reconnected` or `Left`. Outputs in between are
/// not kept, so send the whole state in `Reconnected`. Only `Seat::leave` and `Context::dismiss`
/// lead straight to `Left`. Without that constant, the room sees `Left` and `Joined`.
///
/// A client loses no input and repeats none if it keeps its unsaved inputs, and after each join
/// sends those that `Seat::saved_inputs` does not count. `CLIENT_JS` does that.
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
