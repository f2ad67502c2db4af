//! Finds a game room that a player can join. If there is none, it takes a lock for creating one, so
//! that players who arrive together do not each get a room of their own.
//!
//! The room's own process checks each seat, so a room may come from a copy that is out of date. A
//! miss has no such check, and makes the caller create a room or turn the player away. Everything
//! runs at a replica, so a node without a copy of the state needs one round trip.
//!
//! Keeping the listings in the memory of one process would be cheaper still, but they would then be
//! neither in the log nor visible at the Redis port.
//!
//! The lock is Colyseus' own counter of the joins that wait for a new room. So it also excludes
//! processes that use the Redis port. It only avoids needless rooms: a caller
//! that has waited for too long goes on as if it held the lock, as in Colyseus.
//!
//! A crowd would try the same room, and move on to the next together. So a player whom a room has
//! refused gets a [`Place`] in the crowd, and leaves the first of the equally good rooms to those ahead.
//!
//! Invariant: a miss is linearizable.

use std::time::Duration;

use bytes::Bytes;
use quorate_data::command::bound::Exchange;
use quorate_data::command::{
    self, BoundCommand, Command, HashCommand, Level, Operation, Reply, Request,
};
use serde::{Deserialize, Serialize};
use tokio::time::{Instant, timeout_at};

use super::rooms::{Outcome, Rows};
use crate::node::calls::queries::Query;
use crate::node::calls::reads::{Freshness, LocalCopy};
use crate::node::listings::{Row, Search, Table};
use crate::node::{Error, Node};

/// The counter of a lock that has one holder and no waiting joins of Colyseus.
const HELD: Bytes = Bytes::from_static(b"1");
/// The room counts of a larger fleet are not sent along, because its processes read only a sample.
const PROCESSES_MAX: i64 = 100;

/// The lock under which the rooms of one filter are created: a field of a hash.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct CreationLock {
    database: u8,
    key: String,
    field: String,
    /// When the lock expires, in case its holder dies.
    ttl_ms: u32,
    /// The hash from which the holder chooses the process of the new room.
    counts_key: String,
}

impl CreationLock {
    fn operation(&self, command: impl Into<Command>) -> Operation {
        Operation::new(self.database, command.into())
    }

    /// Returns how long a caller waits. That is longer than the lock lasts, so that only one process
    /// takes over from a dead holder.
    pub(crate) fn patience(&self) -> Duration {
        Duration::from_millis(self.ttl_ms.into()) * 3 / 2
    }

    fn read(&self) -> Operation {
        let (key, field) = (self.key.clone().into(), self.field.clone().into());
        self.operation(HashCommand::Get { key, field })
    }

    fn exchange(&self, held: Bytes, value: Option<Bytes>) -> Operation {
        let fields = vec![Exchange { field: self.field.clone().into(), held, value }];
        self.operation(BoundCommand::Exchange { key: self.key.clone().into(), fields })
    }

    /// Returns the request that takes the lock, if its counter is still `seen` or has gone.
    fn acquire(&self, seen: Bytes) -> Request {
        let (key, field) = (Bytes::from(self.key.clone()), self.field.clone().into());
        let expire =
            Command::parse(&["PEXPIRE".into(), key.clone(), self.ttl_ms.to_string().into()]);
        let mut operations = vec![
            self.operation(HashCommand::SetIfAbsent { key, field, value: HELD }),
            self.exchange(seen, Some(HELD)),
        ];
        operations.extend(expire.map(|command| self.operation(command)));
        Request::Transaction { watched: Vec::new(), operations }
    }

    /// Returns the request that frees the lock unless joins of Colyseus wait for it. The last of its
    /// replies is the counter that is left.
    pub(crate) fn release(&self) -> Request {
        let operations = vec![self.exchange(HELD, None), self.read()];
        Request::Transaction { watched: Vec::new(), operations }
    }
}

/// How current a room that is found must be.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
#[non_exhaustive]
pub enum Accuracy {
    /// It may be out of date.
    Local,
    /// It is linearizable, except for its `clients`, and for the lock that its last seat has set.
    Listed,
    /// It is linearizable.
    Counted,
}

/// A player's place in a crowd that looks for the same kind of room.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
pub struct Place {
    /// How many seats to leave to other players, who are known to be looking too.
    pub ahead: u32,
    /// How many players a room takes. A game may lock one before it has `maxClients`.
    pub seats: u32,
}

