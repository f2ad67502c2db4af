//! The native classes that JavaScript holds: a node and its call queues.
//!
//! Their methods return at once. The result comes through the node's channel to JavaScript
//! (`port.rs`), under a number that the caller chooses, except that of a direct read. Invariant:
//! nothing here blocks a JavaScript thread.

use std::collections::BTreeMap;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;

use bytes::Bytes;
use napi::bindgen_prelude::{Array, Buffer, Either, Function};
use napi::{Env, Error, Result, Status};
use napi_derive::napi;
use parking_lot::Mutex;
use quorate::Node;
use quorate::presence::driver::{ClusterDriver, Conditions, Place, Row};
use quorate::pubsub::{Kind, Policy, Subscriber};
use quorate_data::command::entry::DATABASES;
use quorate_data::command::{Operation, Request, table};
use tokio::runtime::Runtime;
use tokio::sync::{Notify, OnceCell, Semaphore, mpsc, watch};
use tokio::task::AbortHandle;
use tokio::time::Instant;

use crate::begin::Plan;
use crate::call::{Call, CallFlags, Class, Limits};
use crate::call_queue::{self, Job, Namespace, Stage};
use crate::claims::Claims;
use crate::driver_call::DriverCall;
use crate::listen::{self, Count, MessageSink, PendingRequests};
use crate::options::{self, Context, Setup};
use crate::port::{Kind as ItemKind, Port};
use crate::runtime::runtime;
use crate::streams::Streams;
use crate::value::{self, Failure, Value};
use crate::watchdog;

/// Time that DNS gets even if the node leaves at once, so that a short script completes its calls.
const DNS_GRACE: Duration = Duration::from_secs(1);
/// A read with more words is not even parsed on JavaScript's thread.
const DIRECT_WORDS_MAX: usize = 128;

pub(crate) type Word = Either<String, Buffer>;

pub(crate) fn bytes(word: Word) -> Bytes {
    match word {
        Either::A(text) => Bytes::from(text),
        Either::B(buffer) => Bytes::copy_from_slice(&buffer),
    }
}

fn kind(is_pattern: bool) -> Kind {
    if is_pattern { Kind::Pattern } else { Kind::Channel }
}

fn js_error(failure: &Failure) -> Error {
    Error::new(Status::InvalidArg, format!("{} {}", failure.code, failure.text))
}

pub(crate) fn or_throw<T>(result: std::io::Result<T>) -> Result<T> {
    result.map_err(|error| Error::new(Status::GenericFailure, error.to_string()))
}

/// A node of this process.
#[napi]
pub struct NativeNode {
    pub(crate) port: Arc<Port>,
    pub(crate) ports: crate::ports::State,
    pub(crate) claims: Claims,
    pub(crate) streams: Arc<Streams>,
    limits: Limits,
    pub(crate) stage: watch::Receiver<Stage>,
    pub(crate) shutdown: Arc<Notify>,
    /// Set when the node has left. An exit during a leave waits for that one.
    pub(crate) left: Arc<OnceCell<()>>,
    /// Whether the latest request was to drain.
    drains: Arc<AtomicBool>,
    /// The last report about the game's server, which may come before the node has started.
    pub(crate) server: watch::Sender<Option<quorate::node::ServerState>>,
    requests: Arc<PendingRequests>,
    responders: Mutex<BTreeMap<u32, AbortHandle>>,
    pub(crate) plan: Plan,
    /// The channel of the thread from which this handle is borrowed. See `lending.rs`.
    pub(crate) lender: Option<Arc<Port>>,
}

impl NativeNode {
    /// Returns another handle for the same node and its claims, without its listeners and streams.
    pub(crate) fn second_handle(&self) -> Self {
        Self {
            port: Arc::clone(&self.port),
            ports: self.ports.clone(),
            claims: Arc::clone(&self.claims),
            streams: Arc::default(),
            limits: self.limits,
            stage: self.stage.clone(),
            shutdown: Arc::clone(&self.shutdown),
            left: Arc::clone(&self.left),
            drains: Arc::clone(&self.drains),
            server: watch::Sender::default(),
            requests: Arc::default(),
            responders: Mutex::default(),
            plan: Plan::default(),
            lender: None,
        }
    }
}

