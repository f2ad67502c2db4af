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
///
/// A room acts through its context while it handles an event. The outputs that it sends leave once
/// that event has been handled.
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
    ///
    /// The room gets `Event::Left` without a `Dropped`. To keep the player from joining again,
    /// refuse the join in `Room::on_auth`.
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
    ///
    /// Timers are saved, and stand still while the room is down. See "Timers" in the module's
    /// documentation.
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

    /// Runs `work` in the background, while the room plays on. Use it to ask a database or another
    /// service.
    ///
    /// Each call leads to one [`Event::Done`](super::Event::Done) with this `name`, also if the
    /// work fails or is cancelled by a move or a crash. Names may repeat. In that event,
    /// `Context::result` returns the outcome:
    ///
    /// | the work | the result |
    /// |---|---|
    /// | returns | Its value or its error. |
    /// | panics | An error with the code `FAILED`. The room is not affected. |
    /// | still runs 2 s after its host has begun to hand rooms over, or at a hand-over through the store | The work is cancelled. On the next host, the result is an error with the code `INTERRUPTED`. |
    /// | was running at the save from which the room is restored | `INTERRUPTED` too, even if the work has ended since. |
    ///
    /// Interrupted work may have taken effect, and an event that runs again after a crash starts
    /// its work again. So make the work safe to repeat.
    ///
    /// If the room finishes first, the work goes on without an event, but a process that stops does
    /// not wait for it. Await a write in `Room::handle` if the room must not end without it.
    ///
    /// ```rust
    /// use quorate::room::{Context, Event, Join, Room};
    ///
    /// #[derive(Debug)]
    /// struct BankError;
    ///
    /// impl From<BankError> for quorate::Error {
    ///     fn from(error: BankError) -> Self {
    ///         Self::game(format!("{error:?}"))
    ///     }
    /// }
    ///
    /// async fn balance(_account: &str) -> Result<u64, BankError> {
    ///     Ok(100)
    /// }
    ///
    /// #[derive(serde::Serialize, serde::Deserialize)]
    /// struct Casino {}
    ///
    /// impl Room for Casino {
    ///     type Input = ();
    ///     type Output = String;
    ///
    ///     async fn authenticate(join: &mut Join) -> Result<(), String> {
    ///         match balance(join.player()).await {
    ///             Ok(0) => Err("you have no gold".to_owned()),
    ///             Ok(_) => Ok(()),
    ///             Err(error) => Err(join.try_later(format!("{error:?}"))),
    ///         }
    ///     }
    ///
    ///     async fn handle(&mut self, room: &mut Context<Self>, event: Event<()>) -> quorate::Result<()> {
    ///         match event {
    ///             Event::Input(player, ()) => {
    ///                 let account = player.clone();
    ///                 room.spawn(&player, async move { Ok(balance(&account).await?) })
    ///             }
    ///             Event::Done(player) => match room.result::<u64>() {
    ///                 Ok(gold) => room.send(&player, &format!("you have {gold} gold")),
    ///                 Err(_) => room.send(&player, &"please ask again".to_owned()),
    ///             },
    ///             _ => Ok(()),
    ///         }
    ///     }
    /// }
    /// ```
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

    /// Saves the room after this event. The event's outputs and all later events wait for the save,
    /// so a crash cannot undo what a player has seen of it.
    ///
    /// On a single machine with a store, they also wait for an upload, so do not call this on every
    /// tick. While that store is down, the room stands still.
    pub const fn save(&mut self) {
        self.core.needs_durable_save = true;
        self.core.is_held = true;
    }

    /// Ends the room after this event. The room is first saved as by `Context::save`, and its
    /// players receive the event's outputs. Then all seats are closed, and the save is deleted.
    ///
    /// The room's id can be used again at once.
    pub fn finish(&mut self) {
        self.save();
        self.core.is_last_event = true;
    }
}
