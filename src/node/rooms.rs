//! Searches the room listings where there is a copy of them, so that only the results travel.
//!
//! All drivers and light nodes of a replica share its cache. Invariant: searches are linearizable.

use bytes::Bytes;
use futures_util::future::BoxFuture;
use serde::{Deserialize, Deserializer, Serialize, Serializer, de};
use tokio::time::Instant;

use super::queries::Query;
use super::reads::{CopyReader, Freshness};
use super::{Error, Node};
use crate::base::ids::SessionId;
use crate::data::command::{self, HashCommand, Level, Operation, Reply, Request};
use crate::data::keyspace::Hash;
use crate::data::listings::{Cache, ROOMS_KEY, Row, Search};

/// The inner error is the reply to a key of the wrong type.
type Outcome<T> = Result<Result<T, command::Error>, Error>;

/// A list of rows, each serialized as its JSON bytes.
pub(super) struct Rows(Vec<Row>);

impl Serialize for Rows {
    fn serialize<S: Serializer>(&self, out: S) -> Result<S::Ok, S::Error> {
        out.collect_seq(self.0.iter().map(Row::to_wire))
    }
}

impl<'de> Deserialize<'de> for Rows {
    fn deserialize<D: Deserializer<'de>>(input: D) -> Result<Self, D::Error> {
        let rows = Vec::<Bytes>::deserialize(input)?.into_iter().map(Row::from_wire);
        rows.collect::<Result<_, _>>().map(Self).map_err(de::Error::custom)
    }
}

#[derive(Serialize, Deserialize)]
pub(super) struct FindRooms(Search);

impl Query for FindRooms {
    type Answer = Result<Rows, command::Error>;

    async fn run(&self, node: &Node, deadline: Instant) -> Outcome<Rows> {
        loop {
            let length = read(node, HashCommand::Length { key: key() }, deadline).await?;
            node.await_counts(deadline).await?;
            let rows = search(node, &self.0, length, deadline).await?;
            // A stalled owner may have restored its listings in between.
            if node.request_counts() {
                return Ok(rows);
            }
        }
    }
}

/// Finds rows for a caller that ignores their `clients`, which may be deferred. Needs feature
/// level 5 on a light node.
#[derive(Serialize, Deserialize)]
pub(super) enum LocateRooms {
    Matching(Search),
    WithIds(Vec<Bytes>),
}

impl Query for LocateRooms {
    type Answer = Result<Rows, command::Error>;

    async fn run(&self, node: &Node, deadline: Instant) -> Outcome<Rows> {
        let fields = match self {
            Self::WithIds(ids) => ids.clone(),
            Self::Matching(wanted) => {
                let length = read(node, HashCommand::Length { key: key() }, deadline).await?;
                return search(node, wanted, length, deadline).await;
            }
        };
        let reply = read(node, HashCommand::GetEach { key: key(), fields }, deadline).await?;
        if let Reply::Error(error) = reply {
            return Ok(Err(error));
        }
        let values = if let Reply::Array(values) = reply { values } else { Vec::new() };
        let row =
            |value| if let Reply::Bulk(json) = value { Row::from_json(json).ok() } else { None };
        Ok(Ok(Rows(values.into_iter().filter_map(row).collect())))
    }
}

const fn key() -> Bytes {
    Bytes::from_static(ROOMS_KEY.as_bytes())
}

/// Searches this node's copy, given the `reply` to `HLEN`. That is a read barrier: afterwards the
/// copy has every acknowledged write, so the hash can be searched in place.
async fn search(
    node: &Node,
    wanted: &Search,
    mut reply: Reply,
    deadline: Instant,
) -> Outcome<Rows> {
    if matches!(reply, Reply::Integer(1..)) {
        let mut cache = node.0.rooms.lock().await;
        let hash = node.consensus().with_state(|state| state.persistent_hash(0, &key()));
        if let Some(hash) = hash {
            return Ok(Ok(Rows(cache.search(&hash, wanted).await)));
        }
        drop(cache);
        // Some rows have deadlines, which only a command can judge.
        reply = read(node, HashCommand::GetAll { key: key() }, deadline).await?;
    }
    if let Reply::Error(error) = reply {
        return Ok(Err(error));
    }
    let hash = hash_of(&reply);
    Ok(Ok(Rows(node.0.rooms.lock().await.search(&hash, wanted).await)))
}

