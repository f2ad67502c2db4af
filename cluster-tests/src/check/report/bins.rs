//! A histogram of operations by time, latency and outcome.
//!
//! Memory is bounded: when a run outgrows the time spans, adjacent spans are merged.

use crate::check::history::{Nanos, Operation, Outcome};

const SPANS_MAX: usize = 512;
/// Number of latency bins per factor of ten.
pub(super) const PER_DECADE: usize = 30;
/// Number of latency bins, covering 1 µs to 1,000 s.
pub(super) const LATENCY_BINS: usize = 9 * PER_DECADE;

/// Outcome names, in the order that all per-outcome arrays use.
pub(super) const OUTCOMES: [&str; 3] = ["ok", "failed", "unknown"];

/// The counts for one time interval.
#[derive(Debug, Clone)]
pub(super) struct Span {
    /// Operations invoked in this span, by outcome and latency bin.
    pub(super) invoked: Box<[[u32; LATENCY_BINS]; 3]>,
    /// Operations that returned in this span, by outcome.
    pub(super) ended: [u32; 3],
}

impl Span {
    fn new() -> Self {
        Self { invoked: Box::new([[0; LATENCY_BINS]; 3]), ended: [0; 3] }
    }

    fn add(&mut self, other: &Self) {
        for (total, count) in self.invoked.iter_mut().flatten().zip(other.invoked.iter().flatten())
        {
            *total = total.saturating_add(*count);
        }
        for (total, count) in self.ended.iter_mut().zip(other.ended) {
            *total = total.saturating_add(count);
        }
    }
}

/// The histogram of a whole run.
#[derive(Debug)]
pub(super) struct Bins {
    width: Nanos,
    spans: Vec<Span>,
    /// Operation counts by outcome.
    pub(super) totals: [u64; 3],
}

impl Default for Bins {
    fn default() -> Self {
        Self { width: 1_000_000, spans: Vec::new(), totals: [0; 3] }
    }
}

impl Bins {
    pub(super) fn add(&mut self, operation: &Operation) {
        let outcome = match operation.outcome {
            Outcome::Ok(_) => 0,
            Outcome::Failed(_) => 1,
            Outcome::Unknown(_) => 2,
        };
        let latency = latency_bin(operation.returned.saturating_sub(operation.invoked));
        let invoked = &mut self.span(operation.invoked).invoked;
        if let Some(count) = invoked.get_mut(outcome).and_then(|counts| counts.get_mut(latency)) {
            *count = count.saturating_add(1);
        }
        if let Some(count) = self.span(operation.returned).ended.get_mut(outcome) {
            *count = count.saturating_add(1);
        }
        if let Some(total) = self.totals.get_mut(outcome) {
            *total += 1;
        }
    }

    fn span(&mut self, at: Nanos) -> &mut Span {
        let index = loop {
            let index = usize::try_from(at / self.width).unwrap_or(usize::MAX);
            if index < SPANS_MAX {
                break index;
            }
            self.merge_pairs();
        };
        if self.spans.len() <= index {
            self.spans.resize_with(index + 1, Span::new);
        }
        let last = self.spans.len() - 1;
        self.spans.get_mut(index.min(last)).expect("it was made above")
    }

    fn merge_pairs(&mut self) {
        self.width *= 2;
        let pairs = self.spans.chunks(2).map(|pair| {
            let mut merged = Span::new();
            pair.iter().for_each(|span| merged.add(span));
            merged
        });
        self.spans = pairs.collect();
    }

    /// Returns each span with its start time in seconds.
    pub(super) fn spans(&self) -> impl Iterator<Item = (f64, &Span)> {
        let width = self.width();
        let mut at = -width;
        self.spans.iter().map(move |span| {
            at += width;
            (at, span)
        })
    }

    /// Returns the length of a span in seconds.
    pub(super) fn width(&self) -> f64 {
        seconds(self.width)
    }

    /// Returns the sum of all spans.
    pub(super) fn total(&self) -> Span {
        let mut total = Span::new();
        self.spans.iter().for_each(|span| total.add(span));
        total
    }
}

/// Returns a latency quantile in seconds, rounded up to the upper edge of its bin.
pub(super) fn quantile(counts: &[u32; LATENCY_BINS], share: f64) -> Option<f64> {
    let total: u32 = counts.iter().fold(0, |sum, count| sum.saturating_add(*count));
    if total == 0 {
        return None;
    }
    let rank = (f64::from(total) * share).max(1.0);
    let mut seen = 0.0;
    let bin = counts.iter().position(|count| {
        seen += f64::from(*count);
        seen >= rank - 1e-9
    });
    Some(edge(bin.unwrap_or(LATENCY_BINS - 1) + 1))
}

fn latency_bin(latency: Nanos) -> usize {
    let decades = (seconds(latency) / 1e-6).max(1.0).log10();
    #[expect(
        clippy::cast_possible_truncation,
        clippy::cast_sign_loss,
        reason = "0 to some hundreds"
    )]
    let bin = (decades * PER_DECADE as f64 + 1e-9) as usize;
    bin.min(LATENCY_BINS - 1)
}

fn decade(bin: usize) -> f64 {
    bin as f64 / PER_DECADE as f64
}

/// Returns the lower edge of a bin in seconds.
pub(super) fn edge(bin: usize) -> f64 {
    1e-6 * 10f64.powf(decade(bin))
}

pub(super) fn seconds(nanos: Nanos) -> f64 {
    std::time::Duration::from_nanos(nanos).as_secs_f64()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::check::history::{Answer, Call};

    fn operation(invoked: Nanos, returned: Nanos, outcome: Outcome) -> Operation {
        let (key, call) = (String::new(), Call::Read);
        Operation { client: 0, node: 1, key, call, invoked, returned, outcome, index: None }
    }

    #[test]
    fn every_operation_counts_once_however_long_the_run_is() {
        let mut bins = Bins::default();
        for number in 0..10_000 {
            let at = number * 360_000_000;
            let outcome = match number % 10 {
                0 => Outcome::Unknown(String::new()),
                1 => Outcome::Failed(String::new()),
                _ => Outcome::Ok(Answer::None),
            };
            bins.add(&operation(at, at + number * 1000, outcome));
        }
        assert_eq!(bins.totals, [8_000, 1_000, 1_000]);
        assert!((SPANS_MAX / 2..=SPANS_MAX).contains(&bins.spans().count()));
        let total = bins.total();
        assert_eq!(total.ended, [8_000, 1_000, 1_000]);
        let invoked: Vec<u32> = total.invoked.iter().map(|counts| counts.iter().sum()).collect();
        assert_eq!(invoked, [8_000, 1_000, 1_000]);
        assert!(bins.width() * 512.0 >= 3_600.0);
    }

    #[test]
    fn quantiles_are_right_to_the_width_of_a_bin() {
        let mut bins = Bins::default();
        for ms in 1..=1000 {
            bins.add(&operation(0, ms * 1_000_000, Outcome::Ok(Answer::None)));
        }
        let total = bins.total();
        for (share, expected) in [(0.5, 0.5), (0.99, 0.99), (1.0, 1.0)] {
            let actual = quantile(&total.invoked[0], share).expect("there are some");
            assert!((expected * 0.99..=expected * 1.09).contains(&actual), "{share}: {actual}");
        }
        assert_eq!(quantile(&total.invoked[1], 0.5), None);
        assert_eq!(latency_bin(0), 0);
        assert_eq!(latency_bin(Nanos::MAX), LATENCY_BINS - 1);
        assert!(edge(latency_bin(1_000_000)) <= 1e-3 && edge(latency_bin(1_000_000) + 1) > 1e-3);
    }
}