impl std::fmt::Debug for NativeNode {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("NativeNode").finish_non_exhaustive()
    }
}

#[napi]
impl NativeNode {
    /// Prepares a node from JSON options and context. Calls wait until `begin` has started it. Calls
    /// `wake` whenever `take` has items.
    ///
    /// # Errors
    /// Fails if an option is unknown or invalid.
    #[napi(constructor)]
    pub fn new(
        env: &Env,
        options: String,
        wake: Function<'_, (), ()>,
        context: Option<String>,
    ) -> Result<Self> {
        let json = context.unwrap_or_else(|| "{}".to_owned());
        let mut context = Context::from_json(&json).map_err(|failure| js_error(&failure))?;
        let setup = options::read(&options, &mut context).map_err(|failure| js_error(&failure))?;
        let limits = Limits::of(&setup.config.cluster.shared());
        let port = Arc::new(Port::new(&wake, context.hang_timeout)?);
        let (stage_tx, stage) = watch::channel(Stage::Starting);
        let ports = crate::ports::State::new(&setup.ports);
        let shutdown = Arc::default();
        if context.is_worker {
            leave_with_thread(env, stage.clone())?;
        }
        let requests = Arc::default();
        let responders = Mutex::default();
        let claims = Claims::default();
        let streams = Arc::default();
        Ok(Self {
            port,
            ports,
            claims,
            streams,
            limits,
            stage,
            shutdown,
            left: Arc::default(),
            drains: Arc::default(),
            server: watch::Sender::default(),
            requests,
            responders,
            plan: Plan::new(options, stage_tx),
            lender: None,
        })
    }

    /// Returns `true` if the node has a copy of the state.
    #[napi(getter)]
    pub fn has_copy(&self) -> bool {
        let (Stage::Joining(node) | Stage::Ready(node)) = self.stage.borrow().clone() else {
            return false;
        };
        node.has_copy()
    }

