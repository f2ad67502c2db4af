//! Buffers one player's inputs to a game room and the room's outputs to that player.
//!
//! The public `Seat` writes and reads these queues, and `channel.rs` serves their other side. They
//! outlast a move of the room, and an input stays queued until the room has saved it.

use std::collections::VecDeque;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::Bytes;
use futures_util::task::AtomicWaker;
use parking_lot::Mutex;
use tokio::time::Instant;

use super::channel::{Break, Channel};
use super::wire::{BACKLOG_MAX, FromSeat, OutputId, check_message, cost};
use crate::api::program::exit::defer_in_exit;
use crate::api::{Error, ErrorKind, Result};

/// A seat without the game's types. Dropping it ends the seat, after the inputs sent so far.
#[derive(Debug)]
pub(super) struct RawSeat {
    pub(super) room: String,
    pub(super) queues: Arc<Queues>,
}

impl RawSeat {
    pub(super) fn new(room: &str) -> Self {
        Self { room: room.to_owned(), queues: Arc::default() }
    }
}

impl Drop for RawSeat {
    fn drop(&mut self) {
        self.queues.state.lock().is_dropped = true;
        // The end of `main` drops all seats. The rooms must go first, or they might finish.
        let queues = Arc::clone(&self.queues);
        defer_in_exit(move || queues.close());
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
    /// The inputs that are not in the room's save, whether they have been sent or not, and when
    /// each was queued.
    pub(super) inputs: VecDeque<(Bytes, Instant)>,
    pub(super) input_cost: usize,
    /// The number of inputs in the room's save, which have left the queue.
    pub(super) saved: u64,
    /// The number of inputs from the player's earlier seats. `None` until the seat has joined.
    pub(super) earlier: Option<u64>,
    pub(super) outputs: VecDeque<Bytes>,
    pub(super) output_cost: usize,
    /// How far the player may be behind, beyond [`BACKLOG_MAX`].
    pub(super) allowance: usize,
    /// The last output, and when it came.
    pub(super) received: OutputId,
    pub(super) received_at: Option<Instant>,
    pub(super) channel: Option<Channel>,
    /// Tells the messages of the present channel from those of earlier ones.
    pub(super) channel_number: u64,
    /// See [`Queues::poll_break`].
    pub(super) last_break: Option<(Break, bool)>,
    /// Whether an owner has said that the player has joined again.
    pub(super) is_replaced: bool,
    /// The room's time, and when the seat was told it.
    pub(super) clock: Option<(Duration, Instant)>,
    /// Whether the room remembers an earlier seat of the player.
    pub(super) is_known: bool,
    /// When the client got its last output from an earlier seat, once it has said so.
    pub(super) client_heard_at: Option<Duration>,
    /// Counts the room's messages.
    pub(super) heard: u64,
    /// Why no host runs the room, if that is known.
    pub(super) obstacle: Option<String>,
    /// Whether no more inputs are accepted, and whether that is because the player leaves.
    pub(super) is_closed: bool,
    pub(super) is_leaving: bool,
    pub(super) is_dropped: bool,
    end: Option<Result<()>>,
    is_end_read: bool,
}

impl QueueState {
    pub(super) const fn has_ended(&self) -> bool {
        self.end.is_some()
    }
}

impl Queues {
    /// Accepts no more inputs, and has the room end the seat.
    pub(super) fn close(&self) {
        let mut state = self.state.lock();
        state.is_closed = true;
        state.send_farewell();
    }

    /// Like [`Queues::close`], but the player gives up the place.
    pub(super) fn leave(&self) {
        self.state.lock().is_leaving = true;
        self.close();
    }

    pub(super) fn end(&self, outcome: Result<()>) {
        let mut state = self.state.lock();
        state.end = Some(outcome);
        state.channel = None;
        drop(state);
        self.reader.wake();
        self.writer.wake();
    }

    pub(super) fn saved_inputs(&self) -> u64 {
        let state = self.state.lock();
        state.earlier.unwrap_or(0).saturating_add(state.saved)
    }

    /// Returns the room's time in microseconds, unless its host is too old to tell it.
    pub(super) fn room_time(&self) -> Option<u64> {
        let (time, told_at) = self.state.lock().clock?;
        time.saturating_add(told_at.elapsed()).as_micros().try_into().ok()
    }

    /// Notes when the client first sent the newest input, for this owner and any later one.
    pub(super) fn backdate_input(&self, time: Duration) {
        let mut state = self.state.lock();
        let (Some((told, told_at)), None) = (state.clock, state.client_heard_at) else { return };
        if let Some((_, queued_at)) = state.inputs.back_mut() {
            *queued_at = told_at.checked_sub(told.saturating_sub(time)).unwrap_or(told_at);
        }
        state.send_if_connected(FromSeat::FirstSent(time));
    }

    pub(super) fn note_client_caught_up(&self, heard_at: Duration) {
        let mut state = self.state.lock();
        if state.client_heard_at.replace(heard_at).is_none() {
            state.send_if_connected(FromSeat::ClientCaughtUp(heard_at));
        }
    }

    pub(super) fn poll_joined(&self, context: &Context<'_>) -> Poll<Result<()>> {
        self.writer.register(context.waker());
        let state = self.state.lock();
        let outcome = if state.earlier.is_some() { Some(Ok(())) } else { state.end.clone() };
        outcome.map_or(Poll::Pending, Poll::Ready)
    }

    pub(super) fn poll_space(&self, context: &Context<'_>) -> Poll<()> {
        self.writer.register(context.waker());
        let state = self.state.lock();
        let must_wait = state.input_cost >= BACKLOG_MAX && state.end.is_none();
        if must_wait { Poll::Pending } else { Poll::Ready(()) }
    }

    pub(super) fn push_input(&self, json: Bytes) -> Result<()> {
        let input = check_message(json)?;
        let mut state = self.state.lock();
        if state.is_closed || state.end.is_some() {
            let reason = state.end.clone().and_then(Result::err);
            let reason = reason.map(|error| format!(": {error}")).unwrap_or_default();
            return Err(Error::new(ErrorKind::Refused, format!("the seat has ended{reason}")));
        }
        state.input_cost += cost(&input);
        state.send_if_connected(FromSeat::Input(input.clone()));
        state.inputs.push_back((input, Instant::now()));
        Ok(())
    }

    pub(super) fn poll_output(&self, context: &Context<'_>) -> Poll<Option<Result<Bytes>>> {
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

    pub(super) fn poll_leave(&self, context: &Context<'_>) -> Poll<Result<()>> {
        self.writer.register(context.waker());
        self.leave();
        self.state.lock().end.clone().map_or(Poll::Pending, Poll::Ready)
    }
}
