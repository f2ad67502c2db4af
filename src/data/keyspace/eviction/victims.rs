//! Samples evictable keys, and chooses the leader's victims among them.
//!
//! `raft/requests/eviction.rs` decides when and how much. Invariant: a sample depends only on
//! the state and its seed, so applying an entry may use it.

use bytes::Bytes;
use quorate_base::codec;
use quorate_base::ordered::OrdSet;

use crate::command::entry::Binding;
use crate::command::eviction::{Criterion, EvictionPolicy, Victim};
use crate::command::{Command, KeyCommand, Operation, Request};
use crate::keyspace::Keyspace;
use crate::keyspace::collections::text::Text;
use crate::keyspace::cost::footprint::KEY_COST;
use crate::keyspace::cost::growth::Growth;
use crate::keyspace::random::Random;
use crate::keyspace::records::access::Reader;
use crate::keyspace::records::shards::Database;
use crate::keyspace::records::value::Record;

/// Keys that the leader samples per victim. A round's total is clamped to the bounds below.
const SAMPLES_PER_VICTIM: u64 = 10;
const SAMPLES_MIN: u64 = 64;
const SAMPLES_MAX: u64 = 32_768;

const ROUNDS_MAX: usize = 16;

/// Keys probed per wanted volatile key before falling back to the deadline index.
const PROBES_PER_VOLATILE: usize = 16;

type Candidate<'a> = (u8, &'a Text, &'a Record);

/// Iterates over all keys from a random start. Sharding by hash makes neighbours unrelated.
fn iter_from_random(db: &Database, rng_seed: u64) -> impl Iterator<Item = (&Text, &Record)> {
    let mut random = Random::new(rng_seed);
    let (before, after) = db.shards().split_at(random.below(db.shards().len()));
    after.iter().chain(before).filter(|shard| shard.len() > 0).flat_map(move |shard| {
        let first = random.below(shard.len());
        (first..shard.len()).chain(0..first).filter_map(move |pos| shard.get_index(pos))
    })
}

/// Returns the keys with monotonic deadlines and those with Unix deadlines, each earliest first.
fn by_deadline(db: &Database) -> [impl Iterator<Item = (&Text, &Record)>; 2] {
    let kinds = db.deadlines.by_kind();
    kinds.map(move |kind| kind.filter_map(move |(_, key)| Some((key, db.get(key)?))))
}

