//! The methods through which the node submits writes and blocking commands to the cluster, and
//! confirms linearizable reads.
//!
//! They enforce the deadline of a call. Writes go through `requests/writer.rs`, and reads through
//! `requests/reads.rs`. Invariant: an error says whether the call may have had an effect.

use futures_util::FutureExt;
use quorate_base::codec;
use quorate_base::ids::WaitId;
use quorate_base::time::Timestamp;
use quorate_data::command::users::Caller;
use quorate_data::command::{Command, ListCommand, Operation, Reply, Request};
use quorate_raft::error::Error;
use quorate_raft::replica::feed_wire::Question;
use quorate_raft::requests::{reads, submit};
use quorate_raft::session::batch::Sequence;
use quorate_raft::session::receipts::Receipt;
use tokio::time::Instant;

use super::Consensus;

impl Consensus {
    /// Submits requests that take effect consecutively and in order, and returns their replies.
    ///
    /// Costs part of a log entry, one round trip to the leader and one to a majority.
    ///
    /// # Errors
    /// [`Error::TooLarge`] or [`Error::TryAgain`] if the requests had no effect, and
    /// [`Error::Unknown`] if they may have had one.
    ///
    /// # Cancel safety
    /// The requests may still take effect.
    pub async fn submit(&self, requests: Vec<Request>) -> Result<Vec<Reply>, Error> {
        self.submit_by(requests, self.deadline()).await
    }

    /// Like [`Consensus::submit`], with an explicit deadline.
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
        submit::submit(&self.shared.requests, &self.submissions, requests, deadline).boxed().await
    }

    /// Like [`Consensus::submit_by`], but the requests have their place in the order of this node's
    /// writes on return. Returns `None`, without any effect, if that would need a wait.
    pub fn try_submit(
        &self,
        requests: Vec<Request>,
        deadline: Instant,
        sequence: Option<Sequence>,
    ) -> Option<impl Future<Output = Result<Vec<Reply>, Error>> + use<>> {
        submit::try_submit(&self.shared.requests, &self.submissions, requests, deadline, sequence)
    }

    /// Returns the default deadline: now plus `consensus.request_timeout`.
    #[must_use]
    pub fn deadline(&self) -> Instant {
        Instant::now() + self.shared.replica.config.request_timeout
    }

    /// Submits a blocking command. Popped elements stay reserved until the caller confirms the
    /// [`Consensus::receipt`].
    ///
    /// # Errors
    /// As [`Consensus::submit`]. The wait ends, and popped elements return to their list.
    ///
    /// # Cancel safety
    /// Cancelling ends the wait and returns popped elements to their list.
    pub async fn claim(&self, operation: Operation) -> Result<Reply, Error> {
        self.claim_for(None, operation).await
    }

    /// Like [`Consensus::claim`], but checks the permissions of `caller`, if given.
    pub async fn claim_for(
        &self,
        caller: Option<&Caller>,
        mut operation: Operation,
    ) -> Result<Reply, Error> {
        // A consumer group already keeps delivered entries pending, so it needs no claim.
        if let Command::List(ListCommand::Blocking(command)) = &operation.command
            && !command.is_group_read()
        {
            operation.command = Command::List(ListCommand::Claim(command.clone()));
        }
        submit::claim(&self.shared.requests, &self.submissions, caller, operation).await
    }

    /// Returns the receipt for a wait that [`Consensus::claim`] has registered.
    pub fn receipt(&self, wait: WaitId) -> Receipt {
        self.shared.replica.state.pending.receipts.receipt(wait)
    }

    /// Waits for the result of a wait registered by `submit` or `claim`. Call it once per wait.
    ///
    /// # Errors
    /// [`Error::SessionLost`] if the command must be resubmitted, and [`Error::Unknown`] if it may
    /// have been served.
    pub async fn served(&self, wait: WaitId) -> Result<Reply, Error> {
        let receiver =
            self.shared.replica.state.pending.take_receiver(wait).ok_or(Error::Unknown)?;
        let mut replies = receiver.await.map_err(|_| Error::Unknown)??;
        replies.pop().ok_or(Error::Unknown)
    }

    /// Waits until a read of this node's state is linearizable, and returns the leader's time.
    ///
    /// Free on a leader with a lease. Otherwise concurrent reads share one round trip to the
    /// leader, plus one to the voters unless this node and the leader are a majority.
    ///
    /// # Errors
    /// [`Error::TryAgain`] when no leader confirmed it in time.
    ///
    /// # Cancel safety
    /// Cancel safe.
    pub async fn confirm_read(&self) -> Result<Timestamp, Error> {
        self.confirm_read_by(self.deadline()).await
    }

    /// Like [`Consensus::confirm_read`], with an explicit deadline.
    ///
    /// # Errors
    /// As [`Consensus::confirm_read`].
    ///
    /// # Cancel safety
    /// Cancel safe.
    pub async fn confirm_read_by(&self, deadline: Instant) -> Result<Timestamp, Error> {
        let replica = &self.shared.replica;
        if replica.state.is_light()
            && let Some(answer) =
                replica.ask_gateway(Question::Confirm, Some(deadline)).boxed().await?
        {
            return codec::decode::<Option<Timestamp>>(&answer)
                .ok()
                .flatten()
                .ok_or(Error::TryAgain);
        }
        reads::confirm_by(&self.shared.requests, &self.light.reads, deadline).boxed().await
    }
}
