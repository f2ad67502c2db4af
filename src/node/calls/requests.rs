//! Executes a caller's Redis commands: sends the writes through the Raft log, answers the reads
//! locally, and waits in blocking commands such as `BLPOP`. It also has the calls for backups.
//!
//! A pipeline is split into its leading reads, its writes, and the reads that follow those writes.
//! Invariant: a caller's requests take effect in order, and a read sees the earlier writes of the
//! same call.
//!
//! Only the leading reads ask the leader for a read index. Reads between two writes go through the
//! log with them, and those after the last write are answered as soon as it is applied.

use std::iter::repeat_n;
use std::pin::pin;
use std::sync::Arc;

use bytes::Bytes;
use futures_util::FutureExt as _;
use futures_util::future::BoxFuture;
use quorate_base::ids::WaitId;
use quorate_base::{codec, task};
use quorate_cluster::{Client, Consensus, LONG_EFFORT, Receipt, Sequence};
use quorate_data::command::users::{self, Caller};
use quorate_data::command::{Command, ListCommand, Operation, Reply, Request};
use quorate_data::keyspace::{Keyspace, Size};
use tokio::sync::{mpsc, oneshot};
use tokio::time::{Instant, timeout_at};

use super::bind::Patterns;
use super::reads::Freshness;
use super::{streams, trial};
use crate::node::game_rooms::deferred::AwaitCounts;
use crate::node::listings::access;
use crate::node::monitoring::{memory, operator};
use crate::node::redis_clients::dumps::Dumps;
use crate::node::redis_clients::script_messages;
use crate::node::redis_clients::script_pubsub::{PubSubExchange, count_before_pubsub};
use crate::node::{Bound, DurableError, Error, Node};

/// Maximum bytes of one call's requests per log entry. A larger request is sent alone.
const BATCH_BYTES_MAX: usize = 1024 * 1024;
/// So few requests stay in one entry even if that is long, because its fork copies little for them.
const UNSPLIT_LEN_MAX: usize = 32;

/// The results of requests that have been submitted, one for each.
type StartedWrites = BoxFuture<'static, Vec<Result<Reply, Error>>>;

/// How a blocking command is interrupted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Interrupt {
    /// Reply with nil, as on a timeout or `CLIENT UNBLOCK id TIMEOUT`.
    Timeout,
    /// Reply with the error of `CLIENT UNBLOCK id ERROR`.
    Error,
}

/// How fresh a read must be.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Default)]
pub enum Consistency {
    /// Observes every write completed before the read began. Concurrent reads share a round trip to
    /// the leader.
    #[default]
    Linearizable,
    /// Reads this node's possibly stale state, even without a leader. Waits only for a key that has
    /// just expired, or briefly for deferred counts in room listings. A light node takes a copy,
    /// and reads that of its gateway until then.
    Local,
}

impl Node {
    /// Executes requests in order and returns one result for each. Writes are permanent unless
    /// bound by their [`binding`](quorate_data::command::entry::Binding) or by a `[[bind]]` pattern; see
    /// [`Node::bound`].
    ///
    /// Reads are linearizable and see earlier writes. Use [`Node::wait`] for [blocking
    /// commands](Command::is_blocking). Leading reads share one read index; the requests from the
    /// first write to the last share log entries of up to 1 MiB. On one machine with a store, a
    /// permanent write waits for its upload.
    ///
    /// # Cancel safety
    /// The requests may still take effect.
    #[doc(hidden)]
    pub async fn execute(&self, requests: Vec<Request>) -> Vec<Result<Reply, Error>> {
        self.execute_by(requests, self.consensus().deadline()).await
    }

    /// Like [`Node::execute`], with `deadline` in place of `consensus.request_timeout`.
    ///
    /// # Cancel safety
    /// The requests may still take effect.
    pub(crate) async fn execute_by(
        &self,
        mut requests: Vec<Request>,
        deadline: Instant,
    ) -> Vec<Result<Reply, Error>> {
        self.0.patterns.bind_to_node(&mut requests);
        self.execute_bound_by(None, requests, deadline).await
    }

