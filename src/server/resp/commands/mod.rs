//! The commands that the Redis port answers itself.
//!
//! Maps each name to its permissions and its handler. `command/port.rs` has the arity and flags,
//! and `admit.rs` decides whether a command may run. Invariant: each command of `command/port.rs`
//! has one row here, and each row here is a command or subcommand there.

mod acl;
mod catalogue;
mod client;
mod client_admin;
mod cluster;
mod connection;
mod info;
mod pubsub;
mod saving;
mod sentinel;
mod server;
mod settings;
mod subscriber;
mod tracking;
mod transaction;

use std::sync::OnceLock;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use quorate_net::pubsub::Kind;

pub(super) use self::saving::SyncOptions;
pub(super) use self::settings::InertSettings;
use super::connection::Connection;

/// May run before authentication.
pub(super) const PRE_AUTH: u8 = 1;
/// May run on a subscribed RESP2 connection.
pub(super) const SUBSCRIBER: u8 = 2;
/// Runs immediately inside MULTI instead of being queued.
pub(super) const UNQUEUED: u8 = 4;

/// Accepts any number of words, because the handler yields while processing them.
pub(super) const MANY_ARGS: u8 = 8;

/// A command or subcommand that the port executes.
pub(super) struct PortCommand {
    /// The name in lower case; `client|id` for a subcommand.
    pub(super) name: &'static str,
    flags: u8,
    pub(super) run: Handler,
}

#[derive(Clone, Copy)]
pub(super) enum Handler {
    Immediate(fn(&mut Connection, &[Bytes])),
    /// May wait, typically for the node.
    Async(for<'a> fn(&'a mut Connection, &'a [Bytes]) -> BoxFuture<'a, ()>),
    Publish(Kind),
    /// Sends a request to a responder, and blocks until its reply.
    Request,
}

impl PortCommand {
    const fn now(name: &'static str, flags: u8, run: fn(&mut Connection, &[Bytes])) -> Self {
        Self { name, flags, run: Handler::Immediate(run) }
    }

    const fn later(
        name: &'static str,
        flags: u8,
        run: for<'a> fn(&'a mut Connection, &'a [Bytes]) -> BoxFuture<'a, ()>,
    ) -> Self {
        Self { name, flags, run: Handler::Async(run) }
    }

    pub(super) const fn has(&self, flag: u8) -> bool {
        self.flags & flag != 0
    }

    /// Runs the command and writes its reply. `Publish` and `Request` get here only inside EXEC.
    pub(super) async fn run(&self, connection: &mut Connection, words: &[Bytes]) {
        match self.run {
            Handler::Immediate(run) => run(connection, words),
            Handler::Async(run) => run(connection, words).await,
            Handler::Publish(kind) => pubsub::publish(connection, kind, words).await,
            Handler::Request => connection.error("ERR a request cannot wait inside a transaction"),
        }
    }
}

const GROUPS: &[&[PortCommand]] = &[
    acl::ROWS,
    connection::ROWS,
    client::ROWS,
    client_admin::ROWS,
    server::ROWS,
    saving::ROWS,
    info::ROWS,
    settings::ROWS,
    catalogue::ROWS,
    cluster::ROWS,
    sentinel::ROWS,
    pubsub::ROWS,
    subscriber::ROWS,
    tracking::ROWS,
    transaction::ROWS,
];

fn rows() -> &'static hashbrown::HashMap<&'static str, &'static PortCommand> {
    static ROWS: OnceLock<hashbrown::HashMap<&'static str, &'static PortCommand>> = OnceLock::new();
    ROWS.get_or_init(|| GROUPS.iter().copied().flatten().map(|row| (row.name, row)).collect())
}

pub(super) fn find(name: &str) -> Option<&'static PortCommand> {
    rows().get(name).copied()
}

fn word(words: &[Bytes], at: usize) -> &[u8] {
    words.get(at).map_or(&[], |word| word)
}

const fn is(word: &[u8], keyword: &str) -> bool {
    word.eq_ignore_ascii_case(keyword.as_bytes())
}

fn parse_on_off(word: &[u8]) -> Option<bool> {
    if is(word, "on") { Some(true) } else { is(word, "off").then_some(false) }
}

fn help(connection: &mut Connection, lines: &[&str]) {
    let mut reply = connection.reply();
    reply.array(lines.len());
    for line in lines {
        reply.status(line);
    }
}

#[cfg(test)]
mod tests {
    use quorate_data::command::table;

    use super::*;

    #[test]
    fn handlers_match_the_command_table() {
        for spec in table::all() {
            let subcommands: Vec<_> = table::subcommands(spec.name).collect();
            let is_container = !subcommands.is_empty() && spec.name != "command";
            let rows = subcommands.into_iter().chain((!is_container).then_some(spec));
            for spec in rows.filter(|spec| spec.parse.is_none()) {
                assert!(find(spec.name).is_some(), "no row for {}", spec.name);
            }
        }
        assert_eq!(rows().len(), GROUPS.iter().map(|group| group.len()).sum::<usize>());
        for row in rows().values() {
            assert!(table::find(row.name.as_bytes()).is_some(), "{} is in no table", row.name);
        }
    }
}
