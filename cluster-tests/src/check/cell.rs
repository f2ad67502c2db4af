//! Computes which values a cell (a key, field or element) may hold, from write intervals alone.
//!
//! This extends Jepsen's `set-full` checker to repeated writes. A value is rejected only if no
//! order of the writes explains it. `linearizable` checks the order among reads.

use crate::check::history::{Nanos, Operation};

/// A write to a cell, or a delete if `value` is `None`.
#[derive(Debug, Clone, Copy)]
pub(super) struct Change<'a> {
    pub(super) operation: &'a Operation,
    pub(super) value: Option<u64>,
}

/// The write history of one cell.
#[derive(Debug, Default)]
pub(super) struct Cell<'a> {
    changes: Vec<Change<'a>>,
    /// Acknowledged changes, sorted: (return time, latest invocation so far, index of that change).
    acked: Vec<(Nanos, Nanos, usize)>,
}

/// The reason why a read's result is impossible.
#[derive(Debug, Clone)]
pub(super) enum Anomaly<'a> {
    /// No operation ever wrote the value.
    NeverWritten,
    /// The write began after the read, or failed.
    TooSoon(&'a Operation),
    /// The second write certainly replaced the first before the read began.
    Stale(&'a Operation, &'a Operation),
    /// This write completed before the read began, and no operation removed its value.
    Missing(&'a Operation),
}

impl<'a> Cell<'a> {
    /// Creates a cell from changes sorted by invocation time.
    pub(super) fn new(changes: Vec<Change<'a>>) -> Self {
        let mut acked: Vec<(Nanos, Nanos, usize)> = (0..)
            .zip(&changes)
            .filter(|(_, change)| change.operation.is_ok())
            .map(|(position, change)| {
                (change.operation.returned, change.operation.invoked, position)
            })
            .collect();
        acked.sort_unstable();
        for index in 1..acked.len() {
            if acked[index - 1].1 > acked[index].1 {
                let (_, invoked, position) = acked[index - 1];
                acked[index] = (acked[index].0, invoked, position);
            }
        }
        Self { changes, acked }
    }

    /// Returns the last-invoked change among those acknowledged before `time`.
    pub(super) fn newest_before(&self, time: Nanos) -> Option<Change<'a>> {
        let end = self.acked.partition_point(|(returned, ..)| *returned < time);
        let (.., position) = self.acked.get(end.checked_sub(1)?)?;
        Some(self.changes[*position])
    }

    /// Returns the newest change acknowledged before `read`, and all changes that `read` may see.
    /// Without an acknowledged change, the cell may also be empty.
    pub(super) fn candidates(
        &self,
        read: (Nanos, Nanos),
    ) -> (Option<Change<'a>>, impl Iterator<Item = Change<'a>>) {
        let newest = self.newest_before(read.0);
        let from = newest.map_or(0, |newest| newest.operation.invoked);
        let candidates = self.changes.iter().copied().filter(move |change| {
            let Operation { invoked, .. } = change.operation;
            !change.operation.is_failed()
                && *invoked <= read.1
                && change.operation.effective_by() >= from
        });
        (newest, candidates)
    }

    /// Checks that the cell may have held `value` during the interval `read`.
    pub(super) fn check(
        &self,
        read: (Nanos, Nanos),
        value: Option<u64>,
    ) -> Result<(), Anomaly<'a>> {
        let (newest, mut possible) = self.candidates(read);
        let Some(newest) = newest else {
            if value.is_none() {
                return Ok(());
            }
            return self.explain(&mut possible, value, None);
        };
        self.explain(&mut possible, value, Some(newest))
    }

    fn explain(
        &self,
        possible: &mut impl Iterator<Item = Change<'a>>,
        value: Option<u64>,
        newest: Option<Change<'a>>,
    ) -> Result<(), Anomaly<'a>> {
        if possible.any(|change| change.value == value) {
            return Ok(());
        }
        let written = self.changes.iter().rev().find(|change| change.value == value);
        Err(match (written, newest) {
            (None, Some(newest)) if value.is_none() => Anomaly::Missing(newest.operation),
            (None, _) => Anomaly::NeverWritten,
            (Some(_), Some(newest)) if value.is_none() => Anomaly::Missing(newest.operation),
            (Some(change), Some(newest))
                if !change.operation.is_failed()
                    && change.operation.effective_by() < newest.operation.invoked =>
            {
                Anomaly::Stale(change.operation, newest.operation)
            }
            (Some(change), _) => Anomaly::TooSoon(change.operation),
        })
    }
}

impl<'a> Anomaly<'a> {
    /// Returns a description and the operations that prove the anomaly.
    pub(super) fn describe(&self) -> (&'static str, Vec<&'a Operation>) {
        match self {
            Self::NeverWritten => ("read what nobody has written", vec![]),
            Self::TooSoon(write) => ("read what was not written yet, or failed", vec![*write]),
            Self::Stale(write, newer) => {
                ("read what was replaced before the read began", vec![*write, *newer])
            }
            Self::Missing(write) => ("what is acknowledged is missing", vec![*write]),
        }
    }
}
