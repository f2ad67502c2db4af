//! Splits a caller's requests into confirmed reads, writes, and reads that follow those writes.
//!
//! Invariant: a caller's requests take effect in order, and a read sees the earlier writes of the
//! same call.

use std::pin::pin;

use bytes::Bytes;
use tokio::sync::{mpsc, oneshot};
use tokio::time::Instant;

use super::script_pubsub::PubSubExchange;
use super::{Error, Node};
use crate::codec;
use crate::command::users::{self, Caller};
use crate::command::{Command, ListCommand, Operation, Reply, Request};
use crate::consensus::{self, Consensus, Receipt};
use crate::ids::WaitId;
use crate::keyspace::Size;
use crate::time::Timestamp;

/// How many bytes of requests of one call share a log entry, unless one alone is larger.
const BATCH_BYTES_MAX: usize = 1024 * 1024;

/// How a wait on a list ends early.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Interrupt {
    /// As if its time had run out: nil. `CLIENT UNBLOCK id TIMEOUT`.
    Timeout,
    /// With the error of `CLIENT UNBLOCK id ERROR`.
    Error,
}

/// How fresh a read must be.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Default)]
pub enum Consistency {
    /// Sees everything that was done before it began, anywhere. Costs a share of a round trip to the leader.
    #[default]
    Linearizable,
    /// This node's state as it is, which may be behind. Costs nothing unless it looks at a key whose time has just passed, and
    /// works without a leader.
    Local,
}

impl Node {
    /// Executes requests that take effect in their order, and answers each. What they write stays, unless it is bound: an
    /// operation by its own [`binding`](crate::command::entry::Binding), or by a pattern of `[[bind]]` to this node (see
    /// [`Node::bound`]).
    ///
    /// Reads are linearizable; a read behind a
    /// write sees it. A blocking command (see [`Command::is_blocking`]) belongs to [`Node::wait`]. Cost: reads in front
    /// share one read index. The requests from the first write to the last share log entries of up to 1 MiB.
    ///
    /// # Cancel safety
    /// The requests may still take effect.
    #[doc(hidden)]
    pub async fn execute(&self, requests: Vec<Request>) -> Vec<Result<Reply, Error>> {
        self.execute_by(requests, self.consensus().deadline()).await
    }

    /// The same, with a deadline of the caller's own in place of `consensus.request_timeout`: for callers that have waited
    /// already.
    ///
    /// # Cancel safety
    /// The requests may still take effect.
    #[doc(hidden)]
    pub async fn execute_by(
        &self,
        mut requests: Vec<Request>,
        deadline: Instant,
    ) -> Vec<Result<Reply, Error>> {
        self.bind_by_pattern(&mut requests);
        self.execute_bound_by(None, requests, deadline).await
    }

    /// Executes requests whose operations are bound already, as far as they are to be: for ports, which have patterns of
    /// connections too.
    ///
    /// # Cancel safety
    /// The requests may still take effect.
    #[doc(hidden)]
    pub async fn execute_as_bound(&self, requests: Vec<Request>) -> Vec<Result<Reply, Error>> {
        self.execute_for(None, requests).await
    }

    /// The same for a user of the Redis port. If that has changed since the requests were checked, they have no effect and reply so.
    pub(crate) async fn execute_for(
        &self,
        caller: Option<&Caller>,
        requests: Vec<Request>,
    ) -> Vec<Result<Reply, Error>> {
        self.execute_bound_by(caller, requests, self.consensus().deadline()).await
    }

    async fn execute_bound_by(
        &self,
        caller: Option<&Caller>,
        requests: Vec<Request>,
        deadline: Instant,
    ) -> Vec<Result<Reply, Error>> {
        let started = Instant::now();
        let replies = self.execute_in_order(caller, requests, deadline).await;
        let failed = replies.iter().filter(|reply| reply.is_err()).count();
        self.0.meter.record(replies.len(), failed, started.elapsed());
        replies
    }

