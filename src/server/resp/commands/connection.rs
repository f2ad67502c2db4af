//! PING, HELLO, AUTH, SELECT and other commands about the connection itself.
//!
//! Invariant: as in Redis, a failed HELLO or AUTH changes nothing.

use bytes::Bytes;
use quorate_data::command::Error;
use quorate_data::command::arguments::parse_integer;
use quorate_data::resp::Version;

use super::super::binding::parse_bind;
use super::super::connection::Connection;
use super::super::server::REDIS_VERSION;
use super::super::transaction::parse_database;
use super::cluster::mode;
use super::{PRE_AUTH, PortCommand, SUBSCRIBER, UNQUEUED, is, word};

pub(super) const ROWS: &[PortCommand] = &[
    PortCommand::now("ping", SUBSCRIBER, ping),
    PortCommand::now("echo", 0, echo),
    PortCommand::later("hello", PRE_AUTH, |connection, words| Box::pin(hello(connection, words))),
    PortCommand::later("auth", PRE_AUTH, |connection, words| Box::pin(auth(connection, words))),
    PortCommand::now("select", 0, select),
    PortCommand::now("quorate.bind", 0, bind),
    PortCommand::now("quit", PRE_AUTH | SUBSCRIBER | UNQUEUED, quit),
    PortCommand::now("reset", PRE_AUTH | SUBSCRIBER | UNQUEUED, reset),
];

fn ping(connection: &mut Connection, words: &[Bytes]) {
    if words.len() > 2 {
        return connection.error(&Error::WrongArity("ping".to_owned()).to_string());
    }
    let is_subscriber = connection.is_subscriber_only();
    let mut reply = connection.reply();
    match words.get(1) {
        _ if is_subscriber => {
            reply.array(2);
            reply.bulk(b"pong");
            reply.bulk(word(words, 1));
        }
        Some(text) => reply.bulk(text),
        None => reply.status("PONG"),
    }
}

fn echo(connection: &mut Connection, words: &[Bytes]) {
    connection.reply().bulk(word(words, 1));
}

/// ```text
/// HELLO [2 | 3 [AUTH user password] [SETNAME name]]
/// ```
/// Source: <https://redis.io/commands/hello>, Redis 7.2.
async fn hello(connection: &mut Connection, words: &[Bytes]) {
    match apply_hello(connection, words).await {
        Ok(()) => write_hello_reply(connection),
        Err(text) => connection.error(&text),
    }
}

async fn apply_hello(connection: &mut Connection, words: &[Bytes]) -> Result<(), String> {
    let version = match words.get(1).map(|word| parse_integer(word)) {
        None => connection.version,
        Some(Some(2)) => Version::Resp2,
        Some(Some(3)) => Version::Resp3,
        Some(Some(_)) => return Err("NOPROTO unsupported protocol version".to_owned()),
        Some(None) => {
            return Err("ERR Protocol version is not an integer or out of range".to_owned());
        }
    };
    let mut rest = words.get(2..).unwrap_or_default();
    let mut login = None;
    let mut new_name = None;
    while let Some((option, after)) = rest.split_first() {
        rest = match after {
            [user, password, after @ ..] if is(option, "auth") => {
                login = Some((user, password));
                after
            }
            [name, after @ ..] if is(option, "setname") => {
                new_name = Some(parse_name(name)?);
                after
            }
            _ => {
                let option = String::from_utf8_lossy(option);
                return Err(format!("ERR Syntax error in HELLO option '{option}'"));
            }
        };
    }
    if let Some((user, password)) = login {
        connection.log_in(user, password).await?;
    }
    if !connection.is_authenticated {
        return Err(
            "NOAUTH HELLO must be called with the client already authenticated, otherwise the HELLO <proto> AUTH <user> \
             <pass> option can be used to authenticate the client and select the RESP protocol version at the same time"
                .to_owned(),
        );
    }
    if let Some(name) = new_name {
        connection.handle.update(|info| info.name = name);
    }
    connection.version = version;
    Ok(())
}

fn write_hello_reply(connection: &mut Connection) {
    let id = connection.handle.id;
    let mode = mode(&connection.shared.config);
    let mut reply = connection.reply();
    reply.map(7);
    reply.field("server", "redis");
    reply.field("version", REDIS_VERSION);
    reply.unsigned_field("proto", if reply.version() == Version::Resp3 { 3_u8 } else { 2 });
    reply.unsigned_field("id", id);
    reply.field("mode", mode);
    reply.field("role", "master");
    reply.bulk(b"modules");
    reply.array(0);
}

async fn auth(connection: &mut Connection, words: &[Bytes]) {
    let result = match words {
        [_, password] => connection.log_in_as_default(password).await,
        [_, user, password] => connection.log_in(user, password).await,
        _ => Err(Error::Syntax.to_string()),
    };
    connection.ok_or_error(result);
}

/// Sets the connection's name. An empty name clears it.
pub(super) fn set_name(connection: &Connection, name: &[u8]) -> Result<(), String> {
    let name = parse_name(name)?;
    connection.handle.update(|info| info.name = name);
    Ok(())
}

fn parse_name(name: &[u8]) -> Result<String, &'static str> {
    printable(name).ok_or("ERR Client names cannot contain spaces, newlines or special characters.")
}

pub(super) fn printable(text: &[u8]) -> Option<String> {
    const LEN_MAX: usize = 1024;
    let is_valid = text.len() <= LEN_MAX && text.iter().all(u8::is_ascii_graphic);
    is_valid.then(|| String::from_utf8_lossy(text).into_owned())
}

fn select(connection: &mut Connection, words: &[Bytes]) {
    if parse_integer(word(words, 1)).is_none() {
        return connection.error(&Error::NotInteger.to_string());
    }
    match parse_database(words) {
        Some(database) => {
            connection.database = database;
            connection.ok();
        }
        None => connection.error(&Error::DatabaseOutOfRange.to_string()),
    }
}

/// ```text
/// QUORATE.BIND <ON | OFF> [CONNECTION | NODE]
/// ```
/// Binds later writes to the lifetime of the connection or, with NODE, of the node. OFF reverts to
/// the configured patterns. Earlier writes are unaffected. A bound XREADGROUP, XCLAIM or XAUTOCLAIM
/// binds the consumer; see `src/data/keyspace/bound/consumer.rs`.
fn bind(connection: &mut Connection, words: &[Bytes]) {
    match parse_bind(words) {
        Ok(bind_to) => {
            connection.binder.bind_to = bind_to;
            connection.ok();
        }
        Err(error) => connection.error(&error.to_string()),
    }
}

fn quit(connection: &mut Connection, _: &[Bytes]) {
    connection.is_closing = true;
    connection.ok();
}

fn reset(connection: &mut Connection, _: &[Bytes]) {
    connection.reset();
    connection.reply().status("RESET");
}
