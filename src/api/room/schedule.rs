//! Decides which event a game room handles next: a player's input, a join, a timer, or the end of
//! background work.
//!
//! Invariants: a timer fires after the inputs that came before it was due, also those that are sent
//! again after a crash. Players take turns, and a tick waits for inputs for one period at most, so
//! neither a busy player nor a fast timer starves the others.

use std::ops::Range;
use std::time::Duration;

use bytes::Bytes;

use super::room_core::{RoomCore, Sender};
use super::room_seat::{Farewell, RoomSeat};
use super::save::Notice;
use super::timeline::Phase;
use super::wire::{Ending, cost};

/// How long a new room waits for its first player before it can be disposed of.
const FIRST_PLAYER_WITHIN: Duration = Duration::from_secs(15);
/// How often a room that waits for a seat checks whether that seat's process still runs.
const RETURN_CHECK_INTERVAL: Duration = Duration::from_millis(50);
/// The ticks that a longer `on_auth` has held up are skipped, because the game would jump too far.
const OWED_MAX: Duration = Duration::from_secs(1);

/// An event whose input is still JSON.
pub(super) enum Step {
    Notice(Notice),
    Auth(String),
    Joined(String),
    Dropped(String),
    Reconnected(String),
    Input(String, Bytes),
    Call(Bytes),
    Timer(String),
    Done(String),
    Disposing,
}

#[derive(Debug, Default)]
pub(super) struct Schedule {
    /// When the inbox was last read.
    pub(super) read_at: Duration,
    /// The index of the seat that had the last turn.
    turn: usize,
    /// Since when the timer that is due has waited for inputs.
    deferred_since: Option<Duration>,
    /// The ticks that were due in this time are not skipped, and go before the next join.
    owed: Range<Duration>,
}

impl Schedule {
    pub(super) fn new(now: Duration) -> Self {
        Self { read_at: now, ..Self::default() }
    }

    /// Notes the time for which `on_auth` has held the room.
    pub(super) fn owe_ticks(&mut self, time: Range<Duration>) {
        if time.end <= time.start + OWED_MAX {
            self.owed = time;
        }
    }
}

/// Something that is due at a time.
enum Alarm {
    Timer(String),
    /// The kept place of this player expires.
    Expiry(String),
    Disposal,
}

impl RoomCore {
    /// Returns when there is next something to do, if no message arrives before.
    pub(super) fn next_work(&self, now: Duration) -> Option<Duration> {
        if self.is_held || self.is_finished {
            return None;
        }
        if let Some(check) = self.next_reconnect_check() {
            let is_idle = self.notices.is_empty() && self.next_to_rejoin(now).is_none();
            return Some(if is_idle { check } else { now });
        }
        if !self.notices.is_empty()
            || self.work.has_outcome()
            || self.seats.iter().any(|seat| seat.has_request(now))
            || self.next_candidate().is_some()
        {
            return Some(now);
        }
        let waits = self.seats.iter().any(|seat| seat.is_awaited() || seat.is_replaced());
        let check = waits.then(|| now + RETURN_CHECK_INTERVAL);
        let first = self.first_due();
        if first.is_none_or(|due| due > now) {
            return first.into_iter().chain(check).min();
        }
        let ticks = self.timers.values().filter(|it| it.period.is_some()).map(|it| it.due);
        let timers = self.timers.values().filter(|it| it.period.is_none()).map(|it| it.due);
        let expiry = self.annex.roster.expiries().map(|(due, _)| due);
        let deadlines = timers.chain(expiry).chain(self.annex.dispose_at);
        // A deadline that has passed may still have to wait for a seat.
        let overdue = self.first_alarm(now).map(|(due, _)| due);
        ticks.chain(deadlines.filter(|due| *due > now)).chain(overdue).chain(check).min()
    }

    /// Returns the earliest time of any alarm.
    fn first_due(&self) -> Option<Duration> {
        let expiry = self.annex.roster.expiries().map(|(due, _)| due);
        self.timers.values().map(|timer| timer.due).chain(expiry).chain(self.annex.dispose_at).min()
    }

