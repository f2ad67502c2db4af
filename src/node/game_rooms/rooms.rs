//! Searches the list of game rooms, for matchmaking.
//!
//! The search runs on a node that has a copy of the list, so that only the results travel over the
//! network. That node caches the parsed rows for all its callers. Invariant: searches are
//! linearizable.

use std::sync::Arc;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use quorate_base::ids::SessionId;
use quorate_cluster::{Consensus, Filter, Target};
use quorate_data::command::{self, HashCommand, Operation, Reply, Request};
use quorate_data::keyspace::{Hash, TakenWhat};
use serde::{Deserialize, Deserializer, Serialize, Serializer, de};
use tokio::time::Instant;

use super::deferred::DeferredCounts;
use crate::node::calls::queries::Query;
use crate::node::calls::reads::Freshness::Confirmed;
use crate::node::calls::reads::{Freshness, LocalCopy};
use crate::node::handles::Handles;
use crate::node::listings::{Caches, Row, Search, Table};
use crate::node::{Error, Node};

/// The inner error is the reply to a key of the wrong type.
pub(in crate::node) type Outcome<T> = Result<Result<T, command::Error>, Error>;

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
pub(in crate::node) struct FindRooms(Search);

impl Query for FindRooms {
    type Answer = Result<Rows, command::Error>;

    async fn run(&self, node: &Node, deadline: Instant) -> Outcome<Rows> {
        node.0.rooms.search_counted(&self.0, Confirmed, deadline).await
    }
}

/// Finds rows of the default table for a caller that ignores their `clients`, which may be
/// deferred, like the lock of a room that has just been filled.
#[derive(Serialize, Deserialize)]
pub(in crate::node) enum LocateRooms {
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
                return node.0.rooms.search_stored(&table, wanted, Confirmed, deadline).await;
            }
        };
        let command = HashCommand::GetEach { key: table.key.clone(), fields };
        let reply = node.0.rooms.read(&table, command, Confirmed, deadline).await?;
        if let Reply::Error(error) = reply {
            return Ok(Err(error));
        }
        let values = if let Reply::Array(values) = reply { values } else { Vec::new() };
        let row =
            |value| if let Reply::Bulk(json) = value { Row::from_json(json).ok() } else { None };
        Ok(Ok(Rows(values.into_iter().filter_map(row).collect())))
    }
}

/// Searches another table than the default one.
#[derive(Serialize, Deserialize)]
pub(in crate::node) struct SearchTable(Table, Search);

impl Query for SearchTable {
    type Answer = Result<Rows, command::Error>;

    async fn run(&self, node: &Node, deadline: Instant) -> Outcome<Rows> {
        node.0.rooms.search_stored(&self.0, &self.1, Confirmed, deadline).await
    }
}

/// Returns the fields in the reply to `HGETALL`, or none for any other reply.
fn hash_of(reply: &Reply) -> Hash {
    let mut hash = Hash::default();
    let Reply::Map(words) = reply else { return hash };
    for pair in words.chunks(2) {
        if let [Reply::Bulk(field), Reply::Bulk(value)] = pair {
            hash.insert(field, value);
        }
    }
    hash
}

/// A [`TableSessions`] for the default table, as light nodes of release 0.8.0 send it.
#[derive(Serialize, Deserialize)]
pub(in crate::node) struct RoomSessions {
    process_id: String,
}

impl Query for RoomSessions {
    type Answer = Result<Vec<SessionId>, command::Error>;

    async fn run(&self, node: &Node, deadline: Instant) -> Outcome<Vec<SessionId>> {
        let process_id = self.process_id.clone();
        TableSessions { table: Table::DEFAULT, process_id }.run(node, deadline).await
    }
}

/// Asks to which sessions the first room of a process is bound.
#[derive(Serialize, Deserialize)]
pub(in crate::node) struct TableSessions {
    table: Table,
    process_id: String,
}

impl Query for TableSessions {
    type Answer = Result<Vec<SessionId>, command::Error>;

