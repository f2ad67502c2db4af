//! Writes a game room's save and its row in the list of rooms to the cluster, while the room plays
//! on.
//!
//! Invariants: one write is under way at a time. A state that cannot be read back replaces no save.
//!
//! Each room serializes its state at its own time, so that this work is spread. Its write then
//! waits for the host's next *beat*, which comes every 50 ms, or 16 times per `SAVE_INTERVAL` if
//! that is more often (see `host_shared.rs`). The writes of one beat share log entries. A save for
//! which a player or the game waits is written at once.

use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::Bytes;
use futures_util::FutureExt;
use quorate_base::ids::FormationId;
use tokio::sync::oneshot;
use tokio::task::{JoinHandle, JoinSet};
use tokio::time::{sleep, timeout_at};

use super::failure::{History, PROBATION};
use super::fields;
use super::host_shared::HostShared;
use super::kind::Kind;
use super::listing::Entry;
use super::room_core::RoomCore;
use super::room_seat::RoomSeat;
use super::rules::Game;
use super::save::{Annex, Save};
use super::wire::OutputId;
use crate::api::{Error, ErrorKind, Result};
use crate::node::{Claim, DurableError, Node};

pub(super) const RETRY_DELAY: Duration = Duration::from_secs(1);
/// The timers stand still once outputs have waited this long for an upload, so that no player loses a
/// turn that the room has not shown.
const UPLOAD_PATIENCE: Duration = Duration::from_secs(3);
const UPLOAD_RETRY_DELAY: Duration = Duration::from_millis(200);
/// How long a room waits for a save that a full cluster refuses.
const FULL_TIMEOUT: Duration = Duration::from_secs(10);

/// The outcome of writing a room's save and its listing.
struct Written {
    /// The encoded save, if one was due.
    saved: Option<Result<Bytes>>,
    since: FormationId,
    began_at: Duration,
    /// Whether the save began after the game asked for one.
    ends_hold: bool,
    /// Whether the game or a seat waits for the save.
    is_awaited: bool,
    /// The cost of the inputs that it has for the first time.
    input_cost: usize,
    listed: Result<Entry>,
}

/// Returns `save` once the room may go on.
async fn write_save(
    kind: &Kind,
    claim: &Claim,
    save: Bytes,
    durable_since: Option<FormationId>,
) -> Result<Bytes> {
    claim.save(save.clone()).await?;
    if let Some(since) = durable_since {
        await_upload(&kind.node, Some(claim), since).await?;
    }
    Ok(save)
}

/// Waits until the saves so far would survive the loss of this machine, also while the store is down.
/// The loss of `claim` ends the wait.
pub(super) async fn await_upload(
    node: &Node,
    claim: Option<&Claim>,
    since: FormationId,
) -> Result<()> {
    loop {
        match node.consensus().await_slow_upload(since).await {
            // The node logs why.
            Err(DurableError::NotStored(_)) if !claim.is_some_and(Claim::is_lost) => {
                sleep(UPLOAD_RETRY_DELAY).await
            }
            outcome => return Ok(outcome?),
        }
    }
}

pub(super) struct Saver {
    kind: Arc<Kind>,
    claim: Arc<Claim>,
    /// The last save that has succeeded, to which a failure takes the room back.
    pub(super) stored: Bytes,
    arrived_at: Duration,
    /// When the next save is due, if anything is unsaved.
    pub(super) save_at: Option<Duration>,
    /// After a failure, no write begins before this time.
    retry_at: Duration,
    write: Option<JoinHandle<Written>>,
    /// The wait for an upload, which gives the last of the held outputs that are then safe.
    upload: JoinSet<Option<OutputId>>,
    /// From when that wait is yet to be taken out of the timers.
    stalls_at: Duration,
    /// The formation in which the last save began that has succeeded.
    saved_in: FormationId,
    /// Dropping this ends the wait of that write for the saves of other rooms.
    batching: Option<oneshot::Sender<()>>,
    /// Whether an event has come since the last save began.
    is_dirty: bool,
    /// What is listed, or `None` if that must be written.
    pub(super) listed: Option<Entry>,
    save_failure: Option<Error>,
    /// When the room stops waiting for a save that is refused.
    gives_up_at: Option<Duration>,
    pub(super) move_failure: Option<String>,
}

