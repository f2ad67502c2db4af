//! Checks that the log indexes in replies agree with real time and with the values read.
//!
//! Based on openraft's oracle by log id and etcd's by revision. A value is rejected only if another
//! write certainly replaced it. The other checkers ignore indexes, so a wrong index hides nothing.

use std::collections::BTreeMap;

use super::run::{Run, Workload};
use super::verdict::Verdict;
use crate::check::history::{Answer, Call, Line, Nanos, Operation, Outcome};

const NAME: &str = "index";

/// Checks all operations that have an index.
pub(super) fn check(run: &Run<'_>, verdict: &mut Verdict) {
    let operations = || run.keys.values().flat_map(|(_, operations)| operations.iter().copied());
    let mut indexed: Vec<(&Operation, u64)> =
        operations().filter(|op| op.is_ok()).filter_map(|op| Some((op, op.index?))).collect();
    if indexed.is_empty() {
        return;
    }
    verdict.count(NAME, indexed.len());
    indexed.sort_by_key(|(operation, _)| operation.invoked);
    check_times(&indexed, verdict);
    if !run.rules.entries_hold_many {
        check_unique(&indexed, verdict);
    }
    for (key, (workload, operations)) in &run.keys {
        if matches!(workload, Workload::Register | Workload::Hash | Workload::Set) {
            check_values(key, operations, verdict);
        }
    }
}

fn to_lines(operations: &[&Operation]) -> Vec<Line> {
    operations.iter().map(|op| Line::Operation((*op).clone())).collect()
}

/// Checks that no operation is ordered in the log before one that returned before it began.
fn check_times(by_begin: &[(&Operation, u64)], verdict: &mut Verdict) {
    let mut by_end = by_begin.to_vec();
    by_end.sort_by_key(|(operation, _)| operation.returned);
    let mut ended = by_end.into_iter().peekable();
    let mut highest: Option<(&Operation, u64)> = None;
    for (operation, index) in by_begin {
        while let Some(next) = ended.next_if(|(other, _)| other.returned < operation.invoked) {
            highest = highest.filter(|(_, max)| *max >= next.1).or(Some(next));
        }
        let Some((earlier, max)) = highest else { continue };
        let is_read = operation.call.is_read();
        if *index < max || !is_read && *index == max {
            let kind = if is_read { "a read at" } else { "a write at" };
            let text = format!("{kind} index {index} began after index {max} was answered");
            verdict.report(NAME, &operation.key, text, to_lines(&[earlier, operation]));
        }
    }
}

/// Checks that no two writes share an index. Valid only if each entry holds one write.
fn check_unique(indexed: &[(&Operation, u64)], verdict: &mut Verdict) {
    let mut by_index: BTreeMap<u64, &Operation> = BTreeMap::new();
    for (operation, index) in indexed.iter().filter(|(op, _)| !op.call.is_read()) {
        if let Some(other) = by_index.insert(*index, operation) {
            let text = format!("two writes at index {index}");
            verdict.report(NAME, &operation.key, text, to_lines(&[other, operation]));
        }
    }
}

/// The writes to one register, field or element, with known and unknown log indexes.
#[derive(Default)]
struct CellWrites<'a> {
    /// The writes of each log entry, and their values.
    known: BTreeMap<u64, Vec<(&'a Operation, Option<u64>)>>,
    unknown: Vec<(&'a Operation, Option<u64>)>,
}

/// Returns the cell that a write changes and its new value, or `None` if it changed nothing.
fn change(operation: &Operation) -> Option<(Option<u64>, Option<u64>)> {
    if operation.answer() == Some(&Answer::Yes(false)) && matches!(operation.call, Call::Cas { .. })
    {
        return None;
    }
    match operation.call {
        Call::Write(value) | Call::Cas { to: value, .. } => Some((None, Some(value))),
        Call::Delete => Some((None, None)),
        Call::Add(element) => Some((Some(element), Some(1))),
        Call::Remove(element) => Some((Some(element), None)),
        Call::FieldSet { field, value } => Some((Some(field.into()), Some(value))),
        Call::FieldDelete(field) => Some((Some(field.into()), None)),
        _ => None,
    }
}

/// Returns the cell and the value that a single-cell read saw.
fn observed(operation: &Operation) -> Option<(Option<u64>, Option<u64>)> {
    match (&operation.call, operation.answer()?) {
        (Call::Read, Answer::Value(value)) => Some((None, *value)),
        (Call::Contains(element), Answer::Yes(is_member)) => {
            Some((Some(*element), is_member.then_some(1)))
        }
        (Call::FieldGet(field), Answer::Value(value)) => Some((Some(u64::from(*field)), *value)),
        _ => None,
    }
}

fn check_values(key: &str, operations: &[&Operation], verdict: &mut Verdict) {
    let mut cells: BTreeMap<Option<u64>, CellWrites<'_>> = BTreeMap::new();
    for operation in operations {
        let Some((cell, value)) = change(operation) else { continue };
        let cell = cells.entry(cell).or_default();
        match (&operation.outcome, operation.index) {
            (Outcome::Ok(_), Some(index)) => {
                cell.known.entry(index).or_default().push((operation, value));
            }
            (Outcome::Ok(_) | Outcome::Unknown(_), _) => cell.unknown.push((operation, value)),
            (Outcome::Failed(_), _) => {}
        }
    }
    let empty = CellWrites::default();
    for read in operations {
        let (Some(index), Some((cell, value))) = (read.index, observed(read)) else { continue };
        let cell = cells.get(&cell).unwrap_or(&empty);
        let newest = cell.known.range(..=index).next_back();
        let newest = newest.map_or(&[][..], |(_, writes)| writes.as_slice());
        let is_valid = newest.iter().any(|(_, written)| *written == value)
            || newest.is_empty() && value.is_none()
            || cell
                .unknown
                .iter()
                .any(|(write, written)| may_explain(write, *written, value, read));
        if !is_valid {
            let lines: Vec<&Operation> = newest.iter().map(|op| op.0).chain([*read]).collect();
            let text = format!("a read at index {index} is not the newest write up to it");
            verdict.report(NAME, key, text, to_lines(&lines));
        }
    }
}

fn may_explain(
    write: &Operation,
    written: Option<u64>,
    value: Option<u64>,
    read: &Operation,
) -> bool {
    let invoked: Nanos = write.invoked;
    written == value && invoked <= read.returned
}
