//! The calls that JavaScript makes on a node, and how each is executed.
//!
//! A call queue orders them. Invariant: a call ends exactly once, with a value or with a failure
//! whose code says whether it may have had an effect.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use quorate::Node;
use quorate::node::traffic::TimedBatch;
use quorate::node::{self, Claim, Interrupt};
use quorate::presence::{self, Asked, ClusterPresence, Pipeline, Presence as _};
use quorate::pubsub::{Kind, RequestError};
use quorate_data::command::entry::Binding;
use quorate_data::command::settings::{Setting, Settings};
use quorate_data::command::{self, Command, Operation, Reply, Request, table};
use tokio::time::Instant;

use crate::driver_call::DriverCall;
use crate::value::{Failure, Value};

/// Per-call options.
#[derive(Clone, Copy, Debug)]
pub(crate) struct CallFlags {
    /// The bits must match `lib/handle.cjs`.
    pub(crate) bits: u32,
    pub(crate) database: u8,
}

impl CallFlags {
    /// Whether replies are buffers instead of strings.
    pub(crate) const fn as_buffers(self) -> bool {
        self.bits & 1 != 0
    }

    /// Whether writes are bound to this process.
    pub(crate) const fn is_bound(self) -> bool {
        self.bits & 2 != 0
    }

    /// Whether the call goes through the presence, which retries rejected and idempotent commands.
    pub(crate) const fn is_presence(self) -> bool {
        self.bits & 4 != 0
    }

    /// Whether later messages and subscriptions may overtake this write of a presence.
    const fn is_background(self) -> bool {
        self.bits & 8 != 0
    }

    /// Whether this is a record of matchmaking, rooms or Socket.IO, which never waits for the store.
    const fn is_internal(self) -> bool {
        self.bits & 16 != 0
    }
}

pub(crate) type ParseResult = Result<Command, command::Error>;

#[derive(Clone, Debug)]
pub(crate) enum Call {
    /// A Redis command.
    Command {
        command: ParseResult,
        words: Vec<Bytes>,
        flags: CallFlags,
        size: usize,
        /// Whether it takes constant or logarithmic time.
        is_fast: bool,
    },
    /// Several commands that run atomically.
    Transaction {
        commands: Vec<ParseResult>,
        words: Vec<Vec<Bytes>>,
        flags: CallFlags,
    },
    /// A presence command or transaction.
    Presence {
        request: Asked,
        class: Class,
        flags: CallFlags,
        size: usize,
        is_fast: bool,
    },
    /// A blocking presence command.
    Wait {
        words: Vec<Bytes>,
    },
    /// A matchmaking driver call.
    Driver(DriverCall),
    /// Saves a claim's state, in one log entry with the driver calls that start together with it.
    Save {
        claim: Arc<Claim>,
        state: Bytes,
    },
    /// The end of a claim, which shares a log entry in the same way.
    Finish(Arc<Claim>),
    /// Publishes a message. Resolves to what `count` asks for.
    Publish {
        channel: Bytes,
        payload: Bytes,
        count: crate::listen::Count,
    },
    Subscribe {
        kind: Kind,
        name: Bytes,
    },
    Unsubscribe {
        kind: Kind,
        name: Bytes,
    },
    /// The channels with a subscriber anywhere.
    Channels {
        pattern: Bytes,
    },
    /// A request to a responder.
    Request {
        channel: Bytes,
        payload: Bytes,
        timeout: Duration,
        as_buffers: bool,
    },
    /// Resolves when earlier calls have finished.
    Flush,
}

/// Determines which calls may be in flight together.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Class {
    /// Runs concurrently with other reads.
    Read,
    /// Excludes reads, and follows other writes.
    Write,
    /// Starts at once; the driver orders its own calls.
    Driver,
    /// Starts after earlier writes. Once started, it delays only a flush.
    Message,
    /// Starts at once and delays no other call.
    Unordered,
    /// Waits for all earlier calls except unordered ones.
    Flush,
}

/// Maximum key and value sizes.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Limits {
    pub(crate) key: usize,
    pub(crate) value: usize,
}

impl Limits {
    pub(crate) fn of(settings: &Settings) -> Self {
        Self { key: settings.count(Setting::KeyMax), value: settings.count(Setting::ValueMax) }
    }

    /// Validates and parses a command, as the Redis port does.
    pub(crate) fn parse(self, words: &[Bytes]) -> ParseResult {
        self.check(words)?;
        Command::parse(words)
    }

