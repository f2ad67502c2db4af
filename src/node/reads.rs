//! Answers reads from this node's state.
//!
//! A key is overdue if its deadline has passed but the log has not expired it. Reading one waits
//! for the log, because a pending entry may extend the deadline. Invariant: once a confirmed read
//! has seen a key expired, no later read sees the key.

use std::time::Duration;

use bytes::Bytes;
use tokio::time::{Instant, timeout_at};

use super::requests::Consistency;
use super::{Error, Node};
use crate::command::{Reply, Request};
use crate::consensus::Consensus;
use crate::keyspace::Seen;
use crate::time::Timestamp;

/// How long a local read waits for the log to expire or extend an overdue key.
const LOCAL_EXPIRY_TIMEOUT: Duration = Duration::from_millis(50);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum OnOverdue {
    /// Return no replies.
    Abort,
    /// Treat the key as missing.
    Hide,
}

impl Node {
    /// Executes read-only requests. A write gets an error reply and changes nothing.
    ///
    /// # Errors
    /// See [`Node::execute`]. Never fails for [`Consistency::Local`].
    #[doc(hidden)]
    pub async fn read(
        &self,
        requests: &[Request],
        consistency: Consistency,
    ) -> Result<Vec<Reply>, Error> {
        let deadline = self.consensus().deadline();
        match consistency {
            Consistency::Local => Ok(self.read_local(requests).await),
            Consistency::Linearizable => {
                let at = self.confirm(deadline).await?;
                self.read_confirmed(at, requests, deadline).await
            }
        }
    }

    /// Executes reads confirmed at `at`. An overdue key makes them wait for the log, since an entry
    /// with an earlier timestamp may still extend its deadline.
    pub(super) async fn read_confirmed(
        &self,
        at: Timestamp,
        requests: &[Request],
        deadline: Instant,
    ) -> Result<Vec<Reply>, Error> {
        if let Some(replies) = self.read_state(at, requests, OnOverdue::Abort).await {
            return Ok(replies);
        }
        self.consensus().pass(deadline).await.map_err(|error| {
            let error = self.client_error(error);
            // A read has no side effects, so it is always safe to retry.
            if matches!(error, Error::Unknown) { Error::TryAgain } else { error }
        })?;
        Ok(self.read_after_write(requests).await)
    }

    /// Executes unconfirmed reads. For an overdue key, waits briefly for the log, then falls back
    /// to this node's clock.
    async fn read_local(&self, requests: &[Request]) -> Vec<Reply> {
        let at = self.consensus().now();
        if let Some(replies) = self.read_state(at, requests, OnOverdue::Abort).await {
            return replies;
        }
        let deadline = Instant::now() + LOCAL_EXPIRY_TIMEOUT;
        if self.quorum_error().is_none()
            && let Ok(Ok(())) = timeout_at(deadline, self.consensus().pass(deadline)).await
        {
            return self.read_after_write(requests).await;
        }
        self.read_state(at, requests, OnOverdue::Hide).await.unwrap_or_default()
    }

    /// Reads the state just after an applied entry, judging expiry by that entry's time.
    pub(super) async fn read_after_write(&self, requests: &[Request]) -> Vec<Reply> {
        self.read_state(Timestamp::ZERO, requests, OnOverdue::Hide).await.unwrap_or_default()
    }

    /// Reads the local state and publishes `keymiss` events. Returns `None` if the read aborts.
    async fn read_state(
        &self,
        at: Timestamp,
        requests: &[Request],
        overdue: OnOverdue,
    ) -> Option<Vec<Reply>> {
        let flags = self.notify_flags();
        let mut trace = Seen { misses: flags.has_misses().then(Vec::new), is_overdue: false };
        let answers = self.consensus().look(at, requests, &mut trace);
        if trace.is_overdue && overdue == OnOverdue::Abort {
            return None;
        }
        let replies = Consensus::complete(answers).await;
        trace.misses.iter().flatten().for_each(|miss| self.announce(flags, miss));
        Some(replies)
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
        let mut at = self.confirm(self.consensus().deadline()).await?;
        while self.consensus().has_overdue(at, database, keys) {
            // Each entry expires the longest-overdue keys first, so several may be needed.
            let result = self.consensus().pass(self.consensus().deadline()).await;
            result.map_err(|error| self.client_error(error))?;
            at = Timestamp::ZERO;
        }
        Ok(self.consensus().revision())
    }

    /// Returns the state's revision linearizably, for the watched keys of a later transaction.
    ///
    /// # Errors
    /// Fails if no leader confirms the read in time, or the node has stopped.
    #[doc(hidden)]
    pub async fn revision(&self) -> Result<u64, Error> {
        self.confirm(self.consensus().deadline()).await?;
        Ok(self.consensus().revision())
    }
}
