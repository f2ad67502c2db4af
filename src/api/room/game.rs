//! The [`Room`] trait, which a game implements with its state and its rules, and the events that a
//! room receives.

use std::future::ready;
use std::time::Duration;

use serde::Serialize;
use serde::de::DeserializeOwned;

use super::context::Context;
use super::join::Join;
use super::wire::SEATS_MAX;
use crate::api::{Error, Result};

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
    /// How long one event may take. A slower one is cancelled, and counts as a panic.
    const EVENT_TIMEOUT: Duration = Duration::from_secs(30);
    /// How many players the room takes, including those who may still reconnect. At most 1,024.
    const MAX_CLIENTS: usize = SEATS_MAX;
    /// How long a player whose seat has dropped keeps the place. Unless this is zero, the room gets
    /// [`Event::Dropped`], and then [`Event::Reconnected`] or [`Event::Left`].
    const RECONNECTION_TIMEOUT: Duration = Duration::ZERO;
    /// If set, the room gets [`Event::Disposing`] and finishes once it has been without players for
    /// this long. A new room waits at least 15 s for its first player.
    const AUTO_DISPOSE: Option<Duration> = None;
    /// Whether the room goes on while its process cannot reach the cluster. Another process may then
    /// run a second copy, and that one lasts.
    const PLAYS_WHEN_CUT_OFF: bool = false;
    /// Whether timers keep their deadlines while no process runs the room. By default they stand
    /// still, so that no player loses on time during a restart.
    const TIMERS_RUN_WHILE_DOWN: bool = false;
    /// The version of the saved data. Rooms go to the hosts with the highest version, and
    /// [`Room::migrate`] gets each save that has another.
    const VERSION: u32 = 0;

    /// Handles one event. Until this returns, the room gets no other event, sends nothing, and is
    /// neither saved nor moved. The call is cancelled if this process loses the room.
    ///
    /// # Errors
    /// An error is logged. The room goes on, with the changes made up to that point.
    /// [`Error::game`] converts the game's own errors.
    ///
    /// # Panics
    /// A panic takes the room back to its last save. If a player's input or join has caused it, that
    /// seat ends with the code `FAILED`. `Dropped`, and `Done` for interrupted work, are left out.
    /// Otherwise the room is offered to the hosts again.
    fn handle(
        &mut self,
        room: &mut Context<Self>,
        event: Event<Self::Input>,
    ) -> impl Future<Output = Result<()>> + Send;

    /// Checks a join or a reconnection before [`Room::on_auth`]. The room plays on while this
    /// waits, so it is the place to ask a database or another service.
    ///
    /// After 10 s the call is cancelled, and the join fails with the code `TIMEOUT`. If the room moves
    /// or is restored first, the call runs again.
    ///
    /// # Errors
    /// The join fails with the code `REFUSED`, followed by the returned reason. That is final, even
    /// for a player who returns after a deploy. If a service is down, return [`Join::try_later`].
    fn authenticate(join: &mut Join) -> impl Future<Output = Result<(), String>> + Send {
        let _unused = join;
        ready(Ok(()))
    }

    /// Decides whether `player` may join, or reconnect. [`Context::options`] has what the player
    /// has sent along. This runs before an older seat of the player is replaced.
    ///
    /// Like an event, it holds up the room until it returns. If that takes at most a second, the
    /// ticks that it has delayed follow before the next join. See [`Room::authenticate`].
    ///
    /// # Errors
    /// The join fails with the code `REFUSED`, followed by the returned reason.
    fn on_auth(
        &mut self,
        room: &mut Context<Self>,
        player: &str,
    ) -> impl Future<Output = Result<(), String>> + Send {
        let _unused = (room, player);
        ready(Ok(()))
    }

    /// Converts `saved`, which a release with another [`Room::VERSION`] has written, before it is
    /// deserialized. This also runs for rooms that are only offered, so it must have no effects.
    ///
    /// What it leaves alone stays exact, including the order of maps. A map key that is no string
    /// appears as its JSON, such as `"[1,2]"`. Numbers that a `Value` cannot hold appear as strings:
    /// `"NaN"`, `"inf"`, `"-inf"`, and the digits of an integer beyond 64 bits.
    ///
    /// # Errors
    /// An error refuses the room. By default, a save of a higher version is refused.
    fn migrate(saved: &mut serde_json::Value, version: u32) -> Result<()> {
        let _unchanged = saved;
        if version > Self::VERSION {
            let own = Self::VERSION;
            let text = format!("the save has version {version}, and this release has {own}");
            return Err(Error::conversion(text));
        }
        Ok(())
    }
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
    /// the present one. The inputs and timers since that save follow.
    Restored,
    /// This player has taken a seat.
    Joined(String),
    /// This player has sent an input.
    Input(String, I),
    /// This player has left. One follows each `Joined`, unless the room finishes first.
    Left(String),
    /// The timer of this name is due.
    Timer(String),
    /// This player's seat has ended without a leave. See [`Room::RECONNECTION_TIMEOUT`].
    Dropped(String),
    /// This player is back after `Dropped`, and has missed the outputs since then.
    Reconnected(String),
    /// [`Rooms::remote_room_call`](super::Rooms::remote_room_call) has sent this. Answer with
    /// [`Context::reply`].
    Call(I),
    /// The last event of a room that [`Room::AUTO_DISPOSE`] ends.
    Disposing,
    /// The [background work](Context::spawn) of this name has ended. See [`Context::result`].
    Done(String),
}
