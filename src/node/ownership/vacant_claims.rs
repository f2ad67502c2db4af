//! Tells a process about work whose owner has gone, so that it can take over: the claims (named
//! locks) that have a saved state and no owner.
//!
//! Each replica numbers these vacancies in its own way. Invariant: a cursor from another replica
//! starts again at the beginning, so a name may be repeated but is never skipped.

use std::collections::VecDeque;
use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};
use std::time::Duration;

use bytes::Bytes;
use quorate_base::ids::NodeId;
use quorate_base::ordered::OrdSet;
use quorate_base::time::{Timestamp, beat, until};
use quorate_cluster::{Consensus, Vacancies};
use quorate_net::transport::Transport;
use serde::{Deserialize, Serialize};
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};

use super::claims::is_marker;
use crate::node::calls::queries::{Query, Source, hold_or_ask};
use crate::node::handles::Handles;
use crate::node::{Error, Node};

const BATCH_LEN_MAX: usize = 1024;
/// How long a gateway gathers vacancies. Most names that are handed over have their new owner by
/// then, and need not be sent to every light node.
const BATCH_WINDOW: Duration = Duration::from_millis(50);
const RETRY_DELAY: Duration = Duration::from_secs(1);
/// How much earlier than the others one node reports a name, not counting network delays. It
/// exceeds [`BATCH_WINDOW`], so that light nodes get their share.
const HEAD_START: Duration = Duration::from_millis(75);

/// A stream of names that have a saved state and no owner. Created by [`Node::vacant`].
#[derive(Debug)]
pub struct Vacant {
    node: Node,
    prefix: Bytes,
    vacancies: watch::Receiver<Vacancies>,
    batch: Batch,
    /// The query at the gateway, if any. It is a task so that it outlives a cancelled call.
    query: JoinSet<Option<Batch>>,
    /// The names that have been read, by the time at which they are reported.
    delayed: OrdSet<(Instant, Bytes)>,
    has_delay: bool,
}

/// The position up to which vacancies have been read.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
struct Cursor {
    /// The node that numbered them, its start, and the generation of its copy.
    copy: Option<(NodeId, Timestamp, u64)>,
    last: u64,
}

#[derive(Debug, Default, Serialize, Deserialize)]
pub(in crate::node) struct Batch {
    names: VecDeque<Bytes>,
    cursor: Cursor,
}

/// Blocks until there are vacant names after a cursor.
#[derive(Serialize, Deserialize)]
pub(in crate::node) struct AwaitVacancies {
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
            let batch =
                node.0.vacancies.read_vacancies(&self.prefix, cursor, generation, BATCH_LEN_MAX);
            if !batch.names.is_empty() {
                return Ok(batch);
            }
            cursor = batch.cursor;
            vacancies.changed().await.map_err(|_| Error::Stopped)?;
            beat::next(BATCH_WINDOW).await;
        }
    }
}

/// Reads the vacant names in this node's copy, and decides when this node reports each.
pub(in crate::node) struct VacancyReader {
    /// When the node started. It tells this copy's cursors from those of an earlier process.
    started: Timestamp,
    id: NodeId,
    consensus: Consensus,
    transport: Transport,
}

impl VacancyReader {
    pub(in crate::node) fn new(handles: &Handles, started: Timestamp) -> Self {
        Self {
            started,
            id: handles.id,
            consensus: handles.consensus.clone(),
            transport: handles.transport.clone(),
        }
    }

