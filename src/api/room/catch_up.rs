//! The first steps of a restored room: it waits for its seats, and then handles the inputs that they
//! send again, and the timers between them, as a [trial](super::trial).
//!
//! Invariant: no player sees an output of a trial before its mark is cleared.

use std::time::Duration;

use tokio::task::coop::consume_budget;
use tokio::time::sleep;

use super::occupant::Occupant;
use super::runner::Runner;
use super::save::{Notice, Save};
use super::saver::RETRY_DELAY;
use super::schedule::Step;
use super::stage::Stage;
use super::trial::{Suspicion, Trial, Turn};
use crate::node::ClaimError;

/// How long the other players wait for a seat. Only deadlines wait longer.
const GATHER_TIMEOUT: Duration = Duration::from_secs(1);
/// How many later events of a watched room get a trial on one host.
const WATCHED_MAX: usize = 32;

/// The wait of a restored room for its seats.
pub(super) struct Gathering {
    suspicion: Suspicion,
    until: Duration,
}

impl Gathering {
    pub(super) fn new(suspicion: Suspicion, now: Duration) -> Self {
        Self { suspicion, until: now + GATHER_TIMEOUT }
    }

    pub(super) fn is_done(&self, stage: &Stage) -> bool {
        stage.clock.now() >= self.until || !stage.seats.iter().any(Occupant::is_awaited)
    }
}

impl Runner {
    pub(super) async fn catch_up_when_gathered(&mut self) -> Result<(), String> {
        let stage = self.game.stage();
        let Some(Gathering { suspicion, .. }) = self.gathering.take_if(|it| it.is_done(stage))
        else {
            return Ok(());
        };
        stage.annex.history.note_restore(suspicion > Suspicion::None, stage.clock.now());
        if !stage.begin_reunion(suspicion) {
            return self.catch_up(suspicion).await;
        }
        // The game must have had `Restored` before it sees a join.
        let turn = self.begin_trial(suspicion, Vec::new()).await;
        let now = self.game.stage().clock.now();
        if let Some(step) = self.game.stage().next_step(now) {
            self.handle_event(step, now).await?;
        }
        self.end_trial(turn).await;
        Ok(())
    }

    pub(super) async fn catch_up(&mut self, suspicion: Suspicion) -> Result<(), String> {
        let stage = self.game.stage();
        let senders = stage.seats.iter().filter(|seat| seat.first_arrival().is_some());
        let seats = senders.map(|seat| seat.seat).collect();
        let turn = self.begin_trial(suspicion, seats).await;
        self.replay(suspicion).await?;
        self.end_trial(turn).await;
        Ok(())
    }

    /// Returns `true` if `step` may be what has ended the last hosts, although the room has caught
    /// up. That holds for the first firing of each timer, and for what follows from a seat's end.
    pub(super) fn is_suspect(&mut self, step: &Step) -> bool {
        let stage = self.game.stage();
        if self.watched.len() >= WATCHED_MAX || !stage.annex.history.is_watched(stage.clock.now()) {
            return false;
        }
        match step {
            Step::Timer(name) => self.watched.insert(format!("timer {name}")),
            Step::Notice(Notice::Left(player)) => self.watched.insert(format!("left {player}")),
            Step::Dropped(player) => self.watched.insert(format!("dropped {player}")),
            Step::Disposing => true,
            Step::Done(name) => self.watched.insert(format!("done {name}")),
            Step::Notice(_) | Step::Auth(_) | Step::Joined(_) | Step::Reconnected(_) => false,
            Step::Input(..) | Step::Call(_) => false,
        }
    }

    pub(super) async fn handle_suspect(&mut self, step: Step) -> Result<(), String> {
        let turn = self.begin_trial(Suspicion::Marked, Vec::new()).await;
        let now = self.game.stage().clock.now();
        self.handle_event(step, now).await?;
        self.end_trial(turn).await;
        Ok(())
    }

    /// Waits for a turn, and marks the stored save. Returns `None` if the cluster has no space.
    async fn begin_trial(&mut self, suspicion: Suspicion, seats: Vec<u64>) -> Option<Turn> {
        self.await_write().await;
        let mut save = Save::decode(&self.saver.stored).ok()?;
        let kind = &self.site.kind;
        let epoch = self.claim.epoch();
        let turn = Turn::take(kind, epoch, suspicion, !seats.is_empty()).await;
        let trial = Trial { release: kind.rules.release, epoch, is_alone: turn.is_alone, seats };
        let stage = self.game.stage();
        save.has_successor = false;
        save.annex.history = stage.annex.history.clone();
        save.annex.history.trial = Some(trial.clone());
        let marked = save.encode();
        // The caller stops this when the claim is lost.
        while let Err(error) = self.claim.save(marked.clone()).await {
            if matches!(error, ClaimError::Refused(_)) {
                return None;
            }
            sleep(RETRY_DELAY).await;
        }
        stage.annex.history.trial = Some(trial);
        self.saver.stored = marked;
        Some(turn)
    }

    async fn replay(&mut self, suspicion: Suspicion) -> Result<(), String> {
        let clock = self.game.stage().clock;
        self.game.stage().begin_replay(suspicion > Suspicion::None);
        loop {
            while self.gathering.is_none()
                && let Some(step) = self.game.stage().next_step(clock.now())
            {
                self.handle_event(step, clock.now()).await?;
                consume_budget().await;
            }
            let stage = self.game.stage();
            if !stage.is_held || stage.is_finished || !self.save_now().await {
                break;
            }
        }
        self.game.stage().end_replay();
        Ok(())
    }

    /// Returns `false` if the save has failed.
    async fn save_now(&mut self) -> bool {
        let now = self.game.stage().clock.now();
        self.saver.begin_write(&mut *self.game, now);
        self.await_write().await;
        !self.game.stage().is_held
    }

    /// Saves the progress if possible, and otherwise only takes the mark from the stored save.
    async fn end_trial(&mut self, turn: Option<Turn>) {
        let Some(_turn) = turn else { return };
        let stage = self.game.stage();
        stage.annex.history.trial = None;
        let was_held = stage.is_held;
        // After a panic, the new game has not handled its first event.
        if self.gathering.is_none() {
            stage.is_held = true;
            if self.save_now().await {
                return;
            }
            self.game.stage().is_held = was_held;
        }
        let Ok(mut save) = Save::decode(&self.saver.stored) else { return };
        save.annex.history.trial = None;
        self.saver.stored = save.encode();
        // If this fails too, the next save clears the mark.
        let _is_cleared = self.claim.save(self.saver.stored.clone()).await.is_ok();
    }
}
