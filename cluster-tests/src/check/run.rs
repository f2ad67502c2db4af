//! Indexes a history for the checkers: operations by key, and fault periods.
//!
//! A period is *calm* if it overlaps no fault, leaderless period or process event, nor the settle
//! time after one.

use std::collections::BTreeMap;

use super::rules::{Rules, nanos};
use super::verdict::Verdict;
use crate::check::history::{Call, FaultOutcome, Line, Nanos, Operation, ProcessEvent};

/// The kind of operations that clients run on a key.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Workload {
    Register,
    Set,
    Hash,
    Counter,
    List,
    Expiry,
    Bound,
    Messages,
    Matchmaking,
}

impl Workload {
    /// Returns a call's workload, and `false` if other workloads use the call too.
    const fn of_call(call: &Call) -> (Self, bool) {
        match call {
            Call::Read | Call::Write(_) | Call::Delete => (Self::Register, false),
            Call::Cas { .. } => (Self::Register, true),
            Call::Add(_) | Call::Remove(_) | Call::Contains(_) | Call::Members => (Self::Set, true),
            Call::FieldDelete(_) => (Self::Hash, false),
            Call::FieldSet { .. } | Call::FieldGet(_) | Call::Fields => (Self::Hash, true),
            Call::Increment(_) | Call::Count => (Self::Counter, true),
            Call::Append(_) | Call::Range => (Self::List, true),
            Call::WriteFor { .. } | Call::Persist => (Self::Expiry, true),
            Call::Bind { .. } | Call::BoundFields => (Self::Bound, true),
            Call::Publish { .. } => (Self::Messages, true),
            Call::Join | Call::Leave | Call::Rooms => (Self::Matchmaking, true),
        }
    }

    /// Returns the workload of a key, or `None` if its calls mix workloads.
    fn of_key(operations: &[&Operation]) -> Option<Self> {
        let all = || operations.iter().map(|operation| Self::of_call(&operation.call));
        let fallback = all().map(|(workload, _)| workload).min()?;
        let chosen =
            all().find(|(_, is_unique)| *is_unique).map_or(fallback, |(workload, _)| workload);
        let fits = |(workload, is_unique): (Self, bool)| {
            workload == chosen
                || !is_unique
                    && matches!(
                        (workload, chosen),
                        (Self::Register, Self::Expiry) | (Self::Hash, Self::Bound)
                    )
        };
        all().all(fits).then_some(chosen)
    }
}

/// A history, indexed for the checkers.
#[derive(Debug)]
pub(super) struct Run<'a> {
    pub(super) rules: &'a Rules,
    pub(super) lines: &'a [Line],
    /// Each key's workload and operations, sorted by invocation time.
    pub(super) keys: BTreeMap<&'a str, (Workload, Vec<&'a Operation>)>,
    /// Process events, sorted by time.
    pub(super) processes: Vec<(Nanos, u8, ProcessEvent)>,
    /// The latest time of any line.
    pub(super) end: Nanos,
    fault_periods: Vec<(Nanos, Nanos)>,
}

impl<'a> Run<'a> {
    pub(super) fn new(lines: &'a [Line], rules: &'a Rules, verdict: &mut Verdict) -> Self {
        let mut by_key: BTreeMap<&str, Vec<&Operation>> = BTreeMap::new();
        let mut processes = Vec::new();
        for line in lines {
            match line {
                Line::Operation(operation) => {
                    by_key.entry(&operation.key).or_default().push(operation);
                }
                Line::Process { at, node, what } => processes.push((*at, *node, *what)),
                Line::Overflow { lines } => {
                    verdict.mark_undecided(format!("{lines} lines of the history were not kept"));
                }
                _ => {}
            }
        }
        processes.sort_by_key(|(at, ..)| *at);
        let mut keys = BTreeMap::new();
        for (key, mut operations) in by_key {
            operations.sort_by_key(|operation| (operation.invoked, operation.returned));
            match Workload::of_key(&operations) {
                Some(workload) => drop(keys.insert(key, (workload, operations))),
                None => {
                    verdict.mark_undecided(format!("{key}: calls of several workloads on one key"))
                }
            }
        }
        let end = lines.iter().map(Line::at).max().unwrap_or(0);
        let fault_periods = fault_periods(lines, &processes, nanos(rules.settle_ms));
        Self { rules, lines, keys, processes, end, fault_periods }
    }

    /// Returns the end of the fault period that contains `time`, if any.
    pub(super) fn fault_end(&self, time: Nanos) -> Option<Nanos> {
        let next = self.fault_periods.partition_point(|(_, end)| *end < time);
        self.fault_periods.get(next).filter(|(begin, _)| *begin <= time).map(|(_, end)| *end)
    }

    /// Returns `true` if no fault period overlaps `from..=to`.
    pub(super) fn is_calm(&self, from: Nanos, to: Nanos) -> bool {
        let next = self.fault_periods.partition_point(|(_, end)| *end < from);
        self.fault_periods.get(next).is_none_or(|(begin, _)| *begin > to)
    }
}

/// Returns the fault periods, each extended by `settle`, sorted and merged.
fn fault_periods(
    lines: &[Line],
    processes: &[(Nanos, u8, ProcessEvent)],
    settle: Nanos,
) -> Vec<(Nanos, Nanos)> {
    let mut faults: BTreeMap<(Nanos, &str), Option<Nanos>> = BTreeMap::new();
    let mut times = Vec::new();
    let mut leaderless = None;
    for line in lines {
        match line {
            Line::Fault { at, until, family, outcome, .. } if *outcome != FaultOutcome::Skipped => {
                let end = faults.entry((*at, family)).or_default();
                *end = end.or(*until);
            }
            // An attempt that turned out to be skipped has ended too.
            Line::Fault { at, until, family, .. } => {
                faults.entry((*at, family)).and_modify(|end| *end = end.or(*until));
            }
            Line::Leader { at, node: None, .. } => leaderless = leaderless.or(Some(*at)),
            Line::Leader { at, node: Some(_), .. } => {
                times.extend(leaderless.take().map(|since| (since, *at)));
            }
            _ => {}
        }
    }
    times.extend(faults.into_iter().map(|((at, _), until)| (at, until.unwrap_or(Nanos::MAX))));
    times.extend(leaderless.map(|since| (since, Nanos::MAX)));
    let mut paused: BTreeMap<u8, Nanos> = BTreeMap::new();
    for (at, node, event) in processes {
        match event {
            ProcessEvent::Paused => drop(paused.entry(*node).or_insert(*at)),
            ProcessEvent::Started
            | ProcessEvent::Killed
            | ProcessEvent::Continued
            | ProcessEvent::Left
            | ProcessEvent::Ended => times.push((paused.remove(node).unwrap_or(*at), *at)),
            ProcessEvent::SessionEnded | ProcessEvent::SessionRenewed => {}
        }
    }
    times.extend(paused.into_values().map(|since| (since, Nanos::MAX)));
    times.sort_unstable();
    let mut merged: Vec<(Nanos, Nanos)> = Vec::new();
    for (begin, end) in times {
        let end = end.saturating_add(settle);
        match merged.last_mut() {
            Some((_, last)) if begin <= *last => *last = end.max(*last),
            _ => merged.push((begin, end)),
        }
    }
    merged
}
