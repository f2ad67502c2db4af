//! A subscriber's unreported losses, summed by cause in bounded memory.
//!
//! Every count is reported exactly once. An uncounted loss is reported separately.

use quorate_base::ordered::OrdMap;

use crate::pubsub::{Cause, Lost};

/// Beyond this many causes, losses from further publishers are merged into [`Cause::Links`].
const CAUSES_MAX: usize = 64;

/// Losses that have not been reported yet.
#[derive(Debug, Default)]
pub(crate) struct Losses(OrdMap<Cause, LossCount>);

#[derive(Clone, Copy, Debug, Default)]
struct LossCount {
    counted: u64,
    /// Whether there are further losses of unknown size.
    has_uncounted: bool,
}

impl Losses {
    /// Records a loss. `None` means an unknown count, and a count of zero is ignored.
    pub(crate) fn add(&mut self, cause: Cause, count: Option<u64>) {
        if count == Some(0) {
            return;
        }
        let is_full = self.0.len() >= CAUSES_MAX && !self.0.contains_key(&cause);
        let is_merged = is_full && matches!(cause, Cause::Link { .. });
        let missing = self.0.entry(if is_merged { Cause::Links } else { cause }).or_default();
        match count {
            Some(count) => missing.counted = missing.counted.saturating_add(count),
            None => missing.has_uncounted = true,
        }
    }

    /// Removes the next report. For each cause, the counted loss precedes the uncounted one.
    pub(crate) fn take(&mut self) -> Option<Lost> {
        let (&cause, missing) = self.0.iter_mut().next()?;
        let count = (missing.counted > 0).then(|| std::mem::take(&mut missing.counted));
        if count.is_none() || !missing.has_uncounted {
            self.0.pop_first();
        }
        Some(Lost { cause, count })
    }
}

#[cfg(test)]
mod tests {
    use quorate_base::ids::NodeId;

    use super::*;

    fn link(number: u64) -> Cause {
        Cause::Link { publisher: NodeId::from_random(number) }
    }

    fn drain(losses: &mut Losses) -> Vec<(Cause, Option<u64>)> {
        std::iter::from_fn(|| losses.take()).map(|lost| (lost.cause, lost.count)).collect()
    }

    #[test]
    fn counts_are_summed_and_unknown_loss_is_reported_separately() {
        let mut losses = Losses::default();
        for (cause, count) in [
            (link(1), Some(2)),
            (Cause::Slow, Some(5)),
            (link(1), None),
            (link(1), Some(3)),
            (link(1), None),
            (link(2), None),
            (link(3), Some(0)),
        ] {
            losses.add(cause, count);
        }
        let mut expected =
            vec![(Cause::Slow, Some(5)), (link(1), Some(5)), (link(1), None), (link(2), None)];
        expected.sort_by_key(|(cause, _)| *cause);
        assert_eq!(drain(&mut losses), expected);
    }

    #[test]
    fn publishers_beyond_limit_are_merged() {
        let mut losses = Losses::default();
        (0..1_000).for_each(|number| losses.add(link(number), Some(1)));
        losses.add(Cause::Slow, Some(7));
        let reports = drain(&mut losses);
        assert_eq!(reports.len(), CAUSES_MAX + 2);
        assert!(reports.contains(&(Cause::Slow, Some(7))));
        let sum: u64 = reports.iter().filter_map(|(_, count)| *count).sum();
        assert_eq!(sum, 1_007);
        assert!(reports.iter().any(|(cause, _)| *cause == Cause::Links));
    }
}