    /// Returns `true` if an input from before `time` may still come, or waits for space.
    fn expects_input(&self, time: Duration) -> bool {
        let is_earlier = |seat: &RoomSeat| seat.first_arrival().is_some_and(|at| at < time);
        self.seats.iter().any(|seat| seat.is_awaited() || is_earlier(seat))
    }

    /// Takes the next event, which the caller must pass to the game before it saves.
    pub(super) fn next_step(&mut self, now: Duration) -> Option<Step> {
        while !self.is_held && !self.is_finished {
            if let Some(notice) = self.notices.pop_front() {
                return Some(self.step_of(notice));
            }
            if self.reconnect_wait.is_some() {
                match self.serve_seat(self.next_to_rejoin(now)?, now) {
                    None => continue,
                    step => return step,
                }
            }
            if let Some(name) = self.work.next_done() {
                return Some(Step::Done(name));
            }
            let alarm = self.first_alarm(now);
            let step = if let Some(index) = self.choose_seat(alarm.as_ref(), now) {
                self.serve_seat(index, now)
            } else {
                self.schedule.deferred_since = None;
                let (due, alarm) = alarm?;
                self.reach(due);
                self.fire(alarm, now)
            };
            if step.is_some() {
                return step;
            }
        }
        None
    }

    /// Names `step` if it only reports a lost connection or interrupted work. Games rarely meet
    /// those before production, and a match can go on without them.
    pub(super) fn name_mishap(&self, step: &Step) -> Option<String> {
        match (step, &self.work.outcome) {
            (Step::Dropped(player), _) => Some(format!("Dropped({player})")),
            (Step::Done(name), Some(Err(error))) if error.code() == Some("INTERRUPTED") => {
                Some(format!("Done({name})"))
            }
            _ => None,
        }
    }

    fn step_of(&mut self, notice: Notice) -> Step {
        if let Notice::Left(player) = &notice
            && self.annex.roster.tell_drop(player)
        {
            return Step::Dropped(player.clone());
        }
        if let Some(delay) = self.rules().auto_dispose
            && self.annex.dispose_at.is_none()
            && self.clients() == 0
        {
            let is_left = matches!(notice, Notice::Left(_));
            let delay = if is_left { delay } else { delay.max(FIRST_PLAYER_WITHIN) };
            self.annex.dispose_at = Some(self.clock.now().saturating_add(delay));
        }
        Step::Notice(notice)
    }

    /// Returns the alarm that has been due longest, and does not wait for an absent seat.
    fn first_alarm(&self, now: Duration) -> Option<(Duration, Alarm)> {
        self.first_due().filter(|due| *due <= now)?;
        let is_due = |due: Duration, repeats| match &self.phase {
            Phase::Replaying(replay) => replay.includes(due, repeats),
            Phase::Running | Phase::Stopped(_) => due <= now,
        };
        let is_free = |due| is_due(due, false) && !self.expects_input(due);
        let timers = self.timers.iter();
        let timer = timers
            .filter(
                |(_, it)| if it.period.is_some() { is_due(it.due, true) } else { is_free(it.due) },
            )
            .min_by_key(|(_, timer)| timer.due)
            .map(|(name, timer)| (timer.due, Alarm::Timer(name.clone())));
        // A player who is joining just now is in time.
        let is_settled = |due| is_free(due) && self.seats.iter().all(|seat| seat.has_joined);
        let is_joining = |player| self.seats.iter().any(|it| !it.has_joined && it.player == player);
        let expiry = self.annex.roster.expiries();
        let expiry = expiry.filter(|(due, player)| is_free(*due) && !is_joining(*player)).min();
        let expiry = expiry.map(|(due, player)| (due, Alarm::Expiry(player.to_owned())));
        let disposal = self.annex.dispose_at.filter(|due| is_settled(*due));
        let disposal = disposal.map(|due| (due, Alarm::Disposal));
        timer.into_iter().chain(expiry).chain(disposal).min_by_key(|(due, _)| *due)
    }

