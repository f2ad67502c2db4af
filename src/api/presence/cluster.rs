//! A presence over a node: writes are replicated, and reads come from this process's memory.
//!
//! Handles calls while there is no leader, and decides which writes are bound to the process.
//! Invariant: a call with an unknown outcome is retried only if it is idempotent.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use quorate_data::command::entry::Binding;
use quorate_data::command::{Command, Operation, Reply, Request};
use quorate_net::pubsub::{Kind, Subscription as Local};
use tokio::time::Instant;

use super::async_impl::async_impl;
use super::budget::RetryBudget;
use super::colyseus::Calls;
use super::listeners::{Listeners, Upstream};
use super::pipeline::{FailedBatch, Failures};
use super::request::{ParsedRequest, parse};
use super::retry::{self, Batch};
use super::{Asked, Config, Error, Pipeline, Presence, Subscription, typed_reply};
use crate::node::calls::bind::Patterns;
use crate::node::traffic::TimedBatch;
use crate::node::{self, Interrupt, Node};

/// A presence backed by a cluster node. Clones are cheap and share state; several presences may use
/// one node.
///
/// Calls wait until the node is ready, and are retried while there is no leader; see
/// [`Config::patience`].
///
/// A stall or a leader failure can leave a write's outcome unknown. Idempotent writes (`SET`,
/// `SETEX`, `DEL`, `EXPIRE`, `HSET`, `HDEL`, `SADD`, `SREM`) are then retried and return the last
/// attempt's reply, so `hset` may return `false` for a field it created. Other writes fail with
/// [`Error::Unknown`].
///
/// Colyseus' remote calls are treated specially. A reply on an `ipc:…` topic does not reach
/// subscribers on nodes other than the caller's and the responder's.
#[derive(Clone, Debug)]
pub struct ClusterPresence {
    inner: Arc<Inner>,
    is_bound: bool,
    database: u8,
    awaits_store: bool,
}

#[derive(Debug)]
struct Inner {
    node: Node,
    retry_timeout: Duration,
    patterns: Patterns,
    listeners: Arc<Listeners>,
    calls: Calls,
}

/// Waits for subscriptions to take effect on all nodes.
#[derive(Debug)]
struct ClusterUpstream {
    node: Node,
    retry_timeout: Duration,
}

impl Upstream for ClusterUpstream {
    fn subscribe(&self, topic: &Bytes, local: Local) -> BoxFuture<'static, Result<(), Error>> {
        self.node.traffic().record_with(0, "subscribe", || vec![topic.clone()]);
        let node = self.node.clone();
        let limit = self.retry_timeout;
        async move {
            ready(&node, &mut RetryBudget::new(limit)).await?;
            local.in_effect().await;
            Ok(())
        }
        .boxed()
    }

    fn unsubscribe(&self, topic: &Bytes) {
        self.node.traffic().record_with(0, "unsubscribe", || vec![topic.clone()]);
    }
}

async fn ready(node: &Node, budget: &mut RetryBudget) -> Result<(), Error> {
    let ready = node.ready();
    let mut ready = std::pin::pin!(ready);
    if (&mut ready).now_or_never().is_some() || budget.timeout(ready).await.is_some() {
        return Ok(());
    }
    let text = "TRYAGAIN this node is not ready; the command surely had no effect".to_owned();
    Err(Error::Unavailable { text, waited: budget.spent() })
}

impl ClusterPresence {
    /// Opens a presence over a node, with the default settings.
    #[must_use]
    pub fn new(node: Node) -> Self {
        Self::open(node, &Config { bind: Vec::new(), ..Config::default() })
    }

    /// Opens a presence over a node.
    ///
    /// # Errors
    /// Returns [`Error::Setting`] if a `bind` pattern is invalid.
    pub fn with(node: Node, config: &Config) -> Result<Self, Error> {
        let key_max = node.config().cluster.key_max;
        for bind in &config.bind {
            if let Some(wanted) = bind.pattern_error(key_max.as_u64()) {
                let text = format!("bind: '{}' is not {wanted}", bind.key);
                return Err(Error::Setting { text });
            }
        }
        Ok(Self::open(node, config))
    }

    fn open(node: Node, config: &Config) -> Self {
        let retry_timeout = config.patience;
        let upstream = ClusterUpstream { node: node.clone(), retry_timeout };
        let listeners =
            Listeners::new(node.pubsub().clone(), config.subscription, Box::new(upstream));
        let patterns = Patterns::new(&config.bind);
        let calls = Calls::new(node.pubsub().clone());
        let inner = Inner { node, retry_timeout, patterns, listeners, calls };
        Self { inner: Arc::new(inner), is_bound: false, database: 0, awaits_store: true }
    }

    /// Returns a handle whose writes are bound to this process. Its keys, fields, members and
    /// counter shares are removed atomically when the process dies, leaves or is silent for
    /// `cluster.session_timeout`, and are restored if it was only stalled.
    /// See [`Db::bound`](crate::Db::bound).
    /// Subscriptions are shared with `self`.
    #[must_use]
    pub fn bound(&self) -> Self {
        Self { is_bound: true, ..self.clone() }
    }

