//! The commands that a client queues between MULTI and EXEC, and their limits.
//!
//! Splits them into one atomic request for the node, and the port's own commands. Invariant: all
//! keyspace commands of one EXEC are one [`Request::Transaction`].

use bytes::Bytes;

use super::backend::Backend;
use super::binding::{Binder, parse_bind};
use super::commands::{Handler, PortCommand};
use crate::bridge::RawCommand;
use crate::command::arguments::parse_integer;
use crate::command::entry::DATABASES;
use crate::command::reply::Message;
use crate::command::{Command, Error, Operation, PublishCommand, Request, Watched};
use crate::pubsub::{Draft, Kind};

/// The commands since MULTI.
#[derive(Default)]
pub(super) struct Transaction {
    queued: Vec<QueuedCommand>,
    /// The words of each, for the case that the user changes before they run.
    pub(super) words: Vec<Vec<Bytes>>,
    bytes: usize,
    /// Whether a command was refused, so that EXEC must be.
    is_refused: bool,
}

/// One queued command.
pub(super) enum QueuedCommand {
    /// For the node, or for the Redis behind its bridge.
    Command(Command, Option<RawCommand>),
    /// Its words do not fit, which EXEC tells in its place.
    Refused(Error),
    /// For the port.
    Port(&'static PortCommand, Vec<Bytes>),
    /// A message for the transaction's log entry.
    Message(Draft),
    /// A `RESTORE` of this key with a mistake; see `restore.rs`.
    Restore(Bytes, Error, Option<RawCommand>),
}

/// What stands in one place of EXEC's array.
pub(super) enum Slot {
    /// The node's next reply.
    Node,
    /// The count of the next message, in place of the node's next reply.
    Count,
    /// The refusal of a `RESTORE` with this mistake, by the node's next reply.
    Restore(Error),
    /// An error.
    Refused(Error),
    /// What the port answers.
    Port(&'static PortCommand, Vec<Bytes>),
}

/// The most that may be queued.
#[derive(Clone, Copy)]
pub(super) struct Limits {
    pub(super) requests_max: usize,
    pub(super) bytes_max: usize,
}

impl Transaction {
    /// One whose commands were within the limits before.
    pub(super) fn from_parts(queued: Vec<QueuedCommand>, words: Vec<Vec<Bytes>>) -> Self {
        Self { queued, words, ..Self::default() }
    }

    pub(super) const fn len(&self) -> usize {
        self.queued.len()
    }

    /// Tells whether any of its commands writes or publishes.
    pub(super) fn writes(&self) -> bool {
        self.queued.iter().any(|queued| match queued {
            QueuedCommand::Command(command, _) => command.is_write(),
            QueuedCommand::Refused(_) | QueuedCommand::Restore(..) => false,
            QueuedCommand::Message(_) => true,
            QueuedCommand::Port(row, _) => matches!(row.name, "publish" | "spublish"),
        })
    }

    /// Makes its messages part of its log entry, if it has one and the cluster can do that; gives them. A transaction that subscribes
    /// or unsubscribes keeps its messages, because their order with those commands decides who gets them.
    pub(super) fn log_messages(&mut self, is_watched: bool, backend: &dyn Backend) -> Vec<Draft> {
        let (mut is_logged, mut publishes) = (is_watched, false);
        for queued in &self.queued {
            match queued {
                QueuedCommand::Command(command, _) => is_logged |= command.is_write(),
                QueuedCommand::Port(row, _) if row.name.ends_with("subscribe") => {
                    return Vec::new();
                }
                QueuedCommand::Port(row, _) => publishes |= matches!(row.run, Handler::Publish(_)),
                QueuedCommand::Refused(_)
                | QueuedCommand::Message(_)
                | QueuedCommand::Restore(..) => {}
            }
        }
        let mut drafts = Vec::new();
        if !is_logged || !publishes || !backend.logs_messages() {
            return drafts;
        }
        for queued in &mut self.queued {
            if let QueuedCommand::Port(PortCommand { run: Handler::Publish(kind), .. }, words) =
                queued
                && let [_, channel, payload] = &words[..]
            {
                let draft =
                    Draft { kind: *kind, channel: channel.clone(), payload: payload.clone() };
                *queued = match backend.check_message(&draft) {
                    Ok(()) => {
                        drafts.push(draft.clone());
                        QueuedCommand::Message(draft)
                    }
                    Err(error) => {
                        QueuedCommand::Refused(Error::Text(format!("ERR {error}").into()))
                    }
                };
            }
        }
        drafts
    }

