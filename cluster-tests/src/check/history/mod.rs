//! The history of a run: client operations, deliveries, faults, process events and leaders.
//!
//! Times are nanoseconds since the start of the run. Every invoked operation has exactly one line.
//! If its client saw no reply, the outcome is `unknown`, never `failed`.

mod file;
mod recorder;

use std::fmt;

use serde::{Deserialize, Serialize};

pub use self::file::{parse, read, write};
pub use self::recorder::{LINES_MAX, PendingOperation, Recorder};

const OUTCOME_CHARS_MAX: usize = 400;

/// Nanoseconds since the run began.
pub type Nanos = u64;

/// A client operation, from its invocation to its outcome.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Operation {
    /// The client's ID. A client is sequential, and gets a new ID after an unknown outcome.
    pub client: u32,
    /// The node that the client called.
    pub node: u8,
    /// The key or channel.
    pub key: String,
    /// The request.
    pub call: Call,
    /// The invocation time.
    pub invoked: Nanos,
    /// The time at which the reply arrived or the client gave up.
    pub returned: Nanos,
    /// The result, as far as the client knows.
    pub outcome: Outcome,
    /// The log index at which the operation wrote or read, if reported.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub index: Option<u64>,
}

/// The result of an operation, as far as its client knows.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Outcome {
    /// Took effect between invocation and return, with this answer.
    Ok(Answer),
    /// Certainly had no effect, and never will.
    Failed(String),
    /// May take effect at any time after the invocation, or never.
    Unknown(String),
}

/// A client request. Written values are unique within a run.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Call {
    /// Register: reads the value. Answer: `Value`.
    Read,
    /// Register: sets the value. Answer: `None`.
    Write(u64),
    /// Register: sets `to` if the value is `from`. Answer: `Yes(whether it did)`.
    Cas {
        /// The expected value, or `None` if the key must be absent.
        from: Option<u64>,
        /// The new value.
        to: u64,
    },
    /// Register: removes the value. Answer: `Yes(whether there was one)` or `None`.
    Delete,
    /// Set: adds an element. Answer: `Yes(whether it is new)` or `None`.
    Add(u64),
    /// Set: removes an element. Answer: `Yes(whether it was there)` or `None`.
    Remove(u64),
    /// Set: tests membership. Answer: `Yes`.
    Contains(u64),
    /// Set: reads all elements. Answer: `Values`.
    Members,
    /// Hash: sets a field. Answer: `Yes(whether the field is new)` or `None`.
    FieldSet {
        /// The field.
        field: u32,
        /// The new value.
        value: u64,
    },
    /// Hash: reads a field. Answer: `Value`.
    FieldGet(u32),
    /// Hash or bound state: removes a field. Answer: `Yes(whether it was there)` or `None`.
    FieldDelete(u32),
    /// Hash: reads all fields. Answer: `Pairs`.
    Fields,
    /// Counter: adds. Answer: `Number(the sum)` or `None`.
    Increment(i64),
    /// Counter: reads the sum. Answer: `Number`.
    Count,
    /// List: appends. Answer: `Number(the length)` or `None`.
    Append(u64),
    /// List: reads all elements. Answer: `Values`, in order.
    Range,
    /// Expiry: sets the value with a TTL. Answer: `None`.
    WriteFor {
        /// The value.
        value: u64,
        /// The time to live in milliseconds.
        ttl_ms: u64,
    },
    /// Expiry: removes the TTL. Answer: `Yes(whether there was one)`.
    Persist,
    /// Bound state: sets a field bound to the called node's session. Answer: `Yes` or `None`.
    Bind {
        /// The field.
        field: u32,
        /// The new value.
        value: u64,
    },
    /// Bound state: reads all fields. Answer: `Pairs`.
    BoundFields,
    /// Messages: publishes to the channel `key`. Client and number identify the message.
    Publish {
        /// The sequence number, increasing per client.
        number: u64,
    },
    /// Matchmaking: takes a seat in a room. Answer: `Seat`.
    Join,
    /// Matchmaking: the client gives up its seat, or has lost its connection. Answer: `None`.
    Leave,
    /// Matchmaking: lists all rooms. Answer: `Values`.
    Rooms,
}

/// The answer to an operation.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Answer {
    /// Success without a result.
    None,
    /// A value, or `None` if absent.
    Value(Option<u64>),
    /// A boolean result.
    Yes(bool),
    /// A number.
    Number(i64),
    /// Elements. Their order matters only for a list.
    Values(Vec<u64>),
    /// Fields and their values.
    Pairs(Vec<(u32, u64)>),
    /// A seat in a room.
    Seat {
        /// The room's number.
        room: u64,
        /// The node whose process has the room.
        host: u8,
        /// The most players that the room has had at once.
        players: u32,
        /// How many players the room allows.
        seats: u32,
    },
}

/// The cause that a node reports for lost messages.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum LossCause {
    /// The subscriber's queue overflowed.
    Slow,
    /// The link from this node lost messages.
    Link(u8),
    /// Links from unspecified nodes lost messages.
    Links,
    /// Only keyspace notifications were lost.
    Keyspace,
}