impl Keyspace {
    pub(super) fn evictable(&self) -> impl Iterator<Item = Candidate<'_>> {
        let is_volatile = self.eviction_policy().is_volatile();
        let keys = (0_u8..).zip(&self.databases).flat_map(move |(number, db)| {
            let all = (!is_volatile).then(|| db.iter()).into_iter().flatten();
            let volatile = is_volatile.then(|| by_deadline(db)).into_iter().flatten().flatten();
            all.chain(volatile).map(move |(key, record)| (number, key, record))
        });
        keys.filter(move |(number, key, record)| self.may_evict(*number, key, record))
    }

    /// Samples about `count` evictable keys, in proportion to each database's size. Empty only if
    /// there are none. Cost: O(count + bound keys).
    pub(super) fn sample(
        &self,
        count: usize,
        rng_seed: u64,
        is_excluded: &dyn Fn(&[u8]) -> bool,
    ) -> Vec<Candidate<'_>> {
        let policy = self.eviction_policy();
        let size = |db: &Database| if policy.is_volatile() { db.deadlines.len() } else { db.len() };
        let total = self.databases.iter().map(size).sum::<usize>() as u64;
        let mut sample = Vec::new();
        for (number, db) in (0_u8..).zip(&self.databases).filter(|(_, db)| size(db) > 0) {
            let share = (count as u64).saturating_mul(size(db) as u64).div_ceil(total);
            let is_eligible = |(key, record): &(&Text, &Record)| {
                !is_excluded(key) && self.may_evict(number, key, record)
            };
            let (share, probes) = match (policy, usize::try_from(share).unwrap_or(count)) {
                (EvictionPolicy::VolatileTtl, _) => (count, 0),
                (_, share) if policy.is_volatile() => (share, share * PROBES_PER_VOLATILE),
                (_, share) => (share, usize::MAX),
            };
            let probed = iter_from_random(db, rng_seed).take(probes);
            let mut keys: Vec<_> = probed.filter(is_eligible).take(share).collect();
            if policy.is_volatile() && keys.len() < share {
                let kinds = by_deadline(db).into_iter();
                keys = kinds.flat_map(|kind| kind.filter(is_eligible).take(share)).collect();
            }
            sample.extend(keys.into_iter().map(|(key, record)| (number, key, record)));
        }
        sample
    }

    /// Chooses victims that free `wanted` bytes if possible, and returns them with their size.
    /// Skips the keys in `chosen` and adds the new ones to it.
    pub fn choose_victims(
        &self,
        wanted: u64,
        rng_seed: u64,
        chosen: &mut OrdSet<Bytes>,
    ) -> (Vec<Victim>, u64) {
        let mut victims = Vec::new();
        let mut freed = 0_u64;
        let mut random = Random::new(rng_seed);
        let keys = self.databases.iter().map(Database::len).sum::<usize>() as u64;
        let mean_size = (self.footprint().total / keys.max(1)).max(KEY_COST);
        for _ in 0..ROUNDS_MAX {
            if freed >= wanted {
                break;
            }
            let count = ((wanted - freed) / mean_size).saturating_mul(SAMPLES_PER_VICTIM);
            let count = usize::try_from(count.clamp(SAMPLES_MIN, SAMPLES_MAX)).unwrap_or(0);
            let is_spared = |key: &[u8]| chosen.contains(key) || self.is_adapter_key(key);
            let mut sample = self.sample(count, random.bits(), &is_spared);
            if sample.is_empty() {
                break;
            }
            sample.sort_by_cached_key(|it| (self.eviction_rank(it, &mut random), it.2.revision));
            // Take only the coldest fifth: a fresh sample yields colder keys than the rest would.
            for (database, key, record) in sample.into_iter().take(count / 5) {
                if freed < wanted {
                    freed = freed.saturating_add(record.footprint(key, self.level));
                    let key = key.bytes();
                    chosen.insert(key.clone());
                    victims.push(Victim { database, key, revision: record.revision });
                }
            }
        }
        (victims, freed)
    }

    /// Returns a key's sort rank; the lowest is evicted first. An untracked key counts as coldest.
    fn eviction_rank(
        &self,
        (database, key, record): &Candidate<'_>,
        random: &mut Random,
    ) -> (u8, u64) {
        let access = || self.last_access(*database, key).unwrap_or_default();
        match self.eviction_policy().criterion() {
            Some(Criterion::Recency) => (0, access().at()),
            Some(Criterion::Frequency) => {
                let access = access();
                (access.frequency(self.now), access.at())
            }
            Some(Criterion::Deadline) => {
                (0, record.deadline().map_or(u64::MAX, |it| self.clocks().due(it).as_millis()))
            }
            Some(Criterion::Random) | None => (0, random.bits()),
        }
    }

    pub fn still_has(&self, victim: &Victim) -> bool {
        self.live(victim.database, &victim.key).is_some_and(|it| it.revision == victim.revision)
    }

    /// Estimates how much `requests` grow the state. Skips any above `limit`, which will be
    /// refused.
    pub fn growth_of(&self, requests: &[Request], limit: u64) -> u64 {
        let estimate = |Operation { database, binding, command }: &Operation| {
            let reader =
                Reader { keyspace: self, database: *database, at: self.now, context: None };
            Growth { state: Some(reader), is_bound: *binding != Binding::None }.estimate(command)
        };
        let sizes = requests
            .iter()
            .map(|request| request.as_slice().iter().map(estimate).fold(0, u64::saturating_add));
        sizes.filter(|bytes| *bytes <= limit).fold(0, u64::saturating_add)
    }
}

impl Growth<'_> {
    /// Returns how much space the leader frees for `command`. Where [`Growth::added`] omits the
    /// result, the encoded size stands for it.
    pub(in crate::keyspace) fn estimate(self, command: &Command) -> u64 {
        let is_opaque =
            matches!(command, Command::Script(_) | Command::Key(KeyCommand::Restore { .. }));
        let extra = if is_opaque { KEY_COST + codec::size_of(command) as u64 } else { 0 };
        self.added(command).total.saturating_add(extra)
    }
}
