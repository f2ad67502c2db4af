//! Sums up the keys under a prefix by their next part, with their number and their size.
//!
//! A part ends at a separator such as `:`. Keys that differ in too many ways after their next byte,
//! such as `user:1`, `user:2` and so on, form one group for that byte instead. So one pass with
//! bounded memory gives exact sums, however the keys are named.
//!
//! Invariants: each matching key is in exactly one row; the keys of a group are exactly the matching
//! keys that begin with its name; the pass runs on another thread, and holds no lock of the state.

use bytes::Bytes;
use memchr::memmem::Finder;
use quorate_base::ordered::{ColdSort, OrdMap};
use quorate_base::task;
use quorate_cluster::Consensus;
use quorate_data::keyspace::{AllKeys, KeySize};
use serde::{Deserialize, Serialize};
use tokio::sync::Semaphore;
use tokio::time::Instant;

use super::patterns::{Pattern, Patterns, SEPARATORS};
use super::text_of;
use crate::node::calls::queries::Query;
use crate::node::{Error, Node};

/// How many rows the keys with the same next byte may have before they become one.
const ROWS_PER_BYTE_MAX: usize = 100;
pub(crate) const PAGE_ROWS: usize = 100;
const LABEL_BYTES_MAX: usize = 200;

/// Lets the operators of a process occupy only one core.
static PASSES: Semaphore = Semaphore::const_new(1);

/// The query for one page of rows, the largest first.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct ListKeys {
    /// `None` stands for all databases.
    pub(crate) database: Option<u8>,
    pub(crate) prefix: Bytes,
    /// Text that a key must contain anywhere.
    pub(crate) find: Bytes,
    /// The number of rows to skip.
    pub(crate) from: usize,
}

#[derive(Debug, Default, Serialize, Deserialize)]
pub(crate) struct Listing {
    /// The number and the size of all matching keys.
    pub(crate) keys: u64,
    pub(crate) bytes: u64,
    /// The number of rows on all pages.
    pub(crate) row_count: usize,
    pub(crate) rows: Vec<Row>,
    /// The largest patterns among all matching keys.
    pub(crate) patterns: Vec<Pattern>,
}

/// One key, or a group of keys.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Row {
    pub(crate) database: u8,
    /// The key, or the prefix of the group.
    pub(crate) name: Vec<u8>,
    pub(crate) keys: u64,
    pub(crate) bytes: u64,
    /// The type of the values, if all have the same.
    pub(crate) kind: Option<String>,
}

impl Row {
    fn of(key: &KeySize<'_>) -> Self {
        let KeySize { database, key, kind, bytes } = *key;
        Self { database, name: key.to_vec(), keys: 1, bytes, kind: Some(kind.to_owned()) }
    }

    fn add(&mut self, key: &KeySize<'_>) {
        let common = self.name.iter().zip(key.key).take_while(|(one, other)| one == other).count();
        self.name.truncate(common);
        self.keys += 1;
        self.bytes = self.bytes.saturating_add(key.bytes);
        self.kind.take_if(|kind| kind != key.kind);
    }

    /// Returns the name as text. That of a group ends with `*`.
    pub(crate) fn label(&self) -> String {
        text_of(&self.name, LABEL_BYTES_MAX) + if self.keys > 1 { "*" } else { "" }
    }
}

/// The keys of one database that have the same byte after the prefix.
struct Bucket {
    all: Row,
    /// The rows by their next part, or `None` once there are too many.
    parts: Option<hashbrown::HashMap<Vec<u8>, Row>>,
}

impl Bucket {
    fn new(key: &KeySize<'_>, part: &[u8]) -> Self {
        Self { all: Row::of(key), parts: Some([(part.to_vec(), Row::of(key))].into()) }
    }

    fn add(&mut self, key: &KeySize<'_>, rest: &[u8]) {
        self.all.add(key);
        let Some(parts) = &mut self.parts else { return };
        let part = next_part(rest);
        if let Some(row) = parts.get_mut(part) {
            row.add(key);
        } else if parts.len() < ROWS_PER_BYTE_MAX {
            parts.insert(part.to_vec(), Row::of(key));
        } else {
            self.parts = None;
        }
    }

    fn into_rows(self) -> Vec<Row> {
        let Some(parts) = self.parts else { return vec![self.all] };
        let mut rows: Vec<_> = parts.into_values().collect();
        // `user:10` and `user:11` are named `user:`, and not `user:1`.
        for row in rows.iter_mut().filter(|row| row.keys > 1) {
            let last = row.name.iter().rposition(|byte| SEPARATORS.contains(byte));
            row.name.truncate(last.map_or(usize::MAX, |at| at + 1));
        }
        rows
    }
}

/// Returns the bytes up to and including the first separator, or all of them.
fn next_part(rest: &[u8]) -> &[u8] {
    rest.split_inclusive(|byte| SEPARATORS.contains(byte)).next().unwrap_or_default()
}

impl ListKeys {
    /// Runs the query on the node's copy. Returns `None` if the runtime is shutting down.
    pub(in crate::node) async fn run_on(self, consensus: &Consensus) -> Option<Listing> {
        let turn = PASSES.acquire().await.ok()?;
        let keys = consensus.all_keys();
        let pass = task::spawn_blocking(move || {
            let _turn = turn;
            self.list(keys)
        });
        pass.await.ok()
    }

    fn list(&self, keys: AllKeys) -> Listing {
        let finder = Finder::new(&self.find);
        let mut buckets = OrdMap::<_, Bucket>::new();
        let mut patterns = Patterns::default();
        keys.for_each(self.database, &mut |key| {
            let Some(rest) = key.key.strip_prefix(&self.prefix[..]) else { return };
            if finder.find(key.key).is_none() {
                return;
            }
            patterns.add(key);
            let place = (key.database, rest.first().copied());
            match buckets.get_mut(&place) {
                Some(bucket) => bucket.add(key, rest),
                None => drop(buckets.insert(place, Bucket::new(key, next_part(rest)))),
            }
        });
        let mut rows: Vec<_> = buckets.into_values().flat_map(Bucket::into_rows).collect();
        rows.cold_sort_by(|one, other| {
            let by_name = || (one.database, &one.name).cmp(&(other.database, &other.name));
            other.bytes.cmp(&one.bytes).then_with(by_name)
        });
        Listing {
            keys: rows.iter().map(|row| row.keys).sum(),
            bytes: rows.iter().map(|row| row.bytes).sum(),
            row_count: rows.len(),
            patterns: patterns.largest(),
            rows: rows.into_iter().skip(self.from).take(PAGE_ROWS).collect(),
        }
    }
}

impl Query for ListKeys {
    type Answer = Listing;

    async fn run(&self, node: &Node, _: Instant) -> Result<Listing, Error> {
        self.clone().run_on(node.consensus()).await.ok_or(Error::Stopped)
    }
}
