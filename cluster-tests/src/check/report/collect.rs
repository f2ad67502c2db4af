//! Aggregates history lines into the data for a report.
//!
//! Operations and messages are only counted, so memory does not grow with their number.

use std::collections::{BTreeMap, BTreeSet};

use super::bins::{Bins, seconds};
use crate::check::history::{Call, FaultOutcome, Head, Line, Nanos, Outcome, ProcessEvent};

/// A fault, merged from its start and end lines.
#[derive(Debug, Clone)]
pub(super) struct Fault {
    pub(super) from: f64,
    /// None while no end is recorded.
    pub(super) until: Option<f64>,
    pub(super) family: String,
    pub(super) text: String,
    pub(super) outcome: FaultOutcome,
}

#[derive(Debug, Clone, Copy)]
pub(super) struct ResourceSample {
    pub(super) at: f64,
    pub(super) resident: u64,
    pub(super) processor_ms: u64,
    pub(super) log: Option<u64>,
    pub(super) data: Option<u64>,
}

#[derive(Debug, Default)]
pub(super) struct ReportData {
    pub(super) head: Option<Head>,
    pub(super) bins: Bins,
    /// Operation counts by kind of call and outcome.
    pub(super) calls: BTreeMap<&'static str, [u64; 3]>,
    /// Error counts by outcome and text. Texts beyond `REASONS_MAX` are grouped.
    pub(super) reasons: BTreeMap<(&'static str, String), u64>,
    pub(super) faults: Vec<Fault>,
    fault_index: BTreeMap<(Nanos, String), usize>,
    pub(super) events: Vec<(f64, u8, ProcessEvent)>,
    pub(super) leaders: Vec<(f64, Option<u8>, u64)>,
    pub(super) samples: BTreeMap<u8, Vec<ResourceSample>>,
    pub(super) notes: Vec<(f64, String)>,
    pub(super) nodes: BTreeSet<u8>,
    pub(super) deliveries: u64,
    pub(super) losses: u64,
    pub(super) overflow: u64,
    /// The latest timestamp, in seconds.
    pub(super) end: f64,
    /// The times without an acknowledged write that reach [`OUTAGE_MIN`], in seconds.
    outages: Vec<(f64, f64)>,
    /// The longest time without one, in seconds.
    pub(super) longest_outage: f64,
    last_write: Option<f64>,
}

/// Shorter times between two writes, in seconds, also occur without a fault.
pub(super) const OUTAGE_MIN: f64 = 0.1;
const REASONS_MAX: usize = 30;

impl ReportData {
    pub(super) fn from_lines(lines: &[Line]) -> Self {
        let mut collected = Self::default();
        lines.iter().for_each(|line| collected.add(line));
        collected
    }

    pub(super) fn add(&mut self, line: &Line) {
        self.end = self.end.max(seconds(line.at()));
        match line {
            Line::Head(head) => {
                self.nodes.extend(1..=head.nodes);
                self.head = Some(head.clone());
            }
            Line::Operation(operation) => {
                // A leave is no request, and so has no latency.
                if operation.call != Call::Leave {
                    self.bins.add(operation);
                }
                if operation.is_logged_write() {
                    self.add_write(seconds(operation.returned));
                }
                let counts = self.calls.entry(call_name(&operation.call)).or_default();
                let (index, outcome, reason) = match &operation.outcome {
                    Outcome::Ok(_) => (0, "ok", None),
                    Outcome::Failed(text) => (1, "failed", Some(text)),
                    Outcome::Unknown(text) => (2, "unknown", Some(text)),
                };
                if let Some(count) = counts.get_mut(index) {
                    *count += 1;
                }
                if let Some(reason) = reason {
                    self.count_reason(outcome, reason);
                }
            }
            Line::Heard { .. } => self.deliveries += 1,
            Line::Lost { .. } => self.losses += 1,
            Line::Subscribed { .. } | Line::Unsubscribed { .. } => {}
            Line::Fault { at, until, family, text, outcome } => {
                self.add_fault(*at, *until, family, text, *outcome);
            }
            Line::Process { at, node, what } => {
                self.nodes.insert(*node);
                self.events.push((seconds(*at), *node, *what));
            }
            Line::Leader { at, node, term } => {
                self.nodes.extend(node);
                self.leaders.push((seconds(*at), *node, *term));
            }
            Line::Sample { at, node, resident, processor_ms, log, data } => {
                let (resident, processor_ms, log, data) = (*resident, *processor_ms, *log, *data);
                let sample = ResourceSample { at: seconds(*at), resident, processor_ms, log, data };
                self.samples.entry(*node).or_default().push(sample);
            }
            Line::Note { at, text } => self.notes.push((seconds(*at), text.clone())),
            Line::Overflow { lines } => self.overflow += lines,
        }
    }

