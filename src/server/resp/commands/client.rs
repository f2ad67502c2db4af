//! The CLIENT subcommands about the connection itself: names and replies.
//!
//! See `client_admin.rs` and `tracking.rs` for the rest. Invariant: unsupported features
//! (maintenance notifications) are refused, never confirmed.

use bytes::Bytes;
use quorate_data::command::Error;

use super::super::connection::{Connection, ReplyMode};
use super::connection::{printable, set_name};
use super::{PortCommand, help, is, parse_on_off, word};

pub(super) const ROWS: &[PortCommand] = &[
    PortCommand::now("client|id", 0, id),
    PortCommand::now("client|getname", 0, name),
    PortCommand::now("client|setname", 0, rename),
    PortCommand::now("client|setinfo", 0, set_library),
    PortCommand::now("client|no-evict", 0, exempt_from_eviction),
    PortCommand::now("client|no-touch", 0, no_touch),
    PortCommand::now("client|reply", 0, set_reply_mode),
    PortCommand::now("client|help", 0, client_help),
];

fn id(connection: &mut Connection, _: &[Bytes]) {
    let id = i64::try_from(connection.handle.id).unwrap_or(i64::MAX);
    connection.reply().integer(id);
}

fn name(connection: &mut Connection, _: &[Bytes]) {
    let name = connection.handle.info().name;
    let mut reply = connection.reply();
    if name.is_empty() { reply.nil() } else { reply.bulk(name.as_bytes()) }
}

fn rename(connection: &mut Connection, words: &[Bytes]) {
    connection.ok_or_error(set_name(connection, word(words, 2)));
}

/// ```text
/// CLIENT SETINFO LIB-NAME | LIB-VER text
/// ```
/// Source: <https://redis.io/commands/client-setinfo>, Redis 7.2.
fn set_library(connection: &mut Connection, words: &[Bytes]) {
    let attribute = word(words, 2);
    let shown = String::from_utf8_lossy(attribute);
    let is_name = is(attribute, "lib-name");
    if !is_name && !is(attribute, "lib-ver") {
        return connection.error(&format!("ERR Unrecognized option '{shown}'"));
    }
    let Some(text) = printable(word(words, 3)) else {
        return connection
            .error(&format!("ERR {shown} cannot contain spaces, newlines or special characters."));
    };
    connection.handle.update(|info| {
        *(if is_name { &mut info.library_name } else { &mut info.library_version }) = text;
    });
    connection.ok();
}

fn exempt_from_eviction(connection: &mut Connection, words: &[Bytes]) {
    match parse_on_off(word(words, 2)) {
        Some(is_on) => {
            connection.handle.update(|info| info.is_exempt_from_eviction = is_on);
            connection.ok();
        }
        None => connection.error(&Error::Syntax.to_string()),
    }
}

/// Accepted for compatibility but ignored: the client's reads still count for eviction.
fn no_touch(connection: &mut Connection, words: &[Bytes]) {
    match parse_on_off(word(words, 2)) {
        Some(_) => connection.ok(),
        None => connection.error(&Error::Syntax.to_string()),
    }
}

fn set_reply_mode(connection: &mut Connection, words: &[Bytes]) {
    let mode = word(words, 2);
    if is(mode, "on") {
        connection.reply_mode = ReplyMode::On;
        connection.ok();
    } else if is(mode, "off") {
        connection.reply_mode = ReplyMode::Off;
    } else if is(mode, "skip") {
        if connection.reply_mode == ReplyMode::On {
            connection.reply_mode = ReplyMode::SkipNext;
        }
    } else {
        connection.error(&Error::Syntax.to_string());
    }
}

fn client_help(connection: &mut Connection, _: &[Bytes]) {
    help(
        connection,
        &[
            "CLIENT <subcommand> [<arg> ...]. Subcommands are:",
            "GETNAME, SETNAME <name>, SETINFO <LIB-NAME|LIB-VER> <text>, ID, INFO",
            "    About this connection.",
            "LIST [TYPE <type> | ID <id> ...], KILL <address> | <filter> ..., UNBLOCK <id> [TIMEOUT|ERROR]",
            "    About other connections.",
            "PAUSE <milliseconds> [WRITE|ALL], UNPAUSE",
            "    Lets the clients of this node wait.",
            "REPLY <ON|OFF|SKIP>, NO-EVICT <ON|OFF>, NO-TOUCH <ON|OFF>",
            "    How this connection is served.",
            "TRACKING <ON|OFF> [REDIRECT <id>] [BCAST] [PREFIX <prefix> ...] [OPTIN] [OPTOUT] [NOLOOP], CACHING <YES|NO>, TRACKINGINFO, GETREDIR",
            "    Invalidations for a client that caches what it reads.",
        ],
    );
}
