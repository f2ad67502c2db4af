//! The overall result of a run, and its exit code.
//!
//! Exit code 0 means that all required faults happened, the history is complete, and no checker
//! found a violation or gave up.

use std::collections::BTreeMap;
use std::process::ExitCode;

use super::workload::Workload;
use crate::check::history::Line;
use crate::check::{self, Rules, Verdict};

/// How many findings are kept with their text.
const FINDINGS_MAX: usize = 50;

/// The result of a run, ordered from best to worst.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum RunStatus {
    /// All checks passed.
    Valid,
    /// This machine cannot inject the family's faults.
    Skipped,
    /// A required event, such as a fault, did not happen, so the run proves nothing.
    Rejected,
    /// A checker gave up.
    Unknown,
    /// A guarantee was violated.
    Invalid,
}

impl RunStatus {
    /// Returns the label printed in the result line.
    pub(super) const fn label(self) -> &'static str {
        match self {
            Self::Valid => "valid",
            Self::Skipped => "left out",
            Self::Rejected => "REJECTED",
            Self::Unknown => "unknown",
            Self::Invalid => "INVALID",
        }
    }

    /// Returns the exit code. Code 2 is reserved for usage errors.
    pub(super) fn code(self) -> ExitCode {
        ExitCode::from(match self {
            Self::Valid => 0,
            Self::Invalid => 1,
            Self::Skipped => 3,
            Self::Rejected => 4,
            Self::Unknown => 5,
        })
    }
}

/// Checks the history of one key.
pub(super) fn check_key(_workload: Workload, lines: &[Line]) -> Verdict {
    // The Redis port does not notify clients when the node loses its session.
    check::check(lines, &Rules { sessions_are_told: false, ..Rules::default() })
}

/// The combined verdicts of all keys of a run.
#[derive(Debug, Default)]
pub(super) struct VerdictTotals {
    /// Number of keys checked.
    pub(super) keys: u64,
    /// Number of operations or messages checked, by checker.
    pub(super) checked: BTreeMap<String, u64>,
    /// Descriptions of violations and undecided checks.
    pub(super) findings: Vec<String>,
    pub(super) finding_count: u64,
    /// Whether a checker gave up.
    pub(super) is_unknown: bool,
}

impl VerdictTotals {
    pub(super) fn add(&mut self, verdict: Verdict) {
        self.keys += 1;
        let undecided = verdict.undecided.iter().map(|text| format!("undecided: {text}"));
        let findings = verdict.findings.iter().map(ToString::to_string).chain(undecided);
        let room = FINDINGS_MAX.saturating_sub(self.findings.len());
        self.findings.extend(findings.take(room));
        self.is_unknown |= verdict.unknown;
        for (checker, count) in verdict.counts {
            self.finding_count += count.findings;
            *self.checked.entry(checker.to_owned()).or_default() += count.operations;
        }
    }

    /// Formats the number of operations that each checker examined.
    pub(super) fn checkers(&self) -> String {
        let parts = self.checked.iter().map(|(checker, count)| format!("{checker} {count}"));
        parts.collect::<Vec<_>>().join(", ")
    }
}

#[cfg(test)]
mod tests {
    use super::super::journal::{Journal, operation};
    use super::*;
    use crate::check::history::{Answer, Call, Outcome as Known};

    fn check_read(read: Option<u64>) -> VerdictTotals {
        let book = Journal::new(crate::jepsen::Style::Restless);
        let steps = [
            (1, Call::Write(7), (10, 20), Answer::None),
            (2, Call::Read, (30, 40), Answer::Value(read)),
        ];
        for (client, call, times, answer) in steps {
            let done = operation(client, 1, "register-1", call, times, Known::Ok(answer));
            book.record_op(Workload::Register, done);
        }
        let mut sum = VerdictTotals::default();
        sum.add(check_key(Workload::Register, &book.take(Workload::Register, "register-1")));
        assert!(book.live_keys().is_empty());
        sum
    }

    #[test]
    fn only_a_stale_read_is_reported() {
        let sum = check_read(Some(7));
        assert_eq!((sum.keys, sum.finding_count, sum.is_unknown), (1, 0, false));
        assert!(check_read(None).finding_count > 0);
    }

    #[test]
    fn results_are_ordered_by_severity() {
        assert!(
            RunStatus::Invalid > RunStatus::Unknown && RunStatus::Unknown > RunStatus::Rejected
        );
        assert!(RunStatus::Rejected > RunStatus::Skipped && RunStatus::Skipped > RunStatus::Valid);
    }
}
