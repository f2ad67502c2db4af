//! Keeps a game room's timers right across a crash.
//!
//! The time from the last save to the crash is replayed, with its timers and inputs in order. By
//! default, the downtime after that does not count, so that no player loses on time.
//!
//! ```text
//!  save ───── replayed, timers and inputs in order ───── stop ───── timers stand still ───── now
//! ```
//!
//! Invariant: until the replay has ended, the timers keep the times that they had before the stop,
//! and a save is stamped with such a time.
//!
//! A dead host cannot say when it stopped. A restored room therefore takes the latest of these
//! times as the moment of the stop:
//!
//! | evidence | when it exists |
//! |---|---|
//! | the time of the save | always, except in a save of release 0.6 |
//! | the start of the event that failed | after a panic in an input, a call or a join |
//! | when a seat got its last output | if that output is newer than the save |
//! | when a returning client says that it got its last output (`reconnect_wait.rs`) | up to 5 s after the next save was due |
//! | when a seat queued an input | if the room has a tick, and its next save was not yet due |
//!
//! Up to that moment, timers and resent inputs run in the order of their times, and a timer that is
//! set meanwhile counts from the time of its event. Then the rest of the downtime is added to all
//! timers.
//!
//! A room that only waits for a timer leaves no such evidence. It is therefore saved again after a
//! fifth of the time that its next timer has left, but at least 2 s and at most 60 s later.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::room_core::RoomCore;
use super::room_seat::RoomSeat;
use super::save::Timer;
use super::wire::{BURST_MAX, OutputId};

const PERIOD_MIN: Duration = Duration::from_millis(1);
/// About how long a save takes, during which the room plays on.
const SAVE_TIME: Duration = Duration::from_millis(100);
/// After a relapse, the ticks of this much time are replayed, in case one of them is fatal.
const SUSPECT_TICKS_MAX: Duration = Duration::from_secs(2);
/// A replay that takes this long leaves its remaining timers out.
const REPLAY_TIME_MAX: Duration = Duration::from_secs(10);
/// How far beyond its next save a client's word can move a room's stop. It covers a store's lag.
const CLIENT_CREDIT: Duration = Duration::from_secs(5);
/// The least and the most time between the saves of a room that only waits for a timer.
const RESTAMP_MIN: Duration = Duration::from_secs(2);
const RESTAMP_MAX: Duration = Duration::from_secs(60);

/// How far a room had got at a save. The saves of release 0.6 and earlier have none.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(super) struct Stamp {
    at: Duration,
    output: OutputId,
}

#[derive(Debug)]
pub(super) enum Phase {
    Running,
    /// The room is restored, and waits for its seats. It is known to have run until this time.
    Stopped(Duration),
    Replaying(Box<Replay>),
}

#[derive(Debug)]
pub(super) struct Replay {
    began_at: Duration,
    stopped_at: Duration,
    /// When the last input or timer first happened.
    reached: Option<Duration>,
    stands_still: bool,
    /// The cost of the outputs so far, which wait for the end of the replay.
    output_cost: usize,
    is_cut_short: bool,
}

impl Replay {
    /// Returns `true` if a timer or deadline at `due` belongs to the replay.
    pub(super) fn includes(&self, due: Duration, repeats: bool) -> bool {
        let is_overdue = !repeats && !self.stands_still && due < self.began_at;
        is_overdue && !self.is_cut_short || due <= self.stopped_at
    }
}

impl RoomCore {
    pub(super) const fn is_replaying(&self) -> bool {
        matches!(self.phase, Phase::Replaying(_))
    }

    /// Returns the time from which a timer counts that is set now.
    pub(super) fn time(&self) -> Duration {
        let Phase::Replaying(replay) = &self.phase else {
            return self.standstill().unwrap_or_else(|| self.clock.now());
        };
        match replay.reached {
            Some(time) if time <= replay.stopped_at => time,
            _ if replay.stands_still => replay.stopped_at,
            _ => self.clock.now(),
        }
    }