    /// Like [`Node::execute_by`], but leaves the wait for the store to the caller.
    ///
    /// # Cancel safety
    /// The requests may still take effect.
    #[doc(hidden)]
    pub async fn commit_by(
        &self,
        mut requests: Vec<Request>,
        deadline: Instant,
    ) -> Vec<Result<Reply, Error>> {
        self.0.patterns.bind_to_node(&mut requests);
        self.commit_bound_by(None, requests, deadline).await
    }

    /// Like [`Node::commit_by`], but all requests go through the log, and have their place in the
    /// order of this node's writes on return. So a caller may start further ones before these end.
    ///
    /// Returns `None`, without any effect, if the requests need more than one plain log entry.
    #[doc(hidden)]
    #[must_use]
    pub fn try_start(&self, requests: Vec<Request>, deadline: Instant) -> Option<StartedWrites> {
        self.try_start_in(None, requests, deadline)
    }

    /// Like [`Node::try_start`], for a caller that retries in order.
    pub(crate) fn try_start_in(
        &self,
        sequence: Option<Sequence>,
        mut requests: Vec<Request>,
        deadline: Instant,
    ) -> Option<StartedWrites> {
        let count = requests.len();
        if count_before_pubsub(self.consensus(), &requests, false) < count
            || batch_len(self.consensus(), &requests) < count
            || access::reads_counts(&requests)
            || self.0.is_trial && requests.iter().any(trial::takes_lock)
            || !access::written_rooms(&requests).is_empty()
        {
            return None;
        }
        self.0.patterns.bind_to_node(&mut requests);
        let (node, started) = (self.clone(), Instant::now());
        let outcome = self.consensus().try_submit(requests, deadline, sequence)?;
        Some(Box::pin(async move {
            let mut outcome = outcome.await.map_err(|error| node.quorum().client_error(error));
            if let Ok(replies) = &mut outcome {
                script_messages::publish(&node.0.handles, replies).await;
                memory::explain_refusals(node.consensus(), replies);
            }
            node.0.latencies.record(
                count,
                if outcome.is_ok() { 0 } else { count },
                started.elapsed(),
            );
            match outcome {
                Ok(replies) => replies.into_iter().map(Ok).collect(),
                Err(error) => vec![Err(error); count],
            }
        }))
    }

    /// Like [`Node::execute`], but skips the `[[bind]]` patterns, which ports apply themselves.
    ///
    /// # Cancel safety
    /// The requests may still take effect.
    pub(crate) async fn execute_as_bound(
        &self,
        requests: Vec<Request>,
    ) -> Vec<Result<Reply, Error>> {
        self.execute_for(None, requests).await
    }

