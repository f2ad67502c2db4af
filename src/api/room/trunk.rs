//! Multiplexes all player connections (*seats*) from one node to one host of game rooms over a
//! single byte stream, the *trunk*. Each seat has a numbered channel on it.
//!
//! Ports append their frames to a buffer, and one task writes it and passes on what arrives.
//!
//! Invariants: reading never waits for a room or a player. Each channel bounds what it has in the
//! buffer, and a congested trunk takes no new channel. When the task ends, all channels close.
//!
//! The seats share a stream so that a broadcast crosses the network once. Each further seat that
//! gets an output adds about 10 bytes. The stream's window is 4 MiB, and reading need not wait
//! because each seat has limits of its own. Sharing has two costs. The frames are in one queue, so
//! a large output delays the other seats for as long as it takes to send. And a trunk with 64 or
//! more seats pauses for 1 to 2 ms after each write, so that messages share packets.

use std::future::poll_fn;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use indexmap::IndexMap;
use parking_lot::Mutex;
use tokio::time::{Instant, Sleep, sleep, timeout};

use super::host::Host;
use super::inbox::{Arrival, Post};
use super::port::{RoomPort, SeatPort};
use super::wire::{self, Frame, OutputId, Request, Ticket, ToSeat, Wire};

const CONGESTED: usize = 64 * 1024 * 1024;
/// A trunk with this many channels pauses after each write, so that their messages share packets.
const BUSY_CHANNELS: usize = 64;
const WRITE_PAUSE: Duration = Duration::from_millis(1);
/// After this many frames, the task lets others run.
const READS_MAX: usize = 4096;
/// The dialling end closes a trunk that has had no channel for this long.
const IDLE_TIMEOUT: Duration = Duration::from_secs(5);

#[derive(Debug, Default)]
pub(super) struct Trunk {
    state: Mutex<State>,
}

#[derive(Debug, Default)]
struct State {
    outgoing: BytesMut,
    /// The channels that have opened or closed at this end since the task last looked.
    changes: Vec<(u64, Option<SeatPort>)>,
    last_channel: u64,
    task: Option<Waker>,
    has_ended: bool,
}

impl Trunk {
    pub(super) fn has_ended(&self) -> bool {
        self.state.lock().has_ended
    }

    /// Returns the number of a new channel, or `None` if the seat must try again later.
    pub(super) fn reserve(&self) -> Option<u64> {
        let mut state = self.state.lock();
        state.last_channel += 1;
        (state.outgoing.len() < CONGESTED).then_some(state.last_channel)
    }

    /// Sends `request` on a reserved channel. The host's messages will go to `seat`.
    pub(super) fn open(&self, channel: u64, request: Request, seat: SeatPort) {
        self.change(|state| {
            state.changes.push((channel, Some(seat)));
            wire::append(&(channel, Frame::Open(Box::new(request))), &mut state.outgoing);
        });
    }

    /// Sends `frames` with nothing between them.
    pub(super) fn send(&self, frames: impl IntoIterator<Item = (u64, Frame)>) {
        let mut frames = frames.into_iter();
        self.change(|state| {
            for frame in &mut frames {
                wire::append(&frame, &mut state.outgoing);
            }
        });
    }

    pub(super) fn close(&self, channel: u64) {
        self.change(|state| {
            state.changes.push((channel, None));
            wire::append(&(channel, Frame::Close), &mut state.outgoing);
        });
    }

    /// Runs `edit` and wakes the task, unless that has ended.
    fn change(&self, edit: impl FnOnce(&mut State)) {
        let mut state = self.state.lock();
        if state.has_ended {
            return drop(state);
        }
        edit(&mut state);
        let task = state.task.take();
        drop(state);
        if let Some(task) = task {
            task.wake();
        }
    }
}

/// Where the frames of a channel go at this end.
enum Route {
    Room(RoomPort),
    Seat(SeatPort),
}

/// The task at one end of a trunk.
pub(super) struct Pump {
    pub(super) trunk: Arc<Trunk>,
    wire: Wire,
    /// Is `None` at the end of the seats.
    host: Option<Arc<Host>>,
    routes: IndexMap<u64, Route, hashbrown::DefaultHashBuilder>,
    last_output: Option<(OutputId, Bytes)>,
    is_pausing: bool,
}

impl Drop for Pump {
    fn drop(&mut self) {
        let ended = State { has_ended: true, ..State::default() };
        let state = std::mem::replace(&mut *self.trunk.state.lock(), ended);
        drop(state);
    }
}

