//! The stream of claimed names that have a saved state and no owner.
//!
//! Each copy of the state numbers its vacancies in its own way. Invariant: a cursor from another
//! copy starts again at the beginning, so a name may be repeated but is never skipped.

use std::collections::VecDeque;
use std::time::Duration;

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};

use super::claims::is_marker;
use super::queries::{Query, Source};
use super::{Error, Node};
use crate::consensus::Vacancies;
use crate::ids::NodeId;
use crate::time::{Timestamp, beat};

const BATCH_LEN_MAX: usize = 1024;
/// How long a gateway gathers vacancies. Most names that are handed over have their new owner by
/// then, and need not be sent to every light node.
const BATCH_WINDOW: Duration = Duration::from_millis(50);
const RETRY_DELAY: Duration = Duration::from_secs(1);

/// A stream of names that have a saved state and no owner. Created by [`Node::vacant`].
#[derive(Debug)]
pub struct Vacant {
    node: Node,
    prefix: Bytes,
    vacancies: watch::Receiver<Vacancies>,
    batch: Batch,
    /// The query at the gateway, if any. It is a task so that it outlives a cancelled call.
    query: JoinSet<Option<Batch>>,
}

/// The position up to which vacancies have been read.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
struct Cursor {
    /// The node that numbered them, its start, and the generation of its copy.
    copy: Option<(NodeId, Timestamp, u64)>,
    last: u64,
}

#[derive(Debug, Default, Serialize, Deserialize)]
pub(super) struct Batch {
    names: VecDeque<Bytes>,
    cursor: Cursor,
}

/// Blocks until there are vacant names after a cursor.
#[derive(Serialize, Deserialize)]
pub(super) struct AwaitVacancies {
    prefix: Bytes,
    cursor: Cursor,
}

impl Query for AwaitVacancies {
    type Answer = Batch;

    async fn run(&self, node: &Node, _deadline: Instant) -> Result<Batch, Error> {
        let mut vacancies = node.consensus().vacancies();
        let mut cursor = self.cursor;
        loop {
            let generation = vacancies.borrow_and_update().generation;
            let batch = node.read_vacancies(&self.prefix, cursor, generation, BATCH_LEN_MAX);
            if !batch.names.is_empty() {
                return Ok(batch);
            }
            cursor = batch.cursor;
            vacancies.changed().await.map_err(|_| Error::Stopped)?;
            beat::next(BATCH_WINDOW).await;
        }
    }
}

impl Node {
    /// Returns a stream of the names under `prefix` that have a saved state and no owner: first the
    /// existing ones, then each new one.
    #[must_use]
    pub fn vacant(&self, prefix: &[u8]) -> Vacant {
        Vacant {
            node: self.clone(),
            prefix: Bytes::copy_from_slice(prefix),
            vacancies: self.consensus().vacancies(),
            batch: Batch::default(),
            query: JoinSet::new(),
        }
    }

    /// Reads up to `limit` names from this node's copy, which the caller must hold.
    fn read_vacancies(&self, prefix: &[u8], from: Cursor, generation: u64, limit: usize) -> Batch {
        let copy = Some((self.id(), self.0.started, generation));
        let after = if from.copy == copy { from.last } else { 0 };
        self.consensus().with_claims(|claims, _| {
            let mut names = VecDeque::new();
            let mut last = claims.last_vacancy();
            for (number, name) in claims.vacant(after) {
                if name.starts_with(prefix) && !is_marker(name) {
                    names.push_back(name.clone());
                }
                if names.len() == limit {
                    last = number;
                    break;
                }
            }
            Batch { names, cursor: Cursor { copy, last } }
        })
    }
}

impl Vacant {
    /// Waits for the next vacant name. Returns `None` once the node leaves.
    ///
    /// Another process may have claimed the name by now. After installing a snapshot, or a change
    /// of its gateway or role, the node yields all vacant names again.
    ///
    /// # Cancel safety
    /// This method is cancel safe.
    pub async fn next(&mut self) -> Option<Bytes> {
        while !self.node.is_leaving() {
            if self.batch.names.is_empty() && self.query.is_empty() {
                self.refill();
            }
            if let Some(name) = self.batch.names.pop_front() {
                return Some(name);
            }
            tokio::select! {
                biased;
                Some(answer) = self.query.join_next() => {
                    if let Some(batch) = answer.ok()? {
                        self.batch = batch;
                    }
                }
                // A change of role counts as a change.
                changed = self.vacancies.changed() => changed.ok()?,
                () = self.node.ends() => return None,
            }
        }
        None
    }

    /// Reads the next name from this node's copy, or starts a query at the gateway.
    fn refill(&mut self) {
        let (generation, cursor) =
            (self.vacancies.borrow_and_update().generation, self.batch.cursor);
        if let Some(_copy) = self.node.consensus().hold_copy() {
            self.batch = self.node.read_vacancies(&self.prefix, cursor, generation, 1);
            return;
        }
        let node = self.node.clone();
        let query = AwaitVacancies { prefix: self.prefix.clone(), cursor };
        self.query.spawn(node.task("vacant claims").watch(async move {
            match node.hold_or_ask(&query, None).await {
                Ok(Source::Gateway(batch)) => return Some(batch),
                Ok(Source::Copy(_)) => {}
                Err(_) => sleep(RETRY_DELAY).await,
            }
            None
        }));
    }
}