async fn read(node: &Node, command: HashCommand, deadline: Instant) -> Result<Reply, Error> {
    let requests = [Request::One(Operation::new(0, command.into()))];
    let reader = CopyReader { node, wants_misses: false };
    reader
        .read_stored(&requests, Freshness::Confirmed, deadline)
        .await?
        .replies
        .pop()
        .ok_or(Error::Stopped)
}

/// Returns the fields in the reply to `HGETALL`, or none for any other reply.
fn hash_of(reply: &Reply) -> Hash {
    let mut hash = Hash::default();
    let Reply::Map(words) = reply else { return hash };
    for pair in words.chunks(2) {
        if let [Reply::Bulk(field), Reply::Bulk(value)] = pair {
            hash.insert(field.clone(), value.clone());
        }
    }
    hash
}

#[derive(Serialize, Deserialize)]
pub(super) struct RoomSessions {
    process_id: String,
}

impl Query for RoomSessions {
    type Answer = Result<Vec<SessionId>, command::Error>;

    async fn run(&self, node: &Node, deadline: Instant) -> Outcome<Vec<SessionId>> {
        let rows =
            LocateRooms::Matching(Search::of_process(&self.process_id)).run(node, deadline).await?;
        Ok(rows.map(|Rows(rows)| {
            let row = rows.iter().find(|row| row.text("processId") == Some(&self.process_id));
            let Some(row) = row else { return Vec::new() };
            let key = ROOMS_KEY.as_bytes();
            let field = row.room_id().to_owned().into();
            let owners = node.consensus().with_state(|state| state.element_owners(0, key, field));
            owners.iter().filter(|owner| owner.client == 0).map(|owner| owner.session).collect()
        }))
    }
}

impl Node {
    /// Returns the rows that `search` asks for, in its order.
    pub(crate) async fn find_rooms(&self, search: &Search, deadline: Instant) -> Outcome<Vec<Row>> {
        self.metered(self.query_by(&FindRooms(search.clone()), deadline)).await
    }

    /// Like [`Node::find_rooms`], but `clients` may be outdated unless the search uses it.
    pub(crate) async fn locate_rooms(
        &self,
        search: &Search,
        deadline: Instant,
    ) -> Outcome<Vec<Row>> {
        if search.uses_counts() || !self.can_locate_rooms() {
            return self.find_rooms(search, deadline).await;
        }
        self.metered(self.query_by(&LocateRooms::Matching(search.clone()), deadline)).await
    }

    /// Returns the rows of those rooms that are listed. Their `clients` may be outdated. Check
    /// [`Node::can_locate_rooms`] first.
    pub(crate) async fn locate_ids(&self, ids: Vec<Bytes>, deadline: Instant) -> Outcome<Vec<Row>> {
        self.metered(self.query_by(&LocateRooms::WithIds(ids), deadline)).await
    }

    /// Returns `false` if the gateway of this node might not know [`LocateRooms`].
    pub(crate) fn can_locate_rooms(&self) -> bool {
        self.level() >= Level::V0_5
    }

    async fn metered(&self, query: BoxFuture<'_, Outcome<Rows>>) -> Outcome<Vec<Row>> {
        let started = Instant::now();
        let found = query.await;
        self.0.meter.record(1, usize::from(found.is_err()), started.elapsed());
        Ok(found?.map(|Rows(rows)| rows))
    }

    /// Returns the sessions to which the first room of a process is bound. Bindings to Redis
    /// connections do not count.
    pub(crate) async fn room_sessions(
        &self,
        process_id: &str,
        deadline: Instant,
    ) -> Outcome<Vec<SessionId>> {
        self.query_by(&RoomSessions { process_id: process_id.to_owned() }, deadline).await
    }

    /// Clears the cache after this node has dropped its copy.
    pub(super) fn free_room_cache(&self) {
        if let Ok(mut cache) = self.0.rooms.try_lock() {
            *cache = Cache::default();
        }
    }
}
