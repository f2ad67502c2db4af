//! The result of checking a history.
//!
//! A run passes only if there is no finding and every check was conclusive.

use std::collections::BTreeMap;
use std::fmt;

use crate::check::history::Line;

/// Limit on detailed findings with the same checker and text, to leave room for others.
const SAME_TEXT_MAX: usize = 5;
/// How many lines of one finding are printed.
const PRINTED_LINES_MAX: usize = 40;

/// A violated guarantee.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Finding {
    /// The checker that found the violation.
    pub checker: &'static str,
    /// The key or channel, optionally followed by `/` and an element, field or subscriber.
    pub key: String,
    /// A description of the violation.
    pub text: String,
    /// The history lines that prove the violation.
    pub lines: Vec<Line>,
}

/// Statistics of one checker.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Count {
    /// Number of keys, elements, fields or subscribers checked.
    pub parts: u64,
    /// Number of operations or messages checked.
    pub operations: u64,
    /// Number of findings, including those whose details were dropped.
    pub findings: u64,
}

/// The verdict on a history.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Verdict {
    /// The detailed findings, at most `Rules::findings_max` per checker.
    pub findings: Vec<Finding>,
    /// Statistics by checker.
    pub counts: BTreeMap<&'static str, Count>,
    /// A reason for each inconclusive check.
    pub undecided: Vec<String>,
    /// Whether any check was inconclusive, which also fails the run.
    pub unknown: bool,
    pub(super) findings_max: u64,
}

impl Verdict {
    /// Returns `true` if there is no finding and every check was conclusive.
    #[must_use]
    pub fn passed(&self) -> bool {
        !self.unknown && self.counts.values().all(|count| count.findings == 0)
    }

    /// Returns `true` if a guarantee was violated.
    #[must_use]
    pub fn is_broken(&self) -> bool {
        self.counts.values().any(|count| count.findings > 0)
    }

    /// Adds the verdict on another part of the same run, and keeps the details of up to
    /// `findings_max` findings.
    pub fn merge(&mut self, other: Self, findings_max: usize) {
        self.findings.extend(other.findings);
        self.findings.truncate(findings_max);
        self.undecided.extend(other.undecided);
        self.undecided.truncate(findings_max);
        self.unknown |= other.unknown;
        for (checker, other) in other.counts {
            let count = self.counts.entry(checker).or_default();
            count.parts += other.parts;
            count.operations += other.operations;
            count.findings += other.findings;
        }
    }

    pub(super) fn count(&mut self, checker: &'static str, operations: usize) {
        let count = self.counts.entry(checker).or_default();
        count.parts += 1;
        count.operations += operations as u64;
    }

    pub(super) fn report(
        &mut self,
        checker: &'static str,
        key: impl Into<String>,
        text: impl Into<String>,
        lines: Vec<Line>,
    ) {
        self.counts.entry(checker).or_default().findings += 1;
        let (key, text) = (key.into(), text.into());
        if self.has_room_for(checker, &text) {
            self.findings.push(Finding { checker, key, text, lines });
        }
    }

    /// Returns `true` if the details of another such finding would be kept.
    pub(super) fn has_room_for(&self, checker: &'static str, text: &str) -> bool {
        let by_checker = || self.findings.iter().filter(|finding| finding.checker == checker);
        let same = by_checker().filter(|finding| finding.text == text).count();
        same < SAME_TEXT_MAX && (by_checker().count() as u64) < self.findings_max
    }

    pub(super) fn mark_undecided(&mut self, text: String) {
        self.unknown = true;
        self.undecided.push(text);
    }
}

impl fmt::Display for Finding {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {}: {}", self.checker, self.key, self.text)?;
        for line in self.lines.iter().take(PRINTED_LINES_MAX) {
            write!(f, "\n    {line}")?;
        }
        let more = self.lines.len().saturating_sub(PRINTED_LINES_MAX);
        if more > 0 { write!(f, "\n    and {more} more") } else { Ok(()) }
    }
}

impl fmt::Display for Verdict {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for finding in &self.findings {
            writeln!(f, "{finding}")?;
        }
        for text in &self.undecided {
            writeln!(f, "undecided: {text}")?;
        }
        for (checker, Count { parts, operations, findings }) in &self.counts {
            writeln!(
                f,
                "{checker}: {operations} operations in {parts} parts, {findings} findings"
            )?;
        }
        f.write_str(match (self.is_broken(), self.unknown) {
            (true, _) => "verdict: broken",
            (false, true) => "verdict: unknown",
            (false, false) => "verdict: passed",
        })
    }
}
