//! Checks recorded histories for consistency violations.
//!
//! The verdict depends only on the history and the rules: checkers use no clock, randomness or
//! threads. Each checker's file cites its source.

#![expect(
    clippy::wildcard_enum_match_arm,
    reason = "each checker looks at its own few calls and lines; a new one belongs to a new checker"
)]

mod bound;
mod cell;
mod counter;
mod expiry;
pub mod history;
mod index;
mod linearizable;
mod matchmaking;
mod models;
mod program;
mod pubsub;
pub mod report;
mod rules;
mod run;
mod sets;
mod verdict;
mod well_formed;

pub use self::program::{Line as ProgramLine, run as run_program};
pub use self::rules::Rules;
pub use self::verdict::{Count, Finding, Verdict};

use self::linearizable::{Entry, SearchResult, search, shrink};
use self::run::{Run, Workload};
use crate::check::history::{Call, Line, Operation};

/// Name of the linearizability checker in a verdict.
const LINEARIZABLE: &str = "linearizable";
/// Step budget for shrinking a counterexample.
const SHRINK_STEPS_MAX: u64 = 300_000;

/// Runs all checkers on a history.
#[must_use]
pub fn check(history: &[Line], rules: &Rules) -> Verdict {
    let mut verdict = Verdict { findings_max: rules.findings_max as u64, ..Verdict::default() };
    let run = Run::new(history, rules, &mut verdict);
    well_formed::check(&run, &mut verdict);
    check_linearizable(&run, &mut verdict);
    counter::check(&run, &mut verdict);
    sets::check(&run, &mut verdict);
    expiry::check(&run, &mut verdict);
    bound::check(&run, &mut verdict);
    index::check(&run, &mut verdict);
    pubsub::check(&run, &mut verdict);
    matchmaking::check(&run, &mut verdict);
    verdict
}

/// Checks each independent object of each key for linearizability.
fn check_linearizable(run: &Run<'_>, verdict: &mut Verdict) {
    for (key, (workload, operations)) in &run.keys {
        if !is_searchable(*workload, operations) {
            continue;
        }
        let late = expiry::late_reads(run, operations);
        let parts = models::partition(*workload, operations, &late, run.rules.expiry_epsilon_ms);
        for (part, entries) in parts {
            verdict.count(LINEARIZABLE, entries.len());
            let name = part.map_or_else(|| (*key).to_owned(), |part| format!("{key}/{part}"));
            let mut steps = run.rules.steps_max;
            match search(&entries, &mut steps) {
                SearchResult::Linearizable => {}
                SearchResult::Impossible => {
                    let text = "no order of these operations explains their answers";
                    // Shrink only the findings that will be shown.
                    let is_shown = verdict.has_room_for(LINEARIZABLE, text);
                    let lines =
                        if is_shown { counterexample(operations, &entries) } else { Vec::new() };
                    verdict.report(LINEARIZABLE, name, text, lines);
                }
                SearchResult::Unknown => verdict.mark_undecided(format!(
                    "{LINEARIZABLE}: {name}: no answer for {} operations after {} steps",
                    entries.len(),
                    run.rules.steps_max
                )),
            }
        }
    }
}

/// Returns `true` if the search applies. Counter increments without a result allow too many orders.
fn is_searchable(workload: Workload, operations: &[&Operation]) -> bool {
    match workload {
        Workload::Messages | Workload::Bound | Workload::Matchmaking => false,
        Workload::Counter => {
            use crate::check::history::Answer::Number;
            let lacks_result = |operation: &Operation| {
                matches!(operation.call, Call::Increment(_))
                    && operation.is_ok()
                    && !matches!(operation.answer(), Some(Number(_)))
            };
            !operations.iter().any(|operation| lacks_result(operation))
        }
        Workload::Register | Workload::Set | Workload::Hash | Workload::List | Workload::Expiry => {
            true
        }
    }
}

fn counterexample(operations: &[&Operation], entries: &[Entry]) -> Vec<Line> {
    let mut minimal = shrink(entries, SHRINK_STEPS_MAX);
    minimal.sort_by_key(|entry| entry.invoked);
    minimal.iter().map(|entry| Line::Operation(operations[entry.operation].clone())).collect()
}

#[cfg(test)]
mod tests;
