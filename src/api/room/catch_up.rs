//! Brings a game room that was restored after a crash from its last save back to the present.
//!
//! The room waits for its players' connections, and then handles the inputs that they send again,
//! and the timers between them. One of those events may have caused the crash, so they run under a
//! [crash marker](super::crash_marker). Invariant: no player sees their outputs before the marker
//! is cleared.

use std::time::Duration;

use tokio::task::coop::consume_budget;
use tokio::time::sleep;

use super::crash_marker::{CatchUpGuard, CrashMarker, Suspicion};
use super::room_core::RoomCore;
use super::room_seat::RoomSeat;
use super::runner::Runner;
use super::save::{Notice, Save};
use super::saver::RETRY_DELAY;
use super::schedule::Step;
use crate::node::ClaimError;

/// How long the other players wait for a seat. Only deadlines wait longer.
const GATHER_TIMEOUT: Duration = Duration::from_secs(1);
/// How many later events of a watched room get a crash marker on one host.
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

    pub(super) fn is_done(&self, core: &RoomCore) -> bool {
        core.clock.now() >= self.until || !core.seats.iter().any(RoomSeat::is_awaited)
    }
}

impl Runner {
    pub(super) async fn catch_up_when_gathered(&mut self) -> Result<(), String> {
        let core = self.game.core();
        let Some(Gathering { suspicion, .. }) = self.gathering.take_if(|it| it.is_done(core))
        else {
            return Ok(());
        };
        core.annex.history.note_restore(suspicion > Suspicion::None, core.clock.now());
        if !core.begin_reconnect_wait(suspicion) {
            return self.catch_up(suspicion).await;
        }
        // The game must have had `Restored` before it sees a join.
        let guard = self.set_crash_marker(suspicion, Vec::new()).await;
        let now = self.game.core().clock.now();
        if let Some(step) = self.game.core().next_step(now) {
            self.handle_event(step, now).await?;
        }
        self.clear_crash_marker(guard).await;
        Ok(())
    }

    pub(super) async fn catch_up(&mut self, suspicion: Suspicion) -> Result<(), String> {
        let core = self.game.core();
        let senders = core.seats.iter().filter(|seat| seat.first_arrival().is_some());
        let seats = senders.map(|seat| seat.seat).collect();
        let guard = self.set_crash_marker(suspicion, seats).await;
        self.replay(suspicion).await?;
        self.clear_crash_marker(guard).await;
        Ok(())
    }

    /// Returns `true` if `step` may be what has ended the last hosts, although the room has caught
    /// up. That holds for the first firing of each timer, and for what follows from a seat's end.
    pub(super) fn is_suspect(&mut self, step: &Step) -> bool {
        let core = self.game.core();
        if self.watched.len() >= WATCHED_MAX || !core.annex.history.is_watched(core.clock.now()) {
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
        let guard = self.set_crash_marker(Suspicion::Marked, Vec::new()).await;
        let now = self.game.core().clock.now();
        self.handle_event(step, now).await?;
        self.clear_crash_marker(guard).await;
        Ok(())
    }

    /// Waits until the room may catch up, and marks the stored save. Returns `None` if the cluster
    /// has no space.
    async fn set_crash_marker(
        &mut self,
        suspicion: Suspicion,
        seats: Vec<u64>,
    ) -> Option<CatchUpGuard> {
        self.await_write().await;
        let mut save = Save::decode(&self.saver.stored).ok()?;
        let kind = &self.shared.kind;
        let epoch = self.claim.epoch();
        let guard = CatchUpGuard::take(kind, epoch, suspicion, !seats.is_empty()).await;
        let crash_marker =
            CrashMarker { release: kind.rules.release, epoch, is_alone: guard.is_alone, seats };
        let core = self.game.core();
        save.has_successor = false;
        save.annex.history = core.annex.history.clone();
        save.annex.history.crash_marker = Some(crash_marker.clone());
        let marked = save.encode();
        // The caller stops this when the claim is lost.
        while let Err(error) = self.claim.save(marked.clone()).await {
            if matches!(error, ClaimError::Refused(_)) {
                return None;
            }
            sleep(RETRY_DELAY).await;
        }
        core.annex.history.crash_marker = Some(crash_marker);
        self.saver.stored = marked;
        Some(guard)
    }

    async fn replay(&mut self, suspicion: Suspicion) -> Result<(), String> {
        let clock = self.game.core().clock;
        self.game.core().begin_replay(suspicion > Suspicion::None);
        loop {
            while self.gathering.is_none()
                && let Some(step) = self.game.core().next_step(clock.now())
            {
                self.handle_event(step, clock.now()).await?;
                consume_budget().await;
            }
            let core = self.game.core();
            if !core.is_held || core.is_finished || !self.save_now().await {
                break;
            }
        }
        self.game.core().end_replay();
        Ok(())
    }

    /// Returns `false` if the save has failed.
    async fn save_now(&mut self) -> bool {
        let now = self.game.core().clock.now();
        self.saver.begin_write(&mut *self.game, now);
        self.await_write().await;
        !self.game.core().is_held
    }

    /// Saves the progress if possible, and otherwise only takes the mark from the stored save.
    async fn clear_crash_marker(&mut self, guard: Option<CatchUpGuard>) {
        let Some(_guard) = guard else { return };
        let core = self.game.core();
        core.annex.history.crash_marker = None;
        let was_held = core.is_held;
        // After a panic, the new game has not handled its first event.
        if self.gathering.is_none() {
            core.is_held = true;
            if self.save_now().await {
                return;
            }
            self.game.core().is_held = was_held;
        }
        let Ok(mut save) = Save::decode(&self.saver.stored) else { return };
        save.annex.history.crash_marker = None;
        self.saver.stored = save.encode();
        // If this fails too, the next save clears the mark.
        let _is_cleared = self.claim.save(self.saver.stored.clone()).await.is_ok();
    }
}
