//! When and how often each key was used, for the LRU and LFU policies and for OBJECT.
//!
//! Every node sees the writes. A node collects its own reads, and `node/redis_clients/cache.rs` logs them in
//! batches, so the next leader knows them too. Invariants: the table is not replicated or
//! snapshotted, and no logged reply depends on it; it contains only existing keys.
//!
//! The statistics stay outside the state, where they would enlarge every record. The price is that
//! reads cause log entries under the LRU and LFU policies.

use bytes::Bytes;
use hashbrown::HashMap;
use parking_lot::Mutex;
use quorate_base::ordered::OrdMap;
use quorate_base::time::Timestamp;

use crate::command::entry::DATABASES;
use crate::command::eviction::{Criterion, UsedKey};
use crate::command::{Command, Error, KeyCommand, Level, Reply};
use crate::keyspace::Keyspace;
use crate::keyspace::random::Random;
use crate::keyspace::records::access::Reader;
use crate::keyspace::records::shards::hash_of;

/// Redis' `LFU_INIT_VAL`, and its defaults for `lfu-log-factor` and `lfu-decay-time`.
const INITIAL_FREQUENCY: u8 = 5;
const LOG_FACTOR: usize = 10;
const DECAY_MILLIS: u64 = 60_000;

/// A key is reported once per interval, and whenever its LFU counter increases.
const REPORT_MILLIS: u64 = 500;

/// Maximum report size, counting [`KEY_OVERHEAD`] per key. Further keys wait for a later read.
const REPORT_MAX: usize = 256 * 1024;
const KEY_OVERHEAD: usize = 16;

/// A key's last access time (cluster milliseconds), with its LFU counter in the low byte.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct LastAccess(u64);

impl LastAccess {
    fn new(at: u64, frequency: u8) -> Self {
        Self((at << 8) | u64::from(frequency))
    }

    pub(super) const fn at(self) -> u64 {
        self.0 >> 8
    }

    /// Returns the LFU counter, decayed by one per elapsed minute.
    pub(super) fn frequency(self, now: Timestamp) -> u8 {
        let minutes = (now.as_millis() / DECAY_MILLIS).saturating_sub(self.at() / DECAY_MILLIS);
        u8::try_from((self.0 & 0xff).saturating_sub(minutes)).unwrap_or(u8::MAX)
    }
}

/// This node's view of the accesses to all keys.
#[derive(Debug)]
pub(crate) struct AccessStats {
    pub(super) criterion: Criterion,
    table: Mutex<Table>,
}

#[derive(Debug)]
struct Table {
    /// One map per database, keyed by the hash of the key.
    dbs: Vec<HashMap<u64, LastAccess>>,
    unreported: OrdMap<(u8, Bytes), u8>,
    unreported_bytes: usize,
    random: Random,
}

/// Where an access is recorded.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum RecordMode {
    /// Only locally, because every node sees the access in the log.
    Local,
    LocalAndReport,
    /// Only in the next batch of accesses that this node logs, because the keys of a speculative
    /// fork may never be committed.
    Report,
}

impl AccessStats {
    pub(super) fn new(criterion: Criterion) -> Self {
        let dbs = (0..DATABASES).map(|_| HashMap::new()).collect();
        let unreported = OrdMap::new();
        let random = Random::new(0);
        Self {
            criterion,
            table: Mutex::new(Table { dbs, unreported, unreported_bytes: 0, random }),
        }
    }

    fn record(&self, database: u8, key: &[u8], at: Timestamp, mode: RecordMode) {
        let Table { dbs, unreported, unreported_bytes, random } = &mut *self.table.lock();
        let Some(db) = dbs.get_mut(usize::from(database)) else { return };
        let hash = hash_of(key);
        let before = db.get(&hash).copied();
        let frequency = before.map_or(INITIAL_FREQUENCY, |before| before.frequency(at));
        let odds = usize::from(frequency.saturating_sub(INITIAL_FREQUENCY)) * LOG_FACTOR + 1;
        let rises =
            self.criterion == Criterion::Frequency && before.is_some() && random.below(odds) == 0;
        let frequency = frequency.saturating_add(rises.into());
        let at = at.as_millis().max(before.unwrap_or_default().at());
        if mode != RecordMode::Report {
            db.insert(hash, LastAccess::new(at, frequency));
        }
        let should_report =
            rises || before.is_none_or(|it| it.at() / REPORT_MILLIS < at / REPORT_MILLIS);
        if mode != RecordMode::Local
            && should_report
            && *unreported_bytes < REPORT_MAX
            && unreported.insert((database, Bytes::copy_from_slice(key)), frequency).is_none()
        {
            *unreported_bytes += key.len() + KEY_OVERHEAD;
        }
    }
}

/// Returns `true` if a read counts as an access. As in Redis, `TYPE` and `TTL` do not.
pub(in crate::keyspace) const fn is_access(command: &Command) -> bool {
    !matches!(command, Command::Key(KeyCommand::Type { .. }) | Command::Expire(_))
}

