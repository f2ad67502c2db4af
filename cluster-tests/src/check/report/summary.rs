//! The parts of a report that do not come from the history.
//!
//! An unchecked run is never shown as passed.

use std::collections::BTreeMap;

use crate::check::history::Line;
use crate::check::{Count, Verdict};

/// The title, verdict and statistics of a run.
#[derive(Debug, Clone, Default)]
pub struct RunSummary {
    /// The title of the page.
    pub title: String,
    /// The command that reproduces the run, as far as possible.
    pub command: String,
    /// The overall result.
    pub judgement: Judgement,
    /// The violations found.
    pub findings: Vec<ReportFinding>,
    /// What each checker has examined and found.
    pub counts: BTreeMap<&'static str, Count>,
    /// Inconclusive checks, and other reasons why the run proves less than it should.
    pub remarks: Vec<String>,
    /// What this machine could not do, and why.
    pub left_out: Vec<String>,
    /// Extra rows of the statistics table, as name and value.
    pub figures: Vec<(String, String)>,
}

impl RunSummary {
    /// Adds the checkers' verdict.
    #[must_use]
    pub fn with_verdict(mut self, verdict: &Verdict) -> Self {
        self.judgement = match (verdict.is_broken(), verdict.passed()) {
            (true, _) => Judgement::Broken,
            (false, true) => Judgement::Passed,
            (false, false) => Judgement::Unknown,
        };
        self.findings.extend(verdict.findings.iter().map(|finding| ReportFinding {
            text: format!("{}: {}: {}", finding.checker, finding.key, finding.text),
            lines: finding.lines.clone(),
        }));
        self.remarks.extend(verdict.undecided.iter().map(|text| format!("undecided: {text}")));
        self.counts.clone_from(&verdict.counts);
        self
    }
}

/// The overall result of a run.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum Judgement {
    /// The run was not checked.
    #[default]
    None,
    /// All guarantees held.
    Passed,
    /// A guarantee was violated.
    Broken,
    /// A check was inconclusive, which counts as a failure.
    Unknown,
}

/// A violation as the report displays it.
#[derive(Debug, Clone, Default)]
pub struct ReportFinding {
    /// The heading.
    pub text: String,
    /// The history lines that prove the violation.
    pub lines: Vec<Line>,
}
