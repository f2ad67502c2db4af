//! The CLIENT subcommands about other connections: LIST, INFO, KILL, UNBLOCK, PAUSE.
//!
//! LIST, KILL and UNBLOCK are cluster-wide: the command is forwarded to every other port, which
//! replies with one line per affected client. Invariant: a client that kills itself still gets the
//! reply.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use quorate_data::command::arguments::parse_integer;
use quorate_data::command::{Error, users};

use super::super::connection::Connection;
use super::super::registry::{ClientHandle, Registry};
use super::super::server::Shared;
use super::super::time_slice::TimeSlice;
use super::{PortCommand, is, word};
use crate::node::{ClientQueryHandler, Interrupt};

pub(super) const ROWS: &[PortCommand] = &[
    PortCommand::later("client|list", 0, |connection, words| Box::pin(list(connection, words))),
    PortCommand::now("client|info", 0, info),
    PortCommand::later("client|kill", 0, |connection, words| Box::pin(kill(connection, words))),
    PortCommand::later("client|unblock", 0, |connection, words| {
        Box::pin(unblock(connection, words))
    }),
    PortCommand::now("client|pause", 0, pause),
    PortCommand::now("client|unpause", 0, |connection, _| {
        connection.shared.pause.end();
        connection.ok();
    }),
];

impl ClientQueryHandler for Shared {
    fn answer<'a>(&'a self, words: &'a [Bytes]) -> BoxFuture<'a, String> {
        Box::pin(async move {
            let registry = &self.registry;
            let subcommand = word(words, 1);
            if is(subcommand, "list") {
                let clients = matching_clients(registry, words).unwrap_or_default();
                lines(&clients, &mut TimeSlice::default()).await
            } else if is(subcommand, "kill") {
                let clients =
                    Filter::from_words(words).map(|it| it.select(registry)).unwrap_or_default();
                clients.iter().for_each(|client| client.kill());
                "\n".repeat(clients.len())
            } else if is(subcommand, "unblock") {
                "\n".repeat(usize::from(unblock_local(registry, words) == Ok(Some(true))))
            } else {
                String::new()
            }
        })
    }
}

/// Forwards the command to the cluster's other ports and returns their lines.
///
/// A node that does not answer within 10 s is left out, with a warning in the log.
async fn query_other_ports(shared: &Shared, words: &[Bytes]) -> Vec<u8> {
    let bytes_max = usize::try_from(shared.config.output_max.as_u64()).unwrap_or(usize::MAX);
    shared.backend.query_other_ports(shared, words, bytes_max).await
}

/// ```text
/// CLIENT LIST [TYPE normal | master | replica | slave | pubsub] [ID id …]
/// ```
async fn list(connection: &mut Connection, words: &[Bytes]) {
    connection.update_info();
    let clients = match matching_clients(&connection.shared.registry, words) {
        Ok(clients) => clients,
        Err(text) => return connection.error(&text),
    };
    let mut all = lines(&clients, &mut connection.budget).await.into_bytes();
    let has_all_ids = is(word(words, 2), "id") && clients.len() + 3 == words.len();
    if !has_all_ids {
        all.extend(query_other_ports(&connection.shared, words).await);
    }
    connection.reply().verbatim(&all);
}

async fn lines(clients: &[Arc<ClientHandle>], budget: &mut TimeSlice) -> String {
    let mut lines = String::new();
    for client in clients {
        lines += &(client.info_line() + "\n");
        budget.spend(4).await;
    }
    lines
}

fn matching_clients(
    registry: &Registry,
    words: &[Bytes],
) -> Result<Vec<Arc<ClientHandle>>, String> {
    match words.get(2..).unwrap_or_default() {
        [] => Ok(registry.all()),
        [option, kind] if is(option, "type") => type_filter(kind)
            .map(|test| registry.all().into_iter().filter(|client| test(client)).collect()),
        [option, ids @ ..] if is(option, "id") && !ids.is_empty() => ids
            .iter()
            .map(|id| parse_id(id).ok_or_else(|| "ERR Invalid client ID".to_owned()))
            .collect::<Result<Vec<_>, _>>()
            .map(|ids| ids.into_iter().filter_map(|id| registry.find(id)).collect()),
        _ => Err(Error::Syntax.to_string()),
    }
}

fn info(connection: &mut Connection, _: &[Bytes]) {
    connection.update_info();
    let line = connection.handle.info_line() + "\n";
    connection.reply().verbatim(line.as_bytes());
}

fn parse_id(text: &[u8]) -> Option<u64> {
    parse_integer(text).and_then(|id| u64::try_from(id).ok()).filter(|id| *id > 0)
}

/// Returns a predicate for a client type. `master` and `replica` match nothing.
fn type_filter(name: &[u8]) -> Result<fn(&ClientHandle) -> bool, String> {
    if is(name, "normal") {
        Ok(|client| !client.info().is_subscribed())
    } else if is(name, "pubsub") {
        Ok(|client| client.info().is_subscribed())
    } else if is(name, "master") || is(name, "replica") || is(name, "slave") {
        Ok(|_| false)
    } else {
        Err(format!("ERR Unknown client type '{}'", String::from_utf8_lossy(name)))
    }
}

