//! The handle through which a program creates, finds and joins rooms.

use std::fmt;
use std::marker::PhantomData;
use std::sync::Arc;

use bytes::Bytes;
use futures_util::future::BoxFuture;

use super::game::{Room, Rules};
use super::host::Host;
use super::listing::{self, Listing};
use super::placement::Kind;
use super::relay;
use super::save::{Notice, Save};
use super::seat::{Queues, Seat};
use crate::api::{Arg, Error, ErrorKind, Json, Result};
use crate::base::codec;
use crate::node::Node;

const NAME_LEN_MAX: usize = 255;

/// The rooms of one kind in the whole fleet. Cheap to clone.
pub struct Rooms<R> {
    kind: Arc<Kind>,
    room: PhantomData<fn() -> R>,
}

impl Node {
    /// Makes this process a host for the rooms of `kind`, until the node leaves.
    ///
    /// [`Node::leave`] then hands its rooms over first. If the other hosts cannot read a room's
    /// save, it waits until one can or the room has finished.
    ///
    /// # Errors
    /// Fails if this node hosts `kind` already, if the cluster does not reply, or as
    /// [`Rooms::client`] does.
    pub async fn rooms<R: Room>(&self, kind: &str) -> Result<Rooms<R>> {
        let rooms = Rooms::client(self, kind)?;
        host(Arc::clone(&rooms.kind), Rules::of::<R>()).await?;
        Ok(rooms)
    }
}

impl<R: Room> Rooms<R> {
    /// Returns a handle to the rooms of `kind`, without making this process a host.
    ///
    /// # Errors
    /// Fails unless `kind` has 1 to 64 bytes and no `/`.
    pub fn client(node: &Node, kind: &str) -> Result<Self> {
        Ok(Self { kind: Kind::new(node, kind)?, room: PhantomData })
    }

    /// Creates a room on a host with few rooms. Returns `false` if `id` is taken.
    ///
    /// # Errors
    /// Fails unless `id` has 1 to 255 bytes, a host can read `room`, and the cluster stores it.
    ///
    /// # Cancel safety
    /// A cancelled call may still create the room.
    pub async fn create(&self, id: &str, room: R) -> Result<bool> {
        let state = Json(room).to_bytes()?;
        create(&self.kind, id, state).await
    }

    /// Gives `player` a seat in the room `id`, and ends any seat that the player has there.
    ///
    /// # Errors
    /// Fails with the [code](Error::code) `NOROOM` if there is no such room, and `FULL` if it has
    /// 1,024 seats. Also fails unless both names have 1 to 255 bytes and the room answers in 15 s.
    ///
    /// # Cancel safety
    /// After a cancelled call, the room may see the player join and leave.
    pub async fn join(&self, id: &str, player: &str) -> Result<Seat<R>> {
        check_name("room id", id)?;
        check_name("player name", player)?;
        let queues = Arc::new(Queues::default());
        relay::start(&self.kind, id, player, Arc::clone(&queues))?;
        Seat::when_joined(queues).await
    }

    /// Returns the running rooms, sorted by id. This reads the rows of all kinds.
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

fn host(kind: Arc<Kind>, rules: Rules) -> BoxFuture<'static, Result<()>> {
    Box::pin(Host::start(kind, rules))
}

fn create<'a>(kind: &'a Kind, id: &'a str, state: Bytes) -> BoxFuture<'a, Result<bool>> {
    Box::pin(async move {
        check_name("room id", id)?;
        // Claiming a room that is being handed over would take it from its successor.
        if kind.exists(id).await? {
            return Ok(false);
        }
        let claim = kind.node.claim(&kind.claim_name(id)).await?;
        let Some(claim) = claim.filter(|claim| claim.saved().is_none()) else { return Ok(false) };
        let save = codec::encode(&Save::of_new_room(state));
        let Some(host) = kind.find_host(id, &save, None).await? else {
            let text = format!("no process hosts rooms of the kind '{}'", kind.name);
            return Err(Error::new(ErrorKind::Unavailable, text));
        };
        claim.release(Some(save)).await?;
        host.start(&kind.path(id), Notice::Created).await;
        Ok(true)
    })
}

fn discard<'a>(kind: &'a Kind, id: &'a str) -> BoxFuture<'a, Result<bool>> {
    Box::pin(async move {
        // A room is listed throughout a hand-over, although it briefly has no owner.
        if listing::find(kind, id).await?.is_some() {
            return Ok(false);
        }
        let Some(claim) = kind.node.claim(&kind.claim_name(id)).await? else { return Ok(false) };
        claim.finish().await?;
        Ok(claim.saved().is_some())
    })
}
