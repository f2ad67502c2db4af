//! The task of one room: it passes events to the game, and has it saved.
//!
//! `catch_up.rs` has its first steps after a crash, and `exit.rs` its last.

use std::future::poll_fn;
use std::panic::AssertUnwindSafe;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::Bytes;
use futures_util::FutureExt;
use tokio::sync::{mpsc, oneshot};
use tokio::time::{Sleep, sleep, timeout};

use super::catch_up::Gathering;
use super::exit::{Exit, Finished, Move};
use super::failure::failed;
use super::fields;
use super::listing;
use super::rules::{Game, describe_panic};
use super::save::{Notice, Save};
use super::saver::Saver;
use super::schedule::Step;
use super::site::Site;
use super::stage::{RoomClock, Stage};
use super::trial::{self, Suspicion};
use super::wire::{OutputId, Ticket, Wire, shorten};
use crate::api::{Error, ErrorKind, Result};
use crate::base::ordered::OrdSet;
use crate::node::Claim;

/// After this many events, or this much time, the room reads its streams and its mail again.
const BATCH_MAX: usize = 16;
const BATCH_TIME_MAX: Duration = Duration::from_millis(1);
/// How many events that have caused a panic are remembered.
const BARRED_MAX: usize = 1024;
/// How often a room that handles no events checks whether it can go on.
const PAUSE_CHECK_INTERVAL: Duration = Duration::from_millis(50);

/// A message to a room's task.
pub(super) enum Mail {
    Attach(Ticket, Option<Bytes>, Wire),
    /// The listing has been deleted, as by `FLUSHALL`.
    Relist,
    /// The room should move, but cannot for this reason.
    Stuck(String),
    /// The sender gets an error if the room stays, and is dropped otherwise.
    HandOver(Move, oneshot::Sender<Error>),
    /// Deletes the room if it has finished. The sender gets a message if it has not.
    Vacate(oneshot::Sender<()>),
}

pub(super) struct Runner {
    pub(super) site: Arc<Site>,
    pub(super) claim: Arc<Claim>,
    /// The kind and the id, as in `match/7`.
    pub(super) path: String,
    pub(super) game: Box<dyn Game>,
    pub(super) saver: Saver,
    /// Is set while a restored room waits for its seats.
    pub(super) gathering: Option<Gathering>,
    /// Whether the game has yet to get through `Moved` or `Restored` on this host.
    pub(super) is_arriving: bool,
    /// Names the suspect events that have had a trial on this host.
    pub(super) watched: OrdSet<String>,
}

impl Runner {
    /// Claims the room `id` and loads its save. The game will be told of its `arrival`, unless the
    /// room is new. A room that is being created is saved and listed before this returns.
    pub(super) async fn take(
        site: Arc<Site>,
        id: &str,
        clock: RoomClock,
        arrival: Notice,
    ) -> Result<Self> {
        let refused = |text| Error::new(ErrorKind::Refused, text);
        let kind = Arc::clone(&site.kind);
        let path = kind.path(id);
        let is_move = arrival != Notice::Created;
        let claim = kind.node.take_claim(&kind.claim_name(id), Claim::KEEP, is_move).await?;
        let claim = Arc::new(claim.ok_or_else(|| refused("another process has taken the room"))?);
        if claim.is_given_up() {
            tracing::error!(room = path, "a room is given up: each process that took it died");
        }
        let mut stored = claim.saved().ok_or_else(|| refused("the room is gone"))?.clone();
        let mut save = Save::decode(&stored)?;
        let is_created = !is_move && save.is_new();
        let is_restored = arrival != Notice::Moved && !is_created;
        let suspicion = trial::judge(&kind, &mut save, &path, clock.now()).await;
        let verdict = save.annex.history.check(kind.rules.release, site.started);
        if suspicion == Suspicion::Marked {
            stored = save.encode();
        }
        if let Err(error) = verdict {
            claim.release(Some(stored)).await?;
            return Err(error);
        }
        let notice = if is_restored { Notice::Restored } else { Notice::Moved };
        let mut game = load(&site, id, clock, (claim.epoch(), 0), &stored, notice)?;
        let has_work = is_restored && !game.stage().is_finished;
        let mut runner = Self {
            saver: Saver::new(kind, Arc::clone(&claim), stored, clock.now()),
            gathering: has_work.then(|| Gathering::new(suspicion, clock.now())),
            is_arriving: true,
            watched: OrdSet::new(),
            site,
            claim,
            path,
            game,
        };
        if is_created {
            let lost = runner.claim.lost();
            let outcome = tokio::select! {
                biased;
                () = lost => return Err(refused("the room was lost as it arrived")),
                outcome = runner.begin_new_room() => outcome,
            };
            if let Err(reason) = outcome {
                runner.fail(&reason).await;
                return Err(failed(&reason));
            }
        }
        Ok(runner)
    }

