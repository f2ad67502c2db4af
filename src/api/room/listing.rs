//! The cluster-wide list of running game rooms, which `Rooms::list` and the status page read.
//!
//! It is one hash with a row for each room. The process that runs a room writes its row, and the
//! next one overwrites it. The row is bound to its writer's session. So a room stays listed during
//! a hand-over, and vanishes with a process that dies.

use std::time::Duration;

use bytes::Bytes;
use quorate_base::ids::NodeId;
use quorate_base::ordered::OrdMap;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;
use tokio::time::sleep;

use super::kind::Kind;
use super::matchmaking;
use super::room_core::RoomCore;
use super::rules::from_json;
use super::wire::SEATS_MAX;
use crate::api::{Arg, Json, Result};
use crate::node::Node;
use crate::node::overview::RUST_ROOMS_KEY as KEY;

/// Gives a node that has lost its session the time to restore its bound rows.
const STALE_DELAY: Duration = Duration::from_secs(5);
const REMOVE_IF_PREFIX: &str = "local row = redis.call('HGET', KEYS[1], ARGV[1]) \
    if row and row:sub(1, #ARGV[2]) == ARGV[2] then redis.call('HDEL', KEYS[1], ARGV[1]) end";

/// A running room, as of its last save.
#[derive(Clone, Debug)]
pub struct Listing(Row);

/// The page reads these fields under the names that Colyseus gives them.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
struct Row {
    /// Must come first, for [`remove_stale`].
    epoch: u64,
    room_id: String,
    name: String,
    node: NodeId,
    clients: usize,
    #[serde(default)]
    max_clients: Option<usize>,
    #[serde(default)]
    locked: bool,
    metadata: Box<RawValue>,
    quorate_obstacle: Option<String>,
}

impl Listing {
    /// Returns the room's id.
    #[must_use]
    pub fn id(&self) -> &str {
        &self.0.room_id
    }

    /// Returns the node that runs the room.
    #[must_use]
    pub const fn node(&self) -> NodeId {
        self.0.node
    }

    /// Returns how many players have a seat.
    #[must_use]
    pub const fn players(&self) -> usize {
        self.0.clients
    }

    /// Returns `true` if the room has called [`Context::lock`](super::Context::lock).
    #[must_use]
    pub const fn is_locked(&self) -> bool {
        self.0.locked
    }

    /// Returns what the room has passed to [`Context::set_metadata`](super::Context::set_metadata).
    ///
    /// # Errors
    /// Fails if that is no `T`. Use an `Option` for rooms that may have set nothing.
    pub fn metadata<T: DeserializeOwned>(&self) -> Result<T> {
        from_json(self.0.metadata.get().as_bytes())
    }

    /// Returns why the room cannot be saved or moved, if an attempt has failed.
    #[must_use]
    pub fn obstacle(&self) -> Option<&str> {
        self.0.quorate_obstacle.as_deref()
    }
}

/// What the cluster shows of one room.
#[derive(Clone, Debug)]
pub(super) struct Entry {
    /// Is `None` for a room that has ended.
    row: Option<Bytes>,
    filter: Option<String>,
    /// How many places are taken, if `join_or_create` finds it.
    taken: Option<usize>,
}

impl Entry {
    pub(super) fn of(core: &RoomCore, obstacle: Option<String>) -> Result<Self> {
        if core.is_finished {
            return Ok(Self::absent(core));
        }
        let row = Row {
            epoch: core.last_output.0,
            room_id: core.id.clone(),
            name: core.shared.kind.name.clone(),
            node: core.node.id(),
            clients: core.players().count(),
            max_clients: Some(core.rules().max_clients).filter(|max| *max < SEATS_MAX),
            locked: core.annex.is_locked,
            metadata: from_json(&core.metadata)?,
            quorate_obstacle: obstacle,
        };
        let row = Some(Json(row).to_bytes()?);
        let taken = core.refusal().is_none().then(|| core.clients());
        Ok(Self { row, filter: core.annex.filter.clone(), taken })
    }

    pub(super) fn absent(core: &RoomCore) -> Self {
        Self { row: None, filter: core.annex.filter.clone(), taken: None }
    }

    /// Writes what differs from `before`, or everything if that is unknown.
    pub(super) async fn write(&self, kind: &Kind, id: &str, before: Option<&Self>) -> Result<()> {
        let db = kind.node.db().bound();
        let row = async {
            match &self.row {
                row if before.is_some_and(|it| it.row == *row) => Ok(()),
                Some(row) => db.hset(KEY, kind.path(id), row).await.map(drop),
                None => db.hdel(KEY, kind.path(id)).await.map(drop),
            }
        };
        // A player whose join has failed may have removed the field, so each change restores it.
        let is_outdated =
            |it: &Self| it.taken != self.taken || it.taken.is_some() && it.row != self.row;
        let opening = async {
            match &self.filter {
                Some(filter) if before.is_none_or(is_outdated) => {
                    matchmaking::publish(kind, filter, id, self.taken).await
                }
                _ => Ok(()),
            }
        };
        tokio::try_join!(row, opening).map(drop)
    }
}

/// Removes a room's row in the background, unless a later owner has replaced it.
///
/// A process that was only stalled restores its bound rows. Without this, it would list rooms that
/// have finished elsewhere in the meantime.
pub(super) fn remove_stale(node: &Node, path: String, epoch: u64) {
    let db = node.db();
    node.spawn_until_end("stale room", async move {
        let prefix = format!(r#"{{"epoch":{epoch},"#);
        loop {
            sleep(STALE_DELAY).await;
            if db.eval::<()>(REMOVE_IF_PREFIX, KEY, (&path, &prefix)).await.is_ok() {
                return;
            }
        }
    });
}

pub(super) async fn find(kind: &Kind, id: &str) -> Result<Option<Listing>> {
    let row: Option<Bytes> = kind.node.db().hget(KEY, kind.path(id)).await?;
    row.map(|row| from_json(&row).map(Listing)).transpose()
}

pub(super) async fn list(kind: &Kind) -> Result<Vec<Listing>> {
    let prefix = kind.path("");
    let mut rows: Vec<(String, Bytes)> = kind.node.db().hgetall(KEY).await?;
    rows.retain(|(path, _)| path.starts_with(&prefix));
    OrdMap::from_iter(rows).values().map(|row| from_json(row).map(Listing)).collect()
}
