//! Decides whether a command runs, is queued or is refused, with Redis' checks in Redis' order.
//!
//! The order is: unknown command, arity, password, rights, subscriber mode, MULTI. Invariant: a
//! refusal inside MULTI makes EXEC fail. Source: Redis 7.2, `processCommand`.

use bytes::Bytes;
use quorate_data::command::table::{self, Spec};
use quorate_data::command::{Command, unknown_command};

use super::commands::{self, PortCommand};
use super::connection::Connection;
use super::login::NO_AUTH;
use super::transaction::{Limits, QueuedCommand};

/// Word limit for port commands that run without yielding.
const WORDS_MAX: usize = 4_096;

#[derive(Clone, Copy)]
pub(super) enum Route {
    /// Executed by the node.
    Keyspace(&'static Spec),
    /// Executed by the port itself.
    Port(&'static PortCommand),
}

impl Route {
    /// The full name, `client|id` for a subcommand.
    pub(super) const fn name(&self) -> &'static str {
        match self {
            Self::Keyspace(spec) => spec.name,
            Self::Port(row) => row.name,
        }
    }
}

impl Connection {
    /// Checks that a command may run, and returns its route.
    ///
    /// # Errors
    /// Returns the error reply, and marks any open transaction as failed.
    pub(super) fn admit(&mut self, words: &[Bytes]) -> Result<Route, String> {
        let text = match route(words) {
            Ok(route) => match self
                .refusal(&route, words)
                .or_else(|| word_count_error(&route, words))
                .or_else(|| self.key_length_error(&route, words))
            {
                None => return Ok(route),
                Some(text) => text,
            },
            Err(text) => text,
        };
        if words.first().is_some_and(|name| name.eq_ignore_ascii_case(b"exec")) {
            self.transaction = None;
            self.watched.clear();
            let reason = text.strip_prefix("ERR ").unwrap_or(&text);
            return Err(format!("EXECABORT Transaction discarded because of: {reason}"));
        }
        if let Some(transaction) = &mut self.transaction {
            transaction.refuse();
        }
        Err(text)
    }

    fn refusal(&self, route: &Route, words: &[Bytes]) -> Option<String> {
        let row = match route {
            Route::Keyspace(_) => None,
            Route::Port(row) => Some(*row),
        };
        if !self.is_authenticated && !row.is_some_and(|row| row.has(commands::PRE_AUTH)) {
            return Some(NO_AUTH.to_owned());
        }
        if let Some(text) = self.acl_error(words) {
            return Some(text);
        }
        if self.is_subscriber_only() && !row.is_some_and(|row| row.has(commands::SUBSCRIBER)) {
            return Some(format!(
                "ERR Can't execute '{}': only (P|S)SUBSCRIBE / (P|S)UNSUBSCRIBE / PING / QUIT / RESET are allowed in \
                 this context",
                route.name()
            ));
        }
        if self.monitor.is_some() && row.is_none() {
            return Some("ERR Replica can't interact with the keyspace".to_owned());
        }
        None
    }

    fn key_length_error(&self, route: &Route, words: &[Bytes]) -> Option<String> {
        if !matches!(route, Route::Keyspace(_)) {
            return None;
        }
        Command::check_keys(words, self.key_max).err().map(|error| error.to_string())
    }

    pub(super) fn should_queue(&self, route: Route) -> bool {
        let is_unqueued = matches!(route, Route::Port(row) if row.has(commands::UNQUEUED));
        self.transaction.is_some() && !is_unqueued
    }

    /// Queues a command of `bytes` bytes.
    ///
    /// # Errors
    /// Returns the error reply if the transaction exceeds its limits.
    pub(super) fn queue(&mut self, queued: QueuedCommand, bytes: usize) -> Result<(), String> {
        let config = &self.shared.config;
        let limits = Limits {
            requests_max: config.transaction_requests_max,
            bytes_max: usize::try_from(config.transaction_bytes_max.as_u64()).unwrap_or(usize::MAX),
        };
        let Some(transaction) = &mut self.transaction else { return Ok(()) };
        transaction.push(queued, bytes, limits)
    }
}

fn word_count_error(route: &Route, words: &[Bytes]) -> Option<String> {
    let Route::Port(row) = route else { return None };
    let count = words.len();
    let name = row.name;
    (count > WORDS_MAX && !row.has(commands::MANY_ARGS))
        .then(|| format!("ERR '{name}' with {count} words exceeds limit of {WORDS_MAX}"))
}

pub(super) fn route(words: &[Bytes]) -> Result<Route, String> {
    let spec = table::resolve(words).map_err(|error| error.to_string())?;
    if spec.parse.is_some() {
        return Ok(Route::Keyspace(spec));
    }
    commands::find(spec.name).map(Route::Port).ok_or_else(|| unknown_command(words))
}