    pub(super) const fn is_refused(&self) -> bool {
        self.is_refused
    }

    /// Notes that a command was refused; frees what was queued, as it can never run.
    pub(super) fn refuse(&mut self) {
        *self = Self { is_refused: true, ..Self::default() };
    }

    /// Queues a command of `bytes` bytes.
    ///
    /// # Errors
    /// With the text for the client when there is too much; EXEC is then refused.
    pub(super) fn push(
        &mut self,
        queued: QueuedCommand,
        bytes: usize,
        limits: Limits,
    ) -> Result<(), String> {
        if self.is_refused {
            return Ok(());
        }
        let (count, bytes) =
            (self.queued.len().saturating_add(1), self.bytes.saturating_add(bytes));
        let text = if count > limits.requests_max {
            let limit = limits.requests_max;
            format!(
                "ERR transaction of {count} commands exceeds limit of {limit}; raise resp.transaction_requests_max"
            )
        } else if bytes > limits.bytes_max {
            let limit = limits.bytes_max;
            format!(
                "ERR transaction of {bytes} bytes exceeds limit of {limit}; raise resp.transaction_bytes_max"
            )
        } else {
            self.bytes = bytes;
            self.queued.push(queued);
            return Ok(());
        };
        self.refuse();
        Err(text)
    }

    /// Splits it into what stands in EXEC's array and the one request for the node, if there is any; `database` is the one
    /// selected when EXEC comes, `binder` has what binds the writes then.
    pub(super) fn split(
        self,
        watched: Vec<Watched>,
        mut database: u8,
        binder: &Binder,
    ) -> (Vec<Slot>, Option<Request>, Vec<RawCommand>) {
        let (mut operations, mut verbatim) = (Vec::new(), Vec::new());
        let mut bind_to = binder.bind_to;
        let slots = self
            .queued
            .into_iter()
            .map(|queued| match queued {
                QueuedCommand::Command(command, raw) => {
                    match binder.operation_as(bind_to, database, command) {
                        Ok(operation) => {
                            operations.push(operation);
                            verbatim.extend(raw.map(|raw| RawCommand { database, ..raw }));
                            Slot::Node
                        }
                        Err(error) => Slot::Refused(error),
                    }
                }
                QueuedCommand::Refused(error) => Slot::Refused(error),
                QueuedCommand::Restore(key, error, raw) => {
                    operations.push(Operation::new(database, super::restore::probe(key)));
                    verbatim.extend(raw.map(|raw| RawCommand { database, ..raw }));
                    Slot::Restore(error)
                }
                QueuedCommand::Message(Draft { kind, channel, payload }) => {
                    let message = Message { is_sharded: kind == Kind::Sharded, channel, payload };
                    let command = Command::Publish(PublishCommand::Send(message));
                    operations.push(Operation::new(database, command));
                    Slot::Count
                }
                QueuedCommand::Port(row, words) => {
                    // A SELECT or QUORATE.BIND in between counts for what follows it.
                    if row.name == "select" {
                        database = parse_database(&words).unwrap_or(database);
                    } else if row.name == "quorate.bind" {
                        bind_to = parse_bind(&words).unwrap_or(bind_to);
                    }
                    Slot::Port(row, words)
                }
            })
            .collect();
        let is_needed = !operations.is_empty() || !watched.is_empty();
        let request = is_needed.then_some(Request::Transaction { watched, operations });
        (slots, request, verbatim)
    }
}

/// The database that a SELECT asks for, if there is one of that number.
pub(super) fn parse_database(words: &[Bytes]) -> Option<u8> {
    let number = parse_integer(words.get(1)?)?;
    u8::try_from(number).ok().filter(|database| *database < DATABASES)
}
