//! Runs the calls of one JavaScript object in the order in which they were made, awaited or not.
//!
//! Also waits for a starting node. Queued writes are batched into one log entry. Invariants: a read
//! sees every earlier write of the queue and no later one; writes take effect in order; driver
//! calls begin in order, and the driver keeps that order; a message leaves after earlier writes,
//! unless they take longer than [`MESSAGE_WAIT`] or are marked as background writes.

use std::collections::VecDeque;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt, StreamExt};
use quorate::Node;
use quorate::presence::driver::ClusterDriver;
use quorate::presence::{self, ClusterPresence, Running};
use quorate::pubsub::Subscriber;
use tokio::sync::{OwnedSemaphorePermit, mpsc, watch};
use tokio::time::{Instant, sleep, sleep_until, timeout};

use crate::call::{self, Call, Class};
use crate::claims;
use crate::listen::{self, MessageSink};
use crate::port::{Item, Port};
use crate::value::{Failure, Value};

/// Maximum number of calls waiting to start.
pub(crate) const QUEUE_LEN_MAX: usize = 65_536;
/// Maximum total size of waiting calls. A larger call is accepted only into an empty queue.
pub(crate) const QUEUE_BYTES_MAX: usize = 64 * 1024 * 1024;
/// Limit on the batches in flight, and on the calls prefetched from the inbox.
const IN_FLIGHT_MAX: usize = 1024;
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
    numbers: Vec<u32>,
    values: Vec<Value>,
}

