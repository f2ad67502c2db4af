//! The one queue through which a game room hears from all of its players' connections (*seats*) and
//! its background tasks.
//!
//! Invariant: it is bounded even while the room reads nothing. Only so many seats can wait in it, a
//! seat sends no input before its welcome and stops at `BACKLOG_MAX`, and a task posts once.

use std::task::{Context, Waker};

use bytes::Bytes;
use parking_lot::Mutex;
use quorate_base::ids::NodeId;
use tokio::time::Instant;

use super::activity::Activity;
use super::port::SeatPort;
use super::wire::{Ending, FromSeat, SEATS_MAX, Ticket};
use super::work::Outcome;

/// The most entries for which a drained buffer keeps its memory.
const SPARE_MAX: usize = 64;

/// A seat that asks to be connected.
#[derive(Debug)]
pub(super) struct Arrival {
    pub(super) ticket: Ticket,
    pub(super) options: Bytes,
    pub(super) node: NodeId,
    pub(super) port: SeatPort,
}

#[derive(Debug)]
pub(super) enum Post {
    Attach(Box<Arrival>),
    Message(FromSeat),
    /// A message that states an age, and when it was posted.
    Dated(Box<(FromSeat, Instant)>),
    Closed,
    /// `Room::authenticate` has returned these options, or refused the seat.
    Authenticated(Result<Bytes, Ending>),
    Done(Outcome),
}

impl Post {
    pub(super) fn of(message: FromSeat) -> Self {
        if matches!(message, FromSeat::Resent(..) | FromSeat::LastOutput(..)) {
            return Self::Dated(Box::new((message, Instant::now())));
        }
        Self::Message(message)
    }
}

#[derive(Debug, Default)]
pub(super) struct Inbox(Mutex<State>);

#[derive(Debug, Default)]
struct State {
    /// Each post comes with the number of its channel or task.
    posts: Vec<(u64, Post)>,
    room: Option<Waker>,
    last_number: u64,
    /// How many seats have asked for a channel since the room last read.
    arrivals: usize,
    is_closed: bool,
    activity: Activity,
}

impl Inbox {
    pub(super) fn activity(&self) -> Activity {
        self.0.lock().activity
    }

    pub(super) fn set_activity(&self, activity: Activity) {
        self.0.lock().activity = activity;
    }

    /// Returns a number that no channel or task of this room has had.
    pub(super) fn next_number(&self) -> u64 {
        let mut state = self.0.lock();
        state.last_number += 1;
        state.last_number
    }

    /// Returns the number of a new channel, or `None` if the seat must try again later.
    pub(super) fn reserve(&self) -> Option<u64> {
        let mut state = self.0.lock();
        state.arrivals += 1;
        state.last_number += 1;
        (state.arrivals <= SEATS_MAX).then_some(state.last_number)
    }

    pub(super) fn post(&self, number: u64, post: Post) {
        let mut state = self.0.lock();
        if state.is_closed && matches!(post, Post::Attach(_)) {
            return drop(state);
        }
        state.posts.push((number, post));
        let room = state.room.take();
        drop(state);
        if let Some(room) = room {
            room.wake();
        }
    }

    /// Moves all posts into the empty `buffer`. The next post wakes `context`.
    pub(super) fn take(&self, context: &Context<'_>, buffer: &mut Vec<(u64, Post)>) {
        buffer.shrink_to(SPARE_MAX);
        let mut state = self.0.lock();
        state.arrivals = 0;
        std::mem::swap(&mut state.posts, buffer);
        if !state.room.as_ref().is_some_and(|room| room.will_wake(context.waker())) {
            state.room = Some(context.waker().clone());
        }
    }

    /// Turns away the seats that wait, and all later ones. They look for the room again.
    pub(super) fn close(&self) {
        let mut state = self.0.lock();
        state.is_closed = true;
        let waiting = state.posts.extract_if(.., |(_, post)| matches!(post, Post::Attach(_)));
        let waiting: Vec<_> = waiting.collect();
        drop(state);
        drop(waiting);
    }
}
