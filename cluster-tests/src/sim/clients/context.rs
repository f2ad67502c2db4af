//! State shared by all clients of a run: the clock, the history, unique values and active keys.
//!
//! Timestamps increase strictly even within a step, so the history preserves the true order. Values
//! and client numbers are never reused.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, AtomicU32, AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use quorate::ids::NodeId;

use super::super::setup::Workload;
use super::claims::Claims;
use super::follow::Views;
use super::jobs::Jobs;
use super::perform;
use crate::check::history::{Line, Nanos, Recorder};
use crate::harness::rng::Rng;

/// A key is retired after this many operations.
const OPERATIONS_MAX: u32 = 300;
/// A key is retired after this many unknown outcomes.
const UNKNOWN_MAX: u32 = 8;
/// Number of recent values kept per key, for use in later calls.
const RECENT_VALUES_MAX: usize = 12;

/// State shared by all clients. Cheap to clone.
#[derive(Clone, Debug)]
pub struct ClientCtx(Arc<Inner>);

#[derive(Debug)]
struct Inner {
    recorder: Recorder,
    /// Virtual time of the current step, in nanoseconds.
    now: AtomicU64,
    stamps_in_step: AtomicU64,
    next_client: AtomicU32,
    last_value: AtomicU64,
    is_stopping: AtomicBool,
    in_flight: AtomicU64,
    keys: Mutex<BTreeMap<Workload, Vec<Key>>>,
    /// The machine of every node, past or present.
    nodes: Mutex<BTreeMap<NodeId, u8>>,
    findings: Mutex<Vec<String>>,
    jobs: Jobs,
    claims: Claims,
    views: Views,
}

/// A key in use.
#[derive(Clone, Debug, Default)]
struct Key {
    name: String,
    operations: u32,
    unknown: u32,
    values: Vec<u64>,
}

/// Counts an operation as in flight until dropped.
#[derive(Debug)]
pub struct InFlightGuard(ClientCtx);

impl Drop for InFlightGuard {
    fn drop(&mut self) {
        self.0.0.in_flight.fetch_sub(1, Relaxed);
    }
}

fn locked<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

impl ClientCtx {
    /// Creates the context of a run, with `keys` active keys per workload.
    #[must_use]
    pub fn new(recorder: Recorder, workloads: &[Workload], keys: usize) -> Self {
        let ctx = Self(Arc::new(Inner {
            recorder,
            now: AtomicU64::new(0),
            stamps_in_step: AtomicU64::new(0),
            next_client: AtomicU32::new(0),
            last_value: AtomicU64::new(0),
            is_stopping: AtomicBool::new(false),
            in_flight: AtomicU64::new(0),
            keys: Mutex::default(),
            nodes: Mutex::default(),
            findings: Mutex::default(),
            jobs: Jobs::default(),
            claims: Claims::default(),
            views: Views::default(),
        }));
        for workload in workloads {
            let fresh = (0..keys).map(|_| ctx.fresh_key(*workload)).collect();
            locked(&ctx.0.keys).insert(*workload, fresh);
        }
        ctx
    }

    fn fresh_key(&self, workload: Workload) -> Key {
        let name = serde_json::to_value(workload).ok();
        let name = name.as_ref().and_then(|name| name.as_str()).unwrap_or("key");
        let number = self.next_value();
        // Half the keys use an equivalent type: sorted sets, streams or expiring hash fields.
        let name = match workload {
            Workload::Set if number.is_multiple_of(2) => perform::SORTED_PREFIX,
            Workload::List if number.is_multiple_of(2) => perform::STREAM_PREFIX,
            Workload::Expiry if number.is_multiple_of(2) => perform::FIELD_PREFIX,
            _ => name,
        };
        Key { name: format!("{name}-{number}"), ..Key::default() }
    }

    /// Replaces all active keys with fresh ones.
    pub fn renew_keys(&self) {
        for (workload, keys) in &mut *locked(&self.0.keys) {
            keys.fill_with(|| self.fresh_key(*workload));
        }
    }

    /// Returns `true` if clients still use this key.
    #[must_use]
    pub fn is_in_use(&self, name: &str) -> bool {
        locked(&self.0.keys).values().flatten().any(|key| key.name == name)
    }

    /// Sets the world's time.
    pub fn set_now(&self, now: Duration) {
        let now = u64::try_from(now.as_nanos()).unwrap_or(u64::MAX);
        self.0.now.store(now, Relaxed);
        self.0.stamps_in_step.store(0, Relaxed);
        self.0.recorder.advance(now);
    }

    /// Returns the world's time.
    pub(super) fn now(&self) -> Duration {
        Duration::from_nanos(self.0.now.load(Relaxed))
    }

