//! The commands that a client queues between MULTI and EXEC, and their limits.
//!
//! Splits them into one atomic request for the node, and the port's own commands. Invariant: all
//! keyspace commands of one EXEC are one [`Request::Transaction`].

use bytes::Bytes;
use quorate_data::command::arguments::{owned, parse_integer};
use quorate_data::command::entry::DATABASES;
use quorate_data::command::reply::Message;
use quorate_data::command::{Command, Error, Operation, PublishCommand, Request, Watched};
use quorate_net::pubsub::{Draft, Kind};

use super::backend::Backend;
use super::binding::{Binder, parse_bind};
use super::commands::{Handler, PortCommand};
use crate::server::migration::RawCommand;

#[derive(Default)]
pub(super) struct Transaction {
    queued: Vec<QueuedCommand>,
    /// The raw form of each command, for rechecking if the user changes before EXEC.
    pub(super) words: Vec<Vec<Bytes>>,
    bytes: usize,
    /// Whether a command was refused, which makes EXEC fail.
    is_refused: bool,
}

pub(super) enum QueuedCommand {
    /// A keyspace command, for the node or the bridged Redis.
    Command(Command, Option<RawCommand>),
    /// An invalid command, whose error is reported in EXEC's array.
    Refused(Error),
    Port(&'static PortCommand, Vec<Bytes>),
    /// A message for the transaction's log entry.
    Message(Draft),
    /// An invalid `RESTORE` of this key; see `restore.rs`.
    Restore(Bytes, Error, Option<RawCommand>),
}

/// The source of one element of EXEC's array.
pub(super) enum Slot {
    /// The node's next reply.
    Node,
    /// The receiver count of the next message, which replaces the node's next reply.
    Count,
    /// An invalid `RESTORE`, whose error depends on the node's next reply.
    Restore(Error),
    Refused(Error),
    Port(&'static PortCommand, Vec<Bytes>),
}

#[derive(Clone, Copy)]
pub(super) struct Limits {
    pub(super) requests_max: usize,
    pub(super) bytes_max: usize,
}

impl Transaction {
    /// Builds a transaction from commands that already passed the limits.
    pub(super) fn from_parts(queued: Vec<QueuedCommand>, words: Vec<Vec<Bytes>>) -> Self {
        Self { queued, words, ..Self::default() }
    }

    pub(super) const fn len(&self) -> usize {
        self.queued.len()
    }

    /// Returns `true` if any command writes or publishes.
    pub(super) fn writes(&self) -> bool {
        self.queued.iter().any(|queued| match queued {
            QueuedCommand::Command(command, _) => command.is_write(),
            QueuedCommand::Refused(_) | QueuedCommand::Restore(..) => false,
            QueuedCommand::Message(_) => true,
            QueuedCommand::Port(row, _) => matches!(row.name, "publish" | "spublish"),
        })
    }

    /// Moves the queued `PUBLISH` commands into the transaction's log entry and returns their
    /// messages. Does nothing if there is no log entry, or if the transaction changes
    /// subscriptions, whose order relative to the messages matters.
    pub(super) fn log_messages(&mut self, is_watched: bool, backend: &dyn Backend) -> Vec<Draft> {
        let mut is_logged = is_watched;
        let mut publishes = false;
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
                let draft = Draft { kind: *kind, channel: owned(channel), payload: owned(payload) };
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

    /// Marks the transaction as failed and frees its commands, which can never run.
    pub(super) fn refuse(&mut self) {
        *self = Self { is_refused: true, ..Self::default() };
    }

    /// Queues a command of `bytes` bytes.
    ///
    /// # Errors
    /// Returns the error reply if a limit is exceeded. EXEC then fails.
    pub(super) fn push(
        &mut self,
        queued: QueuedCommand,
        bytes: usize,
        limits: Limits,
    ) -> Result<(), String> {
        if self.is_refused {
            return Ok(());
        }
        let count = self.queued.len().saturating_add(1);
        let bytes = self.bytes.saturating_add(bytes);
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

    /// Splits the transaction into reply slots, the node request (if needed) and the raw commands
    /// for a bridge. `database` and `binder` are the connection's at the time of EXEC.
    pub(super) fn split(
        self,
        watched: Vec<Watched>,
        mut database: u8,
        binder: &Binder,
    ) -> (Vec<Slot>, Option<Request>, Vec<RawCommand>) {
        let mut operations = Vec::new();
        let mut verbatim = Vec::new();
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
                    // SELECT and QUORATE.BIND apply to the commands that follow them.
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

/// Parses the argument of SELECT. Returns `None` if it is not a valid database.
pub(super) fn parse_database(words: &[Bytes]) -> Option<u8> {
    let number = parse_integer(words.get(1)?)?;
    u8::try_from(number).ok().filter(|database| *database < DATABASES)
}
