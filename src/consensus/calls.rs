//! The calls that go to the cluster: writes, waits, and the confirmation of linearizable reads.
//!
//! Enforces the deadline of a call. Writes go through `requests/writer.rs`, and reads through
//! `requests/reads.rs`. Invariant: an error says whether the call may have had an effect.

use tokio::sync::oneshot;
use tokio::time::{Instant, timeout_at};

use super::Consensus;
use super::error::Error;
use super::requests::reads::PendingRead;
use super::requests::submit;
use super::session::receipts::Receipt;
use crate::command::users::Caller;
use crate::command::{Command, ListCommand, Operation, Reply, Request};
use crate::ids::WaitId;
use crate::time::Timestamp;

impl Consensus {
    /// Submits requests that take effect in their order, next to each other, and gives their replies. Cost: one share of a log entry, one round trip to the leader and one to a majority.
    ///
    /// # Errors
    /// [`Error::TooLarge`] and [`Error::TryAgain`] when they surely had no effect,
    /// [`Error::Unknown`] when this node cannot tell.
    ///
    /// # Cancel safety
    /// The requests may still take effect.
    pub async fn submit(&self, requests: Vec<Request>) -> Result<Vec<Reply>, Error> {
        self.submit_by(requests, self.deadline()).await
    }

    /// The same, with a deadline of the caller's own.
    ///
    /// # Errors
    /// As [`Consensus::submit`].
    ///
    /// # Cancel safety
    /// The requests may still take effect.
    pub async fn submit_by(
        &self,
        requests: Vec<Request>,
        deadline: Instant,
    ) -> Result<Vec<Reply>, Error> {
        submit::submit(&self.shared.requests, &self.submissions, requests, deadline).await
    }

    /// When a request that comes now is given up: after `consensus.request_timeout`.
    #[must_use]
    pub fn deadline(&self) -> Instant {
        Instant::now() + self.shared.replica.config.request_timeout
    }

    /// Submits a blocking command. What it takes off a list is held until its [`Consensus::receipt`] is confirmed.
    ///
    /// # Errors
    /// As [`Consensus::submit`]; then the wait ends, and what was taken goes back.
    ///
    /// # Cancel safety
    /// The wait ends then, and what was taken goes back.
    pub async fn claim(&self, operation: Operation) -> Result<Reply, Error> {
        self.claim_for(None, operation).await
    }

    /// The same behind a guard, if there is a caller.
    pub(crate) async fn claim_for(
        &self,
        caller: Option<&Caller>,
        mut operation: Operation,
    ) -> Result<Reply, Error> {
        // What a consumer of a stream gets is held for it already.
        if let Command::List(ListCommand::Blocking(command)) = &operation.command
            && !command.is_group_read()
        {
            operation.command = Command::List(ListCommand::Claim(command.clone()));
        }
        submit::claim(&self.shared.requests, &self.submissions, caller, operation).await
    }

    /// Gives the receipt for a wait, once [`Consensus::claim`] has replied that it is one.
    pub fn receipt(&self, wait: WaitId) -> Receipt {
        self.shared.replica.state.pending.receipts.receipt(wait)
    }

    /// Waits for what a wait gets, once `submit` or `claim` has replied that it is one. Each wait can be asked for once.
    ///
    /// # Errors
    /// [`Error::SessionLost`] when it must be submitted again, [`Error::Unknown`] when it may have been served.
    pub async fn served(&self, wait: WaitId) -> Result<Reply, Error> {
        let receiver =
            self.shared.replica.state.pending.take_receiver(wait).ok_or(Error::Unknown)?;
        let mut replies = receiver.await.map_err(|_| Error::Unknown)??;
        replies.pop().ok_or(Error::Unknown)
    }

    /// Confirms that a read of this node's state now is linearizable; gives the leader's clock. Cost: nothing at a leader whose lease
    /// holds; else a share of one round trip to the leader and, unless the two are a majority, one of its to the voters.
    ///
    /// # Errors
    /// [`Error::TryAgain`] when no leader confirmed it in time.
    ///
    /// # Cancel safety
    /// Safe.
    pub async fn confirm_read(&self) -> Result<Timestamp, Error> {
        self.confirm_read_by(self.deadline()).await
    }

    /// The same, with a deadline of the caller's own.
    ///
    /// # Errors
    /// As [`Consensus::confirm_read`].
    ///
    /// # Cancel safety
    /// Safe.
    pub async fn confirm_read_by(&self, deadline: Instant) -> Result<Timestamp, Error> {
        if let Some(at) = self.shared.requests.confirm_by_lease().await {
            return Ok(at);
        }
        let (done, confirmed) = oneshot::channel();
        let sent = timeout_at(deadline, self.reads.send(PendingRead { deadline, done })).await;
        sent.map_err(|_| Error::TryAgain)?.map_err(|_| Error::Stopped)?;
        confirmed.await.map_err(|_| Error::Stopped)?
    }
}
