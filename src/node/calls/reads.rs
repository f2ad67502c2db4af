//! Executes read commands, on this node's copy of the data or at a replica if the node has none,
//! and makes sure that they are as fresh as the caller has asked.
//!
//! A *direct* read is answered at once on the caller's thread. That is possible for a small read at a
//! leader that has a lease, and has applied all that it has committed. Every interface tries it first.
//!
//! Expiry needs care. A key is *overdue* if its time to live has passed, but the Raft log has not
//! removed it yet. Reading one waits for the log, because a pending entry may extend its life.
//! Invariant: once a linearizable read has seen a key expired, no later read sees the key.
//!
//! A linearizable read judges deadlines by the time at which the leader confirmed it. An entry that
//! was stamped earlier, such as a `PERSIST`, may still be on its way to a majority and keep the
//! key. So a read that meets an overdue key writes an empty entry, waits until that is applied, and
//! answers from the state after it. `WATCH` does the same, so that the removal of a key which had
//! already expired does not count as a change.
//!
//! A local read (`Consistency::Local`) waits for at most `LOCAL_EXPIRY_TIMEOUT`, and not at all
//! without a majority. It then hides the key by this node's own estimate of the time. So only with
//! local reads can a key reappear, if an entry in flight has kept it.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use quorate_base::codec;
use quorate_base::time::Timestamp;
use quorate_cluster::Consensus;
use quorate_data::command::{self, Reply, Request};
use quorate_data::keyspace::Seen;
use serde::{Deserialize, Serialize};
use tokio::time::{Instant, timeout_at};

use super::queries::Query;
use super::quorum::Quorum;
use super::requests::Consistency;
use crate::node::game_rooms::deferred::DeferredCounts;
use crate::node::handles::Handles;
use crate::node::listings::{ROOMS_KEY, access};
use crate::node::redis_clients::notify::Notifier;
use crate::node::{Error, Node};

/// How long a local read waits for the log to expire or extend an overdue key.
const LOCAL_EXPIRY_TIMEOUT: Duration = Duration::from_millis(50);
/// The replies in one answer of a gateway end at this size. A larger reply is sent alone.
const ANSWER_BYTES_MAX: usize = 64 * 1024 * 1024;
/// The largest reply that a gateway sends. It leaves room below what a node can decode.
const REPLY_BYTES_MAX: usize = codec::LIMIT / 4 * 3;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum OnOverdue {
    /// Return no replies.
    Abort,
    /// Treat the key as missing.
    Hide,
}

/// The state that a read must observe.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(in crate::node) enum Freshness {
    /// Every acknowledged write.
    Confirmed,
    /// The caller's last write, which has just been applied.
    AfterWrite,
    Unconfirmed,
}

/// The replies to some reads, and each `(database, key)` that they missed.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(in crate::node) struct Found {
    pub(in crate::node) replies: Vec<Reply>,
    misses: Vec<(u8, Bytes)>,
}

impl Found {
    /// Publishes the `keymiss` events of the reads, and returns their replies.
    pub(in crate::node) fn announce_misses(self, notifier: &Notifier) -> Vec<Reply> {
        for (database, key) in self.misses {
            notifier.announce_miss(database, key);
        }
        self.replies
    }

    /// Keeps the leading replies that fit into one answer; at least one.
    ///
    /// Replies share their values with the state, but their encoding does not.
    pub(in crate::node) fn fit_into_answer(mut self) -> Self {
        let mut bytes = 0usize;
        let fits = |reply: &&Reply| {
            bytes = bytes.saturating_add(reply.size());
            bytes <= ANSWER_BYTES_MAX
        };
        let count = self.replies.iter().take_while(fits).count();
        self.replies.truncate(count.max(1));
        if count == 0 && bytes > REPLY_BYTES_MAX {
            let text = format!(
                "ERR reply of {bytes} bytes exceeds the limit of {REPLY_BYTES_MAX} bytes for a light node; read less at once, or set copy=always"
            );
            self.replies = vec![command::Error::Text(text.into()).into()];
        }
        self
    }
}

/// Executes reads. The answer may cover only the leading requests.
#[derive(Serialize, Deserialize)]
pub(in crate::node) struct Read {
    requests: Vec<Request>,
    freshness: Freshness,
    wants_misses: bool,
}

impl Query for Read {
    type Answer = Found;

    async fn run(&self, node: &Node, deadline: Instant) -> Result<Found, Error> {
        let reader = node.0.copy.reader(self.wants_misses);
        Ok(reader.read(&self.requests, self.freshness, deadline).await?.fit_into_answer())
    }
}

/// Returns the current revision, after the overdue ones among `keys` have expired.
#[derive(Serialize, Deserialize)]
pub(in crate::node) struct Watch {
    database: u8,
    keys: Vec<Bytes>,
}

