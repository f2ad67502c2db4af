//! Executes the commands of `command/keys/database.rs`, and defines the cursor of SCAN.
//!
//! Invariant: a key that exists during a whole SCAN is returned at least once, whatever else
//! changes.

use std::sync::Arc;

use bytes::Bytes;

use crate::command::entry::DATABASES;
use crate::command::glob::Glob;
use crate::command::scan::Page;
use crate::command::{DatabaseCommand, Error, Reply};
use crate::keyspace::answer::LazyReply;
use crate::keyspace::collections::text::Text;
use crate::keyspace::collections::walk;
use crate::keyspace::expiry::deadline::Clocks;
use crate::keyspace::records::access::{Reader, Writer};
use crate::keyspace::records::deletions::DELETIONS_MAX;
use crate::keyspace::records::shards::{Database, SHARDS};

/// Attempts by `RANDOMKEY` to hit an unexpired key before it falls back to a scan.
const RANDOM_ATTEMPTS_MAX: usize = 100;

impl<'a> Reader<'a> {
    pub(crate) fn database(&self, command: &DatabaseCommand) -> Result<Reply, Error> {
        Ok(match command {
            DatabaseCommand::Keys { pattern } => self.keys(pattern).reply(),
            DatabaseCommand::Scan { page, kind } => self.scan(page, kind.as_ref()).reply(),
            DatabaseCommand::Random => Reply::bulk_or_nil(self.random_key().map(Text::bytes)),
            DatabaseCommand::Size => {
                let clocks = self.clocks_for_scan();
                Reply::count(self.current_db().map_or(0, |db| db.size(clocks).keys))
            }
            DatabaseCommand::Flush { .. } | DatabaseCommand::Swap { .. } => {
                unreachable!("a write does not reach the reader")
            }
        })
    }

    pub(crate) fn keys(&self, pattern: &Bytes) -> LazyReply {
        let pattern = pattern.clone();
        let clocks = self.clocks_for_scan();
        let shards = self.current_db().map_or(&[][..], Database::shards);
        let shards: Vec<_> = shards.iter().filter(|shard| shard.len() > 0).cloned().collect();
        let keys = shards.into_iter().flat_map(move |shard| {
            let pattern = pattern.clone();
            (0..shard.len()).map(move |pos| {
                let (key, record) = shard.get_index(pos)?;
                let is_match = record.is_live(clocks) && Glob::of_names(&pattern).matches(key);
                is_match.then(|| Reply::Bulk(key.bytes()))
            })
        });
        LazyReply::new(Reply::Array, keys)
    }

    fn current_db(&self) -> Option<&'a Database> {
        self.keyspace.databases.get(usize::from(self.database))
    }

    /// Returns the clocks for a read of all keys. Marks the read for a retry if it would hide a key
    /// that has not yet expired by the replicated clock.
    pub(crate) fn clocks_for_scan(&self) -> Clocks {
        let clocks = self.clocks();
        if self.current_db().is_some_and(|db| db.is_overdue(self.keyspace.clocks(), clocks)) {
            self.mark_overdue();
        }
        clocks
    }

    fn live_keys(&self) -> impl Iterator<Item = &'a Text> {
        let records = self.current_db().into_iter().flat_map(Database::iter);
        records.filter(|(_, record)| self.is_visible(record)).map(|(key, _)| key)
    }

    /// Returns one page of `SCAN`.
    ///
    /// The cursor's low ten bits select a shard. The other bits hold the number of its unvisited
    /// keys plus one, or 0 if it is not started. A shard is walked backwards: inserts append, and a
    /// removal only moves the last key to a lower position, so no key is missed.
    pub(crate) fn scan(&self, page: &Page, kind: Option<&Bytes>) -> LazyReply {
        const SHARD_BITS: u32 = SHARDS.trailing_zeros();
        let first = usize::try_from(page.cursor % SHARDS as u64).unwrap_or(0);
        let mut unvisited = usize::try_from(page.cursor >> SHARD_BITS).unwrap_or(0).checked_sub(1);
        let mut count = usize::try_from(page.count).unwrap_or(usize::MAX);
        let mut parts = Vec::new();
        let mut next = 0;
        let shards = self.current_db().map_or(&[][..], Database::shards);
        for (number, shard) in shards.iter().enumerate().skip(first) {
            let end = unvisited.take().unwrap_or(usize::MAX).min(shard.len());
            let start = end.saturating_sub(count);
            if start < end {
                parts.push((Arc::clone(shard), start..end));
                count = count.saturating_sub(end - start);
            }
            if start > 0 {
                next = ((start as u64 + 1) << SHARD_BITS) | number as u64;
                break;
            }
        }
        let clocks = self.clocks_for_scan();
        let pattern = page.pattern.clone();
        let kind = kind.cloned();
        let keys = parts.into_iter().flat_map(move |(shard, range)| {
            range.rev().map(move |pos| {
                let (key, record) = shard.get_index(pos)?;
                record.is_live(clocks).then(|| (key.bytes(), record.value.type_name()))
            })
        });
        let is_match = move |(key, name): &(Bytes, &str)| {
            pattern.as_ref().is_none_or(|pattern| Glob::of_names(pattern).matches(key))
                && kind.as_ref().is_none_or(|kind| kind.eq_ignore_ascii_case(name.as_bytes()))
        };
        let keys = keys.map(move |key| key.filter(&is_match).map(|(key, _)| Reply::Bulk(key)));
        walk::page(next, keys)
    }

    fn random_key(&self) -> Option<&'a Text> {
        let db = self.current_db()?;
        let mut random = self.random();
        for _ in 0..RANDOM_ATTEMPTS_MAX {
            let mut rank = random.below(db.len());
            let shard = db.shards().iter().find(|shard| {
                let is_here = rank < shard.len();
                if !is_here {
                    rank -= shard.len();
                }
                is_here
            });
            let (key, record) = shard?.get_index(rank)?;
            if self.is_visible(record) {
                return Some(key);
            }
        }
        self.live_keys().next()
    }
}

