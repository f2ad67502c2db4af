//! A player's seat, and the queues that it shares with its task in `relay.rs`.

use std::collections::VecDeque;
use std::future::poll_fn;
use std::marker::PhantomData;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use bytes::Bytes;
use futures_util::task::AtomicWaker;
use futures_util::{Sink, Stream, StreamExt};
use parking_lot::Mutex;

use super::game::{Room, from_json};
use super::wire::{BACKLOG_MAX, check_message, cost};
use crate::api::{Arg, Error, ErrorKind, Json, Result};

/// A player's connection to a room: a [`Stream`] of outputs and a [`Sink`] of inputs.
///
/// It follows the room to other processes, and no message is lost or repeated in a hand-over.
/// Dropping it leaves the room, after the inputs sent so far.
#[derive(Debug)]
pub struct Seat<R> {
    queues: Arc<Queues>,
    room: PhantomData<fn() -> R>,
}

impl<R: Room> Seat<R> {
    pub(super) async fn when_joined(queues: Arc<Queues>) -> Result<Self> {
        let seat = Self { queues, room: PhantomData };
        poll_fn(|context| seat.queues.poll_joined(context)).await?;
        Ok(seat)
    }

    /// Queues an input. Waits while 1 MiB of inputs are not yet in the room's save.
    ///
    /// # Errors
    /// Fails if the seat has ended, or `input` cannot be written as JSON or exceeds 256 KiB.
    ///
    /// # Cancel safety
    /// A cancelled call sends nothing.
    pub async fn send(&mut self, input: R::Input) -> Result<()> {
        poll_fn(|context| self.queues.poll_space(context)).await;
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
        poll_fn(|context| self.queues.poll_close(context)).await
    }
}

impl<R: Room> Stream for Seat<R> {
    type Item = Result<R::Output>;

    fn poll_next(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        self.queues.poll_output(context).map(|next| next.map(|json| from_json(&json?)))
    }
}

impl<R: Room> Sink<R::Input> for Seat<R> {
    type Error = Error;

    fn poll_ready(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Result<()>> {
        self.queues.poll_space(context).map(Ok)
    }

    fn start_send(self: Pin<&mut Self>, input: R::Input) -> Result<()> {
        self.queues.push_input(Json(input).to_bytes()?)
    }

    /// Does nothing, because inputs are sent without a flush.
    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn poll_close(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Result<()>> {
        self.queues.poll_close(context)
    }
}

impl<R> Drop for Seat<R> {
    fn drop(&mut self) {
        self.queues.state.lock().is_dropped = true;
        self.queues.close();
    }
}

#[derive(Debug, Default)]
pub(super) struct Queues {
    pub(super) state: Mutex<QueueState>,
    pub(super) reader: AtomicWaker,
    pub(super) writer: AtomicWaker,
    pub(super) relay: AtomicWaker,
}

#[derive(Debug, Default)]
pub(super) struct QueueState {
    /// The inputs that are not in the room's save, whether they have been sent or not.
    pub(super) inputs: VecDeque<Bytes>,
    pub(super) input_cost: usize,
    pub(super) outputs: VecDeque<Bytes>,
    pub(super) output_cost: usize,
    pub(super) has_joined: bool,
    pub(super) is_closed: bool,
    pub(super) is_dropped: bool,
    end: Option<Result<()>>,
    is_end_read: bool,
}

impl Queues {
    /// Accepts no more inputs, and has the relay leave the room.
    pub(super) fn close(&self) {
        self.state.lock().is_closed = true;
        self.relay.wake();
    }

    pub(super) fn end(&self, outcome: Result<()>) {
        self.state.lock().end = Some(outcome);
        self.reader.wake();
        self.writer.wake();
    }

    fn poll_joined(&self, context: &Context<'_>) -> Poll<Result<()>> {
        self.writer.register(context.waker());
        let state = self.state.lock();
        let outcome = if state.has_joined { Some(Ok(())) } else { state.end.clone() };
        outcome.map_or(Poll::Pending, Poll::Ready)
    }

    fn poll_space(&self, context: &Context<'_>) -> Poll<()> {
        self.writer.register(context.waker());
        let state = self.state.lock();
        let must_wait = state.input_cost >= BACKLOG_MAX && state.end.is_none();
        if must_wait { Poll::Pending } else { Poll::Ready(()) }
    }

    fn push_input(&self, json: Bytes) -> Result<()> {
        let input = check_message(json)?;
        let mut state = self.state.lock();
        if state.is_closed || state.end.is_some() {
            let reason = state.end.clone().and_then(Result::err);
            let reason = reason.map(|error| format!(": {error}")).unwrap_or_default();
            return Err(Error::new(ErrorKind::Refused, format!("the seat has ended{reason}")));
        }
        state.input_cost += cost(&input);
        state.inputs.push_back(input);
        drop(state);
        self.relay.wake();
        Ok(())
    }

    fn poll_output(&self, context: &Context<'_>) -> Poll<Option<Result<Bytes>>> {
        self.reader.register(context.waker());
        let mut state = self.state.lock();
        if let Some(output) = state.outputs.pop_front() {
            state.output_cost -= cost(&output);
            return Poll::Ready(Some(Ok(output)));
        }
        let Some(end) = state.end.clone() else { return Poll::Pending };
        let was_read = std::mem::replace(&mut state.is_end_read, true);
        Poll::Ready(end.err().filter(|_| !was_read).map(Err))
    }

    fn poll_close(&self, context: &Context<'_>) -> Poll<Result<()>> {
        self.writer.register(context.waker());
        self.close();
        self.state.lock().end.clone().map_or(Poll::Pending, Poll::Ready)
    }
}
