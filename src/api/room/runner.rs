//! The task of one room: it passes events to the game, saves it, and gives it up.
//!
//! Invariants: one write is under way at a time. No event is handled between the save that a
//! successor has accepted and the release of the claim.

use std::future::poll_fn;
use std::panic::AssertUnwindSafe;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::Bytes;
use futures_util::FutureExt;
use tokio::sync::{mpsc, oneshot};
use tokio::task::JoinHandle;
use tokio::time::{Sleep, sleep};

use super::game::{Game, Rules, describe_panic};
use super::listing::{self, Listing};
use super::occupant::Occupant;
use super::placement::{Kind, Successor};
use super::save::{Notice, Save};
use super::stage::{RoomClock, Stage, Step};
use super::wire::{Ending, Ticket, Wire};
use crate::api::{Error, ErrorKind, Result};
use crate::base::codec;
use crate::node::Claim;

const RETRY_DELAY: Duration = Duration::from_secs(1);
/// How many events are handled before their outputs are written.
const BATCH_MAX: usize = 16;
/// The reason for a failure is saved once for each seat.
const REASON_CHARS_MAX: usize = 300;

/// A message to a room's task.
pub(super) enum Mail {
    Attach(Ticket, Wire),
    /// The listing has been deleted, as by `FLUSHALL`.
    Relist,
    /// The room should move, but cannot for this reason.
    Stuck(String),
    /// Gives the room to a successor, or leaves it saved for a later process. The sender gets an
    /// error if the room stays, and is dropped otherwise.
    HandOver(Option<Successor>, oneshot::Sender<Error>),
}

/// The outcome of writing a room's save and its listing.
struct Written {
    /// The game's state in the save, if a save was due.
    saved: Option<Result<Bytes>>,
    /// Whether the save began after the game asked for one.
    ends_hold: bool,
    listed: Result<Bytes>,
}

pub(super) struct Runner {
    kind: Arc<Kind>,
    rules: Rules,
    claim: Arc<Claim>,
    /// The kind and the id, as in `match/7`.
    path: String,
    game: Box<dyn Game>,
    saved_state: Bytes,
    /// When the next save is due, if anything is unsaved.
    save_at: Option<Duration>,
    /// After a failure, no write begins before this time.
    retry_at: Duration,
    write: Option<JoinHandle<Written>>,
    /// The row in the listing, or `None` if it must be written.
    listed: Option<Bytes>,
    save_failure: Option<String>,
    move_failure: Option<String>,
}

impl Runner {
    /// Claims the room `id` and loads its save. The game will be told of its `arrival`, unless the
    /// room is new. A new room is saved and listed before this returns.
    pub(super) async fn take(
        kind: Arc<Kind>,
        rules: Rules,
        id: &str,
        clock: RoomClock,
        arrival: Notice,
    ) -> Result<Self> {
        let refused = |text| Error::new(ErrorKind::Refused, text);
        let path = kind.path(id);
        let is_move = arrival != Notice::Created;
        let claim = kind.node.take_claim(&kind.claim_name(id), Claim::KEEP, is_move).await?;
        let claim = Arc::new(claim.ok_or_else(|| refused("another process has taken the room"))?);
        if claim.is_given_up() {
            tracing::error!(room = path, "a room is given up: each process that took it died");
        }
        let mut save = Save::decode(claim.saved().ok_or_else(|| refused("the room is gone"))?)?;
        let is_new = save.notices.contains(&Notice::Created);
        if !is_new {
            save.notices.insert(0, if is_move { arrival } else { Notice::Restored });
        }
        let saved_state = save.state.clone();
        let stage = Stage::restore(kind.node.clone(), id.to_owned(), clock, claim.epoch(), save);
        let mut runner = Self {
            kind,
            rules,
            claim,
            path,
            game: (rules.load)(&saved_state, stage)?,
            saved_state,
            save_at: is_new.then_some(Duration::ZERO),
            retry_at: Duration::ZERO,
            write: None,
            listed: None,
            save_failure: None,
            move_failure: None,
        };
        let lost = runner.claim.lost();
        tokio::select! {
            biased;
            () = lost => return Err(refused("the room was lost as it arrived")),
            outcome = runner.arrive(is_new) => outcome?,
        }
        Ok(runner)
    }

    /// Passes the first event on this process to the game.
    async fn arrive(&mut self, is_new: bool) -> Result<()> {
        if is_new {
            self.handle_events().await;
            self.begin_write();
            self.await_write().await;
            return Ok(());
        }
        let Some(step) = self.game.stage().next_step() else { return Ok(()) };
        // If this panic ended the room, one faulty release would delete all rooms in its deploy.
        self.handle_event(step).await.map_err(|reason| {
            tracing::error!(room = self.path, reason, "a room cannot start here; its save remains");
            Error::new(ErrorKind::Refused, reason)
        })
    }