    async fn begin_new_room(&mut self) -> Result<(), String> {
        if let Some(step) = self.game.stage().next_step() {
            self.handle_event(step).await?;
        }
        self.game.stage().is_held = true;
        self.saver.begin_write(&mut *self.game);
        self.await_write().await;
        self.check_saves()
    }

    /// Runs the room until it has finished, failed or moved, or its claim is lost.
    pub(super) async fn run(mut self, mailbox: &mut mpsc::Receiver<Mail>) -> Option<Finished> {
        let mut lost = pin!(self.claim.lost());
        loop {
            let exit = tokio::select! {
                biased;
                () = &mut lost => break,
                exit = self.play(mailbox).boxed() => exit,
            };
            self.await_write().await;
            match exit {
                Exit::Delete => return Some(self.delete().await),
                Exit::Fail(reason) => {
                    self.fail(&reason).await;
                    return None;
                }
                Exit::HandOver(order, failure) => {
                    let error = self.hand_over(order).await.err()?;
                    // The attempt has used up any request for a save.
                    self.saver.save_at = Some(Duration::ZERO);
                    let _nobody_waits = failure.send(error);
                }
            }
        }
        tracing::warn!(room = self.path, "this process has lost a room; its last save remains");
        listing::remove_stale(&self.site.kind.node, self.path, self.claim.epoch());
        None
    }

    async fn play(&mut self, mailbox: &mut mpsc::Receiver<Mail>) -> Exit {
        let mut alarm = pin!(sleep(Duration::ZERO));
        while !self.is_over() {
            if let Err(reason) = self.advance().await {
                return if self.game.stage().is_finished && self.check_saves().is_err() {
                    Exit::Delete
                } else {
                    Exit::Fail(reason)
                };
            }
            match poll_fn(|context| self.poll_work(context, mailbox, alarm.as_mut())).await {
                Some(Mail::Attach(ticket, options, wire)) => {
                    self.game.stage().attach(ticket, options, wire);
                }
                Some(Mail::Relist) => self.saver.listed = None,
                Some(Mail::Stuck(reason)) => {
                    let earlier = self.saver.move_failure.replace(reason.clone());
                    if earlier.is_none() {
                        tracing::warn!(room = self.path, reason, "a room cannot move, and stays");
                        self.saver.listed = None;
                    }
                }
                Some(Mail::HandOver(order, failure)) => {
                    return Exit::HandOver(order, failure);
                }
                Some(Mail::Vacate(_)) if self.game.stage().is_finished => return Exit::Delete,
                Some(Mail::Vacate(refusal)) => {
                    let _nobody_waits = refusal.send(());
                }
                None => {}
            }
        }
        Exit::Delete
    }

    fn is_over(&mut self) -> bool {
        let stage = self.game.stage();
        stage.is_finished && stage.seats.is_empty()
    }

    fn is_paused(&self) -> bool {
        self.site.is_cut_off() && !self.site.kind.rules.plays_when_cut_off
    }

    /// Handles some events, and starts a write. Fails if the room cannot go on in this process.
    async fn advance(&mut self) -> Result<(), String> {
        if !self.is_paused() {
            match self.gathering {
                Some(_) => Box::pin(self.catch_up_when_gathered()).await?,
                None => self.handle_events().await?,
            }
        }
        self.check_saves()?;
        self.saver.begin_write(&mut *self.game);
        Ok(())
    }

    pub(super) fn check_saves(&mut self) -> Result<(), String> {
        let error = self.saver.dead_end(self.game.stage());
        error.map_or(Ok(()), |error| Err(format!("it cannot be saved: {error}")))
    }

    async fn handle_events(&mut self) -> Result<(), String> {
        let clock = self.game.stage().clock;
        let end = clock.now() + BATCH_TIME_MAX;
        let mut must_yield = false;
        for _ in 0..BATCH_MAX {
            let Some(step) = self.game.stage().next_step() else { return Ok(()) };
            if self.is_suspect(&step) {
                return Box::pin(self.handle_suspect(step)).await;
            }
            if must_yield {
                // The task that sends the last event's outputs may be waiting for this thread.
                tokio::task::yield_now().await;
            }
            must_yield = self.handle_event(step).await?;
            if must_yield {
                let stage = self.game.stage();
                let flush = poll_fn(|context| {
                    stage.flush(context);
                    Poll::Ready(())
                });
                flush.await;
            }
            if clock.now() > end || self.gathering.is_some() {
                break;
            }
        }
        tokio::task::yield_now().await;
        Ok(())
    }