    /// Like [`Node::execute_as_bound`], for an ACL user. If the user has changed since the
    /// permission check, the requests have no effect and get an "outdated" reply.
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
        if self.may_await_store() {
            return self.execute_with_store(caller, requests, deadline).boxed().await;
        }
        self.commit_bound_by(caller, requests, deadline).await
    }

    async fn execute_with_store(
        &self,
        caller: Option<&Caller>,
        requests: Vec<Request>,
        deadline: Instant,
    ) -> Vec<Result<Reply, Error>> {
        let are_permanent: Vec<_> = requests.iter().map(|it| self.is_permanent(it, b"")).collect();
        let has_permanent = are_permanent.contains(&true);
        if has_permanent && let Some(refusal) = self.store_refusal() {
            let (refused, others): (Vec<_>, _) =
                requests.into_iter().partition(|it| self.is_permanent(it, b""));
            // Nothing has checked the permissions of a named user yet.
            if caller.is_none_or(Caller::is_default) {
                self.record_refused(&refused);
            }
            let mut others = self.commit_bound_by(caller, others, deadline).await.into_iter();
            let reply = |is_permanent| match is_permanent {
                true => Ok(refusal.clone().into()),
                false => others.next().unwrap_or(Err(Error::Stopped)),
            };
            return are_permanent.into_iter().map(reply).collect();
        }
        let since = self.serving_formation();
        let mut replies = self.commit_bound_by(caller, requests, deadline).await;
        let all = replies.iter_mut().zip(are_permanent);
        let waiting: Vec<_> = all.filter(|(reply, it)| *it && is_success(reply)).collect();
        if !waiting.is_empty()
            && let Err(error) = self.await_store(since).await
        {
            waiting.into_iter().for_each(|(reply, _)| *reply = Err(error.clone()));
        }
        replies
    }

    async fn commit_bound_by(
        &self,
        caller: Option<&Caller>,
        requests: Vec<Request>,
        deadline: Instant,
    ) -> Vec<Result<Reply, Error>> {
        if (caller.is_none() || self.0.acl.has_users())
            && let Some(replies) = self.try_read(&requests)
        {
            let replies = self.0.acl.withhold_if_outdated(caller, replies);
            // A loop of direct reads would otherwise keep the runtime's other tasks from running.
            tokio::task::coop::consume_budget().await;
            return replies.into_iter().map(Ok).collect();
        }
        let started = Instant::now();
        let execution = Execution { node: self, caller, deadline, replies: Vec::new() };
        // Boxed, or a caller's future would exceed the compiler's default recursion limit.
        let in_trial = self.0.is_trial.then(|| requests.clone());
        let mut replies = execution.run(requests).boxed().await;
        for (request, reply) in in_trial.iter().flatten().zip(&mut replies) {
            reply.iter_mut().for_each(|reply| trial::refuse_locks(request, reply));
        }
        let failed = replies.iter().filter(|reply| reply.is_err()).count();
        self.0.latencies.record(replies.len(), failed, started.elapsed());
        replies
    }

    /// Executes one command.
    ///
    /// # Errors
    /// Fails if there is no reply. The error says whether the command may have taken effect.
    ///
    /// # Cancel safety
    /// The command may still take effect.
    #[doc(hidden)]
    pub async fn command(&self, command: Command) -> Result<Reply, Error> {
        let request = Request::One(Operation::new(0, command));
        self.execute(vec![request]).await.pop().unwrap_or(Err(Error::Stopped))
    }

    /// Returns the key counts of each database, as applied on this node. Never blocks.
    #[must_use]
    #[doc(hidden)]
    pub fn sizes(&self) -> Vec<Size> {
        self.consensus().sizes()
    }

    /// Executes a blocking command, such as `BLPOP` or `XREAD BLOCK`, until it is served or
    /// `interrupt` resolves. The wait queue is cluster-wide and survives a leader change.
    ///
    /// A popped element belongs to the caller once this returns; to confirm it later, use
    /// [`Node::wait_unconfirmed`]. The confirmation takes a few milliseconds. If this process dies
    /// or is partitioned before then, the element is put back and delivered twice.
    ///
    /// # Errors
    /// Fails like a write. An element popped despite the error is put back.
    ///
    /// # Cancel safety
    /// Dropping the future ends the wait. An element popped concurrently is put back.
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

    /// Like [`Node::wait`], but returns a receipt with popped elements.
    ///
    /// The elements are put back if the receipt is dropped unconfirmed or this process dies, so
    /// confirming after the work gives at-least-once processing. `BLMOVE` and `BRPOPLPUSH` return
    /// no receipt, since their element is safe in its destination.
    ///
    /// # Errors
    /// See [`Node::wait`].
    ///
    /// # Cancel safety
    /// See [`Node::wait`].
    pub(crate) async fn wait_unconfirmed(
        &self,
        operation: Operation,
        interrupt: impl Future<Output = Interrupt> + Send,
    ) -> Result<(Reply, Option<Receipt>), Error> {
        self.wait_for(None, operation, interrupt).await
    }

    /// Like [`Node::wait_unconfirmed`], for an ACL user, whom the port rechecks before replying.
    pub(crate) async fn wait_for(
        &self,
        caller: Option<Caller>,
        operation: Operation,
        interrupt: impl Future<Output = Interrupt> + Send,
    ) -> Result<(Reply, Option<Receipt>), Error> {
        if caller.is_some() {
            self.0.acl.await_users(self.consensus().deadline()).await?;
        }
        if operation.command.is_blocking() && !operation.command.is_write() {
            return Ok((
                streams::wait_for_entries(self, operation, interrupt).boxed().await?,
                None,
            ));
        }
        if !is_pop(&operation)
            && let Some(refusal) = self.store_refusal()
        {
            return Ok((refusal.into(), None));
        }
        let since = self.serving_formation();
        let (interrupt_tx, interrupt_rx) = oneshot::channel();
        let consensus = self.consensus().clone();
        // Spawn, so that the replicated wait is ended even if the caller drops this future.
        let mut task =
            self.task("blocking call").spawn(wait(consensus, caller, operation, interrupt_rx));
        let mut interrupt = pin!(interrupt);
        let outcome = tokio::select! {
            outcome = &mut task => outcome,
            cause = &mut interrupt => {
                // A wait that has just been served has no task left to interrupt.
                let _served = interrupt_tx.send(cause);
                task.await
            }
        };
        // If the task has stopped with the node, the wait may or may not have been served.
        let outcome = outcome.map_err(|_| Error::Unknown)?;
        let (reply, receipt) = outcome.map_err(|error| self.quorum().client_error(error))?;
        // A pop does not wait: until its receipt is stored, a crash puts the element back anyway.
        if receipt.is_none() && !matches!(reply, Reply::Nil | Reply::NilArray | Reply::Error(_)) {
            self.await_store(since).await?;
        }
        Ok((reply, receipt))
    }

    /// Streams a backup that contains every write acknowledged before this call.
    ///
    /// The state is encoded on a separate thread as the chunks are consumed. The last chunk marks
    /// the file as complete. A light node takes a copy of the state first.
    ///
    /// A node that cannot take a copy streams the backup from its gateway. If that gateway fails,
    /// or no chunk is consumed for 30 s, the channel closes early. A restore refuses such a file.
    ///
    /// # Errors
    /// Fails if no leader confirms the read in time, or the node has stopped. Returns
    /// [`Error::TryAgain`] if the gateway does not start the backup.
    ///
    /// # Cancel safety
    /// This method is cancel safe.
    pub async fn backup(&self) -> Result<mpsc::Receiver<Bytes>, Error> {
        match self.consensus().backup().await {
            Err(quorate_cluster::Error::Fatal(_)) if !self.has_copy() => {
                relay_backup(self, operator::Request::Backup).await
            }
            result => result.map_err(|error| self.quorum().client_error(error)),
        }
    }

    /// Like [`Node::backup`], but produces an RDB file that Redis can load. Bound state is omitted.
    ///
    /// # Errors
    /// Fails if no leader confirms the read in time, or the node has stopped.
    ///
    /// # Cancel safety
    /// This method is cancel safe.
    pub async fn backup_for_redis(&self) -> Result<mpsc::Receiver<Bytes>, Error> {
        match self.consensus().backup_for_redis().await {
            Err(quorate_cluster::Error::Fatal(_)) if !self.has_copy() => {
                relay_backup(self, operator::Request::Rdb).await
            }
            result => result.map_err(|error| self.quorum().client_error(error)),
        }
    }

    /// Kills the running Lua script, discarding its effects. Returns `true` if there was one.
    pub async fn kill_script(&self) -> bool {
        self.consensus().kill_script().await
    }

    /// Returns a handle whose writes are removed when this process's session ends.
    #[must_use]
    #[doc(hidden)]
    pub fn bound(&self) -> Bound {
        Bound(self.clone())
    }

    /// Registers a client that can own bound writes; see [`Client::bind`]. When the client is
    /// dropped, the node retries until those writes are removed.
    #[must_use]
    #[doc(hidden)]
    pub fn client(&self) -> Client {
        self.consensus().record_client();
        self.need_cluster();
        self.consensus().clients().enter()
    }

    /// Returns the `[[bind]]` patterns.
    #[must_use]
    pub(crate) fn patterns(&self) -> &Patterns {
        &self.0.patterns
    }

    /// Waits until every write that this node has seen succeed would survive the loss of its
    /// machine.
    ///
    /// Permanent writes wait for that by themselves, unless `store_loss` is set or there is no
    /// store. `Claim::save_durable` saves a claim's state and waits in one call.
    ///
    /// It returns at once if no machine has a majority of the votes. Otherwise it waits for an
    /// upload to the store, which starts at once and is shared by concurrent callers. The wait ends
    /// within 12 s.
    ///
    /// Call it right after the write, because it does not report writes that a recovery has lost
    /// before the call.
    ///
    /// # Errors
    /// Returns `DurableError::NotStored` if an upload takes 5 s. Further calls then fail at once
    /// until the store has caught up. The writes are in effect, so do not repeat them. Call this
    /// method again after a pause, or accept the risk.
    ///
    /// Returns `DurableError::NoStore` if an upload is needed, and there is no store.
    ///
    /// Returns `DurableError::Unconfirmed` if the node has no leader, or other nodes have taken
    /// over meanwhile. The writes may have been undone, so check them or write them again.
    ///
    /// # Cancel safety
    /// This method is cancel safe.
    pub async fn durable(&self) -> Result<(), DurableError> {
        self.consensus().await_durable(self.consensus().serving_formation()).boxed().await
    }

    /// Like [`Node::durable`], but goes on waiting while the store is only slow, and succeeds on
    /// one machine without a store.
    ///
    /// # Errors
    /// Fails like [`Node::durable`] if the leader's uploads fail.
    #[doc(hidden)]
    pub async fn await_slow_upload(&self) -> Result<(), DurableError> {
        self.consensus().await_slow_upload(self.consensus().serving_formation()).boxed().await
    }

    /// Returns `true` if [`Node::durable`] would depend on the store now.
    #[doc(hidden)]
    #[must_use]
    pub fn needs_upload(&self) -> bool {
        self.consensus().needs_upload()
    }

    pub(crate) fn dumps(&self) -> Arc<Dumps> {
        Arc::clone(&self.0.dumps)
    }

    /// Like [`Node::backup_for_redis`], but includes only the function libraries. The caller must
    /// keep this node a replica meanwhile, with a `CopyGuard`.
    pub(crate) async fn libraries_for_redis(&self) -> Result<mpsc::Receiver<Bytes>, Error> {
        self.quorum().confirm(self.consensus().deadline()).await?;
        let snapshot = self.consensus().with_state(Keyspace::snapshot);
        let (sender, chunks) = mpsc::channel(1);
        let _task = task::spawn_blocking(move || {
            // An error means that the receiver was dropped.
            let _ignored =
                snapshot.libraries_file().try_for_each(|chunk| sender.blocking_send(chunk));
        });
        Ok(chunks)
    }
}