impl Place {
    /// Returns the room that has this player's seat. If `rooms` have too few, counts them again.
    fn pick<'a>(self, rooms: impl Iterator<Item = &'a Row> + Clone) -> Option<&'a Row> {
        let free = |row: &Row| (f64::from(self.seats) - row.clients()).max(1.0);
        let mut rooms = rooms.take((self.ahead as usize).saturating_add(1));
        let mut ahead = f64::from(self.ahead) % rooms.clone().map(free).sum::<f64>();
        let first = rooms.clone().next();
        let found = rooms.find(|row| {
            ahead -= free(row);
            ahead < 0.0
        });
        found.or(first)
    }
}

/// The query. A repeat may have to wait until the lock that the first run has taken expires.
#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct MatchRoom {
    pub(crate) table: Table,
    pub(crate) search: Search,
    /// The ids of the rooms that have refused the player.
    pub(crate) refused: Vec<String>,
    pub(crate) accuracy: Accuracy,
    pub(crate) lock: Option<CreationLock>,
    /// Only [`MatchInCrowd`] takes this to a gateway.
    #[serde(skip)]
    pub(crate) place: Place,
}

/// A [`MatchRoom`] with its place, from feature level 6.
#[derive(Serialize, Deserialize)]
pub(crate) struct MatchInCrowd(MatchRoom, Place);

impl Query for MatchInCrowd {
    type Answer = <MatchRoom as Query>::Answer;

    async fn run(&self, node: &Node, deadline: Instant) -> Outcome<MatchResult> {
        Box::pin(MatchRoom { place: self.1, ..self.0.clone() }.run(node, deadline)).await
    }
}

/// The answer to [`MatchRoom`].
#[derive(Serialize, Deserialize)]
pub(crate) struct MatchResult {
    pub(crate) rows: Rows,
    /// Whether the caller must release the lock. If it has asked for the lock, and gets neither that
    /// nor a room, its deadline was too short for the wait.
    pub(crate) holds_lock: bool,
    /// The fields and values of the room counts, if the caller is to create a room.
    pub(crate) counts: Option<Vec<Bytes>>,
}

impl MatchResult {
    fn unlocked(row: Option<Row>) -> Self {
        Self { rows: Rows(Vec::from_iter(row)), holds_lock: false, counts: None }
    }
}

impl Query for MatchRoom {
    type Answer = Result<MatchResult, command::Error>;

    async fn run(&self, node: &Node, deadline: Instant) -> Outcome<MatchResult> {
        let Some(lock) = &self.lock else {
            if self.may_be_stale(node)
                && let Some(row) = self.find_local(node).await
            {
                return Ok(Ok(MatchResult::unlocked(Some(row))));
            }
            let row = self.find(node, Freshness::Confirmed, deadline).await?;
            return Ok(row.map(MatchResult::unlocked));
        };
        let is_cut_short = lock.patience() > (deadline - Instant::now()) / 2;
        let freshness = match self.find_or_lock(node, lock, deadline).await? {
            Ok(row) => return Ok(Ok(MatchResult::unlocked(Some(row)))),
            Err(freshness) => freshness,
        };
        let holds_lock = !is_cut_short || matches!(freshness, Freshness::AfterWrite);
        let row = match self.find(node, freshness, deadline).await? {
            Ok(row) => row,
            Err(error) => return Ok(Err(error)),
        };
        let counts = if row.is_none() { read_counts(&node.0.copy, lock).await } else { None };
        Ok(Ok(MatchResult { rows: Rows(Vec::from_iter(row)), holds_lock, counts }))
    }
}

impl MatchRoom {
    /// Runs the query here or at the gateway.
    pub(crate) async fn execute(&self, node: &Node, deadline: Instant) -> Outcome<MatchResult> {
        let started = Instant::now();
        let found = if self.place.ahead > 0 && node.consensus().level() >= Level::V0_9 {
            node.query_by(&MatchInCrowd(self.clone(), self.place), deadline).await
        } else {
            node.query_by(self, deadline).await
        };
        node.0.latencies.record(1, usize::from(found.is_err()), started.elapsed());
        found
    }

