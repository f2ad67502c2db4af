//! Everything in a running room except the game's own value: seats, timers and pending events.
//!
//! It decides which event comes next. Invariant: seats and timers take turns, so neither a busy
//! player nor a fast timer starves the others.

use std::collections::VecDeque;
use std::task::Context;
use std::time::Duration;

use bytes::Bytes;
use tokio::time::Instant;

use super::occupant::Occupant;
use super::save::{Notice, Save, Timer};
use super::wire::{
    BACKLOG_MAX, Ending, OutputId, SEATS_MAX, Ticket, ToSeat, Wire, check_message, cost,
};
use crate::api::Result;
use crate::base::ordered::OrdMap;
use crate::node::Node;

const PERIOD_MIN: Duration = Duration::from_millis(1);

/// An event whose input is still JSON.
pub(super) enum Step {
    Notice(Notice),
    Joined(String),
    Input(String, Bytes),
    Timer(String),
}

/// The cluster's Unix time, read once and continued by the monotonic clock.
#[derive(Clone, Copy, Debug)]
pub(super) struct RoomClock {
    unix: Duration,
    read_at: Instant,
}

impl RoomClock {
    pub(super) async fn read(node: &Node) -> Self {
        let unix = Duration::from_millis(node.unix_time().await.as_millis());
        Self { unix, read_at: Instant::now() }
    }

    pub(super) fn now(self) -> Duration {
        self.unix + self.read_at.elapsed()
    }

    /// Returns `None` for a time that is too far away to come.
    pub(super) fn instant(self, time: Duration) -> Option<Instant> {
        self.read_at.checked_add(time.saturating_sub(self.unix))
    }
}

#[derive(Debug)]
pub(super) struct Stage {
    pub(super) node: Node,
    pub(super) id: String,
    pub(super) clock: RoomClock,
    pub(super) metadata: Bytes,
    pub(super) seats: Vec<Occupant>,
    /// Whether events and outputs wait for a save that the game has asked for.
    pub(super) is_held: bool,
    pub(super) is_finished: bool,
    /// Whether a seat has joined or ended since the last save began.
    has_seat_change: bool,
    unsaved_input_cost: usize,
    notices: VecDeque<Notice>,
    timers: OrdMap<String, Timer>,
    last_output: OutputId,
    /// The index of the seat that had the last turn. The timers come after the last seat.
    turn: usize,
}

impl Stage {
    pub(super) fn restore(
        node: Node,
        id: String,
        clock: RoomClock,
        epoch: u64,
        save: Save,
    ) -> Self {
        let restore = |seat| Occupant::restore(seat, &save.outputs);
        Self {
            node,
            id,
            clock,
            seats: save.seats.into_iter().map(restore).collect(),
            metadata: save.metadata,
            is_held: false,
            is_finished: save.is_finished,
            has_seat_change: false,
            unsaved_input_cost: 0,
            notices: save.notices.into(),
            timers: save.timers,
            last_output: (epoch, 0),
            turn: 0,
        }
    }

    /// Returns `true` if the game or a seat waits for a save, or soon will for lack of space.
    pub(super) const fn needs_save(&self) -> bool {
        self.is_held || self.has_seat_change || self.unsaved_input_cost > BACKLOG_MAX / 2
    }

    pub(super) fn begin_save(&mut self, state: Bytes, has_successor: bool) -> Save {
        self.has_seat_change = false;
        self.unsaved_input_cost = 0;
        let mut outputs = OrdMap::new();
        let joined = self.seats.iter_mut().filter(|seat| seat.has_joined);
        Save {
            has_successor,
            is_finished: self.is_finished,
            state,
            metadata: self.metadata.clone(),
            notices: self.notices.clone().into(),
            timers: self.timers.clone(),
            seats: joined.map(|seat| seat.begin_save(&mut outputs)).collect(),
            outputs,
        }
    }

    pub(super) fn players(&self) -> impl Iterator<Item = &str> {
        self.seats.iter().filter(|seat| seat.is_seated()).map(|seat| seat.player.as_str())
    }

    /// Queues an output for one player, or for all.
    pub(super) fn send(&mut self, player: Option<&str>, json: Bytes) -> Result<()> {
        let output = check_message(json)?;
        self.last_output.1 += 1;
        for index in 0..self.seats.len() {
            let seat = &mut self.seats[index];
            let is_addressed = seat.is_seated() && player.is_none_or(|it| it == seat.player);
            if is_addressed && !seat.push_output(self.last_output, output.clone()) {
                self.end_seat(index, Ending::TooSlow);
            }
        }
        Ok(())
    }

    pub(super) fn dismiss(&mut self, player: &str, ending: Ending) {
        if let Some(index) = self.seats.iter().position(|it| it.is_seated() && it.player == player)
        {
            self.end_seat(index, ending);
        }
    }

