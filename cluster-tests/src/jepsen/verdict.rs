//! The overall result of a run, and its exit code.
//!
//! Exit code 0 means that all required faults happened, the history is complete, and no checker
//! found a violation or gave up.
#![expect(clippy::wildcard_enum_match_arm, reason = "only operations count, here and later")]

use std::process::ExitCode;

use crate::check::history::{Answer, Call, Line};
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

/// The combined verdicts of all keys of a run.
#[derive(Debug, Default)]
pub(super) struct VerdictTotals {
    /// Number of keys checked.
    pub(super) keys: u64,
    pub(super) verdict: Verdict,
    /// The acknowledged writes to sets and lists that a later read had to show.
    pub(super) checked_writes: u64,
    /// How many of those were missing from it.
    pub(super) lost_writes: u64,
}

impl VerdictTotals {
    /// Checks the history of one key.
    pub(super) fn of_key(lines: &[Line]) -> Self {
        // The Redis port does not notify clients when the node loses its session.
        let verdict = check::check(lines, &Rules { sessions_are_told: false, ..Rules::default() });
        let (checked_writes, lost_writes) = count_lost_writes(lines);
        Self { keys: 1, verdict, checked_writes, lost_writes }
    }

    pub(super) fn add(&mut self, other: Self) {
        self.keys += other.keys;
        self.verdict.merge(other.verdict, FINDINGS_MAX);
        self.checked_writes += other.checked_writes;
        self.lost_writes += other.lost_writes;
    }

    pub(super) fn finding_count(&self) -> u64 {
        self.verdict.counts.values().map(|count| count.findings).sum()
    }

    /// Formats the number of operations that each checker examined.
    pub(super) fn checkers(&self) -> String {
        let counts = self.verdict.counts.iter();
        let parts = counts.map(|(checker, count)| format!("{checker} {}", count.operations));
        parts.collect::<Vec<_>>().join(", ")
    }
}

/// Counts the elements that the last whole read of a set or list must have, and those that it lacks.
fn count_lost_writes(lines: &[Line]) -> (u64, u64) {
    let operations = lines.iter().filter_map(|line| match line {
        Line::Operation(operation) => Some(operation),
        _ => None,
    });
    let reads = operations.clone().filter_map(|it| match (&it.call, it.answer()) {
        (Call::Members | Call::Range, Some(Answer::Values(values))) => Some((it.invoked, values)),
        _ => None,
    });
    let Some((read_at, values)) = reads.max() else { return (0, 0) };
    let may_be_removed =
        |value| operations.clone().any(|it| it.call == Call::Remove(value) && !it.is_failed());
    let (mut checked, mut lost) = (0, 0);
    for write in operations.clone().filter(|it| it.is_ok() && it.returned < read_at) {
        if let Call::Add(value) | Call::Append(value) = write.call
            && !may_be_removed(value)
        {
            checked += 1;
            lost += u64::from(!values.contains(&value));
        }
    }
    (checked, lost)
}

#[cfg(test)]
mod tests {
    use super::super::journal::operation;
    use super::*;
    use crate::check::history::Outcome as Known;

    /// Checks calls that follow each other.
    fn check_calls(calls: Vec<(Call, Answer)>) -> VerdictTotals {
        let line = |(at, (call, answer)): (u64, _)| {
            Line::Operation(operation(1, 1, "key", call, (at * 10, at * 10 + 5), Known::Ok(answer)))
        };
        VerdictTotals::of_key(&(0..).zip(calls).map(line).collect::<Vec<_>>())
    }

    #[test]
    fn only_a_stale_read_is_reported() {
        let findings = |read| {
            let calls = vec![(Call::Write(7), Answer::None), (Call::Read, Answer::Value(read))];
            check_calls(calls).finding_count()
        };
        assert_eq!([Some(7), None].map(findings), [0, 1]);
    }

    #[test]
    fn a_write_is_lost_only_if_nobody_removed_it_and_a_later_read_lacks_it() {
        let write = |call| (call, Answer::None);
        let totals = check_calls(vec![
            write(Call::Add(1)),
            write(Call::Add(2)),
            write(Call::Add(3)),
            write(Call::Remove(3)),
            (Call::Members, Answer::Values(vec![1])),
            write(Call::Add(4)),
        ]);
        assert_eq!((totals.checked_writes, totals.lost_writes), (2, 1));
        assert!(totals.finding_count() > 0);
    }

    #[test]
    fn results_are_ordered_by_severity() {
        assert!(
            RunStatus::Invalid > RunStatus::Unknown && RunStatus::Unknown > RunStatus::Rejected
        );
        assert!(RunStatus::Rejected > RunStatus::Skipped && RunStatus::Skipped > RunStatus::Valid);
    }
}
