//! A game in which the room and its players number their messages, and check each other's.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use quorate::room::{Context, Event, Room, Seat};
use quorate::time::{Clock, Timestamp};
use serde::{Deserialize, Serialize};
use tokio::time::{Instant, MissedTickBehavior, interval_at};

use super::failure;
use crate::harness::failure::{Outcome, ensure};

pub(super) const TICK: Duration = Duration::from_millis(50);

#[derive(Default, Serialize, Deserialize)]
pub(super) struct Arena {
    tick: u64,
    inputs: BTreeMap<String, u64>,
    out_of_order: u64,
    last_event_ms: u64,
}

#[derive(Serialize, Deserialize)]
pub(super) enum Input {
    Step(u64),
    Done,
}

#[derive(Serialize, Deserialize)]
pub(super) enum Output {
    Tick(u64, Vec<u64>),
    Moved { last_event_ms: u64 },
    Restored,
    Total { inputs: u64, out_of_order: u64 },
}

impl Room for Arena {
    type Input = Input;
    type Output = Output;

    async fn handle(
        &mut self,
        room: &mut Context<Self>,
        event: Event<Input>,
    ) -> quorate::Result<()> {
        let now = Clock::system().now().as_millis();
        let last_event_ms = std::mem::replace(&mut self.last_event_ms, now);
        match event {
            Event::Created => room.every("tick", TICK),
            Event::Moved => room.broadcast(&Output::Moved { last_event_ms })?,
            Event::Restored => room.broadcast(&Output::Restored)?,
            Event::Timer(_) => {
                self.tick += 1;
                room.broadcast(&Output::Tick(self.tick, self.inputs.values().copied().collect()))?;
            }
            Event::Input(player, Input::Step(number)) => {
                let count = self.inputs.entry(player).or_default();
                *count += 1;
                self.out_of_order += u64::from(*count != number);
            }
            Event::Input(player, Input::Done) => {
                let inputs = self.inputs.get(&player).copied().unwrap_or(0);
                room.send(&player, &Output::Total { inputs, out_of_order: self.out_of_order })?;
            }
            Event::Joined(_) | Event::Left(_) | _ => {}
        }
        Ok(())
    }
}

/// What all players share with the scenario.
#[derive(Default)]
pub(super) struct Progress {
    pub(super) messages: AtomicU64,
    pub(super) has_killed: AtomicBool,
    pub(super) is_over: AtomicBool,
}

/// What one player has seen.
#[derive(Default)]
pub(super) struct Report {
    pub(super) inputs: u64,
    /// From the room's last event on one process to this player's first output from the next.
    pub(super) pauses: Vec<Duration>,
    /// The silence before each restore.
    pub(super) outages: Vec<Duration>,
}

/// Sends an input on each tick, the first after `offset`, until the scenario is over.
pub(super) async fn play(
    mut seat: Seat<Arena>,
    offset: Duration,
    progress: &Progress,
) -> Outcome<Report> {
    let mut report = Report::default();
    let mut ticks = interval_at(Instant::now() + offset, TICK);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Skip);
    let mut last_tick = None;
    let mut heard_at = Instant::now();
    let mut is_done = false;
    loop {
        progress.messages.fetch_add(1, Ordering::Relaxed);
        let output = tokio::select! {
            output = seat.next() => output.ok_or_else(|| failure("a seat has ended"))?,
            _ = ticks.tick(), if !is_done => {
                is_done = progress.is_over.load(Ordering::Relaxed);
                report.inputs += u64::from(!is_done);
                let input = if is_done { Input::Done } else { Input::Step(report.inputs) };
                seat.send(input).await.map_err(failure)?;
                continue;
            }
        };
        match output.map_err(failure)? {
            Output::Tick(tick, _) => {
                let expected = last_tick.replace(tick).map_or(tick, |last| last + 1);
                ensure(tick == expected, || format!("tick {tick} came in place of {expected}"))?;
            }
            Output::Moved { last_event_ms } => {
                report
                    .pauses
                    .push(Clock::system().now().since(Timestamp::from_millis(last_event_ms)));
            }
            Output::Restored => {
                let has_killed = progress.has_killed.load(Ordering::Relaxed);
                ensure(has_killed, || "a room was restored in place of a hand-over".to_owned())?;
                report.outages.push(heard_at.elapsed());
                last_tick = None;
            }
            Output::Total { inputs, out_of_order } => {
                let sent = report.inputs;
                ensure(inputs == sent && out_of_order == 0, || {
                    format!("{inputs} of {sent} inputs counted, and {out_of_order} out of order")
                })?;
                return Ok(report);
            }
        }
        heard_at = Instant::now();
    }
}
