//! Checks reads of whole sets and hashes against the writes of each element or field.
//!
//! As in Jepsen's `set-full` checker, an acknowledged element that a read lacks is *stale* if a
//! later read has it, and otherwise *lost*. Each wrong element is reported once.

use std::collections::BTreeMap;

use super::cell::{Anomaly, Cell, Change};
use super::run::{Run, Workload};
use super::verdict::Verdict;
use crate::check::history::{Answer, Call, Line, Operation};

const NAME: &str = "sets";

/// Checks all sets and hashes.
pub(super) fn check(run: &Run<'_>, verdict: &mut Verdict) {
    for (key, (workload, operations)) in &run.keys {
        if matches!(workload, Workload::Set | Workload::Hash) {
            check_key(key, operations, verdict);
        }
    }
}

/// Returns the element or field that an operation changes, and its new value.
fn change(operation: &Operation) -> Option<(u64, Option<u64>)> {
    match operation.call {
        Call::Add(element) => Some((element, Some(element))),
        Call::Remove(element) => Some((element, None)),
        Call::FieldSet { field, value } => Some((field.into(), Some(value))),
        Call::FieldDelete(field) => Some((field.into(), None)),
        _ => None,
    }
}

/// Returns the entries that a read of a whole collection saw.
fn read_entries(operation: &Operation) -> Option<Vec<(u64, u64)>> {
    match operation.answer()? {
        Answer::Values(values) => Some(values.iter().map(|value| (*value, *value)).collect()),
        Answer::Pairs(pairs) => Some(pairs.iter().map(|(f, v)| (u64::from(*f), *v)).collect()),
        _ => None,
    }
}

fn check_key(key: &str, operations: &[&Operation], verdict: &mut Verdict) {
    let mut changes: BTreeMap<u64, Vec<Change<'_>>> = BTreeMap::new();
    for operation in operations {
        if let Some((element, value)) = change(operation) {
            changes.entry(element).or_default().push(Change { operation, value });
        }
    }
    let cells: BTreeMap<u64, Cell<'_>> =
        changes.into_iter().map(|(element, changes)| (element, Cell::new(changes))).collect();
    let reads: Vec<(&Operation, BTreeMap<u64, u64>)> = operations
        .iter()
        .filter_map(|operation| {
            let entries = read_entries(operation)?;
            let contents: BTreeMap<u64, u64> = entries.iter().copied().collect();
            if contents.len() < entries.len() {
                let lines = vec![Line::Operation((*operation).clone())];
                verdict.report(NAME, key, "an element or field is there twice", lines);
            }
            Some((*operation, contents))
        })
        .collect();
    verdict.count(NAME, reads.len());
    let mut reported: BTreeMap<u64, ()> = BTreeMap::new();
    for (read, contents) in &reads {
        let span = (read.invoked, read.returned);
        let unknown = contents.keys().filter(|element| !cells.contains_key(element));
        for element in unknown.filter(|element| reported.insert(**element, ()).is_none()) {
            let text = "read what nobody has written";
            let lines = vec![Line::Operation((*read).clone())];
            verdict.report(NAME, format!("{key}/{element}"), text, lines);
        }
        for (element, cell) in &cells {
            let Err(problem) = cell.check(span, contents.get(element).copied()) else { continue };
            if reported.insert(*element, ()).is_none() {
                let text = describe(&problem, *element, read, &reads);
                let (_, evidence) = problem.describe();
                let evidence = evidence.into_iter().chain([*read]);
                let lines = evidence.map(|op| Line::Operation(op.clone())).collect();
                verdict.report(NAME, format!("{key}/{element}"), text, lines);
            }
        }
    }
}

fn describe(
    problem: &Anomaly<'_>,
    element: u64,
    read: &Operation,
    reads: &[(&Operation, BTreeMap<u64, u64>)],
) -> &'static str {
    let Anomaly::Missing(_) = problem else { return problem.describe().0 };
    let comes_back = reads
        .iter()
        .any(|(later, contents)| later.invoked > read.returned && contents.contains_key(&element));
    if comes_back {
        "stale: what is acknowledged is missing in a read, and comes later"
    } else {
        "lost: what is acknowledged is missing, and no later read has it"
    }
}
