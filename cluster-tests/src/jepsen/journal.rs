//! The books of a run: who gets which number, what happened on each key that is not judged yet, and the counts.
//!
//! Owns: the lines of each live key in memory, the whole history in the file, the counts by outcome. Does not own: the judgement.
//! Invariant: a key's lines leave memory only to be judged, so that memory is bounded by the keys that live at a time.
#![expect(clippy::wildcard_enum_match_arm, reason = "few of many kinds are meant, here and later")]

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicU32, AtomicU64, Ordering};
use std::sync::{Mutex, MutexGuard, PoisonError};

use tokio::time::Instant;

use super::workload::{UniqueValues, Workload};
use crate::check::history::{Call, Line, Nanos, Operation, Outcome as Known, Recorder};

/// How much earlier than a key's first operation may be what concerns it.
const LOOKBACK: Nanos = 30_000_000_000;
/// How many texts of things that must not happen are kept.
const ERRORS_MAX: usize = 20;

/// How many operations ended how.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct Counts {
    pub(super) ok: u64,
    pub(super) failed: u64,
    pub(super) unknown: u64,
}

impl Counts {
    /// All of them.
    pub(super) const fn total(self) -> u64 {
        self.ok + self.failed + self.unknown
    }
}

#[derive(Debug, Default)]
struct State {
    keys: BTreeMap<String, Vec<Line>>,
    /// What comes to these is too late to be judged; nothing does that is waited for.
    checked: BTreeSet<String>,
    /// What concerns no key: faults, processes, losses.
    background: Vec<Line>,
    counts: BTreeMap<Workload, Counts>,
    /// What the harness did wrong, or the server said that no workload provokes.
    errors: Vec<String>,
    errors_dropped: usize,
    /// The places of the nodes by their ids.
    ids: BTreeMap<String, u8>,
    /// Latencies of what was answered, in buckets of an eighth of an octave of microseconds.
    latencies: BTreeMap<u32, u64>,
}

/// The books.
#[derive(Debug)]
pub(super) struct Journal {
    start: Instant,
    pub(super) recorder: Recorder,
    pub(super) values: UniqueValues,
    clients: AtomicU32,
    keys: AtomicU64,
    state: Mutex<State>,
}

