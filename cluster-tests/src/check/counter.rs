//! Checks that counters apply every acknowledged increment exactly once.
//!
//! As in Jepsen's counter checker, a read must lie between the sum acknowledged before it and the
//! sum attempted by its end. Increment replies are checked too. Without concurrent or unknown
//! increments, the two bounds are equal.

use std::collections::BTreeMap;

use super::run::{Run, Workload};
use super::verdict::Verdict;
use crate::check::history::{Answer, Call, Line, Nanos, Operation};

const NAME: &str = "counter";

/// Checks all counters.
pub(super) fn check(run: &Run<'_>, verdict: &mut Verdict) {
    for (key, (workload, operations)) in &run.keys {
        if *workload == Workload::Counter {
            verdict.count(NAME, operations.len());
            check_bounds(key, operations, verdict);
            check_monotonic(key, operations, verdict);
        }
    }
}

/// Running totals of increments, sorted by time.
struct PrefixSums(Vec<(Nanos, i128)>);

impl PrefixSums {
    fn new(mut parts: Vec<(Nanos, i128)>) -> Self {
        parts.sort_unstable();
        let mut sum = 0;
        for (_, part) in &mut parts {
            sum += *part;
            *part = sum;
        }
        Self(parts)
    }

    fn before(&self, time: Nanos) -> i128 {
        let end = self.0.partition_point(|(at, _)| *at < time);
        end.checked_sub(1).map_or(0, |last| self.0[last].1)
    }
}

fn returned_value(operation: &Operation) -> Option<i128> {
    match (&operation.call, operation.answer()) {
        (Call::Count | Call::Increment(_), Some(Answer::Number(number))) => Some((*number).into()),
        _ => None,
    }
}

fn delta(operation: &Operation) -> Option<i128> {
    match operation.call {
        Call::Increment(by) if !operation.is_failed() => Some(by.into()),
        _ => None,
    }
}

fn check_bounds(key: &str, operations: &[&Operation], verdict: &mut Verdict) {
    let sums = |time: fn(&Operation) -> Nanos, part: fn(i128) -> i128, only_acked: bool| {
        let counted = operations.iter().filter(|operation| !only_acked || operation.is_ok());
        PrefixSums::new(counted.filter_map(|o| Some((time(o), part(delta(o)?)))).collect())
    };
    let begun: fn(&Operation) -> Nanos = |operation| operation.invoked;
    let ended: fn(&Operation) -> Nanos = |operation| operation.returned;
    let up: fn(i128) -> i128 = |by| by.max(0);
    let down: fn(i128) -> i128 = |by| by.min(0);
    let (begun_up, begun_down) = (sums(begun, up, false), sums(begun, down, false));
    let (ended_up, ended_down) = (sums(ended, up, true), sums(ended, down, true));
    for operation in operations {
        let Some(number) = returned_value(operation) else { continue };
        let (from, to) = (operation.invoked, operation.returned.saturating_add(1));
        // An increment's reply always includes its own delta.
        let own_delta = delta(operation).unwrap_or(0);
        let min = ended_up.before(from) + begun_down.before(to) - own_delta.min(0) + own_delta;
        let max = begun_up.before(to) - own_delta.max(0) + ended_down.before(from) + own_delta;
        if number < min || number > max {
            let text =
                format!("{number}, where at least {min} was certain and at most {max} possible");
            verdict.report(NAME, key, text, vec![Line::Operation((*operation).clone())]);
        }
    }
}

/// If all increments are positive, checks that their replies are unique and values never decrease.
fn check_monotonic(key: &str, operations: &[&Operation], verdict: &mut Verdict) {
    if operations.iter().any(|operation| matches!(operation.call, Call::Increment(..=0))) {
        return;
    }
    let show = |both: [&Operation; 2]| both.map(|op| Line::Operation(op.clone())).to_vec();
    let mut replies: BTreeMap<i128, &Operation> = BTreeMap::new();
    let mut by_end: Vec<(&Operation, i128)> =
        operations.iter().filter_map(|op| Some((*op, returned_value(op)?))).collect();
    let by_begin = by_end.clone();
    by_end.sort_by_key(|(operation, _)| operation.returned);
    let mut ended = by_end.into_iter().peekable();
    let mut highest: Option<(&Operation, i128)> = None;
    for (operation, number) in by_begin {
        while let Some(next) = ended.next_if(|(other, _)| other.returned < operation.invoked) {
            highest = highest.filter(|(_, max)| *max >= next.1).or(Some(next));
        }
        let is_increment = matches!(operation.call, Call::Increment(_));
        if is_increment && let Some(other) = replies.insert(number, operation) {
            let text = format!("two increments got {number}");
            verdict.report(NAME, key, text, show([other, operation]));
        }
        if let Some((earlier, max)) = highest
            && (number < max || is_increment && number == max)
        {
            let text = format!("{number} after {max} was told");
            verdict.report(NAME, key, text, show([earlier, operation]));
        }
    }
}
