//! The task that runs one game room: it passes events to the game's code, contains its panics, and
//! has the room saved.
//!
//! `catch_up.rs` has its first steps after a crash, and `exit.rs` its last.
//!
//! A room lets other tasks run after 64 events or 1 ms. In a process that cannot keep up, the rooms
//! therefore take turns, and each skips some of its ticks.

use std::future::poll_fn;
use std::panic::AssertUnwindSafe;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::task::{Context, Poll};
use std::time::Duration;

use futures_util::future::poll_immediate;
use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt, StreamExt};
use quorate_base::ordered::OrdSet;
use tokio::sync::{mpsc, oneshot};
use tokio::time::{Instant, Sleep, sleep, timeout};

use super::activity::Activity;
use super::catch_up::Gathering;
use super::crash_marker::{self, Suspicion};
use super::exit::{Exit, Finished, Move, Reset};
use super::failure::failed;
use super::fields;
use super::host_shared::HostShared;
use super::inbox::Inbox;
use super::listing;
use super::room_core::{RoomClock, RoomCore};
use super::rules::{Game, describe_panic};
use super::save::{Notice, Save};
use super::saver::Saver;
use super::schedule::Step;
use super::timeline::Phase;
use super::wire::{OutputId, shorten};
use crate::api::{Error, ErrorKind, Result};
use crate::node::Claim;

/// After this many events, or this much time in them, the room lets other tasks run.
const BATCH_MAX: usize = 64;
const BATCH_TIME_MAX: Duration = Duration::from_millis(1);
/// For how long a room takes its process to be busy, after it has had to wait for its turn.
const BUSY_FOR: Duration = Duration::from_secs(1);
const SLOW_AUTH: Duration = Duration::from_millis(50);
/// One slow call may only have waited for a CPU, so the warning needs this many in a row.
const SLOW_AUTHS: u64 = 3;
/// How many events that have caused a panic are remembered.
const BARRED_MAX: usize = 1024;
/// How often a room that handles no events checks whether it can go on.
const PAUSE_CHECK_INTERVAL: Duration = Duration::from_millis(50);

/// A message to a room's task.
pub(super) enum Mail {
    /// The listing has been deleted, as by `FLUSHALL`.
    Relist,
    /// The room should move, but cannot for this reason.
    Stuck(String),
    /// The sender gets an error if the room stays, and is dropped otherwise.
    HandOver(Box<Move>, oneshot::Sender<Error>),
    /// Deletes the room if it has finished. The sender gets a message if it has not.
    Vacate(oneshot::Sender<()>),
}

pub(super) struct Runner {
    pub(super) shared: Arc<HostShared>,
    pub(super) claim: Arc<Claim>,
    /// The kind and the id, as in `match/7`.
    pub(super) path: String,
    pub(super) game: Box<dyn Game>,
    pub(super) saver: Saver,
    pub(super) inbox: Arc<Inbox>,
    /// Is set while a restored room waits for its seats.
    pub(super) gathering: Option<Gathering>,
    /// Whether the game has yet to get through `Moved` or `Restored` on this host.
    pub(super) is_arriving: bool,
    /// Names the suspect events that have had a crash marker on this host.
    pub(super) watched: OrdSet<String>,
    /// Names the events that are left out, because the game has panicked at them on this host.
    left_out: OrdSet<String>,
    /// The number and the time of the events since the task last waited.
    batch: (usize, Duration),
    busy_until: Duration,
    /// How much of [`HostShared::cut_off_ms`] the timers have skipped.
    skipped_ms: u64,
    /// An order to move that waits for background work, and until when.
    departure: Option<(Box<Move>, oneshot::Sender<Error>, Duration)>,
}