/// One call of [`Node::execute`] in progress.
struct Execution<'a> {
    node: &'a Node,
    caller: Option<&'a Caller>,
    /// Extended whenever a batch completes.
    deadline: Instant,
    /// One result for each request that has been executed so far.
    replies: Vec<Result<Reply, Error>>,
}

impl Execution<'_> {
    /// Executes the requests in order, and returns one result for each.
    async fn run(mut self, mut requests: Vec<Request>) -> Vec<Result<Reply, Error>> {
        if self.caller.is_some()
            && !self.node.0.acl.has_users()
            && let Err(error) = self.node.0.acl.await_users(self.deadline).boxed().await
        {
            self.fail_unsent(&requests, error);
            return self.replies;
        }
        self.replies.reserve_exact(requests.len());
        let first_write = requests.iter().position(Request::is_write);
        let writes_end = requests.iter().rposition(Request::is_write).map_or(0, |last| last + 1);
        let trailing = requests.split_off(writes_end);
        let mut freshness = Freshness::Confirmed;
        if let Some(first_write) = first_write {
            let leading: Vec<_> = requests.drain(..first_write).collect();
            let writes = requests;
            self.read(&leading, freshness).await;
            // The port retries from the first outdated reply, so no later request may take effect.
            if self.replies.iter().flatten().any(users::is_outdated) {
                self.replies.extend(writes.iter().chain(&trailing).map(|_| Ok(users::outdated())));
                return self.replies;
            }
            let rooms = access::written_rooms(&writes);
            if rooms.is_empty() && !access::reads_counts(&writes) {
                self.write(writes).await;
            } else {
                self.write_after_counts(writes, rooms).boxed().await;
            }
            if self.replies.last().is_some_and(Result::is_ok) {
                // The applied write follows all earlier ones, so no read index is needed.
                freshness = Freshness::AfterWrite;
            }
        }
        self.read(&trailing, freshness).await;
        self.replies
    }

    /// Fails requests that have not been submitted.
    fn fail_unsent(&mut self, requests: &[Request], error: Error) {
        // Nothing has checked the permissions of a named user yet.
        if self.caller.is_none_or(Caller::is_default) {
            self.node.consensus().record_failed(requests);
        }
        self.replies.extend(repeat_n(Err(error), requests.len()));
    }

    async fn read(&mut self, requests: &[Request], freshness: Freshness) {
        if requests.is_empty() {
            return;
        }
        let node = self.node;
        // Boxed, so that a call which only writes has a small future.
        match node.read_by(requests, freshness, self.deadline).boxed().await {
            Ok(read) => {
                self.deadline = node.consensus().deadline().max(self.deadline);
                let read = node.0.acl.withhold_if_outdated(self.caller, read);
                self.replies.extend(read.into_iter().map(Ok));
            }
            Err(error) => self.replies.extend(repeat_n(Err(error), requests.len())),
        }
    }

    /// Submits `requests` in order, one log entry at a time.
    async fn write(&mut self, mut requests: Vec<Request>) {
        let node = self.node;
        let mut exchange = PubSubExchange::default();
        exchange.look_up_scripts(node, &requests, self.deadline).await;
        while !requests.is_empty() {
            let rest = exchange.split_off(node.consensus(), &mut requests, batch_len);
            let count = requests.len();
            let guard = self.caller.map(|caller| caller.guard(count));
            let guards = usize::from(guard.is_some());
            if let Some(guard) = guard {
                requests.insert(0, guard);
            }
            match node.consensus().submit_by(requests, self.deadline).await {
                Ok(mut batch_replies) => {
                    script_messages::publish(&node.0.handles, &mut batch_replies).await;
                    memory::explain_refusals(node.consensus(), &mut batch_replies);
                    self.deadline = node.consensus().deadline().max(self.deadline);
                    self.replies.extend(batch_replies.into_iter().skip(guards).map(Ok));
                }
                Err(error) => {
                    self.replies.extend(repeat_n(Err(node.quorum().client_error(error)), count))
                }
            }
            requests = rest;
            if exchange.is_in_flight() {
                let Self { replies, deadline, .. } = self;
                let run = exchange.finish_run(
                    node.pubsub(),
                    node.life(),
                    &mut requests,
                    replies,
                    *deadline,
                );
                run.boxed().await;
            }
        }
    }

    /// Like [`Self::write`], for requests that read listings or write those of `rooms`. They take
    /// effect after the deferred counts that concern them.
    async fn write_after_counts(&mut self, mut requests: Vec<Request>, rooms: Vec<Bytes>) {
        let node = self.node;
        let deferred = &node.0.counts;
        if deferred.must_await(&requests) {
            if let Err(error) = node.query_by(&AwaitCounts, self.deadline).await {
                return self.fail_unsent(&requests, error);
            }
            deferred.record_await();
        }
        let Ok(write) = timeout_at(self.deadline, deferred.begin_write(rooms)).await else {
            return self.fail_unsent(&requests, Error::TryAgain);
        };
        let counts = write.counts();
        let first = self.replies.len();
        let added = first..first + usize::from(counts.is_some());
        if let Some(counts) = counts {
            requests.insert(0, counts);
        }
        self.write(requests).await;
        let has_counts = self.replies.drain(added).all(|it| matches!(it, Ok(Reply::Integer(_))));
        if has_counts && self.replies.iter().skip(first).all(Result::is_ok) {
            write.confirm();
        }
    }
}