    /// Returns a room from this node's own copy, if it has one and the query allows that.
    pub(crate) async fn execute_locally(&self, node: &Node) -> Option<Row> {
        let _copy = node.consensus().hold_copy().filter(|_| self.may_be_stale(node))?;
        let row = self.find_local(node).await?;
        node.0.latencies.record(1, 0, Duration::ZERO);
        Some(row)
    }

    /// Without a leader, the room could not list a seat, and the player's retries would fill it.
    fn may_be_stale(&self, node: &Node) -> bool {
        self.accuracy == Accuracy::Local && node.consensus().is_in_contact()
    }

    /// Waits until there is a room, or until the caller has the lock. In the second case, returns
    /// what a read still needs to be linearizable.
    async fn find_or_lock(
        &self,
        node: &Node,
        lock: &CreationLock,
        deadline: Instant,
    ) -> Result<Result<Row, Freshness>, Error> {
        let give_up = Instant::now() + lock.patience().min((deadline - Instant::now()) / 2);
        let progress = node.consensus().progress();
        while Instant::now() < give_up {
            let applied = progress.applied();
            let is_current = !self.may_be_stale(node);
            let mut row = self.find_local(node).await;
            if is_current && row.is_some() {
                row = self.find(node, Freshness::Confirmed, deadline).await?.ok().flatten();
            }
            if let Some(row) = row {
                return Ok(Ok(row));
            }
            let counter = read_local(&node.0.copy, lock.read()).await;
            let seen = if let Reply::Bulk(seen) = counter { seen } else { "0".into() };
            if str::from_utf8(&seen).is_ok_and(|it| it.parse::<i64>().is_ok_and(|it| it > 0)) {
                let _is_late = timeout_at(give_up, progress.moved_from(applied)).await.is_err();
                continue;
            }
            let replies = node.consensus().submit_by(vec![lock.acquire(seen)], deadline).await;
            // An error reply, as from a full state, must not keep the room from being created.
            let is_lost = matches!(replies.map_err(|error| node.quorum().read_error(error))?.first(),
                Some(Reply::Array(replies)) if replies.starts_with(&[Reply::Integer(0), Reply::Integer(0)]));
            if !is_lost {
                return Ok(Err(Freshness::AfterWrite));
            }
        }
        Ok(Err(Freshness::Confirmed))
    }

    /// Searches this node's copy as it is.
    async fn find_local(&self, node: &Node) -> Option<Row> {
        self.choose(&node.0.rooms.search_local(&self.table, &self.widened()).await?)
    }

    async fn find(
        &self,
        node: &Node,
        freshness: Freshness,
        deadline: Instant,
    ) -> Outcome<Option<Row>> {
        let search = self.widened();
        let needs_counts = self.accuracy == Accuracy::Counted || search.uses_counts();
        let rows = if needs_counts && self.table.is_default() {
            node.0.rooms.search_counted(&search, freshness, deadline).await?
        } else {
            node.0.rooms.search_stored(&self.table, &search, freshness, deadline).await?
        };
        Ok(rows.map(|Rows(rows)| self.choose(&rows)))
    }

    /// Returns a search whose result has the best rooms that have not refused the player.
    fn widened(&self) -> Search {
        self.search.clone().first_only(self.refused.is_empty())
    }

    fn choose(&self, rows: &[Row]) -> Option<Row> {
        let open = rows.iter().filter(|row| self.refused.iter().all(|id| id != row.room_id()));
        let best = open.clone().next()?;
        self.place.pick(open.take_while(|row| self.search.ranks_equally(best, row))).cloned()
    }
}

async fn read_local(copy: &LocalCopy, operation: Operation) -> Reply {
    copy.reader(false)
        .read_local(&[Request::One(operation)])
        .await
        .replies
        .pop()
        .unwrap_or(Reply::Nil)
}

async fn read_counts(copy: &LocalCopy, lock: &CreationLock) -> Option<Vec<Bytes>> {
    let key = Bytes::from(lock.counts_key.clone());
    let length = read_local(copy, lock.operation(HashCommand::Length { key: key.clone() })).await;
    if !matches!(length, Reply::Integer(..=PROCESSES_MAX)) {
        return None;
    }
    let Reply::Map(words) = read_local(copy, lock.operation(HashCommand::GetAll { key })).await
    else {
        return None;
    };
    let bytes = |word| if let Reply::Bulk(bytes) = word { Some(bytes) } else { None };
    words.into_iter().map(bytes).collect()
}
