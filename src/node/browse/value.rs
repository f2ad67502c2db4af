//! Describes one key, and reads its value in pages.
//!
//! It uses the commands that a Redis client would use, so a page costs no more than they do. A
//! value that changes between two pages can show an element twice, or not at all.

use std::collections::BTreeMap;

use bytes::Bytes;
use quorate_data::command::entry::DATABASES;
use quorate_data::command::{Command, Operation, Reply, Request};
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

use super::{text_of, whole_characters};
use crate::node::calls::queries::Query;
use crate::node::calls::reads::Freshness;
use crate::node::{Error, Node};

const PAGE_ELEMENTS: usize = 100;
/// The size of a page of a string.
const PAGE_BYTES: usize = 16 * 1024;
/// How much of one element is shown.
const ELEMENT_BYTES_MAX: usize = 4 * 1024;

/// The query for one key. Its answer is `None` if the key does not exist.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct ReadKey {
    pub(crate) database: u8,
    pub(crate) key: Bytes,
    /// Where the page of the value begins: empty, or the `next` of the page before it. `None` leaves
    /// the value out.
    pub(crate) cursor: Option<String>,
}

#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Key {
    pub(crate) name: String,
    pub(crate) kind: String,
    /// The time to live in milliseconds, if the key expires.
    pub(crate) expires_ms: Option<i64>,
    /// The number of elements, or of bytes for a string.
    pub(crate) length: Option<i64>,
    /// The approximate use of memory.
    pub(crate) bytes: Option<i64>,
    /// The number of the key's bound parts, by the name of their owner.
    pub(crate) owners: BTreeMap<String, usize>,
    pub(crate) page: Option<Page>,
}

#[derive(Debug, Default, Serialize, Deserialize)]
pub(crate) struct Page {
    /// One row for each element, with one or two columns.
    pub(crate) rows: Vec<Vec<String>>,
    /// The cursor of the next page, if there is one.
    pub(crate) next: Option<String>,
}

impl Query for ReadKey {
    type Answer = Option<Key>;

    async fn run(&self, node: &Node, deadline: Instant) -> Result<Option<Key>, Error> {
        let reader = KeyReader { node, query: self, deadline };
        let Reply::Status(kind) = reader.read("TYPE", &[]).await else { return Ok(None) };
        let length_command = match kind {
            "string" => "STRLEN",
            "list" => "LLEN",
            "set" => "SCARD",
            "hash" => "HLEN",
            "zset" => "ZCARD",
            "stream" => "XLEN",
            _ => return Ok(None),
        };
        let page = match &self.cursor {
            Some(cursor) => Some(Box::pin(reader.page(kind, cursor)).await),
            None => None,
        };
        Ok(Some(Key {
            name: text_of(&self.key, ELEMENT_BYTES_MAX),
            kind: kind.to_owned(),
            expires_ms: number(&reader.read("PTTL", &[]).await).filter(|ttl| *ttl >= 0),
            length: number(&reader.read(length_command, &[]).await),
            bytes: number(&reader.read("MEMORY USAGE", &[]).await),
            owners: node.owners_of_key(self.database.min(DATABASES - 1), &self.key),
            page,
        }))
    }
}

struct KeyReader<'a> {
    node: &'a Node,
    query: &'a ReadKey,
    deadline: Instant,
}

