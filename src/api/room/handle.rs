//! The handle through which a program creates, finds and joins rooms.

use std::any::Any;
use std::fmt;
use std::future::poll_fn;
use std::marker::PhantomData;
use std::sync::Arc;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use serde::Serialize;

use super::game::Room;
use super::host::Host;
use super::host_shared::Resources;
use super::kind::Kind;
use super::listing::{self, Listing};
use super::matchmaking::{self, Create};
use super::queues::RawSeat;
use super::rules::{Rules, from_json, write_state};
use super::seat::Seat;
use super::wire::check_message;
use super::{creation, out_of_service, relay};
use crate::api::{Arg, Effect, Error, ErrorKind, Json, Result};
use crate::node::Node;

const NAME_LEN_MAX: usize = 255;

/// The rooms of one kind in the whole fleet. Cheap to clone.
///
/// `Node::rooms` returns this handle and makes the process a host. `Rooms::client` returns it
/// without that.
pub struct Rooms<R> {
    kind: Arc<Kind>,
    room: PhantomData<fn() -> R>,
}

impl Node {
    /// Makes this process a host for the rooms of `kind`, until the node leaves. While the cluster
    /// is halted, this call waits.
    ///
    /// [`Node::leave`] then hands its rooms over first. If the other hosts cannot read a room's
    /// save, it waits until one can or the room has finished.
    ///
    /// # Errors
    /// Fails if this node hosts `kind` already, if it stops, or as
    /// [`Rooms::client`] does.
    pub async fn rooms<R: Room>(&self, kind: &str) -> Result<Rooms<R>> {
        self.rooms_with(kind, ()).await
    }

    /// Like [`Node::rooms`], and gives the rooms of this process `resources`, such as a database
    /// pool. They get it from [`Context::resources`](super::Context::resources).
    ///
    /// # Errors
    /// See [`Node::rooms`].
    pub async fn rooms_with<R: Room>(
        &self,
        kind: &str,
        resources: impl Any + Send + Sync,
    ) -> Result<Rooms<R>> {
        let rooms = Rooms::client(self, kind)?;
        host(Arc::clone(&rooms.kind), Arc::new(resources)).await?;
        Ok(rooms)
    }
}

impl<R: Room> Rooms<R> {
    /// Returns a handle to the rooms of `kind`, without making this process a host. Use it, for
    /// example, in a process that only holds sockets.
    ///
    /// # Errors
    /// Fails unless `kind` has 1 to 64 bytes and no `/`.
    pub fn client(node: &Node, kind: &str) -> Result<Self> {
        Ok(Self { kind: Kind::new(node, kind, Rules::of::<R>())?, room: PhantomData })
    }

    /// Creates a room on a host with few rooms. Returns `false` if `id` is taken.
    ///
    /// # Errors
    /// Fails unless `id` has 1 to 255 bytes, a host can read `room`, and the cluster stores it.
    /// Fails with the [code](Error::code) `FAILED` if the hosts panic in `Created`.
    ///
    /// # Cancel safety
    /// A cancelled call may still create the room.
    pub async fn create(&self, id: &str, room: R) -> Result<bool> {
        let state = write_state(&room)?;
        drop(room);
        create(&self.kind, id, state).await
    }

    /// Gives `player` a seat in the room `id`, and ends any seat that the player has there,
    /// after its inputs.
    ///
    /// This returns once the room has saved the join. On a single machine with a store, a new
    /// player also waits up to 2 s for an upload, without which a crash would undo the join. `Seat`
    /// lists all errors of a join.
    ///
    /// # Errors
    /// Fails with the [code](Error::code) `NOROOM` if there is no such room, and with `FULL`, `LOCKED`
    /// or `REFUSED` if it does not take the player. Also fails unless both names have 1 to 255 bytes
    /// and the room answers in 15 s.
    ///
    /// # Cancel safety
    /// After a cancelled call, the room may see the player join and leave.
    pub async fn join(&self, id: &str, player: &str) -> Result<Seat<R>> {
        self.join_with(id, player, ()).await
    }

    /// Like [`Rooms::join`], and passes `options` to [`Room::on_auth`] and `Joined`.
    ///
    /// # Errors
    /// See [`Rooms::join`]. Also fails if `options` cannot be written as JSON, or exceed 256 KiB.
    pub async fn join_with(
        &self,
        id: &str,
        player: &str,
        options: impl Serialize,
    ) -> Result<Seat<R>> {
        let options = Json(options).to_bytes()?;
        join(&self.kind, id, player, options).await.map(Seat::new)
    }