struct CallQueue {
    node: Node,
    presence: ClusterPresence,
    driver: ClusterDriver,
    port: Arc<Port>,
    subscriber: Arc<Subscriber>,
    pending: VecDeque<Job>,
    in_flight: FuturesUnordered<BoxFuture<'static, Completion>>,
    /// In-flight counts by class. Unordered calls are not counted.
    reads: usize,
    writes: usize,
    messages: usize,
    /// Whether messages wait for the write in flight. There is at most one, or one batch.
    holds_messages: bool,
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
) {
    let mut pending = VecDeque::new();
    let port = Arc::clone(&sink.port);
    let Some(node) = ready(&mut stage, &mut inbox, &mut pending, &port).await else { return };
    // Colyseus' per-process entries are valid only while the process is alive.
    let bind = presence::colyseus::bind_with_prefix(&key_prefix);
    let config = presence::Config { bind, ..Default::default() };
    let presence = match ClusterPresence::with(node.clone(), &config) {
        Ok(presence) => presence.in_database(database),
        Err(error) => {
            return refuse(&Failure::new("CONFIG", error.to_string()), pending, &mut inbox, &port)
                .await;
        }
    };
    let driver = ClusterDriver::new(node.clone()).in_database(database, &key_prefix);
    let subscriber = Arc::new(node.subscriber());
    let listening = tokio::spawn(listen::deliver(sink, Arc::clone(&subscriber)));
    let reads = 0;
    let writes = 0;
    let messages = 0;
    let in_flight = FuturesUnordered::new();
    let running = Running::default();
    let mut queue = CallQueue {
        node,
        presence,
        driver,
        port,
        subscriber,
        pending,
        in_flight,
        reads,
        writes,
        messages,
        holds_messages: false,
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
            if !is_open && self.pending.is_empty() && self.in_flight.is_empty() {
                break;
            }
            let has_space = is_open && self.pending.len() < IN_FLIGHT_MAX;
            tokio::select! {
                Some(completion) = self.in_flight.next(), if !self.in_flight.is_empty() => self.complete(completion),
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
        while let Some(next) = self.pending.front() {
            let class = next.call.class();
            let busy = self.reads + self.writes + self.messages;
            let may_start = match class {
                Class::Read => self.writes == 0,
                Class::Write => self.reads + self.writes == 0,
                Class::Message if self.holds_messages => {
                    let deadline = next.since.checked_add(MESSAGE_WAIT)?;
                    if deadline > Instant::now() {
                        return Some(deadline);
                    }
                    true
                }
                Class::Message | Class::Driver | Class::Unordered => true,
                Class::Flush => busy == 0,
            };
            if !may_start || busy >= IN_FLIGHT_MAX {
                return None;
            }
            if let Some(job) = self.pending.pop_front() {
                self.start(class, job);
            }
        }
        None
    }

    fn start(&mut self, class: Class, first: Job) {
        // Time spent in the queue counts against the call's timeout.
        let waited = self.running.waited(first.since);
        let (class, numbers, future) = match self.dispatch(&first.call, waited) {
            Dispatch::Ready(value) => return self.port.answer(first.number, value),
            Dispatch::Pending(future) => {
                self.holds_messages |= first.call.holds_messages();
                (class, vec![first.number], future.map(|value| vec![value]).boxed())
            }
            Dispatch::Batch => {
                let (class, all) = self.take_batch(class, first);
                self.holds_messages |= all.iter().any(|job| job.call.holds_messages());
                let (numbers, calls) = all.into_iter().map(|job| (job.number, job.call)).unzip();
                let future = call::batch(self.node.clone(), self.presence.clone(), calls, waited);
                (class, numbers, future.boxed())
            }
        };
        match class {
            Class::Read => self.reads += 1,
            Class::Write => self.writes += 1,
            Class::Message | Class::Driver => self.messages += 1,
            Class::Unordered | Class::Flush => {}
        }
        // Keep the watchdog from declaring JavaScript hung while this call is in flight. Blocking
        // pops and requests are exempt, since they may wait indefinitely.
        let hold = (class != Class::Unordered).then(|| self.port.liveness.hold());
        let completion = future.map(move |values| {
            drop(hold);
            Completion { class, numbers, values }
        });
        self.in_flight.push(completion.boxed());
    }

    /// Collects the calls that can be batched with `first`. The class is `Write` if any of them
    /// writes.
    fn take_batch(&mut self, class: Class, first: Job) -> (Class, Vec<Job>) {
        let may_write = self.reads + self.writes == 0;
        let mut is_write = class == Class::Write;
        let mut bytes = first.call.batch_size().unwrap_or_default();
        let since = first.since;
        let mut all = vec![first];
        let mut fits = |next: &mut Job| {
            let call = &next.call;
            let may_go = call.class() == Class::Read || call.class() == Class::Write && may_write;
            let size = call.batch_size().filter(|_| may_go);
            bytes = bytes.saturating_add(size.unwrap_or_default());
            let is_near = next.since.saturating_duration_since(since) <= BATCH_WINDOW;
            size.is_some() && is_near && bytes <= BATCH_BYTES_MAX
        };
        while all.len() < BATCH_LEN_MAX
            && let Some(next) = self.pending.pop_front_if(&mut fits)
        {
            is_write |= next.call.class() == Class::Write;
            all.push(next);
        }
        (if is_write { Class::Write } else { Class::Read }, all)
    }

    /// Completes a call synchronously if possible; otherwise returns how to run it.
    fn dispatch(&self, call: &Call, waited: Duration) -> Dispatch {
        if call.batch_size().is_some() {
            return Dispatch::Batch;
        }
        let node = self.node.clone();
        match call.clone() {
            Call::Command { command, flags, .. } => {
                Dispatch::Pending(call::command(node, command, flags, waited).boxed())
            }
            Call::Transaction { commands, flags } => {
                Dispatch::Pending(call::transaction(node, commands, flags, waited).boxed())
            }
            Call::Wait { words } => {
                Dispatch::Pending(call::wait(self.presence.clone(), words).boxed())
            }
            Call::Driver(driver_call) => {
                Dispatch::Pending(driver_call.run(self.driver.clone()).boxed())
            }
            Call::Save { claim, state } => {
                Dispatch::Pending(async move { claims::outcome(claim.save(state).await) }.boxed())
            }
            Call::Finish(claim) => {
                Dispatch::Pending(async move { claims::outcome(claim.finish().await) }.boxed())
            }
            Call::Publish { channel, payload, count } => Dispatch::from_result(listen::publish(
                &node,
                &self.presence,
                &channel,
                payload,
                count,
            )),
            Call::Subscribe { kind, name } => {
                Dispatch::from_result(listen::subscribe(&self.subscriber, kind, &name))
            }
            Call::Unsubscribe { kind, name } => {
                Dispatch::Ready(Value::Boolean(self.subscriber.unsubscribe(kind, &name)))
            }
            Call::Channels { pattern } => Dispatch::Pending(call::channels(node, pattern).boxed()),
            Call::Request { channel, payload, timeout, as_buffers } => Dispatch::Pending(
                call::request(node, channel, payload, timeout, as_buffers).boxed(),
            ),
            Call::Presence { .. } | Call::Flush => Dispatch::Ready(Value::Null),
        }
    }

    fn complete(&mut self, completion: Completion) {
        let Completion { class, numbers, values } = completion;
        match class {
            Class::Read => self.reads -= 1,
            Class::Write => {
                self.writes -= 1;
                self.holds_messages = false;
            }
            Class::Message | Class::Driver => self.messages -= 1,
            Class::Unordered | Class::Flush => {}
        }
        let answers = numbers.into_iter().zip(values);
        self.port.put(answers.map(|(number, value)| Item::answer(number, value)));
    }
}

enum Dispatch {
    Ready(Value),
    Pending(BoxFuture<'static, Value>),
    /// The call should be batched with those behind it.
    Batch,
}

impl Dispatch {
    fn from_result(result: Result<Value, BoxFuture<'static, Value>>) -> Self {
        match result {
            Ok(value) => Self::Ready(value),
            Err(future) => Self::Pending(future),
        }
    }
}
