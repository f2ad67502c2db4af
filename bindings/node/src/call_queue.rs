//! Runs the calls of one JavaScript object in the order in which they were made, awaited or not.
//!
//! Also waits for a starting node. Queued writes are batched into one log entry, and several such
//! batches can be in flight.
//!
//! A cheap read between two writes joins their batch, and goes through the log with them.
//!
//! A retry could overtake a later batch. So after a failure the queue starts no more batches, and
//! the node drops those that it has not sent. The failed batches are then retried together, each
//! within its own time limit. A call that a later write may have passed keeps its error.
//! `src/api/presence/pipeline.rs` and `src/api/presence/retry.rs` of the workspace implement this.
//!
//! The answer to a permanent write may then wait for the store. Later calls do not, so that a slow
//! upload delays no join.
//!
//! Invariants: a read sees every earlier write of the queue and no later one; writes take effect in
//! order; driver calls begin in order, and the driver keeps that order; a message leaves after
//! earlier writes, unless they take longer than [`MESSAGE_WAIT`] or are marked as background writes.

use std::collections::VecDeque;
use std::pin::pin;
use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;

use futures_util::future::BoxFuture;
use futures_util::stream::{FuturesOrdered, FuturesUnordered};
use futures_util::{FutureExt, StreamExt};
use quorate::Node;
use quorate::ids::FormationId;
use quorate::presence::driver::ClusterDriver;
use quorate::presence::{self, ClusterPresence, Pipeline, Running};
use quorate::pubsub::Subscriber;
use quorate_data::command::Request;
use tokio::sync::{OwnedSemaphorePermit, mpsc, watch};
use tokio::time::{Instant, sleep, sleep_until, timeout};

use crate::call::{self, Call, Class};
use crate::claims;
use crate::listen::{self, MessageSink};
use crate::port::{Item, Port};
use crate::unstored::Unstored;
use crate::value::{Failure, Value};

/// Maximum number of calls waiting to start.
pub(crate) const QUEUE_LEN_MAX: usize = 65_536;
/// Maximum total size of waiting calls. A larger call is accepted only into an empty queue.
pub(crate) const QUEUE_BYTES_MAX: usize = 64 * 1024 * 1024;
/// Limit on the batches in flight, and on the calls prefetched from the inbox.
const IN_FLIGHT_MAX: usize = 1024;
/// Limit on the batches of writes in flight. Later writes gather into a larger batch meanwhile.
const WRITES_IN_FLIGHT_MAX: usize = 4;
/// Limits per batch. A larger call is sent alone.
const BATCH_LEN_MAX: usize = 1024;
const BATCH_BYTES_MAX: usize = 512 * 1024;
/// Calls made further apart are not batched, because a batch shares one deadline.
const BATCH_WINDOW: Duration = Duration::from_secs(1);
/// How long a message waits for earlier writes, so that messages still flow without a majority.
/// Longer than a leader change, but shorter than callers' reply timeouts.
const MESSAGE_WAIT: Duration = Duration::from_secs(1);
/// How long a write waits for more calls from the same event-loop turn, which may run long.
pub(crate) const TURN_WAIT: Duration = Duration::from_millis(1);
/// Replaces `TURN_WAIT` in an event-loop turn that also serializes a room.
pub(crate) const SAVE_TURN_WAIT: Duration = Duration::from_millis(10);
/// How long a call waits for its node to be ready.
const READY_WAIT: Duration = Duration::from_secs(30);

/// A node's progress from its start to its end.
#[derive(Clone, Debug)]
pub(crate) enum Stage {
    /// The node has not been created yet.
    Starting,
    /// The node is running but not yet in sync.
    Joining(Node),
    Ready(Node),
    /// The node could not start, or has left.
    Failed(Failure),
}

/// Waits until the node has left or failed to start, and returns the error for later calls.
pub(crate) async fn ended(stage: &mut watch::Receiver<Stage>) -> Failure {
    match stage.wait_for(|stage| matches!(stage, Stage::Failed(_))).await.as_deref() {
        Ok(Stage::Failed(failure)) => failure.clone(),
        Ok(_) | Err(_) => Failure::new("STOPPED", "this node has stopped"),
    }
}