    /// Runs the room until it has finished or moved, or its claim is lost.
    pub(super) async fn run(mut self, mut mailbox: mpsc::Receiver<Mail>) {
        let mut lost = pin!(self.claim.lost());
        loop {
            let order = tokio::select! {
                biased;
                () = &mut lost => break,
                order = self.play(&mut mailbox) => order,
            };
            self.await_write().await;
            let Some((successor, failure)) = order else { return self.delete().await };
            match self.hand_over(successor).await {
                Ok(()) => return,
                Err(error) => {
                    // The attempt has used up any request for a save.
                    self.save_at = Some(Duration::ZERO);
                    let _nobody_waits = failure.send(error);
                }
            }
        }
        tracing::warn!(room = self.path, "this process has lost a room; its last save remains");
        listing::remove_stale(&self.kind.node, self.path, self.claim.epoch());
    }

    /// Plays until an order to hand the room over comes. Returns `None` if the room has finished.
    async fn play(
        &mut self,
        mailbox: &mut mpsc::Receiver<Mail>,
    ) -> Option<(Option<Successor>, oneshot::Sender<Error>)> {
        let mut alarm = pin!(sleep(Duration::ZERO));
        while !self.is_over() {
            self.handle_events().await;
            self.begin_write();
            match poll_fn(|context| self.poll_work(context, mailbox, alarm.as_mut())).await {
                Some(Mail::Attach(ticket, wire)) => self.game.stage().attach(ticket, wire),
                Some(Mail::Relist) => self.listed = None,
                Some(Mail::Stuck(reason)) => {
                    let earlier = self.move_failure.replace(reason.clone());
                    if earlier.is_none() {
                        tracing::warn!(room = self.path, reason, "a room cannot move, and stays");
                        self.listed = None;
                    }
                }
                Some(Mail::HandOver(successor, failure)) => return Some((successor, failure)),
                None => {}
            }
        }
        None
    }

    fn is_over(&mut self) -> bool {
        let stage = self.game.stage();
        stage.is_finished && stage.seats.is_empty()
    }

    async fn handle_events(&mut self) {
        for _ in 0..BATCH_MAX {
            let Some(step) = self.game.stage().next_step() else { return };
            if let Err(reason) = self.handle_event(step).await {
                self.fail(&reason);
            }
        }
        tokio::task::yield_now().await;
    }

    /// Fails only if the game panics.
    async fn handle_event(&mut self, step: Step) -> Result<(), String> {
        let clock = self.game.stage().clock;
        let interval = self.rules.save_interval;
        self.save_at.get_or_insert_with(|| clock.now().saturating_add(interval));
        let outcome = AssertUnwindSafe(self.game.handle(step)).catch_unwind().await;
        if let Err(error) = outcome.map_err(|panic| describe_panic(&*panic))? {
            tracing::warn!(room = self.path, %error, "an event has failed");
        }
        Ok(())
    }

    /// Ends a room whose state is damaged. Going back to its last save would not help, because the
    /// seats would send the same inputs again.
    fn fail(&mut self, reason: &str) {
        tracing::error!(room = self.path, reason, "a room has failed, and is deleted");
        self.game.stage().finish(&Ending::Failed(reason.chars().take(REASON_CHARS_MAX).collect()));
    }

    /// Serves the seats until there is mail, an event to handle, or something to write.
    fn poll_work(
        &mut self,
        context: &mut Context<'_>,
        mailbox: &mut mpsc::Receiver<Mail>,
        mut alarm: Pin<&mut Sleep>,
    ) -> Poll<Option<Mail>> {
        if let Some(Poll::Ready(written)) = self.write.as_mut().map(|it| it.poll_unpin(context)) {
            self.end_write(written.ok());
        }
        let next_event = self.game.stage().exchange(context, self.rules.seat_timeout);
        if let Poll::Ready(Some(mail)) = mailbox.poll_recv(context) {
            return Poll::Ready(Some(mail));
        }
        let clock = self.game.stage().clock;
        let next = next_event.into_iter().chain(self.next_write()).min();
        if self.is_over() || next.is_some_and(|time| time <= clock.now()) {
            return Poll::Ready(None);
        }
        let Some(deadline) = next.and_then(|time| clock.instant(time)) else {
            return Poll::Pending;
        };
        if alarm.deadline() != deadline {
            alarm.as_mut().reset(deadline);
        }
        alarm.poll(context).map(|()| None)
    }

    fn next_write(&mut self) -> Option<Duration> {
        let is_urgent = self.listed.is_none() || self.game.stage().needs_save();
        let due = if is_urgent { Duration::ZERO } else { self.save_at? };
        self.write.is_none().then_some(due.max(self.retry_at))
    }

    /// Returns the game's state and the whole save.
    fn snapshot(&mut self, has_successor: bool) -> Result<(Bytes, Bytes)> {
        // A room whose state cannot be saved must still be able to finish.
        let is_finished = self.game.stage().is_finished;
        let state = if is_finished { self.saved_state.clone() } else { self.game.state()? };
        // JSON writes some values that it cannot read, such as NaN. They must not replace a good save.
        (self.rules.check)(&state)?;
        let save = self.game.stage().begin_save(state.clone(), has_successor);
        Ok((state, codec::encode(&save)))
    }

