//! The calls that JavaScript makes on a node, and how each is executed.
//!
//! A call queue orders them. Invariant: a call ends exactly once, with a value or with a failure
//! whose code says whether it may have had an effect.

use std::time::Duration;

use bytes::Bytes;
use quorate::Node;
use quorate::command::entry::Binding;
use quorate::command::settings::{Setting, Settings};
use quorate::command::{self, Command, Operation, Reply, Request, table};
use quorate::node::{self, Interrupt};
use quorate::presence::{self, Asked, ClusterPresence, Presence as _};
use quorate::pubsub::{Kind, RequestError};
use tokio::time::Instant;

use crate::driver_call::DriverCall;
use crate::value::{Failure, Value};

/// How a command is to be done; the bits are those of `lib/handle.cjs`.
#[derive(Clone, Copy, Debug)]
pub(crate) struct CallFlags(pub(crate) u32);

impl CallFlags {
    /// Replies are buffers in place of strings.
    pub(crate) const fn as_buffers(self) -> bool {
        self.0 & 1 != 0
    }

    /// What is written goes with this process.
    pub(crate) const fn is_bound(self) -> bool {
        self.0 & 2 != 0
    }

    /// It is a call of a presence, which retries a call that no node accepted or that is safe to
    /// repeat.
    pub(crate) const fn is_presence(self) -> bool {
        self.0 & 4 != 0
    }
}

/// A command, or why it is none.
pub(crate) type ParseResult = Result<Command, command::Error>;

/// What is asked.
#[derive(Clone, Debug)]
pub(crate) enum Call {
    /// One command of Redis.
    Command { command: ParseResult, flags: CallFlags, size: usize },
    /// Several in one indivisible step.
    Transaction { commands: Vec<ParseResult>, flags: CallFlags },
    /// One command or several, of a presence.
    Presence { request: Asked, class: Class, size: usize },
    /// A command of a presence that waits.
    Wait { words: Vec<Bytes> },
    /// Something of the driver.
    Driver(DriverCall),
    /// A message; the value is how many received it, if it is to be counted.
    Publish { channel: Bytes, payload: Bytes, is_counted: bool },
    /// Messages to a channel or pattern from now on.
    Subscribe { kind: Kind, name: Bytes },
    /// No more of them.
    Unsubscribe { kind: Kind, name: Bytes },
    /// The channels with a subscriber anywhere.
    Channels { pattern: Bytes },
    /// A request to a responder.
    Request { channel: Bytes, payload: Bytes, timeout: Duration, as_buffers: bool },
    /// The end of all calls before it.
    Flush,
}

/// With what a call may be under way at the same time.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Class {
    /// With other reads.
    Read,
    /// With nothing, but for messages.
    Write,
    /// With everything: the driver keeps the order of what is begun in it.
    Driver,
    /// Behind every write before it; nothing waits for it.
    Message,
    /// With everything.
    Unordered,
    /// With nothing but what is free.
    Flush,
}

/// How long the words of a command may be.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Limits {
    pub(crate) key: usize,
    pub(crate) value: usize,
}

impl Limits {
    pub(crate) fn of(settings: &Settings) -> Self {
        Self { key: settings.count(Setting::KeyMax), value: settings.count(Setting::ValueMax) }
    }

    /// Makes a command of words, its name first, as the Redis port does.
    pub(crate) fn parse(self, words: &[Bytes]) -> ParseResult {
        self.check(words)?;
        Command::parse(words)
    }