impl Saver {
    pub(super) fn new(kind: Arc<Kind>, claim: Arc<Claim>, stored: Bytes, now: Duration) -> Self {
        Self {
            saved_in: kind.node.serving_formation(),
            kind,
            claim,
            stored,
            arrived_at: now,
            save_at: None,
            retry_at: Duration::ZERO,
            write: None,
            upload: JoinSet::new(),
            stalls_at: now,
            batching: None,
            is_dirty: false,
            listed: None,
            save_failure: None,
            gives_up_at: None,
            move_failure: None,
        }
    }

    /// Has the room saved within `Room::SAVE_INTERVAL` of an event at `now`.
    pub(super) fn note_event(&mut self, shared: &HostShared, now: Duration) {
        if !std::mem::replace(&mut self.is_dirty, true) {
            let due = now.saturating_add(self.kind.rules.save_interval - shared.save_beat());
            self.save_at = Some(self.save_at.map_or(due, |at| at.min(due)));
        }
    }

    /// Lets a write begin at once that waits for those of other rooms.
    pub(super) fn hurry(&mut self) {
        self.batching = None;
    }

    pub(super) fn next_write(&self, core: &RoomCore) -> Option<Duration> {
        let is_urgent = self.listed.is_none() || core.needs_save();
        let due = if is_urgent { Duration::ZERO } else { self.save_at? };
        self.write.is_none().then_some(due.max(self.retry_at))
    }

    /// Returns why the room cannot go on, if it waits for a save that will not succeed.
    pub(super) fn dead_end(&self, core: &RoomCore) -> Option<&Error> {
        let is_over = self.gives_up_at.is_some_and(|at| core.is_finished || at <= core.clock.now());
        self.save_failure.as_ref().filter(|_| is_over && core.needs_save() && self.write.is_none())
    }

    pub(super) fn snapshot(&self, game: &mut dyn Game) -> Result<Save> {
        let rules = &self.kind.rules;
        // A room whose state cannot be saved must still be able to finish.
        if game.core().is_finished {
            let stored = Save::decode(&self.stored)?;
            let mut save = game.core().begin_save(stored.state);
            save.annex = Annex { holds_outputs: save.annex.holds_outputs, ..stored.annex };
            save.annex.history = History::default();
            return Ok(save);
        }
        let state = game.state()?;
        // A type may write what it cannot read, as when it skips a field that has no default.
        (rules.check)(&state)
            .map_err(|error| Error::conversion(format!("its JSON does not read back: {error}")))?;
        let core = game.core();
        let lost = fields::take_outdated(&mut core.annex.unknown, &state)?;
        if !lost.is_empty() {
            let room = self.kind.path(&core.id);
            let fields = fields::describe(&lost);
            tracing::warn!(
                room,
                fields,
                "unknown fields are dropped, because their object has changed"
            );
        }
        let now = core.clock.now();
        // A restore extends the kept places, so a panic at the end of one comes again that late.
        let has_places = core.annex.roster.kept_places() > 0;
        let wait = if has_places { self.kind.rules.reconnection_timeout } else { Duration::ZERO };
        if now > (self.arrived_at + PROBATION).saturating_add(wait) {
            core.annex.history.forget(now);
        }
        Ok(core.begin_save(state))
    }

    /// Starts to write the save and the listing, as far as they are due.
    pub(super) fn begin_write(&mut self, game: &mut dyn Game, now: Duration) {
        let core = game.core();
        if self.next_write(core).is_none_or(|time| time > now) {
            return;
        }
        let failure =
            self.save_failure.as_ref().map(|error| format!("it cannot be saved: {error}"));
        let entry = Entry::of(core, failure.or_else(|| self.move_failure.clone()));
        let id = core.id.clone();
        let ends_hold = core.is_held;
        // Read first, because a recovery right after the save could undo it.
        let since = core.node.serving_formation();
        let durable_since = core.needs_durable_save.then_some(since);
        let is_awaited = core.needs_save();
        let input_cost = core.unsaved_input_cost;
        let beat = (!is_awaited && self.listed.is_some()).then(|| core.shared.next_save_beat());
        let (batching, hurried) = oneshot::channel();
        self.batching = Some(batching);
        let mut snapshot = None;
        if core.needs_save() || self.save_at.is_some_and(|time| time <= now) {
            self.save_at = core.next_stamp(now);
            self.is_dirty = false;
            core.hold.begin_save(core.last_output);
            snapshot = Some(self.snapshot(game).map(Save::encode));
        }
        let before = self.listed.clone();
        let claim = Arc::clone(&self.claim);
        let kind = Arc::clone(&self.kind);
        self.write = Some(self.kind.node.task("save of a room").spawn(async move {
            if let Some(beat) = beat {
                let _is_hurried = timeout_at(beat, hurried).await.is_ok();
            }
            let saved = match snapshot {
                Some(Ok(save)) => Some(write_save(&kind, &claim, save, durable_since).await),
                unsaved => unsaved,
            };
            let listed = match entry {
                Ok(entry) if !claim.is_lost() => {
                    entry.write(&kind, &id, before.as_ref()).await.map(|()| entry)
                }
                entry => entry,
            };
            Written { saved, since, began_at: now, ends_hold, is_awaited, input_cost, listed }
        }));
    }

