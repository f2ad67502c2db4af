//! Looks up one key for the status page: its type, size and time to live, and which processes own
//! it.
//!
//! Never shows the value. Reads only local state, so it works without a leader.

use std::collections::BTreeMap;

use bytes::Bytes;
use quorate_data::command::entry::DATABASES;
use quorate_data::command::{Command, Operation, Reply, Request};
use serde::Serialize;

use super::{remote, rooms};
use crate::node::Node;

const LENGTH_COMMANDS: [(&str, &str); 6] = [
    ("string", "STRLEN"),
    ("list", "LLEN"),
    ("set", "SCARD"),
    ("hash", "HLEN"),
    ("zset", "ZCARD"),
    ("stream", "XLEN"),
];

#[derive(Debug, Serialize)]
struct Key {
    database: u8,
    kind: String,
    /// Time to live in milliseconds, if the key expires.
    expires_ms: Option<i64>,
    /// Number of elements, or of bytes for a string.
    length: Option<i64>,
    /// Approximate memory usage.
    bytes: Option<i64>,
    /// Number of session-bound parts of the key, by owning node.
    owners: BTreeMap<String, usize>,
}

/// The keys and the room that match a name.
#[derive(Debug, Serialize)]
pub(super) struct KeyLookup {
    name: String,
    keys: Vec<Key>,
    /// The process that hosts the Colyseus room with this id, if listed.
    room: Option<String>,
}

pub(super) async fn look_up(node: &Node, name: String) -> KeyLookup {
    let key = Bytes::from(name.clone());
    let mut keys = Vec::new();
    for database in 0..DATABASES {
        let commands = [&["TYPE"][..], &["PTTL"], &["MEMORY", "USAGE"]];
        let [kind, ttl, bytes] = &read_local(node, database, &key, &commands).await[..] else {
            continue;
        };
        let Reply::Status(kind) = kind else { continue };
        if *kind == "none" {
            continue;
        }
        let length =
            LENGTH_COMMANDS.iter().find(|(of, _)| of == kind).map(|(_, command)| [*command]);
        let length = match &length {
            Some(length) => {
                read_local(node, database, &key, &[&length[..]]).await.first().and_then(number)
            }
            None => None,
        };
        keys.push(Key {
            database,
            kind: (*kind).to_owned(),
            expires_ms: number(ttl).filter(|ttl| *ttl >= 0),
            length,
            bytes: number(bytes),
            owners: node.owners_of_key(database, &key),
        });
    }
    let room = rooms::process_of(node, &key);
    KeyLookup { name, keys, room }
}

/// Runs `commands` on `key` against local state, skipping any that fail to parse.
async fn read_local(
    node: &Node,
    database: u8,
    key: &Bytes,
    commands: &[&[&'static str]],
) -> Vec<Reply> {
    let request = |words: &&[&'static str]| {
        let words = words.iter().map(|word| Bytes::from_static(word.as_bytes()));
        let words: Vec<_> = words.chain([key.clone()]).collect();
        Some(Request::One(Operation::new(database, Command::parse(&words).ok()?)))
    };
    let requests: Vec<_> = commands.iter().filter_map(request).collect();
    remote::read(node, &requests).await
}

const fn number(reply: &Reply) -> Option<i64> {
    if let Reply::Integer(number) = reply { Some(*number) } else { None }
}