    /// All parts of one call have one deadline, which moves on with each that is answered.
    async fn execute_in_order(
        &self,
        caller: Option<&Caller>,
        mut requests: Vec<Request>,
        mut deadline: Instant,
    ) -> Vec<Result<Reply, Error>> {
        if caller.is_some()
            && let Err(error) = self.await_users(deadline).await
        {
            return vec![Err(error); requests.len()];
        }
        let mut replies = Vec::with_capacity(requests.len());
        let first_write = requests.iter().position(Request::is_write);
        let writes_end = requests.iter().rposition(Request::is_write).map_or(0, |last| last + 1);
        let trailing = requests.split_off(writes_end);
        if let Some(first_write) = first_write {
            let writes = requests.split_off(first_write);
            self.read_into(caller, &requests, &mut deadline, &mut replies).await;
            // The port repeats everything from an outdated reply on, so nothing behind one may take effect.
            if replies.iter().flatten().any(users::is_outdated) {
                replies.extend(writes.iter().chain(&trailing).map(|_| Ok(users::outdated())));
                return replies;
            }
            self.write_into(caller, writes, &mut deadline, &mut replies).await;
            if replies.last().is_some_and(Result::is_ok) {
                // What this node has just applied came after everything that was done before this call.
                let read = self.read_after_write(&trailing).await;
                replies.extend(self.withhold_if_outdated(caller, read).into_iter().map(Ok));
            } else {
                self.read_into(caller, &trailing, &mut deadline, &mut replies).await;
            }
        } else {
            self.read_into(caller, &trailing, &mut deadline, &mut replies).await;
        }
        replies
    }

    /// Executes one command.
    ///
    /// # Errors
    /// When it was not answered; the error says what is known of its effect.
    ///
    /// # Cancel safety
    /// The command may still take effect.
    #[doc(hidden)]
    pub async fn command(&self, command: Command) -> Result<Reply, Error> {
        let request = Request::One(Operation::new(0, command));
        self.execute(vec![request]).await.pop().unwrap_or(Err(Error::Stopped))
    }

    /// How many keys each database has, as far as this node has applied the log. It never waits.
    #[must_use]
    #[doc(hidden)]
    pub fn sizes(&self) -> Vec<Size> {
        self.consensus().sizes()
    }

    /// Executes a blocking command (`BLPOP` and its kin, `XREAD` and `XREADGROUP` with `BLOCK`): waits until it is served, or until `interrupt` resolves (the
    /// caller's time-out, `CLIENT UNBLOCK`). The place in the queue is cluster-wide and survives a change of leader.
    ///
    /// An element that it takes belongs to the caller once this returns, and is gone if the caller loses it: see
    /// [`Node::wait_unconfirmed`]. The cluster hears of that some milliseconds later; if this process dies or is cut off before,
    /// the element goes back to its list, and is delivered twice.
    ///
    /// # Errors
    /// As for a write. What was taken all the same goes back to its list.
    ///
    /// # Cancel safety
    /// Dropping the future ends the wait. An element that was given at that very moment goes back to its list.
    #[doc(hidden)]
    pub async fn wait(
        &self,
        operation: Operation,
        interrupt: impl Future<Output = Interrupt> + Send,
    ) -> Result<Reply, Error> {
        let (reply, receipt) = self.wait_unconfirmed(operation, interrupt).await?;
        if let Some(receipt) = receipt {
            receipt.confirm();
        }
        Ok(reply)
    }

    /// As [`Node::wait`], but elements that were taken off a list come with a receipt. Until it is confirmed, they go back to
    /// their list when it is dropped, or when this process dies: confirm it when the work is done, and each element is
    /// worked on at least once. `BLMOVE` and `BRPOPLPUSH` give no receipt: their element is safe in its destination.
    ///
    /// # Errors
    /// As [`Node::wait`].
    ///
    /// # Cancel safety
    /// As [`Node::wait`].
    #[doc(hidden)]
    pub async fn wait_unconfirmed(
        &self,
        operation: Operation,
        interrupt: impl Future<Output = Interrupt> + Send,
    ) -> Result<(Reply, Option<Receipt>), Error> {
        self.wait_for(None, operation, interrupt).await
    }

