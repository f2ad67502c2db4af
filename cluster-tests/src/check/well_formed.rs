//! Checks that written values are unique, which the other checkers rely on.
//!
//! As in Jepsen, a harness bug is not a product bug: a duplicate makes the verdict unknown.

use std::collections::BTreeMap;

use super::run::Run;
use super::verdict::Verdict;
use crate::check::history::{Call, Operation};

const MAX_REPORTS: usize = 5;

pub(super) fn check(run: &Run<'_>, verdict: &mut Verdict) {
    let mut duplicates = 0;
    for (key, (_, operations)) in &run.keys {
        let mut seen: BTreeMap<(u64, u64), &Operation> = BTreeMap::new();
        for operation in operations {
            let Some(written) = write_id(operation) else { continue };
            let Some(other) = seen.insert(written, operation) else { continue };
            duplicates += 1;
            if duplicates <= MAX_REPORTS {
                verdict.mark_undecided(format!("{key}: written twice: {other}, and {operation}"));
            }
        }
    }
}

/// Identifies a write by its value, or by publisher and number. Set elements may repeat.
fn write_id(operation: &Operation) -> Option<(u64, u64)> {
    match operation.call {
        Call::Write(value)
        | Call::Cas { to: value, .. }
        | Call::WriteFor { value, .. }
        | Call::Append(value)
        | Call::Bind { value, .. } => Some((0, value)),
        Call::FieldSet { value, .. } => Some((0, value)),
        Call::Publish { number } => Some((operation.client.into(), number)),
        _ => None,
    }
}
