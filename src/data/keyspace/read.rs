//! Executes reads, and decides when a read treats a key as expired.
//!
//! A pending entry may still extend a deadline that has passed by the leader's clock. A read that
//! hides data by that clock alone is therefore flagged as *overdue*, and the caller retries it
//! after a later entry. Invariant: an unflagged reply agrees with the log.

use bytes::Bytes;
use quorate_base::time::Timestamp;
use std::cell::RefCell;

use super::answer::Answer;
use super::eviction::access_stats::is_access;
use super::expiry::deadline::Clocks;
use super::hashes::fields::Hash;
use super::random::Random;
use super::records::access::{ReadContext, Reader};
use super::records::value::Collection as _;
use super::{KeyStats, Keyspace, Notification, What};
use crate::command::{Command, Operation, Reply, Request};

/// Side results of a read: the keys it missed, and whether it must be retried.
#[derive(Debug, Default)]
pub struct Seen {
    /// The keys that were not found. `None` disables their collection.
    pub misses: Option<Vec<Notification>>,
    /// Whether the read hid a key that has expired by the leader's clock but not yet by the
    /// replicated one. If so, repeat the read after a newer entry has been applied.
    pub is_overdue: bool,
}

impl Keyspace {
    /// Answers a read-only command. `at` is the leader's clock when the read was confirmed; it
    /// decides which keys have expired and what their TTLs are.
    #[must_use]
    pub fn read(&self, at: Timestamp, operation: &Operation) -> Reply {
        self.answer_one(at, operation, None).reply()
    }

    fn answer_one(
        &self,
        at: Timestamp,
        operation: &Operation,
        context: Option<&ReadContext>,
    ) -> Answer {
        let database = operation.database;
        let at = at.max(self.now);
        if usize::from(operation.database) >= self.databases.len() {
            return Reply::from(crate::command::Error::DatabaseOutOfRange).into();
        }
        Reader { keyspace: self, database, at, context }.answer(&operation.command)
    }

    /// Answers a read-only request atomically. Appends keys that are not found to `misses`.
    pub fn read_request(
        &self,
        at: Timestamp,
        request: &Request,
        misses: Option<&mut Vec<Notification>>,
    ) -> Reply {
        let mut seen = Seen { misses: misses.is_some().then(Vec::new), is_overdue: false };
        let answer = self.answer(at, request, &mut seen);
        if let Some((misses, new_misses)) = misses.zip(seen.misses) {
            misses.extend(new_misses);
        }
        answer.reply()
    }

    /// Like [`Self::read_request`], but lets the caller finish a large reply without the keyspace.
    ///
    /// If this sets [`Seen::is_overdue`], do not send the answer to a client: an entry in flight
    /// may still extend the hidden key's deadline.
    pub fn answer(&self, at: Timestamp, request: &Request, seen: &mut Seen) -> Answer {
        self.answer_seeded(at, request, seen, 0)
    }

    /// Like [`Self::answer`], with `rng_seed` varying the random replies for the same state.
    pub fn answer_seeded(
        &self,
        at: Timestamp,
        request: &Request,
        seen: &mut Seen,
        rng_seed: u64,
    ) -> Answer {
        self.answer_counted(at, request, seen, rng_seed, &mut KeyStats::default())
    }

    /// Like [`Self::answer_seeded`], but also adds hits and misses to `stats`.
    pub fn answer_counted(
        &self,
        at: Timestamp,
        request: &Request,
        seen: &mut Seen,
        rng_seed: u64,
        stats: &mut KeyStats,
    ) -> Answer {
        let mut random = Random::new(rng_seed);
        let mut read = |operation: &Operation| {
            let wants_misses = seen.misses.is_some();
            let misses = wants_misses.then(RefCell::default);
            let rng_seed = random.bits();
            let is_access = is_access(&operation.command);
            let context = ReadContext { misses, rng_seed, is_access, ..ReadContext::default() };
            let answer = self.answer_one(at, operation, Some(&context));
            seen.is_overdue |= context.is_overdue.get();
            *stats += context.stats.get();
            if let Some((misses, missed)) = seen.misses.as_mut().zip(context.misses) {
                let database = operation.database;
                let what = What::Miss;
                let missed = missed.into_inner().into_iter();
                misses.extend(missed.map(|key| Notification { database, key, what }));
            }
            answer
        };
        match request {
            Request::One(operation) => read(operation),
            Request::Transaction { watched, operations } => {
                if self.is_any_changed(watched) {
                    return Reply::NilArray.into();
                }
                Answer::transaction(operations.iter().map(read))
            }
        }
    }

    /// Returns a hash to read outside the state's lock, or `None` if it or any field has a
    /// deadline.
    pub fn persistent_hash(&self, database: u8, key: &[u8]) -> Option<Hash> {
        let record = self.databases.get(usize::from(database))?.get(key)?;
        let hash = Hash::of(&record.value)?;
        (record.deadline().is_none() && !hash.has_deadlines()).then(|| hash.clone())
    }

    /// Returns up to `limit` keys that end with `suffix` and have something bound, each with its
    /// database, in no order. Cost: O(bound keys).
    pub fn bound_keys_ending_with(&self, suffix: &[u8], limit: usize) -> Vec<(u8, Bytes)> {
        let databases = (0..=u8::MAX).zip(self.bound.databases());
        let keys = databases.flat_map(|(database, shards)| {
            shards.iter().flat_map(|shard| shard.keys()).map(move |key| (database, key))
        });
        let found = keys.filter(|(_, key)| key.ends_with(suffix)).take(limit);
        found.map(|(database, key)| (database, Bytes::copy_from_slice(key))).collect()
    }

    /// Returns `true` if any of `keys` or their fields has expired by `at` but is not removed yet.
    /// `WATCH` waits for the removal, which would otherwise count as a change.
    #[must_use]
    pub fn has_overdue(&self, at: Timestamp, database: u8, keys: &[Bytes]) -> bool {
        let clocks = Clocks { steady: at.max(self.now), ..self.clocks() };
        let db = self.databases.get(usize::from(database));
        let records = keys.iter().filter_map(|key| db?.get(key));
        let mut deadlines = records.flat_map(|record| {
            record.deadline().into_iter().chain(record.value.first_due().into_iter().flatten())
        });
        deadlines.any(|deadline| clocks.has_passed(deadline))
    }
}

impl Reader<'_> {
    pub(super) fn command(&self, command: &Command) -> Reply {
        if command.is_write() {
            return crate::command::Error::text("ERR a read cannot carry a command that writes")
                .into();
        }
        Reply::from_result(match command {
            Command::String(command) => self.string(command),
            Command::Counter(command) => self.counter(command),
            Command::Key(command) => self.key(command),
            Command::Expire(command) => self.expire(command),
            Command::Database(command) => self.database(command),
            Command::Inspect(command) => self.inspect(command),
            Command::Set(command) => self.set(command),
            Command::Hash(command) => self.hash(command),
            Command::List(command) => self.list(command),
            Command::SortedSet(command) => self.sorted_set(command),
            Command::Script(command) => self.script(command),
            Command::Bits(command) => self.bits(command),
            Command::Sort(command) => self.sort(command),
            Command::Stream(command) => self.stream(command),
            Command::Bound(_)
            | Command::Bridge(_)
            | Command::Cluster(_)
            | Command::Publish(_)
            | Command::Claim(_) => {
                unreachable!("a write does not reach the reader")
            }
        })
    }
}
