//! Decides whether a player may join a game room: checks its capacity and its lock, runs the game's
//! authentication, and replaces the player's older connection.
//!
//! A *seat* is a player's connection to the room. Invariant: a player has at most one seat. A new
//! one waits until the room has handled the inputs of the old one, and the game has been told of
//! its end.

use std::panic::AssertUnwindSafe;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::FutureExt;
use tokio::time::timeout;

use super::inbox::{Arrival, Post};
use super::join::Join;
use super::room_core::{RoomCore, Sender};
use super::room_seat::{AuthState, RoomSeat};
use super::rules::describe_panic;
use super::schedule::Step;
use super::wire::{Ending, SEATS_MAX, ToSeat, shorten};

/// Is shorter than the timeout of a join, which matchmaking takes for a fault of the room.
const AUTHENTICATION_TIMEOUT: Duration = Duration::from_secs(10);

impl RoomCore {
    /// Connects a seat that is new or returns, or tells it why not.
    pub(super) fn attach(&mut self, channel: u64, arrival: Arrival) {
        let ticket = &arrival.ticket;
        let now = self.clock.now();
        let join = Sender { seat: ticket.seat, input: None };
        let refusal = if ticket.received > self.last_output {
            Ending::Diverged
        } else if let Some(seat) = self.seats.iter_mut().find(|it| it.seat == ticket.seat) {
            return seat.attach(channel, arrival, now);
        } else if ticket.is_returning {
            Ending::Forgotten
        } else if self.is_finished {
            Ending::NoRoom
        } else if let Some(reason) = self.reason_to_bar(join) {
            Ending::Failed(reason)
        } else if self.seats.len() >= SEATS_MAX {
            Ending::Full
        } else {
            let mut seat =
                RoomSeat::new(ticket.seat, ticket.player.clone(), Some(arrival.options.clone()));
            seat.attach(channel, arrival, now);
            return self.seats.push(seat);
        };
        arrival.port.send(ToSeat::End(refusal));
    }

    pub(super) fn reason_to_bar(&self, sender: Sender) -> Option<String> {
        self.barred.iter().find(|(barred, _)| *barred == sender).map(|(_, reason)| reason.clone())
    }

    /// Returns the number of players, including those whose place is kept.
    pub(super) fn clients(&self) -> usize {
        self.players().count() + self.annex.roster.kept_places()
    }

    /// Returns why a new player cannot join, if so.
    pub(super) fn refusal(&self) -> Option<Ending> {
        if self.clients() >= self.rules().max_clients {
            return Some(Ending::Full);
        }
        self.annex.is_locked.then_some(Ending::Locked)
    }

    /// Returns the seat that has waited longest to join, and can take its next step.
    pub(super) fn next_candidate(&self) -> Option<usize> {
        self.seats.iter().position(|seat| {
            let waits_for_old_seat =
                || self.seat_of(&seat.player).is_some_and(|old| self.seats[old].is_replaced());
            !(seat.has_joined
                || seat.is_being_authenticated()
                || seat.is_authorized() && waits_for_old_seat())
        })
    }

    /// Takes the next step of a join, which may be an event for the game.
    pub(super) fn admit(&mut self, index: usize) -> Option<Step> {
        let player = self.seats[index].player.clone();
        if player.is_empty() {
            self.seats[index].has_joined = true;
            self.has_seat_change = true;
            return None;
        }
        let old = self.seat_of(&player);
        let has_place = old.is_some() || self.annex.roster.keeps_place(&player);
        if !has_place
            && !self.seats[index].had_place
            && let Some(ending) = self.refusal()
        {
            self.seats.remove(index).refuse(ending);
            return None;
        }
        let seat = &mut self.seats[index];
        if matches!(seat.auth_state, AuthState::None) {
            self.authenticate(index);
            return None;
        }
        if seat.is_authorized()
            && let Some(old) = old
        {
            seat.had_place = true;
            self.seats[old].replace(self.clock.now());
            return None;
        }
        self.sender = Some(Sender { seat: seat.seat, input: None });
        self.options.clone_from(&seat.options);
        if !seat.is_authorized() {
            return Some(Step::Auth(player));
        }
        // The seats of players stay in the order in which they joined.
        let mut seat = self.seats.remove(index);
        // An earlier join whose check is slower must not replace this one afterwards.
        let is_overtaken = |it: &mut RoomSeat| !it.has_joined && it.player == player;
        self.seats.extract_if(..index, is_overtaken).for_each(|it| it.refuse(Ending::Replaced));
        seat.has_joined = true;
        seat.options = None;
        seat.earlier_inputs = self.annex.roster.inputs(&player);
        let was_kept = self.annex.roster.seat(&player);
        seat.has_backlog = was_kept || seat.had_place || seat.earlier_inputs > 0;
        self.seats.push(seat);
        self.has_seat_change = true;
        self.annex.dispose_at = None;
        Some(if was_kept { Step::Reconnected(player) } else { Step::Joined(player) })
    }

    /// Starts `Room::authenticate`. It gets a task only if it has to wait.
    fn authenticate(&mut self, index: usize) {
        let seat = &self.seats[index];
        let join = Join {
            shared: Arc::clone(&self.shared),
            room: self.id.clone(),
            player: seat.player.clone(),
            options: seat.options.clone().unwrap_or(Bytes::from_static(b"null")),
            is_postponed: false,
        };
        let check = AssertUnwindSafe((self.rules().authenticate)(join)).catch_unwind();
        let mut check = check.map(|verdict| {
            verdict.unwrap_or_else(|panic| Err(Ending::Failed(shorten(describe_panic(&*panic)))))
        });
        if let Some(verdict) = (&mut check).now_or_never() {
            return self.conclude_authentication(index, verdict);
        }
        let channel = seat.channel().unwrap_or_default();
        let check =
            timeout(AUTHENTICATION_TIMEOUT, check).map(|it| it.unwrap_or(Err(Ending::Unchecked)));
        let task = self.spawn(channel, check.map(Post::Authenticated).boxed());
        self.seats[index].auth_state = AuthState::Pending { _task: task };
    }

    pub(super) fn conclude_authentication(&mut self, index: usize, verdict: Result<Bytes, Ending>) {
        if let Err(Ending::Failed(reason)) = &verdict {
            tracing::error!(room = self.shared.kind.path(&self.id), reason, "a join has failed");
            self.shared.note_failure();
        }
        match verdict {
            Ok(options) => {
                self.seats[index].options = Some(options);
                self.seats[index].auth_state = AuthState::Authenticated;
            }
            Err(ending) => self.seats.remove(index).refuse(ending),
        }
    }

    /// Takes the game's answer to [`Step::Auth`].
    pub(super) fn conclude_auth(&mut self, verdict: Result<(), String>) {
        let Some(index) = self.seat_of_sender() else { return };
        match verdict {
            Ok(()) => self.seats[index].auth_state = AuthState::Authorized,
            Err(reason) => self.seats.remove(index).refuse(Ending::Refused(shorten(reason))),
        }
    }
}
