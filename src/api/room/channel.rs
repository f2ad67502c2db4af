//! The player's end of the protocol between a *seat* (a player's connection) and the process that
//! runs the room. It delivers each input once, even if the room moves or crashes. `room_seat.rs` is
//! the other end.
//!
//! A *channel* connects the seat to one owner of the room. This code runs in whichever task brings
//! a message, so the seat's own task sleeps during play. Invariant: an input is kept until it is in
//! the room's save. Each owner says how many inputs it has, and gets the rest, so an input takes
//! effect once even if the room goes back to that save.
//!
//! Keeping the inputs means that a crash loses none. The price is that a join waits for a write,
//! and that the events since the last save run twice. In the other direction, the room keeps an
//! output, also in its saves, until the seat confirms it. A seat on a trunk does that after about
//! 512 bytes.

use std::sync::Arc;
use std::task::{Context, Poll};

use bytes::Bytes;
use quorate_base::ids::NodeId;
use tokio::time::Instant;

use super::port::{RoomPort, SeatPort};
use super::queues::{QueueState, Queues};
use super::wire::{BACKLOG_MAX, BURST_MAX, Ending, FromSeat, OutputId, ToSeat, cost};

/// Outputs are confirmed when their cost reaches this. Until then, they are in the room's saves.
const CONFIRM_AT: usize = 512;

#[derive(Debug)]
pub(super) struct Channel {
    port: RoomPort,
    /// From the welcome on, the owner gets each input as it is queued.
    is_welcomed: bool,
    has_sent_farewell: bool,
    unconfirmed_cost: usize,
}

/// Why a channel is over.
#[derive(Debug)]
pub(super) enum Break {
    /// The owner may have named its successor.
    Moved(Option<NodeId>),
    Ended(Ending),
}

impl Queues {
    /// Begins a channel that sends to `port`. Returns the port for the room's answers.
    pub(super) fn connect(self: &Arc<Self>, port: RoomPort) -> SeatPort {
        let mut state = self.state.lock();
        state.channel_number += 1;
        state.channel = Some(Channel {
            port,
            is_welcomed: false,
            has_sent_farewell: false,
            unconfirmed_cost: 0,
        });
        SeatPort::Local(Arc::clone(self), state.channel_number)
    }

    /// Is ready when the channel is over. Also returns whether the owner had welcomed the seat.
    pub(super) fn poll_break(&self, context: &Context<'_>) -> Poll<(Break, bool)> {
        self.relay.register(context.waker());
        self.state.lock().last_break.take().map_or(Poll::Pending, Poll::Ready)
    }

    /// Takes a message of the room, or `None` if it has closed the channel `number`. Returns `false`
    /// if that channel is over.
    pub(super) fn receive(&self, number: u64, message: Option<ToSeat>) -> bool {
        let mut state = self.state.lock();
        if state.channel_number != number || state.channel.is_none() {
            return false;
        }
        let is_output = matches!(message, Some(ToSeat::Output(..)));
        let Err(reason) = message.ok_or(Break::Moved(None)).and_then(|it| state.handle(it)) else {
            state.heard += 1;
            drop(state);
            let waiter = if is_output { &self.reader } else { &self.writer };
            waiter.wake();
            return true;
        };
        let was_welcomed = state.is_connected();
        if let (Some(channel), Break::Ended(_)) = (state.channel.take(), &reason) {
            channel.port.send(FromSeat::Gone);
        }
        state.last_break = Some((reason, was_welcomed));
        drop(state);
        self.relay.wake();
        false
    }
}

impl QueueState {
    pub(super) fn is_connected(&self) -> bool {
        self.channel.as_ref().is_some_and(|channel| channel.is_welcomed)
    }

    /// Sends a message if an owner has welcomed the seat.
    pub(super) fn send_if_connected(&self, message: FromSeat) {
        if let Some(channel) = self.channel.as_ref().filter(|it| it.is_welcomed) {
            channel.port.send(message);
        }
    }

    /// Tells the owner once that no more inputs follow, if that is so.
    pub(super) fn send_farewell(&mut self) {
        if self.is_closed
            && let Some(channel) = self.channel.as_mut().filter(|it| it.is_welcomed)
            && !std::mem::replace(&mut channel.has_sent_farewell, true)
        {
            channel.port.send(if self.is_leaving { FromSeat::Leave } else { FromSeat::Drop });
        }
    }

    fn handle(&mut self, message: ToSeat) -> Result<(), Break> {
        match message {
            ToSeat::Moved(successor) => return Err(Break::Moved(Some(successor))),
            ToSeat::End(ending) => return Err(Break::Ended(ending)),
            ToSeat::Unused0 => return Err(Break::Moved(None)),
            ToSeat::Admitted { handled, earlier } => self.resume(handled, earlier)?,
            ToSeat::Greeting { time, knows_player } => {
                self.clock = Some((time, Instant::now()));
                self.is_known = knows_player;
            }
            _ if !self.is_connected() => return Err(Break::Moved(None)),
            ToSeat::Output(id, output) => self.push_output(id, output)?,
            ToSeat::Saved(count) => {
                while self.saved < count
                    && let Some((input, _)) = self.inputs.pop_front()
                {
                    self.input_cost -= cost(&input);
                    self.saved += 1;
                }
            }
            ToSeat::Allowance(cost) => self.allowance = self.allowance.max(cost.min(BURST_MAX)),
            ToSeat::Replaced => {
                self.is_replaced = !self.is_leaving;
                self.is_closed = true;
                self.send_farewell();
            }
        }
        Ok(())
    }

    /// Sends the inputs after the first `handled` again.
    fn resume(&mut self, handled: u64, earlier: u64) -> Result<(), Break> {
        let channel = self.channel.as_mut().filter(|it| !it.is_welcomed);
        let channel = channel.ok_or(Break::Moved(None))?;
        let known = handled.checked_sub(self.saved).and_then(|count| usize::try_from(count).ok());
        let known = known.filter(|known| *known <= self.inputs.len());
        let known = known.ok_or(Break::Ended(Ending::Diverged))?;
        channel.is_welcomed = true;
        if let Some(at) = self.received_at {
            channel.port.send(FromSeat::LastOutput(self.received, at.elapsed()));
        }
        for (input, queued_at) in self.inputs.range(known..) {
            channel.port.send(FromSeat::Resent(queued_at.elapsed(), input.clone()));
        }
        channel.port.send(FromSeat::CaughtUp);
        if let Some(time) = self.client_heard_at {
            channel.port.send(FromSeat::ClientCaughtUp(time));
        }
        self.earlier.get_or_insert(earlier);
        self.obstacle = None;
        self.send_farewell();
        Ok(())
    }

    fn push_output(&mut self, id: OutputId, output: Bytes) -> Result<(), Break> {
        if self.output_cost > BACKLOG_MAX + self.allowance {
            return Err(Break::Ended(Ending::TooSlow));
        }
        self.received = id;
        self.received_at = Some(Instant::now());
        // A room in this process sees for itself that the output has arrived.
        if let Some(channel) = &mut self.channel
            && matches!(channel.port, RoomPort::Remote(..))
        {
            channel.unconfirmed_cost += cost(&output);
            if channel.unconfirmed_cost >= CONFIRM_AT {
                channel.unconfirmed_cost = 0;
                channel.port.send(FromSeat::Received(id));
            }
        }
        if !self.is_dropped {
            self.output_cost += cost(&output);
            self.outputs.push_back(output);
        }
        Ok(())
    }
}
