//! Answers reads from this node's state.
//!
//! If a read finds a key whose deadline has passed but which the log has not expired, it asks the
//! log, because a pending entry may extend the deadline. Invariant: once a confirmed read has seen
//! a key expired, no later one sees it.

use std::time::Duration;

use bytes::Bytes;
use tokio::time::{Instant, timeout_at};

use super::requests::Consistency;
use super::{Error, Node};
use crate::command::{Reply, Request};
use crate::consensus::Consensus;
use crate::keyspace::Seen;
use crate::time::Timestamp;

/// How long a local read waits for the log's word on a key whose time has passed.
const LOCAL_EXPIRY_TIMEOUT: Duration = Duration::from_millis(50);

/// What is done about a key whose time has passed, but not by the log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum OnOverdue {
    /// There is no answer.
    Abort,
    /// It is hidden.
    Hide,
}

impl Node {
    /// Answers requests that do not write. A request that writes is answered as an error of its own kind by the
    /// keyspace's rules, and changes nothing.
    ///
    /// # Errors
    /// As [`Node::execute`]; never for [`Consistency::Local`].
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

    /// Answers reads that were confirmed at `at`. Where one looks at a key whose time has passed, it is the log that says whether
    /// the key is gone: an entry that was stamped before may still put the deadline off.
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
            // A read has no effect that the caller could be in doubt about.
            if matches!(error, Error::Unknown) { Error::TryAgain } else { error }
        })?;
        Ok(self.read_after_write(requests).await)
    }

    /// Answers reads from this node's state. They hide what is due as confirmed reads do, as long as the cluster answers soon; else
    /// by this node's reckoning of the time.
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

    /// Reads this node's state behind an entry that it has just applied: what that entry let live is alive.
    pub(super) async fn read_after_write(&self, requests: &[Request]) -> Vec<Reply> {
        self.read_state(Timestamp::ZERO, requests, OnOverdue::Hide).await.unwrap_or_default()
    }

    /// Reads this node's state as it is; gives nothing if the log has to be asked first. Listeners hear of keys that are not there,
    /// if they want to.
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

    /// Unix time, as `TIME` tells it: by the wall clock of this machine or, where that is far from what most voters have, by theirs.
    /// Absolute deadlines follow it.
    pub async fn unix_time(&self) -> Timestamp {
        self.consensus().unix_time().await
    }

    /// Gives the revision of the state for a transaction that shall be refused if one of these keys changes from now on. That a key
    /// goes whose time has passed already is no change.
    ///
    /// # Errors
    /// As for a read.
    #[doc(hidden)]
    pub async fn watch(&self, database: u8, keys: &[Bytes]) -> Result<u64, Error> {
        let mut at = self.confirm(self.consensus().deadline()).await?;
        while self.consensus().has_overdue(at, database, keys) {
            // Each entry removes what has been due for the longest time.
            let result = self.consensus().pass(self.consensus().deadline()).await;
            result.map_err(|error| self.client_error(error))?;
            at = Timestamp::ZERO;
        }
        Ok(self.consensus().revision())
    }

    /// Gives the revision of the state, linearizably: what a watched key of a later transaction carries.
    ///
    /// # Errors
    /// As for a read.
    #[doc(hidden)]
    pub async fn revision(&self) -> Result<u64, Error> {
        self.confirm(self.consensus().deadline()).await?;
        Ok(self.consensus().revision())
    }
}