    fn check(self, words: &[Bytes]) -> Result<(), command::Error> {
        Command::check_keys(words, self.key)?;
        let size = words.iter().map(Bytes::len).max().unwrap_or_default();
        let limit = self.value;
        if size <= limit {
            return Ok(());
        }
        let text = format!(
            "ERR argument of {size} bytes exceeds the limit of {limit} bytes; raise cluster.value_max to allow it"
        );
        Err(command::Error::Text(text.into()))
    }
}

impl Call {
    /// Creates a call from a command's name and arguments.
    pub(crate) fn command(words: Vec<Bytes>, limits: Limits, flags: CallFlags) -> Self {
        let size = words.iter().map(Bytes::len).sum();
        let spec = table::resolve(&words).ok();
        let is_fast = spec.is_some_and(|spec| spec.has("fast"));
        // The presence parses the words itself, off the JavaScript thread.
        if flags.is_presence()
            && limits.check(&words).is_ok()
            && let Some(class) = spec.and_then(Class::by_name)
        {
            return Self::Presence { request: Asked::one(words), class, flags, size, is_fast };
        }
        let command = limits.parse(&words);
        match command.as_ref().map(Class::of) {
            Ok(Class::Unordered) if flags.is_presence() => Self::Wait { words },
            Ok(class) if flags.is_presence() => {
                Self::Presence { request: Asked::one(words), class, flags, size, is_fast }
            }
            Ok(_) | Err(_) => Self::Command { command, words, flags, size, is_fast },
        }
    }

    pub(crate) fn transaction(commands: Vec<Vec<Bytes>>, limits: Limits, flags: CallFlags) -> Self {
        if flags.is_presence() {
            let size = commands.iter().flatten().map(Bytes::len).sum();
            let request = Asked::transaction(commands);
            return Self::Presence { request, class: Class::Write, flags, size, is_fast: false };
        }
        let parsed = commands.iter().map(|words| limits.parse(words)).collect();
        Self::Transaction { commands: parsed, words: commands, flags }
    }

    /// Reports a command or a transaction to the node's monitors and counters, in `batch` unless it
    /// may block. The presence, the driver and the claims report their calls themselves.
    pub(crate) fn observe(&self, node: &Node, batch: &mut Option<TimedBatch>) {
        let begin = || node.traffic().begin();
        if let Self::Command { words, flags, .. } = self {
            match self.class() == Class::Unordered {
                true => node.traffic().record(flags.database, words),
                false => batch.get_or_insert_with(begin).add(flags.database, words),
            }
        } else if let Self::Transaction { words, flags, .. } = self {
            let commands = words.iter().map(|words| (flags.database, words.as_slice()));
            batch.get_or_insert_with(begin).add_transaction(commands);
        }
    }

    pub(crate) fn class(&self) -> Class {
        match self {
            Self::Command { command, .. } => command.as_ref().map_or(Class::Read, Class::of),
            Self::Transaction { .. } => Class::Write,
            Self::Presence { class, .. } => *class,
            Self::Driver(_) => Class::Driver,
            Self::Publish { .. }
            | Self::Subscribe { .. }
            | Self::Unsubscribe { .. }
            | Self::Channels { .. } => Class::Message,
            Self::Wait { .. } | Self::Request { .. } | Self::Save { .. } | Self::Finish(_) => {
                Class::Unordered
            }
            Self::Flush => Class::Flush,
        }
    }

    /// Returns `true` for a write that later messages must wait for.
    pub(crate) fn holds_messages(&self) -> bool {
        self.class() == Class::Write
            && !matches!(self, Self::Presence { flags, .. } if flags.is_background())
    }

    /// Returns the request of a write, unless that is one of quorate's own records.
    pub(crate) fn write_of_game(&self, presence: &ClusterPresence) -> Option<Request> {
        let (commands, flags) = if let Self::Presence { request, class, flags, .. } = self {
            let is_wanted = *class == Class::Write && !flags.is_internal();
            return is_wanted.then(|| presence.request_of(request))?;
        } else if let Self::Transaction { commands, flags, .. } = self {
            (&commands[..], *flags)
        } else if let Self::Command { command, flags, .. } = self {
            (std::slice::from_ref(command), *flags)
        } else {
            return None;
        };
        (self.class() == Class::Write && !flags.is_internal()).then(|| Request::Transaction {
            watched: Vec::new(),
            operations: operations(commands, flags),
        })
    }

    /// Returns `true` for a read that is too expensive to be run by every replica.
    fn is_slow_read(&self) -> bool {
        let is_slow = matches!(
            self,
            Self::Command { is_fast: false, .. } | Self::Presence { is_fast: false, .. }
        );
        is_slow && self.class() == Class::Read
    }

    /// Returns the approximate size in bytes, or `None` if the call cannot be batched.
    pub(crate) fn batch_size(&self) -> Option<usize> {
        if let Self::Presence { size, .. } = self {
            return Some(*size);
        }
        if let Self::Command { command: Ok(command), size, .. } = self {
            return (!command.is_blocking()).then_some(*size);
        }
        None
    }
}

