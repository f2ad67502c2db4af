//! The ways in which a game room stops running on this process: it is handed to another process,
//! goes back to its last save after a failure, or has finished and is deleted.
//!
//! A host owns a room through a *claim*, a cluster-wide lock that also holds the save. Invariant:
//! no event is handled between the save that a successor has accepted and the release of the claim.

use std::future::poll_fn;
use std::task::Poll;
use std::time::Duration;

use bytes::Bytes;
use tokio::sync::oneshot;
use tokio::time::{sleep, timeout};

use super::activity::Activity;
use super::failure::{OF_WHOLE_ROOM, TRIES_MAX};
use super::listing::{self, Entry};
use super::placement::{Offer, Successor};
use super::room_seat::RoomSeat;
use super::rules::Game;
use super::runner::Runner;
use super::save::{Notice, Save};
use super::saver::{RETRY_DELAY, await_upload};
use super::wire::{Ending, shorten};
use crate::api::{Error, ErrorKind, Result};
use crate::node::Claim;

/// How long the seats of a deleted room have to receive their last outputs.
const FAREWELL_TIMEOUT: Duration = Duration::from_secs(30);

/// Why a room stops playing.
pub(super) enum Exit {
    Delete,
    Fail(String),
    HandOver(Move, oneshot::Sender<Error>),
}

/// An order to give a room up.
pub(super) struct Move {
    /// Without one, the room is left saved for a later process.
    pub(super) successor: Option<Successor>,
    pub(super) reset: Reset,
}

/// When a room that cannot be saved goes back to its last save, instead of staying.
#[derive(Clone, Copy)]
pub(super) enum Reset {
    Never,
    /// A full cluster may soon have space again.
    UnlessFull,
    Always,
}

/// A deleted room, whose seats may not have heard of its end.
pub(super) struct Finished(Box<dyn Game>);

impl Finished {
    pub(super) async fn see_off(mut self) {
        let core = self.0.core();
        if core.hold.is_active()
            && await_upload(&core.node, None, core.node.serving_formation()).await.is_err()
        {
            return;
        }
        core.is_held = false;
        core.hold.release(core.last_output);
        core.seats.iter_mut().for_each(RoomSeat::confirm_all);
        let serve = poll_fn(|context| {
            core.exchange(context, core.clock.now());
            let is_done = !core.seats.iter().any(RoomSeat::is_connected);
            if is_done { Poll::Ready(()) } else { Poll::Pending }
        });
        // A seat that misses the end finds no room, and reports that.
        let _is_done = timeout(FAREWELL_TIMEOUT, serve).await.is_ok();
    }
}

impl Runner {
    /// Releases the room with its present state. The room is paused meanwhile.
    pub(super) async fn hand_over(&mut self, Move { mut successor, reset }: Move) -> Result<()> {
        let node = &self.shared.kind.node;
        let core = self.game.core();
        let is_behind = core.reconnect_wait.is_some();
        let has_players =
            core.seats.iter().any(RoomSeat::is_player) || core.annex.roster.kept_places() > 0;
        let handed_over_at =
            (has_players && node.game_server().is_out_of_service() && !node.life().is_leaving())
                .then(|| core.clock.now());
        let mut stored = self.saver.snapshot(&mut *self.game).map(|mut save| {
            if is_behind && !save.notices.contains(&Notice::Restored) {
                save.notices.insert(0, Notice::Restored);
            }
            save.has_successor = successor.is_some();
            save.annex.handed_over_at = handed_over_at;
            save.annex.history.restored_at.take_if(|_| successor.is_none());
            save.encode()
        });
        if let (Ok(save), Some(successor)) = (&stored, &mut successor)
            && !successor.runs(self.shared.kind.rules.release)
        {
            // It has accepted an earlier save, and may be unable to read this one.
            let id = self.game.core().id.clone();
            let mut offer = Offer { id: &id, save: save.clone(), is_stored: false };
            offer.is_stored = offer.is_large();
            match if offer.is_stored { self.claim.save(save.clone()).await } else { Ok(()) } {
                Ok(()) => drop(successor.offer(&offer).await?),
                Err(error) => stored = Err(error.into()),
            }
        }
        self.inbox.set_activity(Activity::Saving);
        let released = match stored {
            Ok(save) => release(&self.claim, Some(save)).await,
            Err(error) => Err(error),
        };
        if let Err(error) = released {
            let resets = match reset {
                Reset::Never => false,
                Reset::UnlessFull => error.code() != Some("OOM"),
                Reset::Always => true,
            };
            if !resets || !matches!(error.kind(), ErrorKind::Refused | ErrorKind::Conversion) {
                return Err(error);
            }
            tracing::error!(room = self.path, %error, "a room goes back to its last save");
            return release(&self.claim, None).await;
        }
        self.inbox.set_activity(Activity::Other);
        let core = self.game.core();
        for seat in &mut core.seats {
            seat.confirm_save();
            seat.redirect(successor.as_ref().map(Successor::node), core.clock, core.hold.limit());
        }
        if let Some(successor) = successor {
            let _is_left_to_recovery = successor.start(&self.path, Notice::Moved).await.is_err();
        }
        Ok(())
    }