    /// Returns the time at which the timers stand before a replay.
    fn standstill(&self) -> Option<Duration> {
        let stands_still =
            matches!(self.phase, Phase::Stopped(_)) && !self.rules().timers_run_while_down;
        self.annex.stamp.filter(|_| stands_still).map(|stamp| stamp.at)
    }

    pub(super) fn set_timer(&mut self, name: &str, delay: Duration, repeats: bool) {
        let period = repeats.then_some(delay.max(PERIOD_MIN));
        let mut delay = delay;
        if !matches!(self.phase, Phase::Running) {
            // A game that starts its tick anew in `Restored` must not lose the replayed ticks.
            let is_same = repeats && self.timers.get(name).is_some_and(|it| it.period == period);
            if is_same && !self.has_advanced() {
                return;
            }
            // Otherwise a timer that sets itself would keep the replay from advancing.
            delay = delay.max(PERIOD_MIN);
        }
        if !repeats && self.standstill().is_some() {
            self.early_timers.insert(name.to_owned());
        }
        let due = self.time().saturating_add(delay);
        self.timers.insert(name.to_owned(), Timer { due, period });
    }

    /// Returns `false` while the room is still at the time of the save that it was restored from.
    fn has_advanced(&self) -> bool {
        match &self.phase {
            Phase::Running => true,
            Phase::Stopped(_) => false,
            Phase::Replaying(replay) => replay.reached.is_some(),
        }
    }

    /// Records how far the room has got, for a save.
    pub(super) fn stamp(&mut self) {
        if self.has_advanced() {
            self.annex.stamp = Some(Stamp { at: self.time(), output: self.last_output });
        }
    }

    /// Returns when to save even without an event. A crash gives the timers back the time since the
    /// last sign of life, and this keeps that to a fifth of what they had left.
    pub(super) fn next_stamp(&self, now: Duration) -> Option<Duration> {
        let rules = self.rules();
        let due = self.timers.values().map(|timer| timer.due).min()?;
        let delay = (due.saturating_sub(now) / 5).clamp(RESTAMP_MIN, RESTAMP_MAX);
        let is_needed = !rules.timers_run_while_down && !self.is_finished;
        is_needed.then(|| now.saturating_add(delay.max(rules.save_interval)))
    }

    /// Takes `downtime` out of the timers. Returns `true` if that has changed any.
    pub(super) fn skip(&mut self, downtime: Duration) -> bool {
        if self.rules().timers_run_while_down || !matches!(self.phase, Phase::Running) {
            return false;
        }
        self.timers.values_mut().for_each(|timer| timer.due = timer.due.saturating_add(downtime));
        !self.timers.is_empty()
    }

    /// Continues the time of a room that has just been loaded.
    pub(super) fn arrive(&mut self, is_restored: bool) {
        let now = self.clock.now();
        let since_save = self.annex.stamp.map_or(Duration::ZERO, |it| now.saturating_sub(it.at));
        self.annex.dispose_at = self.annex.dispose_at.map(|at| at.saturating_add(since_save));
        if is_restored {
            self.phase = Phase::Stopped(Duration::ZERO);
            self.restart_waits();
        } else {
            self.skip(since_save);
        }
    }

    /// Notes that a seat got the output `id` at `time`. One from the save proves nothing, because a
    /// later host may have sent it.
    pub(super) fn note_last_output(&mut self, id: OutputId, time: Duration) {
        if let Phase::Stopped(ran_until) = &mut self.phase
            && self.annex.stamp.is_none_or(|stamp| stamp.output < id)
        {
            *ran_until = time.max(*ran_until);
        }
    }

    /// Notes that a client claims to have got an output at `time`.
    pub(super) fn note_client_output(&mut self, time: Duration) {
        let credit = self.rules().save_interval.saturating_add(CLIENT_CREDIT);
        if let (Phase::Stopped(ran_until), Some(stamp)) = (&mut self.phase, self.annex.stamp) {
            *ran_until = time.min(stamp.at.saturating_add(credit)).max(*ran_until);
        }
    }