    /// Returns the seat that goes before `alarm`, if there is one.
    fn choose_seat(&mut self, alarm: Option<&(Duration, Alarm)>, now: Duration) -> Option<usize> {
        if self.is_replaying() {
            return self.choose_replayed_seat(alarm.map(|(due, _)| *due), now);
        }
        if let Some((_, Alarm::Timer(name))) = alarm {
            let since = *self.schedule.deferred_since.get_or_insert(now);
            if now.saturating_sub(since) >= self.timers.get(name)?.period? {
                return None;
            }
        }
        let due = alarm.map_or(Duration::MAX, |(due, _)| *due);
        let is_early = |seat: &RoomSeat| seat.first_arrival().is_none_or(|at| at < due);
        let count = self.seats.len();
        for index in (1..=count).map(|step| (self.schedule.turn + step) % count) {
            let seat = &self.seats[index];
            let chosen = if !seat.has_joined {
                self.next_candidate().filter(|_| due >= self.schedule.owed.end)
            } else if seat.has_request(now) && is_early(seat) {
                let catches_up = seat.has_resent_input();
                Some(catches_up.then(|| self.oldest_resent(now)).flatten().unwrap_or(index))
            } else {
                None
            };
            if chosen.is_some() {
                self.schedule.turn = index;
                return chosen;
            }
        }
        None
    }

    /// A replay goes strictly by time, and admits nobody. Seats end last, because that has no time.
    fn choose_replayed_seat(&self, due: Option<Duration>, now: Duration) -> Option<usize> {
        let seats = self.seats.iter().enumerate().filter(|(_, seat)| seat.has_request(now));
        let times = seats.map(|(index, it)| (it.first_arrival().unwrap_or(Duration::MAX), index));
        let (time, index) = times.min()?;
        due.is_none_or(|due| time < due).then_some(index)
    }

    /// Inputs that are sent again keep their order across the seats.
    fn oldest_resent(&self, now: Duration) -> Option<usize> {
        let seats = self.seats.iter().enumerate();
        let resent = seats.filter(|(_, seat)| seat.has_resent_input() && seat.has_request(now));
        resent.min_by_key(|(_, seat)| seat.first_arrival()).map(|(index, _)| index)
    }

    fn serve_seat(&mut self, index: usize, now: Duration) -> Option<Step> {
        let seat = &self.seats[index];
        if !seat.has_joined {
            return self.admit(index);
        }
        let Some(arrival) = seat.first_arrival() else {
            match seat.farewell(now)? {
                Farewell::Leave => self.end_seat(index, Ending::Done, Duration::ZERO),
                Farewell::Drop if seat.is_replaced() => self.drop_seat(index, Ending::Replaced),
                Farewell::Drop => self.drop_seat(index, Ending::Done),
            }
            return None;
        };
        let sender = Sender { seat: seat.seat, input: Some(seat.progress.handled) };
        if let Some(reason) = self.reason_to_bar(sender) {
            self.drop_seat(index, Ending::Failed(reason));
            return None;
        }
        self.reach(arrival);
        let seat = &mut self.seats[index];
        let input = seat.take_input()?;
        // The client suspects an input that is unsaved at several crashes.
        self.has_seat_change |=
            seat.first_arrival().is_none() && std::mem::take(&mut seat.has_backlog);
        self.sender = Some(sender);
        self.unsaved_input_cost += cost(&input);
        let is_call = seat.player.is_empty();
        Some(if is_call { Step::Call(input) } else { Step::Input(seat.player.clone(), input) })
    }

    fn fire(&mut self, alarm: Alarm, now: Duration) -> Option<Step> {
        let name = match alarm {
            Alarm::Timer(name) => name,
            Alarm::Expiry(player) => {
                self.dismiss(&player);
                return None;
            }
            Alarm::Disposal => {
                self.finish();
                return Some(Step::Disposing);
            }
        };
        let is_replaying = self.is_replaying();
        let timer = self.timers.get_mut(&name)?;
        if let Some(period) = timer.period {
            let next = timer.due.saturating_add(period);
            let is_kept = next > now || is_replaying || self.schedule.owed.contains(&next);
            timer.due = if is_kept { next } else { now.saturating_add(period) };
        } else {
            self.timers.remove(&name);
        }
        Some(Step::Timer(name))
    }
}