    /// Moves the presence's commands to another database, which must be one that `SELECT` accepts.
    #[doc(hidden)]
    #[must_use]
    pub fn in_database(self, database: u8) -> Self {
        Self { database, ..self }
    }

    /// Leaves the wait for the store to the caller, whose later calls must not queue behind it.
    #[doc(hidden)]
    #[must_use]
    pub fn without_store_wait(self) -> Self {
        Self { awaits_store: false, ..self }
    }

    /// Returns the request that `call` makes, if it can be parsed.
    #[doc(hidden)]
    #[must_use]
    pub fn request_of(&self, call: &Asked) -> Option<Request> {
        Some(self.parse(call).ok()?.request)
    }

    /// Returns the underlying node.
    #[must_use]
    pub fn node(&self) -> &Node {
        &self.inner.node
    }

    fn ensure_open(&self) -> Result<(), Error> {
        if self.inner.listeners.is_closed() { Err(Error::ShutDown) } else { Ok(()) }
    }

    pub(super) fn binds(&self, command: &Command) -> bool {
        self.is_bound || self.inner.patterns.to(command).is_some()
    }

    fn parse(&self, call: &Asked) -> Result<ParsedRequest, quorate_data::command::Error> {
        let key_max = self.inner.node.key_max();
        ParsedRequest::new(call, self.database, key_max, |command| self.binds(command))
    }

    /// Like [`Presence::execute_after`], but the calls take effect after the earlier ones of
    /// `pipeline`, which need not have ended. Reads go through the log too, and nothing waits for
    /// the store. The node must be ready.
    ///
    /// Returns `None`, without any effect, if the calls can only run after the pipeline has drained.
    #[doc(hidden)]
    pub fn try_start<'a>(
        &self,
        pipeline: &mut Pipeline,
        waited: Duration,
        asked: impl Iterator<Item = &'a Asked> + Clone,
    ) -> Option<BoxFuture<'static, Vec<Result<Reply, Error>>>> {
        self.ensure_open().ok()?;
        let calls: Vec<_> =
            asked.clone().map(|call| self.parse(call).ok()).collect::<Option<_>>()?;
        let budget = RetryBudget::with_spent(waited, self.inner.retry_timeout);
        let mut batch = Batch::new(calls.into_iter(), budget);
        let (sequence, deadline) = (Some(pipeline.sequence.clone()), self.deadline(&batch));
        let started = self.node().try_start_in(sequence, batch.requests().collect(), deadline)?;
        let (presence, attempt) = (self.clone(), pipeline.add());
        let timed = self.observe(asked);
        Some(Box::pin(async move {
            let _timed = timed;
            let replies = batch.budget.charge(started).await;
            retry::record([&mut batch], replies);
            if batch.has_succeeded() {
                attempt.succeed();
                return batch.into_answers();
            }
            if batch.budget.is_exhausted() {
                attempt.give_up();
                return batch.into_answers();
            }
            let (batch, answers) = FailedBatch::new(batch);
            let Failures { overtaken, retried } = attempt.fail(batch).await;
            overtaken.into_iter().for_each(FailedBatch::answer);
            presence.retry(retried.into()).await;
            answers.await
        }))
    }

    /// Reports calls to the node's monitors and counters.
    fn observe<'a>(&self, calls: impl Iterator<Item = &'a Asked>) -> TimedBatch {
        let mut batch = self.node().traffic().begin();
        for call in calls {
            let commands = call.commands.iter().map(|words| (self.database, words.as_slice()));
            if call.is_transaction {
                batch.add_transaction(commands);
            } else {
                commands.for_each(|(database, words)| batch.add(database, words));
            }
        }
        batch
    }

    fn deadline(&self, batch: &Batch) -> Instant {
        batch.budget.deadline(self.node().config().consensus.request_timeout)
    }

    async fn attempt(
        &self,
        requests: Vec<Request>,
        deadline: Instant,
    ) -> Vec<Result<Reply, node::Error>> {
        if self.awaits_store {
            self.node().execute_by(requests, deadline).await
        } else {
            self.node().commit_by(requests, deadline).await
        }
    }

    /// Executes a batch, retrying each call until it is answered or must not be retried.
    async fn execute_with_retry(&self, mut batch: Batch) -> Vec<Result<Reply, Error>> {
        let attempt = self.attempt(batch.requests().collect(), self.deadline(&batch));
        let replies = batch.budget.charge(attempt).await;
        retry::record([&mut batch], replies);
        if batch.is_finished() {
            return batch.into_answers();
        }
        let (batch, answers) = FailedBatch::new(batch);
        self.retry([batch].into()).boxed().await;
        answers.await
    }

    /// Retries batches together, and answers each when it is finished. The oldest comes first.
    async fn retry(&self, mut failed: VecDeque<FailedBatch>) {
        loop {
            retry::keep_order(failed.iter_mut().map(|it| &mut it.batch));
            while let Some(finished) = failed.pop_front_if(|it| it.batch.is_finished()) {
                finished.answer();
            }
            let requests = failed.iter().flat_map(|it| it.batch.requests()).collect();
            let mut batches = failed.iter_mut().map(|it| &mut it.batch);
            let Some(oldest) = batches.next() else { return };
            let before = oldest.budget.spent();
            oldest.budget.back_off().await;
            let attempt = self.attempt(requests, self.deadline(oldest));
            let replies = oldest.budget.charge(attempt).await;
            let time = oldest.budget.spent().saturating_sub(before);
            batches.for_each(|batch| batch.budget.spend(time));
            retry::record(failed.iter_mut().map(|it| &mut it.batch), replies);
        }
    }

    async fn wait_for(&self, operation: Operation) -> Result<Reply, Error> {
        let time = operation.command.timeout();
        let node = &self.inner.node;
        let mut budget = RetryBudget::new(self.inner.retry_timeout);
        ready(node, &mut budget).await?;
        let interrupt = quorate_base::time::after(time).map(|()| Interrupt::Timeout).shared();
        loop {
            let before = budget.spent();
            let reply = budget.charge(node.wait(operation.clone(), interrupt.clone())).await;
            let waited = budget.spent().saturating_sub(before);
            if waited > node.config().consensus.request_timeout.saturating_mul(2) {
                // The wait had been registered and only re-registering failed, so start a new
                // budget.
                budget = RetryBudget::new(self.inner.retry_timeout);
            }
            match reply {
                Ok(reply) => return Ok(reply),
                Err(error) if retry::has_no_effect(&error) && budget.back_off().await => {}
                Err(error) => return Err(Error::from_node(&error, budget.spent())),
            }
        }
    }
}