    fn check(self, words: &[Bytes]) -> Result<(), command::Error> {
        Command::check_keys(words, self.key)?;
        let (size, limit) = (words.iter().map(Bytes::len).max().unwrap_or_default(), self.value);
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
    /// Makes a call of the words of a command, its name first.
    pub(crate) fn command(words: Vec<Bytes>, limits: Limits, flags: CallFlags) -> Self {
        let size = words.iter().map(Bytes::len).sum();
        // A presence parses the words itself, off the thread of JavaScript.
        if flags.is_presence()
            && limits.check(&words).is_ok()
            && let Some(class) = Class::by_name(&words)
        {
            return Self::Presence { request: Asked::one(words), class, size };
        }
        let command = limits.parse(&words);
        match command.as_ref().map(Class::of) {
            Ok(Class::Unordered) if flags.is_presence() => Self::Wait { words },
            Ok(class) if flags.is_presence() => {
                Self::Presence { request: Asked::one(words), class, size }
            }
            Ok(_) | Err(_) => Self::Command { command, flags, size },
        }
    }

    /// Makes a call of several commands, each its name first.
    pub(crate) fn transaction(commands: Vec<Vec<Bytes>>, limits: Limits, flags: CallFlags) -> Self {
        if flags.is_presence() {
            let size = commands.iter().flatten().map(Bytes::len).sum();
            let request = Asked::transaction(commands);
            return Self::Presence { request, class: Class::Write, size };
        }
        let commands = commands.iter().map(|words| limits.parse(words)).collect();
        Self::Transaction { commands, flags }
    }

    /// Tells with what it may be under way.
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
            Self::Wait { .. } | Self::Request { .. } => Class::Unordered,
            Self::Flush => Class::Flush,
        }
    }

    /// Gives about how many bytes it has, if it can be done together with what waits behind it.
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
    /// None where the arguments decide, as with commands that may wait and with scripts.
    fn by_name(words: &[Bytes]) -> Option<Self> {
        let spec = table::resolve(words).ok().filter(|spec| !spec.has("blocking"))?;
        if spec.has("write") {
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

/// Asks a node what has waited for its turn; without a majority it is answered within the node's `consensus.request_timeout`,
/// the time that it has waited included.
async fn execute(
    node: &Node,
    requests: Vec<Request>,
    waited: Duration,
) -> Vec<Result<Reply, node::Error>> {
    let limit = node.config().consensus.request_timeout;
    node.execute_by(requests, Instant::now() + presence::left(limit, waited)).await
}

/// Does one command.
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
    let operation = Operation { database: 0, binding: binding(flags), command };
    let result = if operation.command.is_blocking() {
        let timeout = operation.command.timeout();
        node.wait(operation, time_out(timeout)).await
    } else {
        let mut replies = execute(&node, vec![Request::One(operation)], waited).await;
        replies.pop().unwrap_or(Err(node::Error::Stopped))
    };
    node_value(result, flags)
}

/// Does several commands in one step. One that is wrong by itself has its error in its place, as with Redis.
pub(crate) async fn transaction(
    node: Node,
    commands: Vec<ParseResult>,
    flags: CallFlags,
    waited: Duration,
) -> Value {
    let binding = binding(flags);
    let operation =
        |command: &Command| Operation { database: 0, binding, command: command.clone() };
    let operations: Vec<Operation> = commands.iter().flatten().map(operation).collect();
    let mut replies = Vec::new();
    if !operations.is_empty() {
        let request = Request::Transaction { watched: Vec::new(), operations };
        match execute(&node, vec![request], waited).await.pop() {
            Some(Ok(Reply::Array(result))) => replies = result,
            Some(Ok(reply)) => return Value::from_reply(reply, flags.as_buffers()),
            Some(Err(error)) => return node_error(&error),
            None => return node_error(&node::Error::Stopped),
        }
    }
    let mut replies = replies.into_iter();
    let each = commands.into_iter().map(|command| match command {
        Ok(_) => replies.next().unwrap_or(Reply::Nil),
        Err(error) => Reply::Error(error),
    });
    Value::Array(each.map(|reply| Value::from_reply(reply, flags.as_buffers())).collect())
}

/// Does calls that go together, in their order: all of them are of a presence, or none is.
pub(crate) async fn batch(
    node: Node,
    presence: ClusterPresence,
    calls: Vec<Call>,
    waited: Duration,
) -> Vec<Value> {
    let (mut presence_calls, mut requests, mut all_flags) = (Vec::new(), Vec::new(), Vec::new());
    for call in calls {
        if let Call::Presence { request, .. } = call {
            presence_calls.push(request);
        } else if let Call::Command { command: Ok(command), flags, .. } = call {
            let operation = Operation { database: 0, binding: binding(flags), command };
            requests.push(Request::One(operation));
            all_flags.push(flags);
        }
    }
    if !presence_calls.is_empty() {
        return presence
            .execute_after(waited, presence_calls)
            .await
            .into_iter()
            .map(presence_value)
            .collect();
    }
    let replies = execute(&node, requests, waited).await.into_iter().zip(all_flags);
    replies.map(|(reply, flags)| node_value(reply, flags)).collect()
}

fn node_value(reply: Result<Reply, node::Error>, flags: CallFlags) -> Value {
    match reply {
        Ok(reply) => Value::from_reply(reply, flags.as_buffers()),
        Err(error) => node_error(&error),
    }
}

/// Does a command of a presence that waits.
pub(crate) async fn wait(presence: ClusterPresence, words: Vec<Bytes>) -> Value {
    presence_value(presence.wait(words).await)
}

fn presence_value(result: Result<Reply, presence::Error>) -> Value {
    match result {
        Ok(reply) => Value::from_reply(reply, false),
        Err(error) => presence_error(&error),
    }
}

/// Why a presence did not do what it was asked, as JavaScript is told.
pub(crate) fn presence_error(error: &presence::Error) -> Value {
    let text = error.to_string();
    let is_stopped = matches!(error, presence::Error::ShutDown);
    Value::Error(if is_stopped { Failure::new("STOPPED", text) } else { Failure::from_text(text) })
}

/// Asks a responder.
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

/// Gives the names of channels.
pub(crate) async fn channels(node: Node, pattern: Bytes) -> Value {
    let channels = node.channels(Kind::Channel, Some(pattern)).await;
    Value::Array(channels.into_iter().map(Value::Text).collect())
}

/// Why the node did not answer, as JavaScript is told.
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
