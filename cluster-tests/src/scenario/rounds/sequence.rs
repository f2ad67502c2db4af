//! Checks that one publisher's messages arrive in order and without gaps across two channels.
//!
//! A gap is allowed only if a loss was reported before the next number arrived.

use std::collections::BTreeMap;

/// Returns the channel (0 or 1) for `number`. The channel alternates every three numbers.
pub(super) const fn channel_of(number: u64) -> usize {
    if (number / 3).is_multiple_of(2) { 0 } else { 1 }
}

/// Checks the numbers that one subscriber receives from one publisher, counting from 1.
#[derive(Debug, Default)]
pub(super) struct Sequence {
    /// For each subscribed channel, the last number published before the confirmation.
    since: [Option<u64>; 2],
    last: u64,
    loss_reported: bool,
    pub(super) received: u64,
    pub(super) reported_missing: u64,
    /// Numbers that were missing, duplicated, reordered or on the wrong channel.
    pub(super) violations: Vec<String>,
}

impl Sequence {
    /// Records that a subscription was confirmed when `published` was the last number sent.
    pub(super) fn on_subscribed(&mut self, channel: usize, published: u64) {
        if let Some(since) = self.since.get_mut(channel) {
            *since = Some(published);
        }
    }

    /// Records that UNSUBSCRIBE is about to be sent.
    pub(super) fn on_unsubscribe(&mut self, channel: usize) {
        if let Some(since) = self.since.get_mut(channel) {
            *since = None;
        }
    }

    pub(super) const fn on_loss_notice(&mut self) {
        self.loss_reported = true;
    }

    pub(super) fn on_message(&mut self, channel: usize, number: u64) {
        self.received += 1;
        if channel != channel_of(number) {
            self.violations.push(format!("{number} came on the wrong channel"));
        }
        if number <= self.last {
            self.violations.push(format!("{number} came after {}", self.last));
            return;
        }
        self.check_gap(number);
        self.last = number;
        self.loss_reported = false;
    }

    /// Returns `true` if the last expected number up to `published`, or a later one, has arrived.
    pub(super) fn is_caught_up(&self, published: u64) -> bool {
        let is_due = |number: &u64| {
            let since = self.since.get(channel_of(*number)).copied().flatten();
            since.is_some_and(|since| *number > since)
        };
        // Any six consecutive numbers cover both channels.
        let last = (published.saturating_sub(6)..=published).rev().find(is_due);
        last.is_none_or(|last| self.last >= last)
    }

    /// Checks for missing numbers up to the final one, `published`.
    pub(super) fn finish(&mut self, published: u64) {
        self.check_gap(published + 1);
    }

    /// Records the expected numbers between the last received one and `number` as missing.
    fn check_gap(&mut self, number: u64) {
        let first = self.since.iter().flatten().min().copied().unwrap_or(u64::MAX);
        for due in self.last.max(first).saturating_add(1)..number {
            let since = self.since.get(channel_of(due)).copied().flatten();
            if since.is_none_or(|since| due <= since) {
                continue;
            }
            if self.loss_reported {
                self.reported_missing += 1;
            } else {
                self.violations.push(format!("{due} is missing before {number}"));
            }
        }
    }
}

/// Checks that each publisher's numbers increase. Gaps are allowed.
#[derive(Debug, Default)]
pub(super) struct OrderCheck {
    last: BTreeMap<Vec<u8>, u64>,
    pub(super) received: u64,
    pub(super) violations: Vec<String>,
}