impl Keyspace {
    /// Edits the per-database maps, unless this is a speculative fork.
    #[inline]
    fn edit_accesses(&self, edit: impl FnOnce(&mut [HashMap<u64, LastAccess>])) {
        if let Some(stats) =
            self.eviction.accesses.as_ref().filter(|_| !self.eviction.is_speculative)
        {
            edit(&mut stats.table.lock().dbs);
        }
    }

    pub(super) fn last_access(&self, database: u8, key: &[u8]) -> Option<LastAccess> {
        let table = self.eviction.accesses.as_ref()?.table.lock();
        table.dbs.get(usize::from(database))?.get(&hash_of(key)).copied()
    }

    #[inline]
    pub(in crate::keyspace) fn track_write(&self, database: u8, key: &[u8]) {
        self.eviction.last_uses.record(key, self.now);
        if let Some(stats) =
            self.eviction.accesses.as_ref().filter(|_| !self.eviction.is_speculative)
        {
            stats.record(database, key, self.now, RecordMode::Local);
        }
    }

    pub(in crate::keyspace) fn forget_access(&self, database: u8, key: &[u8]) {
        self.edit_accesses(|dbs| {
            if let Some(db) = dbs.get_mut(usize::from(database)) {
                db.remove(&hash_of(key));
            }
        });
    }

    pub(in crate::keyspace) fn flush_accesses(&self, database: u8) {
        self.edit_accesses(|dbs| drop(dbs.get_mut(usize::from(database)).map(std::mem::take)));
    }

    pub(in crate::keyspace) fn swap_accesses(&self, one: u8, other: u8) {
        self.edit_accesses(|dbs| dbs.swap(usize::from(one), usize::from(other)));
    }

    /// Takes the keys that were read at this node since the last call.
    pub fn take_unreported(&self) -> Vec<UsedKey> {
        let Some(stats) = &self.eviction.accesses else { return Vec::new() };
        let mut table = stats.table.lock();
        table.unreported_bytes = 0;
        let keys = std::mem::take(&mut table.unreported).into_iter();
        keys.map(|((database, key), frequency)| UsedKey { database, key, frequency }).collect()
    }

    pub(in crate::keyspace) fn merge_accesses(&self, keys: &[UsedKey]) {
        self.edit_accesses(|dbs| {
            for UsedKey { database, key, frequency } in keys {
                let db = dbs.get_mut(usize::from(*database));
                if let Some(db) = db.filter(|_| self.live(*database, key).is_some()) {
                    let last = db.entry(hash_of(key)).or_default();
                    let at = self.now.as_millis().max(last.at());
                    *last = LastAccess::new(at, last.frequency(self.now).max(*frequency));
                }
            }
        });
    }
}

impl Reader<'_> {
    #[inline]
    pub(in crate::keyspace) fn track_read(&self, key: &[u8]) {
        let eviction = &self.keyspace.eviction;
        let Some(context) = self.context.filter(|context| context.is_access) else { return };
        eviction.last_uses.record(key, self.at);
        if let Some(stats) = &eviction.accesses {
            let mode = match (eviction.is_speculative, context.is_logged) {
                (true, _) => RecordMode::Report,
                (false, true) => RecordMode::Local,
                (false, false) => RecordMode::LocalAndReport,
            };
            stats.record(self.database, key, self.at, mode);
        }
    }

    /// Answers `OBJECT IDLETIME` or `OBJECT FREQ` for an existing key.
    pub(in crate::keyspace) fn access_reply(&self, key: &[u8], requested: Criterion) -> Reply {
        let is_logged = self.context.is_none_or(|context| context.is_logged);
        let is_idle_time = requested == Criterion::Recency;
        if is_idle_time && is_logged && self.keyspace.level < Level::V0_3 {
            // Replies are replicated state, and this is the reply at level 2.
            return Reply::Integer(0);
        }
        let criterion = self.keyspace.eviction_policy().criterion();
        let access = self.keyspace.last_access(self.database, key);
        if is_idle_time && !is_logged && criterion != Some(Criterion::Frequency) {
            let last =
                access.map(LastAccess::at).or_else(|| self.keyspace.eviction.last_uses.get(key));
            let seconds = last.map_or(0, |last| self.at.as_millis().saturating_sub(last) / 1000);
            return Reply::Integer(seconds.try_into().unwrap_or(i64::MAX));
        }
        let text = match access {
            _ if criterion != Some(requested) && !is_idle_time => {
                "ERR An LFU maxmemory policy is not selected, access frequency not tracked. Please note that when switching between policies at runtime LRU and LFU data will take some time to adjust."
            }
            _ if criterion != Some(requested) => {
                "ERR An LRU maxmemory policy is not selected, idle time not tracked."
            }
            _ if is_logged => {
                "ERR the use of a key is not told in a script, in a transaction that writes, or between the writes of a pipeline"
            }
            None => "ERR this node has seen no use of the key since it began to record uses",
            Some(access) => return Reply::Integer(access.frequency(self.at).into()),
        };
        Error::text(text).into()
    }
}