    /// The same for a user of the Redis port, as [`Node::execute_for`]. The port checks the user again before it replies.
    pub(crate) async fn wait_for(
        &self,
        caller: Option<Caller>,
        operation: Operation,
        interrupt: impl Future<Output = Interrupt> + Send,
    ) -> Result<(Reply, Option<Receipt>), Error> {
        if caller.is_some() {
            self.await_users(self.consensus().deadline()).await?;
        }
        let caller = self.guarded_caller(caller.as_ref()).cloned();
        if operation.command.is_blocking() && !operation.command.is_write() {
            return self.wait_for_entries(operation, interrupt).await.map(|reply| (reply, None));
        }
        let (interrupt_tx, interrupt_rx) = oneshot::channel();
        let consensus = self.consensus().clone();
        // A task of its own, so that a wait is ended in the state even when the caller goes away.
        let mut task = tokio::spawn(wait(consensus, caller, operation, interrupt_rx));
        let mut interrupt = pin!(interrupt);
        let outcome = tokio::select! {
            outcome = &mut task => outcome,
            cause = &mut interrupt => {
                // A wait that has just been served has no task left to interrupt.
                let _served = interrupt_tx.send(cause);
                task.await
            }
        };
        match outcome {
            Ok(reply) => reply.map_err(|error| self.client_error(error)),
            // Its task has ended with the node, served or not.
            Err(_) => Err(Error::Unknown),
        }
    }

    /// Takes a backup of the whole state: every write that was acknowledged before is in it. Gives the bytes of the file piece by
    /// piece, the next ones when these are taken; the last piece says that it is whole. Cost: that of encoding everything, on a
    /// thread of its own.
    ///
    /// # Errors
    /// As for a read.
    ///
    /// # Cancel safety
    /// Safe.
    pub async fn backup(&self) -> Result<mpsc::Receiver<Bytes>, Error> {
        self.consensus().backup().await.map_err(|error| self.client_error(error))
    }

    /// The same as an RDB file, which Redis loads. What is bound to a process is not in it.
    ///
    /// # Errors
    /// As for a read.
    ///
    /// # Cancel safety
    /// Safe.
    pub async fn backup_for_redis(&self) -> Result<mpsc::Receiver<Bytes>, Error> {
        self.consensus().backup_for_redis().await.map_err(|error| self.client_error(error))
    }

    pub(super) async fn confirm(&self, deadline: Instant) -> Result<Timestamp, Error> {
        let confirmed = self.consensus().confirm_read_by(deadline).await;
        confirmed.map_err(|error| self.client_error(error))
    }

    async fn read_into(
        &self,
        caller: Option<&Caller>,
        requests: &[Request],
        deadline: &mut Instant,
        replies: &mut Vec<Result<Reply, Error>>,
    ) {
        if requests.is_empty() {
            return;
        }
        let read = async {
            let at = self.confirm(*deadline).await?;
            let deadline = self.consensus().deadline().max(*deadline);
            Ok::<_, Error>((self.read_confirmed(at, requests, deadline).await?, deadline))
        };
        match read.await {
            Ok((read, extended)) => {
                *deadline = extended;
                replies.extend(self.withhold_if_outdated(caller, read).into_iter().map(Ok));
            }
            Err(error) => replies.extend(requests.iter().map(|_| Err(error.clone()))),
        }
    }

