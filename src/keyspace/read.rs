//! Executes reads, and decides when a read treats a key as expired.
//!
//! A pending entry may still extend a deadline that has passed by the leader's clock. So a read
//! notes when it hides something by that clock alone. Its caller then waits for a later entry and
//! reads again. Invariant: a reply without such a note agrees with the log.

use std::cell::RefCell;
use std::sync::Arc;

use bytes::Bytes;

use super::answer::Answer;
use super::eviction::access_stats::is_access;
use super::expiry::deadline::Clocks;
use super::hashes::fields::Hash;
use super::random::Random;
use super::records::access::{ReadContext, Reader};
use super::records::value::Collection as _;
use super::{KeyStats, Keyspace, Notification, What};
use crate::command::{Command, Operation, Reply, Request};
use crate::time::Timestamp;

/// What a read came across, beside its reply.
#[derive(Debug, Default)]
pub struct Seen {
    /// Keys that it looked for and that were not there; none if no client wants to hear of them.
    pub misses: Option<Vec<Notification>>,
    /// Whether it hid a key whose time has passed, but not by the replicated clock. The reply holds once an entry that is
    /// appended later is applied, and may then have to be another one.
    pub is_overdue: bool,
}

impl Keyspace {
    /// Answers a command that does not write. `at` is the leader's clock when the read was confirmed: keys whose time has passed
    /// by then are hidden, and what is said about time is said by it.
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
        let (database, at) = (operation.database, at.max(self.now));
        if usize::from(operation.database) >= self.databases.len() {
            return Reply::from(crate::command::Error::DatabaseOutOfRange).into();
        }
        Reader { keyspace: self, database, at, context }.answer(&operation.command)
    }

    /// Answers a transaction that does not write, all of it from one state. Each key that a read looks for and does not
    /// find goes to `misses`, if they are wanted.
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

    /// The same, with the work left that can be done without the keyspace, where the answer has many elements; notes what the read
    /// comes across. An answer that hides a key which the log has not yet declared gone must not be given to a client: an entry that
    /// is under way may still put its deadline off; see [`Seen::is_overdue`].
    pub fn answer(&self, at: Timestamp, request: &Request, seen: &mut Seen) -> Answer {
        self.answer_seeded(at, request, seen, 0)
    }

    /// The same, for a caller that answers many reads: each `rng_seed` gives other random elements of the same state.
    pub fn answer_seeded(
        &self,
        at: Timestamp,
        request: &Request,
        seen: &mut Seen,
        rng_seed: u64,
    ) -> Answer {
        self.answer_counted(at, request, seen, rng_seed, &mut KeyStats::default())
    }

    /// The same, and adds its hits and misses to `tally`.
    pub(crate) fn answer_counted(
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
            let (misses, rng_seed) = (wants_misses.then(RefCell::default), random.bits());
            let is_access = is_access(&operation.command);
            let context = ReadContext { misses, rng_seed, is_access, ..ReadContext::default() };
            let answer = self.answer_one(at, operation, Some(&context));
            seen.is_overdue |= context.is_overdue.get();
            *stats += context.stats.get();
            if let Some((misses, missed)) = seen.misses.as_mut().zip(context.misses) {
                let (database, what) = (operation.database, What::Miss);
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

    /// Gives a hash to be read after the state's lock is given back. None if the key holds no hash, or it or a field has a deadline.
    pub(crate) fn persistent_hash(&self, database: u8, key: &[u8]) -> Option<Arc<Hash>> {
        let record = self.databases.get(usize::from(database))?.get(key)?;
        let hash = Hash::shared(&record.value)?;
        (record.deadline().is_none() && !hash.has_deadlines()).then(|| Arc::clone(hash))
    }

    /// Tells whether one of these keys, or a field of it, is there though its time has passed at `at`: `WATCH` waits until the log has removed it, so
    /// that its removal is no change behind the watch.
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
