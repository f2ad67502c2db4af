//! Searches the room listings where there is a copy of them, so that only the results travel.
//!
//! All drivers and light nodes of a replica share its cache. Invariant: searches are linearizable.

use bytes::Bytes;
use futures_util::future::BoxFuture;
use serde::{Deserialize, Deserializer, Serialize, Serializer, de};
use tokio::time::Instant;

use super::queries::Query;
use super::reads::Freshness::Confirmed;
use super::reads::{CopyReader, Freshness};
use super::{Error, Node};
use crate::base::ids::SessionId;
use crate::data::command::{self, HashCommand, Level, Operation, Reply, Request};
use crate::data::keyspace::Hash;
use crate::data::listings::{Caches, Row, Search, Table};

/// The inner error is the reply to a key of the wrong type.
pub(super) type Outcome<T> = Result<Result<T, command::Error>, Error>;

/// A list of rows, each serialized as its JSON bytes.
pub(crate) struct Rows(pub(crate) Vec<Row>);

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

/// Searches the default table.
#[derive(Serialize, Deserialize)]
pub(super) struct FindRooms(Search);

impl Query for FindRooms {
    type Answer = Result<Rows, command::Error>;

    async fn run(&self, node: &Node, deadline: Instant) -> Outcome<Rows> {
        search_counted(node, &self.0, Confirmed, deadline).await
    }
}

/// Searches the default table, after the deferred counts have been written.
pub(super) async fn search_counted(
    node: &Node,
    wanted: &Search,
    freshness: Freshness,
    deadline: Instant,
) -> Outcome<Rows> {
    let table = Table::DEFAULT;
    loop {
        let length = read_length(node, &table, freshness, deadline).await?;
        node.await_counts(deadline).await?;
        let rows = search(node, &table, wanted, length, deadline).await?;
        // A stalled owner may have restored its listings in between.
        if node.request_counts() {
            return Ok(rows);
        }
    }
}

/// Finds rows of the default table for a caller that ignores their `clients`, which may be
/// deferred, like the lock of a room that has just been filled. Needs feature level 5 on a light node.
#[derive(Serialize, Deserialize)]
pub(super) enum LocateRooms {
    Matching(Search),
    WithIds(Vec<Bytes>),
}

impl Query for LocateRooms {
    type Answer = Result<Rows, command::Error>;

    async fn run(&self, node: &Node, deadline: Instant) -> Outcome<Rows> {
        let table = Table::DEFAULT;
        let fields = match self {
            Self::WithIds(ids) => ids.clone(),
            Self::Matching(wanted) => {
                return search_stored(node, &table, wanted, Confirmed, deadline).await;
            }
        };
        let command = HashCommand::GetEach { key: table.key.clone(), fields };
        let reply = read(node, &table, command, Confirmed, deadline).await?;
        if let Reply::Error(error) = reply {
            return Ok(Err(error));
        }
        let values = if let Reply::Array(values) = reply { values } else { Vec::new() };
        let row =
            |value| if let Reply::Bulk(json) = value { Row::from_json(json).ok() } else { None };
        Ok(Ok(Rows(values.into_iter().filter_map(row).collect())))
    }
}

/// Searches another table than the default one. A gateway of release 0.7.0 cannot answer.
#[derive(Serialize, Deserialize)]
pub(super) struct SearchTable(Table, Search);

impl Query for SearchTable {
    type Answer = Result<Rows, command::Error>;

    async fn run(&self, node: &Node, deadline: Instant) -> Outcome<Rows> {
        search_stored(node, &self.0, &self.1, Confirmed, deadline).await
    }
}

/// Searches the rows as the log has them, without asking for deferred counts.
pub(super) async fn search_stored(
    node: &Node,
    table: &Table,
    wanted: &Search,
    freshness: Freshness,
    deadline: Instant,
) -> Outcome<Rows> {
    let length = read_length(node, table, freshness, deadline).await?;
    search(node, table, wanted, length, deadline).await
}

/// Searches this node's copy, given the `reply` to `HLEN`. That is a read barrier: afterwards the
/// copy has every acknowledged write, so the hash can be searched in place.
async fn search(
    node: &Node,
    table: &Table,
    wanted: &Search,
    mut reply: Reply,
    deadline: Instant,
) -> Outcome<Rows> {
    let Table { database, key } = table;
    if matches!(reply, Reply::Integer(1..)) {
        let mut caches = node.0.rooms.lock().await;
        let hash = node.consensus().with_state(|state| state.persistent_hash(*database, key));
        if let Some(hash) = hash {
            return Ok(Ok(Rows(caches.search(table, &hash, wanted).await)));
        }
        drop(caches);
        // Some rows have deadlines, which only a command can judge.
        reply = read(node, table, HashCommand::GetAll { key: key.clone() }, Confirmed, deadline)
            .await?;
    }
    Ok(search_reply(node, table, wanted, reply).await)
}

/// Searches the rows in the reply to `HGETALL`.
async fn search_reply(
    node: &Node,
    table: &Table,
    wanted: &Search,
    reply: Reply,
) -> Result<Rows, command::Error> {
    if let Reply::Error(error) = reply {
        return Err(error);
    }
    let hash = hash_of(&reply);
    Ok(Rows(node.0.rooms.lock().await.search(table, &hash, wanted).await))
}

async fn read_length(
    node: &Node,
    table: &Table,
    freshness: Freshness,
    deadline: Instant,
) -> Result<Reply, Error> {
    read(node, table, HashCommand::Length { key: table.key.clone() }, freshness, deadline).await
}

