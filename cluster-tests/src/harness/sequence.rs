//! Checks that one publisher's sequence numbers reach a subscriber in order.
//!
//! Each gap must match the reported loss count exactly, and each reported loss must have a gap.

/// Tracks the numbers that one subscriber receives from a publisher that counts from 1.
#[derive(Debug, Clone, Default)]
pub struct SequenceCheck {
    /// The last number that may have been published before the subscription was confirmed.
    since: u64,
    last: Option<u64>,
    /// Losses reported since the last received number.
    pending: u64,
    /// Number of messages received.
    pub received: u64,
    /// Number of messages reported as lost.
    pub reported_lost: u64,
    /// The violations found.
    pub violations: Vec<String>,
}

impl SequenceCheck {
    /// Starts a check. `published` is the last number sent before the subscription was confirmed.
    #[must_use]
    pub fn new(published: u64) -> Self {
        Self { since: published, ..Self::default() }
    }

    /// Records a received number.
    pub fn received(&mut self, number: u64) {
        self.received += 1;
        if self.last.is_some_and(|last| number <= last) {
            let last = self.last.unwrap_or_default();
            return self.violations.push(format!("{number} came after {last}"));
        }
        self.check_gap(number);
        self.last = Some(number);
    }

    /// Records a loss notice for `count` messages.
    pub const fn lost(&mut self, count: u64) {
        self.pending += count;
        self.reported_lost += count;
    }

    /// Checks for a gap at the end. `published` is the last number sent.
    pub fn end(&mut self, published: u64) {
        if self.last.is_none_or(|last| last < published) {
            self.check_gap(published + 1);
            self.last = Some(published);
        }
    }

    /// Returns the last number received.
    #[must_use]
    pub const fn last(&self) -> Option<u64> {
        self.last
    }

    /// Returns the number of messages received or reported as lost.
    #[must_use]
    pub fn total(&self) -> u64 {
        self.received + self.reported_lost
    }

    fn check_gap(&mut self, number: u64) {
        let before = self.last.unwrap_or(self.since);
        let missing = number.saturating_sub(before + 1);
        let reported = std::mem::take(&mut self.pending);
        if missing != reported {
            self.violations
                .push(format!("{missing} are missing before {number}, and {reported} were told"));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn check_of(since: u64, numbers: impl IntoIterator<Item = u64>) -> SequenceCheck {
        let mut check = SequenceCheck::new(since);
        numbers.into_iter().for_each(|number| check.received(number));
        check
    }

    #[test]
    fn a_gapless_sequence_passes() {
        for first in 5..=11 {
            let mut check = check_of(10, first..=20);
            check.end(20);
            assert_eq!((check.violations.len(), check.received), (0, 21 - first));
        }
    }

    #[test]
    fn each_planted_fault_is_found() {
        for (case, numbers) in [
            ("the first is missing", vec![12, 13]),
            ("one is missing", vec![11, 13]),
            ("twice", vec![11, 11]),
            ("backwards", vec![11, 12, 11]),
        ] {
            assert_eq!(check_of(10, numbers).violations.len(), 1, "{case}");
        }
        let mut check = check_of(10, 11..=12);
        check.end(13);
        assert_eq!(check.violations, ["1 are missing before 14, and 0 were told"]);
    }

    #[test]
    fn a_gap_must_match_the_reported_count() {
        for (reported, faults) in [(4, 1), (5, 0), (6, 1)] {
            let mut check = check_of(0, 1..=3);
            check.lost(reported);
            (9..=12).for_each(|number| check.received(number));
            assert_eq!(check.violations.len(), faults, "{:?}", check.violations);
            assert_eq!(check.total(), 7 + reported);
        }
        let mut tail = check_of(0, 1..=3);
        tail.lost(2);
        tail.end(5);
        assert_eq!((tail.violations.len(), tail.reported_lost), (0, 2));
    }
}