    /// Keeps the outputs of a room that stands still from proving that its time has run.
    pub(super) const fn discount_outputs(&mut self) {
        if let Some(stamp) = &mut self.annex.stamp {
            stamp.output = (self.last_output.0, u64::MAX);
        }
    }

    /// Returns until when the room has run, if the event fails that began at `time`.
    pub(super) fn stop_time(&self, time: Duration) -> Duration {
        match &self.phase {
            Phase::Running => time,
            Phase::Stopped(ran_until) => *ran_until,
            Phase::Replaying(replay) => replay.stopped_at,
        }
    }

    pub(super) fn begin_replay(&mut self, is_suspected: bool) {
        let Phase::Stopped(ran_until) = self.phase else { return };
        let now = self.clock.now();
        let interval = self.rules().save_interval;
        let ticks = self.timers.values().filter(|timer| timer.period.is_some());
        let first_tick = ticks.map(|timer| timer.due).min();
        let saved_at = self.annex.stamp.map(|stamp| stamp.at).or(first_tick).unwrap_or_default();
        let mut stopped_at = ran_until.max(saved_at);
        // A room may tick without sending anything. It has then run until its next save at most.
        if let Some(tick) = first_tick.filter(|tick| *tick <= saved_at.saturating_add(interval)) {
            let limit = tick.saturating_add(interval).saturating_add(SAVE_TIME);
            let inputs = self.seats.iter().flat_map(RoomSeat::arrivals).filter(|at| *at <= limit);
            stopped_at = inputs.fold(stopped_at, Duration::max);
            if is_suspected {
                let span = interval.saturating_mul(2).min(SUSPECT_TICKS_MAX);
                stopped_at = stopped_at.max(tick.saturating_add(span));
            }
        }
        for name in &std::mem::take(&mut self.early_timers) {
            if let Some(timer) = self.timers.get_mut(name) {
                timer.due = timer.due.saturating_add(stopped_at.min(now).saturating_sub(saved_at));
            }
        }
        self.phase = Phase::Replaying(Box::new(Replay {
            began_at: now,
            stopped_at: stopped_at.min(now),
            reached: None,
            stands_still: self.annex.stamp.is_some() && !self.rules().timers_run_while_down,
            output_cost: 0,
            is_cut_short: false,
        }));
    }

    /// Moves a replay on to an event that first happened at `time`.
    pub(super) fn reach(&mut self, time: Duration) {
        let Phase::Replaying(replay) = &mut self.phase else { return };
        let earlier = replay.reached.or(self.annex.stamp.map(|stamp| stamp.at));
        let time = time.max(earlier.unwrap_or(time));
        replay.reached = Some(time);
        let is_spent = replay.output_cost > BURST_MAX - BURST_MAX / 4
            || self.clock.now() > replay.began_at + REPLAY_TIME_MAX;
        if is_spent && time < replay.stopped_at && !self.timers.is_empty() {
            tracing::warn!(
                room = self.shared.kind.path(&self.id),
                skipped = ?(replay.stopped_at - time),
                "a restored room has too many ticks to repeat; lower Room::SAVE_INTERVAL"
            );
            replay.stopped_at = time;
            replay.is_cut_short = true;
        }
    }

    pub(super) fn count_replayed_output(&mut self, cost: usize) {
        if let Phase::Replaying(replay) = &mut self.phase {
            replay.output_cost += cost;
        }
    }

    pub(super) fn end_replay(&mut self) {
        let Phase::Replaying(replay) = &self.phase else { return };
        let downtime = self.clock.now().saturating_sub(replay.stopped_at);
        let stands_still = replay.stands_still;
        self.phase = Phase::Running;
        if stands_still {
            self.skip(downtime);
        }
    }
}