    /// Is ready when no write is under way.
    pub(super) fn poll_write(
        &mut self,
        context: &mut Context<'_>,
        core: &mut RoomCore,
    ) -> Poll<()> {
        if core.needs_save() {
            self.hurry();
        }
        if let Some(write) = &mut self.write
            && let Poll::Ready(written) = write.poll_unpin(context)
        {
            self.write = None;
            // The task is cancelled only when the runtime shuts down.
            if let Ok(written) = written {
                self.end_write(written, core);
            }
        }
        self.release_outputs(context, core);
        if self.write.is_some() { Poll::Pending } else { Poll::Ready(()) }
    }

    /// Releases the held outputs whose save is safe. Joins and later saves do not wait for that.
    fn release_outputs(&mut self, context: &mut Context<'_>, core: &mut RoomCore) {
        if !self.upload.is_empty()
            && let Some(stall) = core.clock.now().checked_sub(self.stalls_at)
        {
            self.stalls_at += stall;
            core.skip(stall);
        }
        while let Some(last) = core.hold.awaits_upload() {
            if !core.node.needs_upload() {
                self.upload = JoinSet::new();
                return core.hold.release(last);
            }
            if self.upload.is_empty() {
                let (node, claim) = (core.node.clone(), Arc::clone(&self.claim));
                let since = self.saved_in;
                self.stalls_at = core.clock.now() + UPLOAD_PATIENCE;
                let upload = async move {
                    await_upload(&node, Some(&claim), since).await.ok().map(|()| last)
                };
                self.upload.spawn(core.node.task("upload of a room").watch(upload));
            }
            match self.upload.poll_join_next(context) {
                Poll::Ready(Some(Ok(Some(safe)))) => core.hold.release(safe),
                Poll::Ready(_) => core.hold.forget_saves(),
                Poll::Pending => return,
            }
        }
    }

    fn end_write(&mut self, written: Written, core: &mut RoomCore) {
        let Written { saved, since, began_at, ends_hold, is_awaited, input_cost, listed } = written;
        let now = core.clock.now();
        let room = self.kind.path(&core.id);
        if let Err(error) = &listed {
            tracing::warn!(room, %error, "a room is not listed");
            self.retry_at = now + RETRY_DELAY;
        }
        self.listed = listed.ok();
        match saved {
            Some(Ok(save)) => {
                (self.stored, self.saved_in) = (save, since);
                core.seats.iter_mut().for_each(RoomSeat::confirm_save);
                core.hold.end_save(true);
                if ends_hold && core.needs_durable_save {
                    core.hold.release(core.last_output);
                    self.upload = JoinSet::new();
                    core.skip(now.saturating_sub(began_at + UPLOAD_PATIENCE));
                }
                core.is_held &= !ends_hold;
                core.needs_durable_save &= !ends_hold;
                self.gives_up_at = None;
                if self.save_failure.take().is_some() {
                    self.listed = None;
                }
            }
            Some(Err(error)) => {
                core.hold.end_save(false);
                if self.save_failure.is_none() {
                    tracing::warn!(room, %error, "a room is not saved");
                }
                // A later event may repair the state, but a room that waits for a save gets none.
                self.gives_up_at = match (error.kind(), error.code()) {
                    _ if !is_awaited => None,
                    (ErrorKind::Refused, Some("OOM")) => {
                        self.gives_up_at.or(Some(now + FULL_TIMEOUT))
                    }
                    (ErrorKind::Refused | ErrorKind::Conversion, _) => Some(now),
                    _ => None,
                };
                core.has_seat_change |= core.seats.iter().any(RoomSeat::waits_for_save);
                core.unsaved_input_cost = core.unsaved_input_cost.max(input_cost);
                self.save_failure = Some(error);
                self.retry_at = now + RETRY_DELAY;
                self.save_at = Some(self.retry_at);
            }
            None => {}
        }
    }
}