/// Where a presence and its driver keep their keys.
#[derive(Debug)]
pub(crate) struct Namespace {
    pub(crate) database: u8,
    pub(crate) key_prefix: String,
}

/// A call from JavaScript, with the id of its promise.
#[derive(Debug)]
pub(crate) struct Job {
    pub(crate) number: u32,
    pub(crate) call: Call,
    pub(crate) since: Instant,
    /// The call's share of [`QUEUE_BYTES_MAX`], held until it starts.
    pub(crate) _bytes: OwnedSemaphorePermit,
}

/// The results of a finished call or batch.
struct Completion {
    class: Class,
    holds_messages: bool,
    numbers: Vec<u32>,
    values: Vec<Value>,
    /// If there is a store, which of the calls are permanent writes, and the formation at their start.
    permanent: Option<(Vec<bool>, FormationId)>,
}

struct CallQueue {
    node: Node,
    presence: ClusterPresence,
    driver: ClusterDriver,
    key_prefix: String,
    unstored: Unstored,
    port: Arc<Port>,
    subscriber: Arc<Subscriber>,
    pending: VecDeque<Job>,
    in_flight: FuturesUnordered<BoxFuture<'static, Completion>>,
    /// The writes in flight, which are answered in order.
    writes: FuturesOrdered<BoxFuture<'static, Completion>>,
    /// In-flight counts by class. Unordered calls are not counted.
    reads: usize,
    messages: usize,
    /// How many of the writes in flight messages wait for.
    awaited_writes: usize,
    /// Orders the writes in flight. `None` if the next write must wait until they have ended.
    pipeline: Option<Pipeline>,
    running: Running,
}

/// Runs a call queue until its senders are gone and all calls have finished. It lets go of a
/// node that has left, and refuses later calls. `writing` is set from
/// a write until the end of that event-loop turn, and says how long to wait for that end.
pub(crate) async fn run(
    sink: MessageSink,
    Namespace { database, key_prefix }: Namespace,
    mut stage: watch::Receiver<Stage>,
    mut inbox: mpsc::Receiver<Job>,
    writing: watch::Receiver<Option<Duration>>,
    shared_subscriber: Arc<OnceLock<Weak<Subscriber>>>,
) {
    let mut pending = VecDeque::new();
    let port = Arc::clone(&sink.port);
    let Some(node) = ready(&mut stage, &mut inbox, &mut pending, &port).await else { return };
    // Colyseus' per-process entries are valid only while the process is alive.
    let bind = presence::colyseus::bind_with_prefix(&key_prefix);
    let config = presence::Config { bind, ..Default::default() };
    let presence = match ClusterPresence::with(node.clone(), &config) {
        Ok(presence) => presence.in_database(database).without_store_wait(),
        Err(error) => {
            return refuse(&Failure::new("CONFIG", error.to_string()), pending, &mut inbox, &port)
                .await;
        }
    };
    let driver = ClusterDriver::new(node.clone()).in_database(database, &key_prefix);
    let subscriber = Arc::new(node.subscriber());
    shared_subscriber.get_or_init(|| Arc::downgrade(&subscriber));
    let listening = tokio::spawn(listen::deliver(sink, Arc::clone(&subscriber)));
    let reads = 0;
    let messages = 0;
    let in_flight = FuturesUnordered::new();
    let running = Running::default();
    let mut queue = CallQueue {
        unstored: Unstored::new(node.clone()),
        key_prefix,
        node,
        presence,
        driver,
        port,
        subscriber,
        pending,
        in_flight,
        reads,
        writes: FuturesOrdered::new(),
        messages,
        awaited_writes: 0,
        pipeline: None,
        running,
    };
    queue.serve(&mut stage, &mut inbox, writing).await;
    listening.abort();
    let port = Arc::clone(&queue.port);
    drop(queue);
    if !inbox.is_closed() || !inbox.is_empty() {
        refuse(&ended(&mut stage).await, VecDeque::new(), &mut inbox, &port).await;
    }
}