    /// Writes what fits one log entry at a time, in order.
    async fn write_into(
        &self,
        caller: Option<&Caller>,
        mut requests: Vec<Request>,
        deadline: &mut Instant,
        replies: &mut Vec<Result<Reply, Error>>,
    ) {
        let mut exchange = PubSubExchange::default();
        while !requests.is_empty() {
            let rest = exchange.split_off(self, &mut requests, batch_len);
            let count = requests.len();
            let guard = self.guarded_caller(caller).map(|caller| caller.guard(count));
            let guards = usize::from(guard.is_some());
            if let Some(guard) = guard {
                requests.insert(0, guard);
            }
            match self.consensus().submit_by(requests, *deadline).await {
                Ok(mut batch_replies) => {
                    self.publish_script_messages(&mut batch_replies).await;
                    *deadline = self.consensus().deadline().max(*deadline);
                    replies.extend(batch_replies.into_iter().skip(guards).map(Ok));
                }
                Err(error) => {
                    let error = self.client_error(error);
                    replies.extend((0..count).map(|_| Err(error.clone())));
                }
            }
            requests = rest;
            if exchange.is_in_flight() {
                Box::pin(exchange.finish_run(self, &mut requests, replies, *deadline)).await;
            }
        }
    }

    /// Says what a failure of consensus means to a client.
    pub(super) fn client_error(&self, error: consensus::Error) -> Error {
        match error {
            consensus::Error::TryAgain => self.quorum_error().unwrap_or(Error::TryAgain),
            consensus::Error::TooLarge { size, limit } => Error::TooLarge { size, limit },
            consensus::Error::Unknown | consensus::Error::SessionLost => Error::Unknown,
            consensus::Error::Stopped | consensus::Error::Fatal(_) | consensus::Error::Disk(_) => {
                Error::Stopped
            }
        }
    }
}

/// How many of the requests, at least one, have at most [`TOGETHER_MAX`] bytes together.
fn batch_len(requests: &[Request]) -> usize {
    if requests.len() == 1 {
        return 1;
    }
    let mut bytes = 0usize;
    let fits = |request: &&Request| {
        bytes = bytes.saturating_add(codec::size_of(*request));
        bytes <= BATCH_BYTES_MAX
    };
    requests.iter().take_while(fits).count().max(1)
}

async fn wait(
    consensus: Consensus,
    caller: Option<Caller>,
    operation: Operation,
    mut interrupt_rx: oneshot::Receiver<Interrupt>,
) -> Result<(Reply, Option<Receipt>), consensus::Error> {
    let is_consumer = matches!(&operation.command,
        Command::List(ListCommand::Blocking(command)) if command.is_group_read());
    let mut cause = None;
    loop {
        let reply = consensus.claim_for(caller.as_ref(), operation.clone()).await?;
        let Reply::Blocked(id) = reply else {
            return Ok((reply, None));
        };
        // From here on, whatever ends this early gives back what was taken.
        let receipt = consensus.receipt(id);
        let mut served = pin!(consensus.served(id));
        let outcome = tokio::select! {
            outcome = &mut served => outcome,
            signal = &mut interrupt_rx, if cause.is_none() => {
                let Ok(signal) = signal else {
                    // The caller has gone away, and its receipt ends the wait.
                    return Ok((Reply::NilArray, None));
                };
                cause = Some(signal);
                end_wait(&consensus, operation.database, id, signal).await?;
                served.await
            }
        };
        match (outcome, cause) {
            (Ok(reply), _) => {
                let receipt = receipt.for_reply(&reply);
                return Ok((reply, receipt));
            }
            // What its consumer got meanwhile is pending, and no reply would tell the consumer.
            (Err(consensus::Error::SessionLost), None) if is_consumer => {
                return Err(consensus::Error::Unknown);
            }
            (Err(consensus::Error::SessionLost), None) => {}
            // The wait ended with its session, after it was to end anyway.
            (Err(consensus::Error::SessionLost), Some(_)) => return Ok((Reply::NilArray, None)),
            (Err(error), _) => return Err(error),
        }
    }
}

async fn end_wait(
    consensus: &Consensus,
    database: u8,
    wait: WaitId,
    cause: Interrupt,
) -> Result<(), consensus::Error> {
    let unblocked = cause == Interrupt::Error;
    let command = Command::List(ListCommand::EndWait { wait, unblocked });
    consensus.submit(vec![Request::One(Operation::new(database, command))]).await.map(drop)
}