    /// Starts to write the save and the listing, as far as they are due. The room plays on.
    fn begin_write(&mut self) {
        let now = self.game.stage().clock.now();
        if self.next_write().is_none_or(|time| time > now) {
            return;
        }
        let stage = self.game.stage();
        let obstacle = self.save_failure.clone().or_else(|| self.move_failure.clone());
        let row = Listing::row(&self.kind.name, stage, self.claim.epoch(), obstacle);
        let ends_hold = stage.is_held;
        let is_awaited = stage.needs_save() && !stage.is_finished;
        let mut snapshot = None;
        if stage.needs_save() || self.save_at.is_some_and(|time| time <= now) {
            self.save_at = None;
            snapshot = Some(self.snapshot(false));
        }
        // A later event may repair the state, but the game and the seats cannot wait for that.
        if is_awaited && let Some(Err(error)) = &snapshot {
            return self.fail(&format!("it cannot be saved: {error}"));
        }
        let is_listed = row.as_ref().ok() == self.listed.as_ref();
        let claim = Arc::clone(&self.claim);
        let node = self.kind.node.clone();
        let path = self.path.clone();
        self.write = Some(self.kind.node.task("save of a room").spawn(async move {
            let saved = match snapshot {
                Some(Ok((state, save))) => {
                    Some(claim.save(save).await.map(|()| state).map_err(Error::from))
                }
                Some(Err(error)) => Some(Err(error)),
                None => None,
            };
            let listed = match row {
                Ok(row) if !is_listed && !claim.is_lost() => {
                    listing::put(&node, &path, &row).await.map(|_| row)
                }
                row => row,
            };
            Written { saved, ends_hold, listed }
        }));
    }

    async fn await_write(&mut self) {
        if let Some(write) = &mut self.write {
            let written = write.await;
            self.end_write(written.ok());
        }
    }

    /// Records the outcome of a write, which is `None` if the runtime is shutting down.
    fn end_write(&mut self, written: Option<Written>) {
        self.write = None;
        let Some(Written { saved, ends_hold, listed }) = written else { return };
        let stage = self.game.stage();
        let retry_at = stage.clock.now() + RETRY_DELAY;
        if let Err(error) = &listed {
            tracing::warn!(room = self.path, %error, "a room is not listed");
            self.retry_at = retry_at;
        }
        self.listed = listed.ok();
        match saved {
            Some(Ok(state)) => {
                self.saved_state = state;
                stage.seats.iter_mut().for_each(Occupant::confirm_save);
                stage.is_held &= !ends_hold;
                if self.save_failure.take().is_some() {
                    self.listed = None;
                }
            }
            Some(Err(error)) => {
                if self.save_failure.replace(format!("it cannot be saved: {error}")).is_none() {
                    tracing::warn!(room = self.path, %error, "a room is not saved");
                }
                self.retry_at = retry_at;
                self.save_at = Some(retry_at);
            }
            None => {}
        }
    }

    /// Releases the room with its present state. The room is paused meanwhile.
    async fn hand_over(&mut self, mut successor: Option<Successor>) -> Result<()> {
        let save = match self.snapshot(successor.is_some()) {
            Ok((_, save)) => save,
            Err(error) => {
                tracing::error!(room = self.path, %error, "a room goes back to its last save");
                return release(&self.claim, None).await;
            }
        };
        if let Some(successor) = &mut successor {
            // It has accepted an earlier save, and may be unable to read this one.
            successor.offer(&self.game.stage().id, save.clone()).await?;
        }
        release(&self.claim, Some(save)).await?;
        for seat in &mut self.game.stage().seats {
            seat.confirm_save();
            seat.redirect(successor.as_ref().map(Successor::node));
        }
        if let Some(successor) = successor {
            successor.start(&self.path, Notice::Moved).await;
        }
        Ok(())
    }

    async fn delete(self) {
        let Self { kind, claim, path, .. } = self;
        // The row goes first, while no new room can have this id.
        if listing::remove(&kind.node, &path).await.is_err() {
            listing::remove_stale(&kind.node, path.clone(), claim.epoch());
        }
        while let Err(error) = claim.finish().await
            && !claim.is_lost()
        {
            tracing::warn!(room = path, %error, "a finished room is not deleted yet");
            sleep(RETRY_DELAY).await;
        }
    }
}

/// Releases `claim`. After an error, the claim is either certainly held or known to be lost.
///
/// A release without an answer may have taken effect. If the room played on, it could run on two
/// processes, and its players would get outputs twice.
async fn release(claim: &Claim, save: Option<Bytes>) -> Result<()> {
    let mut is_in_doubt = false;
    while let Err(error) = claim.release(save.clone()).await.map_err(Error::from) {
        is_in_doubt |= !error.effect_is_none();
        if !is_in_doubt || claim.is_lost() {
            return Err(error);
        }
        sleep(RETRY_DELAY).await;
    }
    Ok(())
}