impl Runner {
    /// Claims the room `id` and loads its save. The game will be told of its `arrival`, unless the
    /// room is new. A room that is being created is saved and listed before this returns.
    pub(super) async fn take(
        shared: Arc<HostShared>,
        id: &str,
        clock: RoomClock,
        inbox: Arc<Inbox>,
        arrival: Notice,
    ) -> Result<Self> {
        let refused = |text| Error::new(ErrorKind::Refused, text);
        let kind = Arc::clone(&shared.kind);
        let path = kind.path(id);
        let is_move = arrival != Notice::Created;
        let claim =
            kind.node.take_claim(&kind.claim_name(id), Claim::KEEP_FOR_EVER, is_move).await?;
        let claim = Arc::new(claim.ok_or_else(|| refused("another process has taken the room"))?);
        let mut stored = claim.saved().ok_or_else(|| refused("the room is gone"))?.clone();
        let mut save = Save::decode(&stored)?;
        let is_created = !is_move && save.is_new();
        // A room can be handed over before it has caught up.
        let is_behind = arrival != Notice::Moved || save.notices.contains(&Notice::Restored);
        let is_restored = is_behind && !is_created;
        let suspicion = crash_marker::judge(&kind, &mut save, &path, clock.now()).await;
        if claim.is_given_up() {
            save.annex.history.record_given_up(kind.rules.release, clock.now(), &path);
            stored = save.encode();
            save = Save::decode(&stored)?;
            claim.save(stored.clone()).await?;
        }
        let verdict = save.annex.history.check(kind.rules.release, shared.started);
        if suspicion == Suspicion::Marked {
            stored = save.encode();
        }
        if let Err(error) = verdict {
            claim.release(Some(stored)).await?;
            return Err(error);
        }
        let notice = if is_restored { Notice::Restored } else { Notice::Moved };
        let mut game =
            load(&shared, id, clock, (claim.epoch(), 0), Arc::clone(&inbox), &stored, notice)?;
        let has_work = is_restored && !game.core().is_finished;
        let mut runner = Self {
            saver: Saver::new(kind, Arc::clone(&claim), stored, clock.now()),
            gathering: has_work.then(|| Gathering::new(suspicion, clock.now())),
            is_arriving: true,
            watched: OrdSet::new(),
            left_out: OrdSet::new(),
            batch: (0, Duration::ZERO),
            busy_until: Duration::ZERO,
            skipped_ms: shared.cut_off_ms(),
            departure: None,
            shared,
            claim,
            path,
            game,
            inbox,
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
        let clock = self.game.core().clock;
        if let Some(step) = self.game.core().next_step(clock.now()) {
            self.handle_event(step, clock.now()).await?;
        }
        self.game.core().is_held = true;
        self.saver.begin_write(&mut *self.game, clock.now());
        self.await_write().await;
        self.check_saves()
    }

    /// Runs the room until it has finished, failed or moved, or its claim is lost.
    pub(super) async fn run(mut self, mailbox: &mut mpsc::Receiver<Mail>) -> Option<Finished> {
        // In this set, it is polled only when it has been woken, and not for each message.
        let mut lost = FuturesUnordered::from_iter([self.claim.lost()]);
        loop {
            let exit = tokio::select! {
                biased;
                _ = lost.next() => break,
                exit = self.play(mailbox).boxed() => exit,
            };
            self.await_write().await;
            match exit {
                Exit::Delete => return Some(self.delete().boxed().await),
                Exit::Fail(reason) => {
                    self.fail(&reason).boxed().await;
                    return None;
                }
                Exit::HandOver(order, failure) => {
                    self.skip_pause();
                    let error = self.hand_over(order).boxed().await.err()?;
                    self.inbox.set_activity(Activity::Other);
                    // The attempt has used up any request for a save.
                    self.saver.save_at = Some(Duration::ZERO);
                    let _nobody_waits = failure.send(error);
                }
            }
        }
        tracing::warn!(room = self.path, "this process has lost a room; its last save remains");
        listing::remove_stale(&self.shared.kind.node, self.path, self.claim.epoch());
        None
    }

    async fn play(&mut self, mailbox: &mut mpsc::Receiver<Mail>) -> Exit {
        let mut alarm = pin!(sleep(Duration::ZERO));
        while !self.is_over() {
            if let Err(reason) = self.advance().await {
                return if self.game.core().is_finished && self.check_saves().is_err() {
                    Exit::Delete
                } else {
                    Exit::Fail(reason)
                };
            }
            let core = self.game.core();
            let is_due = |until| core.work.count() == 0 || until <= core.clock.now();
            if let Some((order, failure, _)) = self.departure.take_if(|it| is_due(it.2)) {
                return Exit::HandOver(*order, failure);
            }
            let work = poll_fn(|context| {
                let work = self.poll_work(context, mailbox, alarm.as_mut());
                if work.is_pending() {
                    self.batch = (0, Duration::ZERO);
                }
                work
            });
            match work.await {
                Some(Mail::Relist) => self.saver.listed = None,
                Some(Mail::Stuck(reason)) => {
                    let earlier = self.saver.move_failure.replace(reason.clone());
                    if earlier.is_none() {
                        tracing::warn!(room = self.path, reason, "a room cannot move, and stays");
                        self.saver.listed = None;
                    }
                }
                Some(Mail::HandOver(order, failure)) if !self.waits_for_work() => {
                    return Exit::HandOver(*order, failure);
                }
                Some(Mail::HandOver(order, failure)) => self.await_work(order, failure),
                Some(Mail::Vacate(_)) if self.game.core().is_finished => return Exit::Delete,
                Some(Mail::Vacate(refusal)) => {
                    let _nobody_waits = refusal.send(());
                }
                None => {}
            }
        }
        Exit::Delete
    }

    /// A game that goes out of service has no time to wait, because all of its players are paused.
    fn waits_for_work(&mut self) -> bool {
        self.game.core().work.count() > 0
            && !self.shared.kind.node.game_server().is_out_of_service()
    }

    /// Puts a move off, because it would interrupt background work. One that can wait is refused.
    fn await_work(&mut self, order: Box<Move>, failure: oneshot::Sender<Error>) {
        let can_wait = order.successor.is_some() && matches!(order.reset, Reset::Never);
        if can_wait || self.departure.is_some() {
            let error = Error::new(ErrorKind::Unavailable, "it has background work");
            let _nobody_waits = failure.send(error);
        } else {
            let until = self.shared.work_deadline(self.game.core().clock.now());
            self.departure = Some((order, failure, until));
        }
    }

    /// Takes the time for which the host has paused its rooms out of the timers.
    fn skip_pause(&mut self) {
        let total = self.shared.cut_off_ms();
        let pause = total - std::mem::replace(&mut self.skipped_ms, total);
        let has_paused = pause > 0 && !self.shared.kind.rules.plays_when_cut_off;
        if has_paused && self.game.core().skip(Duration::from_millis(pause)) {
            self.saver.save_at = Some(Duration::ZERO);
        }
    }

    fn is_over(&mut self) -> bool {
        let core = self.game.core();
        core.is_finished && core.seats.is_empty()
    }

    fn is_paused(&self) -> bool {
        self.shared.is_cut_off() && !self.shared.kind.rules.plays_when_cut_off
    }

    /// Handles some events, and starts a write. Fails if the room cannot go on in this process.
    async fn advance(&mut self) -> Result<(), String> {
        let is_paused = self.is_paused();
        self.skip_pause();
        // The inbox has only just been read, so this saves a look at the clock.
        let mut now = self.game.core().schedule.read_at;
        if !is_paused {
            if let Some(suspicion) = self.game.core().end_reconnect_wait(now) {
                Box::pin(self.catch_up(suspicion)).await?;
                now = self.game.core().clock.now();
            }
            match self.gathering {
                Some(_) => Box::pin(self.catch_up_when_gathered()).await?,
                None => self.handle_events(&mut now).await?,
            }
        }
        self.check_saves()?;
        self.saver.begin_write(&mut *self.game, now);
        Ok(())
    }

    pub(super) fn check_saves(&mut self) -> Result<(), String> {
        let error = self.saver.dead_end(self.game.core());
        error.map_or(Ok(()), |error| Err(format!("it cannot be saved: {error}")))
    }

    /// Handles events up to the end of a batch, and keeps `now` up to date.
    async fn handle_events(&mut self, now: &mut Duration) -> Result<(), String> {
        let clock = self.game.core().clock;
        let mut has_sent = false;
        while self.batch.0 < BATCH_MAX && self.batch.1 <= BATCH_TIME_MAX && self.gathering.is_none()
        {
            let Some(step) = self.game.core().next_step(*now) else { return Ok(()) };
            if self.is_suspect(&step) {
                return Box::pin(self.handle_suspect(step)).await;
            }
            // The task that sends the last event's outputs may be waiting for this thread. But in a
            // busy process, one event for each turn would be fewer than the players send.
            if has_sent && *now >= self.busy_until {
                self.yield_turn(now).await;
            }
            let is_auth = matches!(step, Step::Auth(_));
            has_sent = self.handle_event(step, *now).await?;
            if has_sent {
                self.game.core().flush();
            }
            let began_at = std::mem::replace(now, clock.now());
            let time = now.saturating_sub(began_at);
            self.batch = (self.batch.0 + 1, self.batch.1 + time);
            if is_auth {
                self.game.core().schedule.owe_ticks(began_at..*now);
                self.note_auth(time);
            }
        }
        self.batch = (0, Duration::ZERO);
        self.yield_turn(now).await;
        Ok(())
    }

    async fn yield_turn(&mut self, now: &mut Duration) {
        tokio::task::yield_now().await;
        let before = std::mem::replace(now, self.game.core().clock.now());
        if *now > before + BATCH_TIME_MAX {
            self.busy_until = *now + BUSY_FOR;
        }
    }

    fn note_auth(&self, time: Duration) {
        let is_slow = time > SLOW_AUTH;
        let next = |count| (count < SLOW_AUTHS).then_some(if is_slow { count + 1 } else { 0 });
        let before = self.shared.slow_auths.try_update(Ordering::Relaxed, Ordering::Relaxed, next);
        if is_slow && before == Ok(SLOW_AUTHS - 1) {
            tracing::warn!(
                room = self.path,
                ?time,
                "Room::on_auth has held up a room; move what it waits for to Room::authenticate"
            );
        }
    }

    /// Returns `true` if the event has sent something. Fails if the game panics or takes too long,
    /// and the room cannot go on without the event.
    pub(super) async fn handle_event(&mut self, step: Step, now: Duration) -> Result<bool, String> {
        let rules = &self.shared.kind.rules;
        self.saver.note_event(&self.shared, now);
        let core = self.game.core();
        let mishap = core.name_mishap(&step);
        if let Some(event) = mishap.as_ref().filter(|it| self.left_out.contains(*it)) {
            tracing::warn!(room = self.path, event, "an event that has panicked is left out");
            return Ok(core.end_event());
        }
        let began_at = core.clock.instant(now).unwrap_or_else(Instant::now);
        self.inbox.set_activity(Activity::Computing(began_at, core.sender.map(|it| it.seat)));
        let outcome = {
            let mut event = AssertUnwindSafe(self.game.handle(step)).catch_unwind();
            // Most events never wait, and need no timer.
            match poll_immediate(&mut event).await {
                Some(outcome) => Ok(outcome),
                None => {
                    self.inbox.set_activity(Activity::Awaiting(began_at));
                    Box::pin(timeout(rules.event_timeout, event)).await
                }
            }
        };
        self.inbox.set_activity(Activity::Other);
        let reason = match outcome {
            Ok(Ok(outcome)) => {
                if let Err(error) = outcome {
                    tracing::warn!(room = self.path, %error, "an event has failed");
                }
                self.is_arriving = false;
                return Ok(self.game.core().end_event());
            }
            Ok(Err(panic)) => describe_panic(&*panic),
            Err(_) => {
                format!("an event has exceeded Room::EVENT_TIMEOUT of {:?}", rules.event_timeout)
            }
        };
        self.shared.note_failure();
        let sender = self.game.core().sender;
        if let Some(event) = mishap.filter(|_| self.left_out.len() < BARRED_MAX) {
            tracing::error!(room = self.path, event, reason, "a room goes back to its save");
            self.left_out.insert(event);
        } else if sender.is_some() {
            tracing::error!(
                room = self.path,
                reason,
                "a seat ends, and its room goes back to its save"
            );
        } else {
            return Err(reason);
        }
        Box::pin(self.await_write()).await;
        let old = self.game.core();
        let clock = old.clock;
        let stopped_at = old.stop_time(now);
        let inbox = Arc::clone(&old.inbox);
        let mut barred = std::mem::take(&mut old.barred);
        if let Some(sender) = sender {
            barred.truncate(BARRED_MAX - 1);
            barred.push_front((sender, shorten(reason)));
        }
        // Dropping the old game closes the channels. The seats return, and send their inputs again.
        let stored = &self.saver.stored;
        let game =
            load(&self.shared, &old.id, clock, old.last_output, inbox, stored, Notice::Restored);
        self.game = game.map_err(|error| error.to_string())?;
        self.game.core().barred = barred;
        self.game.core().phase = Phase::Stopped(stopped_at);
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
        let core = self.game.core();
        let _is_idle = self.saver.poll_write(context, core);
        if is_paused {
            core.restart_waits();
        }
        let clock = core.clock;
        let now = clock.now();
        core.exchange(context, now);
        if let Poll::Ready(Some(mail)) = mailbox.poll_recv(context) {
            return Poll::Ready(Some(mail));
        }
        let next_event = match &self.gathering {
            Some(gathering) if !is_paused && gathering.is_done(core) => Some(Duration::ZERO),
            None if !is_paused => core.next_work(now),
            _ => Some(now + PAUSE_CHECK_INTERVAL),
        };
        let departure = self.departure.as_ref().map(|(.., until)| *until);
        let next = next_event.into_iter().chain(self.saver.next_write(core)).chain(departure).min();
        let is_due = next.is_some_and(|time| time <= now);
        if is_due || self.saver.dead_end(core).is_some() || self.is_over() {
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
        self.saver.hurry();
        self.inbox.set_activity(Activity::Saving);
        poll_fn(|context| self.saver.poll_write(context, self.game.core())).await;
        self.inbox.set_activity(Activity::Other);
    }
}

/// Makes a game from the save `stored`. Unless it is new, its first event is `arrival`.
fn load(
    shared: &Arc<HostShared>,
    id: &str,
    clock: RoomClock,
    last_output: OutputId,
    inbox: Arc<Inbox>,
    stored: &[u8],
    arrival: Notice,
) -> Result<Box<dyn Game>> {
    let rules = &shared.kind.rules;
    let room = shared.kind.path(id);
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
    save.annex.history.crash_marker = None;
    save.annex.handed_over_at = None;
    let is_restored = arrival == Notice::Restored;
    if !save.is_new() && save.notices.first() != Some(&arrival) {
        save.notices.insert(0, arrival);
    }
    let mut core =
        RoomCore::restore(Arc::clone(shared), id.to_owned(), clock, last_output, inbox, save);
    core.arrive(is_restored);
    (rules.load)(&fitted.state, core)
}
