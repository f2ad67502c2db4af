//! The trait that a game implements, and the adapter that hides its types from the runner.

use std::any::Any;
use std::marker::PhantomData;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use serde::Serialize;
use serde::de::DeserializeOwned;

use super::save::Notice;
use super::stage::{Stage, Step};
use super::wire::{Ending, check_message};
use crate::api::{Arg, Error, Json, Result};
use crate::node::Node;

/// The state and the rules of one kind of room. The value itself is what is saved, as JSON.
pub trait Room: Serialize + DeserializeOwned + Send + 'static {
    /// What a player sends to the room.
    type Input: Serialize + DeserializeOwned + Send;
    /// What the room sends to a player.
    type Output: Serialize + DeserializeOwned;

    /// How soon after an event the room is saved. A crash takes the room back to its last save.
    const SAVE_INTERVAL: Duration = Duration::from_secs(1);
    /// How long the room keeps a seat whose process has dropped out of the cluster. A seat whose
    /// process is still in it is kept however slow it is.
    const SEAT_TIMEOUT: Duration = Duration::from_secs(15);

    /// Handles one event. Until this returns, the room gets no other event, sends nothing, and is
    /// neither saved nor moved. The call is cancelled if this process loses the room.
    ///
    /// # Errors
    /// An error is logged. The room goes on, with the changes made up to that point.
    ///
    /// # Panics
    /// A panic deletes the room, and its seats end with the code `FAILED`. After a panic in
    /// [`Event::Moved`] or [`Event::Restored`], the save stays and is offered to the hosts again.
    fn handle(
        &mut self,
        room: &mut Context<Self>,
        event: Event<Self::Input>,
    ) -> impl Future<Output = Result<()>> + Send;
}

/// Something that happens to a room.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Event<I> {
    /// The first event of a room.
    Created,
    /// The room was handed over to this process, and has lost nothing.
    Moved,
    /// The room continues from its last save. Players may have seen a later state, so send them
    /// the present one. Their inputs since that save follow.
    Restored,
    /// This player has taken a seat.
    Joined(String),
    /// This player has sent an input.
    Input(String, I),
    /// This player's seat has ended. One follows each `Joined`, unless the room finishes first.
    Left(String),
    /// The timer of this name is due.
    Timer(String),
}

/// A room's players, timers and listing. All of them move with the room.
#[derive(Debug)]
pub struct Context<R> {
    stage: Stage,
    room: PhantomData<fn() -> R>,
}

impl<R: Room> Context<R> {
    /// Returns the room's id.
    #[must_use]
    pub fn id(&self) -> &str {
        &self.stage.id
    }

    /// Returns the node on which the room runs now.
    #[must_use]
    pub const fn node(&self) -> &Node {
        &self.stage.node
    }

    /// Returns the players who have a seat, in the order in which they joined.
    #[must_use]
    pub fn players(&self) -> Vec<String> {
        self.stage.players().map(str::to_owned).collect()
    }

    /// Sends `output` to `player`, if that player has a seat.
    ///
    /// # Errors
    /// Fails if `output` cannot be written as JSON, or exceeds 256 KiB.
    pub fn send(&mut self, player: &str, output: &R::Output) -> Result<()> {
        self.stage.send(Some(player), Json(output).to_bytes()?)
    }

    /// Sends `output` to all players.
    ///
    /// # Errors
    /// See [`Context::send`].
    pub fn broadcast(&mut self, output: &R::Output) -> Result<()> {
        self.stage.send(None, Json(output).to_bytes()?)
    }

    /// Ends the seat of `player`, who still receives the outputs sent so far.
    pub fn dismiss(&mut self, player: &str) {
        self.stage.dismiss(player, Ending::Done);
    }

    /// Sets the timer `name` to fire once. This replaces a timer of the same name.
    pub fn after(&mut self, name: &str, delay: Duration) {
        self.stage.set_timer(name, delay, false);
    }

    /// Sets the timer `name` to fire repeatedly, at most once a millisecond. Missed ticks are
    /// skipped.
    pub fn every(&mut self, name: &str, period: Duration) {
        self.stage.set_timer(name, period, true);
    }