    /// Takes all pending items as a flat array of kind, number and value.
    ///
    /// # Errors
    /// Fails if the JavaScript values cannot be created.
    #[napi]
    pub fn take<'env>(&self, env: &'env Env) -> Result<Array<'env>> {
        value::array(env, self.port.take())
    }

    /// Opens a call queue whose messages are delivered under `number`, as buffers or strings. Its
    /// commands go to `database`. The caller puts `key_prefix` before their keys; the queue needs
    /// it to find Colyseus' own.
    ///
    /// # Errors
    /// Fails if there is no such database, or if the runtime cannot be started.
    #[napi(js_name = "lane")]
    pub fn call_queue(
        &self,
        number: u32,
        as_buffers: bool,
        database: Option<u32>,
        key_prefix: Option<String>,
    ) -> Result<NativeCallQueue> {
        let database = u8::try_from(database.unwrap_or(0)).ok().filter(|it| *it < DATABASES);
        let out_of_range = || js_error(&Failure::new("CONFIG", "db is out of range"));
        let database = database.ok_or_else(out_of_range)?;
        let key_prefix = key_prefix.unwrap_or_default();
        let namespace = Namespace { database, key_prefix: key_prefix.clone() };
        let (outbox, inbox) = mpsc::channel(call_queue::QUEUE_LEN_MAX);
        let port = Arc::clone(&self.port);
        let stage = self.stage.clone();
        let sink = MessageSink { call_queue: number, as_buffers, port: Arc::clone(&port) };
        let writing = watch::Sender::new(None);
        let subscriber = Arc::default();
        let shared = Arc::clone(&subscriber);
        let running = call_queue::run(sink, namespace, stage, inbox, writing.subscribe(), shared);
        or_throw(runtime())?.spawn(running);
        let free_bytes = Arc::new(Semaphore::new(call_queue::QUEUE_BYTES_MAX));
        Ok(NativeCallQueue {
            outbox,
            database,
            key_prefix,
            subscriber,
            free_bytes,
            writing,
            claims: Arc::clone(&self.claims),
            port,
            configured: self.limits,
            stage: self.stage.clone(),
        })
    }

    /// Waits until the node is ready.
    ///
    /// # Errors
    /// Fails if the runtime cannot be started.
    #[napi]
    pub fn ready(&self, call: u32) -> Result<()> {
        self.with_node(call, async |node| {
            node.ready().await;
            Value::Null
        })
    }

    /// Announces a shutdown, which fails a start that still waits for DNS.
    #[napi]
    pub fn cancel_start(&self) {
        self.shutdown.notify_one();
    }

    /// Hands over, ends the session and leaves the cluster. Resolves to `true` if the state is
    /// unsaved.
    ///
    /// # Errors
    /// Fails if the runtime cannot be started.
    #[napi]
    pub fn leave(&self, call: u32, has_crashed: Option<bool>) -> Result<()> {
        let left = Arc::clone(&self.left);
        self.with_node(call, async move |node| {
            if has_crashed == Some(true) {
                node.note_crash();
            }
            left.get_or_init(|| node.leave()).await;
            Value::Boolean(node.unsaved().is_some())
        })
    }

    /// Offers leadership and the vote to the nodes that stay, but keeps serving.
    ///
    /// # Errors
    /// Fails if the runtime cannot be started.
    #[napi]
    pub fn drain(&self, call: u32) -> Result<()> {
        self.cancel_start();
        self.set_drain(call, true)
    }

    /// Makes a draining node a full member again.
    ///
    /// # Errors
    /// Fails if the runtime cannot be started.
    #[napi]
    pub fn cancel_drain(&self, call: u32) -> Result<()> {
        self.set_drain(call, false)
    }

    /// Calls that wait for a starting node resume in any order, so each applies the latest request.
    fn set_drain(&self, call: u32, is_draining: bool) -> Result<()> {
        let drains = Arc::clone(&self.drains);
        drains.store(is_draining, Ordering::SeqCst);
        self.with_node(call, async move |node| {
            if drains.load(Ordering::SeqCst) {
                node.drain().await;
            } else {
                node.cancel_drain();
            }
            Value::Null
        })
    }

    /// Waits until this node's vote and its copy of the state are not needed, as a leave does, but
    /// keeps serving.
    ///
    /// # Errors
    /// Fails if the runtime cannot be started.
    #[napi]
    pub fn hand_over(&self, call: u32) -> Result<()> {
        self.with_node(call, async |node| {
            node.hand_over().await;
            Value::Null
        })
    }

    /// Resolves to the status as JSON.
    ///
    /// # Errors
    /// Fails if the runtime cannot be started.
    #[napi]
    pub fn status(&self, call: u32, with_members: Option<bool>) -> Result<()> {
        let with_members = with_members.unwrap_or(true);
        self.with_node(call, async move |node| Value::text(node.status_json(with_members)))
    }

    /// Delivers the requests sent to `channel` under `number`.
    ///
    /// # Errors
    /// Fails if the runtime cannot be started.
    #[napi]
    pub fn respond(&self, call: u32, channel: Word, number: u32) -> Result<()> {
        let channel = bytes(channel);
        let requests = Arc::clone(&self.requests);
        let port = Arc::clone(&self.port);
        let begin =
            self.spawn_listener(number, move |it| listen::respond(number, it, requests, port))?;
        self.with_node(call, async move |node| match node.respond(&channel) {
            Ok(responder) => {
                responder.in_effect().await;
                begin(responder)
            }
            Err(error) => listen::error_value(&error),
        })
    }

    /// Spawns a task that `end_respond` aborts. Returns a closure that starts it with its source.
    pub(crate) fn spawn_listener<T, Run, Runs>(
        &self,
        number: u32,
        run: Run,
    ) -> Result<impl FnOnce(T) -> Value + Send + use<T, Run, Runs>>
    where
        T: Send + 'static,
        Run: FnOnce(T) -> Runs + Send + 'static,
        Runs: Future<Output = ()> + Send,
    {
        let (opened, source) = tokio::sync::oneshot::channel();
        let listening = or_throw(runtime())?.spawn(async move {
            if let Ok(source) = source.await {
                run(source).await;
            }
        });
        self.responders.lock().insert(number, listening.abort_handle());
        Ok(move |source| {
            // Fails only if the task was already aborted.
            let _ended = opened.send(source);
            Value::Null
        })
    }

    /// Stops the responder or listener registered under `number`.
    #[napi]
    pub fn end_respond(&self, number: u32) {
        if let Some(listening) = self.responders.lock().remove(&number) {
            listening.abort();
        }
    }

    /// Replies to a request, or declines it without a payload. Returns `false` if the request is
    /// unknown or the reply fails.
    #[napi]
    pub fn reply(&self, request: u32, payload: Option<Word>) -> bool {
        match (self.requests.take(request), payload) {
            // If the reply is too large, the requester gets an error.
            (Some(request), Some(payload)) => request.reply(bytes(payload)).is_ok(),
            (Some(_declined), None) => true,
            (None, _) => false,
        }
    }

    /// Runs `action` once the node exists, and resolves `call` with the result.
    pub(crate) fn with_node<Fut: Future<Output = Value> + Send + 'static>(
        &self,
        call: u32,
        action: impl FnOnce(Node) -> Fut + Send + 'static,
    ) -> Result<()> {
        let port = Arc::clone(&self.port);
        let mut stage = self.stage.clone();
        or_throw(runtime())?.spawn(async move {
            let reached = stage.wait_for(|stage| !matches!(stage, Stage::Starting)).await;
            let reached = reached.map(|stage| stage.clone());
            let value = match reached {
                Ok(Stage::Joining(node) | Stage::Ready(node)) => action(node).await,
                Ok(Stage::Failed(failure)) => Value::Error(failure),
                Ok(Stage::Starting) | Err(_) => {
                    Value::Error(Failure::new("STOPPED", "this node has stopped"))
                }
            };
            port.answer(call, value);
        });
        Ok(())
    }
}