impl Query for Watch {
    type Answer = u64;

    async fn run(&self, node: &Node, deadline: Instant) -> Result<u64, Error> {
        let consensus = node.consensus();
        let mut at = node.quorum().confirm(deadline).await?;
        if self.database == 0 && self.keys.iter().any(|key| key == ROOMS_KEY) {
            // Written later, an earlier count would abort the transaction.
            node.counts().await_counts(deadline).await?;
        }
        while consensus.has_overdue(at, self.database, &self.keys) {
            // Each entry expires the longest-overdue keys first, so several may be needed.
            consensus
                .pass(consensus.deadline())
                .await
                .map_err(|error| node.quorum().read_error(error))?;
            at = Timestamp::ZERO;
        }
        Ok(consensus.revision())
    }
}

impl Node {
    /// Executes read-only requests. A write gets an error reply and changes nothing.
    ///
    /// # Errors
    /// See [`Node::execute`]. Never fails for [`Consistency::Local`] on a node with a copy.
    #[doc(hidden)]
    pub async fn read(
        &self,
        requests: &[Request],
        consistency: Consistency,
    ) -> Result<Vec<Reply>, Error> {
        let freshness = match consistency {
            Consistency::Local => {
                self.consensus().keep_copy();
                Freshness::Unconfirmed
            }
            Consistency::Linearizable => Freshness::Confirmed,
        };
        Box::pin(self.read_by(requests, freshness, self.consensus().deadline())).await
    }

    /// Answers small reads linearizably on the caller's thread, which need not belong to a runtime.
    /// Returns `None`, without any effect, if they would have to wait for anything, as on every node
    /// but the leader.
    #[doc(hidden)]
    #[must_use]
    pub fn try_read(&self, requests: &[Request]) -> Option<Vec<Reply>> {
        if requests.iter().any(Request::is_write)
            || access::reads_counts(requests)
            || self.notify_flags().has_misses()
        {
            return None;
        }
        let _copy = self.consensus().hold_copy()?;
        let replies = self.consensus().try_read(requests)?;
        self.0.latencies.record(replies.len(), 0, Duration::ZERO);
        Some(replies)
    }

    /// Executes reads here or at the gateway, and publishes their `keymiss` events.
    pub(in crate::node) async fn read_by(
        &self,
        requests: &[Request],
        freshness: Freshness,
        mut deadline: Instant,
    ) -> Result<Vec<Reply>, Error> {
        let wants_misses = self.notify_flags().has_misses();
        // A replica skips the query, which would clone the requests.
        if let Some(_copy) = self.consensus().hold_copy() {
            let reader = self.0.copy.reader(wants_misses);
            let found = reader.read(requests, freshness, deadline).await?;
            return Ok(found.announce_misses(&self.0.notifier));
        }
        let mut replies = Vec::new();
        while let Some(rest @ [_, ..]) = requests.get(replies.len()..) {
            let read = Read { requests: rest.to_vec(), freshness, wants_misses };
            let found = self.query_by(&read, deadline).await?;
            if !(1..=rest.len()).contains(&found.replies.len()) {
                return Err(Error::TryAgain);
            }
            replies.extend(found.announce_misses(&self.0.notifier));
            deadline = self.consensus().deadline().max(deadline);
        }
        Ok(replies)
    }

    /// Returns the Unix time used by `TIME` and absolute deadlines: this machine's wall clock, or
    /// that of most voters if the two differ widely.
    pub async fn unix_time(&self) -> Timestamp {
        self.consensus().unix_time().await
    }

    /// Returns the revision for a `WATCH` of `keys`. Overdue keys are expired first, so that their
    /// removal does not abort the transaction.
    ///
    /// # Errors
    /// Fails if no leader confirms the read in time, or the node has stopped.
    #[doc(hidden)]
    pub async fn watch(&self, database: u8, keys: &[Bytes]) -> Result<u64, Error> {
        self.query(Watch { database, keys: keys.to_vec() }).await
    }

    /// Returns the state's revision linearizably, for the watched keys of a later transaction.
    ///
    /// # Errors
    /// Fails if no leader confirms the read in time, or the node has stopped.
    #[doc(hidden)]
    pub async fn revision(&self) -> Result<u64, Error> {
        self.watch(0, &[]).await
    }
}

/// This node's copy of the state, with what a read of it has to wait for. Cheap to clone.
#[derive(Clone)]
pub(in crate::node) struct LocalCopy {
    consensus: Consensus,
    quorum: Quorum,
    counts: Arc<DeferredCounts>,
}

impl LocalCopy {
    pub(in crate::node) fn new(handles: &Handles, counts: &Arc<DeferredCounts>) -> Self {
        Self {
            consensus: handles.consensus.clone(),
            quorum: handles.quorum.clone(),
            counts: Arc::clone(counts),
        }
    }