    async fn run(&self, node: &Node, deadline: Instant) -> Outcome<Vec<SessionId>> {
        let Self { table, process_id } = self;
        let rows = node
            .0
            .rooms
            .search_stored(table, &Search::of_process(process_id), Confirmed, deadline)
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

/// Searches the room listings in this node's copy of the state, and caches the parsed rows.
pub(in crate::node) struct RoomIndex {
    caches: tokio::sync::Mutex<Caches>,
    consensus: Consensus,
    copy: LocalCopy,
    counts: Arc<DeferredCounts>,
}

impl RoomIndex {
    pub(in crate::node) fn new(
        handles: &Handles,
        copy: &LocalCopy,
        counts: &Arc<DeferredCounts>,
    ) -> Self {
        Self {
            caches: tokio::sync::Mutex::default(),
            consensus: handles.consensus.clone(),
            copy: copy.clone(),
            counts: Arc::clone(counts),
        }
    }

    /// Searches the default table, after the deferred counts have been written.
    pub(in crate::node) async fn search_counted(
        &self,
        wanted: &Search,
        freshness: Freshness,
        deadline: Instant,
    ) -> Outcome<Rows> {
        let table = Table::DEFAULT;
        loop {
            let length = self.read_length(&table, freshness, deadline).await?;
            self.counts.await_counts(deadline).await?;
            let rows = self.search(&table, wanted, length, deadline).await?;
            // A stalled owner may have restored its listings in between.
            if self.counts.request_counts() {
                return Ok(rows);
            }
        }
    }

    /// Searches the rows as the log has them, without asking for deferred counts.
    pub(in crate::node) async fn search_stored(
        &self,
        table: &Table,
        wanted: &Search,
        freshness: Freshness,
        deadline: Instant,
    ) -> Outcome<Rows> {
        let length = self.read_length(table, freshness, deadline).await?;
        self.search(table, wanted, length, deadline).await
    }

    /// Searches this node's copy, given the `reply` to `HLEN`. That is a read barrier: afterwards the
    /// copy has every acknowledged write, so the hash can be searched in place.
    async fn search(
        &self,
        table: &Table,
        wanted: &Search,
        mut reply: Reply,
        deadline: Instant,
    ) -> Outcome<Rows> {
        let Table { database, key } = table;
        if matches!(reply, Reply::Integer(1..)) {
            let mut caches = self.caches.lock().await;
            let hash = self.consensus.with_state(|state| state.persistent_hash(*database, key));
            if let Some(hash) = hash {
                return Ok(Ok(Rows(caches.search(table, &hash, wanted).await)));
            }
            drop(caches);
            // Some rows have deadlines, which only a command can judge.
            reply = self
                .read(table, HashCommand::GetAll { key: key.clone() }, Confirmed, deadline)
                .await?;
        }
        Ok(self.search_reply(table, wanted, reply).await)
    }

    /// Searches the rows in the reply to `HGETALL`.
    async fn search_reply(
        &self,
        table: &Table,
        wanted: &Search,
        reply: Reply,
    ) -> Result<Rows, command::Error> {
        if let Reply::Error(error) = reply {
            return Err(error);
        }
        let hash = hash_of(&reply);
        Ok(Rows(self.caches.lock().await.search(table, &hash, wanted).await))
    }

    async fn read_length(
        &self,
        table: &Table,
        freshness: Freshness,
        deadline: Instant,
    ) -> Result<Reply, Error> {
        self.read(table, HashCommand::Length { key: table.key.clone() }, freshness, deadline).await
    }

    async fn read(
        &self,
        table: &Table,
        command: HashCommand,
        freshness: Freshness,
        deadline: Instant,
    ) -> Result<Reply, Error> {
        let requests = [Request::One(Operation::new(table.database, command.into()))];
        let mut found = self.copy.reader(false).read_stored(&requests, freshness, deadline).await?;
        found.replies.pop().ok_or(Error::Stopped)
    }

    /// Searches this node's copy as it is. Returns `None` if the table is missing or its rows have
    /// deadlines.
    pub(in crate::node) async fn search_local(
        &self,
        table: &Table,
        wanted: &Search,
    ) -> Option<Vec<Row>> {
        let Table { database, key } = table;
        let mut caches = self.caches.lock().await;
        let hash = self.consensus.with_state(|state| state.persistent_hash(*database, key))?;
        Some(caches.search(table, &hash, wanted).await)
    }

    /// Clears the caches after this node has dropped its copy.
    pub(in crate::node) fn clear(&self) {
        if let Ok(mut caches) = self.caches.try_lock() {
            *caches = Caches::default();
        }
    }
}

/// One table of room listings, as a driver on `node` uses it.
#[derive(Clone, Copy)]
pub(crate) struct RoomTable<'a> {
    pub(crate) node: &'a Node,
    pub(crate) table: &'a Table,
}

impl RoomTable<'_> {
    /// Returns the rows that `search` asks for, in its order.
    pub(crate) async fn find_rooms(self, search: &Search, deadline: Instant) -> Outcome<Vec<Row>> {
        if self.table.is_default() {
            return self.metered(self.node.query_by(&FindRooms(search.clone()), deadline)).await;
        }
        let query = SearchTable(self.table.clone(), search.clone());
        self.metered(self.node.query_by(&query, deadline)).await
    }

