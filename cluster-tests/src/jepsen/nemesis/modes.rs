//! What became of the faults of a run.
//!
//! Owns: the three outcomes of a fault, the count of each mode, and what a run lacks. Does not own: whether a fault is there,
//! which the families find out. Invariant: only an installed fault counts for what a run must have seen.

use std::collections::BTreeMap;
use std::fmt;

use super::Family;

/// One kind of fault within a family, such as `leader in minority`.
pub type Mode = &'static str;

/// What came of a fault.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum FaultStatus {
    /// It was seen to be there; what it is in words.
    Installed(String),
    /// It was not tried, for this reason.
    Skipped(String),
    /// It was tried, and may be there or not.
    Indeterminate(String),
}

/// One fault.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Fault {
    /// Its family; in `mixed` that of which this one is.
    pub family: Family,
    /// Its kind within the family.
    pub mode: Mode,
    /// What came of it.
    pub status: FaultStatus,
}

impl Fault {
    /// One that is there.
    pub fn installed(family: Family, mode: Mode, detail: impl Into<String>) -> Self {
        Self { family, mode, status: FaultStatus::Installed(detail.into()) }
    }

    /// One that was not tried.
    pub fn skipped(family: Family, mode: Mode, reason: impl Into<String>) -> Self {
        Self { family, mode, status: FaultStatus::Skipped(reason.into()) }
    }

    /// One that may be there.
    pub fn indeterminate(family: Family, mode: Mode, reason: impl Into<String>) -> Self {
        Self { family, mode, status: FaultStatus::Indeterminate(reason.into()) }
    }

    /// Tells whether it is surely there.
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

/// How often each came of one mode.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Count {
    /// Faults that were there.
    pub installed: usize,
    /// Faults that were not tried.
    pub skipped: usize,
    /// Faults that may have been there.
    pub indeterminate: usize,
}

/// The books of a run.
#[derive(Debug, Clone, Default)]
pub struct FaultStats {
    counts: BTreeMap<(Family, Mode), Count>,
    /// Why the last one of a mode was not surely there.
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

    /// Returns what of `required` was never installed, each with the reason that is known. A run that lacks one is rejected.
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