    pub(in crate::node) const fn reader(&self, wants_misses: bool) -> CopyReader<'_> {
        CopyReader { copy: self, wants_misses }
    }
}

/// Reads this node's copy of the state. The caller must hold a `CopyGuard`, or the node could
/// become light and drop the copy meanwhile.
#[derive(Clone, Copy)]
pub(in crate::node) struct CopyReader<'a> {
    copy: &'a LocalCopy,
    wants_misses: bool,
}

impl CopyReader<'_> {
    /// Executes reads. If they show listings whose counts may be deferred, waits for those
    /// first. A local read waits only briefly.
    pub(in crate::node) async fn read(
        &self,
        requests: &[Request],
        freshness: Freshness,
        deadline: Instant,
    ) -> Result<Found, Error> {
        if !access::reads_counts(requests) {
            return self.read_stored(requests, freshness, deadline).await;
        }
        Box::pin(self.read_with_counts(requests, freshness, deadline)).await
    }

    async fn read_with_counts(
        &self,
        requests: &[Request],
        freshness: Freshness,
        deadline: Instant,
    ) -> Result<Found, Error> {
        let at = match freshness {
            Freshness::Confirmed => self.copy.quorum.confirm(deadline).await?,
            Freshness::AfterWrite => Timestamp::ZERO,
            Freshness::Unconfirmed => {
                self.copy.counts.await_counts_briefly().await;
                return Ok(self.read_local(requests).await);
            }
        };
        loop {
            self.copy.counts.await_counts(deadline).await?;
            let found = self.read_confirmed(at, requests, deadline).await?;
            // A stalled owner may have restored its listings in between.
            if self.copy.counts.request_counts() {
                return Ok(found);
            }
        }
    }

    /// Executes reads without regard to deferred counts.
    pub(in crate::node) async fn read_stored(
        &self,
        requests: &[Request],
        freshness: Freshness,
        deadline: Instant,
    ) -> Result<Found, Error> {
        match freshness {
            Freshness::Confirmed => {
                let at = self.copy.quorum.confirm(deadline).await?;
                self.read_confirmed(at, requests, deadline).await
            }
            Freshness::AfterWrite => Ok(self.read_after_write(requests).await),
            Freshness::Unconfirmed => Ok(self.read_local(requests).await),
        }
    }

    /// Executes reads confirmed at `at`. An overdue key makes them wait for the log, since an entry
    /// with an earlier timestamp may still extend its deadline.
    pub(in crate::node) async fn read_confirmed(
        &self,
        at: Timestamp,
        requests: &[Request],
        deadline: Instant,
    ) -> Result<Found, Error> {
        if let Some(found) = self.read_state(at, requests, OnOverdue::Abort).await {
            return Ok(found);
        }
        let consensus = &self.copy.consensus;
        let passed = consensus.pass(consensus.deadline().max(deadline)).await;
        passed.map_err(|error| self.copy.quorum.read_error(error))?;
        Ok(self.read_after_write(requests).await)
    }

    /// Executes unconfirmed reads. For an overdue key, waits briefly for the log, then falls back
    /// to this node's clock.
    pub(in crate::node) async fn read_local(&self, requests: &[Request]) -> Found {
        let at = self.copy.consensus.now();
        if let Some(found) = self.read_state(at, requests, OnOverdue::Abort).await {
            return found;
        }
        let deadline = Instant::now() + LOCAL_EXPIRY_TIMEOUT;
        if self.copy.quorum.quorum_error().is_none()
            && let Ok(Ok(())) = timeout_at(deadline, self.copy.consensus.pass(deadline)).await
        {
            return self.read_after_write(requests).await;
        }
        self.read_state(at, requests, OnOverdue::Hide).await.unwrap_or_default()
    }

    /// Reads the state just after an applied entry, judging expiry by that entry's time.
    pub(in crate::node) async fn read_after_write(&self, requests: &[Request]) -> Found {
        self.read_state(Timestamp::ZERO, requests, OnOverdue::Hide).await.unwrap_or_default()
    }

    /// Reads the state. Returns `None` if the read aborts.
    async fn read_state(
        &self,
        at: Timestamp,
        requests: &[Request],
        overdue: OnOverdue,
    ) -> Option<Found> {
        let mut trace = Seen { misses: self.wants_misses.then(Vec::new), is_overdue: false };
        let answers = self.copy.consensus.look(at, requests, &mut trace);
        if trace.is_overdue && overdue == OnOverdue::Abort {
            return None;
        }
        let replies = Consensus::complete(answers).await;
        let misses = trace.misses.into_iter().flatten().map(|miss| (miss.database, miss.key));
        Some(Found { replies, misses: misses.collect() })
    }
}
