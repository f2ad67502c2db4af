//! The shared record of a run: IDs, the history of unchecked keys, and statistics.
//!
//! The file has the whole history. A key's lines leave memory when it is checked, so memory depends
//! on the number of live keys. Names that are equal up to a colon count as one key, and so are
//! checked together.
#![expect(clippy::wildcard_enum_match_arm, reason = "few of many kinds are meant, here and later")]

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::atomic::{AtomicU32, AtomicU64, Ordering};
use std::sync::{Mutex, MutexGuard, PoisonError};

use tokio::time::Instant;

use super::load::Style;
use super::timings::Timings;
use super::workload::{UniqueValues, Workload};
use crate::check::history::{Call, Line, Nanos, Operation, Outcome as Known, Recorder};

/// How far before a channel's first line global events are still relevant to it.
const LOOKBACK: Nanos = 30_000_000_000;
const ERRORS_MAX: usize = 20;

/// Operation counts by outcome.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct Counts {
    pub(crate) ok: u64,
    pub(super) failed: u64,
    pub(super) unknown: u64,
}

impl Counts {
    pub(super) const fn total(self) -> u64 {
        self.ok + self.failed + self.unknown
    }
}

#[derive(Debug, Default)]
struct State {
    keys: BTreeMap<String, Vec<Line>>,
    /// Keys that were already checked. Later lines for them go only to the file.
    checked: BTreeSet<String>,
    /// Lines that belong to no key: faults, process events, leaders and losses.
    background: Vec<Line>,
    counts: BTreeMap<Workload, Counts>,
    /// Harness errors and unexpected server replies.
    errors: Vec<String>,
    errors_dropped: usize,
    /// Slots by node ID.
    ids: BTreeMap<String, u8>,
    /// Latency histogram of successful operations; see [`bucket`].
    latencies: BTreeMap<u32, u64>,
    /// A time in which acknowledged writes may be lost.
    loss_window: Range<Nanos>,
}

#[derive(Debug)]
pub(crate) struct Journal {
    start: Instant,
    pub(super) recorder: Recorder,
    pub(crate) values: UniqueValues,
    clients: AtomicU32,
    keys: AtomicU64,
    state: Mutex<State>,
    timings: Mutex<Timings>,
    /// Only scenarios keep timings, because a random run may last for hours.
    keeps_timings: bool,
}

impl Journal {
    pub(super) fn new(style: Style) -> Self {
        Self {
            start: Instant::now(),
            // The recorder only writes the file. Unchecked lines are kept in `state`.
            recorder: Recorder::with_limit(0),
            values: UniqueValues::default(),
            clients: AtomicU32::new(0),
            keys: AtomicU64::new(0),
            state: Mutex::default(),
            timings: Mutex::default(),
            keeps_timings: style != Style::Restless,
        }
    }

    pub(crate) fn timings(&self) -> MutexGuard<'_, Timings> {
        self.timings.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Allows the loss of the writes that were acknowledged during `window`. The checkers then treat
    /// them as unknown, and ignore the reads that may have seen them.
    pub(crate) fn allow_losses(&self, window: Range<Nanos>) {
        self.state().loss_window = window;
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns the time since the start of the run.
    pub(crate) fn now(&self) -> Nanos {
        self.at(Instant::now())
    }

    /// Converts `instant` to a time since the start of the run.
    pub(super) fn at(&self, instant: Instant) -> Nanos {
        u64::try_from(instant.saturating_duration_since(self.start).as_nanos())
            .unwrap_or(Nanos::MAX)
    }

    /// Returns a new unique ID for a client or subscriber.
    pub(crate) fn next_client(&self) -> u32 {
        self.clients.fetch_add(1, Ordering::Relaxed) + 1
    }

    /// Returns a new unique key name.
    pub(crate) fn next_key(&self, workload: Workload) -> String {
        format!("{workload}-{}", self.keys.fetch_add(1, Ordering::Relaxed) + 1)
    }

    /// Records a line that belongs to `key`.
    pub(super) fn record_for_key(&self, key: &str, line: Line) {
        self.recorder.record(line.clone());
        let key = key.split_once(':').map_or(key, |(key, _)| key);
        let mut state = self.state();
        if let Some(lines) = state.keys.get_mut(key) {
            lines.push(line);
        } else if !state.checked.contains(key) {
            state.keys.insert(key.to_owned(), vec![line]);
        }
    }

    pub(crate) fn record_op(&self, workload: Workload, record_op: Operation) {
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
        if self.keeps_timings {
            self.timings().add(&record_op);
        }
        let key = record_op.key.clone();
        self.record_for_key(&key, Line::Operation(record_op));
    }

    /// Records a line that belongs to no key.
    pub(super) fn record_global(&self, line: Line) {
        self.recorder.record(line.clone());
        self.state().background.push(line);
    }

    /// Records an unexpected error, which rejects the run.
    pub(crate) fn record_error(&self, text: String) {
        self.recorder.record(Line::Note { at: self.now(), text: text.clone() });
        let mut state = self.state();
        if state.errors.len() < ERRORS_MAX {
            state.errors.push(text);
        } else {
            state.errors_dropped += 1;
        }
    }

    pub(crate) fn errors(&self) -> Vec<String> {
        let state = self.state();
        let more = state.errors_dropped;
        let more = (more > 0).then(|| format!("and {more} more"));
        state.errors.iter().cloned().chain(more).collect()
    }

    pub(super) fn register_node(&self, id: &str, slot: u8) {
        self.state().ids.insert(id.to_owned(), slot);
    }

    /// Returns the slot of the node that has or had this ID.
    pub(crate) fn slot_of(&self, id: &str) -> Option<u8> {
        self.state().ids.get(id).copied()
    }

    /// Returns the counts summed over all workloads.
    pub(crate) fn counts(&self) -> Counts {
        let mut all = Counts::default();
        for counts in self.state().counts.values() {
            all.ok += counts.ok;
            all.failed += counts.failed;
            all.unknown += counts.unknown;
        }
        all
    }

    pub(super) fn by_workload(&self) -> BTreeMap<Workload, Counts> {
        self.state().counts.clone()
    }

    /// Returns a latency quantile of the successful operations, in milliseconds.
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

    /// Returns the keys that have not been checked yet.
    pub(super) fn live_keys(&self) -> BTreeSet<String> {
        self.state().keys.keys().cloned().collect()
    }

    /// Returns the nodes with an active, confirmed subscription to `channel`.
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

    /// Returns the nodes that recently delivered message `sequence` of `client`.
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

    /// Removes the lines of `key` and returns them with the relevant global lines, sorted by time.
    pub(super) fn take(&self, workload: Workload, key: &str) -> Vec<Line> {
        let mut state = self.state();
        let mut key_lines = state.keys.remove(key).unwrap_or_default();
        for line in &mut key_lines {
            if let Line::Operation(operation) = line
                && operation.is_ok()
                && state.loss_window.contains(&operation.returned)
            {
                let outcome = if operation.call.is_read() { Known::Failed } else { Known::Unknown };
                operation.outcome = outcome("answered just before a majority died".to_owned());
            }
        }
        state.checked.insert(key.to_owned());
        let first = key_lines.iter().map(start_time).min().unwrap_or(0).saturating_sub(LOOKBACK);
        let is_relevant = |line: &&Line| match workload {
            Workload::Bound | Workload::Expiry | Workload::Colyseus => {
                !matches!(line, Line::Lost { .. })
            }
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

/// Returns the histogram bucket of a latency. There are eight buckets per power of two.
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

pub(crate) fn operation(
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