    /// Joins the oldest room that this method has created with an equal `filter`, and that is
    /// neither full nor locked. If there is none, this creates one from `create`.
    ///
    /// `options` and `filter` can be of any serde type. Pass `()` for none. Players who come at the
    /// same time meet in one room, unless `Event::Created` takes 5 s or more. A room in which the
    /// join fails with a panic is passed over.
    ///
    /// ```rust
    /// use std::time::Duration;
    ///
    /// use quorate::room::{Context, Event, Room, Rooms, Seat};
    ///
    /// #[derive(Default, serde::Serialize, serde::Deserialize)]
    /// struct Duel {}
    ///
    /// impl Room for Duel {
    ///     type Input = String;
    ///     type Output = String;
    ///
    ///     const MAX_CLIENTS: usize = 2;
    ///     const RECONNECTION_TIMEOUT: Duration = Duration::from_secs(30);
    ///     const AUTO_DISPOSE: Option<Duration> = Some(Duration::ZERO);
    ///
    ///     async fn on_auth(&mut self, room: &mut Context<Self>, _player: &str) -> Result<(), String> {
    ///         let level: u32 = room.options().map_err(|error| error.to_string())?;
    ///         if level >= 10 { Ok(()) } else { Err("duels begin at level 10".to_owned()) }
    ///     }
    ///
    ///     async fn handle(&mut self, room: &mut Context<Self>, event: Event<String>) -> quorate::Result<()> {
    ///         if matches!(event, Event::Joined(_)) && room.players().len() == 2 {
    ///             room.lock();
    ///         }
    ///         Ok(())
    ///     }
    /// }
    ///
    /// async fn find_duel(duels: &Rooms<Duel>, player: &str, level: u32) -> quorate::Result<Seat<Duel>> {
    ///     duels.join_or_create(player, level, ("europe", "ranked"), Duel::default).await
    /// }
    /// ```
    ///
    /// # Returning players
    ///
    /// Keep `Seat::room_id` for a player who returns, and use `Rooms::join` then. This method leads
    /// a player back to an earlier place only if the seat has ended and the room has saved no input
    /// of the player. That is meant for a client that has lost its connection before it heard the
    /// room's id. It needs [`Room::RECONNECTION_TIMEOUT`], works for six minutes, and adds a read
    /// and a write to each search.
    ///
    /// # The queue
    ///
    /// The players of a filter wait in one queue for the whole fleet. One process runs that queue,
    /// and another takes over if it ends. After a crash of that process, the players wait until the
    /// cluster has detected it.
    ///
    /// In a rush, many rooms are created and filled at once. About half of the players stay behind,
    /// for up to 2 s, to take the places of those whom a room refuses. A gap that remains goes to
    /// the next player who comes. Set `Room::MAX_CLIENTS` if you can, because the queue needs a few
    /// rounds to learn the size of rooms that only call `Context::lock`.
    ///
    /// # Errors
    /// See [`Rooms::create`] and [`Rooms::join_with`].
    ///
    /// # Cancel safety
    /// A cancelled call may still create a room, and the room may see the player join and leave.
    pub async fn join_or_create(
        &self,
        player: &str,
        options: impl Serialize,
        filter: impl Serialize,
        mut create: impl FnMut() -> R + Send,
    ) -> Result<Seat<R>> {
        let options = Json(options).to_bytes()?;
        let filter = Json(filter).to_bytes()?;
        let mut create = || write_state(&create());
        join_or_create(&self.kind, player, options, filter, &mut create).await.map(Seat::new)
    }

    /// Has the room `id` handle `input` as [`Event::Call`](super::Event::Call), without a seat.
    /// Returns its last [reply](super::Context::reply), once the room has saved the call.
    ///
    /// The call takes effect once, also if the room moves or its host crashes meanwhile. It costs
    /// at least two writes.
    ///
    /// # Errors
    /// Fails with the code `FAILED` if the room returns an error or panics, and otherwise as
    /// [`Rooms::join`] or a [`Seat`] does.
    ///
    /// # Cancel safety
    /// A cancelled call may still take effect.
    pub async fn remote_room_call(&self, id: &str, input: R::Input) -> Result<Option<R::Output>> {
        let input = Json(input).to_bytes()?;
        let reply = call(&self.kind, id, input).await?;
        let output = reply.map(|json| from_json(&json)).transpose();
        output.map_err(|error| error.with_effect(Effect::Applied))
    }