async fn read(
    node: &Node,
    table: &Table,
    command: HashCommand,
    freshness: Freshness,
    deadline: Instant,
) -> Result<Reply, Error> {
    let requests = [Request::One(Operation::new(table.database, command.into()))];
    let reader = CopyReader { node, wants_misses: false };
    reader.read_stored(&requests, freshness, deadline).await?.replies.pop().ok_or(Error::Stopped)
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

/// A [`TableSessions`] for the default table.
#[derive(Serialize, Deserialize)]
pub(super) struct RoomSessions {
    process_id: String,
}

impl Query for RoomSessions {
    type Answer = Result<Vec<SessionId>, command::Error>;

    async fn run(&self, node: &Node, deadline: Instant) -> Outcome<Vec<SessionId>> {
        let process_id = self.process_id.clone();
        TableSessions { table: Table::DEFAULT, process_id }.run(node, deadline).await
    }
}

/// Asks to which sessions the first room of a process is bound. A gateway of release 0.7.0 cannot
/// answer.
#[derive(Serialize, Deserialize)]
pub(super) struct TableSessions {
    table: Table,
    process_id: String,
}

impl Query for TableSessions {
    type Answer = Result<Vec<SessionId>, command::Error>;

    async fn run(&self, node: &Node, deadline: Instant) -> Outcome<Vec<SessionId>> {
        let Self { table, process_id } = self;
        let rows = search_stored(node, table, &Search::of_process(process_id), Confirmed, deadline)
            .await?;
        Ok(rows.map(|Rows(rows)| {
            let row = rows.iter().find(|row| row.text("processId") == Some(process_id));
            let Some(row) = row else { return Vec::new() };
            let field = row.room_id().to_owned().into();
            let owners = node
                .consensus()
                .with_state(|state| state.element_owners(table.database, &table.key, field));
            owners.iter().filter(|owner| owner.client == 0).map(|owner| owner.session).collect()
        }))
    }
}

impl Node {
    /// Returns the rows that `search` asks for, in its order.
    pub(crate) async fn find_rooms(
        &self,
        table: &Table,
        search: &Search,
        deadline: Instant,
    ) -> Outcome<Vec<Row>> {
        if table.is_default() {
            return self.metered(self.query_by(&FindRooms(search.clone()), deadline)).await;
        }
        self.metered(Box::pin(self.search_table(table, search, deadline))).await
    }

    /// Fetches all rows and searches them here, if the gateway knows only the default table.
    async fn search_table_here(
        &self,
        table: &Table,
        search: &Search,
        deadline: Instant,
    ) -> Outcome<Rows> {
        let command = HashCommand::GetAll { key: table.key.clone() };
        let requests = vec![Request::One(Operation::new(table.database, command.into()))];
        let reply = self.execute_by(requests, deadline).await.pop().ok_or(Error::Stopped)??;
        Ok(search_reply(self, table, search, reply).await)
    }

    async fn search_table(
        &self,
        table: &Table,
        search: &Search,
        deadline: Instant,
    ) -> Outcome<Rows> {
        match self.query_if_known(&SearchTable(table.clone(), search.clone()), deadline).await? {
            Some(rows) => Ok(rows),
            None => self.search_table_here(table, search, deadline).await,
        }
    }

    /// Like [`Node::find_rooms`], but `clients` may be outdated unless the search uses it.
    pub(crate) async fn locate_rooms(
        &self,
        table: &Table,
        search: &Search,
        deadline: Instant,
    ) -> Outcome<Vec<Row>> {
        if search.uses_counts() || !self.can_locate_rooms(table) {
            return self.find_rooms(table, search, deadline).await;
        }
        self.metered(self.query_by(&LocateRooms::Matching(search.clone()), deadline)).await
    }

    /// Returns the rows of those rooms that the default table lists. Their `clients` may be
    /// outdated. Check [`Node::can_locate_rooms`] first.
    pub(crate) async fn locate_ids(&self, ids: Vec<Bytes>, deadline: Instant) -> Outcome<Vec<Row>> {
        self.metered(self.query_by(&LocateRooms::WithIds(ids), deadline)).await
    }

    /// Returns `false` if [`LocateRooms`] does not cover `table`, or if the gateway of this node
    /// might not know it.
    pub(crate) fn can_locate_rooms(&self, table: &Table) -> bool {
        table.is_default() && self.level() >= Level::V0_5
    }

    async fn metered(&self, query: BoxFuture<'_, Outcome<Rows>>) -> Outcome<Vec<Row>> {
        let started = Instant::now();
        let found = query.await;
        self.0.meter.record(1, usize::from(found.is_err()), started.elapsed());
        Ok(found?.map(|Rows(rows)| rows))
    }

    /// Returns the sessions to which the first room of a process is bound, or `None` if the gateway
    /// cannot tell. Bindings to Redis connections do not count.
    pub(crate) async fn room_sessions(
        &self,
        table: &Table,
        process_id: &str,
        deadline: Instant,
    ) -> Outcome<Option<Vec<SessionId>>> {
        let process_id = process_id.to_owned();
        let answer = if table.is_default() {
            Some(self.query_by(&RoomSessions { process_id }, deadline).await?)
        } else {
            let query = TableSessions { table: table.clone(), process_id };
            self.query_if_known(&query, deadline).await?
        };
        Ok(answer.transpose())
    }

    /// Clears the caches after this node has dropped its copy.
    pub(super) fn free_room_cache(&self) {
        if let Ok(mut caches) = self.0.rooms.try_lock() {
            *caches = Caches::default();
        }
    }
}
