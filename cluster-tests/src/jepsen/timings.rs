//! The times of a scenario's operations, from which it measures outages.

use std::ops::Range;
use std::time::Duration;

use crate::check::history::{Nanos, Operation};

#[derive(Debug, Clone, Copy)]
struct Timing {
    slot: usize,
    invoked: Nanos,
    returned: Nanos,
    is_write: bool,
    is_ok: bool,
}

/// When and where each operation ran.
#[derive(Debug, Default)]
pub(crate) struct Timings(Vec<Timing>);

impl Timings {
    pub(super) fn add(&mut self, operation: &Operation) {
        self.0.push(Timing {
            slot: operation.node.into(),
            invoked: operation.invoked,
            returned: operation.returned,
            is_write: operation.is_logged_write(),
            is_ok: operation.is_ok(),
        });
    }

    /// Returns when the node in `slot`, or any node, acknowledged writes.
    fn writes(&self, slot: Option<usize>) -> impl DoubleEndedIterator<Item = Nanos> {
        let writes = self.0.iter().filter(|it| it.is_write);
        writes.filter(move |it| slot.is_none_or(|slot| slot == it.slot)).map(|it| it.returned)
    }

    /// Returns `true` if the node in `slot` acknowledged a write during `time`.
    pub(crate) fn has_written(&self, slot: usize, time: Range<Nanos>) -> bool {
        self.writes(Some(slot)).rev().any(|at| time.contains(&at))
    }

    /// Returns the longest time between two writes that the node in `slot`, or any node, has
    /// acknowledged, beginning with the last one before `since`.
    pub(crate) fn write_gap(&self, slot: Option<usize>, since: Nanos) -> Option<Duration> {
        let mut times: Vec<Nanos> = self.writes(slot).collect();
        times.sort_unstable();
        let first = times.iter().rposition(|time| *time <= since)?;
        times[first..].windows(2).map(|pair| Duration::from_nanos(pair[1] - pair[0])).max()
    }

    /// Returns how long each operation took, whatever its outcome.
    pub(crate) fn latencies(&self) -> Vec<Duration> {
        self.0.iter().map(|it| Duration::from_nanos(it.returned - it.invoked)).collect()
    }

    /// Returns the longest that a client waited since `since`: for one reply, or for any node to
    /// accept a write.
    pub(crate) fn longest_wait(&self, since: Nanos) -> Duration {
        self.latencies().into_iter().chain(self.write_gap(None, since)).max().unwrap_or_default()
    }

    /// Returns the nodes at which an operation that began after `since` did not succeed.
    pub(crate) fn failing_slots(&self, since: Nanos) -> impl Iterator<Item = usize> {
        self.0.iter().filter(move |it| !it.is_ok && it.invoked >= since).map(|it| it.slot)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_gap_begins_with_the_last_write_before_the_fault() {
        let write =
            |(slot, at)| Timing { slot, invoked: at, returned: at, is_write: true, is_ok: true };
        let writes = [(1, 0), (1, 500), (1, 990), (2, 995), (2, 1100), (1, 1450), (1, 1400)];
        let timings = Timings(writes.map(write).to_vec());
        let gap = |slot| timings.write_gap(slot, 1000).map(|gap| gap.as_nanos());
        assert_eq!(
            [Some(1), Some(2), Some(3), None].map(gap),
            [Some(410), Some(105), None, Some(300)]
        );
    }
}
