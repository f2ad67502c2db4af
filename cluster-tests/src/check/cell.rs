//! What a place may hold at a time, by the times of its writes alone.
//!
//! Owns: which writes may be the last one before a read, and the reason when none may. Does not own: orders of reads among one
//! another, which `linearizable` checks. Source: the interval reasoning of Jepsen's `set-full` checker, for places that are
//! written more than once. Invariant: a value is refused only if no order of the writes could have left it there.

use crate::check::history::{Nanos, Operation};

/// One change of a place: to a value, or to nothing.
#[derive(Debug, Clone, Copy)]
pub(super) struct Change<'a> {
    pub(super) operation: &'a Operation,
    pub(super) value: Option<u64>,
}

/// All changes of a place.
#[derive(Debug, Default)]
pub(super) struct Cell<'a> {
    changes: Vec<Change<'a>>,
    /// The sure changes by their return, each with the latest invocation among those up to it and whose that is.
    acked: Vec<(Nanos, Nanos, usize)>,
}

/// Why a place cannot hold what was read.
#[derive(Debug, Clone)]
pub(super) enum Anomaly<'a> {
    /// No operation has ever written it.
    NeverWritten,
    /// It was written later, or surely not at all.
    TooSoon(&'a Operation),
    /// The first was surely replaced by the second before the read began.
    Stale(&'a Operation, &'a Operation),
    /// This was surely there before the read began, and no operation has removed it.
    Missing(&'a Operation),
}

impl<'a> Cell<'a> {
    /// Takes changes in the order of their invocation.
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

    /// Gives the newest change that had surely happened before `time`, by its invocation.
    pub(super) fn newest_before(&self, time: Nanos) -> Option<Change<'a>> {
        let end = self.acked.partition_point(|(returned, ..)| *returned < time);
        let (.., position) = self.acked.get(end.checked_sub(1)?)?;
        Some(self.changes[*position])
    }

    /// Gives the changes that may be the last one at a read; with none of them sure before it, there may be nothing as well.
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

    /// Checks what was read between two times.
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
    /// Says it in words, with the operations that show it.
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