/// The result of an attempt to inject a fault.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum FaultOutcome {
    /// The fault was injected.
    Installed,
    /// The fault was certainly not injected.
    Skipped,
    /// The outcome is unknown.
    Indeterminate,
}

/// An event in the life of a node's process.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ProcessEvent {
    /// The process started.
    Started,
    /// The process was killed, or its machine lost power.
    Killed,
    /// The process was suspended.
    Paused,
    /// The process was resumed.
    Continued,
    /// The node left gracefully, or was asked to. Its session ends immediately.
    Left,
    /// The process exited on its own.
    Ended,
    /// The running process learned that its session had ended.
    SessionEnded,
    /// The process learned that it has a new session and its bound state is restored.
    SessionRenewed,
}

/// The parameters of a run.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct Head {
    /// The random seed.
    pub rng_seed: u64,
    /// The initial number of nodes.
    pub nodes: u8,
    /// The name of the workload.
    pub workload: String,
    /// The names of the fault families.
    pub faults: String,
    /// The start time, for display.
    pub started: String,
}

/// One line of a history.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "type", rename_all = "snake_case")]
pub enum Line {
    /// The run's parameters, on the first line.
    Head(Head),
    /// An operation.
    Operation(Operation),
    /// A subscriber received a message.
    Heard {
        /// The time of delivery.
        at: Nanos,
        /// The subscriber's node.
        node: u8,
        /// The subscriber's ID.
        subscriber: u32,
        /// The channel on which the message arrived.
        channel: String,
        /// The publishing client.
        publisher: u32,
        /// The message's sequence number.
        number: u64,
    },
    /// A subscription is confirmed.
    Subscribed {
        /// The time of the request.
        invoked: Nanos,
        /// The time of the confirmation.
        at: Nanos,
        /// The subscriber's node.
        node: u8,
        /// The subscriber's ID.
        subscriber: u32,
        /// The channel name.
        channel: String,
    },
    /// A subscription ended, on request or because its connection closed.
    Unsubscribed {
        /// The time of the request, or when the connection was last seen alive.
        invoked: Nanos,
        /// The time of the confirmation.
        at: Nanos,
        /// The subscriber's node.
        node: u8,
        /// The subscriber's ID.
        subscriber: u32,
        /// The channel name.
        channel: String,
    },
    /// A subscriber received a loss notice.
    Lost {
        /// The time of the notice.
        at: Nanos,
        /// The subscriber's node.
        node: u8,
        /// The subscriber's ID.
        subscriber: u32,
        /// The reported cause.
        cause: LossCause,
        /// The number of lost messages, if reported.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        count: Option<u64>,
    },
    /// A fault. Recorded at its start, and again at its end with the same `at` and `family`.
    Fault {
        /// The start time.
        at: Nanos,
        /// The end time, once known.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        until: Option<Nanos>,
        /// The kind of fault.
        family: String,
        /// A description of the fault and its targets.
        text: String,
        /// Whether the injection succeeded.
        outcome: FaultOutcome,
    },
    /// An event of a node's process.
    Process {
        /// The time of the event.
        at: Nanos,
        /// The node's number.
        node: u8,
        /// The kind of event.
        what: ProcessEvent,
    },
    /// An observation of the current leader.
    Leader {
        /// The time of the observation.
        at: Nanos,
        /// The leader, if there was one.
        node: Option<u8>,
        /// The Raft term.
        term: u64,
    },
    /// The resource usage of a node's process. Checkers ignore it.
    Sample {
        /// The time of the sample.
        at: Nanos,
        /// The node's number.
        node: u8,
        /// Resident memory in bytes.
        resident: u64,
        /// Milliseconds of processor time since the process began.
        processor_ms: u64,
        /// Log size in bytes, or `None` if the node did not answer.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        log: Option<u64>,
        /// Size of the data directory in bytes, if there is one.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        data: Option<u64>,
    },
    /// A free-form annotation.
    Note {
        /// The time of the note.
        at: Nanos,
        /// The text to display.
        text: String,
    },
    /// The recorder dropped lines, so no verdict is possible.
    Overflow {
        /// The number of dropped lines.
        lines: u64,
    },
}

impl Line {
    /// Returns the latest timestamp in this line.
    #[must_use]
    pub fn at(&self) -> Nanos {
        match self {
            Self::Head(_) | Self::Overflow { .. } => 0,
            Self::Operation(operation) => operation.returned,
            Self::Heard { at, .. }
            | Self::Subscribed { at, .. }
            | Self::Unsubscribed { at, .. }
            | Self::Lost { at, .. }
            | Self::Process { at, .. }
            | Self::Leader { at, .. }
            | Self::Sample { at, .. }
            | Self::Note { at, .. } => *at,
            Self::Fault { at, until, .. } => until.unwrap_or(*at),
        }
    }
}