    /// Like [`Self::find_rooms`], but `clients` may be outdated unless the search uses it.
    pub(crate) async fn locate_rooms(
        self,
        search: &Search,
        deadline: Instant,
    ) -> Outcome<Vec<Row>> {
        if search.uses_counts() || !self.can_locate_rooms() {
            return self.find_rooms(search, deadline).await;
        }
        self.metered(self.node.query_by(&LocateRooms::Matching(search.clone()), deadline)).await
    }

    /// Returns the rows of those rooms that the default table lists. Their `clients` may be
    /// outdated. Check [`Self::can_locate_rooms`] first.
    pub(crate) async fn locate_ids(self, ids: Vec<Bytes>, deadline: Instant) -> Outcome<Vec<Row>> {
        self.metered(self.node.query_by(&LocateRooms::WithIds(ids), deadline)).await
    }

    /// Returns `false` if [`LocateRooms`] does not cover the table.
    pub(crate) fn can_locate_rooms(self) -> bool {
        self.table.is_default()
    }

    async fn metered(self, query: BoxFuture<'_, Outcome<Rows>>) -> Outcome<Vec<Row>> {
        let started = Instant::now();
        let found = query.await;
        self.node.0.latencies.record(1, usize::from(found.is_err()), started.elapsed());
        Ok(found?.map(|Rows(rows)| rows))
    }

    /// Returns the sessions to which the first room of a process is bound. Bindings to Redis connections do not count.
    pub(crate) async fn room_sessions(
        self,
        process_id: &str,
        deadline: Instant,
    ) -> Outcome<Vec<SessionId>> {
        let query = TableSessions { table: self.table.clone(), process_id: process_id.to_owned() };
        self.node.query_by(&query, deadline).await
    }

    /// Withdraws this node's listings of `process_id`: that of `room_id`, or else all. For a removal
    /// that has failed while it read them.
    pub(crate) fn withdraw_rooms(self, room_id: Option<&str>, process_id: &str) {
        let element = room_id.map(|it| Bytes::copy_from_slice(it.as_bytes()));
        let target = Target { database: self.table.database, key: self.table.key.clone(), element };
        let process_id = process_id.to_owned();
        let filter = Filter::new(process_id.len(), move |what| {
            let TakenWhat::Field { value, .. } = what else { return false };
            Row::from_json(value.clone())
                .is_ok_and(|row| row.text("processId") == Some(&process_id))
        });
        self.node.consensus().pending_writes().withdraw(&target, filter);
    }
}