const fn is_success(reply: &Result<Reply, Error>) -> bool {
    !matches!(reply, Err(_) | Ok(Reply::Error(_)))
}

async fn relay_backup(
    node: &Node,
    format: operator::Request,
) -> Result<mpsc::Receiver<Bytes>, Error> {
    // Waits for a gateway, and fails as on a replica if there is no leader.
    node.quorum().confirm(node.consensus().deadline()).await?;
    operator::relay_backup(node, format).boxed().await.map_err(|reason| {
        // The public error has no variant that could carry the reason.
        tracing::warn!("cannot get a backup from the gateway: {reason}");
        Error::TryAgain
    })
}

/// Returns how many leading requests fit into [`BATCH_BYTES_MAX`]; at least one. Many requests are
/// halved until they make no long entry.
fn batch_len(consensus: &Consensus, requests: &[Request]) -> usize {
    if requests.len() == 1 {
        return 1;
    }
    let mut bytes = 0usize;
    let fits = |request: &&Request| {
        bytes = bytes.saturating_add(codec::size_of(*request));
        bytes <= BATCH_BYTES_MAX
    };
    let mut len = requests.iter().take_while(fits).count().max(1);
    let is_long = |requests: &[Request]| {
        let session = consensus.session().unwrap_or_default();
        consensus.with_state(|keyspace| keyspace.effort_of(session, requests)) >= LONG_EFFORT
    };
    while len > UNSPLIT_LEN_MAX && is_long(&requests[..len]) {
        len /= 2;
    }
    len
}