/// Waits briefly for an event-loop turn that has made a write to end. Only once per turn, so that a
/// long turn does not fill the queue.
async fn end_of_turn(writing: &mut watch::Receiver<Option<Duration>>) {
    let wait = *writing.borrow();
    if let Some(wait) = wait
        && writing.has_changed().unwrap_or(false)
    {
        let _late = timeout(wait, writing.wait_for(Option::is_none)).await.is_err();
    }
}

async fn until(deadline: Option<Instant>) {
    match deadline {
        Some(deadline) => sleep_until(deadline).await,
        None => std::future::pending().await,
    }
}

/// Waits until the node is ready, failing each call after [`READY_WAIT`]. Returns `None` if startup
/// fails or no caller is left.
async fn ready(
    stage: &mut watch::Receiver<Stage>,
    inbox: &mut mpsc::Receiver<Job>,
    pending: &mut VecDeque<Job>,
    port: &Port,
) -> Option<Node> {
    let mut is_open = true;
    while is_open || !pending.is_empty() {
        let now = stage.borrow_and_update().clone();
        match now {
            Stage::Ready(node) => return Some(node),
            Stage::Failed(failure) => {
                refuse(&failure, std::mem::take(pending), inbox, port).await;
                return None;
            }
            Stage::Starting | Stage::Joining(_) => {}
        }
        let deadline = pending.front().and_then(|job| job.since.checked_add(READY_WAIT));
        tokio::select! {
            changed = stage.changed() => {
                changed.ok()?;
            }
            job = inbox.recv(), if is_open && pending.len() < QUEUE_LEN_MAX => match job {
                // A leave need not wait for a node that has nothing to flush.
                Some(Job { number, call: Call::Flush, .. }) if pending.is_empty() => {
                    port.answer(number, Value::Null);
                }
                Some(job) => pending.push_back(job),
                None => is_open = false,
            },
            () = until(deadline) => {
                let text = format!("TRYAGAIN the node was not ready within {READY_WAIT:?}");
                if let Some(job) = pending.pop_front() {
                    port.answer(job.number, Value::Error(Failure::from_text(text)));
                }
            }
        }
    }
    None
}

/// Fails every call, until no caller is left.
async fn refuse(
    failure: &Failure,
    pending: VecDeque<Job>,
    inbox: &mut mpsc::Receiver<Job>,
    port: &Port,
) {
    let fail = |job: Job| port.answer(job.number, Value::Error(failure.clone()));
    pending.into_iter().for_each(fail);
    while let Some(job) = inbox.recv().await {
        fail(job);
    }
}

impl CallQueue {
    /// Runs calls until no caller is left or the node has left, and then finishes those it has taken.
    async fn serve(
        &mut self,
        stage: &mut watch::Receiver<Stage>,
        inbox: &mut mpsc::Receiver<Job>,
        mut writing: watch::Receiver<Option<Duration>>,
    ) {
        let mut is_open = true;
        let mut end = pin!(ended(stage));
        loop {
            self.running.look();
            let deadline = self.start_ready();
            if !is_open
                && self.pending.is_empty()
                && self.in_flight.is_empty()
                && self.writes.is_empty()
                && self.unstored.is_empty()
            {
                break;
            }
            let has_space = is_open && self.pending.len() < IN_FLIGHT_MAX;
            tokio::select! {
                Some(completion) = self.in_flight.next(), if !self.in_flight.is_empty() => self.complete(completion),
                Some(completion) = self.writes.next(), if !self.writes.is_empty() => self.complete(completion),
                answers = self.unstored.next(), if !self.unstored.is_empty() => self.answer(answers),
                job = inbox.recv(), if has_space => match job {
                    Some(job) => {
                        self.pending.push_back(job);
                        self.port.liveness.admit().await;
                        end_of_turn(&mut writing).await;
                        // Drain the inbox, so that the calls can be batched.
                        while self.pending.len() < IN_FLIGHT_MAX && let Ok(job) = inbox.try_recv() {
                            self.pending.push_back(job);
                        }
                    }
                    None => is_open = false,
                },
                _ = &mut end, if is_open => is_open = false,
                () = until(deadline) => {}
                () = sleep(Running::LOOK), if !self.pending.is_empty() => {}
            }
        }
    }

