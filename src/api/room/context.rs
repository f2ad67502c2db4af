//! The API that a game's room uses while it handles an event: sending to players, timers,
//! background work, saving and finishing.

use std::any::{Any, type_name};
use std::marker::PhantomData;
use std::sync::Arc;
use std::time::Duration;

use serde::Serialize;
use serde::de::DeserializeOwned;

use super::game::Room;
use super::room_core::{Audience, RoomCore};
use super::rules::from_json;
use super::wire::check_message;
use super::work::Outcome;
use crate::api::{Arg, Error, ErrorKind, Json, Result};
use crate::node::Node;

/// A room's players, timers and listing. All of them move with the room.
#[derive(Debug)]
pub struct Context<R> {
    pub(super) core: RoomCore,
    room: PhantomData<fn() -> R>,
}

impl<R: Room> Context<R> {
    pub(super) const fn new(core: RoomCore) -> Self {
        Self { core, room: PhantomData }
    }

    /// Returns the room's id.
    #[must_use]
    pub fn id(&self) -> &str {
        &self.core.id
    }

    /// Returns the node on which the room runs now.
    #[must_use]
    pub const fn node(&self) -> &Node {
        &self.core.node
    }

    /// Returns a fencing token, which grows each time that a process takes the room. Pass it to a
    /// database, so that it can reject the writes of a former host.
    #[must_use]
    pub const fn epoch(&self) -> u64 {
        self.core.last_output.0
    }

    /// Returns what this process has passed to [`Node::rooms_with`].
    ///
    /// # Errors
    /// Fails if that is no `T`.
    pub fn resources<T: Any + Send + Sync>(&self) -> Result<Arc<T>> {
        self.core.shared.resources()
    }

    /// Returns the options of the player who joins, in [`Room::on_auth`], `Joined` and
    /// `Reconnected`. In other events, and for a join without options, they are `null`.
    ///
    /// # Errors
    /// Fails if they are no `T`.
    pub fn options<T: DeserializeOwned>(&self) -> Result<T> {
        from_json(self.core.options.as_deref().unwrap_or(b"null"))
    }

    /// Returns the players who have a seat, in the order in which they joined.
    #[must_use]
    pub fn players(&self) -> Vec<String> {
        self.core.players().map(str::to_owned).collect()
    }

    /// Sends `output` to `player`, if that player has a seat.
    ///
    /// # Errors
    /// Fails if `output` cannot be written as JSON or exceeds 256 KiB, or if this event would send
    /// more than 4 MiB to the player.
    pub fn send(&mut self, player: &str, output: &R::Output) -> Result<()> {
        self.core.send(Audience::Player(player), Json(output).to_bytes()?)
    }

    /// Sends `output` to all players.
    ///
    /// # Errors
    /// See [`Context::send`].
    pub fn broadcast(&mut self, output: &R::Output) -> Result<()> {
        self.core.send(Audience::All, Json(output).to_bytes()?)
    }

    /// Sends `output` to all players but `player`.
    ///
    /// # Errors
    /// See [`Context::send`].
    pub fn broadcast_except(&mut self, player: &str, output: &R::Output) -> Result<()> {
        self.core.send(Audience::AllExcept(player), Json(output).to_bytes()?)
    }

    /// Sends `output` to the sender of the call or the input that is being handled. Does nothing in
    /// an event without a sender.
    ///
    /// # Errors
    /// See [`Context::send`].
    pub fn reply(&mut self, output: &R::Output) -> Result<()> {
        self.core.send(Audience::Sender, Json(output).to_bytes()?)
    }

    /// Ends the seat of `player`, who still receives the outputs sent so far. A player who has
    /// dropped loses the place.
    pub fn dismiss(&mut self, player: &str) {
        self.core.dismiss(player);
    }

    /// Refuses further players with the code `LOCKED`, and hides the room from
    /// [`Rooms::join_or_create`](super::Rooms::join_or_create). Players can still reconnect.
    pub const fn lock(&mut self) {
        self.core.set_locked(true);
    }

    /// Undoes [`Context::lock`].
    pub const fn unlock(&mut self) {
        self.core.set_locked(false);
    }

    /// Sets the timer `name` to fire once. This replaces a timer of the same name.
    pub fn after(&mut self, name: &str, delay: Duration) {
        self.core.set_timer(name, delay, false);
    }

    /// Sets the timer `name` to fire repeatedly, at most once a millisecond. Missed ticks are
    /// skipped.
    pub fn every(&mut self, name: &str, period: Duration) {
        self.core.set_timer(name, period, true);
    }

    /// Removes the timer `name`, if it is set.
    pub fn cancel(&mut self, name: &str) {
        self.core.timers.remove(name);
    }

    /// Returns the time until the timer `name` fires, if it is set.
    #[must_use]
    pub fn remaining(&self, name: &str) -> Option<Duration> {
        self.core.timers.get(name).map(|timer| timer.due.saturating_sub(self.core.time()))
    }

    /// Runs `work` while the room plays on. Each call leads to one
    /// [`Event::Done`](super::Event::Done) with this `name`, also if the work fails or is cancelled
    /// by a move or a crash. If the room finishes first, the work goes on without an event.
    ///
    /// # Errors
    /// Fails if the room has 1,024 such tasks already.
    pub fn spawn<T: Any + Send + Sync>(
        &mut self,
        name: &str,
        work: impl Future<Output = Result<T>> + Send + 'static,
    ) -> Result<()> {
        self.core.start_work(name, Box::pin(async { Outcome::Ok(Box::new(work.await?)) }))
    }

    /// Takes the result of the background work, in [`Event::Done`](super::Event::Done).
    ///
    /// # Errors
    /// Returns the work's own error, or one with the [code](Error::code) `FAILED` after its panic, or
    /// `INTERRUPTED` if the room has moved or was restored meanwhile. Also fails if the result is no
    /// `T`, or there is none.
    pub fn result<T: Any>(&mut self) -> Result<T> {
        let missing =
            || Error::new(ErrorKind::Invalid, "a result can be taken once, in Event::Done");
        let value = self.core.work.outcome.take().ok_or_else(missing)??;
        value.downcast().map(|value| *value).map_err(|_| {
            Error::conversion(format!("the result of the work is no {}", type_name::<T>()))
        })
    }

    /// Sets what the room's [`Listing`](super::Listing) shows from the next save on.
    ///
    /// # Errors
    /// Fails if `metadata` cannot be written as JSON, or exceeds 256 KiB.
    pub fn set_metadata(&mut self, metadata: &impl Serialize) -> Result<()> {
        self.core.metadata = check_message(Json(metadata).to_bytes()?)?;
        Ok(())
    }

    /// Saves the room after this event. The event's outputs and all later events wait for the
    /// save, so a crash cannot undo what a player has seen of it.
    ///
    /// On a single machine with a store, they also wait for an upload, even a slow one. If the
    /// store fails, the room plays on, and the node logs a warning.
    pub const fn save(&mut self) {
        self.core.needs_durable_save = true;
        self.core.is_held = true;
    }

    /// Ends the room after this event. Its players receive the event's outputs, and then its save
    /// is deleted.
    pub fn finish(&mut self) {
        self.save();
        self.core.is_last_event = true;
    }
}
