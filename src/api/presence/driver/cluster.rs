//! The cluster driver: rows are bound to their process, and searched at a replica.
//!
//! Maps a driver's calls to commands, and knows which are safe to repeat. Invariant: every row is
//! bound to the node's session, so a dead process's rows disappear in one step.

use std::collections::BTreeMap;
use std::fmt;
use std::ops::ControlFlow;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use quorate_data::command::bound::Exchange;
use quorate_data::command::entry::Binding;
use quorate_data::command::{
    self, BoundCommand, Command, HashCommand, KeyCommand, Operation, Reply, Request,
};
use quorate_net::pubsub::Kind;
use serde_json::{Map, Value};
use tokio::time::Instant;

use super::order::WriteOrder;
use super::{Conditions, Driver, Error, ROOMS_KEY, Row, Sort};
use crate::api::presence::async_impl::async_impl;
use crate::api::presence::budget::RetryBudget;
use crate::api::presence::{self, Config};
use crate::node::game_rooms::rooms::RoomTable;
use crate::node::listings::{Search, Table};
use crate::node::{self, Node};

/// Attempts per change when other processes modify the same room.
const ATTEMPTS_MAX: usize = 16;

const REMOVE_BATCH_BYTES: usize = 512 * 1024;

/// A driver backed by a [`Node`]. Clones are cheap and share state. Calls wait until the node is
/// ready.
///
/// Reads are linearizable. A replica serves them from its memory, and a light node receives only
/// the resulting rows. Written rows are bound to this process, and restored if it was only stalled.
/// Ownership never changes: [`persist`](Driver::persist) updates another process's row only if
/// `processId` matches, and otherwise returns `false`.
///
/// Calls for one room take effect in the order in which their futures are first polled, and a read
/// sees all writes that began before it. While there is no leader, calls are retried until
/// [`Config::patience`] runs out.
#[derive(Clone)]
pub struct ClusterDriver {
    pub(super) node: Node,
    pub(super) table: Table,
    retry_timeout: Duration,
    pub(super) order: Arc<WriteOrder>,
}

impl fmt::Debug for ClusterDriver {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.debug_struct("ClusterDriver").field("node", &self.node.id()).finish_non_exhaustive()
    }
}

/// Whether a command may be retried when its outcome is unknown.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Retry {
    Allowed,
    Forbidden,
}

impl ClusterDriver {
    /// Creates a driver with the default settings.
    #[must_use]
    pub fn new(node: Node) -> Self {
        Self::with(node, &Config::default())
    }

    /// Creates a driver. Only `config.patience` is used.
    #[must_use]
    pub fn with(node: Node, config: &Config) -> Self {
        let retry_timeout = config.patience;
        Self { node, table: Table::DEFAULT, retry_timeout, order: Arc::default() }
    }

    /// Moves the driver to the listings of a game that uses a database and a key prefix of its own.
    /// `database` must be one that `SELECT` accepts.
    #[doc(hidden)]
    #[must_use]
    pub fn in_database(self, database: u8, key_prefix: &str) -> Self {
        Self { table: Table::new(database, key_prefix), ..self }
    }

    /// Removes a room if its row names `process_id`, so that a former owner cannot remove its
    /// successor's row. Returns `true` if the room was removed.
    /// It needs no read if the stored row is `expected`.
    ///
    /// # Errors
    /// As [`Driver::remove`].
    #[doc(hidden)]
    pub async fn remove_expecting(
        &self,
        room_id: &str,
        process_id: &str,
        expected: Option<Row>,
    ) -> Result<bool, Error> {
        let budget = &mut self.new_budget();
        let guard = self.order.begin(room_id);
        budget.charge(guard.wait_for_earlier()).await;
        let withdraw = |_: &Error| self.rooms().withdraw_rooms(Some(room_id), process_id);
        if let Some(row) = expected
            && row.room_id() == room_id
            && row.text("processId") == Some(process_id)
            && self.remove_all(budget, &[row]).await.inspect_err(withdraw)? > 0
        {
            return Ok(true);
        }
        for _ in 0..ATTEMPTS_MAX {
            let row = self.stored_row(budget, room_id).await.inspect_err(withdraw)?;
            let Some(row) = row.filter(|row| row.text("processId") == Some(process_id)) else {
                return Ok(false);
            };
            if self.remove_all(budget, &[row]).await.inspect_err(withdraw)? > 0 {
                return Ok(true);
            }
        }
        Err(Error::Contended { room_id: room_id.to_owned(), tries: ATTEMPTS_MAX })
    }