impl OrderCheck {
    /// Checks a payload of the form `name:number`, and ignores any other.
    pub(super) fn on_message(&mut self, payload: &[u8]) {
        let Some(at) = payload.iter().rposition(|byte| *byte == b':') else { return };
        let (name, number) = (payload.get(..at), payload.get(at + 1..));
        let number = number.and_then(|number| std::str::from_utf8(number).ok()?.parse().ok());
        let (Some(name), Some(number)) = (name, number) else { return };
        self.received += 1;
        match self.last.get_mut(name) {
            Some(last) if number <= *last => {
                let name = String::from_utf8_lossy(name);
                self.violations.push(format!("{name}:{number} came after {last}"));
            }
            Some(last) => *last = number,
            None => {
                self.last.insert(name.to_vec(), number);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn sequence_of(numbers: impl IntoIterator<Item = u64>) -> Sequence {
        let mut sequence = Sequence::default();
        sequence.on_subscribed(0, 0);
        sequence.on_subscribed(1, 0);
        numbers.into_iter().for_each(|number| sequence.on_message(channel_of(number), number));
        sequence
    }

    #[test]
    fn complete_ordered_sequence_passes() {
        let mut sequence = sequence_of(1..=20);
        sequence.finish(20);
        assert_eq!(
            (sequence.violations, sequence.received, sequence.reported_missing),
            (vec![], 20, 0)
        );
    }

    #[test]
    fn each_planted_fault_is_found() {
        for (case, numbers) in [
            ("missing", vec![1, 2, 4]),
            ("twice", vec![1, 2, 2, 3]),
            ("swapped", vec![1, 3, 2, 4]),
            ("missing first", vec![2, 3]),
        ] {
            assert!(!sequence_of(numbers).violations.is_empty(), "{case}");
        }
        let mut sequence = sequence_of(1..=5);
        sequence.finish(6);
        assert_eq!(sequence.violations, ["6 is missing before 7"]);
        let mut sequence = sequence_of(1..=5);
        sequence.on_message(1 - channel_of(6), 6);
        assert!(sequence.violations[0].contains("wrong channel"));
    }

    #[test]
    fn gap_is_allowed_only_after_a_loss_notice() {
        let mut sequence = sequence_of(1..=3);
        sequence.on_loss_notice();
        sequence.on_message(channel_of(6), 6);
        assert_eq!((sequence.violations.len(), sequence.reported_missing), (0, 2));
        sequence.on_message(channel_of(8), 8);
        assert_eq!(sequence.violations, ["7 is missing before 8"]);
        let mut late = sequence_of(1..=3);
        late.on_message(channel_of(6), 6);
        late.on_loss_notice();
        assert_eq!(late.violations.len(), 2);
    }

    #[test]
    fn messages_are_expected_only_while_subscribed() {
        // 0, 1, 2 and 6, 7, 8 are on channel 0; 3, 4, 5 and 9, 10, 11 on channel 1.
        let mut sequence = Sequence::default();
        sequence.on_subscribed(0, 0);
        for number in [1, 2, 6] {
            sequence.on_message(0, number);
        }
        sequence.on_subscribed(1, 9);
        sequence.on_message(0, 7);
        sequence.on_message(0, 8);
        // 9 may come or not; 10 must.
        sequence.on_message(1, 10);
        sequence.on_unsubscribe(1);
        sequence.on_message(0, 12);
        assert_eq!(sequence.violations, Vec::<String>::new());
        sequence.on_subscribed(1, 14);
        sequence.on_message(0, 13);
        sequence.on_message(0, 14);
        sequence.on_message(1, 16);
        assert_eq!(sequence.violations, ["15 is missing before 16"]);
    }

    #[test]
    fn caught_up_once_the_last_expected_number_arrives() {
        let mut sequence = sequence_of(1..=5);
        assert!(sequence.is_caught_up(5) && !sequence.is_caught_up(6));
        sequence.on_unsubscribe(1);
        sequence.on_message(0, 8);
        assert!(sequence.is_caught_up(11) && !sequence.is_caught_up(12));
    }

    #[test]
    fn order_is_checked_per_publisher() {
        let mut orders = OrderCheck::default();
        for payload in ["a:1", "b:1", "a:5", "b:2", "else", "x:y"] {
            orders.on_message(payload.as_bytes());
        }
        assert_eq!((orders.received, orders.violations.len()), (4, 0));
        orders.on_message(b"a:5");
        orders.on_message(b"a:4");
        orders.on_message(b"b:3");
        assert_eq!(orders.violations, ["a:5 came after 5", "a:4 came after 5"]);
    }
}