    /// Starts all calls that may start. If a message is waiting for writes, returns its deadline.
    fn start_ready(&mut self) -> Option<Instant> {
        self.refuse_unstorable();
        while let Some(next) = self.pending.front() {
            let class = next.call.class();
            let busy = self.reads + self.writes.len() + self.messages;
            if busy >= IN_FLIGHT_MAX {
                return None;
            }
            // Time spent in the queue counts against the call's timeout.
            let waited = self.running.waited(next.since);
            if next.call.batch_size().is_some() {
                if self.start_batch(waited) {
                    continue;
                }
                return None;
            }
            let may_start = match class {
                Class::Read => self.writes.is_empty(),
                Class::Write => self.reads == 0 && self.writes.is_empty(),
                Class::Message if self.awaited_writes > 0 => {
                    let deadline = next.since.checked_add(MESSAGE_WAIT)?;
                    if deadline > Instant::now() {
                        return Some(deadline);
                    }
                    true
                }
                Class::Message | Class::Driver | Class::Unordered => true,
                Class::Flush => busy == 0 && self.unstored.is_empty(),
            };
            if !may_start {
                return None;
            }
            match self.dispatch(&next.call, waited) {
                Ok(value) => self.port.answer(self.pending.pop_front()?.number, value),
                Err(future) => {
                    if class == Class::Write {
                        self.pipeline = None;
                    }
                    self.launch(class, 1, future.map(|value| vec![value]).boxed());
                }
            }
        }
        None
    }

    fn permanent_write(&self, job: &Job) -> Option<Request> {
        let request = job.call.write_of_game(&self.presence);
        request.filter(|it| self.node.is_permanent(it, self.key_prefix.as_bytes()))
    }

    /// Fails the waiting permanent writes, if the store would not take them.
    fn refuse_unstorable(&mut self) {
        if !self.pending.is_empty()
            && self.node.may_await_store()
            && let Some(refusal) = self.node.store_refusal()
        {
            let refusal = Value::Error(Failure::from_text(refusal.to_string()));
            for job in std::mem::take(&mut self.pending) {
                if let Some(request) = self.permanent_write(&job) {
                    self.node.record_refused(&[request]);
                    self.port.answer(job.number, refusal.clone());
                } else {
                    self.pending.push_back(job);
                }
            }
        }
    }

    /// Starts the next calls as one batch. Returns `false` if they must wait.
    fn start_batch(&mut self, waited: Duration) -> bool {
        if self.writes.is_empty() {
            self.pipeline = Some(Pipeline::default());
        } else if self.pipeline.is_none() || self.writes.len() >= WRITES_IN_FLIGHT_MAX {
            return false;
        }
        let len = self.batch_len();
        let calls = self.pending.iter().take(len).map(|job| &job.call);
        let is_write = calls.clone().any(|call| call.class() == Class::Write);
        if len == 0 || !is_write && !self.writes.is_empty() {
            return false;
        }
        let pipeline = self.pipeline.as_mut().filter(|_| is_write);
        let started = pipeline
            .and_then(|it| call::pipelined_batch(&self.presence, it, calls.clone(), waited));
        if started.is_none() {
            self.pipeline = None;
            if !self.writes.is_empty() {
                return false;
            }
        }
        let future = started.unwrap_or_else(|| call::batch(&self.presence, calls, waited));
        self.launch(if is_write { Class::Write } else { Class::Read }, len, future);
        true
    }

    /// Returns how many of the next calls can form a batch. No write may overtake a read in flight.
    fn batch_len(&self) -> usize {
        let Some(first) = self.pending.front() else { return 0 };
        let mut bytes = 0_usize;
        let fits = |(at, job): &(usize, &Job)| {
            let Some(size) = job.call.batch_size() else { return false };
            bytes = bytes.saturating_add(size);
            (self.reads == 0 || job.call.class() == Class::Read)
                && job.since.saturating_duration_since(first.since) <= BATCH_WINDOW
                && (*at == 0 || bytes <= BATCH_BYTES_MAX)
        };
        self.pending.iter().take(BATCH_LEN_MAX).enumerate().take_while(fits).count()
    }