    /// Returns `true` if the Colyseus process `process_id` is another cluster member: its rooms are
    /// bound to another node, and it may still be listening for calls. Such rooms need no cleanup,
    /// since they are removed when the process dies. Cost: O(rooms), and a query to each peer.
    ///
    /// # Errors
    /// As [`Driver::query`].
    #[doc(hidden)]
    pub async fn is_other_member(&self, process_id: &str) -> Result<bool, Error> {
        let query = |deadline| self.rooms().room_sessions(process_id, deadline);
        let budget = &mut self.new_budget();
        budget.charge(self.order.settled()).await;
        let sessions = self.attempt(budget, Retry::Allowed, query).await?;
        let own = self.node.consensus().session();
        if sessions.into_iter().all(|session| Some(session) == own) {
            return Ok(false);
        }
        let channel = Bytes::from(format!("p:{process_id}"));
        let reaches = self.node.pubsub().listeners(Kind::Channel, vec![channel]).await;
        Ok(reaches.iter().any(|reach| !reach.is_nobody()))
    }

    /// Like [`Driver::persist`], but a change of `clients` alone may stay in this process until
    /// somebody reads it. Only [`Self::locate`] and [`Self::locate_by_ids`] can tell.
    ///
    /// # Errors
    /// As [`Driver::persist`].
    #[doc(hidden)]
    pub async fn persist_or_defer(&self, row: &Row) -> Result<bool, Error> {
        self.store(row, true).await
    }

    /// Like [`Driver::find_one`], for a caller that ignores the `clients` of the result.
    ///
    /// # Errors
    /// As [`Driver::find_one`].
    #[doc(hidden)]
    pub async fn locate(&self, conditions: &Conditions, sort: &Sort) -> Result<Option<Row>, Error> {
        let search = Search::first(conditions, sort);
        Ok(self.locate_all(&mut self.new_budget(), &search).await?.pop())
    }

    /// Like [`Driver::find_by_ids`], for a caller that ignores the `clients` of the results.
    ///
    /// # Errors
    /// As [`Driver::find_by_ids`].
    #[doc(hidden)]
    pub async fn locate_by_ids(&self, room_ids: &[String]) -> Result<BTreeMap<String, Row>, Error> {
        if !self.rooms().can_locate_rooms() {
            return self.find_by_ids(room_ids).await;
        }
        let budget = &mut self.new_budget();
        budget.charge(self.order.settled()).await;
        let rows = self.locate_ids(budget, room_ids.iter().map(|id| field(id)).collect()).await?;
        let mut found = BTreeMap::new();
        for row in rows {
            found.insert(row.room_id().to_owned(), row);
        }
        Ok(found)
    }