impl Operation {
    /// Returns the answer, if the operation succeeded.
    #[must_use]
    pub const fn answer(&self) -> Option<&Answer> {
        match &self.outcome {
            Outcome::Ok(answer) => Some(answer),
            Outcome::Failed(_) | Outcome::Unknown(_) => None,
        }
    }

    /// Returns `true` if the operation certainly took effect.
    #[must_use]
    pub const fn is_ok(&self) -> bool {
        matches!(self.outcome, Outcome::Ok(_))
    }

    /// Returns `true` if the operation certainly had no effect.
    #[must_use]
    pub const fn is_failed(&self) -> bool {
        matches!(self.outcome, Outcome::Failed(_))
    }

    /// Returns `true` if the operation succeeded, and a majority of the voters must have agreed to
    /// it. A comparison that fails may end before its write, and messages and seats may bypass the log.
    #[must_use]
    pub const fn is_logged_write(&self) -> bool {
        match (&self.call, self.answer()) {
            (Call::Cas { .. }, Some(Answer::Yes(false)))
            | (Call::Publish { .. } | Call::Join | Call::Leave, _) => false,
            (call, answer) => answer.is_some() && !call.is_read(),
        }
    }

    /// Returns the latest time at which the operation can take effect: unbounded unless it is ok.
    #[must_use]
    pub const fn effective_by(&self) -> Nanos {
        if self.is_ok() { self.returned } else { Nanos::MAX }
    }
}

impl Call {
    /// Returns `true` if the call is read-only.
    #[must_use]
    pub const fn is_read(&self) -> bool {
        match self {
            Self::Read
            | Self::Contains(_)
            | Self::Members
            | Self::FieldGet(_)
            | Self::Fields
            | Self::Count
            | Self::Range
            | Self::BoundFields
            | Self::Rooms => true,
            Self::Write(_)
            | Self::Cas { .. }
            | Self::Delete
            | Self::Add(_)
            | Self::Remove(_)
            | Self::FieldSet { .. }
            | Self::FieldDelete(_)
            | Self::Increment(_)
            | Self::Append(_)
            | Self::WriteFor { .. }
            | Self::Persist
            | Self::Bind { .. }
            | Self::Publish { .. }
            | Self::Join
            | Self::Leave => false,
        }
    }
}

/// Displays nanoseconds as seconds.
pub(crate) struct Seconds(pub(crate) Nanos);

impl fmt::Display for Seconds {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.0 == Nanos::MAX {
            return f.write_str("ever");
        }
        write!(f, "{}.{:06}", self.0 / 1_000_000_000, self.0 % 1_000_000_000 / 1000)
    }
}

impl fmt::Display for Operation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { client, node, key, call, invoked, returned, outcome, index } = self;
        write!(f, "{}..{} ", Seconds(*invoked), Seconds(*returned))?;
        let mut outcome = format!("{outcome:?}");
        if let Some((end, _)) = outcome.char_indices().nth(OUTCOME_CHARS_MAX) {
            outcome.truncate(end);
            outcome.push_str("...");
        }
        write!(f, "client {client} at n{node}: {key} {call:?} -> {outcome}")?;
        index.map_or(Ok(()), |index| write!(f, " at index {index}"))
    }
}

impl fmt::Display for Line {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let name =
            |node: &Option<u8>| node.map_or_else(|| "nobody".to_owned(), |n| format!("n{n}"));
        if !matches!(self, Self::Head(_) | Self::Operation(_) | Self::Overflow { .. }) {
            write!(f, "{} ", Seconds(self.at()))?;
        }
        match self {
            Self::Head(head) => write!(f, "{head:?}"),
            Self::Operation(operation) => operation.fmt(f),
            Self::Heard { node, subscriber, channel, publisher, number, .. } => {
                let message = format!("message {number} of client {publisher}");
                write!(f, "subscriber {subscriber} at n{node} heard {message} on {channel}")
            }
            Self::Subscribed { node, subscriber, channel, .. } => {
                write!(f, "subscriber {subscriber} at n{node} is subscribed to {channel}")
            }
            Self::Unsubscribed { node, subscriber, channel, .. } => {
                write!(f, "subscriber {subscriber} at n{node} is no longer subscribed to {channel}")
            }
            Self::Lost { node, subscriber, cause, count, .. } => {
                write!(
                    f,
                    "subscriber {subscriber} at n{node} was told of a loss: {cause:?}, {count:?}"
                )
            }
            Self::Fault { at, family, text, outcome, .. } => {
                write!(f, "fault since {}: {family}: {text} ({outcome:?})", Seconds(*at))
            }
            Self::Process { node, what, .. } => write!(f, "n{node}: {what:?}"),
            Self::Leader { node, term, .. } => write!(f, "{} leads in term {term}", name(node)),
            Self::Note { text, .. } => f.write_str(text),
            Self::Overflow { lines } => write!(f, "{lines} lines were not kept"),
            sample @ Self::Sample { .. } => write!(f, "{sample:?}"),
        }
    }
}

#[cfg(test)]
mod tests;
