//! The calls with which the Node.js package finds a room for a player, or creates one.
//!
//! `node/game_rooms/matchmaking.rs` explains the search and the lock.

use bytes::Bytes;
use futures_util::FutureExt;
use quorate_data::command::Reply;
use tokio::time::Instant;

use super::cluster::{ClusterDriver, Retry};
use super::{Conditions, Error, ROOMS_KEY, Row, Sort};
use crate::node::game_rooms::matchmaking::{Accuracy, CreationLock, MatchRoom, Place};
use crate::node::listings::Search;

/// The result of [`ClusterDriver::seek`].
#[derive(Debug)]
#[non_exhaustive]
pub struct Found {
    /// The first room that fits.
    pub row: Option<Row>,
    /// Whether the caller must release the lock.
    pub holds_lock: bool,
    /// The fields and values of the processes' room counts, if the caller is to create a room.
    pub counts: Option<Vec<Bytes>>,
}

#[doc(hidden)]
impl ClusterDriver {
    /// Finds the room for `place` among the best that fit and have not `refused` the player. If there
    /// is none and `lock` is given, waits for a room or for that lock.
    ///
    /// # Errors
    /// As [`Driver::find_one`](super::Driver::find_one).
    pub async fn seek(
        &self,
        (conditions, sort): (&Conditions, &Sort),
        (refused, place): (Vec<String>, Place),
        accuracy: Accuracy,
        lock: Option<CreationLock>,
    ) -> Result<Found, Error> {
        let budget = &mut self.new_budget();
        if accuracy != Accuracy::Local {
            budget.charge(self.order.settled()).await;
        }
        let search = Search::first(conditions, sort);
        let _timed = self.observe_search(&search);
        let query = MatchRoom { table: self.table.clone(), search, refused, accuracy, lock, place };
        let seek = |deadline| query.execute(&self.node, deadline);
        let give_up = query.lock.as_ref().map(|lock| Instant::now() + lock.patience());
        loop {
            let mut found = self.attempt(budget, Retry::Allowed, seek).await?;
            let row = found.rows.0.pop();
            // A lock can last longer than one request may.
            let awaits_lock = row.is_none() && !found.holds_lock && give_up.is_some();
            if !awaits_lock || give_up <= Some(Instant::now()) {
                let holds_lock = found.holds_lock || awaits_lock;
                return Ok(Found { row, holds_lock, counts: found.counts });
            }
            *budget = self.new_budget();
        }
    }

    /// Like [`Self::seek`] for [`Accuracy::Local`], but never waits. `None` says nothing about the
    /// listings.
    #[must_use]
    pub fn try_seek(
        &self,
        conditions: &Conditions,
        refused: Vec<String>,
        place: Place,
    ) -> Option<Row> {
        let (table, search) = (self.table.clone(), Search::first(conditions, &Sort::none()));
        let query =
            MatchRoom { table, search, refused, accuracy: Accuracy::Local, lock: None, place };
        let row = query.execute_locally(&self.node).now_or_never().flatten()?;
        drop(self.observe_search(&query.search));
        Some(row)
    }

    /// Like [`Self::persist_or_defer`], but returns `false` instead of writing. No write of the
    /// room may be under way.
    ///
    /// # Panics
    /// Panics outside a Tokio runtime.
    #[must_use]
    pub fn try_defer(&self, row: &Row) -> bool {
        self.table.is_default() && self.node.counts().defer_count(row)
    }

    /// Like [`Self::try_defer`], for the seat that locks a room. The caller must still persist the
    /// row, but need not wait for that: only searches for a seat can miss it meanwhile.
    ///
    /// # Panics
    /// Panics outside a Tokio runtime.
    #[must_use]
    pub fn try_keep(&self, row: &Row) -> bool {
        self.table.is_default() && self.node.counts().keep_until_written(row)
    }

    /// Returns the row of a room as the log has it, if this node owns it in the default table.
    #[must_use]
    pub fn own_row(&self, room_id: &str) -> Option<Bytes> {
        let field = Bytes::copy_from_slice(room_id.as_bytes());
        self.node.consensus().owned_field(ROOMS_KEY, field).filter(|_| self.table.is_default())
    }

    /// Releases a lock that [`Self::seek`] has taken. Returns `false`, without any effect, if joins
    /// of Colyseus have counted themselves in meanwhile. The caller must then release it in their
    /// way.
    ///
    /// # Errors
    /// As [`Driver::remove`](super::Driver::remove).
    pub async fn unlock(&self, lock: &CreationLock) -> Result<bool, Error> {
        let reply = self.request(&mut self.new_budget(), Retry::Forbidden, lock.release()).await?;
        Ok(
            !matches!(reply, Reply::Array(replies) if matches!(replies.last(), Some(Reply::Bulk(_)))),
        )
    }

    /// Returns the ids of the other nodes, as far as this one knows them.
    #[must_use]
    pub fn other_nodes(&self) -> Vec<String> {
        let sessions = self.node.consensus().sessions();
        let sessions = sessions.borrow();
        let others = sessions.values().filter(|peer| peer.node != self.node.id());
        others.map(|peer| peer.node.to_string()).collect()
    }
}
