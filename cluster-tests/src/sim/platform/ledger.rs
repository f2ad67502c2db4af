//! Checks the acknowledged writes: none is lost beyond the manual's promise, or without a report.
//!
//! Each write appends its number to one key and reads that back, so its answer shows all earlier
//! ones. Besides that, the checks use only what an operator sees: the epoch and the problems.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::time::Duration;

use quorate::node::Status;

use super::surroundings::RETRY_TIME;
use crate::harness::failure::{Outcome, ensure};
use crate::sim::invariants::EPOCHS_PER_TENURE;
use crate::sim::restarts::reported_time;

/// The default of `store_loss`.
const STORE_LOSS: Duration = Duration::from_secs(2);
const SPLIT_REPORT: &str = "two sides have served";

/// An acknowledged write.
#[derive(Clone, Copy, Debug)]
pub(super) struct Write {
    pub(super) number: u64,
    pub(super) container: usize,
    pub(super) tenure: u64,
    pub(super) sent_at: Duration,
    pub(super) answered_at: Duration,
}

#[derive(Debug, Default)]
pub(super) struct Ledger {
    /// How far back a crash may lose writes.
    promised: Duration,
    pub(super) kept: Vec<Write>,
    pub(super) lost: Vec<Write>,
    /// The permanent writes of one machine, and those for which `Node::durable` has awaited an upload.
    pub(super) stored: BTreeSet<u64>,
    /// The times whose writes may be lost.
    risks: Vec<Range<Duration>>,
    /// For each report of a loss, the tenure that made it, and from when writes may be lost.
    reports: BTreeSet<(u64, Duration)>,
    /// The containers that have served beside a later tenure, with an excuse.
    pub(super) old_sides: BTreeSet<usize>,
    split_reporters: BTreeSet<usize>,
    first_answers: BTreeMap<u64, Duration>,
}

pub(super) const fn tenure(status: &Status) -> u64 {
    status.cluster.epoch / EPOCHS_PER_TENURE
}

impl Ledger {
    pub(super) fn new(request_time: Duration) -> Self {
        Self { promised: STORE_LOSS + 2 * request_time, ..Self::default() }
    }

    /// Allows the loss of the writes that need not be stored yet, and of those in the next `time`.
    pub(super) fn allow_loss(&mut self, now: Duration, time: Duration) {
        let risk = now.saturating_sub(self.promised)..now + time;
        match self.risks.last_mut() {
            Some(last) if last.end >= risk.start => last.end = last.end.max(risk.end),
            _ => self.risks.push(risk),
        }
    }

    pub(super) fn read_problems(&mut self, container: usize, status: &Status) {
        for problem in &status.problems {
            self.reports.extend(reported_time(problem).map(|it| (tenure(status), it)));
            self.split_reporters.extend(problem.contains(SPLIT_REPORT).then_some(container));
        }
    }

    /// Returns `true` if a later tenure had answered before `write` was sent.
    pub(super) fn is_of_old_side(&self, write: &Write) -> bool {
        self.first_answers.range(write.tenure + 1..).any(|(_, at)| *at <= write.sent_at)
    }

    /// Records a write, and checks the writes that its answer has `seen`.
    pub(super) fn record(&mut self, write: Write, seen: Option<&BTreeSet<u64>>) -> Outcome {
        self.first_answers.entry(write.tenure).or_insert(write.answered_at);
        let is_lost = |it: &Write| {
            it.answered_at <= write.sent_at && seen.is_some_and(|all| !all.contains(&it.number))
        };
        for lost in self.kept.iter().copied().filter(is_lost) {
            let covers =
                |it: &Range<Duration>| it.start <= lost.answered_at && lost.sent_at <= it.end;
            ensure(self.risks.iter().any(covers), || {
                let at = write.container;
                format!("a write is lost: n{at} lacks {lost:?}; at risk were {:?}", self.risks)
            })?;
            self.lost.push(lost);
        }
        self.kept.retain(|it| !is_lost(it));
        self.kept.push(write);
        Ok(())
    }

    /// Fails if a write is lost that was reported as stored. No crash or outage excuses that.
    pub(super) fn check_stored(&self) -> Outcome {
        let lost = self.lost.iter().find(|it| self.stored.contains(&it.number));
        ensure(lost.is_none(), || format!("a durable write is lost: {lost:?}"))
    }

    /// Fails if an old side has had the bucket back for `time`, and should have reported by now.
    pub(super) fn check_split_report(&self, container: usize, time: Duration) -> Outcome {
        let is_due = self.old_sides.contains(&container) && time > RETRY_TIME;
        ensure(!is_due || self.split_reporters.contains(&container), || {
            format!("a split is not reported: n{container} does not say \"{SPLIT_REPORT}\"")
        })
    }

    /// Fails if no later tenure has reported that a lost write may be lost.
    pub(super) fn check_loss_reports(&self) -> Outcome {
        self.lost.iter().try_for_each(|lost| {
            let mut later = self.reports.iter().filter(|(tenure, _)| *tenure > lost.tenure);
            ensure(later.any(|(_, from)| *from <= lost.answered_at), || {
                format!("a loss is not reported: {lost:?}; the reports are {:?}", self.reports)
            })
        })
    }
}