/// Makes the node leave when the JavaScript thread exits for any reason. The node runs on another
/// thread and would otherwise outlive it.
fn leave_with_thread(env: &Env, mut stage: watch::Receiver<Stage>) -> Result<()> {
    let (thread, ended) = tokio::sync::oneshot::channel::<()>();
    env.add_env_cleanup_hook(thread, drop)?;
    or_throw(runtime())?.spawn(async move {
        let reached = stage.wait_for(|stage| !matches!(stage, Stage::Starting)).await;
        let Ok(Stage::Joining(node) | Stage::Ready(node)) = reached.map(|stage| stage.clone())
        else {
            return;
        };
        tokio::select! {
            biased;
            () = node.ends() => {}
            _ = ended => {
                node.note_crash();
                node.leave().await;
            }
        }
    });
    Ok(())
}

/// Starts a node and publishes its progress to `stage`.
pub(crate) async fn start(
    Setup { config, discovery, rendezvous, ports, .. }: Setup,
    context: Context,
    stage: watch::Sender<Stage>,
    port: Arc<Port>,
    shutdown: Arc<Notify>,
) {
    let cancel = Box::pin(async {
        tokio::time::sleep(DNS_GRACE).await;
        shutdown.notified().await;
    });
    let is_held = context.is_starting && discovery.holds_starts();
    let start = discovery.start(config, rendezvous, &ports, Some(cancel));
    let started = if is_held { quorate::node::hold_start(start).await } else { start.await };
    let node = match started {
        Ok(node) => crate::ports::open(&ports, node).await,
        Err(error) => Err((error.is_configuration(), error.to_string())),
    };
    let reached = match node {
        Ok(node) => {
            tokio::spawn(listen::forward_events(node.clone(), Arc::clone(&port)));
            stage.send_replace(Stage::Joining(node.clone()));
            tokio::select! {
                biased;
                () = node.ready() => Stage::Ready(node),
                reason = node.stopped() => Stage::Failed(Failure::new("START", reason)),
            }
        }
        Err((is_configuration, text)) => {
            let value = listen::stopped_event(text.clone(), false);
            port.send(ItemKind::Event, 0, value);
            Stage::Failed(Failure::new(if is_configuration { "CONFIG" } else { "START" }, text))
        }
    };
    if let Stage::Ready(node) = &reached {
        #[cfg(all(target_os = "linux", target_env = "gnu"))]
        tokio::spawn(crate::trim::run(node.clone()));
        if context.is_debugged {
            tracing::info!("a debugger is open, so a pause of JavaScript does not count as a hang");
        } else {
            tokio::spawn(watchdog::run(node.clone(), Arc::clone(&port)));
        }
    }
    let running = if let Stage::Ready(node) = &reached { Some(node.clone()) } else { None };
    stage.send_replace(reached);
    if let Some(node) = running {
        node.has_left().await;
        // JavaScript's objects live until they are collected, and must not keep the node's memory.
        stage
            .send_replace(Stage::Failed(Failure::new("STOPPED", "this node has left its cluster")));
    }
    port.liveness.close();
    // Keep the channel open for later readers.
    stage.closed().await;
}