impl KeyReader<'_> {
    /// Runs a command on the key in the local state. Returns nil if the arguments are invalid.
    async fn read(&self, command: &'static str, arguments: &[&(dyn ToString + Sync)]) -> Reply {
        let ReadKey { database, key, .. } = self.query;
        let words = command.split(' ').map(Bytes::from).chain([key.clone()]);
        let words: Vec<_> = words.chain(arguments.iter().map(|it| it.to_string().into())).collect();
        let Some(command) = Command::parse(&words).ok().filter(|_| *database < DATABASES) else {
            return Reply::Nil;
        };
        let requests = [Request::One(Operation::new(*database, command))];
        let reader = self.node.0.copy.reader(false);
        let found = Box::pin(reader.read(&requests, Freshness::Unconfirmed, self.deadline)).await;
        found.ok().and_then(|mut it| it.replies.pop()).unwrap_or(Reply::Nil)
    }

    async fn page(&self, kind: &str, cursor: &str) -> Page {
        let from = cursor.parse::<u32>().map_or(0, |from| from as usize);
        match kind {
            "string" => {
                // A few more bytes tell whether the string goes on, and where a character ends.
                let reply = self.read("GETRANGE", &[&from, &(from + PAGE_BYTES + 3)]).await;
                let Reply::Bulk(bytes) = reply else { return Page::default() };
                let shown = whole_characters(&bytes, PAGE_BYTES);
                let next = (shown.len() < bytes.len()).then(|| (from + shown.len()).to_string());
                Page { rows: vec![vec![text_of(shown, PAGE_BYTES)]], next }
            }
            "list" => {
                let reply = self.read("LRANGE", &[&from, &(from + PAGE_ELEMENTS)]).await;
                let row = |(at, item): (usize, &Reply)| vec![at.to_string(), cell(item)];
                let rows = (from..).zip(items(&reply)).map(row).collect();
                Page::of(rows, |_| (from + PAGE_ELEMENTS).to_string())
            }
            "zset" => {
                let last = from + PAGE_ELEMENTS;
                let reply = self.read("ZRANGE", &[&from, &last, &"WITHSCORES"]).await;
                Page::of(rows_of(items(&reply), 2), |_| last.to_string())
            }
            "stream" => {
                let start = if cursor.is_empty() { "-" } else { cursor };
                let count = PAGE_ELEMENTS + 1;
                let reply = self.read("XRANGE", &[&start, &"+", &"COUNT", &count]).await;
                let rows = items(&reply).iter().map(|it| items(it).iter().map(cell).collect());
                Page::of(rows.collect(), |row| row.first().cloned().unwrap_or_default())
            }
            _ => {
                let (command, columns) = if kind == "set" { ("SSCAN", 1) } else { ("HSCAN", 2) };
                let start = if cursor.is_empty() { "0" } else { cursor };
                let reply = self.read(command, &[&start, &"COUNT", &PAGE_ELEMENTS]).await;
                let [next, found] = items(&reply) else { return Page::default() };
                let next = Some(cell(next)).filter(|next| next != "0");
                Page { rows: rows_of(items(found), columns), next }
            }
        }
    }
}

impl Page {
    /// Makes a page from up to one row too many, of which `cursor_of` makes the next cursor.
    fn of(mut rows: Vec<Vec<String>>, cursor_of: impl Fn(&[String]) -> String) -> Self {
        let next = rows.get(PAGE_ELEMENTS).map(|row| cursor_of(row));
        rows.truncate(PAGE_ELEMENTS);
        Self { rows, next }
    }
}

fn items(reply: &Reply) -> &[Reply] {
    if let Reply::Array(items) | Reply::Set(items) | Reply::Map(items) | Reply::Pairs(items) = reply
    {
        items
    } else {
        &[]
    }
}

fn rows_of(items: &[Reply], columns: usize) -> Vec<Vec<String>> {
    items.chunks(columns).map(|row| row.iter().map(cell).collect()).collect()
}

/// Returns an element as text. The fields of a stream's entry get a line each.
fn cell(reply: &Reply) -> String {
    if let Reply::Bulk(bytes) = reply {
        return text_of(bytes, ELEMENT_BYTES_MAX);
    }
    if let Reply::Double(score) = reply {
        return score.to_string();
    }
    let mut text = String::new();
    let mut fields = items(reply).chunks(2);
    while text.len() < ELEMENT_BYTES_MAX
        && let Some([field, value]) = fields.next()
    {
        text += &format!("{}: {}\n", cell(field), cell(value));
    }
    if fields.len() > 0 {
        text += &format!("… ({} more fields)\n", fields.len());
    }
    text.pop();
    text
}

const fn number(reply: &Reply) -> Option<i64> {
    if let Reply::Integer(number) = reply { Some(*number) } else { None }
}