    /// Returns `true` if the event has sent something. Fails if the game panics or takes too long,
    /// and no seat is to blame.
    pub(super) async fn handle_event(&mut self, step: Step) -> Result<bool, String> {
        let rules = &self.site.kind.rules;
        let clock = self.game.stage().clock;
        self.saver.save_at.get_or_insert_with(|| clock.now().saturating_add(rules.save_interval));
        let event = AssertUnwindSafe(self.game.handle(step)).catch_unwind();
        let reason = match timeout(rules.event_timeout, event).await {
            Ok(Ok(outcome)) => {
                if let Err(error) = outcome {
                    tracing::warn!(room = self.path, %error, "an event has failed");
                }
                self.is_arriving = false;
                return Ok(self.game.stage().end_event());
            }
            Ok(Err(panic)) => describe_panic(&*panic),
            Err(_) => {
                format!("an event has exceeded Room::EVENT_TIMEOUT of {:?}", rules.event_timeout)
            }
        };
        self.site.note_failure();
        let Some(sender) = self.game.stage().sender else { return Err(reason) };
        tracing::error!(
            room = self.path,
            reason,
            "a seat ends, and its room goes back to its save"
        );
        Box::pin(self.await_write()).await;
        let old = self.game.stage();
        let mut barred = std::mem::take(&mut old.barred);
        barred.truncate(BARRED_MAX - 1);
        barred.push_front((sender, shorten(reason)));
        // Dropping the old game closes the streams. The seats return, and send their inputs again.
        let stored = &self.saver.stored;
        let game = load(&self.site, &old.id, clock, old.last_output, stored, Notice::Restored);
        self.game = game.map_err(|error| error.to_string())?;
        self.game.stage().barred = barred;
        self.gathering = Some(Gathering::new(Suspicion::None, clock.now()));
        Ok(false)
    }

    /// Serves the seats until there is mail, an event to handle, or something to write.
    fn poll_work(
        &mut self,
        context: &mut Context<'_>,
        mailbox: &mut mpsc::Receiver<Mail>,
        mut alarm: Pin<&mut Sleep>,
    ) -> Poll<Option<Mail>> {
        let is_paused = self.is_paused();
        let stage = self.game.stage();
        let _is_idle = self.saver.poll_write(context, stage);
        if is_paused {
            stage.restart_waits();
        }
        stage.exchange(context);
        if let Poll::Ready(Some(mail)) = mailbox.poll_recv(context) {
            return Poll::Ready(Some(mail));
        }
        let clock = stage.clock;
        let next_event = match &self.gathering {
            Some(gathering) if !is_paused && gathering.is_done(stage) => Some(Duration::ZERO),
            None if !is_paused => stage.next_work(),
            _ => Some(clock.now() + PAUSE_CHECK_INTERVAL),
        };
        let next = next_event.into_iter().chain(self.saver.next_write(stage)).min();
        let is_due = next.is_some_and(|time| time <= clock.now());
        if is_due || self.saver.dead_end(stage).is_some() || self.is_over() {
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

    pub(super) async fn await_write(&mut self) {
        poll_fn(|context| self.saver.poll_write(context, self.game.stage())).await;
    }
}

/// Makes a game from the save `stored`. Unless it is new, its first event is `arrival`.
fn load(
    site: &Arc<Site>,
    id: &str,
    clock: RoomClock,
    last_output: OutputId,
    stored: &[u8],
    arrival: Notice,
) -> Result<Box<dyn Game>> {
    let rules = &site.kind.rules;
    let room = site.kind.path(id);
    let mut save = Save::decode(stored)?;
    let mut fitted = fields::fit(rules, &save)?;
    if rules.version > save.annex.version && !fitted.unknown.is_empty() {
        let fields = fields::describe(&std::mem::take(&mut fitted.unknown));
        tracing::info!(room, fields, "fields that the new version does not know are deleted");
    } else if rules.release != save.annex.release && !fitted.unknown.is_empty() {
        let fields = fields::describe(&fitted.unknown);
        tracing::warn!(room, fields, "this release does not know some fields; the save keeps them");
    }
    save.annex.unknown = fitted.unknown;
    save.annex.release = rules.release;
    save.annex.version = rules.version;
    save.annex.history.trial = None;
    let is_restored = arrival == Notice::Restored;
    if !save.is_new() {
        save.notices.insert(0, arrival);
    }
    let mut stage = Stage::restore(Arc::clone(site), id.to_owned(), clock, last_output, save);
    if is_restored {
        stage.restart_waits();
    }
    (rules.load)(&fitted.state, stage)
}