    /// Returns the running rooms, sorted by id. This reads the rows of all kinds.
    ///
    /// Each listing is as of the room's last save. The status page shows the same rooms.
    ///
    /// # Errors
    /// Fails if the cluster does not reply.
    pub async fn list(&self) -> Result<Vec<Listing>> {
        listing::list(&self.kind).await
    }

    /// Returns the room `id`, if it runs.
    ///
    /// # Errors
    /// Fails if the cluster does not reply.
    pub async fn find(&self, id: &str) -> Result<Option<Listing>> {
        listing::find(&self.kind, id).await
    }

    /// Deletes the saved state of a room that is not running, e.g. when no process can load it.
    /// Returns `false` if the room is running or does not exist.
    ///
    /// # Errors
    /// Fails if the cluster does not reply.
    pub async fn discard(&self, id: &str) -> Result<bool> {
        discard(&self.kind, id).await
    }
}

impl<R> Clone for Rooms<R> {
    fn clone(&self) -> Self {
        Self { kind: Arc::clone(&self.kind), room: PhantomData }
    }
}

impl<R> fmt::Debug for Rooms<R> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Rooms").field(&self.kind.name).finish()
    }
}

fn check_name(label: &str, name: &str) -> Result<()> {
    let size = name.len();
    if (1..=NAME_LEN_MAX).contains(&size) {
        return Ok(());
    }
    let text = format!("a {label} must have 1 to {NAME_LEN_MAX} bytes, not {size}");
    Err(Error::new(ErrorKind::Invalid, text))
}

// These futures are boxed so that they are compiled here, and not in each game.

fn host(kind: Arc<Kind>, resources: Resources) -> BoxFuture<'static, Result<()>> {
    Box::pin(Host::start(kind, resources))
}

fn create<'a>(kind: &'a Kind, id: &'a str, state: Bytes) -> BoxFuture<'a, Result<bool>> {
    Box::pin(async move {
        check_name("room id", id)?;
        creation::create(kind, id, state, None).await
    })
}

fn join<'a>(
    kind: &'a Arc<Kind>,
    id: &'a str,
    player: &'a str,
    options: Bytes,
) -> BoxFuture<'a, Result<RawSeat>> {
    Box::pin(async move {
        check_name("room id", id)?;
        check_name("player name", player)?;
        out_of_service::visit(kind, relay::join(kind, id, player, check_message(options)?)).await
    })
}

fn join_or_create<'a>(
    kind: &'a Arc<Kind>,
    player: &'a str,
    options: Bytes,
    filter: Bytes,
    create: &'a mut Create<'_>,
) -> BoxFuture<'a, Result<RawSeat>> {
    Box::pin(async move {
        check_name("player name", player)?;
        let filter = matchmaking::name_filter(&filter)?;
        let options = check_message(options)?;
        let join = matchmaking::join_or_create(kind, player, options, &filter, create);
        out_of_service::visit(kind, Box::pin(join)).await
    })
}

/// A call is a seat without a player, which sends one input and leaves.
fn call<'a>(
    kind: &'a Arc<Kind>,
    id: &'a str,
    input: Bytes,
) -> BoxFuture<'a, Result<Option<Bytes>>> {
    Box::pin(async move {
        check_name("room id", id)?;
        let input = check_message(input)?;
        let raw_seat = relay::join(kind, id, "", Bytes::from_static(b"null")).await?;
        // If the seat has ended already, the loop below finds out why.
        let _is_queued = raw_seat.queues.push_input(input).is_ok();
        raw_seat.queues.leave();
        let mut reply = None;
        while let Some(output) = poll_fn(|context| raw_seat.queues.poll_output(context)).await {
            let is_handled = raw_seat.queues.saved_inputs() > 0;
            let effect = |error: Error| match is_handled {
                true => error.with_effect(Effect::Applied),
                false => error,
            };
            reply = Some(output.map_err(effect)?);
        }
        if raw_seat.queues.saved_inputs() == 0 {
            let text = format!("NOROOM '{}' has finished before the call", kind.path(id));
            return Err(Error::new(ErrorKind::Refused, text));
        }
        Ok(reply)
    })
}

fn discard<'a>(kind: &'a Kind, id: &'a str) -> BoxFuture<'a, Result<bool>> {
    Box::pin(creation::discard(kind, id))
}
