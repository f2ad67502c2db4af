//! Checks that keys never expire early, expire on time without faults, and never reappear.
//!
//! Only the replicated clock expires keys, so a key may outlive its TTL by a tick but never falls
//! short of it (checklist items C1 to C5). The TTL counts from the invocation for *early*, and from
//! the return for *late*. `models` applies the same rules to the linearizability search.

use std::collections::BTreeMap;

use super::cell::{Cell, Change};
use super::rules::nanos;
use super::run::{Run, Workload};
use super::verdict::Verdict;
use crate::check::history::{Answer, Call, Line, Nanos, Operation};

const NAME: &str = "expiry";

/// Checks all keys of the expiry workload.
pub(super) fn check(run: &Run<'_>, verdict: &mut Verdict) {
    for (key, (workload, operations)) in &run.keys {
        if *workload == Workload::Expiry {
            verdict.count(NAME, operations.len());
            check_key(run, key, operations, verdict);
        }
    }
}

/// Returns a predicate for reads whose value should have expired, ignoring PERSIST.
pub(super) fn late_reads<'a>(
    run: &'a Run<'_>,
    operations: &'a [&Operation],
) -> impl Fn(&Operation) -> bool + 'a {
    let writes = writes_by_value(operations);
    move |read| {
        let Some(write) = read_value(read).flatten().and_then(|value| writes.get(&value).copied())
        else {
            return false;
        };
        is_late(run, write, read)
    }
}

fn read_value(read: &Operation) -> Option<Option<u64>> {
    match (&read.call, read.answer()) {
        (Call::Read, Some(Answer::Value(value))) => Some(*value),
        _ => None,
    }
}

fn writes_by_value<'a>(operations: &[&'a Operation]) -> BTreeMap<u64, &'a Operation> {
    let written = operations.iter().filter_map(|operation| match operation.call {
        Call::Write(value) | Call::WriteFor { value, .. } => Some((value, *operation)),
        _ => None,
    });
    written.collect()
}

const fn ttl(write: &Operation) -> Option<Nanos> {
    match write.call {
        Call::WriteFor { ttl_ms, .. } => Some(nanos(ttl_ms)),
        _ => None,
    }
}

fn is_late(run: &Run<'_>, write: &Operation, read: &Operation) -> bool {
    let Some(ttl) = ttl(write).filter(|_| write.is_ok()) else { return false };
    let due = write.returned.saturating_add(ttl);
    let deadline = due.saturating_add(nanos(run.rules.expiry_epsilon_ms));
    read.invoked > deadline && run.is_calm(due, read.returned)
}

fn check_key(run: &Run<'_>, key: &str, operations: &[&Operation], verdict: &mut Verdict) {
    let changes = operations.iter().filter_map(|operation| {
        let value = match operation.call {
            Call::Write(value) | Call::WriteFor { value, .. } => Some(value),
            Call::Delete => None,
            _ => return None,
        };
        Some(Change { operation, value })
    });
    let cell = Cell::new(changes.collect());
    let writes = writes_by_value(operations);
    let persists: Vec<&Operation> =
        operations.iter().copied().filter(|op| op.call == Call::Persist).collect();
    let reads: Vec<(&Operation, Option<u64>)> =
        operations.iter().filter_map(|op| Some((*op, read_value(op)?))).collect();
    let mut report = |text: &str, evidence: &[&Operation]| {
        let lines = evidence.iter().map(|op| Line::Operation((*op).clone())).collect();
        verdict.report(NAME, key, text, lines);
    };
    for (read, value) in &reads {
        let span = (read.invoked, read.returned);
        match value {
            Some(value) => {
                if let Err(problem) = cell.check(span, Some(*value)) {
                    let (text, mut evidence) = problem.describe();
                    evidence.push(read);
                    report(text, &evidence);
                } else if let Some(write) = writes.get(value)
                    && is_late(run, write, read)
                    && !persists.iter().any(|persist| may_persist(persist, write, read))
                {
                    report("late: seen after its time to live", &[write, read]);
                }
            }
            None => {
                if let Some(write) = missing_write(run, &cell, &persists, read) {
                    report("early: gone before its time to live", &[write, read]);
                }
            }
        }
    }
    for (gone, back) in resurrections(&writes, &reads) {
        report("came back: seen after a read that did not have it any more", &[gone, back]);
    }
}

fn may_persist(persist: &Operation, write: &Operation, read: &Operation) -> bool {
    !persist.is_failed()
        && persist.answer() != Some(&Answer::Yes(false))
        && persist.effective_by() >= write.invoked
        && persist.invoked <= read.returned
}

/// For a read that found no value, returns the newest write if no candidate can have expired.
fn missing_write<'a>(
    run: &Run<'_>,
    cell: &Cell<'a>,
    persists: &[&Operation],
    read: &Operation,
) -> Option<&'a Operation> {
    let span = (read.invoked, read.returned);
    let epsilon = nanos(run.rules.expiry_epsilon_ms);
    let (newest, possible) = cell.candidates(span);
    let newest = newest?.operation;
    let is_live = |write: &Operation| match (&write.call, ttl(write)) {
        (Call::Write(_), _) => true,
        (_, Some(ttl)) => {
            let alive_until = write.invoked.saturating_add(ttl).saturating_sub(epsilon);
            let is_persisted = persists.iter().any(|persist| {
                persist.answer() == Some(&Answer::Yes(true))
                    && write.is_ok()
                    && write.returned < persist.invoked
                    && persist.returned < read.invoked
            });
            read.returned < alive_until || is_persisted
        }
        _ => false,
    };
    // With several candidate writes, it is unknown which one a PERSIST affected.
    let all: Vec<Change<'_>> = possible.collect();
    let is_unambiguous = all.len() == 1;
    let all_live = all.iter().all(|change| {
        change.value.is_some()
            && is_live(change.operation)
            && (is_unambiguous || read.returned < earliest_expiry(change.operation, epsilon))
    });
    all_live.then_some(newest)
}

fn earliest_expiry(write: &Operation, epsilon: Nanos) -> Nanos {
    ttl(write).map_or(Nanos::MAX, |ttl| write.invoked.saturating_add(ttl).saturating_sub(epsilon))
}

/// Returns pairs of reads where a value was gone in the first and back in the second.
fn resurrections<'a>(
    writes: &BTreeMap<u64, &'a Operation>,
    reads: &[(&'a Operation, Option<u64>)],
) -> Vec<(&'a Operation, &'a Operation)> {
    // The time by which each value had certainly been written.
    let mut written_by: BTreeMap<u64, Nanos> =
        writes.iter().map(|(value, write)| (*value, write.effective_by())).collect();
    for (read, value) in reads {
        if let Some(written_by) = value.and_then(|value| written_by.get_mut(&value)) {
            *written_by = read.returned.min(*written_by);
        }
    }
    let mut pairs = Vec::new();
    for (value, written_by) in
        written_by.into_iter().filter(|(_, written_by)| *written_by < Nanos::MAX)
    {
        let gone = reads
            .iter()
            .filter(|(read, other)| read.invoked > written_by && *other != Some(value))
            .min_by_key(|(read, _)| read.returned);
        let Some((gone, _)) = gone else { continue };
        let back = reads
            .iter()
            .find(|(read, other)| *other == Some(value) && read.invoked > gone.returned);
        pairs.extend(back.map(|(back, _)| (*gone, *back)));
    }
    pairs
}
