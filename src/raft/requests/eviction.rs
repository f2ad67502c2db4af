//! The leader's part of eviction: it logs deletes ahead of the writes that need the space.
//!
//! Estimates the state's size after the batches in flight. `keyspace/eviction` chooses the keys,
//! and enforces the limit if the estimate was too low. A write never waits for an eviction to
//! commit.

use std::collections::VecDeque;
use std::time::Duration;

use bytes::Bytes;
use quorate_base::ids::SessionId;
use quorate_base::ordered::OrdSet;
use quorate_data::command::eviction::{EvictionPolicy, Victim};
use quorate_data::command::settings::Setting;
use quorate_data::command::{Action, Request};
use quorate_data::keyspace::Keyspace;
use tokio::time::Instant;

use super::shared::Requests;
use crate::replica::wire::Answer;

/// Eviction keeps 1/128 to 2/128 of the limit free, so that one eviction serves many writes.
const SLACK_DIVISOR: u64 = 128;
const SLACK_MAX: u64 = 64 * 1024;

const VICTIMS_MAX: usize = 1024;
const KEY_BYTES_MAX: usize = 64 * 1024;

/// How many bytes are evicted in one step after the limit was lowered.
const STEP_BYTES_MAX: u64 = 512 * 1024;

/// A batch that is still unapplied after this long counts as lost.
const LOST_AFTER: Duration = Duration::from_secs(5);

/// An unapplied batch that adds data, and the keys evicted for it.
#[derive(Debug)]
struct PlannedBatch {
    session: SessionId,
    serial: u64,
    since: Instant,
    added: u64,
    victims: Vec<Victim>,
    freed: u64,
}

/// The growth and evictions that this leader has proposed but not yet applied.
#[derive(Debug, Default)]
pub struct Evictions {
    planned: VecDeque<PlannedBatch>,
    /// The keys of all planned victims, so that none is chosen twice.
    chosen: OrdSet<Bytes>,
    rng_seed: u64,
}

fn is_resolved(keyspace: &Keyspace, session: SessionId, serial: u64) -> bool {
    keyspace.sessions().get(&session).is_none_or(|open| open.last_serial() >= serial)
}

impl Evictions {
    /// Drops resolved batches, and estimates the state's size after the remaining ones.
    fn expected_size(&mut self, keyspace: &Keyspace) -> u64 {
        let chosen = &mut self.chosen;
        self.planned.retain(|it| {
            let stays =
                !is_resolved(keyspace, it.session, it.serial) && it.since.elapsed() < LOST_AFTER;
            if !stays {
                it.victims.iter().for_each(|victim| _ = chosen.remove(&victim.key));
            }
            stays
        });
        let added = self.planned.iter().map(|it| it.added).fold(0, u64::saturating_add);
        // An eviction is applied before its batch, and is then already reflected in `used`.
        let is_pending =
            |it: &&PlannedBatch| it.victims.last().is_some_and(|it| keyspace.still_has(it));
        let freed = self.planned.iter().filter(is_pending).map(|it| it.freed).sum();
        keyspace.usage().used.saturating_add(added).saturating_sub(freed)
    }

    fn next_seed(&mut self, keyspace: &Keyspace) -> u64 {
        self.rng_seed = self.rng_seed.wrapping_add(1);
        self.rng_seed.rotate_left(32) ^ keyspace.revision()
    }

    fn victims_for(
        &mut self,
        keyspace: &Keyspace,
        (session, serial): (SessionId, u64),
        requests: &[Request],
    ) -> Vec<Victim> {
        let Some(limit) = keyspace.eviction_limit() else { return Vec::new() };
        let expected = self.expected_size(keyspace);
        let added = keyspace.growth_of(requests, limit);
        let is_repeat = self.planned.iter().any(|it| (it.session, it.serial) == (session, serial));
        if added == 0 || is_repeat || is_resolved(keyspace, session, serial) {
            return Vec::new();
        }
        let slack = (limit / SLACK_DIVISOR).min(SLACK_MAX);
        let wanted = match expected.saturating_add(added).saturating_sub(limit - slack) {
            0 => 0,
            excess => excess.min(added).saturating_add(slack),
        };
        let rng_seed = self.next_seed(keyspace);
        let (victims, freed) = keyspace.choose_victims(wanted, rng_seed, &mut self.chosen);
        let since = Instant::now();
        let copy = victims.clone();
        self.planned.push_back(PlannedBatch { session, serial, since, added, victims, freed });
        copy
    }

    fn beyond_limit(&mut self, keyspace: &Keyspace) -> Vec<Victim> {
        let Some(limit) = keyspace.eviction_limit() else { return Vec::new() };
        let wanted = self.expected_size(keyspace).min(keyspace.usage().used).saturating_sub(limit);
        if wanted == 0 {
            return Vec::new();
        }
        let rng_seed = self.next_seed(keyspace);
        keyspace.choose_victims(wanted.min(STEP_BYTES_MAX), rng_seed, &mut self.chosen.clone()).0
    }
}

/// Splits victims into entries of a bounded size.
fn entries(victims: Vec<Victim>) -> Vec<Action> {
    let mut entries = Vec::new();
    let mut chunk = Vec::new();
    let mut bytes = 0;
    for victim in victims {
        if !chunk.is_empty()
            && (chunk.len() >= VICTIMS_MAX || bytes + victim.key.len() > KEY_BYTES_MAX)
        {
            entries.push(Action::Evict(std::mem::take(&mut chunk)));
            bytes = 0;
        }
        bytes += victim.key.len();
        chunk.push(victim);
    }
    entries.extend((!chunk.is_empty()).then_some(Action::Evict(chunk)));
    entries
}

impl Requests {
    /// Returns `true` if the policy evicts keys. Does not lock the state.
    pub fn is_eviction_enabled(&self) -> bool {
        self.replica.settings().get(Setting::EvictionPolicy) != EvictionPolicy::NoEviction as u64
    }

    fn plan(&self, plan: impl FnOnce(&mut Evictions, &Keyspace) -> Vec<Victim>) -> Vec<Action> {
        if !self.replica.is_leader() {
            return Vec::new();
        }
        entries(self.replica.state.with(|keyspace| plan(&mut self.evictions.lock(), keyspace)))
    }

    /// Logs the deletes that make space for a batch.
    pub(super) async fn evict_before(&self, batch: (SessionId, u64), requests: &[Request]) {
        for entry in
            self.plan(|evictions, keyspace| evictions.victims_for(keyspace, batch, requests))
        {
            // The batch will fail for the same reason, and reports the error.
            if self.append(entry).await.is_err() {
                return;
            }
        }
    }

    /// On the leader, evicts some keys if the state is over its limit. Returns `true` if it did.
    pub async fn evict_beyond_limit(&self) -> bool {
        let mut is_done = false;
        for entry in self.plan(Evictions::beyond_limit) {
            is_done = matches!(self.propose(entry).await, Answer::Done);
        }
        is_done
    }
}