    /// Removes the timer `name`, if it is set.
    pub fn cancel(&mut self, name: &str) {
        self.stage.cancel_timer(name);
    }

    /// Sets what the room's [`Listing`](super::Listing) shows from the next save on.
    ///
    /// # Errors
    /// See [`Context::send`].
    pub fn set_metadata(&mut self, metadata: &impl Serialize) -> Result<()> {
        self.stage.metadata = check_message(Json(metadata).to_bytes()?)?;
        Ok(())
    }

    /// Saves the room after this event. The event's outputs and all later events wait for the
    /// save, so a crash cannot undo what a player has seen of it.
    pub const fn save(&mut self) {
        self.stage.is_held = true;
    }

    /// Ends the room after this event. Its players receive the outputs sent so far, and then its
    /// save is deleted.
    pub fn finish(&mut self) {
        self.stage.finish(&Ending::Done);
    }
}

/// A running [`Room`] of any type.
pub(super) trait Game: Send {
    fn stage(&mut self) -> &mut Stage;

    fn state(&self) -> Result<Bytes>;

    fn handle(&mut self, step: Step) -> BoxFuture<'_, Result<()>>;
}

impl<R: Room> Game for (R, Context<R>) {
    fn stage(&mut self) -> &mut Stage {
        &mut self.1.stage
    }

    fn state(&self) -> Result<Bytes> {
        contain(|| Json(&self.0).to_bytes())
    }

    fn handle(&mut self, step: Step) -> BoxFuture<'_, Result<()>> {
        let (room, context) = self;
        Box::pin(async move {
            let event = match step {
                Step::Notice(Notice::Created) => Event::Created,
                Step::Notice(Notice::Moved) => Event::Moved,
                Step::Notice(Notice::Restored) => Event::Restored,
                Step::Notice(Notice::Left(player)) => Event::Left(player),
                Step::Joined(player) => Event::Joined(player),
                Step::Timer(name) => Event::Timer(name),
                Step::Input(player, json) => match from_json(&json) {
                    Ok(input) => Event::Input(player, input),
                    Err(error) => {
                        context.stage.dismiss(&player, Ending::Unreadable(error.to_string()));
                        return Err(error);
                    }
                },
            };
            room.handle(context, event).await
        })
    }
}

type Load = fn(&[u8], Stage) -> Result<Box<dyn Game>>;

/// What a host needs to know of a [`Room`] type.
#[derive(Clone, Copy)]
pub(super) struct Rules {
    /// Fails if the type cannot be read from this JSON.
    pub(super) check: fn(&[u8]) -> Result<()>,
    pub(super) load: Load,
    pub(super) save_interval: Duration,
    pub(super) seat_timeout: Duration,
}

impl Rules {
    pub(super) fn of<R: Room>() -> Self {
        Self {
            check: |json| from_json::<R>(json).map(drop),
            load: |json, stage| {
                Ok(Box::new((from_json::<R>(json)?, Context::<R> { stage, room: PhantomData })))
            },
            save_interval: R::SAVE_INTERVAL,
            seat_timeout: R::SEAT_TIMEOUT,
        }
    }
}

pub(super) fn from_json<T: DeserializeOwned>(json: &[u8]) -> Result<T> {
    let name = std::any::type_name::<T>();
    contain(|| {
        serde_json::from_slice(json)
            .map_err(|error| Error::conversion(format!("cannot read {name}: {error}")))
    })
}

/// Turns a panic in the game's `Serialize` or `Deserialize` into an error.
fn contain<T>(convert: impl FnOnce() -> Result<T>) -> Result<T> {
    catch_unwind(AssertUnwindSafe(convert))
        .unwrap_or_else(|panic| Err(Error::conversion(describe_panic(&*panic))))
}

pub(super) fn describe_panic(panic: &(dyn Any + Send)) -> String {
    let formatted = panic.downcast_ref::<String>().map(String::as_str);
    let text = formatted.or_else(|| panic.downcast_ref::<&str>().copied()).unwrap_or("no message");
    format!("the game has panicked: {text}")
}