    const fn rooms(&self) -> RoomTable<'_> {
        RoomTable { node: &self.node, table: &self.table }
    }

    async fn locate_ids(
        &self,
        budget: &mut RetryBudget,
        ids: Vec<Bytes>,
    ) -> Result<Vec<Row>, Error> {
        let _timed = self.observe_lookup(&ids);
        let query = |deadline| self.rooms().locate_ids(ids.clone(), deadline);
        self.attempt(budget, Retry::Allowed, query).await
    }

    async fn locate_all(
        &self,
        budget: &mut RetryBudget,
        search: &Search,
    ) -> Result<Vec<Row>, Error> {
        budget.charge(self.order.settled()).await;
        let _timed = self.observe_search(search);
        let query = |deadline| self.rooms().locate_rooms(search, deadline);
        self.attempt(budget, Retry::Allowed, query).await
    }

    /// Returns a row as the log has it, as the base of a removal.
    async fn stored_row(
        &self,
        budget: &mut RetryBudget,
        room_id: &str,
    ) -> Result<Option<Row>, Error> {
        if self.rooms().can_locate_rooms() {
            return Ok(self.locate_ids(budget, vec![field(room_id)]).await?.pop());
        }
        self.row(budget, room_id).await
    }

    async fn store(&self, row: &Row, may_defer: bool) -> Result<bool, Error> {
        let budget = &mut self.new_budget();
        let guard = self.order.begin(row.room_id());
        let merged = match budget.charge(guard.merge(row, may_defer)).await {
            ControlFlow::Continue(merged) => merged,
            ControlFlow::Break(is_stored) => return Ok(is_stored),
        };
        let row = &merged.row;
        let may_defer = merged.may_defer && self.table.is_default();
        let is_stored = may_defer && self.node.counts().defer_count(row)
            || self.set(budget, row).await?
            || self.persist_foreign(budget, row).await?;
        guard.share(&merged, is_stored);
        Ok(is_stored)
    }

    fn key(&self) -> Bytes {
        self.table.key.clone()
    }

    pub(super) fn new_budget(&self) -> RetryBudget {
        RetryBudget::new(self.retry_timeout)
    }

    pub(super) async fn request(
        &self,
        budget: &mut RetryBudget,
        retry: Retry,
        request: Request,
    ) -> Result<Reply, Error> {
        let _timed = self.observe(&request);
        let execute = |deadline| {
            let requests = vec![request.clone()];
            async move {
                let reply = self.node.commit_by(requests, deadline).await.pop();
                let reply = reply.unwrap_or(Err(node::Error::Stopped))?;
                Ok(if let Reply::Error(error) = reply { Err(error) } else { Ok(reply) })
            }
        };
        self.attempt(budget, retry, execute).await
    }

    /// Runs `call` with a deadline, retrying while that is safe and the budget lasts.
    pub(super) async fn attempt<T, F>(
        &self,
        budget: &mut RetryBudget,
        retry: Retry,
        call: impl Fn(Instant) -> F,
    ) -> Result<T, Error>
    where
        F: Future<Output = Result<Result<T, command::Error>, node::Error>>,
    {
        budget.timeout(self.node.ready()).await;
        let mut may_have_effect = false;
        loop {
            let deadline = budget.deadline(self.node.config().consensus.request_timeout);
            let error = match budget.charge(call(deadline)).await {
                Ok(reply) => return reply.map_err(|error| Error::Asked(error.into())),
                Err(error) => error,
            };
            may_have_effect |= matches!(error, node::Error::Unknown);
            let may_repeat = match error {
                node::Error::TryAgain | node::Error::ClusterDown { .. } => true,
                node::Error::Unknown => retry == Retry::Allowed,
                node::Error::TooLarge { .. } | node::Error::Stopped => false,
            };
            if !may_repeat || !budget.back_off().await {
                let error = if may_have_effect { node::Error::Unknown } else { error };
                return Err(Error::Asked(presence::Error::from_node(&error, budget.spent())));
            }
        }
    }

    /// Reads after all earlier writes have finished.
    async fn read(&self, budget: &mut RetryBudget, command: HashCommand) -> Result<Reply, Error> {
        budget.charge(self.order.settled()).await;
        self.read_now(budget, command).await
    }

    async fn read_now(
        &self,
        budget: &mut RetryBudget,
        command: HashCommand,
    ) -> Result<Reply, Error> {
        let operation = Operation::new(self.table.database, command.into());
        self.request(budget, Retry::Allowed, Request::One(operation)).await
    }

    async fn write(
        &self,
        budget: &mut RetryBudget,
        retry: Retry,
        command: impl Into<Command>,
    ) -> Result<Reply, Error> {
        let database = self.table.database;
        let operation = Operation { database, binding: Binding::Node, command: command.into() };
        self.request(budget, retry, Request::One(operation)).await
    }

    /// Searches after all earlier writes have finished.
    async fn search(&self, budget: &mut RetryBudget, search: &Search) -> Result<Vec<Row>, Error> {
        budget.charge(self.order.settled()).await;
        let _timed = self.observe_search(search);
        let query = |deadline| self.rooms().find_rooms(search, deadline);
        self.attempt(budget, Retry::Allowed, query).await
    }

    async fn row(&self, budget: &mut RetryBudget, room_id: &str) -> Result<Option<Row>, Error> {
        let command = HashCommand::Get { key: self.key(), field: field(room_id) };
        bulk(self.read_now(budget, command).await?).map(Row::parse).transpose()
    }

    /// Writes a row as this process's own. Returns `false` if it has another owner.
    async fn set(&self, budget: &mut RetryBudget, row: &Row) -> Result<bool, Error> {
        let field = field(row.room_id());
        let value = row.bytes();
        let command = BoundCommand::SetField { key: self.key(), field, value };
        let reply = self.write(budget, Retry::Allowed, command).await?;
        if reply == Reply::Nil { Ok(false) } else { number(&reply).map(|_| true) }
    }

    /// Replaces `old` with `new`, keeping its owner. Returns `false` if the row has changed.
    async fn compare_and_swap(
        &self,
        budget: &mut RetryBudget,
        old: &Row,
        new: &Row,
    ) -> Result<bool, Error> {
        let field = field(old.room_id());
        let held = old.bytes();
        let value = Some(new.bytes());
        let fields = vec![Exchange { field, held, value }];
        let command = BoundCommand::Exchange { key: self.key(), fields };
        Ok(number(&self.write(budget, Retry::Forbidden, command).await?)? > 0)
    }

    /// Overwrites a row that another process owns, if the `processId` matches.
    async fn persist_foreign(&self, budget: &mut RetryBudget, row: &Row) -> Result<bool, Error> {
        for _ in 0..ATTEMPTS_MAX {
            match self.row(budget, row.room_id()).await? {
                Some(stored) if stored.text("processId") != row.text("processId") => {
                    return Ok(false);
                }
                Some(stored) if self.compare_and_swap(budget, &stored, row).await? => {
                    return Ok(true);
                }
                Some(_) => {}
                // The row is gone, for example because its owner has exited.
                None if self.set(budget, row).await? => return Ok(true),
                None => {}
            }
        }
        Err(Error::Contended { room_id: row.room_id().to_owned(), tries: ATTEMPTS_MAX })
    }

    /// Removes the rows that are unchanged, and returns their number.
    async fn remove_all(&self, budget: &mut RetryBudget, rows: &[Row]) -> Result<usize, Error> {
        let mut removed = 0usize;
        let mut rest = rows;
        while !rest.is_empty() {
            let mut bytes = 0usize;
            let fits = |row: &&Row| {
                bytes = bytes.saturating_add(row.json().len());
                bytes <= REMOVE_BATCH_BYTES
            };
            let count = rest.iter().take_while(fits).count().max(1);
            let (batch, tail) = rest.split_at(count.min(rest.len()));
            let removal = |row: &Row| {
                let field = field(row.room_id());
                let held = row.bytes();
                Exchange { field, held, value: None }
            };
            let fields = batch.iter().map(removal).collect();
            let command = BoundCommand::Exchange { key: self.key(), fields };
            let count = number(&self.write(budget, Retry::Allowed, command).await?)?;
            removed = removed.saturating_add(usize::try_from(count).unwrap_or(0));
            rest = tail;
        }
        Ok(removed)
    }
}