/// ```text
/// CLIENT PAUSE milliseconds [ALL | WRITE]
/// ```
/// Pauses this node's clients only. Source: <https://redis.io/commands/client-pause>, Redis 7.2.
fn pause(connection: &mut Connection, words: &[Bytes]) {
    let blocks_reads = match words.get(3..).unwrap_or_default() {
        [] => true,
        [mode] if is(mode, "all") => true,
        [mode] if is(mode, "write") => false,
        [_] => return connection.error("ERR CLIENT PAUSE mode must be WRITE or ALL"),
        _ => return connection.error(&Error::Syntax.to_string()),
    };
    match parse_integer(word(words, 2)).map(u64::try_from) {
        None => connection.error("ERR timeout is not an integer or out of range"),
        Some(Err(_)) => connection.error("ERR timeout is negative"),
        Some(Ok(millis)) => {
            connection.shared.pause.begin(Duration::from_millis(millis), blocks_reads);
            connection.ok();
        }
    }
}

/// The filters of CLIENT KILL. A client must match all that are set.
#[derive(Default)]
struct Filter {
    id: Option<u64>,
    address: Option<String>,
    local_address: Option<String>,
    kind: Option<fn(&ClientHandle) -> bool>,
    user: Option<Bytes>,
    skips_me: bool,
}

impl Filter {
    /// Parses either form of CLIENT KILL. The legacy form is just an address.
    fn from_words(words: &[Bytes]) -> Result<Self, String> {
        match words.get(2..).unwrap_or_default() {
            [address] => {
                Self::parse(&["addr".into(), address.clone(), "skipme".into(), "no".into()])
            }
            options => Self::parse(options),
        }
    }

    fn select(&self, registry: &Registry) -> Vec<Arc<ClientHandle>> {
        registry.all().into_iter().filter(|client| self.matches(client)).collect()
    }

    /// ```text
    /// [ID id] [TYPE type] [USER name] [ADDR ip:port] [LADDR ip:port] [SKIPME yes | no]
    /// ```
    fn parse(mut options: &[Bytes]) -> Result<Self, String> {
        let mut filter = Self { skips_me: true, ..Self::default() };
        while let [option, value, rest @ ..] = options {
            let text = || Some(String::from_utf8_lossy(value).into_owned());
            if is(option, "id") {
                let wrong = || "ERR client-id should be greater than 0".to_owned();
                filter.id = Some(parse_id(value).ok_or_else(wrong)?);
            } else if is(option, "type") {
                filter.kind = Some(type_filter(value)?);
            } else if is(option, "addr") {
                filter.address = text();
            } else if is(option, "laddr") {
                filter.local_address = text();
            } else if is(option, "user") {
                filter.user = Some(value.clone());
            } else if is(option, "skipme") && (is(value, "yes") || is(value, "no")) {
                filter.skips_me = is(value, "yes");
            } else {
                return Err(Error::Syntax.to_string());
            }
            options = rest;
        }
        if options.is_empty() { Ok(filter) } else { Err(Error::Syntax.to_string()) }
    }

    fn matches(&self, client: &ClientHandle) -> bool {
        self.id.is_none_or(|id| id == client.id)
            && self.address.as_ref().is_none_or(|text| *text == client.address.to_string())
            && self
                .local_address
                .as_ref()
                .is_none_or(|text| *text == client.local_address.to_string())
            && self.user.as_ref().is_none_or(|user| *user == client.info().user)
            && self.kind.is_none_or(|test| test(client))
    }
}

async fn kill(connection: &mut Connection, words: &[Bytes]) {
    let filter = match Filter::from_words(words) {
        Ok(filter) => filter,
        Err(text) => return connection.error(&text),
    };
    if let Some(name) = filter.user.as_ref().filter(|it| connection.login.users().get(it).is_none())
    {
        return connection.error(&format!("ERR No such user '{}'", users::printable(name)));
    }
    let mut clients = filter.select(&connection.shared.registry);
    // Stop at a local match: a client on another machine may have the same loopback address.
    let is_found = !clients.is_empty() && (filter.id.is_some() || filter.address.is_some());
    clients.retain(|client| !(filter.skips_me && client.id == connection.handle.id));
    clients.iter().for_each(|client| kill_client(connection, client));
    // Each client killed on another port adds one byte, a newline, to the reply.
    let others =
        if is_found { 0 } else { query_other_ports(&connection.shared, words).await.len() };
    match (words.len(), clients.len() + others) {
        (3, 0) => connection.error("ERR No such client"),
        (3, _) => connection.ok(),
        (_, count) => connection.reply().unsigned(count),
    }
}

fn kill_client(connection: &mut Connection, client: &ClientHandle) {
    if client.id == connection.handle.id { connection.is_closing = true } else { client.kill() }
}

/// ```text
/// CLIENT UNBLOCK id [TIMEOUT | ERROR]
/// ```
async fn unblock(connection: &mut Connection, words: &[Bytes]) {
    let was_blocked = match unblock_local(&connection.shared.registry, words) {
        Ok(Some(was_blocked)) => was_blocked,
        Ok(None) => !query_other_ports(&connection.shared, words).await.is_empty(),
        Err(text) => return connection.error(&text),
    };
    connection.reply().integer(i64::from(was_blocked));
}

/// Returns whether the client was blocked, or `None` if it is not connected to this port.
fn unblock_local(registry: &Registry, words: &[Bytes]) -> Result<Option<bool>, String> {
    let mode = word(words, 3);
    let mode = if words.len() > 4 {
        None
    } else if mode.is_empty() || is(mode, "timeout") {
        Some(Interrupt::Timeout)
    } else {
        is(mode, "error").then_some(Interrupt::Error)
    };
    let mode = mode.ok_or("ERR CLIENT UNBLOCK reason should be TIMEOUT or ERROR")?;
    let id = parse_integer(word(words, 2)).ok_or_else(|| Error::NotInteger.to_string())?;
    Ok(u64::try_from(id).ok().and_then(|id| registry.find(id)).map(|client| client.unblock(mode)))
}