    /// Puts the next `len` calls in flight. `future` gives their results.
    fn launch(&mut self, class: Class, len: usize, future: BoxFuture<'static, Vec<Value>>) {
        let holds_messages = self.pending.iter().take(len).any(|job| job.call.holds_messages());
        let permanent = (class == Class::Write && self.node.may_await_store()).then(|| {
            let are_permanent =
                self.pending.iter().take(len).map(|job| self.permanent_write(job).is_some());
            (are_permanent.collect(), self.node.serving_formation())
        });
        let mut timed = None;
        self.pending.iter().take(len).for_each(|job| job.call.observe(&self.node, &mut timed));
        let numbers = self.pending.drain(..len).map(|job| job.number).collect();
        self.awaited_writes += usize::from(holds_messages);
        match class {
            Class::Read => self.reads += 1,
            Class::Message | Class::Driver => self.messages += 1,
            Class::Write | Class::Unordered | Class::Flush => {}
        }
        // Keep the watchdog from declaring JavaScript hung while this call is in flight. Blocking
        // pops and requests are exempt, since they may wait indefinitely.
        let hold = (class != Class::Unordered).then(|| self.port.liveness.hold());
        let completion = future.map(move |values| {
            drop((hold, timed));
            Completion { class, holds_messages, numbers, values, permanent }
        });
        if class == Class::Write {
            self.writes.push_back(completion.boxed());
        } else {
            self.in_flight.push(completion.boxed());
        }
    }

    /// Runs a call that is not batched. `Err` holds a future for a result that is not ready yet.
    fn dispatch(&self, call: &Call, waited: Duration) -> Result<Value, BoxFuture<'static, Value>> {
        let node = self.node.clone();
        match call.clone() {
            Call::Command { command, flags, .. } => {
                Err(call::command(node, command, flags, waited).boxed())
            }
            Call::Transaction { commands, flags, .. } => {
                Err(call::transaction(node, commands, flags, waited).boxed())
            }
            Call::Wait { words } => Err(call::wait(self.presence.clone(), words).boxed()),
            Call::Driver(driver_call) => Err(driver_call.run(self.driver.clone()).boxed()),
            Call::Save { claim, state } => {
                Err(async move { claims::outcome(claim.save(state).await) }.boxed())
            }
            Call::Finish(claim) => {
                Err(async move { claims::outcome(claim.finish().await) }.boxed())
            }
            Call::Publish { channel, payload, count } => {
                listen::publish(&node, &self.presence, &channel, payload, count)
            }
            Call::Subscribe { kind, name } => {
                call::observe_subscription(&node, kind, &name, true);
                listen::subscribe(&self.subscriber, kind, &name)
            }
            Call::Unsubscribe { kind, name } => {
                call::observe_subscription(&node, kind, &name, false);
                Ok(Value::Boolean(self.subscriber.unsubscribe(kind, &name)))
            }
            Call::Channels { pattern } => Err(call::channels(node, pattern).boxed()),
            Call::Request { channel, payload, timeout, as_buffers } => {
                Err(call::request(node, channel, payload, timeout, as_buffers).boxed())
            }
            Call::Presence { .. } | Call::Flush => Ok(Value::Null),
        }
    }

    fn complete(&mut self, completion: Completion) {
        let Completion { class, holds_messages, numbers, values, permanent } = completion;
        self.awaited_writes -= usize::from(holds_messages);
        match class {
            Class::Read => self.reads -= 1,
            Class::Message | Class::Driver => self.messages -= 1,
            Class::Write | Class::Unordered | Class::Flush => {}
        }
        let answers = numbers.into_iter().zip(values);
        match permanent {
            Some((are_permanent, since)) if self.node.must_await_store() => {
                let mut are_permanent = are_permanent.into_iter();
                let (held, others): (Vec<_>, Vec<_>) = answers.partition(|(_, value)| {
                    are_permanent.next() == Some(true) && !matches!(value, Value::Error(_))
                });
                self.unstored.add(held, since);
                self.answer(others);
            }
            Some(_) | None => self.answer(answers),
        }
    }

    fn answer(&self, answers: impl IntoIterator<Item = (u32, Value)>) {
        self.port.put(answers.into_iter().map(|(number, value)| Item::answer(number, value)));
    }
}