    /// Returns a timestamp later than all previous ones.
    #[must_use]
    pub fn stamp(&self) -> Nanos {
        let stamp = self.0.now.load(Relaxed) + self.0.stamps_in_step.fetch_add(1, Relaxed);
        self.0.recorder.advance(stamp);
        stamp
    }

    /// Returns a new client number.
    #[must_use]
    pub fn next_client(&self) -> u32 {
        self.0.next_client.fetch_add(1, Relaxed)
    }

    /// Returns a new unique value.
    #[must_use]
    pub fn next_value(&self) -> u64 {
        self.0.last_value.fetch_add(1, Relaxed) + 1
    }

    /// Returns the history recorder.
    #[must_use]
    pub fn recorder(&self) -> &Recorder {
        &self.0.recorder
    }

    /// Appends a line to the history.
    pub fn record(&self, line: Line) {
        self.0.recorder.record(line);
    }

    /// Stops clients from starting new operations.
    pub fn stop(&self) {
        self.0.is_stopping.store(true, Relaxed);
    }

    /// Returns `true` once [`Self::stop`] has been called.
    #[must_use]
    pub fn is_stopping(&self) -> bool {
        self.0.is_stopping.load(Relaxed)
    }

    /// Counts an operation as in flight until the guard is dropped.
    #[must_use]
    pub fn begin(&self) -> InFlightGuard {
        self.0.in_flight.fetch_add(1, Relaxed);
        InFlightGuard(self.clone())
    }

    /// Returns the number of operations in flight.
    #[must_use]
    pub fn in_flight(&self) -> u64 {
        self.0.in_flight.load(Relaxed)
    }

    /// Returns the record of pushed and delivered jobs.
    #[must_use]
    pub fn jobs(&self) -> &Jobs {
        &self.0.jobs
    }

    /// Returns the record of all claims.
    #[must_use]
    pub fn claims(&self) -> &Claims {
        &self.0.claims
    }

    /// Returns what the followers have seen.
    #[must_use]
    pub fn views(&self) -> &Views {
        &self.0.views
    }

    /// Reports a violation.
    pub fn report(&self, finding: String) {
        locked(&self.0.findings).push(finding);
    }

    /// Removes and returns the reported violations.
    #[must_use]
    pub fn take_findings(&self) -> Vec<String> {
        std::mem::take(&mut *locked(&self.0.findings))
    }

    /// Records which machine a node runs on.
    pub fn register_node(&self, node: NodeId, machine: u8) {
        locked(&self.0.nodes).insert(node, machine);
    }

    /// Returns the machine on which a node runs or ran.
    #[must_use]
    pub fn machine(&self, node: NodeId) -> Option<u8> {
        locked(&self.0.nodes).get(&node).copied()
    }

    /// Picks a random active key and counts an operation on it.
    #[must_use]
    pub fn pick_key(&self, workload: Workload, rng: &mut Rng) -> String {
        let mut keys = locked(&self.0.keys);
        let Some(keys) = keys.get_mut(&workload) else { return String::new() };
        let index = rng.below(keys.len());
        let Some(key) = keys.get_mut(index) else { return String::new() };
        let is_spent = key.operations >= OPERATIONS_MAX || key.unknown >= UNKNOWN_MAX;
        // Never retire a channel, or its subscribers would stop receiving messages.
        if is_spent && workload != Workload::PubSub {
            *key = self.fresh_key(workload);
        }
        key.operations += 1;
        key.name.clone()
    }

    /// Counts an unknown outcome for a key.
    pub fn count_unknown(&self, workload: Workload, name: &str) {
        self.with_key(workload, name, |key| key.unknown += 1);
    }

    /// Remembers a value of a key.
    pub fn remember(&self, workload: Workload, name: &str, value: u64) {
        self.with_key(workload, name, |key| {
            if key.values.len() >= RECENT_VALUES_MAX {
                key.values.remove(0);
            }
            key.values.push(value);
        });
    }

    /// Returns a random remembered value of a key.
    #[must_use]
    pub fn recent_value(&self, workload: Workload, name: &str, rng: &mut Rng) -> Option<u64> {
        let mut value = None;
        self.with_key(workload, name, |key| value = rng.pick(&key.values));
        value
    }

    fn with_key(&self, workload: Workload, name: &str, work: impl FnOnce(&mut Key)) {
        let mut keys = locked(&self.0.keys);
        let mut keys = keys.get_mut(&workload).into_iter().flatten();
        if let Some(key) = keys.find(|key| key.name == name) {
            work(key);
        }
    }
}