impl Writer<'_> {
    pub(crate) fn database(&mut self, command: &DatabaseCommand) -> Result<Reply, Error> {
        match command {
            DatabaseCommand::Flush { all } => {
                let numbers = if *all { 0..DATABASES } else { self.database..self.database + 1 };
                for number in numbers {
                    self.flush(number);
                }
                Ok(Reply::Ok)
            }
            DatabaseCommand::Swap { one, other } => {
                if one != other {
                    self.swap(*one, *other);
                }
                Ok(Reply::Ok)
            }
            DatabaseCommand::Keys { .. }
            | DatabaseCommand::Scan { .. }
            | DatabaseCommand::Random
            | DatabaseCommand::Size => self.reader().database(command),
        }
    }

    fn flush(&mut self, number: u8) {
        self.record_deletions(&[number]);
        if let Some(db) = self.keyspace.databases.get_mut(usize::from(number)) {
            let old = std::mem::take(db);
            self.keyspace.follows.replaced_database(number, &old, db);
            self.keyspace.removed.add_database(old);
            self.keyspace.bound.flush(number);
            self.keyspace.flush_accesses(number);
            self.keyspace.changes.record_all();
            self.keyspace.flush_unconfirmed(number);
            self.keyspace.waits.mark_database_ready(number);
        }
    }

    fn swap(&mut self, one: u8, other: u8) {
        // For `WATCH`, every key is deleted from one database and changed in the other.
        self.record_deletions(&[one, other]);
        let before = [one, other].map(|number| self.keyspace.databases.get(usize::from(number)));
        if let [Some(first), Some(second)] = before {
            self.keyspace.follows.replaced_database(one, first, second);
            self.keyspace.follows.replaced_database(other, second, first);
        }
        self.keyspace.databases.swap(usize::from(one), usize::from(other));
        self.keyspace.bound.swap(one, other);
        self.keyspace.swap_accesses(one, other);
        self.keyspace.changes.record_all();
        self.keyspace.swap_unconfirmed(one, other);
        self.keyspace.grown_streams.is_any = true;
        for number in [one, other] {
            let revision = self.keyspace.revision;
            let Some(db) = self.keyspace.databases.get_mut(usize::from(number)) else {
                continue;
            };
            db.swap_revision = revision;
            self.keyspace.waits.mark_database_ready(number);
        }
    }

    /// Records each key of `databases` as deleted, for `WATCH`. If there are too many, records one
    /// blanket deletion instead.
    fn record_deletions(&mut self, databases: &[u8]) {
        let lookup = |number: &u8| self.keyspace.databases.get(usize::from(*number));
        let count: usize = databases.iter().filter_map(lookup).map(Database::len).sum();
        let revision = self.keyspace.revision;
        if count > DELETIONS_MAX {
            self.keyspace.deletions.record_all(revision);
            return;
        }
        for number in databases {
            if let Some(db) = self.keyspace.databases.get(usize::from(*number)) {
                for (key, _) in db.iter() {
                    self.keyspace.deletions.record(*number, key, revision);
                }
            }
        }
    }
}