impl NativeCallQueue {
    const fn flags(&self, bits: u32) -> CallFlags {
        CallFlags { bits, database: self.database }
    }

    /// Returns a driver for calls that end at once, unless the node is not ready.
    fn ready_driver(&self) -> Option<ClusterDriver> {
        let Stage::Ready(node) = &*self.stage.borrow() else { return None };
        Some(ClusterDriver::new(node.clone()).in_database(self.database, &self.key_prefix))
    }

    /// Answers a read on JavaScript's thread, if that needs no wait. An error takes the queue.
    fn try_read(&self, words: &[Bytes], flags: CallFlags) -> Option<Value> {
        let is_read = table::resolve(words).ok().and_then(Class::by_name) == Some(Class::Read);
        if !is_read || words.len() > DIRECT_WORDS_MAX || !self.port.liveness.try_admit() {
            return None;
        }
        let Stage::Ready(node) = &*self.stage.borrow() else { return None };
        let command = Limits::of(&node.settings()).parse(words).ok()?;
        let request = Request::One(Operation::new(self.database, command));
        let reply = node.try_read(&[request])?.pop()?;
        Some(Value::from_reply(reply, flags.as_buffers()))
            .filter(|it| !matches!(it, Value::Error(_)))
            .inspect(|_| node.traffic().record(self.database, words))
    }

    fn limits(&self) -> Limits {
        match &*self.stage.borrow() {
            Stage::Ready(node) => Limits::of(&node.settings()),
            Stage::Starting | Stage::Joining(_) | Stage::Failed(_) => self.configured,
        }
    }
}

/// The ordered calls of one JavaScript object.
#[napi]
pub struct NativeCallQueue {
    outbox: mpsc::Sender<Job>,
    database: u8,
    key_prefix: String,
    /// Set once the node is ready.
    subscriber: Arc<OnceLock<Weak<Subscriber>>>,
    /// Remaining queue capacity in bytes.
    free_bytes: Arc<Semaphore>,
    writing: watch::Sender<Option<Duration>>,
    claims: Claims,
    port: Arc<Port>,
    /// The limits until the node is ready.
    configured: Limits,
    stage: watch::Receiver<Stage>,
}

impl std::fmt::Debug for NativeCallQueue {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("NativeCallQueue").finish_non_exhaustive()
    }
}