const fn is_pop(operation: &Operation) -> bool {
    matches!(&operation.command, Command::List(ListCommand::Blocking(command)) if command.is_pop())
}

async fn wait(
    consensus: Consensus,
    caller: Option<Caller>,
    operation: Operation,
    mut interrupt_rx: oneshot::Receiver<Interrupt>,
) -> Result<(Reply, Option<Receipt>), quorate_cluster::Error> {
    let is_consumer = matches!(&operation.command,
        Command::List(ListCommand::Blocking(command)) if command.is_group_read());
    let is_pop = is_pop(&operation);
    let mut cause = None;
    loop {
        let reply = consensus.claim_for(caller.as_ref(), operation.clone()).await?;
        let Reply::Blocked(id) = reply else {
            return Ok((reply, None));
        };
        // From here on, an early return drops the receipt, which puts popped elements back.
        let receipt = consensus.receipt(id);
        let mut served = pin!(consensus.served(id));
        let outcome = tokio::select! {
            outcome = &mut served => outcome,
            signal = &mut interrupt_rx, if cause.is_none() => {
                let Ok(signal) = signal else {
                    // The caller is gone. Dropping the receipt ends the wait.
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
            // Entries delivered meanwhile are pending for the consumer, and a retry would not
            // return them.
            (Err(quorate_cluster::Error::SessionLost), None) if is_consumer => {
                return Err(quorate_cluster::Error::Unknown);
            }
            // This node has left. The end of its session puts back whatever was popped meanwhile.
            (Err(quorate_cluster::Error::Unknown), _) if is_pop && consensus.is_retired() => {
                return Err(quorate_cluster::Error::Stopped);
            }
            // The wait ended with its session, so block again under the new one.
            (Err(quorate_cluster::Error::SessionLost), None) => {}
            // The wait was already being interrupted when its session ended.
            (Err(quorate_cluster::Error::SessionLost), Some(_)) => {
                return Ok((Reply::NilArray, None));
            }
            (Err(error), _) => return Err(error),
        }
    }
}

async fn end_wait(
    consensus: &Consensus,
    database: u8,
    wait: WaitId,
    cause: Interrupt,
) -> Result<(), quorate_cluster::Error> {
    let unblocked = cause == Interrupt::Error;
    let command = Command::List(ListCommand::EndWait { wait, unblocked });
    consensus.submit(vec![Request::One(Operation::new(database, command))]).await.map(drop)
}