    /// Returns how long this node holds back a vacant name.
    ///
    /// The leader learns of a vacancy first, and its claim has the shortest way. Without a delay,
    /// it would win most names. The delays differ, in case the chosen node does not want the name.
    fn vacancy_delay(&self, name: &[u8]) -> Duration {
        let hasher = BuildHasherDefault::<DefaultHasher>::default();
        let sessions = self.consensus.sessions();
        let chosen = {
            let sessions = sessions.borrow();
            let index = hasher.hash_one(name) % sessions.len().max(1) as u64;
            sessions.values().nth(usize::try_from(index).unwrap_or(0)).map(|peer| peer.node)
        };
        if chosen.is_none_or(|node| node == self.id) {
            return Duration::ZERO;
        }
        let round_trip = self.transport.round_trips().iter().map(|(_, it)| it.shortest).max();
        let head_start = HEAD_START + 2 * round_trip.unwrap_or_default();
        head_start.mul_f64(1.0 + hasher.hash_one((name, self.id)) as f64 / u64::MAX as f64)
    }

    /// Returns `false` if this node has a copy in which `name` is not vacant.
    fn may_be_vacant(&self, name: &[u8]) -> bool {
        let Some(_copy) = self.consensus.hold_copy() else { return true };
        self.consensus
            .with_claims(|claims, _| claims.owner(name).is_none() && claims.saved(name).is_some())
    }

    /// Reads up to `limit` names from this node's copy, which the caller must hold.
    fn read_vacancies(&self, prefix: &[u8], from: Cursor, generation: u64, limit: usize) -> Batch {
        let copy = Some((self.id, self.started, generation));
        let after = if from.copy == copy { from.last } else { 0 };
        self.consensus.with_claims(|claims, _| {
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
    pub(in crate::node) fn new(node: &Node, prefix: &[u8]) -> Self {
        Self {
            node: node.clone(),
            prefix: Bytes::copy_from_slice(prefix),
            vacancies: node.consensus().vacancies(),
            batch: Batch::default(),
            query: JoinSet::new(),
            delayed: OrdSet::new(),
            has_delay: true,
        }
    }

    /// Reports each name at once, for a caller that decides by itself which process takes it.
    #[must_use]
    pub const fn without_delay(mut self) -> Self {
        self.has_delay = false;
        self
    }

    /// Waits for the next vacant name. Returns `None` once the node leaves.
    ///
    /// Another process may have claimed the name by now. After installing a snapshot, or a change
    /// of its gateway or role, the node yields all vacant names again.
    ///
    /// # Cancel safety
    /// This method is cancel safe.
    pub async fn next(&mut self) -> Option<Bytes> {
        while !self.node.life().is_leaving() {
            let due = self.delayed.iter().next().map(|(due, _)| *due);
            if due.is_some_and(|due| due <= Instant::now()) {
                match self.delayed.pop_first() {
                    Some((_, name)) if self.node.0.vacancies.may_be_vacant(&name) => {
                        return Some(name);
                    }
                    _ => continue,
                }
            }
            if self.batch.names.is_empty() && self.query.is_empty() {
                self.refill();
            }
            if self.delayed.len() < BATCH_LEN_MAX
                && let Some(name) = self.batch.names.pop_front()
            {
                if !self.has_delay {
                    return Some(name);
                }
                self.delayed
                    .insert((Instant::now() + self.node.0.vacancies.vacancy_delay(&name), name));
                continue;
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
                () = until(due) => {}
                () = self.node.ends() => return None,
            }
        }
        None
    }

    /// Reads the next name from this node's copy, or starts a query at the gateway.
    fn refill(&mut self) {
        let generation = self.vacancies.borrow_and_update().generation;
        let cursor = self.batch.cursor;
        if let Some(_copy) = self.node.consensus().hold_copy() {
            self.batch = self.node.0.vacancies.read_vacancies(&self.prefix, cursor, generation, 1);
            return;
        }
        let node = self.node.clone();
        let query = AwaitVacancies { prefix: self.prefix.clone(), cursor };
        self.query.spawn(node.task("vacant claims").watch(async move {
            match hold_or_ask(node.consensus(), node.quorum(), &query, None).await {
                Ok(Source::Gateway(batch)) => return Some(batch),
                Ok(Source::Copy(_)) => {}
                Err(_) => sleep(RETRY_DELAY).await,
            }
            None
        }));
    }
}