/// Each method that enqueues a call throws `TRYAGAIN` if the queue is full.
#[napi]
#[expect(clippy::missing_errors_doc, reason = "all have the one error that is named above")]
impl NativeCallQueue {
    /// Enqueues a command. Returns `true` for the first write of an event-loop turn, which waits
    /// for `end_turn`.
    ///
    /// With `may_read`, a small read may be answered at once instead. The result is then an array
    /// with the reply. The caller must have the answers to all its earlier commands.
    #[napi]
    pub fn command<'env>(
        &self,
        env: &'env Env,
        call: u32,
        words: Vec<Word>,
        manner: u32,
        may_read: Option<bool>,
    ) -> Result<Either<bool, Array<'env>>> {
        let words: Vec<Bytes> = words.into_iter().map(bytes).collect();
        // A panic on this thread would abort the game. A read changes nothing, so the queue can try it.
        let read = AssertUnwindSafe(|| self.try_read(&words, self.flags(manner)));
        if may_read == Some(true)
            && let Ok(Some(reply)) = catch_unwind(read)
        {
            return value::array(env, vec![reply]).map(Either::B);
        }
        let send = self.reserve(call, words.iter().map(Bytes::len).sum())?;
        let command = Call::command(words, self.limits(), self.flags(manner));
        let is_first = command.class() == Class::Write
            && self.writing.send_if_modified(|wait| wait.replace(call_queue::TURN_WAIT).is_none());
        send(command);
        Ok(Either::A(is_first))
    }

    /// Holds back the following calls until `end_turn`.
    #[napi]
    pub fn begin_turn(&self) {
        self.writing.send_replace(Some(call_queue::SAVE_TURN_WAIT));
    }

    /// Releases this turn's calls, so that they share one log entry.
    #[napi]
    pub fn end_turn(&self) {
        self.writing.send_replace(None);
    }

    /// Enqueues commands that run atomically.
    #[napi]
    pub fn transaction(&self, call: u32, commands: Vec<Vec<Word>>, manner: u32) -> Result<()> {
        let words = |words: Vec<Word>| words.into_iter().map(bytes).collect();
        let commands: Vec<Vec<Bytes>> = commands.into_iter().map(words).collect();
        let size = commands.iter().flatten().map(Bytes::len).sum();
        self.enqueue(call, size, Call::transaction(commands, self.limits(), self.flags(manner)))
    }

    /// Enqueues a matchmaking driver call.
    #[napi]
    pub fn driver(&self, call: u32, name: String, words: Vec<String>) -> Result<()> {
        let size = words.iter().map(String::len).sum();
        let Some(driver_call) = DriverCall::parse(&name, words) else {
            let text = format!("ERR a driver has no '{name}'");
            self.port.answer(call, Value::Error(Failure::from_text(text)));
            return Ok(());
        };
        self.enqueue(call, size, Call::Driver(driver_call))
    }

    /// Returns the row of a room that fits `conditions` and is not among `refused`, if this node's
    /// copy shows one at once. This spares a join the hop to the node's thread.
    #[napi]
    pub fn try_seek(
        &self,
        conditions: String,
        refused: Vec<String>,
        ahead: u32,
        seats: u32,
    ) -> Option<String> {
        let _context = runtime().ok()?.enter();
        let conditions = Conditions::parse(&conditions).ok()?;
        let row = self.ready_driver()?.try_seek(&conditions, refused, Place { ahead, seats })?;
        Some(row.json().to_owned())
    }

    /// Returns the row of one of this process' rooms as the log has it.
    #[napi]
    pub fn own_row(&self, room_id: String) -> Option<String> {
        let row = self.ready_driver()?.own_row(&room_id)?;
        Some(String::from_utf8_lossy(&row).into_owned())
    }

    /// Defers a change of a room's count, without the hop to the node's thread. Returns `false` if
    /// the row must be persisted. No write of the driver may be under way.
    #[napi]
    pub fn try_defer(&self, row: String) -> bool {
        let _context = runtime().map(Runtime::enter);
        self.ready_driver().zip(Row::parse(row).ok()).is_some_and(|(it, row)| it.try_defer(&row))
    }

    /// Lets readers of counts see a row that is about to be persisted. Returns `false` if they
    /// would not. No write of the driver may be under way.
    #[napi]
    pub fn try_keep(&self, row: String) -> bool {
        let _context = runtime().map(Runtime::enter);
        self.ready_driver().zip(Row::parse(row).ok()).is_some_and(|(it, row)| it.try_keep(&row))
    }

    /// Subscribes to a channel or unsubscribes, without waiting for the queue or for the effect on
    /// other nodes. Returns `false` if the call must be queued instead.
    #[napi]
    pub fn try_set_subscribed(&self, name: Word, is_subscribed: bool) -> bool {
        let Some(subscriber) = self.subscriber.get().and_then(Weak::upgrade) else { return false };
        let (_context, name) = (runtime().map(Runtime::enter), bytes(name));
        let is_done = if is_subscribed {
            subscriber.subscribe_with(Kind::Channel, &name, Policy::DropOldest).is_ok()
        } else {
            subscriber.unsubscribe(Kind::Channel, &name)
        };
        if is_done && let Stage::Ready(node) = &*self.stage.borrow() {
            crate::call::observe_subscription(node, Kind::Channel, &name, is_subscribed);
        }
        is_done
    }

    /// Enqueues a save of the claim `number`, or its end if there is no `state`. Resolves to false
    /// if the claim has ended before.
    #[napi]
    pub fn save(&self, call: u32, number: u32, state: Option<Word>) -> Result<()> {
        let Some(claim) = self.claims.lock().get(&number).cloned() else {
            self.port.answer(call, Value::Boolean(false));
            return Ok(());
        };
        let Some(state) = state.map(bytes) else {
            return self.enqueue(call, 0, Call::Finish(claim));
        };
        self.enqueue(call, state.len(), Call::Save { claim, state })
    }

    /// Publishes a message.
    #[napi]
    pub fn publish(
        &self,
        call: u32,
        channel: Word,
        payload: Word,
        is_counted: bool,
        is_exact: Option<bool>,
    ) -> Result<()> {
        let count = match (is_counted, is_exact) {
            (false, _) => Count::None,
            (true, Some(true)) => Count::Exact,
            (true, _) => Count::Answered,
        };
        let channel = bytes(channel);
        let payload = bytes(payload);
        let size = channel.len() + payload.len();
        self.enqueue(call, size, Call::Publish { channel, payload, count })
    }

    /// Subscribes to a channel or pattern.
    #[napi]
    pub fn subscribe(&self, call: u32, name: Word, is_pattern: bool) -> Result<()> {
        let name = bytes(name);
        self.enqueue(call, name.len(), Call::Subscribe { kind: kind(is_pattern), name })
    }

    /// Unsubscribes from a channel or pattern.
    #[napi]
    pub fn unsubscribe(&self, call: u32, name: Word, is_pattern: bool) -> Result<()> {
        let name = bytes(name);
        self.enqueue(call, name.len(), Call::Unsubscribe { kind: kind(is_pattern), name })
    }

    /// Resolves to the matching channels that have a subscriber on any node.
    #[napi]
    pub fn channels(&self, call: u32, pattern: Word) -> Result<()> {
        let pattern = bytes(pattern);
        self.enqueue(call, pattern.len(), Call::Channels { pattern })
    }

    /// Sends a request to a responder of `channel`.
    #[napi]
    pub fn request(
        &self,
        call: u32,
        channel: Word,
        payload: Word,
        timeout_ms: u32,
        manner: u32,
    ) -> Result<()> {
        let channel = bytes(channel);
        let payload = bytes(payload);
        let timeout = Duration::from_millis(u64::from(timeout_ms));
        let as_buffers = self.flags(manner).as_buffers();
        let size = channel.len() + payload.len();
        self.enqueue(call, size, Call::Request { channel, payload, timeout, as_buffers })
    }

    /// Resolves when earlier calls have finished.
    #[napi]
    pub fn flush(&self, call: u32) -> Result<()> {
        self.enqueue(call, 0, Call::Flush)
    }

    fn enqueue(&self, number: u32, size: usize, call: Call) -> Result<()> {
        self.reserve(number, size).map(|send| send(call))
    }

    /// Reserves space for a call of `size` bytes. Returns a closure that enqueues the call.
    fn reserve(&self, number: u32, size: usize) -> Result<impl FnOnce(Call)> {
        let size = u32::try_from(size.min(call_queue::QUEUE_BYTES_MAX)).unwrap_or(u32::MAX);
        let share = Arc::clone(&self.free_bytes).try_acquire_many_owned(size);
        let (Ok(share), Ok(slot)) = (share, self.outbox.try_reserve()) else {
            let calls = call_queue::QUEUE_LEN_MAX;
            let mebibytes = call_queue::QUEUE_BYTES_MAX >> 20;
            let text = format!(
                "{calls} calls or {mebibytes} MiB wait already, or this node has stopped; it had no effect; await earlier calls first"
            );
            return Err(js_error(&Failure::new("TRYAGAIN", text)));
        };
        Ok(move |call| slot.send(Job { number, call, since: Instant::now(), _bytes: share }))
    }
}