async_impl!(
impl Driver for ClusterDriver {
    async fn has(&self, room_id: &str) -> Result<bool, Error> {
        let budget = &mut self.new_budget();
        let command = HashCommand::Contains { key: self.key(), field: field(room_id) };
        Ok(number(&self.read(budget, command).await?)? > 0)
    }

    async fn query(&self, conditions: &Conditions, sort: &Sort) -> Result<Vec<Row>, Error> {
        self.search(&mut self.new_budget(), &Search::all(conditions, sort)).await
    }

    async fn find_one(&self, conditions: &Conditions, sort: &Sort) -> Result<Option<Row>, Error> {
        let budget = &mut self.new_budget();
        if let Some(room_id) = conditions.room_id() {
            budget.charge(self.order.settled()).await;
            return Ok(self.row(budget, room_id).await?.filter(|row| conditions.matches(row)));
        }
        Ok(self.search(budget, &Search::first(conditions, sort)).await?.pop())
    }

    async fn find_by_ids(&self, room_ids: &[String]) -> Result<BTreeMap<String, Row>, Error> {
        if room_ids.is_empty() {
            return Ok(BTreeMap::new());
        }
        let fields = room_ids.iter().map(|id| field(id)).collect();
        let command = HashCommand::GetEach { key: self.key(), fields };
        let reply = self.read(&mut self.new_budget(), command).await?;
        let Reply::Array(values) = reply else {
            return Err(unexpected(&reply));
        };
        let row =
            |(id, value): (&String, Reply)| Some((id.clone(), Row::parse(bulk(value)?).ok()?));
        Ok(room_ids.iter().zip(values).filter_map(row).collect())
    }

    async fn insert(&self, row: &Row) -> Result<bool, Error> {
        let budget = &mut self.new_budget();
        let guard = self.order.begin(row.room_id());
        budget.charge(guard.wait_for_earlier()).await;
        let field = field(row.room_id());
        let value = row.bytes();
        let command = HashCommand::SetIfAbsent { key: self.key(), field, value };
        for _ in 0..ATTEMPTS_MAX {
            let error = match self.write(budget, Retry::Forbidden, command.clone()).await {
                Ok(reply) => return Ok(number(&reply)? > 0),
                Err(error) if error.effect_is_none() => return Err(error),
                Err(error) => error,
            };
            // The outcome is unknown, so read the row back. A stalled process's rows are restored
            // before the read runs.
            match self.row(budget, row.room_id()).await {
                Ok(Some(stored)) => return Ok(stored == *row),
                Ok(None) => {}
                Err(_) => return Err(error),
            }
        }
        Err(Error::Contended { room_id: row.room_id().to_owned(), tries: ATTEMPTS_MAX })
    }

    async fn persist(&self, row: &Row) -> Result<bool, Error> {
        self.store(row, false).await
    }

    async fn update(
        &self,
        room_id: &str,
        set: &Map<String, Value>,
        increment: &Map<String, Value>,
    ) -> Result<Option<Row>, Error> {
        let budget = &mut self.new_budget();
        let guard = self.order.begin(room_id);
        budget.charge(guard.wait_for_earlier()).await;
        for _ in 0..ATTEMPTS_MAX {
            let Some(old) = self.row(budget, room_id).await? else {
                return Ok(None);
            };
            let new = old.changed(set, increment)?;
            if self.compare_and_swap(budget, &old, &new).await? {
                return Ok(Some(new));
            }
        }
        Err(Error::Contended { room_id: room_id.to_owned(), tries: ATTEMPTS_MAX })
    }

    async fn remove(&self, room_id: &str) -> Result<bool, Error> {
        let budget = &mut self.new_budget();
        let guard = self.order.begin(room_id);
        budget.charge(guard.wait_for_earlier()).await;
        let command = HashCommand::Delete { key: self.key(), fields: vec![field(room_id)] };
        Ok(number(&self.write(budget, Retry::Allowed, command).await?)? > 0)
    }

    async fn cleanup(&self, process_id: &str) -> Result<usize, Error> {
        let budget = &mut self.new_budget();
        let mut removed = 0usize;
        for _ in 0..ATTEMPTS_MAX {
            let withdraw = |_: &Error| self.rooms().withdraw_rooms(None, process_id);
            let search = Search::of_process(process_id);
            let mut rows = self.locate_all(budget, &search).await.inspect_err(withdraw)?;
            rows.retain(|row| row.text("processId") == Some(process_id));
            let _guard = self.order.begin("");
            let count = self.remove_all(budget, &rows).await.inspect_err(withdraw)?;
            removed = removed.saturating_add(count);
            // A lower count means that some rows changed meanwhile, which needs another scan.
            if count >= rows.len() {
                break;
            }
        }
        Ok(removed)
    }

    async fn clear(&self) -> Result<(), Error> {
        let budget = &mut self.new_budget();
        budget.charge(self.order.settled()).await;
        let _guard = self.order.begin("");
        let command = KeyCommand::Delete { keys: vec![self.key()] };
        number(&self.write(budget, Retry::Allowed, command).await?).map(drop)
    }

    async fn boot(&self) -> Result<(), Error> {
        self.node.ready().await;
        Ok(())
    }

    async fn shutdown(&self) {
        self.order.settled().await;
    }
}
);

fn field(room_id: &str) -> Bytes {
    Bytes::copy_from_slice(room_id.as_bytes())
}

fn number(reply: &Reply) -> Result<i64, Error> {
    if let Reply::Integer(number) = reply { Ok(*number) } else { Err(unexpected(reply)) }
}

fn bulk(reply: Reply) -> Option<Bytes> {
    if let Reply::Bulk(bytes) = reply { Some(bytes) } else { None }
}

fn unexpected(reply: &Reply) -> Error {
    let command = format!("a command on {ROOMS_KEY}");
    let reply = format!("{reply:?}");
    Error::Asked(presence::Error::Unexpected { command, reply })
}