    fn add_write(&mut self, at: f64) {
        let last = self.last_write.unwrap_or(at);
        self.longest_outage = self.longest_outage.max(at - last);
        if at - last >= OUTAGE_MIN {
            self.outages.push((last, at));
        }
        self.last_write = Some(at.max(last));
    }

    /// Returns the length of the longest outage that overlaps `fault`.
    pub(super) fn outage_during(&self, fault: &Fault) -> Option<f64> {
        let first = self.outages.partition_point(|(_, to)| *to < fault.from);
        let until = fault.until.unwrap_or(self.end);
        let during = self.outages[first..].iter().take_while(|(from, _)| *from <= until);
        during.map(|(from, to)| to - from).max_by(f64::total_cmp)
    }

    fn count_reason(&mut self, outcome: &'static str, text: &str) {
        // Mask digits, so that errors that differ only in numbers are grouped.
        let text: String = text.chars().map(|c| if c.is_ascii_digit() { '#' } else { c }).collect();
        let is_full = self.reasons.len() >= REASONS_MAX;
        let key = (outcome, text);
        let key = if is_full && !self.reasons.contains_key(&key) {
            (outcome, "other reasons".to_owned())
        } else {
            key
        };
        *self.reasons.entry(key).or_default() += 1;
    }

    fn add_fault(
        &mut self,
        at: Nanos,
        until: Option<Nanos>,
        family: &str,
        text: &str,
        outcome: FaultOutcome,
    ) {
        let key = (at, family.to_owned());
        let known = self.fault_index.get(&key).and_then(|index| self.faults.get_mut(*index));
        let until = until.map(seconds);
        // A line without a text only announces a fault, which the next line describes.
        let is_continued = |fault: &&mut Fault| {
            fault.until.is_none() && (until.is_some() || fault.text.is_empty())
        };
        if let Some(fault) = known.filter(is_continued) {
            fault.until = until;
            fault.outcome = outcome;
            if fault.text.is_empty() {
                text.clone_into(&mut fault.text);
            } else if !fault.text.contains(text) {
                fault.text = format!("{}; {text}", fault.text);
            }
            return;
        }
        self.fault_index.insert(key, self.faults.len());
        let (from, family, text) = (seconds(at), family.to_owned(), text.to_owned());
        self.faults.push(Fault { from, until, family, text, outcome });
    }

    /// Returns the fault families in order of first appearance.
    pub(super) fn families(&self) -> Vec<&str> {
        let mut families = Vec::new();
        for fault in &self.faults {
            if !families.contains(&fault.family.as_str()) {
                families.push(fault.family.as_str());
            }
        }
        families
    }

    /// Sorts events by time, because concurrent threads may record them out of order.
    pub(super) fn sort(&mut self) {
        self.events.sort_by(|a, b| a.0.total_cmp(&b.0));
        self.leaders.sort_by(|a, b| a.0.total_cmp(&b.0));
        self.notes.sort_by(|a, b| a.0.total_cmp(&b.0));
        for samples in self.samples.values_mut() {
            samples.sort_by(|a, b| a.at.total_cmp(&b.at));
        }
    }
}

fn call_name(call: &Call) -> &'static str {
    match call {
        Call::Read => "read",
        Call::Write(_) => "write",
        Call::Cas { .. } => "compare and set",
        Call::Delete => "delete",
        Call::Add(_) => "add",
        Call::Remove(_) => "remove",
        Call::Contains(_) => "contains",
        Call::Members => "members",
        Call::FieldSet { .. } => "set field",
        Call::FieldGet(_) => "get field",
        Call::FieldDelete(_) => "delete field",
        Call::Fields => "all fields",
        Call::Increment(_) => "increment",
        Call::Count => "count",
        Call::Append(_) => "append",
        Call::Range => "range",
        Call::WriteFor { .. } => "write for a time",
        Call::Persist => "persist",
        Call::Bind { .. } => "bind",
        Call::BoundFields => "bound fields",
        Call::Publish { .. } => "publish",
        Call::Join => "join a room",
        Call::Leave => "leave a room",
        Call::Rooms => "list the rooms",
    }
}