impl Class {
    /// Returns `None` if the class depends on the arguments, as for blocking commands and scripts.
    pub(crate) fn by_name(spec: &table::Spec) -> Option<Self> {
        if spec.has("blocking") {
            None
        } else if spec.has("write") {
            Some(Self::Write)
        } else {
            spec.has("readonly").then_some(Self::Read)
        }
    }

    fn of(command: &Command) -> Self {
        match command {
            command if command.is_blocking() => Self::Unordered,
            command if command.is_write() => Self::Write,
            _ => Self::Read,
        }
    }
}

/// Returns the end of `consensus.request_timeout` for a call that has `waited` in the queue.
fn deadline(node: &Node, waited: Duration) -> Instant {
    Instant::now() + presence::left(node.config().consensus.request_timeout, waited)
}

async fn execute(
    node: &Node,
    requests: Vec<Request>,
    waited: Duration,
) -> Vec<Result<Reply, node::Error>> {
    node.commit_by(requests, deadline(node, waited)).await
}

/// Returns the operations of the commands that could be parsed.
fn operations(commands: &[ParseResult], flags: CallFlags) -> Vec<Operation> {
    let (database, binding) = (flags.database, binding(flags));
    let operation = |command: &Command| Operation { database, binding, command: command.clone() };
    commands.iter().flatten().map(operation).collect()
}

pub(crate) async fn command(
    node: Node,
    command: ParseResult,
    flags: CallFlags,
    waited: Duration,
) -> Value {
    let command = match command {
        Ok(command) => command,
        Err(error) => return Value::Error(Failure::from_text(error.to_string())),
    };
    let operation = Operation { database: flags.database, binding: binding(flags), command };
    let result = if operation.command.is_blocking() {
        let timeout = operation.command.timeout();
        node.wait(operation, time_out(timeout)).await
    } else {
        let mut replies = execute(&node, vec![Request::One(operation)], waited).await;
        replies.pop().unwrap_or(Err(node::Error::Stopped))
    };
    node_value(result, flags)
}

/// Executes commands atomically. An unparsable command gets an error at its position in the reply.
pub(crate) async fn transaction(
    node: Node,
    commands: Vec<ParseResult>,
    flags: CallFlags,
    waited: Duration,
) -> Value {
    let operations = operations(&commands, flags);
    let mut replies = Vec::new();
    if !operations.is_empty() {
        let request = Request::Transaction { watched: Vec::new(), operations };
        let reply = execute(&node, vec![request], waited).await.pop();
        match reply.unwrap_or(Err(node::Error::Stopped)) {
            Ok(Reply::Array(result)) => replies = result,
            other => return node_value(other, flags),
        }
    }
    let mut replies = replies.into_iter();
    let each = commands.into_iter().map(|command| match command {
        Ok(_) => replies.next().unwrap_or(Reply::Nil),
        Err(error) => Reply::Error(error),
    });
    Value::Array(each.map(|reply| Value::from_reply(reply, flags.as_buffers())).collect())
}

/// The calls of a batch. Either all are presence calls, or none is.
#[derive(Default)]
struct Parts<'a> {
    presence_calls: Vec<&'a Asked>,
    requests: Vec<Request>,
    flags: Vec<CallFlags>,
}

impl<'a> Parts<'a> {
    fn of(calls: impl Iterator<Item = &'a Call>) -> Self {
        let mut parts = Self::default();
        for call in calls {
            if let Call::Presence { request, .. } = call {
                parts.presence_calls.push(request);
            } else if let Call::Command { command: Ok(command), flags, .. } = call {
                let (database, binding) = (flags.database, binding(*flags));
                let command = command.clone();
                parts.requests.push(Request::One(Operation { database, binding, command }));
                parts.flags.push(*flags);
            }
        }
        parts
    }
}

/// Executes a batch in order. No other writes of its queue may be in flight.
pub(crate) fn batch<'a>(
    presence: &ClusterPresence,
    calls: impl Iterator<Item = &'a Call>,
    waited: Duration,
) -> BoxFuture<'static, Vec<Value>> {
    let Parts { presence_calls, requests, flags } = Parts::of(calls);
    let presence = presence.clone();
    let calls: Vec<_> = presence_calls.into_iter().cloned().collect();
    Box::pin(async move {
        if calls.is_empty() {
            return node_values(execute(presence.node(), requests, waited).await, flags);
        }
        presence.execute_after(waited, calls).await.into_iter().map(presence_value).collect()
    })
}