async_impl!(
impl Presence for ClusterPresence {
    async fn execute(&self, calls: Vec<Asked>) -> Vec<Result<Reply, Error>> {
        self.execute_after(Duration::ZERO, calls).await
    }

    async fn execute_after(
        &self,
        waited: Duration,
        calls: Vec<Asked>,
    ) -> Vec<Result<Reply, Error>> {
        if let Err(error) = self.ensure_open() {
            return calls.iter().map(|_| Err(error.clone())).collect();
        }
        let mut budget = RetryBudget::with_spent(waited, self.inner.retry_timeout);
        if let Err(error) = ready(&self.inner.node, &mut budget).await {
            return calls.iter().map(|_| Err(error.clone())).collect();
        }
        let _timed = self.observe(calls.iter());
        let all: Vec<_> = calls.iter().map(|call| self.parse(call)).collect();
        let batch = Batch::new(all.iter().flatten().cloned(), budget);
        let mut answers = self.execute_with_retry(batch).await.into_iter();
        let answer = |one: Result<ParsedRequest, quorate_data::command::Error>| match one {
            Ok(_parsed) => answers.next().unwrap_or(Err(Error::ShutDown)),
            Err(error) => Ok(error.into()),
        };
        all.into_iter().map(answer).collect()
    }

    async fn wait(&self, words: Vec<Bytes>) -> Result<Reply, Error> {
        self.ensure_open()?;
        self.node().traffic().record(self.database, &words);
        match parse(&words, self.inner.node.key_max()) {
            Ok(command) => {
                let binding = if self.binds(&command) { Binding::Node } else { Binding::None };
                self.wait_for(Operation { database: self.database, binding, command }).await
            }
            Err(error) => Ok(error.into()),
        }
    }

    fn listen(&self) -> Subscription {
        self.inner.listeners.listen()
    }

    async fn unsubscribe(&self, topic: &str) -> Result<(), Error> {
        self.ensure_open()?;
        self.inner.listeners.unsubscribe(topic);
        Ok(())
    }

    async fn publish(&self, topic: &str, payload: Bytes) -> Result<(), Error> {
        self.ensure_open()?;
        ready(&self.inner.node, &mut RetryBudget::new(self.inner.retry_timeout)).await?;
        self.node().traffic().record_message("publish", topic.as_bytes(), &payload);
        self.inner.calls.publish(topic.as_bytes(), payload).map_err(Error::from)
    }

    async fn channels(&self, pattern: &str) -> Result<Vec<String>, Error> {
        self.ensure_open()?;
        ready(&self.inner.node, &mut RetryBudget::new(self.inner.retry_timeout)).await?;
        let pattern = Bytes::copy_from_slice(pattern.as_bytes());
        self.node().traffic().record_with(0, "pubsub|channels", || vec![pattern.clone()]);
        let channels = self.inner.node.channels(Kind::Channel, Some(pattern)).await;
        Ok(channels.iter().map(typed_reply::text).collect())
    }

    fn set_max_listeners(&self, limit: usize) {
        self.inner.listeners.set_max_listeners(limit);
    }

    async fn shutdown(&self) {
        self.inner.listeners.close();
    }
}
);
