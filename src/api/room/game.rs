//! The [`Room`] trait, which a game implements with its state and its rules, and the events that a
//! room receives.
//!
//! There are two hooks for a join, because `on_auth` borrows the room and so cannot run beside it.
//! Running it on a copy of the room would lose the hook's changes, and would let two joins pass the
//! same check. The price is that a game must move its slow checks to `authenticate`.

use std::future::ready;
use std::time::Duration;

use serde::Serialize;
use serde::de::DeserializeOwned;

use super::context::Context;
use super::join::Join;
use super::wire::SEATS_MAX;
use crate::api::{Error, Result};

/// The state and the rules of one kind of room. The value itself is what is saved, as JSON.
///
/// # What a state can hold
///
/// A state can be any type that serde can write and read back. That includes NaN and infinity,
/// 128-bit numbers, `Some(None)`, ordered maps, and maps whose keys are tuples, structs or enums.
/// Inputs and outputs are plain JSON, which has no NaN and no such keys, so send such a map as a
/// list of pairs.
///
/// serde itself cannot read the following, so a room that holds one of them is not saved (see
/// "Limits" in the module's documentation):
///
/// - a 128-bit number inside an untagged or internally tagged enum, or in a flattened field;
/// - a flattened map whose keys are tuples or structs.
///
/// A save is the JSON that `serde_json` writes, with separate notes on what JSON cannot express.
pub trait Room: Serialize + DeserializeOwned + Send + 'static {
    /// What a player sends to the room.
    type Input: Serialize + DeserializeOwned + Send;
    /// What the room sends to a player.
    type Output: Serialize + DeserializeOwned;

    /// How soon after an event the room is saved. The default is 1 s. A crash takes the room back
    /// to its last save.
    const SAVE_INTERVAL: Duration = Duration::from_secs(1);
    /// How long the room keeps a seat whose process has dropped out of the cluster. The default is
    /// 15 s. A seat whose process is still in the cluster is kept however slow it is.
    const SEAT_TIMEOUT: Duration = Duration::from_secs(15);
    /// How long one event may take. The default is 30 s. A slower one is cancelled, and counts as a
    /// panic.
    const EVENT_TIMEOUT: Duration = Duration::from_secs(30);
    /// How many players the room takes, including those who may still reconnect. The default is
    /// 1,024, which is also the upper limit.
    const MAX_CLIENTS: usize = SEATS_MAX;
    /// How long a player whose seat has dropped keeps the place. Unless this is zero, the room gets
    /// [`Event::Dropped`], and then [`Event::Reconnected`] or [`Event::Left`].
    ///
    /// The default is zero. Set it for a game with browsers, for example to a minute, because each
    /// deploy closes their sockets. See "Reconnection" at `Seat`.
    const RECONNECTION_TIMEOUT: Duration = Duration::ZERO;
    /// If set, the room gets [`Event::Disposing`] and finishes once it has been without players for
    /// this long. A new room waits at least 15 s for its first player.
    ///
    /// With the default, `None`, a room exists until it calls `Context::finish`.
    const AUTO_DISPOSE: Option<Duration> = None;
    /// Whether the room goes on while its process cannot reach the cluster. By default it pauses.
    ///
    /// If this is set, the room plays on without saves. Another host may restore it meanwhile. That
    /// second copy is the one that lasts, so the progress of the first is then lost.
    const PLAYS_WHEN_CUT_OFF: bool = false;
    /// Whether the room's outputs wait until a save has them, so that a crash undoes nothing that a
    /// player has seen. That takes a write, and on a single machine with a store an upload. While
    /// the room cannot be saved or that store is down, its players get nothing, and in the second
    /// case its timers stand still.
    ///
    /// With the default, `None`, they wait unless the room has a game loop or plays on when it is
    /// cut off. A loop is a timer from `Context::every` that fires at least four times a second.
    /// Set `Some(false)` for a real-time room without one, such as a relay.
    const HOLD_OUTPUT: Option<bool> = None;
    /// Whether timers keep their deadlines while no process runs the room. By default they stand
    /// still, so that no player loses on time during a restart.
    ///
    /// Set this if your deadlines are times of day, as in an auction. An overdue timer then fires
    /// when the room is back, after the inputs that were sent before it was due. The timers in a
    /// save of quorate 0.6 always behave in this way.
    const TIMERS_RUN_WHILE_DOWN: bool = false;
    /// The version of the saved data, 0 by default. Rooms go to the hosts with the highest version,
    /// and [`Room::migrate`] gets each save that has another. "Changing the data" in the module's
    /// documentation says when to raise it.
    const VERSION: u32 = 0;

    /// Handles one event. Until this returns, the room gets no other event, sends nothing, and is
    /// neither saved nor moved. The call is cancelled if this process loses the room.
    ///
    /// While this awaits something, the room's tick stops too. So ask a database or another service
    /// in `Context::spawn`. Never await `Node::leave` here: it waits for all running events, so it
    /// would wait for itself.
    ///
    /// # Errors
    /// An error is logged. The room goes on, with the changes made up to that point.
    /// In `Event::Call`, the error also goes to the caller. `?` converts `anyhow::Error`,
    /// `Box<dyn Error>`, and the errors of I/O, JSON and parsing numbers. [`Error::game`] converts
    /// the game's own errors.
    ///
    /// # Panics
    /// A panic takes the room back to its last save. If a player's input or join has caused it, that
    /// seat ends with the code `FAILED`. `Dropped`, and `Done` for interrupted work, are left out.
    /// Otherwise the room is offered to the hosts again. See "Bugs in the game" in the module's
    /// documentation.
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
    /// This check cannot see the room's value. It can call `Join::set_options` to replace the
    /// options that `on_auth` and `Joined` get, for example a token by the player's profile. Use
    /// `tokio::task::spawn_blocking` for a long computation, such as a password hash.
    /// `Context::spawn` has an example with this method.
    ///
    /// # Errors
    /// The join fails with the code `REFUSED`, followed by the returned reason. That is final, even
    /// for a player who returns after a deploy. If a service is down, return [`Join::try_later`].
    /// Otherwise a brief outage of that service after a deploy would end all matches.
    fn authenticate(join: &mut Join) -> impl Future<Output = Result<(), String>> + Send {
        let _unused = join;
        ready(Ok(()))
    }

    /// Decides whether `player` may join, or reconnect. [`Context::options`] has what the player
    /// has sent along. This runs before an older seat of the player is replaced, so a refused join
    /// leaves that seat open.
    ///
    /// Like an event, it holds up the room until it returns, so put slow checks into
    /// [`Room::authenticate`]. If it takes at most a second, the ticks that it has delayed are made
    /// up before the next join. The match then loses no time, but its players still see the pause.
    /// The log warns once if it holds up a room for more than 50 ms.
    ///
    /// # Errors
    /// The join fails with the code `REFUSED`, followed by the returned reason. That is final, also
    /// for a player who reconnects.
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
    /// New keys come after the old ones. A part that the migration moves is recognized by its
    /// contents or its keys. So if two maps differ only in their order, a moved one may get the
    /// order of the other.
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
///
/// `Room::handle` gets one event at a time. Each player's inputs arrive in order, and the players
/// take turns. A timer fires after the inputs that came before it was due, so a tick sees all
/// waiting inputs. If those take longer than the tick's period, the tick goes first.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Event<I> {
    /// The first event of a room.
    Created,
    /// The room was handed over to this process, and has lost nothing.
    Moved,
    /// The room continues from its last save. Players may have seen a later state, so send them
    /// the present one. The inputs and timers since that save follow.
    ///
    /// This happens after a crash, a panic, or a time without any host.
    Restored,
    /// This player has taken a seat.
    ///
    /// If a player joins again, the older seat is closed first, after its last input.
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
    ///
    /// An error that `Room::handle` returns goes to the caller.
    Call(I),
    /// The last event of a room that [`Room::AUTO_DISPOSE`] ends.
    Disposing,
    /// The [background work](Context::spawn) of this name has ended. See [`Context::result`].
    Done(String),
}