/// Starts a batch that takes effect after the earlier ones of `pipeline`. Its reads go through the
/// log, so that they see no later write. Returns `None` if it must run alone instead.
pub(crate) fn pipelined_batch<'a>(
    presence: &ClusterPresence,
    pipeline: &mut Pipeline,
    calls: impl Iterator<Item = &'a Call> + Clone,
    waited: Duration,
) -> Option<BoxFuture<'static, Vec<Value>>> {
    if calls.clone().any(Call::is_slow_read) {
        return None;
    }
    let Parts { presence_calls, requests, flags } = Parts::of(calls);
    if presence_calls.is_empty() {
        let started = presence.node().try_start(requests, deadline(presence.node(), waited))?;
        return Some(started.map(|replies| node_values(replies, flags)).boxed());
    }
    let started = presence.try_start(pipeline, waited, presence_calls.into_iter())?;
    Some(started.map(|replies| replies.into_iter().map(presence_value).collect()).boxed())
}

fn node_values(replies: Vec<Result<Reply, node::Error>>, flags: Vec<CallFlags>) -> Vec<Value> {
    replies.into_iter().zip(flags).map(|(reply, flags)| node_value(reply, flags)).collect()
}

fn node_value(reply: Result<Reply, node::Error>, flags: CallFlags) -> Value {
    match reply {
        Ok(reply) => Value::from_reply(reply, flags.as_buffers()),
        Err(error) => node_error(&error),
    }
}

pub(crate) async fn wait(presence: ClusterPresence, words: Vec<Bytes>) -> Value {
    presence_value(presence.wait(words).await)
}

fn presence_value(result: Result<Reply, presence::Error>) -> Value {
    match result {
        Ok(reply) => Value::from_reply(reply, false),
        Err(error) => presence_error(&error),
    }
}

pub(crate) fn presence_error(error: &presence::Error) -> Value {
    let text = error.to_string();
    let is_stopped = matches!(error, presence::Error::ShutDown);
    Value::Error(if is_stopped { Failure::new("STOPPED", text) } else { Failure::from_text(text) })
}

/// Sends a request to a responder.
pub(crate) async fn request(
    node: Node,
    channel: Bytes,
    payload: Bytes,
    timeout: Duration,
    as_buffers: bool,
) -> Value {
    match node.request(&channel, payload, timeout).await {
        Ok(reply) => Value::bulk(reply, as_buffers),
        Err(error) => Value::Error(Failure::new(code_of(&error), error.to_string())),
    }
}

/// Reports the beginning or the end of a subscription to the node's monitors and counters.
pub(crate) fn observe_subscription(node: &Node, kind: Kind, name: &Bytes, is_subscribed: bool) {
    let command = match (kind == Kind::Pattern, is_subscribed) {
        (false, true) => "subscribe",
        (false, false) => "unsubscribe",
        (true, true) => "psubscribe",
        (true, false) => "punsubscribe",
    };
    node.traffic().record_with(0, command, || vec![name.clone()]);
}

pub(crate) async fn channels(node: Node, pattern: Bytes) -> Value {
    node.traffic().record_with(0, "pubsub|channels", || vec![pattern.clone()]);
    let channels = node.channels(Kind::Channel, Some(pattern)).await;
    Value::Array(channels.into_iter().map(Value::Text).collect())
}

pub(crate) fn node_error(error: &node::Error) -> Value {
    let code = match error {
        node::Error::Stopped => "STOPPED",
        node::Error::TooLarge { .. } => "TOOLARGE",
        node::Error::TryAgain | node::Error::Unknown | node::Error::ClusterDown { .. } => {
            return Value::Error(Failure::from_text(error.to_string()));
        }
    };
    Value::Error(Failure::new(code, error.to_string()))
}

const fn code_of(error: &RequestError) -> &'static str {
    match error {
        RequestError::NoResponders => "NORESPONDERS",
        RequestError::Gone { .. } => "GONE",
        RequestError::Declined => "DECLINED",
        RequestError::Timeout { .. } => "TIMEOUT",
        RequestError::Busy { .. }
        | RequestError::TooMany { .. }
        | RequestError::LinkFull { .. } => "BUSY",
        RequestError::TooLarge { .. }
        | RequestError::NameTooLong { .. }
        | RequestError::ReplyTooLarge { .. } => "TOOLARGE",
        RequestError::Closed { .. } => "STOPPED",
    }
}

const fn binding(flags: CallFlags) -> Binding {
    if flags.is_bound() { Binding::Node } else { Binding::None }
}

async fn time_out(timeout: Option<Duration>) -> Interrupt {
    match timeout {
        Some(timeout) => tokio::time::sleep(timeout).await,
        None => std::future::pending().await,
    }
    Interrupt::Timeout
}