impl Journal {
    pub(super) fn new() -> Self {
        Self {
            start: Instant::now(),
            // The file has all; memory has what is not judged yet.
            recorder: Recorder::with_limit(0),
            values: UniqueValues::default(),
            clients: AtomicU32::new(0),
            keys: AtomicU64::new(0),
            state: Mutex::default(),
        }
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Gives the time since the run began.
    pub(super) fn now(&self) -> Nanos {
        self.at(Instant::now())
    }

    /// Gives the time from the beginning of the run to `instant`.
    pub(super) fn at(&self, instant: Instant) -> Nanos {
        u64::try_from(instant.saturating_duration_since(self.start).as_nanos())
            .unwrap_or(Nanos::MAX)
    }

    /// Gives a client or subscriber a number that no other had.
    pub(super) fn next_client(&self) -> u32 {
        self.clients.fetch_add(1, Ordering::Relaxed) + 1
    }

    /// Gives a key that no other was.
    pub(super) fn next_key(&self, workload: Workload) -> String {
        format!("{workload}-{}", self.keys.fetch_add(1, Ordering::Relaxed) + 1)
    }

    /// Takes down what concerns `key`.
    pub(super) fn record_for_key(&self, key: &str, line: Line) {
        self.recorder.record(line.clone());
        let mut state = self.state();
        if let Some(lines) = state.keys.get_mut(key) {
            lines.push(line);
        } else if !state.checked.contains(key) {
            state.keys.insert(key.to_owned(), vec![line]);
        }
    }

    /// Takes down an operation.
    pub(super) fn record_op(&self, workload: Workload, record_op: Operation) {
        let micros = record_op.returned.saturating_sub(record_op.invoked) / 1000;
        {
            let mut state = self.state();
            let counts = state.counts.entry(workload).or_default();
            match &record_op.outcome {
                Known::Ok(_) => counts.ok += 1,
                Known::Failed(_) => counts.failed += 1,
                Known::Unknown(_) => counts.unknown += 1,
            }
            if record_op.is_ok() {
                *state.latencies.entry(bucket(micros)).or_default() += 1;
            }
        }
        let key = record_op.key.clone();
        self.record_for_key(&key, Line::Operation(record_op));
    }

    /// Takes down what concerns no key.
    pub(super) fn record_global(&self, line: Line) {
        self.recorder.record(line.clone());
        self.state().background.push(line);
    }

    /// Takes down that something must not have happened; it spoils the run.
    pub(super) fn record_error(&self, text: String) {
        self.recorder.record(Line::Note { at: self.now(), text: text.clone() });
        let mut state = self.state();
        if state.errors.len() < ERRORS_MAX {
            state.errors.push(text);
        } else {
            state.errors_dropped += 1;
        }
    }

    /// Gives what must not have happened and did.
    pub(super) fn errors(&self) -> Vec<String> {
        let state = self.state();
        let more = state.errors_dropped;
        let more = (more > 0).then(|| format!("and {more} more"));
        state.errors.iter().cloned().chain(more).collect()
    }

    /// Remembers which node has this id.
    pub(super) fn register_node(&self, id: &str, slot: u8) {
        self.state().ids.insert(id.to_owned(), slot);
    }

    /// Gives the place of the node that has or had this id.
    pub(super) fn slot_of(&self, id: &str) -> Option<u8> {
        self.state().ids.get(id).copied()
    }

    /// Gives the counts of all workloads together.
    pub(super) fn counts(&self) -> Counts {
        let mut all = Counts::default();
        for counts in self.state().counts.values() {
            all.ok += counts.ok;
            all.failed += counts.failed;
            all.unknown += counts.unknown;
        }
        all
    }

    /// Gives the counts of each workload.
    pub(super) fn by_workload(&self) -> BTreeMap<Workload, Counts> {
        self.state().counts.clone()
    }

    /// Gives the time in milliseconds that so many of a thousand answered operations did not exceed.
    pub(super) fn latency(&self, per_mille: u64) -> f64 {
        let latencies = self.state().latencies.clone();
        let all: u64 = latencies.values().sum();
        let mut left = all.saturating_mul(per_mille) / 1000;
        for (bucket, count) in &latencies {
            if *count >= left {
                return (f64::from(*bucket + 1) / 8.0).exp2() / 1000.0;
            }
            left -= count;
        }
        0.0
    }

    /// Gives the keys that are not judged yet.
    pub(super) fn live_keys(&self) -> BTreeSet<String> {
        self.state().keys.keys().cloned().collect()
    }

    /// Gives the nodes with a subscriber to `channel` whose subscription is confirmed and has not ended.
    pub(super) fn subscribed(&self, channel: &str) -> BTreeSet<u8> {
        let state = self.state();
        let mut active = BTreeMap::new();
        for line in state.keys.get(channel).into_iter().flatten() {
            match line {
                Line::Subscribed { node, subscriber, .. } => {
                    active.insert(*subscriber, *node);
                }
                Line::Unsubscribed { subscriber, .. } => {
                    active.remove(subscriber);
                }
                _ => {}
            }
        }
        active.into_values().collect()
    }

    /// Gives the nodes at which a message was heard.
    pub(super) fn receivers(&self, channel: &str, client: u32, sequence: u64) -> BTreeSet<u8> {
        let state = self.state();
        let lines = state.keys.get(channel).into_iter().flatten().rev().take(10_000);
        lines
            .filter_map(|line| match line {
                Line::Heard { node, publisher, number, .. } => {
                    (*publisher == client && *number == sequence).then_some(*node)
                }
                _ => None,
            })
            .collect()
    }

    /// Takes the lines of `key` out of memory, in the order of time, with what else concerns it.
    pub(super) fn take(&self, workload: Workload, key: &str) -> Vec<Line> {
        let mut state = self.state();
        let key_lines = state.keys.remove(key).unwrap_or_default();
        state.checked.insert(key.to_owned());
        let first = key_lines.iter().map(start_time).min().unwrap_or(0).saturating_sub(LOOKBACK);
        let is_relevant = |line: &&Line| match workload {
            Workload::Bound | Workload::Expiry => !matches!(line, Line::Lost { .. }),
            Workload::PubSub => line.at() >= first,
            _ => false,
        };
        let mut lines: Vec<Line> = state.background.iter().filter(is_relevant).cloned().collect();
        drop(state);
        lines.extend(key_lines);
        lines.sort_by_key(Line::at);
        lines
    }
}

/// The eighth of an octave that so many microseconds are in.
#[expect(clippy::cast_possible_truncation, clippy::cast_sign_loss, reason = "from 0 to 8 * 64")]
fn bucket(micros: u64) -> u32 {
    ((micros.max(1) as f64).log2() * 8.0) as u32
}

fn start_time(line: &Line) -> Nanos {
    match line {
        Line::Operation(operation) => operation.invoked,
        other => other.at(),
    }
}

/// Makes an operation.
pub(super) fn operation(
    client: u32,
    slot: usize,
    key: &str,
    call: Call,
    times: (Nanos, Nanos),
    outcome: Known,
) -> Operation {
    let node = u8::try_from(slot).unwrap_or(u8::MAX);
    let (invoked, returned) = times;
    Operation { client, node, key: key.to_owned(), call, invoked, returned, outcome, index: None }
}
