//! Fault outcomes, and their counts per mode.
//!
//! Only an installed fault counts towards the modes that a run requires.

use std::collections::BTreeMap;
use std::fmt;

use super::Family;

/// One kind of fault within a family, such as `leader in minority`.
pub type Mode = &'static str;

/// The outcome of an attempt to inject a fault.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum FaultStatus {
    /// The fault was observed. Holds its description.
    Installed(String),
    /// The fault was not attempted, for the given reason.
    Skipped(String),
    /// The fault was attempted but could not be confirmed.
    Indeterminate(String),
}

/// An attempted fault.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Fault {
    /// The fault's family. Each part of a mix is recorded under its own family.
    pub family: Family,
    /// The kind of fault within the family.
    pub mode: Mode,
    /// The outcome of the attempt.
    pub status: FaultStatus,
}

impl Fault {
    /// Creates a fault that was observed.
    pub fn installed(family: Family, mode: Mode, detail: impl Into<String>) -> Self {
        Self { family, mode, status: FaultStatus::Installed(detail.into()) }
    }

    /// Creates a fault that was not attempted.
    pub fn skipped(family: Family, mode: Mode, reason: impl Into<String>) -> Self {
        Self { family, mode, status: FaultStatus::Skipped(reason.into()) }
    }

    /// Creates a fault that could not be confirmed.
    pub fn indeterminate(family: Family, mode: Mode, reason: impl Into<String>) -> Self {
        Self { family, mode, status: FaultStatus::Indeterminate(reason.into()) }
    }

    /// Returns `true` if the fault was observed.
    #[must_use]
    pub const fn is_installed(&self) -> bool {
        matches!(self.status, FaultStatus::Installed(_))
    }
}

impl fmt::Display for Fault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { family, mode, status } = self;
        match status {
            FaultStatus::Installed(detail) => write!(f, "{family}, {mode}: {detail}"),
            FaultStatus::Skipped(reason) => write!(f, "{family}, {mode}: skipped: {reason}"),
            FaultStatus::Indeterminate(reason) => {
                write!(f, "{family}, {mode}: indeterminate: {reason}")
            }
        }
    }
}

/// Outcome counts for one mode.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Count {
    /// Faults that were observed.
    pub installed: usize,
    /// Faults that were not tried.
    pub skipped: usize,
    /// Faults that could not be confirmed.
    pub indeterminate: usize,
}

/// Outcome counts for all faults of a run.
#[derive(Debug, Clone, Default)]
pub struct FaultStats {
    counts: BTreeMap<(Family, Mode), Count>,
    /// The latest reason why each mode was skipped or indeterminate.
    reasons: BTreeMap<(Family, Mode), String>,
}

impl FaultStats {
    /// Counts one fault.
    pub fn record(&mut self, fault: &Fault) {
        let key = (fault.family, fault.mode);
        let count = self.counts.entry(key).or_default();
        match &fault.status {
            FaultStatus::Installed(_) => count.installed += 1,
            FaultStatus::Skipped(reason) => {
                count.skipped += 1;
                self.reasons.insert(key, format!("skipped: {reason}"));
            }
            FaultStatus::Indeterminate(reason) => {
                count.indeterminate += 1;
                self.reasons.insert(key, format!("indeterminate: {reason}"));
            }
        }
    }

    /// Returns all counts, in the order of families and modes.
    pub fn counts(&self) -> impl Iterator<Item = (Family, Mode, Count)> {
        self.counts.iter().map(|((family, mode), count)| (*family, *mode, *count))
    }

    /// Returns how often `mode` of any family was installed.
    #[must_use]
    pub fn installed(&self, mode: Mode) -> usize {
        let matching = self.counts().filter(|(_, other, _)| *other == mode);
        matching.map(|(_, _, count)| count.installed).sum()
    }

    /// Returns the `required` modes that were never installed, with reasons. Any rejects the run.
    #[must_use]
    pub fn missing(&self, required: &[Mode]) -> Vec<String> {
        let missing = required.iter().filter(|mode| self.installed(mode) == 0);
        missing
            .map(|mode| {
                let reason = self.reasons.iter().find(|((_, other), _)| other == mode);
                let reason = reason.map_or("never tried", |(_, text)| text.as_str());
                format!("{mode} ({reason})")
            })
            .collect()
    }
}

impl fmt::Display for FaultStats {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (index, (family, mode, count)) in self.counts().enumerate() {
            let comma = if index == 0 { "" } else { "; " };
            write!(f, "{comma}{family}, {mode}: {} installed", count.installed)?;
            if count.skipped > 0 {
                write!(f, ", {} skipped", count.skipped)?;
            }
            if count.indeterminate > 0 {
                write!(f, ", {} indeterminate", count.indeterminate)?;
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_installed_faults_count() {
        let mut modes = FaultStats::default();
        modes.record(&Fault::installed(Family::Halves, "one", "n1 | n2 n3"));
        modes.record(&Fault::skipped(Family::Halves, "two", "nobody leads"));
        modes.record(&Fault::indeterminate(Family::Halves, "three", "no packet was dropped"));
        assert_eq!(modes.missing(&["one"]), Vec::<String>::new());
        assert_eq!(
            modes.missing(&["one", "two", "three", "four"]),
            [
                "two (skipped: nobody leads)",
                "three (indeterminate: no packet was dropped)",
                "four (never tried)"
            ]
        );
        modes.record(&Fault::installed(Family::Mixed, "two", "n1"));
        assert_eq!(modes.missing(&["two"]), Vec::<String>::new());
    }
}