impl Pump {
    pub(super) fn new(wire: Wire, host: Option<Arc<Host>>) -> Self {
        let routes = IndexMap::default();
        Self { trunk: Arc::default(), wire, host, routes, last_output: None, is_pausing: false }
    }

    pub(super) async fn run(mut self) {
        let mut pause = pin!(sleep(Duration::ZERO));
        loop {
            let channels = self.trunk.state.lock().last_channel;
            let exchange = poll_fn(|context| self.poll_end(context, pause.as_mut()));
            if timeout(IDLE_TIMEOUT, exchange).await.is_ok() {
                return;
            }
            let state = self.trunk.state.lock();
            let is_unused = self.routes.is_empty() && state.last_channel == channels;
            let has_sent_all = state.outgoing.is_empty() && self.wire.is_flushed();
            if self.host.is_none() && is_unused && has_sent_all {
                return;
            }
        }
    }

    fn poll_end(&mut self, context: &mut Context<'_>, mut pause: Pin<&mut Sleep>) -> Poll<()> {
        if self.read(context).is_none() {
            return Poll::Ready(());
        }
        self.wire.flush(context);
        if self.is_pausing && pause.as_mut().poll(context).is_pending() {
            return Poll::Pending;
        }
        let mut state = self.trunk.state.lock();
        let changes = std::mem::take(&mut state.changes);
        let writes = !state.outgoing.is_empty() && self.wire.is_flushed();
        if writes {
            self.wire.swap_outgoing(&mut state.outgoing);
        }
        self.is_pausing = writes && self.routes.len() >= BUSY_CHANNELS;
        state.task = (!self.is_pausing).then(|| context.waker().clone());
        drop(state);
        if writes {
            self.wire.flush(context);
        }
        for (channel, seat) in changes {
            match seat {
                Some(seat) => drop(self.routes.insert(channel, Route::Seat(seat))),
                None => drop(self.routes.swap_remove(&channel)),
            }
        }
        if self.is_pausing {
            pause.as_mut().reset(Instant::now() + WRITE_PAUSE);
            if pause.poll(context).is_ready() {
                context.waker().wake_by_ref();
            }
        }
        Poll::Pending
    }

    /// Passes on the frames that have arrived. Returns `None` if the stream is over.
    fn read(&mut self, context: &mut Context<'_>) -> Option<()> {
        for _ in 0..READS_MAX {
            let Poll::Ready(frame) = self.wire.poll_receive(context) else { return Some(()) };
            let (channel, frame) = frame?;
            self.dispatch(channel, frame)?;
        }
        context.waker().wake_by_ref();
        Some(())
    }

    /// Returns `None` if the peer has broken the protocol. A closed channel's frames are skipped.
    fn dispatch(&mut self, channel: u64, frame: Frame) -> Option<()> {
        match frame {
            Frame::Open(request) => {
                let Request::Join(ticket, options) = *request else { return None };
                self.attach(channel, ticket, options);
            }
            Frame::Close => drop(self.routes.swap_remove(&channel)),
            Frame::FromSeat(message) => {
                if let Some(Route::Room(room)) = self.routes.get(&channel) {
                    room.send(message);
                }
            }
            Frame::ToSeat(message) => {
                if let ToSeat::Output(id, output) = &message {
                    self.last_output = Some((*id, output.clone()));
                }
                self.pass_to_seat(channel, message);
            }
            Frame::SameOutput => {
                let (id, output) = self.last_output.clone()?;
                self.pass_to_seat(channel, ToSeat::Output(id, output));
            }
        }
        Some(())
    }

    fn pass_to_seat(&self, channel: u64, message: ToSeat) {
        if let Some(Route::Seat(seat)) = self.routes.get(&channel) {
            seat.send(message);
        }
    }

    /// If the room is not here, the channel closes, and the seat looks for it again.
    fn attach(&mut self, channel: u64, ticket: Ticket, options: Bytes) {
        let port = SeatPort::Remote(Arc::clone(&self.trunk), channel);
        let has_space = self.trunk.state.lock().outgoing.len() < CONGESTED;
        if has_space
            && let Some(inbox) = self.host.as_ref().and_then(|host| host.inbox(&ticket.room))
            && let Some(number) = inbox.reserve()
        {
            let arrival = Arrival { ticket, options, node: self.wire.peer(), port };
            inbox.post(number, Post::Attach(Box::new(arrival)));
            self.routes.insert(channel, Route::Room(RoomPort::Local(inbox, number)));
        }
    }
}