    fn end_seat(&mut self, index: usize, ending: Ending) {
        let seat = &mut self.seats[index];
        if seat.is_seated() {
            seat.progress.ending = Some(ending);
            self.notices.push_back(Notice::Left(seat.player.clone()));
            self.has_seat_change = true;
        }
    }

    pub(super) fn finish(&mut self, ending: &Ending) {
        self.is_finished = true;
        self.is_held = true;
        self.seats.retain(|seat| seat.has_joined);
        for index in 0..self.seats.len() {
            self.end_seat(index, ending.clone());
        }
    }

    pub(super) fn set_timer(&mut self, name: &str, delay: Duration, repeats: bool) {
        let due = self.clock.now().saturating_add(delay);
        let period = repeats.then_some(delay.max(PERIOD_MIN));
        self.timers.insert(name.to_owned(), Timer { due, period });
    }

    pub(super) fn cancel_timer(&mut self, name: &str) {
        self.timers.remove(name);
    }

    /// Connects a seat that is new or returns, or tells it why not.
    pub(super) fn attach(&mut self, ticket: Ticket, wire: Wire) {
        let refusal = if ticket.received > self.last_output {
            Ending::Diverged
        } else if let Some(seat) = self.seats.iter_mut().find(|it| it.seat == ticket.seat) {
            return seat.attach(wire, ticket.received);
        } else if ticket.is_returning {
            Ending::Forgotten
        } else if self.is_finished {
            Ending::NoRoom
        } else if self.seats.len() >= SEATS_MAX {
            Ending::Full
        } else {
            let mut seat = Occupant::new(ticket.seat, ticket.player);
            seat.attach(wire, ticket.received);
            return self.seats.push(seat);
        };
        wire.close_with(&ToSeat::End(refusal));
    }

    /// Serves the seats' streams, and removes the seats that are gone. Returns when there is next
    /// something to do, if no message arrives before.
    pub(super) fn exchange(
        &mut self,
        context: &mut Context<'_>,
        seat_timeout: Duration,
    ) -> Option<Duration> {
        let now = self.clock.now();
        for index in (0..self.seats.len()).rev() {
            let seat = &mut self.seats[index];
            seat.exchange(context, self.is_held);
            if seat.poll_gone(context, &self.node, seat_timeout).is_ready() {
                self.end_seat(index, Ending::Forgotten);
                self.seats.remove(index);
            }
        }
        if self.is_held || self.is_finished {
            None
        } else if !self.notices.is_empty()
            || self.seats.iter().any(|seat| !seat.has_joined || seat.has_request())
        {
            Some(now)
        } else {
            self.timers.values().map(|timer| timer.due).min()
        }
    }

    /// Takes the next event, which the caller must pass to the game before it saves.
    pub(super) fn next_step(&mut self) -> Option<Step> {
        if self.is_held || self.is_finished {
            return None;
        }
        for _ in 0..=self.seats.len() {
            if !self.notices.is_empty() {
                break;
            }
            self.turn = (self.turn + 1) % (self.seats.len() + 1);
            let is_timers_turn = self.turn == self.seats.len();
            let step = if is_timers_turn { self.fire_timer() } else { self.serve_seat(self.turn) };
            if step.is_some() {
                return step;
            }
        }
        self.notices.pop_front().map(Step::Notice)
    }

    fn serve_seat(&mut self, index: usize) -> Option<Step> {
        let seat = &mut self.seats[index];
        if !seat.has_joined {
            return self.admit_first();
        }
        if !seat.has_request() {
            return None;
        }
        let Some(input) = seat.take_input() else {
            self.end_seat(index, Ending::Done);
            return None;
        };
        self.unsaved_input_cost += cost(&input);
        Some(Step::Input(seat.player.clone(), input))
    }

    /// Admits the seat that has waited longest. If its player has another seat, that one ends
    /// first, and this one waits until the game has been told.
    fn admit_first(&mut self) -> Option<Step> {
        let index = self.seats.iter().position(|seat| !seat.has_joined)?;
        let player = self.seats[index].player.clone();
        self.dismiss(&player, Ending::Replaced);
        if !self.notices.is_empty() {
            return None;
        }
        self.seats[index].has_joined = true;
        self.has_seat_change = true;
        Some(Step::Joined(player))
    }

    fn fire_timer(&mut self) -> Option<Step> {
        let now = self.clock.now();
        let due = self.timers.iter_mut().filter(|(_, timer)| timer.due <= now);
        let (name, timer) = due.min_by_key(|(_, timer)| timer.due)?;
        let name = name.clone();
        if let Some(period) = timer.period {
            let next = timer.due.saturating_add(period);
            timer.due = if next > now { next } else { now.saturating_add(period) };
        } else {
            self.timers.remove(&name);
        }
        Some(Step::Timer(name))
    }
}
