//! Evicts keys when the state reaches its size limit.
//!
//! The leader picks victims ahead of the writes (`victims.rs`) from access statistics
//! (`access_stats.rs`) and logs them. If a request still ends above the limit, every node evicts
//! the same further keys, chosen from the state alone.
//!
//! Invariants: no key with bound state is evicted; eviction happens between requests, never inside
//! a transaction or script; access statistics never affect what an entry does.
//!
//! No claim is evicted either, and `src/data/keyspace/protected.rs` says when the records of
//! Colyseus and Socket.IO are safe. A cluster that follows a Redis evicts nothing by itself.
//!
//! # Differences from Redis
//!
//! The leader evicts ahead of the writes. It keeps up to 1/64 of the limit free, but at most 128
//! KiB. It samples ten keys for each eviction, and ignores `maxmemory-samples`. If a chosen key is
//! written before its deletion takes effect, it stays.
//!
//! The leader cannot predict the size of what a script or a `STORE` command writes. If such a write
//! exceeds the limit, keys are evicted without regard to reads: those that were written long ago,
//! or with `volatile-ttl` those that expire first.
//!
//! Reads count after a delay. Under LRU and LFU, each replica reports the keys that it has read ten
//! times a second, with up to 256 KiB of names each time. Reads beyond that count only on that
//! replica.
//!
//! Access statistics are not in snapshots, and a key without a recorded access is evicted first.
//! The statistics take about 30 bytes for each key, outside the limit.
//!
//! - `EXISTS` counts as an access. `CLIENT NO-TOUCH` has no effect, nor do the options `IDLETIME`
//!   and `FREQ` of `RESTORE`. `lfu-log-factor` and `lfu-decay-time` are fixed at Redis' defaults.
//! - `OBJECT IDLETIME` asks all replicas, waits up to 2 s for them, and fails in a script. Its
//!   result is at most the uptime of the newest node. Without an LRU policy it is an estimate,
//!   which may be too low once tens of thousands of other keys have been used.
//! - `OBJECT FREQ` fails for a key without a recorded access. It also fails in a script, in a
//!   transaction that writes, and between the writes of a pipeline.

pub(super) mod access_stats;
mod last_use;
mod victims;

use std::sync::Arc;

use bytes::Bytes;
use quorate_base::ids::SessionId;

use self::access_stats::AccessStats;
use self::last_use::LastUses;
use super::cost::footprint::is_reserved;
use super::cost::quota::RESERVE_DIVISOR;
use super::random::Random;
use super::records::value::Record;
use super::{Effects, Keyspace, What};
use crate::command::eviction::{Criterion, EvictionPolicy, Victim};
use crate::command::settings::Setting;
use crate::command::{Level, Reply, Request};

/// Keys sampled per victim when evicting at the end of a request.
const SAMPLES: usize = 16;

/// Node-local eviction state.
#[derive(Debug, Default)]
pub(super) struct Eviction {
    /// Access statistics, if the policy needs them. Shared with forks.
    pub(super) accesses: Option<Arc<AccessStats>>,
    last_uses: LastUses,
    /// Whether this is a fork that applies entries before they are committed.
    pub(super) is_speculative: bool,
    /// The size of the state when the current request began, if keys will be evicted at its end.
    size_before: Option<u64>,
    /// Keys evicted since the last [`Keyspace::take_evicted`].
    count: u64,
}

impl Eviction {
    pub(super) fn fork(&self) -> Self {
        Self {
            accesses: self.accesses.clone(),
            last_uses: self.last_uses.clone(),
            is_speculative: true,
            ..Self::default()
        }
    }
}

impl Keyspace {
    pub fn eviction_policy(&self) -> EvictionPolicy {
        let shared = self.shared.as_ref().filter(|_| self.level >= Level::V0_3);
        let number = shared.map(|shared| shared.in_effect.get(Setting::EvictionPolicy));
        number.and_then(EvictionPolicy::from_number).unwrap_or_default()
    }

    /// Returns the size limit if eviction is enabled. A cluster that replicates a Redis leaves
    /// eviction to that Redis.
    pub fn eviction_limit(&self) -> Option<u64> {
        self.eviction_policy().criterion().filter(|_| !self.is_replica())?;
        self.state_max()
    }

    pub fn is_evictable(&self) -> bool {
        self.eviction_limit().is_some() && self.can_free(1)
    }