    /// Releases the room with its last save, in which the failure is recorded.
    pub(super) async fn fail(&mut self, reason: &str) {
        tracing::error!(room = self.path, reason, "a room has failed; its last save remains");
        self.shared.note_failure();
        self.unlist().await;
        let Ok(mut save) = Save::decode(&self.saver.stored) else { return };
        let rules = self.shared.kind.rules;
        let now = self.game.core().clock.now();
        let reason = shorten(reason);
        // The creator of a new room looks for another host itself.
        save.has_successor = save.is_new();
        save.annex.history.record(rules.release, now, false, &reason);
        let history = &save.annex.history;
        let is_untried = |release: u64| history.count(release) == 0;
        // The seats of a room that cannot even start wait for a rollback.
        let mut ends_seats = !self.is_arriving && history.count(rules.release) >= TRIES_MAX - 1;
        if ends_seats && let Ok(hosts) = self.shared.kind.read_hosts().await {
            ends_seats =
                !hosts.values().any(|host| host.release.is_some_and(|it| is_untried(it.id)));
        }
        let reason = format!("{reason}{OF_WHOLE_ROOM}");
        if ends_seats {
            save.fail_seats(|_| true, &reason, now, rules.reconnection_timeout);
        }
        if let Err(error) = release(&self.claim, Some(save.encode())).await {
            // Nothing would count the tries, so the seats must not send their inputs again.
            ends_seats |= error.kind() == ErrorKind::Refused;
            sleep(RETRY_DELAY).await;
        }
        for seat in self.game.core().seats.drain(..).filter(|_| ends_seats) {
            seat.refuse(Ending::Failed(reason.clone()));
        }
    }

    pub(super) async fn delete(mut self) -> Finished {
        // The row goes first, while no new room can have this id.
        self.unlist().await;
        while let Err(error) = self.claim.finish().await
            && !self.claim.is_lost()
        {
            tracing::warn!(room = self.path, %error, "a finished room is not deleted yet");
            sleep(RETRY_DELAY).await;
        }
        Finished(self.game)
    }

    async fn unlist(&mut self) {
        let core = self.game.core();
        let kind = &self.shared.kind;
        let removal = Entry::absent(core);
        if removal.write(kind, &core.id, self.saver.listed.as_ref()).await.is_err() {
            listing::remove_stale(&kind.node, self.path.clone(), self.claim.epoch());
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
        // A refusal is an answer of the cluster, in which the claim is therefore still held.
        if !is_in_doubt || claim.is_lost() || error.kind() == ErrorKind::Refused {
            return Err(error);
        }
        sleep(RETRY_DELAY).await;
    }
    Ok(())
}