    pub fn take_evicted(&mut self) -> u64 {
        std::mem::take(&mut self.eviction.count)
    }

    /// Starts, resets or stops the access statistics to match the policy.
    pub(super) fn sync_access_stats(&mut self) {
        let by = self.eviction_policy().criterion();
        let by = by.filter(|by| matches!(by, Criterion::Recency | Criterion::Frequency));
        if by != self.eviction.accesses.as_ref().map(|stats| stats.criterion) {
            self.eviction.accesses = by.map(|by| Arc::new(AccessStats::new(by)));
        }
    }

    /// Returns `true` if `key` may be evicted. Matchmaking keys stay while they fit the space
    /// reserved for them.
    fn may_evict(&self, database: u8, key: &[u8], record: &Record) -> bool {
        let is_in_reserve =
            || self.footprint().reserved <= self.state_max().unwrap_or(0) / RESERVE_DIVISOR;
        let is_exempt = self.eviction_policy().is_volatile() && record.deadline().is_none()
            || self.bound.for_key(database, key).is_some()
            || is_reserved(key) && is_in_reserve()
            || self.level >= Level::V0_4 && database == 0 && self.is_in_use_by_adapter(key);
        !is_exempt
    }

    /// Returns `true` if eviction at the end of the request can make room for a write of `needed`
    /// bytes that grows the state to `after`.
    pub(super) fn can_evict_for(&self, needed: u64, after: u64) -> bool {
        self.eviction.size_before.zip(self.eviction_limit()).is_some_and(|(before, limit)| {
            let excess = after.saturating_sub(limit.max(before));
            needed.max(excess) <= limit && self.can_free(excess.max(1))
        })
    }

    fn can_free(&self, bytes: u64) -> bool {
        let mut freed = 0_u64;
        self.evictable().any(|(_, key, record)| {
            freed = freed.saturating_add(record.footprint(key, self.level));
            freed >= bytes
        })
    }

    /// Applies a request, then evicts keys to offset any growth beyond the limit.
    pub(super) fn request_within_limit(
        &mut self,
        session: Option<SessionId>,
        request: &Request,
        effects: &mut Effects,
    ) -> Reply {
        self.end_followed_write();
        let revision = self.revision;
        self.eviction.size_before = self.eviction_limit().map(|_| self.footprint().total);
        let reply = self.request(session, request, effects);
        self.changes.request = None;
        if let Some((before, limit)) = self.eviction.size_before.take().zip(self.eviction_limit()) {
            // Any excess from before this request is due to a lowered limit; the leader evicts
            // that.
            self.evict_down_to(limit.max(before), revision);
        }
        reply
    }

    /// Evicts the least recently written or soonest expiring keys. Those written after `revision`
    /// are evicted last.
    fn evict_down_to(&mut self, size: u64, revision: u64) {
        let mut random = Random::new(revision);
        let by_deadline = self.eviction_policy() == EvictionPolicy::VolatileTtl;
        while self.footprint().total > size {
            let sample = self.sample(SAMPLES, random.bits(), &|_| false);
            let first = sample.into_iter().min_by_key(|(_, _, record)| {
                let due = record.deadline().filter(|_| by_deadline).map(|it| self.clocks().due(it));
                (record.revision > revision, due, record.revision)
            });
            let Some((database, key)) = first.map(|(database, key, _)| (database, key.bytes()))
            else {
                return;
            };
            self.evict(database, &key);
        }
    }

    /// Evicts the leader's choice, except for keys that were written or bound since.
    pub(super) fn evict_chosen(&mut self, victims: &[Victim]) {
        if self.eviction_limit().is_none() {
            return;
        }
        for Victim { database, key, revision } in victims {
            let record = self.live(*database, key).filter(|it| it.revision == *revision);
            if record.is_some_and(|record| self.may_evict(*database, key, record)) {
                self.evict(*database, key);
            }
        }
    }

    fn evict(&mut self, database: u8, key: &Bytes) {
        self.revision = self.revision.saturating_add(1);
        let record = self.take(database, key);
        if record.as_ref().is_some_and(|record| self.is_live(record)) {
            self.eviction.count = self.eviction.count.saturating_add(1);
            self.notifications.emit(database, key, What::Evicted);
        }
        self.removed.add_record(record);
    }
}
